//! One session of a sink: it becomes the destination's writer, joins the consumers at the saved progress, and writes what they send.

use std::{pin::pin, time::Duration};

use tokio::time::{Instant, sleep};
use watertable_client::Code;
use watertable_core::model::TableName;
use watertable_wire::rpc::wire::v1::{ConsumedBatch, Consumer};

use crate::{
    End, Error, Phase, Start,
    buffer::{Batch, Buffer, Checkpoint, Commits},
    change::Converter,
    definition::Table,
    destination::Destination,
    failures::{self, Failures},
    lost_rows::{self, RetryCount},
    omissions,
    process::{Process, RETRY_DELAY},
    progress::{DueCopy, Progress, check_tables_of_standby},
    retry::Page,
    source::{self, Consumers},
    writer::{Executed, Writer},
};

/// Bytes of changes that wait, beside as many that are being written.
const BUFFER_BYTES: usize = 16 << 20;
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// By then, a process that is dead has been replaced.
const TAKEOVER_MAX: Duration = Duration::from_secs(15);
/// How often the failure table is asked whether a retry is requested, and how long the requester waits for the active process.
const REQUEST_INTERVAL: Duration = Duration::from_secs(5);
const REQUEST_WAIT_MAX: Duration = Duration::from_secs(120);

/// Why a session has ended without an error.
pub(crate) enum SessionEnd {
    Done(End),
    /// The next session has work that only a beginning can do.
    Again,
    /// The destination refuses all items of a table, for this reason.
    Refusing(String),
}

/// Why a session reads no more.
enum Break {
    End(SessionEnd),
    Gap(usize),
    Emptied(usize),
    Failed(Error),
}

pub(crate) struct Session<'a> {
    pub process: &'a Process<'a>,
    pub destination: &'a dyn Destination,
    pub tables: &'a [Table],
    pub converters: &'a [Converter],
}

