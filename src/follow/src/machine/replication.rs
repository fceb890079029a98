//! The work of the process that has the lease: the scan and the shards, from their stored progress on.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    num::NonZero,
};

use super::{
    Failure, Now, Pace, Page, Request, Response, Slot, SourceState, Task,
    lineage::{Found, Listed, Listing, find_new},
    segment::Segment,
    shard::{Context, Gap, Shard},
    unexpected,
};
use crate::{
    Error, Key, Origin, Phase, Report,
    progress::{Entry, SegmentProgress, ShardProgress},
    report::LAG_MS_MAX,
};

/// How many pages of the scan are in memory at once, and how many of shards.
const PAGES_MAX: usize = 16;
/// The most shards in a report, which must fit into an item.
const REPORTED_MAX: usize = 100;
/// An open shard whose ancestors cannot be traced for this long has lost them.
const ORPHAN_MS_MAX: u64 = 120_000;

/// Why no more records are read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// All are applied.
    Off,
    /// The same, but the table has had changes that are not in this stream.
    Replaced,
    /// Some are lost, as the text says.
    Gap(String),
}

/// Why the work cannot go on.
pub(super) enum Stop {
    /// What is stored is not as this process knows it, and must be read again.
    Conflict,
    Fatal(Error),
}

pub(super) struct Replication {
    origin: Origin,
    /// Iterators from before the scan. They spare the reading of older records.
    iterators: BTreeMap<String, String>,
    /// Whether the copy is being promoted.
    is_promoting: bool,
    /// Present until the progress has been read.
    loading: Option<Slot>,
    segments: Vec<Segment>,
    pace: Pace,
    /// When this process saw the scan complete, by the source's clock.
    copied_ms: Option<u64>,
    shards: BTreeMap<String, Shard>,
    listing: Listing,
    is_listed: bool,
    /// Whether the source was recovered after the copy began. The copy may then have changes that the source has lost.
    is_source_recovered: bool,
    has_orphans: bool,
    /// Since when one of these has been open, by the monotonic clock.
    orphaned_ms: Option<u64>,
    /// Shards that are done and trimmed. The last is being forgotten.
    obsolete: Vec<String>,
    forgetting: Slot,
    retention_ms: u64,
    records: u64,
    pub end: Option<End>,
    /// When a record was last read that is no expiry, by the monotonic clock.
    pub last_write_ms: Option<u64>,
    /// While this is set, no shard reads.
    pub is_paused: bool,
    /// While this is present, it collects the keys that are written.
    pub written: Option<Vec<Key>>,
}

impl Replication {
    pub(super) fn new(
        origin: Origin,
        iterators: BTreeMap<String, String>,
        rate: Option<NonZero<u32>>,
        is_promoting: bool,
    ) -> Self {
        Self {
            retention_ms: origin.retention_ms,
            origin,
            iterators,
            is_promoting,
            loading: Some(Slot::default()),
            segments: Vec::new(),
            pace: Pace::new(rate),
            copied_ms: None,
            shards: BTreeMap::new(),
            listing: Listing::default(),
            is_listed: false,
            is_source_recovered: false,
            has_orphans: false,
            orphaned_ms: None,
            obsolete: Vec::new(),
            forgetting: Slot::default(),
            records: 0,
            end: None,
            last_write_ms: None,
            is_paused: false,
            written: None,
        }
    }

