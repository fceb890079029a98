//! Runs a sink: one session after another, each from the progress in the destination until something fails.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    pin::{Pin, pin},
    time::Duration,
};

use futures::future::LocalBoxFuture;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use watertable_client::{Client, ConsumerStart};
use watertable_wire::rpc::wire::v1::ConsumedBatch;

use crate::{
    Error, Options, Phase, Status, TableStatus,
    buffer::{Batch, Buffer, Checkpoint, Commits},
    change::Converter,
    definition::{Progress, Table, random_id},
    destination::{self, Context, Destination},
    failures,
    source::{self, Consumers},
    writer::Writer,
};

/// Bytes of changes that wait, beside as many that are being written.
const BUFFER_BYTES: usize = 16 << 20;
const RETRY_DELAY: Duration = Duration::from_millis(500);
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// By then, a process that is dead has been replaced.
const TAKEOVER_MAX: Duration = Duration::from_secs(15);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Why a sink has ended without an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// See [`Options::until_idle`].
    CaughtUp,
    /// It was asked to.
    Interrupted,
}

/// What outlasts the sessions.
struct Sink<'a> {
    client: &'a Client,
    options: Options,
    status: &'a watch::Sender<Status>,
    now_ms: fn() -> u64,
    process: String,
    /// The tables that have missed changes, until a new copy is committed.
    gaps: RefCell<BTreeSet<usize>>,
    has_committed: Cell<bool>,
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
    Box::pin(run_sessions(client, options, status, now_ms, stop))
}

async fn run_sessions(
    client: &Client,
    mut options: Options,
    status: &watch::Sender<Status>,
    now_ms: fn() -> u64,
    stop: impl Future<Output = ()>,
) -> Result<End, Error> {
    options.check()?;
    // All processes acquire their tables in the same order.
    options.tables.sort_by(|(one, _), (other, _)| one.cmp(other));
    let tables = options
        .tables
        .iter()
        .map(|(name, _)| TableStatus { table: name.to_string(), ..TableStatus::default() });
    status.send_modify(|status| status.tables = tables.collect());
    let (gaps, has_committed) = Default::default();
    let mut sink = Sink { client, options, status, now_ms, process: random_id(), gaps, has_committed };
    sink.describe(Error::Invalid).await?;
    let mut stop = pin!(stop);
    loop {
        match sink.session(stop.as_mut()).await {
            Err(Error::Unavailable(why)) => sink.show(Phase::Waiting, Some(why)),
            end => return end,
        }
        sink.options.copies_again &= !sink.has_committed.get();
        if timeout(RETRY_DELAY, stop.as_mut()).await.is_ok() {
            return Ok(End::Interrupted);
        }
    }
}