impl Session<'_> {
    pub(crate) async fn run(self) -> Result<SessionEnd, Error> {
        self.destination.check_names()?;
        if let Some(table) = &self.process.options.failure_table {
            failures::prepare(self.process.client, table).await?;
        }
        self.check_omissions().await?;
        let Some(saved) = self.acquire().await? else { return Ok(SessionEnd::Done(End::CaughtUp)) };
        tokio::select! {
            end = self.follow(&saved) => end,
            error = keep_alive(self.destination) => Err(error),
            () = self.until_retry_is_due(&saved) => Ok(SessionEnd::Again),
        }
    }

    /// This comes before anything is saved, so that a corrected command simply begins.
    async fn check_omissions(&self) -> Result<(), Error> {
        let Process { client, options, .. } = self.process;
        for (at, table) in self.tables.iter().enumerate() {
            if !table.selection.omitted.is_empty() {
                let saved = self.destination.load(at).await?;
                omissions::check(
                    client,
                    table,
                    saved.as_ref().map(|saved| &saved.table),
                    options.omits_absent,
                )
                .await?;
            }
        }
        Ok(())
    }

    fn failures<'b>(&'b self, progress: &'b Progress) -> Option<Failures<'b>> {
        let failure_table = self.process.options.failure_table.as_ref()?;
        Some(Failures { client: self.process.client, failure_table, progress })
    }

    /// `None`: the sink needs no such count, because it has no mirror, or has never had a failure table.
    fn retry_count(&self, progress: &Progress) -> Option<RetryCount<'_>> {
        let Process { client, options, .. } = self.process;
        let may_retry = options.failure_table.is_some() || progress.has_failures || progress.retry_count > 0;
        (options.address.kind.is_mirror() && may_retry)
            .then_some(RetryCount { client, address: &options.address })
    }

    /// Stands by until this process is the active one. `None`: the active process has carried out the retry that this one asked for.
    async fn acquire(&self) -> Result<Option<Vec<Progress>>, Error> {
        let process = self.process;
        let began = Instant::now();
        let mut seen_before = Vec::new();
        loop {
            // A standby must not learn only at the takeover that it cannot go on.
            let mut seen = Vec::new();
            for at in 0..self.tables.len() {
                let progress = self.destination.load(at).await?;
                self.check_progress(at, progress.as_ref())?;
                seen.extend(progress);
            }
            let acquired = self.destination.acquire().await?;
            process.status.send_modify(|status| {
                for (at, table) in status.tables.iter_mut().enumerate() {
                    table.resolved_millis = acquired.as_ref().and_then(|progress| progress[at].resolved_ms);
                }
            });
            if let Some(all) = acquired {
                all.iter()
                    .enumerate()
                    .try_for_each(|(at, progress)| self.check_progress(at, Some(progress)))?;
                return Ok(Some(all));
            }
            if process.is_retry && !self.is_retry_requested(&seen, true).await? {
                return Ok(None);
            }
            // A retry does not stay the active process, so it may name only some of the tables.
            if !process.is_retry {
                check_tables_of_standby(&seen_before, &seen)?;
            }
            let difference = seen.iter().find_map(|progress| self.other_failure_table(progress));
            seen_before = seen;
            self.check_patience(began.elapsed(), difference.as_deref())?;
            process.reporter.on_standing_by();
            process.retry_failures_of_mirrors().await;
            process.show(Phase::StandingBy, difference);
            sleep(RETRY_DELAY).await;
        }
    }

    /// Says so if the active process has saved another `--on-failure` than this one has. That is no error for a standby, because it
    /// is the way to change the option without a pause.
    fn other_failure_table(&self, active: &Progress) -> Option<String> {
        let flag = |table: Option<&TableName>| match table {
            Some(table) => format!("--on-failure table:{table}"),
            None => "no --on-failure".to_owned(),
        };
        let own = self.process.options.failure_table.as_ref();
        let saved = active.failure_table.as_ref();
        // Version 0.4 saves neither sentinels nor this option.
        let differs = active.has_sentinels && own != saved;
        differs.then(|| format!("the active sink has {}, but this command has {}", flag(saved), flag(own)))
    }

    /// Errors: this process has stood by for longer than it should. `difference`: see [`Self::other_failure_table`].
    fn check_patience(&self, waited: Duration, difference: Option<&str>) -> Result<(), Error> {
        let process = self.process;
        if let Some(difference) = difference.filter(|_| process.is_retry && waited > TAKEOVER_MAX) {
            return Err(Error::Stopped(format!(
                "{difference}. Stop the sink for the retry, or give both the same option"
            )));
        }
        let why = if process.is_retry {
            (waited > REQUEST_WAIT_MAX).then_some(
                "the running sink has not finished the retry yet. It goes on with that, if it has the same --on-failure, the \
                 rights for a retry, and version 0.5 or later",
            )
        } else {
            let may_stand_by = !process.options.until_idle && !process.copies_again.get();
            (!may_stand_by && waited > TAKEOVER_MAX).then_some(
                "another process has one of these tables: stop it for --until-idle or --copy-again",
            )
        };
        why.map_or(Ok(()), |why| Err(Error::Stopped(why.to_owned())))
    }

    /// Errors: the sink cannot go on from a table's progress, or the progress that this process has seen is gone.
    fn check_progress(&self, at: usize, progress: Option<&Progress>) -> Result<(), Error> {
        if self.process.copies_again.get() {
            return Ok(());
        }
        let mut ids = self.process.progress_ids.borrow_mut();
        if ids.get(&at).is_some_and(|id| Some(id) != progress.map(|progress| &progress.id)) {
            return Err(self.lost_progress(&self.tables[at]));
        }
        let Some(progress) = progress.filter(|progress| progress.is_begun()) else { return Ok(()) };
        ids.insert(at, progress.id.clone());
        progress.check_options(&self.tables[at])
    }

    fn lost_progress(&self, table: &Table) -> Error {
        let address = &self.process.options.address;
        let advice = match address.kind.is_mirror() {
            true => {
                "If a restore is under way, let it finish. Otherwise delete the mirror. Then start the sink again"
            }
            false => {
                "To go on, start the sink once for this table alone, with --copy-again and without --no-copy. Add --from with a \
                 time before the last message to get the changes since then, instead of the table's current items"
            }
        };
        Error::Stopped(format!(
            "{address} has lost the progress of table {}, although this sink has run before. {advice}",
            table.name
        ))
    }

    /// The consumers that earlier sinks of a table have had for this destination. None if the access key may not list them.
    async fn predecessors(&self, progress: &Progress) -> Result<Vec<Consumer>, Error> {
        let Process { client, options, .. } = self.process;
        let mut consumers = match client.list_consumers(Some(&progress.table.name)).await {
            Err(error) if error.code() == Code::PermissionDenied => Vec::new(),
            listed => listed?,
        };
        consumers.retain(|consumer| {
            let is_of_destination =
                consumer.sink.as_ref().is_some_and(|sink| options.address.is_labelled(&sink.destination));
            is_of_destination && consumer.name != options.address.consumer(&progress.id)
        });
        Ok(consumers)
    }

    /// For a table that begins without progress. Errors: an earlier sink's messages would be skipped or repeated.
    async fn replace_predecessors(&self, progress: &Progress) -> Result<(), Error> {
        let predecessors = self.predecessors(progress).await?;
        // A new mirror gets all items, so nothing can be missed there.
        let may_skip_changes =
            !self.process.options.address.kind.is_mirror() && !self.process.copies_again.get();
        if may_skip_changes && !predecessors.is_empty() {
            return Err(self.lost_progress(&progress.table));
        }
        for consumer in predecessors.iter().filter(|consumer| consumer.members.is_empty()) {
            // If this fails, `cluster status` goes on listing the earlier sink.
            let _ = self.process.client.delete_consumer(&progress.table.name, &consumer.name).await;
        }
        Ok(())
    }

    /// Joins a table's consumer where the progress is, or for a new copy. Returns the progress there.
    async fn join(&self, consumers: &mut Consumers, at: usize, saved: &Progress) -> Result<Progress, Error> {
        let Process { client, options, reporter, .. } = self.process;
        let table = &self.tables[at];
        if !saved.is_begun() {
            self.replace_predecessors(saved).await?;
        }
        let goes_on = saved.is_begun() && !self.process.copies_again.get();
        let start: Option<Start> = (!goes_on || saved.position.is_none()).then_some(options.start);
        let (position, timeline) = consumers.join(client, &options.address, saved, start).await?;
        reporter.on_joined(at, &table.name, options.address.consumer(&saved.id));
        if goes_on && timeline != saved.expected_timeline() {
            return Err(source::diverged(&table.name));
        }
        if start.is_some() {
            return Ok(saved.next_copy(table, position, timeline));
        }
        // The options may have become more lenient.
        let mut progress = saved.clone();
        progress.table.selection = table.selection.clone();
        Ok(progress)
    }

    /// Errors: the mirror of a table needs a new copy, which is then saved as due.
    async fn check_rows(&self, saved: &[Progress], at: usize, joined: &mut Progress) -> Result<(), Error> {
        let retry_count = self.retry_count(&saved[at]);
        let mut cause = None;
        if joined.copy == saved[at].copy {
            cause = lost_rows::find_unwatched_emptying(self.destination, at, joined).await?;
            if let (None, Some(retry_count)) = (&cause, retry_count) {
                cause = retry_count.find_lost_retries(joined).await?;
            }
        }
        let Some(cause) = cause else {
            if let Some(retry_count) = retry_count {
                retry_count.align(joined).await?;
            }
            return Ok(());
        };
        let Progress { table, timeline, .. } = joined.clone();
        let mut committed = saved.to_vec();
        committed[at].demand_copy(DueCopy { table, timeline, cause: cause.clone() });
        self.destination.commit(&committed).await?;
        Err(Error::Unavailable(cause))
    }

    /// Begins the copies that are due. Returns when commits are possible, and the progress that is saved by then.
    async fn begin_copies(
        &self,
        saved: &[Progress],
        progress: &[Progress],
    ) -> Result<(Commits, Vec<Progress>), Error> {
        let is_transactional = self.process.options.address.kind.is_transactional();
        let new_copies = || (0..saved.len()).filter(|at| progress[*at].copy > saved[*at].copy);
        let mut committed = saved.to_vec();
        if is_transactional && self.process.copies_again.get() {
            // The copy commits only at its end, and a later session must know that it is due.
            for at in new_copies().filter(|at| saved[*at].is_begun()) {
                let Progress { table, timeline, .. } = progress[at].clone();
                self.destination.check_copy(at, &saved[at])?;
                committed[at].demand_copy(DueCopy {
                    table,
                    timeline,
                    cause: "--copy-again was given".to_owned(),
                });
            }
            self.destination.commit(&committed).await?;
            self.process.copies_again.set(false);
        }
        let mut is_one_transaction = saved.iter().any(|progress| progress.resolved_ms.is_some());
        for at in new_copies() {
            self.destination.check_copy(at, &saved[at])?;
            is_one_transaction |= self.destination.begin_copy(at, &saved[at]).await?;
        }
        if is_transactional && is_one_transaction {
            return Ok((Commits::AtResolvedTimes, committed));
        }
        // A later session must know of a copy of which anything is visible.
        self.destination.commit(progress).await?;
        self.process.copies_again.set(false);
        Ok((
            if is_transactional { Commits::AnywhereWhileCopying } else { Commits::Anywhere },
            progress.to_vec(),
        ))
    }

    async fn follow(&self, saved: &[Progress]) -> Result<SessionEnd, Error> {
        let Process { client, options, status, reporter, .. } = self.process;
        let retries = self.read_failures(saved).await?;
        let mut consumers = Consumers::new(options.idle_interval / 2);
        let table_count = Some(saved.len()).filter(|count| *count > 1);
        let mut progress = Vec::new();
        for at in 0..saved.len() {
            let mut joined = self.join(&mut consumers, at, &saved[at]).await?;
            if options.address.kind.is_mirror() {
                self.check_rows(saved, at, &mut joined).await?;
            }
            joined.tables = table_count;
            joined.has_sentinels = true;
            joined.failure_table.clone_from(&options.failure_table);
            progress.push(joined);
        }
        let is_copying = progress.iter().any(|progress| progress.resolved_ms.is_none());
        let cause = saved.iter().find_map(|progress| Some(progress.due.as_ref()?.cause.clone()));
        self.process.show(if is_copying { Phase::Copying } else { Phase::CatchingUp }, cause);
        if saved.iter().any(|progress| !progress.is_begun()) {
            reporter.report(None).await;
        }
        let (commits, committed) = self.begin_copies(saved, &progress).await?;
        let ids = progress.iter().map(|progress| progress.id.clone());
        self.process.progress_ids.replace(ids.enumerate().collect());

        let start = |progress: &Progress| Checkpoint {
            position: progress.position.clone().unwrap_or_default(),
            resolved_ms: progress.resolved_ms,
        };
        let buffer = Buffer::new(commits, progress.iter().map(start).collect(), BUFFER_BYTES);
        let mut writer = Writer::new(client, options, status, self.destination, progress, committed, retries);
        let (at, cause) = match self.pump(saved, consumers, buffer, &mut writer).await? {
            Break::End(end) => return Ok(end),
            Break::Failed(error) => return Err(error),
            Break::Gap(at) if !options.address.kind.is_mirror() => {
                return Err(gap_in_messages(&self.tables[at]));
            }
            Break::Gap(at) => (at, missed(&self.tables[at])),
            Break::Emptied(at) => {
                (at, format!("somebody has emptied the mirror of table {}", self.tables[at].name))
            }
        };
        writer.demand_copy(at, cause.clone()).await?;
        Err(Error::Unavailable(cause))
    }

    /// For each table, the failures that this session tries again.
    async fn read_failures(&self, saved: &[Progress]) -> Result<Vec<Option<Page>>, Error> {
        let mut passes = self.process.passes.lock().await;
        let mut pages = Vec::new();
        for (at, progress) in saved.iter().enumerate() {
            let mirror = self.process.options.address.kind.is_mirror().then(|| &self.converters[at]);
            // The keys of the failures mean nothing in a table that has another key now.
            pages.push(match self.failures(progress) {
                Some(failures) if progress.table.key == self.tables[at].key => {
                    passes.next_page(at, failures, mirror).await?
                }
                Some(_) => passes.skip(at),
                None => None,
            });
        }
        Ok(pages)
    }

    async fn is_retry_requested(&self, saved: &[Progress], consistent: bool) -> Result<bool, Error> {
        for failures in saved.iter().filter_map(|progress| self.failures(progress)) {
            if failures.is_retry_requested(consistent).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// A retry needs a new session. It waits until this one has caught up, so that no copy is thrown away.
    async fn until_retry_is_due(&self, saved: &[Progress]) {
        loop {
            sleep(REQUEST_INTERVAL).await;
            let is_following = self.process.status.borrow().phase == Phase::Following;
            let may_begin = self
                .process
                .passes
                .try_lock()
                .is_ok_and(|passes| !passes.is_pending() && !passes.is_denied());
            if !is_following || !may_begin {
                continue;
            }
            // After an error, the next look comes soon.
            if self.is_retry_requested(saved, false).await.unwrap_or(false) {
                return;
            }
            if self.is_pass_scheduled(saved).await.unwrap_or(false) {
                return self.process.retry_failures_of_mirrors().await;
            }
        }
    }

    async fn is_pass_scheduled(&self, saved: &[Progress]) -> Result<bool, Error> {
        if !self.process.options.address.kind.is_mirror() {
            return Ok(false);
        }
        let mut has_failures = false;
        for failures in saved.iter().filter_map(|progress| self.failures(progress)) {
            let (first, _) = failures.read(None, 1, usize::MAX).await?;
            has_failures |= !first.is_empty();
        }
        Ok(self.process.schedule.borrow_mut().on_look(has_failures, Instant::now()))
    }

    /// Reads and writes at the same time. What was read before a break is still written, as far as it can be committed.
    async fn pump(
        &self,
        saved: &[Progress],
        mut consumers: Consumers,
        mut buffer: Buffer,
        writer: &mut Writer<'_>,
    ) -> Result<Break, Error> {
        let mut broken = None;
        loop {
            let Some(step) = buffer.next_step() else {
                if let Some(broken) = broken {
                    return Ok(broken);
                }
                let read = consumers.next().await;
                broken = self.on_read(read, &mut consumers, &mut buffer).await.err();
                continue;
            };
            let is_caught_up = step.is_caught_up;
            let executed = {
                let mut executing = pin!(writer.execute(step));
                loop {
                    tokio::select! {
                        biased;
                        executed = &mut executing => break executed?,
                        read = consumers.next(), if broken.is_none() && !buffer.is_full() => {
                            broken = self.on_read(read, &mut consumers, &mut buffer).await.err();
                        }
                    }
                }
            };
            match executed {
                Executed::Emptied(table) => return Ok(Break::Emptied(table)),
                Executed::Refusing(why) => return Ok(Break::End(SessionEnd::Refusing(why))),
                Executed::Committed if is_caught_up => {
                    if let Some(end) = self.on_caught_up(saved, writer).await? {
                        return Ok(Break::End(end));
                    }
                }
                Executed::Committed | Executed::Deferred => {}
            }
        }
    }

    /// After a commit that has all writes from before the session. Returns why the session ends, if it does.
    async fn on_caught_up(
        &self,
        saved: &[Progress],
        writer: &mut Writer<'_>,
    ) -> Result<Option<SessionEnd>, Error> {
        let mut passes = self.process.passes.lock().await;
        for (at, page) in writer.take_retries() {
            let failures = self.failures(&saved[at]).expect("failures come from a failure table");
            let committed = writer.committed(at);
            if let Some(retry_count) = self.retry_count(committed) {
                retry_count.store(committed).await?;
            }
            passes.end_page(at, failures, page).await?;
        }
        if passes.is_pending() {
            return Ok(Some(SessionEnd::Again));
        }
        Ok(self.process.options.until_idle.then_some(SessionEnd::Done(End::CaughtUp)))
    }

    async fn on_read(
        &self,
        read: Result<(usize, ConsumedBatch), Error>,
        consumers: &mut Consumers,
        buffer: &mut Buffer,
    ) -> Result<(), Break> {
        let (table, batch) = read.map_err(Break::Failed)?;
        if self.converters[table].has_gap(&batch) {
            return Err(Break::Gap(table));
        }
        consumers.acknowledge(table, &batch).await;
        consumers.adapt_interval(&batch).await;
        self.process.status.send_modify(|status| {
            let is_new_interval = std::mem::replace(&mut status.resolved_interval, consumers.interval())
                != consumers.interval();
            if is_new_interval {
                status.tables.iter_mut().for_each(|table| table.heard = Some(Instant::now()));
            } else if batch.resolved.is_some() || status.phase != Phase::Following {
                status.tables[table].heard = Some(Instant::now());
            }
        });
        let changes = self.converters[table].changes(&batch, (self.process.now_ms)());
        let changes = changes.map_err(|error| Break::Failed(error.into()))?;
        let position = batch.position.expect("the member has asked for positions");
        buffer.push(
            table,
            Batch { changes, position, resolved_ms: batch.resolved.map(|time| time.time_millis) },
        );
        Ok(())
    }
}

fn missed(table: &Table) -> String {
    format!("changes of table {} are missing from its stream: they are trimmed, or it was off", table.name)
}

fn gap_in_messages(table: &Table) -> Error {
    Error::Stopped(format!(
        "{}. To go on without those changes, start the sink with --copy-again. It then sends the table's current items, or with \
         --from trim-horizon the changes that the stream still has",
        missed(table)
    ))
}

async fn keep_alive(destination: &dyn Destination) -> Error {
    loop {
        sleep(KEEP_ALIVE_INTERVAL).await;
        if let Err(error) = destination.keep_alive().await {
            return error;
        }
    }
}