    pub(super) fn poll(&mut self, now: Now) -> Vec<(Task, Request)> {
        if let Some(slot) = &mut self.loading {
            return Vec::from_iter(
                slot.is_ready(now).then(|| (Task::Progress, slot.send(Request::GetProgress, now))),
            );
        }
        let mut requests = self.poll_segments(now);
        let ids: Vec<String> =
            self.shards.iter().filter(|(_, shard)| shard.is_busy()).map(|(id, _)| id.clone()).collect();
        for id in &ids {
            // The parent comes first: an ancestor that is not stored would count as done.
            if self.parent_of(&self.shards[id]).is_none_or(|parent| parent.version > 0) {
                requests.extend(
                    self.shard(id).poll_commit(now).map(|request| (Task::Shard(id.clone()), request)),
                );
            }
        }
        if self.end.is_none() {
            requests.extend(self.listing.poll(now).map(|request| (Task::Listing, request)));
            if self.is_listed && !self.is_paused {
                requests.extend(self.poll_reads(PAGES_MAX.saturating_sub(ids.len()), now));
            }
        }
        if let Some(shard) = self.obsolete.last().filter(|_| self.forgetting.is_ready(now)) {
            requests.push((
                Task::Forgetting,
                self.forgetting.send(Request::Forget { shard: shard.clone() }, now),
            ));
        }
        requests
    }

    fn poll_segments(&mut self, now: Now) -> Vec<(Task, Request)> {
        let mut pages = self.segments.iter().filter(|segment| segment.is_busy()).count();
        // A rate is shared by taking turns.
        let mut order: Vec<u32> = (0..self.origin.segments).collect();
        order.sort_by_key(|number| self.segments[*number as usize].progress.items);
        let mut requests = Vec::new();
        for number in order {
            let pace = (pages < PAGES_MAX).then_some(&mut self.pace);
            if let Some(request) = self.segments[number as usize].poll(now, self.origin.segments, pace) {
                pages += usize::from(matches!(request, Request::Scan { .. }));
                requests.push((Task::Segment(number), request));
            }
        }
        requests
    }

    /// Lets those shards read that have waited longest.
    fn poll_reads(&mut self, count: usize, now: Now) -> Vec<(Task, Request)> {
        let unfinished =
            self.shards.iter().filter(|(_, shard)| !shard.progress.is_done() && self.has_begun(shard));
        let mut due: Vec<_> = unfinished
            .filter_map(|(id, shard)| {
                let may_apply = self.may_apply(shard);
                Some((shard.reading_due(may_apply, now)?, id.clone(), may_apply))
            })
            .collect();
        due.sort();
        due.truncate(count);
        let read = |(_, id, may_apply): (u64, String, bool)| {
            let parent = self.parent_of(&self.shards[&id]).map(|parent| parent.progress.clone());
            let shard = self.shard(&id);
            parent.inspect(|parent| shard.inherit(parent));
            let request = shard.read(may_apply, now);
            (Task::Shard(id), request)
        };
        due.into_iter().map(read).collect()
    }

    fn shard(&mut self, id: &str) -> &mut Shard {
        self.shards.get_mut(id).expect("a shard is forgotten only when it is done")
    }

    fn parent_of(&self, shard: &Shard) -> Option<&Shard> {
        self.shards.get(shard.progress.parent.as_ref()?)
    }

    fn has_begun(&self, shard: &Shard) -> bool {
        self.parent_of(shard).is_none_or(|parent| parent.progress.is_read)
    }

    /// A parent without records of its own may be done before the shards above it.
    fn may_apply(&self, shard: &Shard) -> bool {
        let ancestors = std::iter::successors(self.parent_of(shard), |it| self.parent_of(it));
        self.copied_ms.is_some() && ancestors.take(self.shards.len()).all(|it| it.progress.is_done())
    }

