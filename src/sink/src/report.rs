//! Tells the cluster how the sink is, for `cluster status`.
//!
//! Each report is a write to the cluster's catalog. So a sink that keeps up reports only once, and the lag of its consumer stands
//! for its own. A report that fails is not worth stopping for.

use std::{cell::RefCell, collections::BTreeMap, time::Duration};

use futures::future::join_all;
use tokio::{
    sync::{Mutex, watch},
    time::timeout,
};
use watertable_client::Client;
use watertable_core::model::TableName;
use watertable_wire::rpc::wire::v1::SinkReport;

use crate::{Phase, Status};

const INTERVAL: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(2);
/// The cluster takes no longer texts.
const TEXT_BYTES_MAX: usize = 1000;

pub(crate) struct Reporter<'a> {
    client: &'a Client,
    status: &'a watch::Sender<Status>,
    now_ms: fn() -> u64,
    destination: String,
    /// The consumers of the tables for which this process speaks, by table.
    consumers: RefCell<BTreeMap<usize, Reported>>,
    /// Held while reports are sent, so that an older one cannot overtake a newer one.
    sending: Mutex<()>,
}

#[derive(Clone)]
struct Reported {
    table: TableName,
    consumer: String,
    /// When the table's consumer was first joined, ms since 1970. A copy counts as behind since then.
    began_ms: u64,
    /// What the cluster has.
    last: Option<SinkReport>,
}

fn shortened(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
    text
}

impl<'a> Reporter<'a> {
    pub(crate) fn new(
        client: &'a Client,
        status: &'a watch::Sender<Status>,
        now_ms: fn() -> u64,
        destination: String,
    ) -> Self {
        let destination = shortened(destination);
        Self { client, status, now_ms, destination, consumers: RefCell::default(), sending: Mutex::default() }
    }

    /// This process has joined the consumer of a table. Another one may have reported meanwhile.
    pub(crate) fn on_joined(&self, at: usize, table: &TableName, consumer: String) {
        let mut consumers = self.consumers.borrow_mut();
        let began_ms = consumers.get(&at).map_or_else(self.now_ms, |earlier| earlier.began_ms);
        consumers.insert(at, Reported { table: table.clone(), consumer, began_ms, last: None });
    }

    /// Another process is active, and reports.
    pub(crate) fn on_standing_by(&self) {
        self.consumers.borrow_mut().clear();
    }

    /// Reports for ever.
    pub(crate) async fn run(&self) -> std::convert::Infallible {
        let mut status = self.status.subscribe();
        // A sink that waits has left its consumers. Without a report, it would seem not to run. So the beginning and the end of a
        // wait are reported at once.
        let mut awaited = Phase::Waiting;
        loop {
            let has_changed =
                timeout(INTERVAL, status.wait_for(|status| status.phase == awaited)).await.is_ok();
            if has_changed {
                awaited = if awaited == Phase::Waiting { Phase::Following } else { Phase::Waiting };
            }
            self.report(None).await;
        }
    }

    /// Sends what has changed. `stop`: why the sink ends, if it does so with an error.
    pub(crate) async fn report(&self, stop: Option<String>) {
        let _sending = self.sending.lock().await;
        let status = self.status.borrow().at((self.now_ms)());
        let stop = stop.map(|why| format!("it has stopped: {why}"));
        let problem = stop.or(status.problem.clone().filter(|_| status.phase == Phase::Waiting));
        let is_late = status
            .lag_millis
            .is_none_or(|lag_ms| Duration::from_millis(lag_ms) > status.resolved_interval + INTERVAL);
        let is_behind = is_late || problem.is_some();
        let consumers = self.consumers.borrow().clone();
        let reports = consumers.into_iter().map(async |(at, reported)| {
            let report = SinkReport {
                destination: self.destination.clone(),
                behind_since_millis: is_behind
                    .then(|| status.tables[at].resolved_millis.unwrap_or(reported.began_ms)),
                problem: shortened(problem.clone().unwrap_or_default()),
            };
            if reported.last.as_ref() == Some(&report) {
                return;
            }
            let sent = timeout(
                TIMEOUT,
                self.client.report_sink(&reported.table, &reported.consumer, report.clone()),
            )
            .await;
            if let (Ok(Ok(())), Some(reported)) = (sent, self.consumers.borrow_mut().get_mut(&at)) {
                reported.last = Some(report);
            }
        });
        join_all(reports).await;
    }
}
