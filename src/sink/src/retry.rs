//! Tries the items of the failure table again.
//!
//! A mirror must get an item's present version, and only at a point in time that has this version. So a session reads the items
//! from the table before it joins the consumers. It writes them with its first commit that has all writes from before the session,
//! unless a change of the same item has come by then. NATS gets the stored messages as they are.
//!
//! A *pass* goes through the failures of one table, with one page in each session. A sink of a mirror makes a pass by itself when it
//! becomes active, while it waits for a broken destination or a violated constraint, and at growing intervals while there are failures.
//! `sink retry` requests one through the failure table.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    time::Duration,
};

use tokio::time::Instant;
use watertable_client::{self as client, BatchGet, Code};
use watertable_core::{backoff::Backoff, stream::Cursor};

use crate::{
    Error,
    change::{Change, Converter, Key},
    failures::{Failure, Failures},
    progress::Progress,
};

/// The failures in a page. Their items may have grown to 400 KB each, so the bytes are counted, too.
const PAGE_COUNT_MAX: usize = 2000;
const PAGE_BYTES_MAX: usize = 4 << 20;
/// Keys in one read of a table.
const KEYS_MAX: usize = 25;

/// The pauses between the passes that a sink makes by itself.
const BACKOFF: Backoff = Backoff::from_millis(5000, 600_000);

/// When a mirror's sink tries its failures again. A destination that was broken only briefly has refused too few items to count as
/// broken, and their rows would otherwise be missing until the next start.
#[derive(Clone, Copy, Default)]
pub(crate) struct Schedule {
    /// While there are failures: when the pause began, and its length.
    pause: Option<(Instant, Duration)>,
}

impl Schedule {
    /// Takes what a look at the failure table has found. Returns whether a pass is due.
    pub(crate) fn on_look(&mut self, has_failures: bool, now: Instant) -> bool {
        if !has_failures {
            self.pause = None;
            return false;
        }
        let (began, length) = *self.pause.get_or_insert((now, BACKOFF.first));
        let is_due = now >= began + length;
        if is_due {
            self.pause = Some((now, BACKOFF.after(length)));
        }
        is_due
    }
}

/// The passes of a process that have not ended, by table.
#[derive(Default)]
pub(crate) struct Passes {
    pending: BTreeMap<usize, Pass>,
    /// Whether no pass is made any more, because the access key lacks the rights. A key that was made for version 0.4 may only
    /// write to the failure table.
    is_denied: bool,
    /// Whether failures were read that are not committed yet.
    is_retrying: bool,
    /// What is tried after the next violation of a deferred constraint. `None`: the first pages of all tables together.
    next_single_page: Option<PageStart>,
}

/// Where a page of a table's failures begins.
struct PageStart {
    table: usize,
    /// See [`Pass::after`].
    after: Option<String>,
}

#[derive(Default)]
struct Pass {
    /// The id of the last failure that was tried.
    after: Option<String>,
    is_requested: bool,
    /// Whether the stream's changes violate a deferred constraint. One of the failures may be the row that they refer to.
    may_satisfy_constraint: bool,
    /// Whether the next session must leave the failures out, because they may be why a session has failed.
    is_abandoned: bool,
    /// Whether the failures of the other tables are left out: see [`Passes::begin_for_constraint`].
    is_alone: bool,
}

/// A page of one table's failures.
#[derive(Default)]
pub(crate) struct Page {
    /// What is still to be written.
    changes: BTreeMap<Key, Vec<Change>>,
    /// The ids of the failures of each key that has not been refused again.
    resolved: BTreeMap<Key, Vec<String>>,
    /// The error that the newest failure of each key has.
    causes: BTreeMap<Key, String>,
    /// Where the next page begins, if there is one.
    next: Option<String>,
    /// See [`Pass::may_satisfy_constraint`].
    may_satisfy_constraint: bool,
}

impl Page {
    /// Whether no commit should be tried before this page is written.
    pub(crate) fn must_be_in_next_commit(&self) -> bool {
        self.may_satisfy_constraint && !self.changes.is_empty()
    }

    /// A change of the stream was written to a mirror. It is newer than the item that was read.
    pub(crate) fn on_superseded(&mut self, key: &Key) {
        self.changes.remove(key);
    }

    pub(crate) fn on_refused(&mut self, key: &Key) {
        self.resolved.remove(key);
    }