    pub(super) fn on_response(
        &mut self,
        task: &Task,
        response: Result<Response, Failure>,
        now: Now,
    ) -> Result<(), Stop> {
        let slot = match task {
            Task::Progress => self.loading.as_mut().expect("the progress is being read"),
            Task::Listing => &mut self.listing.slot,
            Task::Forgetting => &mut self.forgetting,
            Task::Segment(number) => &mut self.segments[*number as usize].slot,
            Task::Shard(id) => &mut self.shard(id).slot,
            Task::Lease | Task::ComparedSegment(_) | Task::Recheck => {
                unreachable!("these are the tasks of others")
            }
        };
        let Some((sent, response)) = slot.receive(response, now) else {
            if *task == Task::Listing {
                self.listing.hurry();
            }
            return Ok(());
        };
        match (task, response) {
            (_, Err(Failure::Conflict)) => return Err(Stop::Conflict),
            (Task::Progress, Ok(Response::Entries(entries))) => self.on_loaded(entries),
            (Task::Listing, Ok(Response::Shards { shards, is_disabled, last })) => {
                self.listing.on_page(shards, is_disabled, last, sent)
            }
            (Task::Listing, Ok(Response::Source(source))) => {
                let listed = self.listing.on_described(now);
                self.on_listed(&listed, source, now);
            }
            (Task::Listing, Err(Failure::Gone)) => self.end = Some(End::Gap("its stream is gone".to_owned())),
            (Task::Forgetting, Ok(Response::Done)) => {
                drop(self.obsolete.pop().map(|id| self.shards.remove(&id)))
            }
            (Task::Segment(number), Ok(Response::Rows { rows, last })) => {
                self.segments[*number as usize].on_page(rows, last)
            }
            (Task::Segment(number), Ok(Response::Done)) => self.segments[*number as usize].on_committed(),
            (Task::Shard(id), response) => {
                self.on_shard_response(id, response, sent, now).map_err(Stop::Fatal)?
            }
            (_, response) => return Err(Stop::Fatal(unexpected(response))),
        }
        if self.loading.is_none() && self.segments.iter().all(|segment| segment.progress.is_done) {
            self.copied_ms.get_or_insert(now.source_ms);
        }
        Ok(())
    }

    fn on_loaded(&mut self, entries: Vec<(Entry, u64)>) {
        self.loading = None;
        self.segments = (0..self.origin.segments)
            .map(|number| Segment::new(number, SegmentProgress::default(), 0))
            .collect();
        for (entry, version) in entries {
            match entry {
                Entry::Segment(number, progress) if number < self.origin.segments => {
                    self.segments[number as usize] = Segment::new(number, progress, version);
                }
                Entry::Shard(id, progress) => self.add_shard(id, progress, version),
                Entry::Segment(..) | Entry::Lease(_) => {}
            }
        }
    }

    fn add_shard(&mut self, id: String, progress: ShardProgress, version: u64) {
        let mut shard = Shard::new(id.clone(), progress, version, self.iterators.remove(&id));
        // A promotion must know of every write from now on.
        if version == 0 || (self.is_promoting && !shard.progress.is_done()) {
            shard.store();
        }
        self.shards.insert(id, shard);
    }

    fn on_shard_response(
        &mut self,
        id: &str,
        response: Result<Response, Failure>,
        sent: Now,
        now: Now,
    ) -> Result<(), Error> {
        let shard = &self.shards[id];
        let is_urgent =
            self.is_promoting || self.copied_ms.is_some_and(|copied_ms| shard.applied_ms() < copied_ms);
        let context = Context {
            may_apply: self.may_apply(shard),
            is_urgent,
            is_exact: self.origin.is_exact(),
            began_ms: self.origin.began_ms,
            retention_ms: self.retention_ms,
        };
        let mut result = Ok(());
        match response {
            Ok(Response::Iterator(iterator)) => self.shard(id).on_iterator(iterator),
            Ok(Response::Records(page)) => {
                self.count(&page, now);
                result = self.shard(id).on_page(page, context, sent, now);
            }
            Ok(Response::Spooled { writes, pieces }) => self.shard(id).on_spooled(writes, pieces, now),
            Ok(Response::Done) => {
                let writes = self.shard(id).on_committed();
                self.written
                    .iter_mut()
                    .for_each(|keys| keys.extend(writes.iter().map(|write| write.key().clone())));
                if self.shards[id].progress.is_read && self.awaits_children() {
                    self.listing.hurry();
                }
            }
            Err(Failure::IteratorExpired) => self.shard(id).on_iterator_expired(),
            Err(Failure::Trimmed) => result = self.shard(id).on_trimmed(context, now),
            Err(Failure::Gone) => result = self.shard(id).on_gone(context, now),
            response => return Err(unexpected(response)),
        }
        if let Err(Gap) = result {
            self.end = Some(End::Gap(format!(
                "records of {id} were trimmed before they were read, or a recovery of the source has lost some"
            )));
        }
        Ok(())
    }

