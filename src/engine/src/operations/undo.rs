//! Undoes changes: reads the stream into a [`Ledger`], checks all that it plans, and only then writes (`writes`).
//!
//! An undo lives as long as its call, and stores nothing. One that is repeated finds its earlier writes in the stream.

mod listed;
mod writes;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::future::try_join_all;
use parking_lot::Mutex;
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout},
};
use watertable_core::{
    catalog::AuditOutcome,
    model::index::Expiry,
    search::{Order, Selector, Stretch},
    stream::{CLOCK_OFFSET_MS_MAX, Record, StreamArn, label_of},
    undo::{self, Ledger, Outcome, Reversal, Rules},
};

pub use self::listed::{Listed, ListedConflict};
use self::writes::Writer;
use super::{
    invalid,
    search::{Selection, corrupt},
    streams,
    target::Target,
};
use crate::{
    guard::Guarded,
    node::{Error, Extent, StreamSearch, project},
};

/// How many items that are put back are shown, besides the first of each effect.
const EXAMPLES: u64 = 2;
/// A report is sent once its items have so many bytes. With one more item, it is below gRPC's usual limit.
const REPORT_BYTES: usize = 1 << 20;
const REPORT_INTERVAL: Duration = Duration::from_millis(200);
/// A client that reads nothing for so long loses its undo, of which a node has only a few.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a step is tried again, and the pause before that.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(100);

