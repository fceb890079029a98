//! Executes the buffer's steps, and decides what becomes of changes that the destination refuses.

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use tokio::{sync::watch, time::Instant};
use watertable_client::Client;
use watertable_core::model::TableName;

use crate::{
    Error, Kind, Options, Phase, Status,
    buffer::{Checkpoint, Step},
    change::{Change, Key},
    destination::{Destination, Written},
    failures::Failures,
    progress::{DueCopy, Progress},
    refusals::{Held, Refusals},
    retry::Page,
    sentinels::Sentinels,
    source::QUIET,
    status::Count,
};

/// Bytes of changes in one write.
const WRITE_BYTES: usize = 2 << 20;
/// The most refused changes that may wait for a later change, and their bytes.
const HELD_MAX: usize = 5000;
const HELD_BYTES_MAX: usize = 16 << 20;
/// How often a step without changes is committed, until the tables have been [quiet](QUIET).
const BUSY_COMMIT_INTERVAL: Duration = Duration::from_secs(1);

/// What has become of a step.
pub(crate) enum Executed {
    Committed,
    /// It is left to a later commit.
    Deferred,
    /// Somebody has emptied the mirror of this table.
    Emptied(usize),
    /// The destination refuses all items of a table, for this reason.
    Refusing(String),
}

pub(crate) struct Writer<'a> {
    client: &'a Client,
    options: &'a Options,
    status: &'a watch::Sender<Status>,
    destination: &'a dyn Destination,
    /// As the next commit will save it, but for the positions.
    progress: Vec<Progress>,
    /// As it is saved.
    committed: Vec<Progress>,
    refusals: Vec<Refusals>,
    /// The failures that are tried again once the sink has caught up.
    retries: Vec<Option<Page>>,
    sentinels: Sentinels,
    has_uncommitted: bool,
    /// When the last commit was that had caught up.
    caught_up: Option<Instant>,
    last_change: Instant,
}

impl<'a> Writer<'a> {
    pub(crate) fn new(
        client: &'a Client,
        options: &'a Options,
        status: &'a watch::Sender<Status>,
        destination: &'a dyn Destination,
        progress: Vec<Progress>,
        committed: Vec<Progress>,
        retries: Vec<Option<Page>>,
    ) -> Self {
        let is_mirror = options.address.kind.is_mirror();
        status.send_modify(|status| status.tables.iter_mut().for_each(|table| table.repeats.on_session()));
        let refusals = |progress: &Progress| {
            Refusals::new(is_mirror, options.refused_max, &progress.refused, progress.suspects.as_ref())
        };
        Self {
            client,
            options,
            status,
            destination,
            refusals: progress.iter().map(refusals).collect(),
            progress,
            committed,
            retries,
            sentinels: Sentinels::new(),
            has_uncommitted: false,
            caught_up: None,
            last_change: Instant::now(),
        }
    }

    fn is_mirror(&self) -> bool {
        self.options.address.kind.is_mirror()
    }

    pub(crate) async fn execute(&mut self, step: Step) -> Result<Executed, Error> {
        let executed = self.try_step(step).await;
        self.note_activity(false);
        executed
    }

    async fn try_step(&mut self, Step { changes, commit, is_caught_up }: Step) -> Result<Executed, Error> {
        self.note_activity(true);
        if self.is_mirror()
            && let Some(table) =
                self.sentinels.find_emptied(self.destination, &self.progress, &changes).await?
        {
            return Ok(Executed::Emptied(table));
        }
        for (table, changes) in changes.into_iter().enumerate() {
            self.write_all(table, changes).await?;
        }
        let must_decide = is_caught_up || self.holds_too_much();
        let options = self.options;
        match (&options.failure_table, self.refusing_table()) {
            (None, _) => self.stop_at_refusal(must_decide)?,
            (Some(_), Some(table)) if must_decide => {
                self.save_suspects().await?;
                return Ok(Executed::Refusing(self.explain_streak(table)));
            }
            (Some(_), Some(_)) => {}
            (Some(failure_table), None) => self.set_aside(failure_table).await?,
        }
        let Some(checkpoints) = commit.filter(|_| self.held().next().is_none()) else {
            return Ok(Executed::Deferred);
        };
        // The failures are written only when the sink has caught up.
        if !is_caught_up && self.retries.iter().flatten().any(Page::must_be_in_next_commit) {
            return Ok(Executed::Deferred);
        }
        if is_caught_up {
            self.refusals.iter_mut().for_each(Refusals::on_caught_up);
            self.retry_failures().await?;
        }
        let is_commit_due = self.is_commit_due(&checkpoints, is_caught_up);
        if is_commit_due {
            self.prepare_commit(&checkpoints).await?;
            if self.is_mirror()
                && let Some(table) = self.sentinels.renew(self.destination, &mut self.progress).await?
            {
                return Ok(Executed::Emptied(table));
            }
            self.commit(is_caught_up).await?;
        }
        self.show_progress(&checkpoints, is_caught_up);
        Ok(if is_commit_due { Executed::Committed } else { Executed::Deferred })
    }