    fn count(&mut self, page: &Page, now: Now) {
        self.records += page.records.len() as u64;
        if page.records.iter().any(|record| !record.is_expiry) {
            self.last_write_ms = Some(now.monotonic_ms);
        }
    }

    fn on_listed(&mut self, listed: &Listed, source: SourceState, now: Now) {
        self.is_listed = true;
        self.is_source_recovered |= source.timeline != self.origin.timeline;
        self.retention_ms = self.origin.retention_ms.min(source.retention_ms);
        let known =
            self.shards.iter().map(|(id, shard)| (id.as_str(), shard.progress.parent.as_deref())).collect();
        let Found { shards, orphans } = find_new(&listed.shards, &known, &self.origin.leaves);
        for id in shards {
            let parent = listed.shards[&id].parent.clone();
            let above = parent.as_ref().and_then(|parent| self.shards.get(parent));
            let since_ms =
                above.map_or(self.origin.began_ms, |it| it.progress.read_ms.min(it.progress.proved_ms));
            let progress = ShardProgress {
                parent,
                read_ms: since_ms,
                applied_ms: since_ms,
                proved_ms: since_ms,
                asked_ms: above.map_or(0, |parent| parent.progress.asked_ms),
                is_whole: true,
                ..ShardProgress::default()
            };
            self.add_shard(id, progress, 0);
        }
        for (id, shard) in &mut self.shards {
            shard.is_closed = listed.shards.get(id).is_none_or(|it| it.is_closed);
            if !shard.is_closed {
                shard.progress.open_ms = listed.asked_ms;
            }
        }
        self.has_orphans = !orphans.is_empty();
        let open_orphan = orphans.iter().find(|id| !listed.shards[*id].is_closed);
        self.orphaned_ms = open_orphan.map(|_| self.orphaned_ms.unwrap_or(now.monotonic_ms));
        if self.obsolete.is_empty() {
            self.obsolete = self.find_obsolete(listed);
        }
        let is_done = self.copied_ms.is_some() && self.shards.values().all(|shard| shard.progress.is_done());
        if let Some((id, _)) = open_orphan
            .zip(self.orphaned_ms)
            .filter(|(_, since_ms)| now.monotonic_ms > since_ms + ORPHAN_MS_MAX)
        {
            self.end = Some(End::Gap(format!("the ancestors of {id} were trimmed before they were read")));
        } else if is_done && listed.is_disabled {
            self.end.get_or_insert(if source.is_replaced { End::Replaced } else { End::Off });
        }
        self.listing.schedule(self.awaits_children() || self.orphaned_ms.is_some(), now);
    }

    /// The oldest come first, so that no shard loses sight of an ancestor that is not done.
    fn find_obsolete(&self, listed: &Listed) -> Vec<String> {
        let unread = self.shards.values().filter(|shard| !shard.progress.is_read);
        let needed: BTreeSet<&String> = unread.filter_map(|shard| shard.progress.parent.as_ref()).collect();
        let parents = self.parents();
        let is_obsolete = |(id, shard): &(&String, &Shard)| {
            shard.progress.is_done()
                && !listed.shards.contains_key(*id)
                && self.parent_of(shard).is_none()
                && parents.contains(id)
                && !needed.contains(id)
        };
        self.shards.iter().filter(is_obsolete).map(|(id, _)| id.clone()).collect()
    }

    fn parents(&self) -> BTreeSet<&String> {
        self.shards.values().filter_map(|shard| shard.progress.parent.as_ref()).collect()
    }

    fn awaits_children(&self) -> bool {
        let parents = self.parents();
        self.shards.iter().any(|(id, shard)| shard.progress.is_read && !parents.contains(id))
    }