    /// The retry of an item was refused with this error. Returns the ids of the item's failures, unless they have that error already.
    pub(crate) fn on_refused_again(&mut self, key: &Key, cause: &str) -> Vec<String> {
        let ids = self.resolved.remove(key).unwrap_or_default();
        let is_known = self.causes.get(key).is_some_and(|known| known == cause);
        if is_known { Vec::new() } else { ids }
    }

    pub(crate) fn take_changes(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.changes).into_values().flatten().collect()
    }

    fn add(&mut self, failure: &Failure) {
        self.resolved.entry(failure.key.clone()).or_default().extend(failure.ids.iter().cloned());
        self.causes.insert(failure.key.clone(), failure.cause.clone());
    }
}

/// A write that stands for no change of the stream.
fn rewritten(key: Key, body: Option<String>, event_id: u128) -> Change {
    Change { key, body, time_ms: Some(0), version: Cursor::default(), event_id }
}

impl Passes {
    /// Begins a pass for each of so many tables that has none.
    pub(crate) fn begin_all(&mut self, tables: usize) {
        for table in 0..tables {
            self.pending.entry(table).or_default();
        }
    }

    /// Begins passes after a commit has violated a deferred constraint, because a failure may be the missing row.
    ///
    /// The missing row may be on a later page. And the destination cannot always tell the missing row from a failure that violates
    /// a constraint itself. So the calls take turns: first the failures of all tables together, and then each page of each table alone.
    pub(crate) fn begin_for_constraint(&mut self, tables: usize) {
        if let Some(PageStart { table, after }) = self.next_single_page.take() {
            self.pending.retain(|_, pass| pass.is_requested);
            self.pending.entry(table).or_insert(Pass { after, is_alone: true, ..Pass::default() });
            self.next_single_page =
                (table + 1 < tables).then_some(PageStart { table: table + 1, after: None });
        } else {
            self.begin_all(tables);
            self.next_single_page = Some(PageStart { table: 0, after: None });
        }
        self.pending.values_mut().for_each(|pass| pass.may_satisfy_constraint = true);
    }

    /// Ends a table's pass without trying anything.
    pub(crate) fn skip(&mut self, table: usize) -> Option<Page> {
        self.pending.remove(&table);
        None
    }

    /// Ends the present passes if a retry may be why a session has failed, and returns whether it may. PostgreSQL checks deferred
    /// constraints only at the commit, where it does not say which row is at fault.
    pub(crate) fn abandon_if_retrying(&mut self) -> bool {
        let was_retrying = std::mem::take(&mut self.is_retrying);
        if was_retrying {
            self.pending.values_mut().for_each(|pass| pass.is_abandoned = true);
        }
        was_retrying
    }

    pub(crate) fn is_pending(&self) -> bool {
        !self.is_denied && !self.pending.is_empty()
    }

    pub(crate) fn is_denied(&self) -> bool {
        self.is_denied
    }

    /// Returns `None` for a denial, after which the process tries nothing again.
    fn unless_denied<T>(&mut self, result: Result<T, client::Error>) -> Result<Option<T>, Error> {
        match result {
            Err(error) if error.code() == Code::PermissionDenied => {
                self.is_denied = true;
                Ok(None)
            }
            result => Ok(Some(result?)),
        }
    }

    /// Reads the next page of a table, if a pass is due. `mirror`: what converts its items, if the destination is a mirror.
    pub(crate) async fn next_page(
        &mut self,
        table: usize,
        failures: Failures<'_>,
        mirror: Option<&Converter>,
    ) -> Result<Option<Page>, Error> {
        if self.is_denied {
            return Ok(None);
        }
        if let Some(abandoned) = self.pending.get(&table).filter(|pass| pass.is_abandoned) {
            // The request has had its try. Its author now finds the failures still there.
            if abandoned.is_requested {
                self.unless_denied(failures.delete(&[failures.request_id()]).await)?;
            }
            return Ok(self.skip(table));
        }
        let is_requested = self.unless_denied(failures.is_retry_requested(true).await)?;
        if is_requested == Some(true) && self.pending.get(&table).is_none_or(|pass| !pass.is_requested) {
            let pass = self.pending.entry(table).or_default();
            pass.after = None;
            pass.is_requested = true;
        }
        let Some(pass) = self.pending.get(&table).filter(|_| !self.is_denied) else { return Ok(None) };
        let may_satisfy_constraint = pass.may_satisfy_constraint;
        let is_alone = pass.is_alone;
        let read = failures.read(pass.after.as_deref(), PAGE_COUNT_MAX, PAGE_BYTES_MAX).await;
        let Some((found, has_more)) = self.unless_denied(read)? else { return Ok(None) };
        let Some(converter) = mirror else {
            return Ok(Some(page_of_messages(found, has_more, failures.progress)));
        };
        self.is_retrying |= !found.is_empty();
        let page = page_of_items(failures, converter, &found, has_more).await;
        if is_alone && let Ok(Page { next: Some(next), .. }) = &page {
            self.next_single_page = Some(PageStart { table, after: Some(next.clone()) });
        }
        self.unless_denied(page.map(|page| Page { may_satisfy_constraint, ..page }))
    }

