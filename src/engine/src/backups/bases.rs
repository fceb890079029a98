//! Copies the items of a partition to the archive, page by page, while they change.

use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout};
use watertable_core::{
    archive::push_item,
    catalog::archive::{ArchiveCommand, Base, ProgressUpdate},
    partition::{Control, item_key},
};

use super::{
    OBJECT_BYTES, RETRY_DELAY,
    uploader::{Stop, Upload},
};
use crate::node::{CopyPage, CopyRequest, Error};

/// Makes a base. It is given up if the partition is split, or gets another leader.
pub(super) async fn copy(upload: &Upload<'_>) -> Result<Option<ProgressUpdate>, Stop> {
    let Upload { node, replica, start, known: Some(known), .. } = upload else { return Ok(None) };
    let is_first = known.log.is_root && known.bases.is_empty();
    if !is_first {
        // So it starts after every chunk and base so far, even in a log that stands still.
        replica.propose_control(Control::Stamp { at_least_ms: 0 }).await?;
    }
    let mut base = Base {
        start: if is_first { start.index } else { replica.applied_index() },
        attempt: node.random(),
        pages: 0,
        from_ms: start.now_ms,
        undo_until: 0,
        log_bytes: if is_first { 0 } else { known.log.bytes },
    };
    let (mut after, mut copied, mut reported) = (None, 0, Instant::now());
    let end = loop {
        let _permit = upload.permits.acquire().await;
        let (content, last) = read_page(upload, base.start, &mut after, &mut copied).await?;
        if !content.is_empty() {
            put(upload, &upload.place.page(&base, base.pages), content).await?;
            base.pages += 1;
        }
        if let Some(index) = last {
            break index;
        }
        if is_first && reported.elapsed() >= RETRY_DELAY {
            let updates = vec![(start.id, replica.group.id(), ProgressUpdate::Copied(copied))];
            let report = node.archive_command(ArchiveCommand::Report { node: node.id(), updates });
            let _ = timeout(RETRY_DELAY, report).await; // it is only for people who wait
            reported = Instant::now();
        }
    };
    if is_first {
        base.undo_until = end;
    } else {
        let mut state = replica.state.clone();
        let applied = state.wait_for(|state| state.applied.is_some_and(|applied| applied.index >= end)).await;
        base.from_ms = applied.map_err(|_| Error::no_leader())?.now_ms;
    }
    Ok(Some(ProgressUpdate::Base(base)))
}

/// Reads and counts the items after a key. With the last of them comes the index as of which they were read.
async fn read_page(
    upload: &Upload<'_>,
    min_index: u64,
    after: &mut Option<Bytes>,
    count: &mut u64,
) -> Result<(Bytes, Option<u64>), Error> {
    let mut content = Vec::new();
    while content.len() < OBJECT_BYTES {
        let request = CopyRequest { after: after.take(), items_max: usize::MAX, min_index };
        let CopyPage { index, items, is_last, is_sealed, .. } =
            upload.node.copy_local_items(&upload.replica, request).await?;
        if is_sealed {
            return Err(Error::Moved);
        }
        // The items of a replica that was removed meanwhile may be gone.
        ensure_wanted(upload)?;
        items.iter().for_each(|(key, item)| push_item(&mut content, item_key(key), item));
        *count += items.len() as u64;
        *after = items.last().map(|(key, _)| key.clone());
        if is_last {
            return Ok((content.into(), Some(index)));
        }
    }
    Ok((content.into(), None))
}

fn ensure_wanted(Upload { node, replica, start, .. }: &Upload<'_>) -> Result<(), Error> {
    replica.ensure_running()?;
    let is_wanted = replica.is_serving() && node.catalog().archive.open_history(start.id).is_some();
    is_wanted.then_some(()).ok_or_else(Error::no_leader)
}

/// Uploads a page. A failure of the store does not undo the pages before.
async fn put(upload: &Upload<'_>, path: &str, content: Bytes) -> Result<(), Error> {
    while let Err(error) = upload.put(path, content.clone()).await {
        upload.node.archive().note_failure(&error);
        sleep(RETRY_DELAY).await;
        ensure_wanted(upload)?;
    }
    Ok(())
}
