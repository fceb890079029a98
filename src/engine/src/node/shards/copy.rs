//! Copies of a partition's items.
//!
//! - For another replica, a snapshot: the receiver pulls an offered one into a spool file and installs it.
//! - For readers, pages: each shows the items as of one index of the log.

use std::{
    io,
    ops::{Bound, ControlFlow},
    path::Path,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use futures::{Stream, future::OptionFuture, stream};
use tonic::Status;
use watertable_core::{
    model::id::{GroupId, NodeId},
    partition::{View, stored_item, table_range},
};
use watertable_log::Files;
use watertable_raft::{self as raft, Group, SnapshotReceiver, Spool, next_snapshot_chunk};
use watertable_runtime::Environment;
use watertable_wire::rpc::wire::peer::{OfferSnapshotRequest, PullSnapshotRequest, SnapshotChunk, VoteState};

use crate::node::{
    Error, Node,
    repair::is_damage_in_the_way,
    replica::handle::Replica,
    routing::{
        partition::{PartitionRequest, ReadFrom},
        request::{CopyPage, CopyRequest},
    },
};

/// How long the log is not trimmed after a snapshot was sent, so that its receiver can catch up. A short `--erase-within`
/// shortens this. The leader still keeps the log for a follower that makes progress.
const CATCH_UP_TIME: Duration = Duration::from_secs(10);

/// How long the next chunk of a snapshot may take. A sender whose disk hangs must not keep its turn.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(120);

/// Where in the data directory snapshots are received.
const SPOOL_DIRECTORY: &str = "snapshots";

/// Deletes the snapshots that an earlier process was receiving. None is ever continued.
pub(in crate::node) fn remove_spools(files: &dyn Files, data: &Path) -> io::Result<()> {
    let directory = data.join(SPOOL_DIRECTORY);
    match files.list(&directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        names => names?.iter().try_for_each(|name| files.remove(&directory.join(name))),
    }
}

/// Keeps the log from being trimmed while a snapshot is being sent, and for [`CATCH_UP_TIME`] after that.
struct TrimGuard {
    node: Node,
    replica: Arc<Replica>,
}

impl TrimGuard {
    fn new(node: Node, replica: Arc<Replica>) -> Self {
        replica.snapshots_in_transfer.fetch_add(1, Ordering::AcqRel);
        Self { node, replica }
    }
}

impl Drop for TrimGuard {
    fn drop(&mut self) {
        let replica = self.replica.clone();
        let hold = CATCH_UP_TIME.min(self.node.shared.erase_within.snapshot_hold());
        self.node.shared.tasks.spawn("hold", async move {
            tokio::time::sleep(hold).await;
            replica.snapshots_in_transfer.fetch_sub(1, Ordering::AcqRel);
        });
    }
}

impl Node {
    pub(crate) fn group(&self, group: GroupId) -> Option<Group> {
        if group == GroupId::CATALOG {
            return Some(self.shared.catalog_group.clone());
        }
        self.replica(group).map(|replica| replica.group.clone())
    }

    /// Sends a snapshot of this node's replica, chunk by chunk.
    pub(crate) async fn send_snapshot(
        &self,
        group: GroupId,
    ) -> Result<impl Stream<Item = Result<SnapshotChunk, Status>> + Send + 'static, Status> {
        let hold = self.replica(group).map(|replica| TrimGuard::new(self.clone(), replica));
        let member = self.group(group).ok_or_else(|| Status::not_found("the group is not on this node"))?;
        let sending =
            member.export_snapshot().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let environment = self.shared.environment.clone();
        tracing::info!(group = group.0, "sending a snapshot");
        Ok(stream::unfold(Some((sending, hold, environment)), |state| async move {
            let (mut sending, hold, environment) = state?;
            let read = environment.blocking(move || {
                let chunk = next_snapshot_chunk(&mut sending);
                (sending, chunk)
            });
            match read.await {
                Ok((sending, Ok(Some(chunk)))) => Some((Ok(chunk), Some((sending, hold, environment)))),
                Ok((_, Ok(None))) => None,
                Ok((_, Err(error))) => Some((Err(Status::internal(error.to_string())), None)),
                Err(error) => Some((Err(Status::internal(error.to_string())), None)),
            }
        }))
    }

    /// Accepts an offer: pulls the snapshot, then installs it.
    pub(crate) async fn install_snapshot(&self, offer: OfferSnapshotRequest) -> io::Result<VoteState> {
        let group = GroupId(offer.group);
        let member = self.group(group).ok_or_else(|| io::Error::other("the group is not on this node"))?;
        let spool = self.pull_snapshot(group, NodeId(offer.from)).await?;
        if self.is_obsolete(group, NodeId(offer.from)) {
            return Err(io::Error::other("the sender is no longer a member of the group"));
        }
        let vote = member.install_snapshot(offer.vote, spool).await?;
        tracing::info!(group = group.0, from = offer.from, "snapshot installed");
        Ok(vote)
    }

    pub(crate) async fn pull_snapshot(&self, group: GroupId, from: NodeId) -> io::Result<Spool> {
        let shared = &self.shared;
        if group != GroupId::CATALOG && is_damage_in_the_way(self, group).await {
            return Err(io::Error::other("the item store is damaged"));
        }
        let is_for_balance = self
            .catalog()
            .partitions
            .get(&group)
            .is_some_and(|partition| partition.is_incoming_for_balance(self.id()));
        // The catalog is small, and a new node needs it first.
        let turn = (group != GroupId::CATALOG).then(|| shared.peers.snapshot_turn(from, is_for_balance));
        let _turn = OptionFuture::from(turn).await.transpose().map_err(io::Error::other)?;
        let directory = shared.data.join(SPOOL_DIRECTORY);
        let Environment { files, encryption, random, .. } = &shared.environment;
        let number = random();
        let path = directory.join(format!("{}-{number}", group.0));
        files.create_dir(&directory)?;
        let sealer = encryption.as_ref().map(|encryption| encryption.of_group(group, "snapshot", number));
        let mut receive = SnapshotReceiver::new(files.clone(), path, sealer)?;
        let mut client = shared.peers.client(from).map_err(io::Error::other)?;
        let request = PullSnapshotRequest { group: group.0 };
        let mut chunks = in_time(client.pull_snapshot(request)).await?.into_inner();
        let is_move = self.catalog().partitions.get(&group).is_some_and(|it| it.is_incoming(self.id()));
        let is_throttled = is_move || shared.lost.contains(group);
        while let Some(chunk) = in_time(chunks.message()).await? {
            if is_throttled {
                shared.throttle.admit(chunk.items.iter().map(|it| it.key.len() + it.value.len()).sum()).await;
            }
            let written = shared.environment.blocking(move || {
                let pushed = receive.push(&chunk);
                (receive, pushed)
            });
            let (returned, pushed) = written.await?;
            pushed?;
            receive = returned;
        }
        receive.finish()
    }
}