    fn note_activity(&self, is_writing: bool) {
        self.status.send_modify(|status| status.writing_since = is_writing.then(Instant::now));
    }

    async fn write_all(&mut self, table: usize, mut changes: Vec<Change>) -> Result<(), Error> {
        let count = changes.len() as u64;
        let copied = changes.iter().filter(|change| change.time_ms.is_none()).count() as u64;
        if self.is_mirror() {
            keep_last_of_each_key(&mut changes);
        }
        if let Some(page) = self.retries[table].as_mut().filter(|_| self.options.address.kind.is_mirror()) {
            changes.iter().for_each(|change| page.on_superseded(&change.key));
        }
        self.write_judged(table, &changes).await?;
        self.status.send_modify(|status| {
            status.tables[table].add(Count::Copied, copied);
            status.tables[table].add(Count::Changes, count - copied);
        });
        Ok(())
    }

    /// Writes changes whose refusals tell whether the destination is broken.
    async fn write_judged(&mut self, table: usize, changes: &[Change]) -> Result<(), Error> {
        for part in parts(changes) {
            let written = self.destination.write(table, &self.progress[table], part).await?;
            self.on_written(table, part, &written);
            self.refusals[table].on_written(part, written.refusals);
        }
        Ok(())
    }

    fn on_written(&mut self, table: usize, changes: &[Change], written: &Written<'_>) {
        self.note_activity(true);
        self.has_uncommitted = true;
        self.last_change = Instant::now();
        self.status.send_modify(|status| status.tables[table].add(Count::Nulled, written.nulled));
        if self.is_mirror() {
            let refused: HashSet<&Key> = written.refusals.iter().map(|refusal| &refusal.change.key).collect();
            let accepted = changes.iter().filter(|change| !refused.contains(&change.key));
            self.sentinels.on_accepted(&mut self.progress[table], accepted);
        }
    }

    /// All refused changes that wait, each with its table.
    fn held(&self) -> impl Iterator<Item = (usize, &Held)> {
        let tables = self.refusals.iter().enumerate();
        tables.flat_map(|(table, refusals)| refusals.held().map(move |held| (table, held)))
    }

    fn holds_too_much(&self) -> bool {
        self.held().count() > HELD_MAX
            || self.held().map(|(_, held)| held.change.bytes()).sum::<usize>() > HELD_BYTES_MAX
    }

    /// Without a failure table, a refused change stops the sink. In a mirror, it does so only if it is still the item's last change
    /// when the sink has caught up. Otherwise correcting the item would not help.
    fn stop_at_refusal(&self, must_decide: bool) -> Result<(), Error> {
        let is_final = |held: &Held| must_decide || !self.is_mirror() || held.change.time_ms.is_none();
        let Some((table, Held { change, cause })) = self.held().find(|(_, held)| is_final(held)) else {
            return Ok(());
        };
        let table = &self.progress[table].table;
        let advice = match self.is_mirror() {
            true if self.holds_too_much() => "Many more are refused: correct them and give --copy-again",
            true => "Correct the item and start again",
            false => "Raise the limit and start again",
        };
        let cause = cause.trim_end_matches('.');
        let options_for_items = match self.options.address.kind {
            Kind::Postgres => ". To mirror such items, see --replace-nul, --null-on-mismatch and --omit",
            Kind::OpenSearch => ". To mirror such items, see --rename and --omit",
            Kind::Nats => "",
        };
        Err(Error::Stopped(format!(
            "{} refuses the item {} of table {}: {cause}. {advice}, or give --on-failure table:NAME{options_for_items}",
            self.options.address,
            change.key.show(&table.key),
            table.name
        )))
    }

    /// A table of which the destination has refused too many items in a row.
    fn refusing_table(&self) -> Option<usize> {
        self.refusals.iter().position(Refusals::is_destination_broken)
    }

