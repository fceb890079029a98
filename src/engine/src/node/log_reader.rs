//! The reader of a partition's log that triggers, consumers, subscriptions, index feeds and the archive share.
//!
//! A [`LogReader`] owns the position, and a [`Source`] says where pages come from. A task that only reads calls
//! [`LogReader::next`]. A loop that has other work takes its three steps separately, so that a pending read borrows
//! nothing: [`LogReader::request`], [`PageRequest::send`], [`LogReader::on_response`].

use std::{sync::Arc, time::Duration};

use watertable_core::{
    catalog::{ShardKey, ShardPosition},
    partition::DueTicket,
    stream::{Cursor, Mark, Record, StreamArn},
};

use crate::node::{ChangePage, Error, LoggedChange, Node, PAGE_BYTES, RecordsRequest, Replica, ShardRef};

/// How long a request that waits does so for the first record, ms.
const WAIT_MS: u64 = 1000;
/// How long to pause after a read that was unavailable.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(50);

/// A reader's position in one shard or log, and the rules by which it moves.
pub struct LogReader {
    position: ShardPosition,
    /// The last entry that it has seen. It may be beyond the position, which can be moved back.
    mark: Option<Mark>,
    /// Whether the last page was empty.
    is_idle: bool,
    wakes_at_any_entry: bool,
    registration: Option<Registration>,
}

/// What a trigger or a consumer shows when it reads. It then also gets the expired records that are still kept.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Registration {
    /// If it was restored: its ticket for the changes that were still due.
    pub due: Option<DueTicket>,
}

/// A request for the next page.
#[derive(Clone, Copy, Debug)]
pub struct PageRequest {
    /// `None`: at the trim horizon.
    pub(crate) cursor: Option<Cursor>,
    pub(crate) records_max: usize,
    pub(crate) wait_ms: u64,
    pub(crate) wakes_at_any_entry: bool,
    /// Present if a trigger or a consumer reads.
    pub(crate) registration: Option<Registration>,
    /// The last entry that the reader may have seen.
    pub(crate) mark: Option<Mark>,
}

/// Consecutive records.
pub struct Page<R> {
    pub(crate) records: Vec<R>,
    /// Where to continue; `None`: the shard is closed and has no more records.
    pub(crate) next: Option<Cursor>,
    /// The mark of its end, if the source names one.
    pub(crate) mark: Option<Mark>,
}

/// Where a reader's pages come from.
pub trait Source {
    /// What its pages contain.
    type Record;
    /// How long to pause if it is unavailable.
    const RETRY_DELAY: Duration = RETRY_DELAY;

    /// Reads a page.
    fn fetch(&self, request: PageRequest) -> impl Future<Output = Result<Page<Self::Record>, Error>> + Send;
}

impl LogReader {
    /// Creates a reader that continues from a position.
    pub fn new(position: ShardPosition) -> Self {
        Self { position, mark: None, is_idle: false, wakes_at_any_entry: false, registration: None }
    }

    /// Reads as a trigger or a consumer, with its ticket if it was restored.
    pub(crate) fn register(&mut self, due: Option<DueTicket>) {
        self.registration = Some(Registration { due });
    }

    /// Has the position move past entries without records at once: a resolved time waits for that.
    pub fn wake_at_any_entry(&mut self) {
        self.wakes_at_any_entry = true;
    }

    /// How far it has read.
    pub fn position(&self) -> &ShardPosition {
        &self.position
    }

    /// The last entry that it has seen, as far as that is known.
    pub fn mark(&self) -> Option<Mark> {
        self.mark
    }

    /// Notes that it has seen an entry. From then on, it gets [`Error::LostPosition`] from a log that lacks the entry.
    pub fn note(&mut self, mark: Option<Mark>) {
        self.mark = self.mark.max(mark);
    }

    /// Continues at a position that it has had.
    pub fn seek(&mut self, position: ShardPosition) {
        self.position = position;
    }

    /// Reads the next page, waiting for records if the last one was empty. Returns `None` if the source is unavailable
    /// or the shard has ended. After [`Error::Trimmed`] the reader continues at the trim horizon.
    pub(crate) async fn next<S: Source>(
        &mut self,
        source: &S,
        records_max: usize,
    ) -> Result<Option<Vec<S::Record>>, Error> {
        let Some(request) = self.request(records_max, self.is_idle) else { return Ok(None) };
        self.on_response(request.send(source).await)
    }

    /// The request for the next page; `None` at the end of the shard.
    pub(crate) fn request(&self, records_max: usize, waits: bool) -> Option<PageRequest> {
        let (cursor, wait_ms) = (self.position.cursor(), if waits { WAIT_MS } else { 0 });
        (!self.position.is_done()).then_some(PageRequest {
            cursor,
            records_max,
            wait_ms,
            wakes_at_any_entry: self.wakes_at_any_entry,
            registration: self.registration,
            mark: self.mark,
        })
    }

