//! Checks the patterns of triggers and consumers before they are sent.

use watertable_core::delivery::{Filter, mistake_in};

use super::{Error, eprintln};

/// Warns of the mistakes that a node must accept, because AWS does. Errors: a pattern is invalid.
pub fn check(patterns: &[String]) -> Result<(), Error> {
    Filter::parse(patterns).map_err(|error| Error::Invalid(format!("{error} {}", error.reason)))?;
    patterns
        .iter()
        .filter_map(|pattern| mistake_in(pattern))
        .for_each(|mistake| eprintln!("warning: {mistake}"));
    Ok(())
}
