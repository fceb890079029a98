//! Routes an operation to a replica that can do it, on this node or another.

pub(super) mod attempts;
pub(super) mod items;
pub(super) mod request;
pub(super) mod service;
pub(super) mod sharing;
pub(super) mod transactions;
pub(super) mod turns;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::time::{Instant, timeout_at};
use watertable_core::{
    catalog::{Catalog, Command, Outcome, Refusal, Table},
    model::id::{GroupId, NodeId},
    partition::{self, Control, Page, Size},
};
use watertable_wire::rpc::wire::peer::{CallRequest, CallResponse};

use self::{
    attempts::{Attempts, DEADLINE, PATIENCE, RETRY, millis},
    request::{Done, Operation, Read, Vitals, decode},
};
use super::{Error, Node, replica::handle::Replica};

/// How long a call may take to reach another node, ms: less than clients wait before they give up.
const WAY_MS_MAX: u64 = 1000;
/// How long a read waits for the leader if a replica here can answer it, too.
const LEADER_PATIENCE: Duration = Duration::from_millis(250);
/// How long another node may take to report about itself.
pub(super) const VITALS_PATIENCE: Duration = Duration::from_millis(500);

/// Which replicas can do an operation.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Whom {
    Leader,
    Any,
}

impl Whom {
    /// Who can return items: only the leader if the read is consistent, else any replica.
    pub fn that_shows(consistent: bool) -> Self {
        if consistent { Self::Leader } else { Self::Any }
    }
}

impl Node {
    /// The number of items in a table, and their bytes as DynamoDB counts them; may be slightly out of date.
    pub async fn count(&self, table: &Table) -> Result<(u64, u64), Error> {
        let counts = table.partitions.iter().map(|group| self.operate_on_any(*group, Operation::Count));
        let (mut items, mut bytes) = (0, 0);
        for count in futures::future::join_all(counts).await {
            match count? {
                Done::Count(more, larger) => (items, bytes) = (items + more, bytes + larger),
                _ => return Err(Error::Internal),
            }
        }
        Ok((items, bytes))
    }

    /// The sizes of a table's local indexes, by number; may be slightly out of date.
    pub async fn local_index_sizes(&self, table: &Table) -> Result<BTreeMap<u8, Size>, Error> {
        let mut sizes: BTreeMap<u8, Size> = BTreeMap::new();
        if table.indexes_in_order(true).is_empty() {
            return Ok(sizes);
        }
        let asked =
            table.partitions.iter().map(|group| self.operate_on_any(*group, Operation::LocalIndexSizes));
        for done in futures::future::join_all(asked).await {
            let Done::LocalIndexSizes(more) = done? else { return Err(Error::Internal) };
            for (number, Size { items, bytes }) in more {
                let size = sizes.entry(number).or_default();
                (size.items, size.bytes) = (size.items + items, size.bytes + bytes);
            }
        }
        Ok(sizes)
    }

    /// Executes a command on the catalog.
    pub async fn command(&self, command: Command) -> Result<Outcome, Error> {
        // Retries are safe: a command contains all its inputs, and one that would change something twice is refused.
        match self.on_catalog_leader(Operation::Command(command), Instant::now() + DEADLINE).await? {
            Done::Command(Outcome::Refused(refusal), _) => Err(refusal.into()),
            Done::Command(outcome, index) => {
                self.see(index).await; // if this times out, other nodes may see the change before this one
                Ok(outcome)
            }
            _ => Err(Error::Internal),
        }
    }

    /// Looks something up in the catalog. This node's copy may be behind, so what is missing is looked up again in a
    /// copy as new as the leader's: "not found" is returned only if it is true for the cluster.
    pub async fn look_up<T>(&self, find: impl Fn(&Arc<Catalog>) -> Result<T, Error>) -> Result<T, Error> {
        self.settled().await?;
        match find(&self.catalog()) {
            Err(Error::NotFound(_)) => {
                self.catch_up().await?;
                find(&self.catalog())
            }
            found => found,
        }
    }

    /// Returns once this node's copy of the catalog has been as new as the leader's since the node started; from then
    /// on it follows closely. The copy that a node finds on its disk may be long out of date.
    pub async fn settled(&self) -> Result<(), Error> {
        if *self.shared.settled.borrow() {
            return Ok(());
        }
        self.catch_up().await?;
        self.shared.settled.send_replace(true);
        Ok(())
    }

