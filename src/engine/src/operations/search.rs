//! Searches a stream, page by page. Records are matched in the turns of their table's scans, off the threads of Raft.

use std::{
    collections::{BTreeMap, VecDeque},
    num::NonZeroU64,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use watertable_core::{
    catalog::ShardKey,
    delivery::{Filter, mistake_in},
    model::misdated::MisdatedSpans,
    model::{Corrupt, Item, ItemKey},
    search::{Found, Merge, Order, Selector, Step, Stretch},
    stream::{Cursor, EventName, Mark, Record, ShardId, StreamArn, label_of, token},
};

use super::{invalid, page_size, streams};
use crate::{
    feeds::check_filter,
    guard::Guarded,
    node::{Error, LoggedChange, Marks, StreamSearch, project},
};

/// A page ends with this many records or intervals, or bytes: with one more record, it is below gRPC's usual limit.
const RECORDS_MAX: usize = 10_000;
const PAGE_BYTES_MAX: usize = 2 << 20;
/// What a record takes in a response besides its items.
const RECORD_BYTES: usize = 200;
/// Nothing more is read for a page after this time, or while so many bytes wait for other partitions.
const PAGE_TIME: Duration = Duration::from_millis(500);
const FOUND_BYTES_MAX: usize = 16 << 20;

/// How long after its commit the part of a transaction is looked for. Leaders finish abandoned ones sooner.
const LATE_MS: u64 = 30_000;

/// Which records a client wants. Times are ms since 1970, and both are included.
#[derive(Default)]
pub struct Selection {
    pub from_ms: u64,
    pub to_ms: Option<u64>,
    /// A whole key, or a partition key.
    pub key: Option<Item>,
    pub filters: Vec<String>,
    pub text: String,
    /// Whether the times mean those in the records, also where a clock has made these wrong.
    pub by_log_time: bool,
}

impl Selection {
    /// Errors: `Invalid` if the range begins or ends in a span whose changes have wrong times.
    pub(super) fn check_times(&self, misdated: &MisdatedSpans) -> Result<(), Error> {
        // An end at the span's own last time is refused, too. It would select all changes of the span, even those yet to be made.
        let ends = [Some(self.from_ms), self.to_ms, self.to_ms.map(|to_ms| to_ms.saturating_add(1))];
        let cut = misdated.iter().find(|span| ends.iter().flatten().any(|end| span.is_cut_by(*end)));
        let Some(span) = cut.filter(|_| !self.by_log_time) else { return Ok(()) };
        let from = label_of(span.from_ms);
        let until = label_of(span.until_ms);
        Err(invalid(format!(
            "a clock was ahead, so the changes from {from}Z to {until}Z all have a later time than their real one, and no time \
             in between can tell them apart. Begin at {from}Z or earlier, give no end (a search takes --until-idle), and select \
             the changes with --key, --filter or --writer. `stream tail --key` shows each version of an item, and \
             --by-log-time selects by the times in the records"
        )))
    }

    /// Checks it against a stream. Also returns the hash of its key.
    pub(super) fn bind(
        &self,
        search: &StreamSearch,
        arn: &StreamArn,
    ) -> Result<(Arc<Selector>, Option<u64>), Error> {
        if self.to_ms.is_some_and(|to_ms| to_ms < self.from_ms) {
            return Err(invalid("the range of time ends before it begins"));
        }
        let filter =
            Filter::parse(&self.filters).map_err(|error| invalid(format!("{error} {}", error.reason)))?;
        if let Some(mistake) = self.filters.iter().find_map(|pattern| mistake_in(pattern)) {
            return Err(invalid(mistake));
        }
        let (schema, view_type) = (&search.table().key_schema, search.stream()?.view_type);
        check_filter(&filter, view_type)?;
        let hash = match self.key.as_ref().map(|key| (key, key.get(&schema.partition.name))) {
            None => None,
            Some((key, Some(value))) if key.len() == 1 => {
                Some(ItemKey::from_bytes(schema.partition_prefix(value)?).map_err(corrupt)?.hash())
            }
            Some((key, _)) => Some(schema.key_of_key(key)?.hash()),
        };
        let key = self.key.clone().unwrap_or_default();
        Ok((Arc::new(Selector::new(&key, filter, &self.text, view_type, arn.to_string())), hash))
    }
}

pub(super) fn corrupt(error: Corrupt) -> Error {
    Error::internal("could not decode a logged change", &error)
}

pub struct Request {
    pub stream_arn: String,
    pub selection: Selection,
    pub order: Order,
    pub limit: u32,
    /// Present: records are counted in intervals of this length, ms.
    pub interval_ms: Option<NonZeroU64>,
    pub token: Option<String>,
}

#[derive(Default)]
pub struct Counts {
    pub inserts: u64,
    pub modifies: u64,
    pub removes: u64,
}

#[derive(Default)]
pub struct Page {
    pub records: Vec<(ShardId, Record)>,
    /// By the beginnings of their intervals.
    pub counts: BTreeMap<u64, Counts>,
    pub next: Option<String>,
    pub scanned: u64,
    /// From 0 to 1.
    pub progress: f32,
    /// Earlier changes may be missing.
    pub complete_from_ms: u64,
    /// When the stream has ended, if it has.
    pub complete_to_ms: Option<u64>,
}

/// What is left of a search. The order of its fields is fixed.
#[derive(Serialize, Deserialize)]
struct Token {
    stretches: Vec<Stretch>,
    /// How many entries they had at first.
    entries: u64,
    complete_from_ms: u64,
}

impl Token {
    /// The marks of a token that was issued without any.
    fn marks_before_eras(&self, stream_ms: u64) -> Marks {
        let mark = |it: &Stretch| (ShardKey { stream_ms, group: it.group }, Mark::before_eras(it.rest.end));
        self.stretches.iter().map(mark).collect()
    }
}

type Hit = Found<(ShardId, Record)>;

/// The next page of a search.
pub async fn page(caller: &Guarded, request: Request) -> Result<Page, Error> {
    let limit = page_size(request.limit, RECORDS_MAX)?;
    let arn = streams::authorize(caller, &request.stream_arn)?;
    let search = StreamSearch::open(caller.node(), &arn).await;
    let search = caller.authorize_stream(&arn).and(search)?;
    let (selector, hash) = request.selection.bind(&search, &arn)?;
    let Selection { from_ms, to_ms, .. } = request.selection;
    let secret = caller.node().catalog().secret;
    let purpose = format!("search {arn} {from_ms} {:?}", (to_ms, hash, request.order));
    let timeline = search.table().timeline();
    let (Token { stretches, entries, complete_from_ms }, marks) = match &request.token {
        Some(text) => {
            let opened = token::open_in::<Token, Marks>(text, &purpose, &secret);
            let opened = opened.ok_or_else(|| invalid("the page token is not of this search"))?;
            if opened.timeline != timeline {
                return Err(Error::LostPosition);
            }
            let marks = opened.marks.unwrap_or_else(|| opened.value.marks_before_eras(arn.stream_ms));
            caller.node().ensure_all_kept(search.table().id, &marks).await?;
            (opened.value, marks)
        }
        None => {
            let extent = search.locate(from_ms, to_ms.map(|ms| ms.saturating_add(LATE_MS)), hash).await?;
            request.selection.check_times(&extent.misdated)?;
            let entries = extent.stretches.iter().map(Stretch::entries).sum();
            let complete_from_ms = extent.complete_from_ms;
            (Token { stretches: extent.stretches, entries, complete_from_ms }, extent.marks)
        }
    };
    let page = Page { complete_from_ms, complete_to_ms: search.stream()?.ended_ms, ..Page::default() };
    let mut pager = Pager { caller, search, selector, hash, request, page };
    let stretches = pager.fill(stretches, limit).await?;
    let left: u64 = stretches.iter().map(Stretch::entries).sum();
    let rest = Token { stretches, entries, complete_from_ms: pager.page.complete_from_ms };
    let next =
        (!rest.stretches.is_empty()).then(|| token::seal_in(timeline, &marks, &rest, &purpose, &secret));
    Ok(Page { next, progress: 1.0 - left as f32 / entries.max(1) as f32, ..pager.page })
}

fn bytes_of(record: &Record) -> usize {
    let items = [&record.keys].into_iter().chain(&record.new_image).chain(&record.old_image);
    RECORD_BYTES + items.map(Bytes::len).sum::<usize>()
}

/// Makes one page.
struct Pager<'a> {
    caller: &'a Guarded,
    search: StreamSearch,
    selector: Arc<Selector>,
    hash: Option<u64>,
    request: Request,
    page: Page,
}