/// Waits for the next step of a snapshot's transfer.
async fn in_time<T>(step: impl Future<Output = Result<T, Status>>) -> io::Result<T> {
    tokio::time::timeout(CHUNK_TIMEOUT, step).await?.map_err(io::Error::other)
}

/// Approximate limit for the items in a page, bytes.
const PAGE_BYTES: usize = 1024 * 1024;

impl PartitionRequest for CopyRequest {
    fn read_from(&self) -> ReadFrom {
        ReadFrom::AnyReplica
    }

    async fn handle(self, node: &Node, replica: &Replica) -> Result<CopyPage, Error> {
        node.ensure_readable(replica, false).await?;
        node.copy_local_items(replica, self).await
    }
}

impl Node {
    /// Reads a page of a partition's items on any replica.
    pub(crate) async fn copy_items(&self, group: GroupId, request: CopyRequest) -> Result<CopyPage, Error> {
        self.send(group, request).await
    }

    /// Reads a page of this replica's items. Items and index come from one view of the store.
    pub(crate) async fn copy_local_items(
        &self,
        replica: &Replica,
        request: CopyRequest,
    ) -> Result<CopyPage, Error> {
        let catalog = self.catalog();
        let group = replica.group.id();
        let missing = || Error::unavailable("the partition is not in this node's catalog");
        let partition = catalog.partitions.get(&group).ok_or_else(missing)?;
        let (first, end) = table_range(partition.table, partition.range);
        let items = self.shared.items.clone();
        let read = move || {
            let view = items.view().map_err(Error::unreadable_items)?;
            let state = raft::read_partition_state(&*view, group)
                .map_err(|error| Error::internal("could not read a partition's state", &error))?;
            // After a snapshot the items are newer than the applied index.
            let index = state.applied.max(state.items_at).map_or(0, |at| at.index);
            let eras = state.known_eras();
            if let Some(seal) = state.sealed {
                return Ok(CopyPage {
                    index: seal.index,
                    items: Vec::new(),
                    is_last: false,
                    is_sealed: true,
                    mark: Some(eras.mark(seal.index)),
                });
            }
            if index < request.min_index || state.is_hollow {
                return Err(Error::unavailable("the replica is behind"));
            }
            let page = read_page(&*view, index, &first, end.as_deref(), &request)?;
            Ok(CopyPage { mark: Some(eras.mark(index)), ..page })
        };
        self.run_blocking(read).await?
    }
}

fn read_page<V: View<Error = watertable_storage::Error> + ?Sized>(
    view: &V,
    index: u64,
    first: &[u8],
    end: Option<&[u8]>,
    request: &CopyRequest,
) -> Result<CopyPage, Error> {
    let from = match &request.after {
        // A copy that was begun in the parent may have stopped before this child's range.
        Some(key) if &key[..] >= first => Bound::Excluded(&key[..]),
        _ => Bound::Included(first),
    };
    let to = end.map_or(Bound::Unbounded, Bound::Excluded);
    let mut page = CopyPage { index, items: Vec::new(), is_last: true, is_sealed: false, mark: None };
    let mut bytes = 0;
    let read = view.range(from, to, false, &mut |key, stored| {
        if page.items.len() >= request.items_max || bytes >= PAGE_BYTES {
            page.is_last = false;
            return ControlFlow::Break(());
        }
        bytes += stored.len();
        let item = stored_item(&Bytes::copy_from_slice(stored));
        page.items.push((Bytes::copy_from_slice(key), item));
        ControlFlow::Continue(())
    });
    read.map_err(Error::unreadable_items)?;
    Ok(page)
}
