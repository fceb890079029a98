//! The reads of a delivery. Each is a future of its own, which borrows nothing from the delivery.

use std::time::Duration;

use watertable_core::{
    catalog::{Command, TriggerCommand},
    model::{id::TriggerId, limits::RECORDS_PER_PAGE_MAX},
    stream::Cursor,
};

use super::memory::Reservation;
use crate::{
    feeds::Error,
    node::{
        CopyPage, CopyRequest, LoggedChange,
        log_reader::{LocalShard, Page, PageRequest},
    },
};

const RETRY_DELAY: Duration = Duration::from_millis(100);
/// A page with more bytes shows that the delivery is behind.
const SMALL_PAGE_BYTES: usize = 64 * 1024;
/// About what the event of a change has besides the key and the images, bytes.
const EVENT_OVERHEAD_BYTES: usize = 600;

/// The result of a read, with the memory that was reserved for it.
pub(super) enum Read {
    /// There is no reservation if the delivery had caught up, and has waited for the next changes.
    Changes(Option<Reservation>, ChangesRead),
    Items(Reservation, Result<CopyPage, Error>),
}

/// The result of a read of changes.
pub(super) struct ChangesRead {
    /// Where it began; `None`: at the trim horizon.
    pub from: Option<Cursor>,
    /// When it began, ms since 1970.
    pub started_ms: u64,
    /// Whether records before the page were trimmed.
    pub has_gap: bool,
    pub page: Result<Page<LoggedChange>, Error>,
}

impl ChangesRead {
    /// `loser`: the trigger for which trimmed records are a loss. `None`: they are no loss, because a copy of all items follows.
    pub(super) async fn send(source: &LocalShard, request: PageRequest, loser: Option<TriggerId>) -> Self {
        // Taken before the read: if the page is empty, everything written before this time has been read.
        let started_ms = source.node.now_ms();
        let from = request.cursor;
        match request.send(source).await {
            Err(Error::Trimmed) => {
                let page = read_past_gap(source, request, loser).await;
                Self { from, started_ms, has_gap: loser.is_some(), page }
            }
            page => Self { from, started_ms, has_gap: false, page },
        }
    }

    fn changes(&self) -> &[LoggedChange] {
        self.page.as_ref().map_or(&[], |page| &page.records)
    }

    fn stored_bytes(&self) -> usize {
        let bytes = |change: &LoggedChange| {
            let images = change.old.iter().chain(&change.new);
            change.key.len() + images.map(|image| image.len()).sum::<usize>()
        };
        self.changes().iter().map(bytes).sum()
    }

    /// About how many bytes the events of the page have. JSON takes up to twice the bytes of most stored items.
    pub(super) fn event_bytes(&self) -> usize {
        2 * self.stored_bytes() + EVENT_OVERHEAD_BYTES * self.changes().len()
    }

    /// Whether the log had no entry after the place where the read began.
    pub(super) fn is_at_same_place(&self) -> bool {
        self.page.as_ref().is_ok_and(|page| page.next.is_some() && page.next == self.from)
    }

    /// Whether more changes may be waiting in the log.
    pub(super) fn is_large(&self) -> bool {
        self.stored_bytes() > SMALL_PAGE_BYTES || self.changes().len() >= RECORDS_PER_PAGE_MAX
    }
}

/// Reads a page of items. Pauses if they are unavailable, so that the read is not repeated at once.
pub(super) async fn read_items(source: &LocalShard, request: CopyRequest) -> Result<CopyPage, Error> {
    let page = source.node.copy_local_items(&source.replica, request).await;
    if page.as_ref().is_err_and(Error::is_unavailable) {
        tokio::time::sleep(RETRY_DELAY).await;
    }
    page
}

/// Reads the oldest records that are left, and has the catalog note the loss before the delivery moves on.
async fn read_past_gap(
    source: &LocalShard,
    request: PageRequest,
    loser: Option<TriggerId>,
) -> Result<Page<LoggedChange>, Error> {
    let node = &source.node;
    let page = match (PageRequest { cursor: None, wait_ms: 0, ..request }).send(source).await {
        Err(Error::Trimmed) => return Err(Error::unavailable("the trim horizon has moved again")),
        page => page?,
    };
    if let Some(id) = loser
        && let Err(error) =
            node.command(Command::Trigger(TriggerCommand::Lost { id, now_ms: node.now_ms() })).await
    {
        tokio::time::sleep(RETRY_DELAY).await;
        return Err(Error::unavailable(format!("could not note a loss of records: {error}")));
    }
    Ok(page)
}