impl Pager<'_> {
    /// Returns what is left.
    async fn fill(&mut self, stretches: Vec<Stretch>, limit: usize) -> Result<Vec<Stretch>, Error> {
        let (mut merge, started) = (Merge::new(self.request.order, stretches), Instant::now());
        let (mut page_bytes, mut found_bytes) = (0, 0);
        while self.page.records.len() < limit
            && page_bytes < PAGE_BYTES_MAX
            && self.page.counts.len() < RECORDS_MAX
        {
            match merge.step() {
                None => break,
                Some(Step::Yield((shard, record))) => {
                    page_bytes += bytes_of(&record);
                    self.page.records.push((shard, record));
                }
                Some(Step::Read(stretch))
                    if started.elapsed() > PAGE_TIME || found_bytes > FOUND_BYTES_MAX =>
                {
                    merge.add(stretch, VecDeque::new());
                    break;
                }
                Some(Step::Read(mut stretch)) => {
                    let mut found = self.find(&mut stretch).await?;
                    if let Some(interval_ms) = self.request.interval_ms {
                        found.drain(..).for_each(|hit| self.count(&hit.value.1, interval_ms));
                    }
                    found_bytes += found.iter().map(|hit| bytes_of(&hit.value.1)).sum::<usize>();
                    merge.add(stretch, found);
                }
            }
        }
        Ok(merge.suspend())
    }

    fn count(&mut self, record: &Record, interval_ms: NonZeroU64) {
        let counts =
            self.page.counts.entry(record.committed_ms - record.committed_ms % interval_ms).or_default();
        match record.event_name {
            EventName::Insert => counts.inserts += 1,
            EventName::Modify => counts.modifies += 1,
            EventName::Remove => counts.removes += 1,
        }
    }

    /// Reads on in a stretch, and returns what matches.
    async fn find(&mut self, stretch: &mut Stretch) -> Result<VecDeque<Hit>, Error> {
        let mut changes = match self.search.read(stretch, self.request.order).await {
            Err(Error::Trimmed) => return self.skip_trimmed(stretch).await.map(|()| VecDeque::new()),
            changes => changes?,
        };
        self.page.scanned += changes.len() as u64;
        let range = self.request.selection.from_ms..=self.request.selection.to_ms.unwrap_or(u64::MAX);
        changes.retain(|change| range.contains(&change.committed_ms.unwrap_or(change.now_ms)));
        let (builder, selector) = (self.search.record_builder(stretch.group)?, self.selector.clone());
        let (spans, is_kept) =
            (self.search.stream()?.spans(stretch.group), self.request.interval_ms.is_none());
        let select = move |change: LoggedChange| {
            let cursor = Cursor { index: change.index, ordinal: change.ordinal };
            let mut record = project(&builder, change).map_err(corrupt)?;
            if !selector.matches(&record).map_err(corrupt)? {
                return Ok(None);
            }
            // A slice would keep all that was read with it in memory.
            for image in record.new_image.iter_mut().chain(&mut record.old_image).filter(|_| is_kept) {
                *image = Bytes::copy_from_slice(image);
            }
            let shard = spans.iter().rfind(|span| span.opened < cursor.index).ok_or(Error::Trimmed)?.id;
            Ok(Some(Found { cursor, stamp_ms: record.created_ms, value: (shard, record) }))
        };
        let select_all =
            move || changes.into_iter().filter_map(|change| select(change).transpose()).collect();
        self.caller.node().work_in_turn(self.search.table().id, select_all).await?
    }

    async fn skip_trimmed(&mut self, stretch: &mut Stretch) -> Result<(), Error> {
        let kept = self.search.locate(0, None, self.hash).await?;
        self.page.complete_from_ms = self.page.complete_from_ms.max(kept.complete_from_ms);
        let same = kept.stretches.iter().find(|it| it.group == stretch.group);
        let horizon = same.map_or(Cursor::END, |it| it.rest.start);
        stretch.rest.start = Some(horizon).filter(|it| *it > stretch.rest.start).ok_or(Error::Trimmed)?;
        Ok(())
    }
}