    /// The shards that have the oldest changes which the copy lacks: those at work, and those that await their children. Each
    /// comes with the time before which it has none.
    fn frontier(&self) -> impl Iterator<Item = (&String, &Shard, u64)> {
        let parents = self.parents();
        let shards = self.shards.iter();
        shards
            .filter(move |(id, shard)| {
                self.has_begun(shard) && !(shard.progress.is_done() && parents.contains(id))
            })
            .map(|(id, shard)| {
                // One that has just begun has not taken over its parent's time yet.
                let parent = self.parent_of(shard).filter(|_| shard.progress.after.is_none());
                (id, shard, shard.applied_ms().max(parent.map_or(0, Shard::applied_ms)))
            })
    }

    pub(super) fn is_copied(&self) -> bool {
        self.copied_ms.is_some()
    }

    /// Whether it is proved that no record has been missed so far.
    pub(super) fn is_whole(&self) -> bool {
        !self.has_orphans
            && !self.is_source_recovered
            && !matches!(self.end, Some(End::Gap(_)))
            && self.shards.values().all(|shard| shard.progress.is_whole)
    }

    /// Whether the source says where its shards end.
    pub(super) fn is_confirming(&self) -> bool {
        self.shards.values().any(|shard| shard.is_confirming)
    }

    /// Whether the source has confirmed that the copy has all records from before a time of the monotonic clock.
    pub(super) fn is_confirmed_since(&self, since_ms: u64) -> bool {
        let is_confirmed =
            |(_, shard, _): (_, &Shard, _)| !shard.progress.is_read && shard.confirmed_ms >= Some(since_ms);
        self.is_listed
            && self.is_copied()
            && self.frontier().next().is_some()
            && self.frontier().all(is_confirmed)
    }

    /// Whether no write to the copy is under way, or follows from a request that is.
    pub(super) fn is_at_rest(&self) -> bool {
        self.is_copied() && !self.shards.values().any(Shard::is_busy)
    }

    pub(super) fn phase(&self, now: Now) -> Phase {
        let Some(copied_ms) = self.copied_ms else { return Phase::Copying };
        let since_ms = copied_ms.max(now.source_ms.saturating_sub(LAG_MS_MAX));
        let complete_ms = self.frontier().map(|(.., applied_ms)| applied_ms).min();
        let is_following = self.is_listed
            && self.orphaned_ms.is_none()
            && self.end.is_none()
            && complete_ms >= Some(since_ms);
        if is_following { Phase::Following } else { Phase::CatchingUp }
    }

    /// `None`: the progress has not been read yet.
    pub(super) fn report(&self, now: Now) -> Option<Report> {
        if self.loading.is_some() {
            return None;
        }
        let mut lags: Vec<_> = self
            .frontier()
            .map(|(id, _, applied_ms)| (id.clone(), now.source_ms.saturating_sub(applied_ms)))
            .collect();
        lags.sort_by_key(|(_, lag_ms)| Reverse(*lag_ms));
        let of_segments = (0..)
            .zip(&self.segments)
            .map(|(number, segment): (u32, _)| (format!("segment {number}"), &segment.slot));
        let of_shards = self.shards.iter().map(|(id, shard)| (id.clone(), &shard.slot));
        let slots =
            [("shards".to_owned(), &self.listing.slot)].into_iter().chain(of_segments).chain(of_shards);
        Some(Report {
            at_ms: now.destination_ms,
            phase: self.phase(now),
            items: self.segments.iter().map(|segment| segment.progress.items).sum(),
            items_expected: self.origin.items,
            records: self.records,
            lag_ms: lags
                .first()
                .map_or(now.source_ms.saturating_sub(self.origin.began_ms), |(_, lag_ms)| *lag_ms),
            confirmed: self.is_confirming() && self.is_whole(),
            may_have_gap: self.is_source_recovered
                || self.shards.values().any(|shard| !shard.progress.is_whole),
            shard_lag_ms: lags.into_iter().take(REPORTED_MAX).collect(),
            errors: slots
                .filter_map(|(name, slot)| Some((name, slot.error.clone()?)))
                .take(REPORTED_MAX)
                .collect(),
            ..Report::default()
        })
    }
}
