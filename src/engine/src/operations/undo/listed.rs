//! What the reports of an undo say of single items.

use bytes::Bytes;
use watertable_core::{
    model::Corrupt,
    undo::{Conflict, Outcome, Reversal},
};

/// An item of a report. It has only the images that the stream shows.
#[derive(Clone)]
pub struct Listed {
    pub key: Bytes,
    pub outcome: Outcome,
    pub before: Option<Bytes>,
    pub after: Option<Bytes>,
    pub conflict: Option<ListedConflict>,
}

/// See [`Conflict`].
#[derive(Clone)]
pub struct ListedConflict {
    pub current: Option<Bytes>,
    pub attributes: Vec<String>,
    /// Those of the attributes that a change which is not selected has altered, too.
    pub overwritten: Vec<String>,
    pub is_resolvable: bool,
}

impl Listed {
    pub(super) fn new(item: Reversal, shows_new: bool) -> Result<Self, Corrupt> {
        let Reversal { key, before, after, outcome, conflict, .. } = item;
        let conflict =
            conflict.map(|conflict| ListedConflict::new(conflict, outcome, shows_new)).transpose()?;
        let has_images = outcome == Outcome::Restored || conflict.is_some();
        let before = before.filter(|_| has_images);
        let after = after.filter(|_| has_images && shows_new);
        Ok(Self { key, outcome, before, after, conflict })
    }
}

impl ListedConflict {
    fn new(conflict: Conflict, outcome: Outcome, shows_new: bool) -> Result<Self, Corrupt> {
        let Conflict { current, attributes, is_resolvable } = conflict;
        let mut overwritten = Vec::new();
        if let Some(current) = current.as_ref().filter(|_| outcome == Outcome::Conflict) {
            for attribute in &attributes {
                if attribute.is_overwritten_in(current)? {
                    overwritten.push(attribute.name.clone());
                }
            }
        }
        let attributes = attributes.into_iter().map(|attribute| attribute.name).collect();
        Ok(Self { current: current.filter(|_| shows_new), attributes, overwritten, is_resolvable })
    }
}