    /// Saves that the destination is broken, in place of all that is not committed. The next session, which may be that of a
    /// standby, can get the same changes in an order in which accepted items interrupt the streak.
    async fn save_suspects(&mut self) -> Result<(), Error> {
        let mut is_new = false;
        for (committed, refusals) in self.committed.iter_mut().zip(&self.refusals) {
            let suspects = refusals.saved_suspects();
            is_new |= committed.suspects != suspects;
            committed.suspects = suspects;
        }
        if !is_new {
            return Ok(());
        }
        self.destination.roll_back().await?;
        self.destination.commit(&self.committed).await
    }

    fn explain_streak(&self, table: usize) -> String {
        let refusals = &self.refusals[table];
        let cause = refusals.held().last().map_or("", |held| &held.cause);
        format!(
            "{} has refused too many items of table {} in a row, so the sink takes it for broken, and waits. If the items are at \
             fault, give --max-refused 0 to put them into the failure table. The last error: {cause}",
            self.options.address, self.progress[table].table.name,
        )
    }

    /// Moves the refused changes to the failure table.
    async fn set_aside(&mut self, failure_table: &TableName) -> Result<(), Error> {
        for table in 0..self.progress.len() {
            let mut held = self.refusals[table].take_held();
            if self.is_mirror() {
                // The destination may have been broken, and mended since.
                let changes = Vec::from_iter(held.into_iter().map(|held| held.change));
                held = self.write_unjudged(table, &changes).await?;
            }
            for refusal in &held {
                Failures { client: self.client, failure_table, progress: &self.progress[table] }
                    .store(refusal)
                    .await?;
                self.progress[table].has_failures = true;
                self.note_activity(true);
                self.status.send_modify(|status| status.tables[table].add(Count::Refused, 1));
                self.retries[table].iter_mut().for_each(|page| page.on_refused(&refusal.change.key));
            }
            // A row that others refer to stays as it is, because no retry could bring back what its deletion would delete.
            if self.is_mirror() && !held.is_empty() && !self.destination.has_dependent_rows(table).await? {
                // An earlier version would pass for the present one. If even its deletion is refused, the failure table names the key.
                let outdated = held.into_iter().filter(|held| held.change.body.is_some());
                let deletions = Vec::from_iter(outdated.map(|held| Change { body: None, ..held.change }));
                self.write_unjudged(table, &deletions).await?;
            }
        }
        Ok(())
    }

    /// Writes changes whose refusal says nothing new of the destination. Returns those that it refuses.
    async fn write_unjudged(&mut self, table: usize, changes: &[Change]) -> Result<Vec<Held>, Error> {
        let mut refused = Vec::new();
        for part in parts(changes) {
            let written = self.destination.write(table, &self.progress[table], part).await?;
            self.on_written(table, part, &written);
            refused.extend(written.refusals.into_iter().map(Held::from));
        }
        Ok(refused)
    }

    async fn retry_failures(&mut self) -> Result<(), Error> {
        let pages = self.retries.iter_mut();
        let mut all: Vec<Vec<Change>> =
            pages.map(|page| page.as_mut().map(Page::take_changes).unwrap_or_default()).collect();
        self.leave_out_violations(&mut all).await?;
        for (table, changes) in all.iter().enumerate() {
            for part in parts(changes) {
                let written = self.destination.rewrite(table, &self.progress[table], part).await?;
                self.on_written(table, part, &written);
                if self.is_mirror() && written.refusals.len() < part.len() {
                    self.progress[table].retry_count += 1;
                }
                for refusal in written.refusals {
                    self.keep_failure(table, &refusal.into()).await?;
                }
            }
        }
        Ok(())
    }

    /// Takes the changes out of a retry that would make its commit fail. `changes` has one element for each table.
    async fn leave_out_violations(&mut self, changes: &mut [Vec<Change>]) -> Result<(), Error> {
        let mut left_out = vec![HashSet::new(); changes.len()];
        for (table, refusal) in self.destination.find_violations(changes).await? {
            left_out[table].insert(refusal.change.key.clone());
            self.keep_failure(table, &refusal.into()).await?;
        }
        for (changes, left_out) in changes.iter_mut().zip(left_out) {
            changes.retain(|change| !left_out.contains(&change.key));
        }
        Ok(())
    }

    /// A retried item is refused again. Its failures stay in the failure table, and those of a mirror get the present error.
    async fn keep_failure(&mut self, table: usize, refusal: &Held) -> Result<(), Error> {
        let page = self.retries[table].as_mut().expect("a retried item belongs to a page");
        let outdated_ids = page.on_refused_again(&refusal.change.key, &refusal.cause);
        if !self.is_mirror() {
            return Ok(());
        }
        let failure_table = self.options.failure_table.as_ref().expect("failures come from a failure table");
        let failures = Failures { client: self.client, failure_table, progress: &self.progress[table] };
        for id in outdated_ids {
            failures.replace_cause(&id, &refusal.cause).await?;
            self.note_activity(true);
        }
        Ok(())
    }

