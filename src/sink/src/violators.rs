//! The changes that have violated a deferred constraint. It does no IO.
//!
//! PostgreSQL checks such a constraint only at the end of a transaction, so the whole transaction is lost. The next session writes the
//! same changes again, but treats these as refused. A process that takes over needs none of this: it meets the same violation.

use std::collections::{BTreeMap, btree_map::Entry};

use crate::{
    change::{Change, Key},
    destination::Refusal,
};

/// With more violators than this in one transaction, the constraint does not suit the data.
const BYTES_MAX: usize = 16 << 20;

/// What is wrong with a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// Its new values violate the constraint. The row may be deleted.
    Values,
    /// Another row refers to it. So the row may be neither changed nor deleted.
    Referenced,
}

/// By table, key and fault: the error of the destination.
#[derive(Default)]
pub(crate) struct Violators {
    causes: BTreeMap<(usize, Key, Fault), String>,
    bytes: usize,
    has_refused: bool,
}

impl Violators {
    /// Returns whether any of these rows is new here, so that another attempt can get further.
    pub(crate) fn add(&mut self, table: usize, keys: Vec<Key>, fault: Fault, cause: &str) -> bool {
        let count_before = self.causes.len();
        for key in keys {
            let bytes =
                size_of::<(Key, String)>() + cause.len() + key.0.iter().map(String::len).sum::<usize>();
            if let Entry::Vacant(entry) = self.causes.entry((table, key, fault)) {
                entry.insert(cause.to_owned());
                self.bytes += bytes;
            }
        }
        self.has_refused = false;
        self.causes.len() > count_before && self.bytes <= BYTES_MAX
    }

    /// Returns the changes that may be written, and the refusals of the others.
    pub(crate) fn sort_out<'a>(
        &mut self,
        table: usize,
        changes: &'a [Change],
    ) -> (Vec<&'a Change>, Vec<Refusal<'a>>) {
        if self.causes.is_empty() {
            return (changes.iter().collect(), Vec::new());
        }
        let mut allowed = Vec::new();
        let mut refusals = Vec::new();
        for change in changes {
            let cause_of = |fault| self.causes.get(&(table, change.key.clone(), fault));
            let of_values = cause_of(Fault::Values).filter(|_| change.body.is_some());
            match of_values.or(cause_of(Fault::Referenced)) {
                Some(cause) => refusals.push(Refusal { change, cause: cause.clone() }),
                None => allowed.push(change),
            }
        }
        self.has_refused |= !refusals.is_empty();
        (allowed, refusals)
    }

    /// After the commit that has left the violators out, later changes of those rows may be fine.
    pub(crate) fn on_committed(&mut self) {
        if self.has_refused {
            *self = Self::default();
        }
    }
}
