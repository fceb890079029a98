//! Runs a sink: one session after another, each from the progress in the destination until something fails.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    ops::ControlFlow,
    pin::{Pin, pin},
    time::Duration,
};

use futures::future::LocalBoxFuture;
use tokio::{
    sync::{Mutex, watch},
    time::{Instant, timeout},
};
use watertable_client::Client;
use watertable_core::{backoff::Backoff, model::TableName};

use crate::{
    Error, Options, Phase, Status, TableStatus,
    change::Converter,
    definition::Table,
    destination::{self, Context},
    failures::{self, Failures},
    progress::{Progress, random_id},
    report::Reporter,
    retry::{Passes, Schedule},
    session::{Session, SessionEnd},
    source,
};

pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The pauses before a destination that refuses all items is tried again. Each try writes the whole backlog.
const REFUSALS: Backoff = Backoff { first: RETRY_DELAY, longest: Duration::from_secs(8) };
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Why a sink has ended without an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// See [`Options::until_idle`].
    CaughtUp,
    /// It was asked to.
    Interrupted,
}

/// What outlasts the sessions. None of it is a decision that a standby would have to know.
pub(crate) struct Process<'a> {
    pub client: &'a Client,
    pub options: Options,
    pub status: &'a watch::Sender<Status>,
    pub now_ms: fn() -> u64,
    pub reporter: Reporter<'a>,
    id: String,
    /// Whether `--copy-again` is still to be saved.
    pub copies_again: Cell<bool>,
    /// The id of each table's progress, once this process has seen one.
    pub progress_ids: RefCell<BTreeMap<usize, String>>,
    pub passes: Mutex<Passes>,
    pub schedule: RefCell<Schedule>,
    /// Whether this process only asks for the failures to be tried again, and ends once any process has done that.
    pub is_retry: bool,
}

/// Runs a sink until `stop` is ready. Once it has found its tables, it waits out whatever is unavailable.
///
/// The futures are boxed, so that the sink is compiled in this package, and not in the caller's.
pub fn run<'a>(
    client: &'a Client,
    options: Options,
    status: &'a watch::Sender<Status>,
    now_ms: fn() -> u64,
    stop: LocalBoxFuture<'a, ()>,
) -> LocalBoxFuture<'a, Result<End, Error>> {
    Box::pin(async move { Process::new(client, options, status, now_ms)?.run(stop).await })
}

/// Has the items of the failure table tried again, with the options that the sink has saved. A running sink does that. If none
/// runs, this process is the sink until it has caught up. Returns how many items of each table are still refused.
pub fn retry_failures<'a>(
    client: &'a Client,
    options: Options,
    status: &'a watch::Sender<Status>,
    now_ms: fn() -> u64,
    stop: LocalBoxFuture<'a, ()>,
) -> LocalBoxFuture<'a, Result<BTreeMap<TableName, usize>, Error>> {
    Box::pin(async move {
        let failure_table = &options.failure_table.clone().expect("a retry has a failure table");
        let mut process = Process::new(client, Options { until_idle: true, ..options }, status, now_ms)?;
        process.is_retry = true;
        let saved = process.load_progress().await?;
        if process.options.address.kind.is_transactional()
            && let Some(progress) = saved.iter().find(|progress| progress.tables > Some(saved.len()))
        {
            return Err(Error::Invalid(format!(
                "the sink of table {} has more tables: name them all, or the mirror could show half a transaction",
                progress.table.name
            )));
        }
        client.describe_table(failure_table).await?;
        failures::prepare(client, failure_table).await?;
        let all = || saved.iter().map(|progress| Failures { client, failure_table, progress });
        for (failures, (_, selection)) in all().zip(&mut process.options.tables) {
            selection.clone_from(&failures.progress.expected_table().selection);
            // Without the right to read the failures, nothing could be said of the result.
            let count = failures.count_keys().await?;
            let other_table =
                failures.progress.failure_table.as_ref().filter(|saved| *saved != failure_table);
            if let (0, Some(other_table)) = (count, other_table) {
                return Err(Error::Invalid(format!(
                    "table {failure_table} has no items of this sink, which has --on-failure table:{other_table}"
                )));
            }
            failures.request_retry().await?;
        }
        if process.run(stop).await? == End::Interrupted {
            return Err(Error::Stopped(
                "the retry was interrupted: the sink carries it out when it runs".to_owned(),
            ));
        }
        let mut left = BTreeMap::new();
        for failures in all() {
            if failures.is_retry_requested(true).await? {
                return Err(Error::Stopped(
                    "the access key lacks rights that a retry needs: see docs/sinks.md".to_owned(),
                ));
            }
            left.insert(failures.progress.table.name.clone(), failures.count_keys().await?);
        }
        Ok(left)
    })
}

