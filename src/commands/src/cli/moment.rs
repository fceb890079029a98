//! A time on the command line that selects records, and whether this machine's clock fits the times in those records.

use watertable_client::Client;
use watertable_core::model::limits::CLOCK_OFFSET_MS_MAX;

use super::{Error, search::parse_moment, time};

/// A time that the user has given.
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment {
    /// Milliseconds since 1970.
    pub ms: u64,
    /// Whether it is `now` or an age, and so was computed from this machine's clock.
    pub is_relative: bool,
}

impl Moment {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        Ok(Self { ms: parse_moment(text)?, is_relative: time::parse_rfc3339(text).is_none() })
    }
}

/// Compares this machine's clock with a node's. If they differ, nobody here knows which of the two is wrong.
///
/// Errors: they differ, and a time `is_relative`, so that it certainly selects other records than the user means.
pub(super) async fn check_clock(client: &Client, is_relative: bool) -> Result<(), Error> {
    let asked_ms = time::now_ms();
    // A key that may read the stream need not be allowed to see the status.
    let Ok(status) = client.cluster_status().await else { return Ok(()) };
    let Some(offset) = describe_offset(status.now_ms, asked_ms, time::now_ms()) else { return Ok(()) };
    let problem = format!("the node's clock is {offset} this machine's clock");
    if is_relative {
        return Err(Error::Invalid(format!(
            "{problem}, so an age or `now` would select the wrong changes. Give a time that you have taken from the records: \
             `watertable stream tail` shows their times"
        )));
    }
    eprintln!("warning: {problem}. The records have the nodes' times");
    Ok(())
}

/// `None`: the node's time fits a call that began and ended at these times.
fn describe_offset(node_ms: u64, asked_ms: u64, answered_ms: u64) -> Option<String> {
    let ahead_ms = node_ms.saturating_sub(answered_ms);
    let behind_ms = asked_ms.saturating_sub(node_ms);
    if ahead_ms > CLOCK_OFFSET_MS_MAX {
        return Some(format!("{} s ahead of", ahead_ms / 1000));
    }
    (behind_ms > CLOCK_OFFSET_MS_MAX).then(|| format!("{} s behind", behind_ms / 1000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_answer_is_no_offset() {
        let offset_at = |node_seconds: u64| describe_offset(node_seconds * 1000, 100_000, 160_000);
        assert_eq!([offset_at(90), offset_at(130), offset_at(170)], [None, None, None]);
        assert_eq!(offset_at(89).as_deref(), Some("11 s behind"));
        assert_eq!(offset_at(171).as_deref(), Some("11 s ahead of"));
    }
}