    /// The pages of failures, with their tables. To be called after a commit that has caught up, which includes them.
    pub(crate) fn take_retries(&mut self) -> Vec<(usize, Page)> {
        self.retries.iter_mut().enumerate().filter_map(|(table, page)| Some((table, page.take()?))).collect()
    }

    /// A table's progress, as it is saved.
    pub(crate) fn committed(&self, table: usize) -> &Progress {
        &self.committed[table]
    }

    /// A step without changes only moves the time on. Committing each would keep an idle destination writing.
    fn is_commit_due(&self, checkpoints: &[Checkpoint], is_caught_up: bool) -> bool {
        let ends_copy = self
            .progress
            .iter()
            .zip(checkpoints)
            .any(|(progress, checkpoint)| ends_copy(progress, checkpoint));
        let interval = if self.last_change.elapsed() < QUIET {
            BUSY_COMMIT_INTERVAL
        } else {
            self.options.idle_interval
        };
        let is_time = self.caught_up.is_none_or(|at| at.elapsed() >= interval);
        self.has_uncommitted || ends_copy || !is_caught_up || is_time
    }

    /// Ends the copies that are complete, and moves the progress to the checkpoints.
    async fn prepare_commit(&mut self, checkpoints: &[Checkpoint]) -> Result<(), Error> {
        self.note_activity(true);
        for (table, (progress, checkpoint)) in self.progress.iter_mut().zip(checkpoints).enumerate() {
            if ends_copy(progress, checkpoint) {
                self.destination.end_copy(table, progress).await?;
                self.sentinels.on_swept(progress);
            }
            progress.position = Some(checkpoint.position.clone());
            progress.resolved_ms = checkpoint.resolved_ms;
            self.refusals[table].on_committing();
            progress.refused = self.refusals[table].saved_streak();
            progress.suspects = self.refusals[table].saved_suspects();
        }
        Ok(())
    }

    async fn commit(&mut self, is_caught_up: bool) -> Result<(), Error> {
        self.destination.commit(&self.progress).await?;
        self.committed.clone_from(&self.progress);
        self.status.send_modify(|status| {
            status.tables.iter_mut().for_each(|table| table.repeats.on_committed(is_caught_up))
        });
        self.has_uncommitted = false;
        self.caught_up = is_caught_up.then(Instant::now);
        Ok(())
    }

    fn show_progress(&self, checkpoints: &[Checkpoint], is_caught_up: bool) {
        self.status.send_modify(|status| {
            for (table, checkpoint) in status.tables.iter_mut().zip(checkpoints) {
                table.resolved_millis = checkpoint.resolved_ms;
            }
            if is_caught_up {
                status.phase = Phase::Following;
                status.problem = None;
            }
        });
    }

    /// Saves that a table needs a new copy, in place of all that is not committed.
    pub(crate) async fn demand_copy(mut self, table: usize, cause: String) -> Result<(), Error> {
        self.destination.roll_back().await?;
        let Progress { table: definition, timeline, .. } = self.progress.swap_remove(table);
        self.committed[table].demand_copy(DueCopy { table: definition, timeline, cause });
        self.destination.commit(&self.committed).await
    }
}

fn ends_copy(progress: &Progress, checkpoint: &Checkpoint) -> bool {
    progress.resolved_ms.is_none() && checkpoint.resolved_ms.is_some()
}

/// Cuts changes into the parts that one write takes.
fn parts(mut rest: &[Change]) -> impl Iterator<Item = &[Change]> {
    std::iter::from_fn(move || {
        let bytes_before =
            rest.iter().scan(0, |sum, change| Some(std::mem::replace(sum, *sum + change.bytes())));
        let (part, later) = rest.split_at(bytes_before.take_while(|bytes| *bytes < WRITE_BYTES).count());
        rest = later;
        (!part.is_empty()).then_some(part)
    })
}

fn keep_last_of_each_key(changes: &mut Vec<Change>) {
    if changes.iter().all(|change| change.time_ms.is_none()) {
        return;
    }
    let last: HashMap<&Key, usize> = changes.iter().map(|change| &change.key).zip(0..).collect();
    let is_last: Vec<bool> = changes.iter().enumerate().map(|(at, change)| last[&change.key] == at).collect();
    let mut is_last = is_last.into_iter();
    changes.retain(|_| is_last.next() == Some(true));
}