pub struct Request {
    pub stream_arn: String,
    pub selection: Selection,
    pub allows_partial: bool,
    pub allows_expired: bool,
    pub reverts_undos: bool,
    pub by_attribute: bool,
    /// See [`Rules::kept_attributes`].
    pub kept_attributes: BTreeSet<String>,
    /// False: only the plan is made.
    pub writes: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Phase {
    #[default]
    Reading,
    Planning,
    Writing,
    Complete,
}

/// How far an undo has come.
#[derive(Clone, Default)]
pub struct Report {
    pub phase: Phase,
    /// Of the phase, from 0 to 1.
    pub progress: f32,
    /// The end of the range, ms since 1970.
    pub to_ms: u64,
    pub changes: u64,
    pub counts: BTreeMap<Outcome, u64>,
    pub effects: Effects,
    /// How many of the conflicts an undo by attribute would resolve.
    pub resolvable: u64,
    /// Since the last report: the items that are left alone, all that had a conflict, and examples of the others.
    pub items: Vec<Listed>,
}

/// How many of the items that are put back deserve a second look.
#[derive(Clone, Copy, Default)]
pub struct Effects {
    pub deleted: u64,
    pub recreated: u64,
    pub changed_repeatedly: u64,
    pub by_attribute: u64,
}

impl Effects {
    /// Returns whether the item is the first of a kind.
    fn count(&mut self, item: &Reversal) -> bool {
        let kinds = [
            (&mut self.deleted, item.before.is_none()),
            (&mut self.recreated, item.after.is_none()),
            (&mut self.changed_repeatedly, item.changes > 1),
            (&mut self.by_attribute, item.conflict.is_some()),
        ];
        let mut is_first = false;
        for (count, _) in kinds.into_iter().filter(|(_, applies)| *applies) {
            *count += 1;
            is_first |= *count == 1;
        }
        is_first
    }
}

/// Begins an undo. It stops when the receiver is dropped.
pub async fn begin(
    caller: &Guarded,
    request: Request,
) -> Result<mpsc::Receiver<Result<Report, Error>>, Error> {
    let (node, asked_ms) = (caller.node(), caller.now_ms());
    let arn = streams::authorize(caller, &request.stream_arn)?;
    let search = StreamSearch::open(node, &arn).await;
    let search = caller.authorize_stream(&arn).and(search)?;
    let (selector, hash) = request.selection.bind(&search, &arn)?;
    let Extent { stretches, newest_ms, .. } = locate(&search, &request.selection, hash).await?;
    // A leader's clock may be ahead of this one.
    let now_ms = if newest_ms > caller.now_ms() { newest_ms } else { asked_ms };
    let (from_ms, to_ms) = (request.selection.from_ms, request.selection.to_ms.unwrap_or(now_ms));
    if from_ms > to_ms || to_ms > now_ms + CLOCK_OFFSET_MS_MAX {
        return Err(invalid(format!("the range reaches into the future: it is {}Z", label_of(now_ms))));
    }
    let permit = node.admit_undo(request.writes)?;
    let target = Target::look_up(caller, &arn.table).await?.written_by_undo();
    if target.id() != search.table().id {
        return Err(Error::no_table());
    }
    let expiry = search.table().expiry.clone().filter(|_| !request.allows_expired);
    let expiry = expiry
        .map(|(attribute, generation)| (Expiry { attribute, generation, first_hash: 0 }, asked_ms / 1000));
    let rules = Rules {
        allows_partial: request.allows_partial,
        reverts_undos: request.reverts_undos,
        by_attribute: request.by_attribute,
        kept_attributes: request.kept_attributes.clone(),
        expiry,
    };
    let ledger = Ledger::new(node.scratch(), rules);
    let (reports, receiver) = mpsc::channel(1);
    let writer = Writer {
        caller: caller.clone(),
        transacting: OnceLock::new(),
        target,
        allows_partial: request.allows_partial,
        by_attribute: request.by_attribute,
        kept_attributes: request.kept_attributes.clone(),
    };
    let undo = Undo {
        caller: caller.clone(),
        arn,
        request,
        search,
        selector,
        writer: Arc::new(writer),
        ledger: Arc::new(Mutex::new(ledger)),
        report: Report { to_ms, ..Report::default() },
        reported: Instant::now(),
        reports,
    };
    caller.replace_outcome(AuditOutcome::Unknown);
    caller.set_audit_resource(undo.range());
    caller.spawn("undo", async move {
        undo.run(stretches).await;
        drop(permit);
    });
    Ok(receiver)
}

/// Finds all changes since a time. Errors: `Invalid` if the stream cannot undo them.
async fn locate(search: &StreamSearch, selection: &Selection, hash: Option<u64>) -> Result<Extent, Error> {
    let (from_ms, created_ms) = (selection.from_ms, search.table().created_ms);
    let selects_all = selection.key.is_none() && selection.filters.is_empty() && selection.text.is_empty();
    if from_ms == 0 {
        return Err(invalid("an undo needs the time from which on changes are undone"));
    } else if search.stream()?.ended_ms.is_some() {
        return Err(refusal(search, "is off"));
    } else if !search.stream()?.view_type.shows_old() {
        return Err(refusal(search, "has no old images"));
    }
    let extent = search.locate(from_ms, None, hash).await?;
    selection.check_times(&extent.misdated)?;
    if from_ms < extent.complete_from_ms {
        let since = label_of(extent.complete_from_ms);
        return Err(refusal(
            search,
            &format!("has all changes only from {since}Z on: earlier ones are trimmed, or were not recorded"),
        ));
    }
    // If `complete_from_ms` is set, the check above has shown that the table existed at that time.
    let may_precede_table = extent.complete_from_ms == 0 && from_ms < created_ms;
    if selects_all && may_precede_table && !has_change_before(search, from_ms).await? {
        // The clocks of two nodes may differ a little.
        let surely_earlier_ms = created_ms.saturating_sub(CLOCK_OFFSET_MS_MAX);
        let is_misdated =
            search.now_ms() < surely_earlier_ms || has_change_before(search, surely_earlier_ms).await?;
        if is_misdated {
            return Err(refusal(
                search,
                "has no change from before that time, and a clock was ahead when the table was created. So the table may be \
                 younger than that time, and the undo could empty it. An undo of selected changes, as with --key or --filter, \
                 is possible",
            ));
        }
        let created = label_of(created_ms);
        return Err(refusal(
            search,
            &format!("begins with the table, at {created}Z: an undo from before that would empty it"),
        ));
    }
    Ok(extent)
}

/// Whether any item had changed before a time. After a clock was ahead, a table can be older than its creation time says.
async fn has_change_before(search: &StreamSearch, time_ms: u64) -> Result<bool, Error> {
    let earlier = search.locate(0, Some(time_ms - 1), None).await?;
    for mut stretch in earlier.stretches {
        while !stretch.rest.is_empty() {
            if !search.read(&mut stretch, Order::OldestFirst).await?.is_empty() {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

fn refusal(search: &StreamSearch, why: &str) -> Error {
    let table = &search.table().name;
    invalid(format!(
        "the stream of table {table} {why}. Nothing was changed. With a backup or point-in-time recovery, `watertable restore` \
         brings back an earlier state"
    ))
}

/// Decides whether to try a step again.
struct Retries(Instant);

impl Retries {
    fn new() -> Self {
        Self(Instant::now())
    }

    /// Pauses, or returns the error if it is final.
    async fn on_failure(&self, error: Error) -> Result<(), Error> {
        let passes =
            error.is_unavailable() || matches!(error, Error::Unknown | Error::Conflict | Error::InProgress);
        let lasts = matches!(error, Error::MissingRecords(_));
        if !passes || lasts || self.0.elapsed() > RETRY_TIMEOUT {
            return Err(error);
        }
        sleep(RETRY_DELAY).await;
        Ok(())
    }
}

struct Undo {
    caller: Guarded,
    arn: StreamArn,
    request: Request,
    search: StreamSearch,
    selector: Arc<Selector>,
    writer: Arc<Writer>,
    /// Used only on threads that may block.
    ledger: Arc<Mutex<Ledger>>,
    report: Report,
    reported: Instant,
    reports: mpsc::Sender<Result<Report, Error>>,
}

impl Undo {
    fn range(&self) -> String {
        format!("{}Z to {}Z", label_of(self.request.selection.from_ms), label_of(self.report.to_ms))
    }

    async fn run(mut self, stretches: Vec<Stretch>) {
        let reports = self.reports.clone();
        let result = tokio::select! {
            biased;
            () = reports.closed() => Err(Error::Unknown),
            result = self.phases(stretches) => result,
        };
        let has_written = matches!(self.report.phase, Phase::Writing | Phase::Complete);
        self.caller.replace_outcome(match &result {
            Ok(()) => AuditOutcome::Done,
            Err(_) if has_written => AuditOutcome::Unknown,
            Err(Error::Denied(_)) => AuditOutcome::Denied,
            Err(_) => AuditOutcome::Rejected,
        });
        if let Some(restored) = self.report.counts.get(&Outcome::Restored).filter(|_| result.is_ok()) {
            self.caller.set_audit_resource(format!("{}, {restored} put back", self.range()));
        }
        if let Err(error) = result {
            let _ = timeout(CLIENT_TIMEOUT, reports.send(Err(error))).await; // the client may be gone
        }
        let ledger = self.ledger;
        let _ = self.caller.node().run_blocking(move || drop(ledger)).await;
    }

    async fn phases(&mut self, stretches: Vec<Stretch>) -> Result<(), Error> {
        self.enter(Phase::Reading).await?;
        self.read(stretches).await?;
        self.enter(Phase::Planning).await?;
        self.plan().await?;
        if self.request.writes {
            self.write().await?;
        }
        self.enter(Phase::Complete).await
    }

    /// Reads up to the present: later changes are conflicts, and parts of a transaction are logged after its commit.
    async fn read(&mut self, stretches: Vec<Stretch>) -> Result<(), Error> {
        let entries: u64 = stretches.iter().map(Stretch::entries).sum();
        let mut later = entries;
        for mut stretch in stretches {
            later -= stretch.entries();
            while !stretch.rest.is_empty() {
                self.report.changes += self.read_page(&mut stretch).await?;
                self.report.progress = 1.0 - (later + stretch.entries()) as f32 / entries.max(1) as f32;
                self.report_if_due().await?;
            }
        }
        Ok(())
    }

    /// Returns the number of selected changes.
    async fn read_page(&self, stretch: &mut Stretch) -> Result<u64, Error> {
        let retries = Retries::new();
        let changes = loop {
            match self.search.read(stretch, Order::OldestFirst).await {
                Ok(changes) => break changes,
                Err(Error::Trimmed) => return Err(refusal(&self.search, "was trimmed while it was read")),
                Err(error) => retries.on_failure(error).await?,
            }
        };
        if changes.iter().any(|change| change.existed && change.old.is_none()) {
            return Err(refusal(&self.search, "lacks an old image"));
        }
        let (builder, selector) = (self.search.record_builder(stretch.group)?, self.selector.clone());
        let range = self.request.selection.from_ms..=self.report.to_ms;
        let add_all = move |ledger: &mut Ledger| {
            changes.into_iter().try_fold(0, |selected, change| {
                // The log has the new image and the mark of an undo, even if the stream does not show them.
                let (new_image, writer) = (change.new.clone(), change.writer.clone());
                let record = project(&builder, change)?;
                let is_selected = range.contains(&record.committed_ms) && selector.matches(&record)?;
                ledger.add(Record { new_image, writer, ..record }, is_selected)?;
                Ok(selected + u64::from(is_selected))
            })
        };
        self.with_ledger(add_all).await
    }

    /// Counts the outcomes. Before writes, it also checks that the caller may do all of them.
    async fn plan(&mut self) -> Result<(), Error> {
        while !self.with_ledger(Ledger::settle).await? {
            self.report_if_due().await?;
        }
        while let Some(units) = self.next_units().await? {
            let items = units.into_iter().flatten().map(|(item, _)| item).collect();
            self.tally(items, !self.request.writes).await?;
        }
        Ok(())
    }

    async fn write(&mut self) -> Result<(), Error> {
        let planned = std::mem::take(&mut self.report.counts);
        self.report.resolvable = 0;
        // The call's own event is logged at its end, which a node that dies never reaches.
        let begun = self.caller.for_operation("BeginUndo")?;
        begun.authorize_stream(&self.arn)?;
        begun.set_audit_resource(self.range());
        begun.record_outcome(AuditOutcome::Done);
        drop(begun);
        self.enter(Phase::Writing).await?;
        while let Some(units) = self.next_units().await? {
            let written = try_join_all(units.into_iter().map(|unit| self.writer.apply(unit))).await?;
            self.report.progress =
                self.report.counts.values().sum::<u64>() as f32 / planned.values().sum::<u64>() as f32;
            self.tally(written.concat(), true).await?;
        }
        Ok(())
    }

    async fn next_units(&self) -> Result<Option<Vec<writes::Prepared>>, Error> {
        let (writer, authorizes) = (self.writer.clone(), self.request.writes);
        let prepare =
            move |units: Vec<_>| units.into_iter().map(|unit| writer.prepare(unit, authorizes)).collect();
        self.with_ledger(|ledger| Ok(ledger.units()?.map(prepare))).await?.transpose()
    }

    async fn tally(&mut self, items: Vec<Reversal>, lists: bool) -> Result<(), Error> {
        let shows_new = self.search.stream()?.view_type.shows_new();
        let mut bytes = 0;
        for item in items {
            let count = self.report.counts.entry(item.outcome).or_default();
            *count += 1;
            let is_resolvable = item.conflict.as_ref().is_some_and(|conflict| conflict.is_resolvable);
            self.report.resolvable += u64::from(item.outcome == Outcome::Conflict && is_resolvable);
            let is_listed = match item.outcome {
                _ if !lists => false,
                Outcome::Restored => {
                    self.report.effects.count(&item) || *count <= EXAMPLES || item.conflict.is_some()
                }
                Outcome::Unchanged => item.conflict.is_some(),
                Outcome::Conflict
                | Outcome::Expired
                | Outcome::PartialTransaction
                | Outcome::LargeGroup
                | Outcome::Refused => true,
            };
            if is_listed {
                bytes += item.bytes();
                self.report.items.push(Listed::new(item, shows_new).map_err(corrupt)?);
            }
            if bytes >= REPORT_BYTES {
                self.send_report().await?;
                bytes = 0;
            }
        }
        self.report_if_due().await
    }

    /// Few undos run at once, and each has one such step under way. So they need not wait for turns.
    async fn with_ledger<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Ledger) -> Result<T, undo::Error> + Send + 'static,
    ) -> Result<T, Error> {
        let ledger = self.ledger.clone();
        let work = move || work(&mut ledger.lock());
        self.caller.node().run_blocking(work).await?.map_err(|error| match error {
            undo::Error::Scratch(_) => Error::LimitExceeded(error.to_string()),
            undo::Error::RevertsUndo { at_ms } => invalid(format!(
                "the range has a write of an earlier undo, at {}Z, but not the change that it took back. So this would bring \
                 that change back. To repeat an undo, give its exact times. To take an undo back, give --revert-undo",
                label_of(at_ms)
            )),
            undo::Error::Corrupt(error) => corrupt(error),
        })
    }

    async fn enter(&mut self, phase: Phase) -> Result<(), Error> {
        (self.report.phase, self.report.progress) = (phase, 0.0);
        self.send_report().await
    }

    async fn report_if_due(&mut self) -> Result<(), Error> {
        let is_due = !self.report.items.is_empty() || self.reported.elapsed() >= REPORT_INTERVAL;
        if is_due { self.send_report().await } else { Ok(()) }
    }

    /// Authorizes anew: the caller may have lost the right meanwhile.
    async fn send_report(&mut self) -> Result<(), Error> {
        self.caller.node().ensure_not_frozen()?;
        self.caller.authorize_stream(&self.arn)?;
        let report = Report { items: std::mem::take(&mut self.report.items), ..self.report.clone() };
        let sent = self.reports.send_timeout(Ok(report), CLIENT_TIMEOUT).await;
        self.reported = Instant::now();
        sent.map_err(|_| Error::Unknown)
    }
}
