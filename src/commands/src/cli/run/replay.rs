//! `run --from --to`: gives a handler the changes of a past range, one batch at a time. Nothing is stored in the cluster, so no trigger
//! is moved, and a replay that is killed leaves nothing behind.

use std::cell::Cell;

use bytes::Bytes;
use watertable_client::{Record, RecordSelection, Search, StreamViewType, TriggerSettings};
use watertable_core::{backoff::Backoff, delivery::Reports, model::TableName};
use watertable_daemon::signals::Signals;
use watertable_functions::{Function, Handle, Host, Outcome, Refusal, describe_error};
use xxhash_rust::xxh3::xxh3_128;

use super::log::{Log, Sink};
use crate::cli::{Error, Global, events, search::Pages, stream, ticker::Ticker, time};

const BATCH_SIZE: u32 = 100;
const RETRIES: i32 = 2;
const PAUSES: Backoff = Backoff::from_millis(100, 30_000);

/// What is replayed.
pub(super) struct Replay<'a> {
    pub table: &'a TableName,
    pub from_ms: u64,
    pub to_ms: u64,
    pub settings: TriggerSettings,
}

/// Calls the handler with the batches of one replay.
struct Caller {
    host: Handle,
    function: String,
    stream_arn: String,
    view: StreamViewType,
    reports: Reports,
    /// `None`: any number.
    retries_max: Option<u32>,
    /// It makes the names of the batches differ from those of other replays.
    began_ms: u64,
    /// All changes before this time are delivered.
    reached_ms: Cell<u64>,
    is_stopping: Cell<bool>,
}

impl Replay<'_> {
    pub(super) async fn run(
        self,
        global: &Global,
        function: Function,
        signals: &mut Signals,
    ) -> Result<(), Error> {
        self.check()?;
        let Self { table, from_ms, to_ms, settings } = self;
        let client = global.client()?;
        let stream_arn = stream::arn(&client, table.as_str()).await?;
        let view = client.describe_stream(&stream_arn).await?.view_type;
        let filters = settings.filters.unwrap_or_default().patterns;
        let selection =
            Some(RecordSelection { from_ms, to_ms: Some(to_ms), filters, ..RecordSelection::default() });
        let search = Search { stream_arn: stream_arn.clone(), selection, ..Search::default() };

        let (mut host, lines) = Host::new();
        let log = Log::start(lines, Sink::Output(global.output));
        let requires_report = settings.report_batch_item_failures == Some(true);
        let caller = Caller {
            host: host.handle(),
            function: function.name.clone(),
            stream_arn,
            view,
            reports: if requires_report { Reports::Required } else { Reports::Optional },
            retries_max: settings.maximum_retry_attempts.unwrap_or(RETRIES).try_into().ok(),
            began_ms: time::now_ms(),
            reached_ms: from_ms.into(),
            is_stopping: false.into(),
        };
        host.deploy(vec![function]);
        let replay = async {
            let pages = Pages::start(&client, search, global.output).await;
            caller.deliver_all(global, pages, settings.batch_size.unwrap_or(BATCH_SIZE)).await
        };
        let interruption = async {
            signals.next().await;
            eprintln!("Finishing the call under way. A second signal stops at once.");
            caller.is_stopping.set(true);
            signals.next().await;
        };
        let replayed = tokio::select! {
            replayed = replay => {
                host.stop().await;
                log.finish().await;
                replayed
            }
            () = interruption => Err(interrupted()),
        };
        let count = replayed.inspect_err(|_| {
            eprintln!("To go on, give --from {}", time::format_rfc3339(caller.reached_ms.get()));
        })?;
        eprintln!("Replayed {count} changes.");
        Ok(())
    }

    fn check(&self) -> Result<(), Error> {
        let others = TriggerSettings {
            batch_size: None,
            filters: None,
            maximum_retry_attempts: None,
            report_batch_item_failures: None,
            timeout_millis: None,
            ..self.settings.clone()
        };
        let why = if others != TriggerSettings::default() {
            "of a trigger's settings, a replay takes only --batch-size, --call-timeout, --filter, --report-failures and --retries"
        } else if !(1..=10_000).contains(&self.settings.batch_size.unwrap_or(BATCH_SIZE)) {
            "--batch-size must be from 1 to 10000"
        } else if self.from_ms > self.to_ms {
            "--from is later than --to"
        } else {
            return Ok(());
        };
        Err(Error::Invalid(why.to_owned()))
    }
}

impl Caller {
    /// Returns how many records there were.
    async fn deliver_all(
        &self,
        global: &Global,
        mut pages: Pages<'_>,
        batch_size: u32,
    ) -> Result<usize, Error> {
        let mut ticker = Ticker::new(global.output);
        let mut count = 0;
        while let Some(page) = pages.next(u64::MAX).await? {
            let records: Vec<Record> = page.into_iter().map(|(_, record)| record).collect();
            for batch in records.chunks(batch_size as usize) {
                self.deliver(batch).await?;
                count += batch.len();
                ticker
                    .show(&format!("{count} changes, up to {}", time::format_rfc3339(batch[0].committed_ms)));
            }
        }
        Ok(count)
    }

    /// Errors: a record keeps failing. Nothing is skipped.
    async fn deliver(&self, mut batch: &[Record]) -> Result<(), Error> {
        let mut retries = 0;
        let mut last_failure = None;
        loop {
            // The order is by this time, and no change is committed before it.
            self.reached_ms
                .update(|reached_ms| reached_ms.max(batch[0].created_ms.min(batch[0].committed_ms)));
            if self.is_stopping.get() {
                return Err(interrupted());
            }
            if let Some(why) = &last_failure {
                return Err(Error::Negative(format!("the replay has stopped: {why}")));
            }
            let event = events::event(batch, self.view, &self.stream_arn)?;
            let (accepted, why) = match self.call(event.into(), batch).await? {
                Ok(()) => return Ok(()),
                Err(failure) => failure,
            };
            batch = &batch[accepted..];
            if accepted > 0 {
                retries = 0;
            }
            if self.retries_max.is_some_and(|most| retries >= most) {
                last_failure = Some(why);
                continue;
            }
            tokio::time::sleep(PAUSES.nth(retries)).await;
            retries += 1;
        }
    }

    /// Errors: the handler does not start.
    async fn call(&self, event: Bytes, batch: &[Record]) -> Result<Result<(), (usize, String)>, Error> {
        let name = xxh3_128(format!("{} {} {}", self.began_ms, batch[0].event_id, batch.len()).as_bytes());
        loop {
            match self.host.call(&self.function, event.clone(), name).await {
                Outcome::Returned(result) => return Ok(events::judge(result, batch, self.reports)),
                Outcome::Failed(error) => return Ok(Err((0, describe_error(&error)))),
                Outcome::Refused(Refusal::Broken(why)) => {
                    return Err(Error::Negative(format!("the function does not start: {why}")));
                }
                Outcome::Refused(Refusal::Full) => {} // its child is still starting
                Outcome::Refused(Refusal::Stopping) => unreachable!("the host outlives the replay"),
            }
        }
    }
}

fn interrupted() -> Error {
    Error::Negative("the replay was stopped before its end".to_owned())
}
