//! Uploads the applied entries of a log, and finds the time that they cover.

use std::{fmt::Display, time::Duration};

use bytes::Bytes;
use tokio::time::{sleep, timeout};
use watertable_core::{
    archive::{ChunkName, push_entry},
    catalog::{
        ShardPosition,
        archive::{ArchiveCommand, Archived, ProgressUpdate, Size},
    },
    model::id::GroupId,
    partition::{
        Control,
        entry::{self, Entry},
    },
    stream::{Coverage, Cursor},
};
use watertable_log as log;

use super::{
    OBJECT_BYTES, RETRY_DELAY,
    uploader::{Stop, Upload},
};
use crate::node::{
    Error, Node,
    log_reader::{LogReader, Page, PageRequest, Source},
};

/// The catalog hears of the progress after this many chunks at the latest.
const CHUNKS_PER_REPORT: usize = 16;
/// Bytes of log read at once.
const READ_BYTES: usize = 1 << 20;
/// How long a stamp may take. Without it, the chunks are uploaded all the same.
const STAMP_TIMEOUT: Duration = Duration::from_secs(2);

/// An applied entry, and what is known there.
struct Checkpoint {
    index: u64,
    stamp_ms: u64,
    covered_ms: u64,
    is_final: bool,
    size: Size,
}

/// Uploads what is new. `wanted_ms`: a time that should be covered; `is_last`: the table is deleted.
pub(super) async fn upload(
    upload: &Upload<'_>,
    wanted_ms: Option<u64>,
    is_last: bool,
) -> Result<Option<ProgressUpdate>, Stop> {
    let known = upload.known.as_ref().map(|known| known.log);
    let mut log = match known {
        Some(log) => log,
        None => empty_log(upload).await,
    };
    repeat_checkpoints(upload).await;
    let is_stamped = stamp(upload, wanted_ms, is_last).await;
    let is_last = is_last && is_stamped && are_commits_finished(upload).await;
    let end = checkpoint(upload, is_last).await?;
    for _ in 0..CHUNKS_PER_REPORT {
        if log.scanned < end.index {
            upload_chunk(upload, &mut log, &end).await?;
        }
    }
    if log.scanned == end.index {
        let Checkpoint { stamp_ms, covered_ms, is_final, .. } = end;
        log = Archived { stamp_ms, covered_ms: covered_ms.max(log.covered_ms), is_final, ..log };
    }
    log.size = end.size;
    Ok((known != Some(log)).then_some(ProgressUpdate::Log(log)))
}

/// The progress of a log of which nothing is archived yet.
async fn empty_log(Upload { node, replica, start, .. }: &Upload<'_>) -> Archived {
    let after = node.archive_start(replica, *start);
    // The entries before a child's log are in its parent's chunks.
    let earlier_records_end = if start.is_inherited { None } else { node.changes_end(replica, after).await };
    Archived {
        start: after,
        is_root: !start.is_inherited,
        chunked: after,
        scanned: after,
        stamp_ms: start.now_ms,
        covered_ms: if start.is_inherited { start.now_ms - 1 } else { 0 },
        earlier_records_end: earlier_records_end.map(|end| Cursor { index: end.index, ordinal: end.ordinal }),
        ..Archived::default()
    }
}

/// Logs the stored checkpoints again, once for each history. A reader of an idle partition logs no new checkpoint. Without this,
/// a restore would not know how far that reader had come before the history began, or before chunks had checkpoints.
async fn repeat_checkpoints(Upload { replica, start, repeated, .. }: &Upload<'_>) {
    let repeated = || repeated.lock();
    let log = (start.id, replica.group.id());
    if repeated().contains(&log) || replica.state.borrow().is_split() {
        return;
    }
    let stored = replica.readers.borrow().clone();
    let as_of_ms = replica.state.borrow().now_ms;
    let known: Vec<_> =
        stored.iter().filter_map(|reader| Some((reader, stored.get(reader)?.clone()))).collect();
    let is_done = known.is_empty()
        || matches!(
            timeout(STAMP_TIMEOUT, replica.propose_control(Control::KnownCheckpoints { as_of_ms, known }))
                .await,
            Ok(Ok(_))
        );
    if is_done {
        repeated().insert(log);
    }
}