    /// Moves past a page. Returns the same as [`Self::next`].
    pub(crate) fn on_response<R>(
        &mut self,
        response: Result<Page<R>, Error>,
    ) -> Result<Option<Vec<R>>, Error> {
        match response {
            Ok(page) => {
                self.is_idle = page.records.is_empty();
                self.note(page.mark);
                match &mut self.position {
                    ShardPosition::Copying { next, .. } => *next = page.next,
                    position if page.next.is_some() => *position = ShardPosition::At(page.next),
                    position => *position = ShardPosition::Done,
                }
                Ok(Some(page.records))
            }
            Err(Error::Trimmed) => {
                self.position = match self.position {
                    // Changes to copied items are missing, so the copy starts again.
                    ShardPosition::Copying { .. } => ShardPosition::Copying { after: None, next: None },
                    _ => ShardPosition::At(None),
                };
                Err(Error::Trimmed)
            }
            // The reader would otherwise wait for ever without knowing why.
            Err(error @ Error::MissingRecords(_)) => Err(error),
            Err(error) if error.is_unavailable() => Ok(None),
            Err(error) => Err(error),
        }
    }
}

impl PageRequest {
    /// A request that does not wait for records.
    pub(crate) fn at_once(cursor: Option<Cursor>, records_max: usize) -> Self {
        Self { cursor, records_max, wait_ms: 0, wakes_at_any_entry: false, registration: None, mark: None }
    }

    /// The same for a trigger or a consumer, with its ticket if it was restored.
    pub(crate) fn registered(self, due: Option<DueTicket>) -> Self {
        Self { registration: Some(Registration { due }), ..self }
    }

    /// Reads the page. Pauses if the source is unavailable, so that the caller can simply send the next request.
    pub(crate) async fn send<S: Source>(self, source: &S) -> Result<Page<S::Record>, Error> {
        match source.fetch(self).await {
            Err(error) if error.is_unavailable() => {
                tracing::debug!(%error, "could not read a shard; retrying");
                tokio::time::sleep(S::RETRY_DELAY).await;
                Err(error)
            }
            response => response,
        }
    }

    pub(crate) fn in_shard(self, ShardKey { stream_ms, group }: ShardKey) -> RecordsRequest {
        let Self { cursor, records_max, wait_ms, wakes_at_any_entry, registration, mark } = self;
        let bytes_max = PAGE_BYTES;
        RecordsRequest {
            group,
            stream_ms,
            opened: None,
            cursor,
            records_max,
            bytes_max,
            wait_ms,
            wakes_at_any_entry,
            consistent: false,
            last_index: None,
            timeline: None,
            due: registration.and_then(|registration| registration.due),
            sees_backlog: registration.is_some(),
            mark,
        }
    }
}

/// The changes of a shard, from this node's replica.
pub(crate) struct LocalShard {
    pub node: Node,
    pub replica: Arc<Replica>,
    pub shard: ShardKey,
}

impl Source for LocalShard {
    type Record = LoggedChange;
    const RETRY_DELAY: Duration = Duration::from_millis(100);

    async fn fetch(&self, request: PageRequest) -> Result<Page<LoggedChange>, Error> {
        let ChangePage { changes, next, mark } =
            self.node.read_local_records(&self.replica, request.in_shard(self.shard)).await?;
        Ok(Page { records: changes, next, mark })
    }
}

/// The changes of a shard, from any replica. The leader confirms an empty page.
pub(crate) struct RoutedShard {
    pub node: Node,
    pub shard: ShardKey,
}

impl Source for RoutedShard {
    type Record = LoggedChange;

    async fn fetch(&self, request: PageRequest) -> Result<Page<LoggedChange>, Error> {
        let (ChangePage { changes, next, mark }, is_confirmed) =
            self.node.read_confirmed_records(request.in_shard(self.shard)).await?;
        confirmed(Page { records: changes, next, mark }, is_confirmed)
    }
}

/// The records of a shard as clients see them. Fails once the stream no longer exists.
pub(crate) struct StreamShard<'a> {
    /// The node to read through.
    pub node: &'a Node,
    /// The stream.
    pub stream: &'a StreamArn,
    /// The shard.
    pub shard: ShardRef,
}

impl Source for StreamShard<'_> {
    type Record = Record;

    async fn fetch(&self, request: PageRequest) -> Result<Page<Record>, Error> {
        let page = self.node.records(self.stream, self.shard, request).await?;
        confirmed(Page { records: page.records, next: page.next, mark: page.mark }, page.is_confirmed)
    }
}

/// Readers take an empty page to mean that there are no more records, which only a leader knows.
fn confirmed<R>(page: Page<R>, is_confirmed: bool) -> Result<Page<R>, Error> {
    if is_confirmed {
        Ok(page)
    } else {
        Err(Error::unavailable("no leader confirms that there are no more records"))
    }
}
