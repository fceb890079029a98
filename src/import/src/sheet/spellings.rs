//! Notices that two different texts of a column become the same number, also after the rows that have decided the column's type.

use std::{
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
};

use watertable_core::model::Number;

/// So many different numbers are remembered, which takes about 10 MB.
const NUMBERS_MAX: usize = 500_000;

/// For the hash of a column's name and a number: a hash of the text that has first given the number.
#[derive(Default)]
pub(crate) struct Spellings(BTreeMap<u64, u32>);

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl Spellings {
    /// Notes how a number is written. Returns whether the column has had the number with another text.
    pub(super) fn differs(&mut self, column: &str, number: Number, text: &str) -> bool {
        let key = hash((column, number));
        let spelling = hash(text.trim()) as u32;
        if let Some(first) = self.0.get(&key) {
            return *first != spelling;
        }
        if self.0.len() < NUMBERS_MAX {
            self.0.insert(key, spelling);
        }
        false
    }
}