impl<'a> Process<'a> {
    fn new(
        client: &'a Client,
        mut options: Options,
        status: &'a watch::Sender<Status>,
        now_ms: fn() -> u64,
    ) -> Result<Self, Error> {
        options.check()?;
        // All processes acquire their tables in the same order.
        options.tables.sort_by(|(one, _), (other, _)| one.cmp(other));
        let tables = options
            .tables
            .iter()
            .map(|(name, _)| TableStatus { table: name.to_string(), ..TableStatus::default() });
        status.send_modify(|status| status.tables = tables.collect());
        Ok(Self {
            client,
            status,
            now_ms,
            reporter: Reporter::new(client, status, now_ms, options.address.label()),
            id: random_id(),
            copies_again: Cell::new(options.copies_again),
            progress_ids: RefCell::default(),
            passes: Mutex::default(),
            schedule: RefCell::default(),
            is_retry: false,
            options,
        })
    }

    async fn run(&self, stop: impl Future<Output = ()>) -> Result<End, Error> {
        self.describe(Error::Invalid).await?;
        self.retry_failures_of_mirrors().await;
        let stop = pin!(stop);
        let end = tokio::select! {
            end = self.run_sessions(stop) => end,
            never = self.reporter.run() => match never {},
        };
        // A retry that fails does not stop the sink, which may be standing by.
        let error = end.as_ref().err().filter(|_| !self.is_retry);
        self.reporter.report(error.map(Error::to_string)).await;
        end
    }

    async fn run_sessions(&self, mut stop: Pin<&mut impl Future<Output = ()>>) -> Result<End, Error> {
        let mut delay = RETRY_DELAY;
        // Why the session before the present one has failed, if it had the failure table's items.
        let mut retry_error = None;
        loop {
            let last_retry_error: Option<String> = retry_error.take();
            let (problem, next_delay) = match self.session(stop.as_mut()).await {
                Ok(SessionEnd::Done(end)) => return Ok(end),
                Ok(SessionEnd::Again) => continue,
                Ok(SessionEnd::Refusing(why)) if self.is_retry => {
                    return Err(Error::Stopped(format!(
                        "nothing was retried, because the sink is blocked. It retries the items once it can go on: {why}"
                    )));
                }
                Ok(SessionEnd::Refusing(why)) => {
                    // The first few of the refused items have gone to the failure table.
                    self.retry_failures_of_mirrors().await;
                    (why, REFUSALS.after(delay))
                }
                Err(Error::Unavailable(why)) => (why, RETRY_DELAY),
                Err(Error::Denied(why)) if self.has_worked() => (why, REFUSALS.after(delay)),
                Err(Error::Stopped(why) | Error::Violated(why))
                    if !self.is_retry && self.passes.lock().await.abandon_if_retrying() =>
                {
                    let problem = format!("a commit with the failure table's items has failed: {why}");
                    retry_error = Some(why);
                    if self.wait(problem, RETRY_DELAY, stop.as_mut()).await.is_break() {
                        return Ok(End::Interrupted);
                    }
                    // The next session has none of these items, and shows whether a longer wait is due.
                    continue;
                }
                // To leave out a row could set off a cascade, or let a duplicate take the place of the original.
                Err(Error::Violated(why))
                    if self.options.failure_table.is_some() && !self.options.until_idle =>
                {
                    self.passes.lock().await.begin_for_constraint(self.options.tables.len());
                    (explain_violation(&why, last_retry_error.as_deref()), REFUSALS.after(delay))
                }
                Err(error) => return Err(error),
            };
            // A session that has caught up has left the last problem behind.
            let has_caught_up = self.status.borrow().phase == Phase::Following;
            delay = if has_caught_up { RETRY_DELAY } else { next_delay };
            if self.wait(problem, delay, stop.as_mut()).await.is_break() {
                return Ok(End::Interrupted);
            }
        }
    }

