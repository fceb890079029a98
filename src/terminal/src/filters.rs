//! Checks the patterns of triggers and consumers before they are sent.

use watertable_core::delivery::{Filter, Mistake, mistake_in};

use super::{Error, eprintln};

/// Looks for the mistakes that a node must accept, because AWS does. Errors: a pattern is invalid, or can never match. With such a
/// pattern, a reader would skip all records.
pub fn check(patterns: &[String]) -> Result<(), Error> {
    Filter::parse(patterns).map_err(|error| Error::Invalid(format!("{error} {}", error.reason)))?;
    for mistake in patterns.iter().filter_map(|pattern| mistake_in(pattern)) {
        match mistake {
            Mistake::NeverMatches(why) => return Err(Error::Invalid(why)),
            Mistake::AlwaysMatches(why) => eprintln!("warning: {why}"),
        }
    }
    Ok(())
}