impl Sink<'_> {
    fn show(&self, phase: Phase, problem: Option<String>) {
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

    async fn session(&self, mut stop: Pin<&mut impl Future<Output = ()>>) -> Result<End, Error> {
        let (tables, converters) = self.describe(Error::Unavailable).await?;
        let context = Context { options: &self.options, tables: &tables, process: &self.process };
        let destination = tokio::select! {
            connected = destination::connect(context) => connected?,
            () = &mut stop => return Ok(End::Interrupted),
        };
        let work = async {
            if let Some(table) = &self.options.failure_table {
                failures::prepare(self.client, table).await?;
            }
            let progress = self.acquire(&*destination).await?;
            tokio::select! {
                end = self.follow(&*destination, progress, &tables, &converters) => end,
                error = keep_alive(&*destination) => Err(error),
            }
        };
        let end = tokio::select! {
            end = work => end,
            () = stop => Ok(End::Interrupted),
        };
        let _ = timeout(CLOSE_TIMEOUT, destination.close()).await; // or a standby takes over some seconds later
        end
    }

    async fn acquire(&self, destination: &dyn Destination) -> Result<Vec<Progress>, Error> {
        let began = Instant::now();
        loop {
            let progress = destination.acquire().await?;
            self.status.send_modify(|status| {
                for (at, table) in status.tables.iter_mut().enumerate() {
                    table.resolved_millis = progress.as_ref().and_then(|progress| progress[at].resolved_ms);
                }
            });
            if let Some(progress) = progress {
                return Ok(progress);
            }
            if (self.options.until_idle || self.options.copies_again) && began.elapsed() > TAKEOVER_MAX {
                let why = "another process has one of these tables: stop it for --until-idle or --copy-again";
                return Err(Error::Stopped(why.to_owned()));
            }
            self.gaps.borrow_mut().clear(); // the active process finds them, too
            self.show(Phase::StandingBy, None);
            sleep(RETRY_DELAY).await;
        }
    }

    /// Joins a table's consumer where the progress is, or for a new copy. Returns the progress there.
    async fn join(
        &self,
        consumers: &mut Consumers,
        table: &Table,
        saved: &Progress,
        has_gap: bool,
    ) -> Result<Progress, Error> {
        let is_begun = saved.copy > 0 && !self.options.copies_again;
        if is_begun && !saved.table.selection.is_like(&table.selection) {
            return Err(Error::Invalid(format!(
                "the sink of table {} was begun with other options ({}): give the same options, or give --copy-again to \
                 discard the saved progress and copy the table again",
                table.name,
                saved.table.selection.flags()
            )));
        }
        let start = match is_begun && !has_gap && saved.position.is_some() {
            true => ConsumerStart::Position,
            false if self.options.skips_copy => ConsumerStart::Latest,
            false => ConsumerStart::Snapshot,
        };
        let (position, timeline) = consumers.join(self.client, &self.options.address, saved, start).await?;
        if is_begun && timeline != saved.timeline {
            return Err(source::diverged(&table.name));
        }
        let mut progress = saved.clone();
        if start != ConsumerStart::Position {
            progress.table = table.clone();
            progress.copy += 1;
            progress.timeline = timeline;
            progress.position = Some(position);
            progress.resolved_ms = None;
        }
        Ok(progress)
    }

    async fn follow(
        &self,
        destination: &dyn Destination,
        saved: Vec<Progress>,
        tables: &[Table],
        converters: &[Converter],
    ) -> Result<End, Error> {
        let mut consumers = Consumers::default();
        let mut progress = Vec::new();
        for (at, table) in tables.iter().enumerate() {
            let has_gap = self.gaps.borrow().contains(&at);
            progress.push(self.join(&mut consumers, table, &saved[at], has_gap).await?);
        }
        let is_copying = progress.iter().any(|it| it.resolved_ms.is_none());
        let cause = self.gaps.borrow().first().map(|at| missed(&tables[*at]));
        self.show(if is_copying { Phase::Copying } else { Phase::CatchingUp }, cause);
        for at in (0..tables.len()).filter(|at| progress[*at].copy > saved[*at].copy) {
            destination.begin_copy(at, &saved[at]).await?;
        }
        let commits = match saved.iter().any(|it| it.resolved_ms.is_some()) {
            _ if !self.options.address.kind.is_transactional() => Commits::Anywhere,
            false => Commits::AnywhereWhileCopying,
            true => Commits::AtResolvedTimes,
        };
        // A later session must know of a copy of which anything is visible.
        if commits != Commits::AtResolvedTimes {
            destination.commit(&progress).await?;
            self.on_committed();
        }
        let start = |it: &Progress| Checkpoint {
            position: it.position.clone().unwrap_or_default(),
            resolved_ms: it.resolved_ms,
        };
        let buffer = Buffer::new(commits, progress.iter().map(start).collect(), BUFFER_BYTES);
        let Self { client, options, status, .. } = self;
        let writer = Writer { client, options, status, destination, progress, refused: BTreeMap::new() };
        match self.pump(consumers, converters, buffer, writer).await? {
            Break::CaughtUp => Ok(End::CaughtUp),
            Break::Failed(error) => Err(error),
            Break::Gap(at) if options.address.kind.is_mirror() => {
                self.gaps.borrow_mut().insert(at);
                Err(Error::Unavailable(missed(&tables[at])))
            }
            Break::Gap(at) => Err(Error::Stopped(format!(
                "{}. To go on without those changes, start the sink with --copy-again, which sends the table's \
                 current items",
                missed(&tables[at])
            ))),
        }
    }

    fn on_committed(&self) {
        self.has_committed.set(true);
        self.gaps.borrow_mut().clear();
    }

    /// Reads and writes at the same time. What was read before a break is still written, as far as it can be committed.
    async fn pump(
        &self,
        mut consumers: Consumers,
        converters: &[Converter],
        mut buffer: Buffer,
        mut writer: Writer<'_>,
    ) -> Result<Break, Error> {
        let mut broken = None;
        loop {
            let Some(step) = buffer.next_step() else {
                if let Some(broken) = broken {
                    return Ok(broken);
                }
                let read = consumers.next().await;
                broken = self.on_read(read, &mut consumers, converters, &mut buffer).await.err();
                continue;
            };
            let is_caught_up = step.is_caught_up;
            let mut executing = pin!(writer.execute(step));
            let has_committed = loop {
                tokio::select! {
                    biased;
                    executed = &mut executing => break executed?,
                    read = consumers.next(), if broken.is_none() && !buffer.is_full() => {
                        broken = self.on_read(read, &mut consumers, converters, &mut buffer).await.err();
                    }
                }
            };
            if has_committed {
                self.on_committed();
            }
            if has_committed && is_caught_up && self.options.until_idle {
                return Ok(Break::CaughtUp);
            }
        }
    }

    async fn on_read(
        &self,
        read: Result<(usize, ConsumedBatch), Error>,
        consumers: &mut Consumers,
        converters: &[Converter],
        buffer: &mut Buffer,
    ) -> Result<(), Break> {
        let (table, batch) = read.map_err(Break::Failed)?;
        if converters[table].has_gap(&batch) {
            return Err(Break::Gap(table));
        }
        consumers.acknowledge(table, &batch).await;
        self.status.send_modify(|status| {
            if batch.resolved.is_some() || status.phase != Phase::Following {
                status.tables[table].heard = Some(Instant::now());
            }
        });
        let changes = converters[table]
            .changes(&batch, (self.now_ms)())
            .map_err(|error| Break::Failed(error.into()))?;
        let position = batch.position.expect("the member has asked for positions");
        buffer.push(table, Batch { changes, position, resolved_ms: batch.resolved.map(|it| it.time_millis) });
        Ok(())
    }
}

/// Why a session reads no more.
enum Break {
    CaughtUp,
    Gap(usize),
    Failed(Error),
}

fn missed(table: &Table) -> String {
    format!("changes of table {} are missing from its stream: they are trimmed, or it was off", table.name)
}

async fn keep_alive(destination: &dyn Destination) -> Error {
    loop {
        sleep(KEEP_ALIVE_INTERVAL).await;
        if let Err(error) = destination.keep_alive().await {
            return error;
        }
    }
}
