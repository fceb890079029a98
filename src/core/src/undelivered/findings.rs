//! Decides how a restored reader goes on, and what the operator is told about that reader.

use crate::{catalog::archive::Resumption, model::id::DueTicket};

/// Why a reader will not get some changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Gap {
    /// Records had expired before the reader got them.
    Expired,
    /// The stream was off for a time, and the consumer had not been told.
    StreamWasOff,
}

/// What a search has found about one reader, in all of its shards.
#[derive(Debug)]
pub(super) struct Findings {
    pub is_consumer: bool,
    pub gap: Option<Gap>,
    /// Why the archive may not have all changes that were due; `None`: it has them.
    pub doubt: Option<String>,
    /// The salt of a copy of the table that was not complete.
    pub copy_salt: Option<u64>,
}

impl Findings {
    pub(super) fn resumption(&self, ticket: DueTicket) -> Resumption {
        // A note reaches only the operator. A consumer's program may keep a copy of the table, so it must be told, too.
        let has_gap = self.gap.is_some() || (self.is_consumer && self.doubt.is_some());
        // Only the new copy can bring the missed changes. A function would skip items whose event ids it has seen before.
        let may_miss_changes = self.gap.is_some() || self.doubt.is_some();
        let copy_salt =
            self.copy_salt.map(|salt| if may_miss_changes { salt ^ ticket.attempt } else { salt });
        Resumption { ticket, has_gap, copy_salt }
    }

    /// Each note continues a sentence that begins with the reader's name.
    pub(super) fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        match (self.gap, &self.doubt) {
            (Some(Gap::Expired), _) => {
                notes.push("has a gap: changes had expired before it got them".to_owned())
            }
            (Some(Gap::StreamWasOff), _) => notes.push("has a gap: the stream was off for a time".to_owned()),
            (None, Some(why)) => notes.push(format!("may lack changes: {why}")),
            (None, None) => {}
        }
        if self.copy_salt.is_some() {
            // The checkpoint at the end of the copy may be among the entries that the archive lacks.
            let verb = if self.doubt.is_some() { "may not have finished" } else { "had not finished" };
            notes.push(format!("{verb} its copy of the table, and begins the copy again"));
        }
        notes
    }
}
