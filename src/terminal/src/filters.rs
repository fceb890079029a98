//! Checks the patterns of triggers and consumers before they are sent.

use watertable_core::delivery::{Filter, mistake_in};

use super::Error;

/// Looks for the mistakes that a node must accept, because AWS does. Errors: a pattern is invalid, or would make a reader skip all
/// records, or get those that it is meant to skip.
pub fn check(patterns: &[String]) -> Result<(), Error> {
    Filter::parse(patterns).map_err(|error| Error::Invalid(format!("{error} {}", error.reason)))?;
    let mistake = patterns.iter().find_map(|pattern| mistake_in(pattern));
    mistake.map_or(Ok(()), |why| Err(Error::Invalid(why)))
}
