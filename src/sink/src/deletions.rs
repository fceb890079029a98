//! Holds back the deletions of a transaction until its other writes are done. It does no IO.
//!
//! PostgreSQL never defers `ON DELETE CASCADE`. A sink writes table by table, so it could delete a row before it has written the
//! change that makes another row refer to something else. The cascade would then delete rows that the source still has.

use std::collections::BTreeMap;

use crate::change::{Change, Key};

/// Beyond this many bytes, the deletions cannot wait for the end of their transaction.
const BYTES_MAX: usize = 16 << 20;

/// The deletions of one mirror that are not written yet.
#[derive(Default)]
pub(crate) struct Deletions {
    waiting: BTreeMap<Key, Change>,
    bytes: usize,
}

impl Deletions {
    /// Takes changes of different keys, and keeps their deletions. Returns the changes that are to be written now.
    pub(crate) fn hold_back(&mut self, changes: Vec<Change>) -> Vec<Change> {
        let mut now = Vec::new();
        for change in changes {
            let earlier = self.waiting.remove(&change.key);
            self.bytes -= earlier.as_ref().map_or(0, Change::bytes);
            if change.body.is_none() {
                self.bytes += change.bytes();
                self.waiting.insert(change.key.clone(), change);
                continue;
            }
            // A copied item overwrites no row, so the deletion before it must be written. A write does its deletions first.
            let is_copied = change.time_ms.is_none();
            now.extend(earlier.filter(|_| is_copied));
            now.push(change);
        }
        now
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes > BYTES_MAX
    }

    pub(crate) fn take(&mut self) -> Vec<Change> {
        std::mem::take(self).waiting.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use watertable_core::stream::Cursor;

    use super::*;

    /// A change for each word: the key, and then `+` for a write, `=` for a copied item, or `-` for a deletion.
    fn changes(words: &str) -> Vec<Change> {
        let change = |word: &str| Change {
            key: Key(vec![word[..1].to_owned()]),
            body: (!word.ends_with('-')).then(String::new),
            time_ms: (!word.ends_with('=')).then_some(1),
            version: Cursor::END,
            event_id: 0,
        };
        words.split(' ').map(change).collect()
    }

    fn keys(changes: &[Change]) -> String {
        changes.iter().map(|change| change.key.0[0].as_str()).collect()
    }

    #[test]
    fn a_deletion_waits_unless_its_key_is_written_again() {
        let mut deletions = Deletions::default();
        assert_eq!(keys(&deletions.hold_back(changes("a- b+ c- d-"))), "b");
        assert_eq!(keys(&deletions.hold_back(changes("a+ c="))), "acc");
        assert_eq!(keys(&deletions.take()), "d");
        assert_eq!(deletions.bytes, 0);
    }
}
