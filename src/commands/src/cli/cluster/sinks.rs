//! What `cluster status` says of sinks. A sink has a consumer for each table, and stores a report with each.

use std::{collections::BTreeMap, time::Duration};

use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use watertable_client::{Client, Consumer};
use watertable_wire::rpc::wire::v1::{Finding, Severity};

use crate::cli::{
    Error,
    output::{print_line, print_table},
    time::short_duration,
};

/// A sink that lags by more than this is worth a warning, ms.
const LAG_MS_MAX: u64 = 5 * 60 * 1000;

/// How the last report of a sink begins if the sink has ended with an error.
const STOPPED: &str = "it has stopped: ";

/// How long a sink may take to join its consumers again, and the pause between two listings meanwhile.
const REJOIN_TIMEOUT: Duration = Duration::from_secs(1);
const REJOIN_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The sink of one table.
pub(super) struct Sink {
    table: String,
    destination: String,
    consumer: String,
    is_running: bool,
    /// The age of the oldest change that the destination may lack, ms. `None`: it is not known at the moment.
    lag_ms: Option<u64>,
    problem: String,
}

/// Lists all consumers. A running sink leaves its consumers for each retry of its failure table, so this waits briefly for a sink
/// that seems not to run.
pub(super) async fn list_consumers(client: &Client) -> Result<Vec<Consumer>, watertable_client::Error> {
    let deadline = Instant::now() + REJOIN_TIMEOUT;
    loop {
        let consumers = client.list_consumers(None).await?;
        if Instant::now() >= deadline || !consumers.iter().any(may_be_rejoining) {
            return Ok(consumers);
        }
        sleep(REJOIN_POLL_INTERVAL).await;
    }
}

/// Whether a consumer is that of a sink, has no member, and has no report that explains why.
fn may_be_rejoining(consumer: &Consumer) -> bool {
    consumer.members.is_empty() && consumer.sink.as_ref().is_some_and(|report| report.problem.is_empty())
}

/// The sinks among some consumers.
pub(super) fn among(consumers: &[Consumer], now_ms: u64) -> Vec<Sink> {
    let sink = |consumer: &Consumer| {
        let report = consumer.sink.as_ref()?;
        let mut shards = consumer.shards.iter().chain(&consumer.later_shards);
        let unread_ms = shards.all(|shard| shard.lag_millis.is_some()).then_some(consumer.lag_millis);
        // A sink acknowledges records before it has written them, and reports if it falls behind with that.
        let unwritten_ms = report.behind_since_millis.map(|since_ms| now_ms.saturating_sub(since_ms));
        let is_running = !consumer.members.is_empty();
        // A sink that was killed may have acknowledged records that it has neither written nor reported.
        let lag_ms = unread_ms.max(unwritten_ms).filter(|lag_ms| is_running || *lag_ms > 0);
        Some(Sink {
            table: consumer.table_name.clone(),
            destination: report.destination.clone(),
            consumer: consumer.name.clone(),
            is_running,
            lag_ms,
            problem: report.problem.clone(),
        })
    };
    consumers.iter().filter_map(sink).collect()
}

impl Sink {
    fn state(&self) -> &'static str {
        match (self.problem.is_empty(), self.is_running) {
            (false, _) if self.problem.starts_with(STOPPED) => "stopped",
            (false, _) => "blocked",
            (true, true) => "running",
            (true, false) => "not running",
        }
    }

    /// What is wrong with it.
    fn trouble(&self) -> Option<String> {
        if let Some(why) = self.problem.strip_prefix(STOPPED) {
            return Some(format!("has stopped: {why}"));
        }
        if !self.problem.is_empty() {
            return Some(format!("is blocked: {}", self.problem));
        }
        let is_late = self.lag_ms > Some(LAG_MS_MAX);
        is_late.then(|| format!("is {}, and more than {} behind.", self.state(), short_duration(LAG_MS_MAX)))
    }

    /// What an operator can do about its trouble.
    fn advice(&self) -> &'static str {
        if self.state() == "not running" || self.problem.starts_with(STOPPED) {
            return "See the sink's output, and start the sink. If it is no longer needed, delete its consumers.";
        }
        "See the sink's output, and check the destination. The sink keeps trying."
    }

    pub(super) fn to_json(&self) -> Value {
        json!({
            "table": self.table, "destination": self.destination, "consumer": self.consumer, "state": self.state(),
            "lagMs": self.lag_ms, "problem": Some(&self.problem).filter(|problem| !problem.is_empty()),
        })
    }
}

/// One warning for the tables that have the same destination and the same trouble.
pub(super) fn findings(sinks: &[Sink]) -> Vec<Finding> {
    let mut troubles: BTreeMap<(&str, String, &str), Vec<&str>> = BTreeMap::new();
    for sink in sinks {
        if let Some(trouble) = sink.trouble() {
            troubles.entry((&sink.destination, trouble, sink.advice())).or_default().push(&sink.table);
        }
    }
    let finding = |((destination, trouble, advice), tables): ((&str, String, &str), Vec<&str>)| Finding {
        severity: Severity::Warning.into(),
        text: format!("The sink of {} to {destination} {trouble}", tables.join(", ")),
        advice: advice.to_owned(),
        ..Finding::default()
    };
    troubles.into_iter().map(finding).collect()
}

pub(super) fn show(sinks: &[Sink]) -> Result<(), Error> {
    if sinks.is_empty() {
        return Ok(());
    }
    let rows = sinks.iter().map(|sink| {
        let lag = sink.lag_ms.map_or("-".to_owned(), short_duration);
        [sink.table.clone(), sink.destination.clone(), sink.state().to_owned(), lag, sink.consumer.clone()]
    });
    print_table(["sink of", "to", "state", "lag", "consumer"], rows)?;
    Ok(print_line("")?)
}

#[cfg(test)]
mod tests {
    use watertable_wire::rpc::wire::v1::SinkReport;

    use super::*;

    #[test]
    fn only_a_sink_without_members_and_without_a_problem_is_waited_for() {
        let reporting = |problem: &str| {
            let report = SinkReport { problem: problem.to_owned(), ..SinkReport::default() };
            Consumer { sink: Some(report), ..Consumer::default() }
        };
        let mut joined = reporting("");
        joined.members.resize_with(1, Default::default);
        assert!(may_be_rejoining(&reporting("")));
        assert!(!may_be_rejoining(&reporting("the destination is down")));
        assert!(!may_be_rejoining(&joined));
        assert!(!may_be_rejoining(&Consumer::default()));
    }

    #[test]
    fn the_lag_is_that_of_the_destination_and_not_only_that_of_the_consumer() {
        let sink = |lag_millis, behind_since_millis| {
            let sink = Some(SinkReport { behind_since_millis, ..SinkReport::default() });
            among(&[Consumer { lag_millis, sink, ..Consumer::default() }, Consumer::default()], 400_000)
                .remove(0)
        };
        assert_eq!([sink(5, None), sink(5, Some(399_000))].map(|sink| sink.lag_ms), [Some(5), Some(1000)]);
        assert_eq!(findings(&[sink(5, None)]), []);
        assert_eq!(findings(&[sink(0, Some(1)), sink(0, Some(2))]).len(), 1);
    }
}