/// Stamps a log whose last entry is not recent enough: only a committed entry proves that nothing has happened up to its
/// time. Returns whether it has.
async fn stamp(Upload { node, replica, .. }: &Upload<'_>, wanted_ms: Option<u64>, is_last: bool) -> bool {
    let at_least_ms = wanted_ms.map_or(0, |wanted_ms| wanted_ms + 1);
    let recent_ms = node.now_ms().saturating_sub(node.archive().settings.interval.as_millis() as u64 / 10);
    let is_due = {
        let state = replica.state.borrow();
        state.sealed.is_none() && (is_last || state.now_ms < at_least_ms.max(recent_ms))
    };
    is_due
        && timeout(STAMP_TIMEOUT, replica.propose_control(Control::Stamp { at_least_ms }))
            .await
            .is_ok_and(|it| it.is_ok())
}

/// Whether the other partitions have finished all transactions that were committed in this one. Until then they may ask for a
/// decision, which they can only as long as the history of a deleted table has not ended.
async fn are_commits_finished(Upload { node, replica, .. }: &Upload<'_>) -> bool {
    let finished = node.are_commits_finished(replica).await;
    if finished != Ok(true) {
        tracing::debug!(
            group = replica.group.id().0,
            ?finished,
            "waiting for transactions of a deleted table"
        );
        sleep(RETRY_DELAY).await;
    }
    finished == Ok(true)
}

async fn checkpoint(Upload { node, replica, .. }: &Upload<'_>, is_last: bool) -> Result<Checkpoint, Error> {
    let read =
        node.read_coverage(replica).await.map_err(|error| unreadable(node, replica.group.id(), &error))?;
    let (Coverage { index, stamp_ms, covered_ms }, state) =
        read.ok_or_else(|| Error::unavailable("the replica is behind"))?;
    let size = Size { items: state.size().items, bytes: state.size().bytes };
    let is_sealed = state.sealed.is_some();
    let is_last = is_last && state.locks == 0 && !is_sealed;
    let covered_ms = if is_last { u64::MAX } else { covered_ms };
    Ok(Checkpoint { index, stamp_ms, covered_ms, is_final: is_last || is_sealed, size })
}

/// The entries with changes or checkpoints in a part of the log.
#[derive(Default)]
struct Chunk {
    content: Vec<u8>,
    /// The index and the stamp of the last of them.
    last: Option<(u64, u64)>,
    scanned: u64,
}

/// An entry with changes or checkpoints.
struct ChangeEntry {
    index: u64,
    stamp_ms: u64,
    payload: Bytes,
}

/// The entries with changes or checkpoints in this node's log of a partition, up to an index.
struct LocalLog<'a> {
    node: &'a Node,
    group: GroupId,
    last: u64,
}

impl Source for LocalLog<'_> {
    type Record = ChangeEntry;

    async fn fetch(&self, request: PageRequest) -> Result<Page<ChangeEntry>, Error> {
        let log = self.node.log().clone();
        let Self { group, last, .. } = *self;
        let from = request.cursor.map_or(0, |cursor| cursor.index);
        let read = self.node.environment().blocking(move || {
            let entries = log.read(group, from, last + 1, READ_BYTES)?;
            let next = entries.last().map(|(at, _)| Cursor { index: at.index + 1, ordinal: 0 });
            Ok(Page {
                mark: None,
                records: entries
                    .into_iter()
                    .filter_map(|(at, payload)| archived(at.index, payload))
                    .collect(),
                next,
            })
        });
        match read.await {
            Ok(Ok(page)) => Ok(page),
            Ok(Err(log::Error::Trimmed { .. })) => Err(Error::Trimmed),
            Ok(Err(error)) => Err(unreadable(self.node, group, &error)),
            Err(error) => Err(unreadable(self.node, group, &error)),
        }
    }
}