    /// Returns once this node's copy of the catalog holds everything acknowledged before the call.
    pub async fn catch_up(&self) -> Result<(), Error> {
        let behind = || Error::Unavailable("this node's copy of the catalog may be out of date".to_owned());
        match self.on_catalog_leader(Operation::CatalogIndex, Instant::now() + PATIENCE).await {
            Ok(Done::CatalogIndex(index)) if self.see(index).await => Ok(()),
            _ => Err(behind()),
        }
    }

    /// Has the catalog's leader do an operation; retries while it is certain that nothing was done.
    pub(super) fn on_catalog_leader(
        &self,
        operation: Operation,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Done, Error>> {
        Box::pin(self.ask_catalog_leader(operation, deadline))
    }

    async fn ask_catalog_leader(&self, operation: Operation, deadline: Instant) -> Result<Done, Error> {
        let mut attempts = Attempts::of_command(Instant::now(), deadline);
        loop {
            let attempt = match self.catalog_leader() {
                Some(leader) if leader != self.id() => {
                    self.call(leader, GroupId::CATALOG, &operation, deadline).await
                }
                // While there is no quorum, a logged command would wait: hence the time limit.
                _ => timeout_at(deadline, self.perform_on_catalog(&operation))
                    .await
                    .unwrap_or(Err(Error::Unknown)),
            };
            match attempt {
                Err(error) => attempts.judge(error, Instant::now())?,
                done => return done,
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Waits for up to a second until this node's copy of the catalog has applied an entry; returns whether it has.
    async fn see(&self, index: u64) -> bool {
        let mut catalog = self.shared.catalog.clone();
        let deadline = Instant::now() + Duration::from_secs(1);
        loop {
            catalog.mark_unchanged();
            let applied = self.shared.catalog_group.status().applied;
            if applied.is_some_and(|applied| applied.index >= index) {
                return true;
            }
            if Instant::now() >= deadline {
                return false;
            }
            if let Ok(Err(_)) = timeout_at(deadline.min(Instant::now() + RETRY), catalog.changed()).await {
                return false; // the catalog has failed here, and the node is about to stop
            }
        }
    }

    async fn perform_on_catalog(&self, operation: &Operation) -> Result<Done, Error> {
        match operation {
            Operation::Vitals => return Ok(Done::Vitals(self.own_vitals())),
            Operation::Condition => return Ok(Done::Condition(self.own_condition())),
            Operation::Inventory => return Ok(Done::Inventory(self.inventory())),
            Operation::Load(since_ms) => return Ok(Done::Load(self.metrics().load.since(*since_ms))),
            Operation::FunctionCalls(id) => {
                return Ok(Done::FunctionCalls(self.metrics().function_calls.of(*id)));
            }
            _ => {}
        }
        let group = &self.shared.catalog_group;
        let term = group.leadership().led_term().ok_or_else(Error::no_leader)?;
        match operation {
            Operation::Command(command) => {
                match group.command(crate::raft::CatalogMachine::encode(&self.taken(command))).await {
                    // Nothing was done, and a retry may soon succeed.
                    Ok((
                        _,
                        crate::raft::Outcome::Catalog(Outcome::Refused(refusal @ Refusal::NotFounded)),
                    )) => Err(refusal.into()),
                    Ok((at, crate::raft::Outcome::Catalog(outcome))) => Ok(Done::Command(outcome, at.index)),
                    Ok((_, crate::raft::Outcome::Applied)) => Err(Error::Internal),
                    Err(error) => Err(error.into()),
                }
            }
            Operation::CatalogIndex => {
                let applied = group.read_index().await.ok_or_else(Error::no_leader)?;
                debug_assert!(applied.term >= term, "entries of former leaders may not be applied yet");
                Ok(Done::CatalogIndex(applied.index))
            }
            Operation::Turn(request) => self.turn_here(term, request).await.map(Done::Turn),
            Operation::Write(_)
            | Operation::Step(_)
            | Operation::Together(_)
            | Operation::Unchanged { .. }
            | Operation::OldestLock
            | Operation::Get { .. }
            | Operation::Read(_)
            | Operation::Locate { .. }
            | Operation::Copy(_)
            | Operation::Count
            | Operation::LocalIndexSizes
            | Operation::Keep(_)
            | Operation::Progress(_)
            | Operation::Feed(_)
            | Operation::Followed(_)
            | Operation::Vitals
            | Operation::Condition
            | Operation::Load(_)
            | Operation::FunctionCalls(_)
            | Operation::Inventory
            | Operation::Records(_) => Err(Error::Internal),
        }
    }

    /// The counters of all live nodes.
    pub async fn vitals(&self) -> BTreeMap<NodeId, Vitals> {
        let said = self.ask_others(&Operation::Vitals).await.into_iter();
        let others = said.filter_map(|(node, done)| match done {
            Done::Vitals(vitals) => Some((node, vitals)),
            _ => None,
        });
        others.chain([(self.id(), self.own_vitals())]).collect()
    }

    /// Asks all other live nodes about themselves; returns the answers that arrive in time.
    pub(super) async fn ask_others(&self, operation: &Operation) -> Vec<(NodeId, Done)> {
        let catalog = self.catalog();
        let others = catalog.nodes.keys().copied().filter(|node| *node != self.id());
        let asked = others.map(|node| async move {
            let deadline = Instant::now() + VITALS_PATIENCE;
            let said = self.call(node, GroupId::CATALOG, operation, deadline).await;
            said.ok().map(|done| (node, done))
        });
        futures::future::join_all(asked).await.into_iter().flatten().collect()
    }

    /// Does a reading operation on any replica, here or elsewhere; retries while that may help.
    pub(super) async fn operate_on_any(&self, group: GroupId, operation: Operation) -> Result<Done, Error> {
        self.operate(Whom::Any, || Ok(group), operation).await
    }

    /// As [`operate_on_any`](Self::operate_on_any), on the leader.
    pub(super) async fn operate_on_leader(
        &self,
        group: GroupId,
        operation: Operation,
    ) -> Result<Done, Error> {
        self.operate(Whom::Leader, || Ok(group), operation).await
    }

    /// Does a reading operation on the group that `find` returns; `find` is called for every attempt.
    pub(super) async fn operate(
        &self,
        whom: Whom,
        find: impl Fn() -> Result<GroupId, Error>,
        operation: Operation,
    ) -> Result<Done, Error> {
        // `Keep` can be repeated, too.
        self.operate_as(&mut Attempts::of_read(Instant::now()), whom, find, operation).await
    }

    /// As [`operate`](Self::operate), for an operation that can be repeated, but whose error must say whether it may have
    /// happened.
    pub(super) async fn operate_as(
        &self,
        attempts: &mut Attempts,
        whom: Whom,
        find: impl Fn() -> Result<GroupId, Error>,
        operation: Operation,
    ) -> Result<Done, Error> {
        let deadline = attempts.deadline;
        let mut is_first = true;
        loop {
            let group = find()?;
            // If the leader does not answer, an older item is better than none.
            let follows = |replica: &Replica| {
                self.shows(replica) && !(is_first && replica.lacks_own_writes(&operation))
            };
            let here = self
                .replica(group)
                .filter(|replica| replica.serves() || (whom == Whom::Any && follows(replica)));
            if let Some(leader) = here.as_ref().and_then(|replica| self.better_informed(replica))
                && is_first
                && let Ok(done) = self.call(leader, group, &operation, Instant::now() + LEADER_PATIENCE).await
            {
                return Ok(done);
            }
            let attempt = match here {
                Some(_) => match timeout_at(deadline, self.perform(group, operation.clone())).await {
                    Ok(done) => done,
                    Err(_) => Err(Error::Unknown),
                },
                None => self.forward(group, whom, operation.clone(), deadline).await,
            };
            match attempt {
                Err(error) => attempts.judge(error, Instant::now())?,
                done => return done,
            }
            is_first = false;
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Notes a read from a replica. Returns its leader if that may have left commits untold, because nobody was reading.
    fn better_informed(&self, replica: &Replica) -> Option<NodeId> {
        let (untold, applied) = (replica.group.note_read(), replica.applied_index());
        let last = || self.shared.log.state(replica.group.id())?.last.map(|last| last.index);
        let lags = untold > applied && last() > Some(applied);
        lags.then(|| replica.leader()).flatten().filter(|leader| *leader != self.id())
    }

    pub(super) async fn forward(
        &self,
        group: GroupId,
        whom: Whom,
        operation: Operation,
        deadline: Instant,
    ) -> Result<Done, Error> {
        let catalog = self.catalog();
        let leader = self.leader_of(&catalog, group).filter(|leader| *leader != self.id());
        let replicas = catalog.partitions.get(&group).map(|partition| partition.replicas.clone());
        let any = || {
            let mut others = replicas.iter().flatten().copied();
            others.find(|node| *node != self.id() && self.shared.peers.is_alive(*node))
        };
        let target = match whom {
            Whom::Leader => leader,
            Whom::Any => leader.filter(|leader| self.shared.peers.is_alive(*leader)).or_else(any),
        };
        let Some(target) = target else { return Err(Error::no_leader()) };
        self.call(target, group, &operation, deadline).await
    }

    /// Whether enough of a partition's replicas are alive to elect a leader.
    pub(super) fn may_be_led(&self, group: GroupId) -> bool {
        let catalog = self.catalog();
        let Some(partition) = catalog.partitions.get(&group) else { return false };
        let alive = |node: &&NodeId| **node == self.id() || self.shared.peers.is_alive(**node);
        2 * partition.replicas.iter().filter(alive).count() > partition.replicas.len()
    }

    /// Asks another node to do an operation. If the connection breaks, the result is unknown; it is unavailable only if
    /// no connection could be made.
    pub(super) fn call<'a>(
        &'a self,
        node: NodeId,
        group: GroupId,
        operation: &'a Operation,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Done, Error>> {
        Box::pin(self.call_once(node, group, operation, deadline))
    }

    async fn call_once(
        &self,
        node: NodeId,
        group: GroupId,
        operation: &Operation,
        deadline: Instant,
    ) -> Result<Done, Error> {
        if !self.shared.peers.is_alive(node) {
            return Err(Error::no_leader());
        }
        let offset_ms = self.shared.peers.clock_offset_ms(node);
        let left_ms = millis(deadline.saturating_duration_since(Instant::now()));
        let now_ms = self.now_ms().saturating_add_signed(offset_ms.unwrap_or(0));
        let deadline_ms = now_ms.saturating_add(left_ms);
        let begin_ms = offset_ms.map_or(0, |_| now_ms.saturating_add(WAY_MS_MAX));
        let message = operation.to_message(self.catalog().format);
        let request = CallRequest { group: group.0, operation: message, deadline_ms, begin_ms, id: 0 };
        let streamed = operation.is_small().then(|| self.shared.peers.call(node, &request)).flatten();
        let answered = async {
            match streamed {
                Some(call) => call.response().await.ok_or(Error::Unknown),
                None => Box::pin(self.call_alone(node, request)).await,
            }
        };
        let CallResponse { result, applied_index, .. } = tokio::select! {
            biased;
            result = timeout_at(deadline, answered) => result.unwrap_or(Err(Error::Unknown))?,
            // Do not wait for a node that hangs: the caller can try another one.
            () = self.shared.peers.lost(node) => return Err(Error::Unknown),
        };
        if let Some(replica) = (applied_index > 0).then(|| self.running(group)).flatten() {
            replica.forwarded.note(operation, applied_index);
        }
        let result: Result<Result<Done, Error>, _> = decode(&result);
        result.unwrap_or_else(|error| {
            Err(Error::internal("could not decode the answer of another node", &error))
        })
    }

    /// Makes a gRPC call for one operation.
    async fn call_alone(&self, node: NodeId, request: CallRequest) -> Result<CallResponse, Error> {
        let mut client = self.shared.peers.client(node).map_err(|_| Error::no_leader())?;
        match client.call(request).await {
            Ok(response) => Ok(response.into_inner()),
            Err(status) if never_connected(&status) || was_not_sent(&status) => Err(Error::no_leader()),
            Err(_) => Err(Error::Unknown),
        }
    }

    /// Does an operation on this node's replica, without retries.
    pub(super) fn perform(&self, group: GroupId, operation: Operation) -> BoxFuture<'_, Result<Done, Error>> {
        Box::pin(self.perform_here(group, operation))
    }

    async fn perform_here(&self, group: GroupId, operation: Operation) -> Result<Done, Error> {
        if group == GroupId::CATALOG {
            return self.perform_on_catalog(&operation).await;
        }
        let replica = self.replica(group).ok_or_else(Error::no_leader)?;
        match operation {
            Operation::Write(writes) => {
                if !replica.serves() {
                    return Err(Error::no_leader());
                }
                let queued: Vec<_> = writes.into_iter().map(|write| replica.write(write)).collect();
                let answers =
                    queued.into_iter().map(|queued| async { queued?.await.unwrap_or(Err(Error::Unknown)) });
                Ok(Done::Write(futures::future::join_all(answers).await))
            }
            Operation::Get { keys, projection, consistent } => {
                self.confirm(&replica, consistent).await?;
                let (items, projection) = (&*self.shared.items, projection.as_ref());
                let found = keys.iter().map(|key| partition::find(items, key, projection));
                let found = found.collect::<Result<_, _>>();
                found.map(Done::Get).map_err(|error| Error::internal("an item could not be read", &error))
            }
            Operation::Step(step) => self.step_here(&replica, step).await.map(Done::Step),
            Operation::Together(keys) => self.together_here(&replica, &keys).await.map(Done::Together),
            Operation::Unchanged { keys, since } => {
                self.unchanged_here(&replica, &keys, since).await.map(Done::Unchanged)
            }
            Operation::OldestLock => self.oldest_lock_here(&replica).await.map(Done::OldestLock),
            Operation::Read(read) => self.page_here(&replica, read).await.map(Done::Page),
            Operation::Locate { stream_ms, start } => {
                self.locate_here(&replica, stream_ms, start).await.map(Done::Locate)
            }
            Operation::Records(request) => {
                self.confirm(&replica, request.consistent).await?;
                self.records_here(&replica, request).await.map(Done::Records)
            }
            Operation::Copy(request) => {
                self.confirm(&replica, false).await?;
                self.copy_here(&replica, request).await.map(Done::Copied)
            }
            Operation::Count => {
                self.confirm(&replica, false).await?;
                let published = replica.published.borrow();
                Ok(Done::Count(published.items, published.bytes))
            }
            Operation::LocalIndexSizes => {
                self.confirm(&replica, false).await?;
                Ok(Done::LocalIndexSizes(replica.published.borrow().indexing.sizes.clone()))
            }
            Operation::Keep(progress) if replica.serves() => {
                replica.control(Control::Progress(progress)).await.map(|_| Done::Kept)
            }
            Operation::Keep(_) => Err(Error::no_leader()),
            Operation::Feed(feed) => self.feed_here(&replica, feed).await.map(Done::Followed),
            Operation::Followed(source) => {
                self.confirm(&replica, true).await?;
                let followed = replica.published.borrow().indexing.followed.get(&source).cloned();
                Ok(Done::Followed(followed))
            }
            Operation::Progress(reader) => {
                self.confirm(&replica, replica.serves()).await?;
                Ok(Done::Progress(self.progress_here(&replica, reader)))
            }
            Operation::Command(_) | Operation::CatalogIndex | Operation::Turn(_) => Err(Error::Internal),
            Operation::Vitals | Operation::Condition | Operation::Inventory => Err(Error::Internal),
            Operation::Load(_) | Operation::FunctionCalls(_) => Err(Error::Internal),
        }
    }

    /// Reads a page of this replica's items.
    async fn page_here(&self, replica: &Replica, read: Read) -> Result<Page, Error> {
        let Read { range: (from, to), reverse, limits, select, consistent } = read;
        self.confirm(replica, consistent).await?;
        let (items, is_heavy) = (self.shared.items.clone(), select.filter.is_some());
        let page = move || {
            let (from, to) = (from.as_ref().map(Bytes::as_ref), to.as_ref().map(Bytes::as_ref));
            match &select.fetch {
                None => partition::page(&*items, from, to, reverse, limits, &select),
                // Entries and their items must be of the same moment.
                Some(_) => {
                    let view = items.view().map_err(partition::Error::View)?;
                    partition::page(&*view, from, to, reverse, limits, &select)
                }
            }
        };
        let page = if is_heavy { self.heavy(&self.shared.bodies.reads, page).await? } else { page() };
        page.map_err(|error| Error::internal("items could not be read", &error))
    }

    /// For a consistent operation: ensures that this replica leads and has applied everything that was acknowledged, or
    /// shown by any replica. Otherwise: ensures that it is not behind what it showed before it was restarted.
    pub(super) async fn confirm(&self, replica: &Replica, consistent: bool) -> Result<(), Error> {
        if !consistent {
            return self.shows(replica).then_some(()).ok_or_else(Error::no_leader);
        }
        let leads = replica.serves() && replica.group.read_barrier().await;
        if leads && replica.applies_committed().await && replica.serves() {
            return Ok(());
        }
        Err(Error::no_leader())
    }
}

/// Whether a call failed because no connection could be made: then nothing has happened.
fn was_not_sent(status: &tonic::Status) -> bool {
    let mut source = std::error::Error::source(status);
    while let Some(cause) = source {
        if cause
            .downcast_ref::<std::io::Error>()
            .is_some_and(|error| error.kind() == std::io::ErrorKind::ConnectionRefused)
        {
            return true;
        }
        source = cause.source();
    }
    false
}

/// Whether a call was not sent, because there was no connection to send it on.
fn never_connected(status: &tonic::Status) -> bool {
    let mut source = std::error::Error::source(status);
    while let Some(error) = source {
        if error.is::<tonic::ConnectError>() {
            return true;
        }
        source = error.source();
    }
    false
}
