//! The rule that no command cuts a trigger or a consumer off from its unread records in silence.

use std::fmt;

use watertable_client::{Consumer, ConsumerShard, Trigger, TriggerShard};
use watertable_core::delivery::covers;

use super::{Error, consent::require_consent, time};

/// What a narrower filter does to a backlog.
pub const NARROWED: &str = "Its function never gets those that do not match the new filter.";

/// Whether new patterns may leave out records that a trigger is to get now.
pub fn narrows(patterns: &[String], trigger: &Trigger) -> bool {
    let present = trigger.settings.as_ref().and_then(|settings| settings.filters.as_ref());
    !covers(patterns, present.map_or(&[], |filters| &filters.patterns))
}

/// The records that a trigger or a consumer has not read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backlog {
    /// The reader, as a sentence begins with it.
    reader: String,
    /// How many records wait, as far as they were counted.
    records: u64,
    /// Whether that is their exact number.
    is_exact: bool,
    /// The age of the oldest one, ms; 0: none is known to wait.
    oldest_ms: u64,
    /// Whether a shard has not responded, so that more may wait.
    is_incomplete: bool,
}

/// What a description says of one shard.
struct ShardLag {
    age_ms: Option<u64>,
    records: Option<u64>,
    is_estimated: bool,
}

impl Backlog {
    /// That of a trigger that was described with counts.
    pub fn of_trigger(trigger: &Trigger) -> Self {
        Self::of_trigger_in(trigger, |_| true)
    }

    /// The same, only in some shards.
    pub fn of_trigger_in(trigger: &Trigger, counts: impl Fn(&TriggerShard) -> bool) -> Self {
        let name = if trigger.name.is_empty() { &trigger.trigger_id } else { &trigger.name };
        let lags = trigger.shards.iter().filter(|shard| counts(shard)).map(|shard| ShardLag {
            age_ms: shard.lag_millis,
            records: shard.lag_records,
            is_estimated: shard.lag_records_estimated,
        });
        Self::sum(format!("Trigger {name} of table {}", trigger.table_name), lags)
    }

    /// That of a consumer that was described with counts.
    pub fn of_consumer(consumer: &Consumer) -> Self {
        Self::of_consumer_in(consumer, |_| true)
    }

    /// The same, only in some shards.
    pub fn of_consumer_in(consumer: &Consumer, counts: impl Fn(&ConsumerShard) -> bool) -> Self {
        let shards = consumer.shards.iter().chain(&consumer.later_shards).filter(|shard| counts(shard));
        let lags = shards.map(|shard| ShardLag {
            age_ms: shard.lag_millis,
            records: shard.lag_records,
            is_estimated: shard.lag_records_estimated,
        });
        Self::sum(format!("Consumer {} of table {}", consumer.name, consumer.table_name), lags)
    }

    fn sum(reader: String, lags: impl Iterator<Item = ShardLag>) -> Self {
        let mut sum = Self { reader, is_exact: true, ..Self::default() };
        for lag in lags {
            sum.records += lag.records.unwrap_or(0);
            sum.is_exact &= lag.records.is_some() && !lag.is_estimated;
            sum.oldest_ms = sum.oldest_ms.max(lag.age_ms.filter(|_| lag.records != Some(0)).unwrap_or(0));
            sum.is_incomplete |= lag.age_ms.is_none();
        }
        sum
    }

    /// Whether it is certain that nothing waits.
    pub fn is_empty(&self) -> bool {
        self.oldest_ms == 0 && !self.is_incomplete
    }

    /// Whether a move to a time, ms since 1970, may skip some of it.
    pub fn begins_before(&self, time_ms: u64) -> bool {
        self.is_incomplete || (self.oldest_ms > 0 && time::now_ms().saturating_sub(self.oldest_ms) < time_ms)
    }

    /// Returns if nothing waits, or if the user agrees at a terminal. `effect`: what the command does to these records.
    pub fn require_consent(&self, effect: &str) -> Result<(), Error> {
        if self.is_empty() { Ok(()) } else { require_consent(&format!("{self} {effect}")) }
    }
}

impl fmt::Display for Backlog {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reader = &self.reader;
        if self.oldest_ms == 0 {
            return write!(f, "{reader} may have unread records: a shard did not respond.");
        }
        let count = match (self.records, self.is_exact) {
            (0, _) => "unread records".to_owned(),
            (1, true) => "1 unread record".to_owned(),
            (records, true) => format!("{records} unread records"),
            (records, false) => format!("about {records} unread records"),
        };
        write!(f, "{reader} has {count}, up to {} old.", time::short_duration(self.oldest_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backlog(shards: &[(Option<u64>, Option<u64>)]) -> Backlog {
        let shards = shards.iter().map(|&(lag_millis, lag_records)| TriggerShard {
            lag_millis,
            lag_records,
            ..Default::default()
        });
        let (name, table_name) = ("mailer".to_owned(), "users".to_owned());
        Backlog::of_trigger(&Trigger { name, table_name, shards: shards.collect(), ..Trigger::default() })
    }

    #[test]
    fn only_shards_that_all_respond_show_that_nothing_waits() {
        assert!(backlog(&[(Some(0), Some(0)), (Some(0), Some(0))]).is_empty());
        assert!(!backlog(&[(Some(0), Some(0)), (None, None)]).is_empty());
        assert!(!backlog(&[(Some(1), None)]).is_empty());
    }

    #[test]
    fn a_count_that_lacks_a_shard_is_not_given_as_exact() {
        let text = |shards| backlog(shards).to_string();
        assert!(
            text(&[(Some(9), Some(3)), (Some(5), Some(4))])
                .contains("mailer of table users has 7 unread records")
        );
        assert!(text(&[(Some(9), Some(3)), (Some(5), None)]).contains("has about 3 unread records"));
    }
}