    /// To be called once a page is written and committed. Deletes the failures that are resolved.
    pub(crate) async fn end_page(
        &mut self,
        table: usize,
        failures: Failures<'_>,
        page: Page,
    ) -> Result<(), Error> {
        self.is_retrying = false;
        self.next_single_page = None;
        let Entry::Occupied(mut pass) = self.pending.entry(table) else {
            unreachable!("a page belongs to a pass")
        };
        let mut deleted = failures.delete(&Vec::from_iter(page.resolved.into_values().flatten())).await;
        if deleted.is_ok() && page.next.is_none() && pass.get().is_requested {
            deleted = failures.delete(&[failures.request_id()]).await;
        }
        match page.next {
            _ if deleted.is_err() => {}
            Some(next) => pass.get_mut().after = Some(next),
            None => _ = pass.remove(),
        }
        self.unless_denied(deleted).map(drop)
    }
}

fn last_id(failures: &[Failure]) -> Option<String> {
    failures.last()?.ids.last().cloned()
}

fn page_of_messages(failures: Vec<Failure>, has_more: bool, progress: &Progress) -> Page {
    let mut page = Page { next: last_id(&failures).filter(|_| has_more), ..Page::default() };
    // Readers have begun anew with the present copy. A message of an earlier copy could bring back an item that is long gone.
    let is_of_present_copy = |failure: &Failure| failure.copy.unwrap_or(1) == progress.copy;
    for failure in failures.into_iter().filter(is_of_present_copy) {
        page.add(&failure);
        let change = rewritten(failure.key.clone(), Some(failure.record), failure.event_id);
        page.changes.entry(failure.key).or_default().push(change);
    }
    page
}

/// Reads the present versions of the items.
async fn page_of_items(
    Failures { client, progress, .. }: Failures<'_>,
    converter: &Converter,
    failures: &[Failure],
    has_more: bool,
) -> Result<Page, client::Error> {
    let mut page = Page { next: last_id(failures).filter(|_| has_more), ..Page::default() };
    let mut bytes = 0;
    for (number, some) in failures.chunks(KEYS_MAX).enumerate() {
        if bytes >= PAGE_BYTES_MAX {
            page.next = last_id(&failures[..number * KEYS_MAX]);
            break;
        }
        let mut bodies: BTreeMap<Key, Option<String>> =
            some.iter().map(|failure| (failure.key.clone(), None)).collect();
        let keys = bodies.keys().filter_map(|key| key.to_item(&progress.table.key)).collect();
        let get = BatchGet { table: progress.table.name.clone(), keys, consistent: true, projection: None };
        for (_, item) in client.batch_get(&[get]).await? {
            let change =
                converter.mirrored(&item).expect("an item that was decoded can be encoded, and has its key");
            bodies.insert(change.key, change.body);
        }
        some.iter().for_each(|failure| page.add(failure));
        for (key, body) in bodies {
            let change = rewritten(key.clone(), body, 0);
            bytes += change.bytes();
            page.changes.insert(key, vec![change]);
        }
    }
    Ok(page)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passes_get_rarer_while_failures_stay_and_begin_anew_after_that() {
        let start = Instant::now();
        let mut schedule = Schedule::default();
        let mut look = |second: u64| schedule.on_look(second != 40, start + Duration::from_secs(second));
        let due: Vec<u64> = (0..=60).step_by(5).filter(|second| look(*second)).collect();
        assert_eq!(due, [5, 15, 35, 50, 60]);
    }
}
