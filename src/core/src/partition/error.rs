//! Errors of reading and evaluating items. If the write itself is at fault, that is a rejection, not an error.

use crate::model;

/// Why a write could not be evaluated, or items could not be read.
#[derive(Debug, thiserror::Error)]
pub enum Error<E: std::error::Error + 'static> {
    /// The items could not be read.
    #[error("an item could not be read")]
    View(#[source] E),
    /// A stored item does not decode.
    #[error("a stored item is corrupt")]
    Corrupt(#[from] model::Corrupt),
}
