//! Deletes expired items of the partitions led here, within seconds of their time.
//!
//! A deletion is a write like any other, on the condition that the item still has the value that was judged: an item that
//! is renewed meanwhile stays. Time is judged by the latest time that has certainly passed (`runtime::time`), so no item
//! goes too early. At most [`DELETIONS_MAX`] items of a partition go in a second: a wave of them must not crowd out
//! clients.

use std::{
    collections::BTreeSet,
    ops::{Bound, ControlFlow},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures::future::join_all;
use watertable_core::{
    model::id::{GroupId, TableId},
    partition::{Control, Expiry, Span, Write, expired_item, get, left_before},
};

use crate::node::{Error, Node, Replica};

/// Pause between two looks at all partitions.
const TICK: Duration = Duration::from_secs(1);
/// How many looks pass between two searches for keys that a former setting has left.
const TIDY: u64 = 60;
/// How many expired items of a partition are deleted in one look.
const DELETIONS_MAX: usize = 1000;

/// Looks for expired items until the node stops.
pub(super) async fn run(node: Node) {
    let mut tidy = BTreeSet::new(); // partitions in which nothing was left when they were last searched
    for tick in 0_u64.. {
        tokio::time::sleep(TICK).await;
        if tick.is_multiple_of(TIDY) {
            tidy.clear();
        }
        let serving = node.replicas_that(Replica::serves).into_iter();
        let concerned = serving.filter(|replica| replica.published.borrow().indexing.indexes.revision > 0);
        let looks = concerned.map(|replica| look(&node, replica, &tidy)).collect::<Vec<_>>();
        let found = join_all(looks).await;
        tidy.extend(found.into_iter().flatten());
    }
}

/// Deletes expired items of a partition. `tidy`: partitions in which nothing is left of a former setting. Returns the
/// partition if it is one of them now.
async fn look(node: &Node, replica: Arc<Replica>, tidy: &BTreeSet<GroupId>) -> Option<GroupId> {
    let (expiry, surveyed) = {
        let indexing = &replica.published.borrow().indexing;
        (indexing.indexes.expiry.clone(), indexing.surveyed.clone())
    };
    if expiry.is_none() && surveyed.generation == 0 {
        return None; // items have never expired here
    }
    let generation = expiry.as_ref().map_or(u64::MAX, |expiry| expiry.generation);
    let done = match &expiry {
        Some(_) if surveyed.generation != generation || !surveyed.is_whole => replica.survey().await,
        Some(expiry) => delete(node, &replica, expiry).await,
        None => Ok(()),
    };
    let group = replica.group.id();
    let tidied = match tidy.contains(&group) {
        true => Ok(false),
        false => {
            remove_left(node, &replica, left_before(generation, replica.table, replica.range.first)).await
        }
    };
    match done.and(tidied) {
        Ok(is_tidy) => is_tidy.then_some(group),
        Err(error) => {
            tracing::debug!(%error, %group, "could not delete expired items; will try again");
            None
        }
    }
}

/// The first keys of a range, at most `max`.
async fn keys(node: &Node, (from, to): Span, max: usize) -> Result<Vec<Bytes>, Error> {
    let items = node.items().clone();
    let read = move || {
        let mut keys = Vec::new();
        let to = to.as_ref().map_or(Bound::Unbounded, |to| Bound::Excluded(&to[..]));
        let read = items.range(Bound::Included(&from), to, false, &mut |key, _| {
            keys.push(Bytes::copy_from_slice(key));
            if keys.len() < max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        read.map(|()| keys)
    };
    let read = node.environment().blocking(read).await;
    let read = read.map_err(|error| Error::internal("a read was cut short", &error))?;
    read.map_err(|error| Error::internal("items could not be read", &error))
}

/// Deletes items that have expired.
async fn delete(node: &Node, replica: &Replica, expiry: &Expiry) -> Result<(), Error> {
    let range = expiry.expired(replica.table, node.certain_ms() / 1000);
    let due = keys(node, range, DELETIONS_MAX).await?;
    let writes = due.iter().filter_map(|key| deletion(node, replica.table, expiry, key).transpose());
    let queued = writes.map(|write| replica.write(write?)).collect::<Result<Vec<_>, _>>()?;
    for answer in queued {
        match answer.await {
            Ok(Ok(_) | Err(Error::ConditionFailed { .. })) => {}
            Ok(Err(error)) => return Err(error),
            Err(_) => return Err(Error::no_leader()),
        }
    }
    Ok(())
}

/// The write that deletes an item, if it still has the time that it is due for.
fn deletion(node: &Node, table: TableId, expiry: &Expiry, due: &[u8]) -> Result<Option<Write>, Error> {
    let key = expired_item(table, due);
    let item = get(&**node.items(), &key);
    let item = item.map_err(|error| Error::internal("an item could not be read", &error))?;
    let write = item.map(|item| expiry.deletion(key, due, &item)).transpose();
    Ok(write.map_err(|error| Error::internal("an item does not decode", &error))?.flatten())
}

/// Removes keys that a former setting has left in the space of expiry. Returns whether there were none.
async fn remove_left(node: &Node, replica: &Replica, left: Span) -> Result<bool, Error> {
    let removed = keys(node, left, DELETIONS_MAX).await?;
    if removed.is_empty() {
        return Ok(true);
    }
    replica.control(Control::Survey { added: Vec::new(), removed, surveyed: None }).await.map(|_| false)
}