/// `None`: the archive does not keep the entry. With the checkpoints, a restore knows how far each reader was at its moment.
fn archived(index: u64, payload: Bytes) -> Option<ChangeEntry> {
    // A chunk is compressed as a whole, and its size limits the memory of its readers.
    let payload = entry::decompress(payload.clone()).unwrap_or(payload);
    let is_kept = |entry: Entry| entry.record_count() > 0 || !entry.checkpoints().is_empty();
    // One that does not decode is kept: a restore then fails, and does not skip it.
    let stamp_ms =
        entry::time_of(&payload).filter(|_| Entry::decode(payload.clone()).map_or(true, is_kept))?;
    Some(ChangeEntry { index, stamp_ms, payload })
}

/// Shows in the status and the log that this node's disk has failed the archive.
fn unreadable(node: &Node, group: GroupId, error: &dyn Display) -> Error {
    node.archive().note_failure(&format!("partition {group} cannot be read: {error}"));
    Error::Internal
}

async fn read_chunk(log: LocalLog<'_>, after: u64) -> Result<Chunk, Error> {
    let mut reader = LogReader::new(ShardPosition::At(Some(Cursor { index: after + 1, ordinal: 0 })));
    let mut chunk = Chunk { scanned: after, ..Chunk::default() };
    while chunk.scanned < log.last && chunk.content.len() < OBJECT_BYTES {
        let entries = reader.next(&log, usize::MAX).await?.unwrap_or_default();
        let Some(next) = reader.position().cursor() else { break };
        for ChangeEntry { index, stamp_ms, payload } in entries {
            assert!(index > chunk.scanned, "entries are read in order");
            push_entry(&mut chunk.content, index, &payload);
            chunk.last = Some((index, stamp_ms));
        }
        chunk.scanned = next.index - 1;
    }
    Ok(chunk)
}

async fn upload_chunk(upload: &Upload<'_>, archived: &mut Archived, end: &Checkpoint) -> Result<(), Stop> {
    let _permit = upload.permits.acquire().await;
    let log = LocalLog { node: upload.node, group: upload.replica.group.id(), last: end.index };
    let chunk = match read_chunk(log, archived.scanned).await {
        Err(Error::Trimmed) => return Err(give_up(upload, archived.scanned).await.into()),
        Err(Error::Internal) => return Err(Stop::DamagedLog),
        chunk => chunk?,
    };
    if let Some((last, stamp_ms)) = chunk.last {
        let covered_ms = if chunk.scanned == end.index { end.covered_ms } else { archived.covered_ms };
        let name = ChunkName { last, first: archived.chunked + 1, stamp_ms, covered_ms };
        let bytes = archived.bytes + chunk.content.len() as u64;
        upload.put(&upload.place.chunk(name), chunk.content.into()).await?;
        *archived = Archived { chunked: last, stamp_ms, bytes, ..*archived };
    }
    archived.scanned = chunk.scanned;
    Ok(())
}

/// Ends the history, if the entries after `scanned` are gone and nobody has archived them.
async fn give_up(upload: &Upload<'_>, scanned: u64) -> Error {
    let Upload { node, replica, start, .. } = upload;
    let interrupted = async {
        node.catch_up().await?;
        let known =
            node.catalog().archive.progress.get(&(start.id, replica.group.id())).map(|it| it.log.scanned);
        if known <= Some(scanned) {
            tracing::warn!(
                group = replica.group.id().0,
                "entries were trimmed before they were archived: the archive begins anew"
            );
            let why = "a full disk could not keep the log that waited for the store".to_owned();
            node.archive_command(ArchiveCommand::Interrupt { history: start.id, why }).await?;
        }
        Ok(())
    };
    interrupted.await.err().unwrap_or(Error::Trimmed)
}