    /// Whether the destination has given this process its progress before.
    fn has_worked(&self) -> bool {
        !self.progress_ids.borrow().is_empty()
    }

    /// Shows a problem for some time. Breaks if the sink is asked to stop meanwhile.
    async fn wait(
        &self,
        problem: String,
        delay: Duration,
        stop: impl Future<Output = ()>,
    ) -> ControlFlow<()> {
        self.show(Phase::Waiting, Some(problem));
        match timeout(delay, stop).await {
            Ok(()) => ControlFlow::Break(()),
            Err(_) => ControlFlow::Continue(()),
        }
    }

    /// Has the next sessions try the failures again. NATS would get messages out of their order, so it gets them only on request.
    pub(crate) async fn retry_failures_of_mirrors(&self) {
        if self.options.address.kind.is_mirror() && self.options.failure_table.is_some() {
            self.passes.lock().await.begin_all(self.options.tables.len());
        }
    }

    pub(crate) fn show(&self, phase: Phase, problem: Option<String>) {
        self.status.send_modify(|status| {
            *status = Status { phase, problem, writing_since: None, ..status.clone() };
            status.tables.iter_mut().for_each(|table| table.heard = Some(Instant::now()));
        });
    }

    /// `without_stream` makes the error for a table whose stream is off.
    async fn describe(
        &self,
        without_stream: fn(String) -> Error,
    ) -> Result<(Vec<Table>, Vec<Converter>), Error> {
        let mut described = Vec::new();
        for (name, selection) in &self.options.tables {
            let (table, converter) =
                source::describe(self.client, self.options.address.kind, name, selection).await?;
            let why = format!(
                "table {name} needs a stream with new images: `watertable stream enable {name}`, after `disable` if it has another"
            );
            described.push((table, converter.ok_or(without_stream(why))?));
        }
        Ok(described.into_iter().unzip())
    }

    /// The saved progress of all tables. Errors: one has none.
    async fn load_progress(&self) -> Result<Vec<Progress>, Error> {
        let (tables, _) = self.describe(Error::Invalid).await?;
        let destination = destination::connect(self.context(&tables)).await?;
        let mut all = Vec::new();
        for (at, table) in tables.iter().enumerate() {
            let missing =
                || Error::Stopped(format!("{} has no sink of table {}", self.options.address, table.name));
            all.push(destination.load(at).await?.filter(Progress::is_begun).ok_or_else(missing)?);
        }
        Ok(all)
    }

    fn context<'b>(&'b self, tables: &'b [Table]) -> Context<'b> {
        Context { options: &self.options, tables, process: &self.id, copies_again: self.copies_again.get() }
    }

    async fn session(&self, mut stop: Pin<&mut impl Future<Output = ()>>) -> Result<SessionEnd, Error> {
        let (tables, converters) = self.describe(Error::Unavailable).await?;
        let destination = tokio::select! {
            connected = destination::connect(self.context(&tables)) => connected?,
            () = &mut stop => return Ok(SessionEnd::Done(End::Interrupted)),
        };
        let session =
            Session { process: self, destination: &*destination, tables: &tables, converters: &converters };
        let end = tokio::select! {
            end = session.run() => end,
            () = stop => Ok(SessionEnd::Done(End::Interrupted)),
        };
        let _ = timeout(CLOSE_TIMEOUT, destination.close()).await; // or a standby takes over some seconds later
        end
    }
}

/// `retry_error`: why the same changes have failed together with the failure table's items.
fn explain_violation(why: &str, retry_error: Option<&str>) -> String {
    let problem = format!(
        "{why}. The sink goes on once the items satisfy this constraint. A missing row may be in the failure table"
    );
    match retry_error.filter(|retry_error| *retry_error != why) {
        Some(retry_error) => {
            format!("{problem}. With the failure table's items, the error is: {retry_error}")
        }
        None => problem,
    }
}
