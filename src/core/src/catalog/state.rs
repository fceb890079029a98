//! The catalog's state and how commands change it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::{
    AccessKey, AuditEvent, Authority, BacklogLimit, Billing, Command, Consumer, ConsumerKey, Fork,
    MemberCommand, Options, OptionsChange, Outcome, Placement, Refusal, Rotation, Share, Split, Stream,
    StreamStatus, TableIndex, TableVectorIndex, Trigger,
    archive::{Archive, Archiving},
    map::Map,
};
use crate::model::{
    AttributeName, HashRange, IndexLocation, KeySchema, StreamViewType, TableName, Writer, format,
    id::{GroupId, NodeId, TableId, TriggerId},
};

/// The replicated state of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    /// The cluster's id; empty before it is bootstrapped.
    pub cluster_id: String,
    /// The secret that signs iterators and positions.
    pub secret: [u8; 32],
    /// The members.
    pub nodes: BTreeMap<NodeId, Node>,
    /// All tables, including deleted ones that still have streams.
    pub tables: Map<TableId, Table>,
    /// The tables that are not deleted, by name.
    pub names: Map<TableName, TableId>,
    /// All partitions, including those that were split and have not retired.
    pub partitions: Map<GroupId, Partition>,
    /// The newest node id given out.
    pub last_node: u64,
    /// The newest table id given out.
    pub last_table: u64,
    /// The newest group id given out.
    pub last_group: u64,
    /// The newest time given to a table or a stream, ms since 1970. The next one is later, so stream labels never
    /// repeat.
    pub last_ms: u64,
    /// The access keys, by id. While there are none, nodes serve their own machines only (`guard`).
    pub access_keys: Map<String, AccessKey>,
    /// The triggers.
    pub triggers: Map<TriggerId, Trigger>,
    /// The consumers.
    pub consumers: Map<ConsumerKey, Consumer>,
    /// The nodes that are being removed for good.
    #[serde(default)]
    pub leaving: BTreeSet<NodeId>,
    /// The newest format that each node knows, if it has reported one; the others know format 1.
    #[serde(default)]
    pub formats: BTreeMap<NodeId, u8>,
    /// The format in use (`model::format`): all members know it. It never falls, because stored entries may need it.
    #[serde(default)]
    pub format: u8,
    /// When each access key was last used, ms since 1970; up to a few minutes too early.
    #[serde(default)]
    pub used_ms: Map<String, u64>,
    /// The latest audit events, numbered in the order in which they were stored.
    #[serde(default)]
    pub audit: Map<u64, AuditEvent>,
    /// The latest rotation of the secret by which nodes authenticate to each other.
    #[serde(default)]
    pub rotation: Option<Rotation>,
    /// Signs the certificates of nodes that make their own for clients.
    #[serde(default)]
    pub authority: Option<Authority>,
    /// Streams requested up to this time, ms since 1970, have the sequence numbers of version 0.1. Since format 8.
    #[serde(default)]
    pub former_numbers_ms: u64,
    /// What each node should hold and lead. Since format 9.
    #[serde(default)]
    pub shares: BTreeMap<NodeId, Share>,
    /// Whether the planner neither balances nor replaces lost nodes. Since format 9.
    #[serde(default)]
    pub is_planner_paused: bool,
    /// Whether partitions split and shards roll over by themselves. A program written for an earlier format may list shards
    /// only once, so a cluster that began in one leaves this to its operator. Since format 10.
    #[serde(default)]
    pub splits_automatically: bool,
    /// What the archive holds. Since format 11.
    #[serde(default, skip_serializing_if = "Archive::is_empty")]
    pub archive: Archive,
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    /// Its id.
    pub id: NodeId,
    /// Its address.
    pub address: String,
    /// Its zone; empty: none.
    pub zone: String,
    /// The nonce of its request to join.
    pub nonce: u64,
}

/// A table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table {
    /// Its id.
    pub id: TableId,
    /// Its name.
    pub name: TableName,
    /// Its key.
    pub key_schema: KeySchema,
    /// When it was created, ms since 1970.
    pub created_ms: u64,
    /// How long records are kept, milliseconds.
    pub retention_ms: u64,
    /// Its partitions, in order of their hash ranges.
    pub partitions: Vec<GroupId>,
    /// Its streams, oldest first.
    pub streams: Vec<Stream>,
    /// When it was deleted, ms since 1970.
    pub deleted_ms: Option<u64>,
    /// Its other options.
    pub options: Options,
    /// Its secondary indexes, by name.
    #[serde(default)]
    pub indexes: BTreeMap<String, TableIndex>,
    /// Its vector indexes, by name. Since format 17.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub vector_indexes: BTreeMap<String, TableVectorIndex>,
    /// Rises with every change of what its partitions log: its indexes, its time to live, its history.
    #[serde(default)]
    pub index_revision: u64,
    /// If items expire: the attribute that says when, and the revision that enabled it.
    #[serde(default)]
    pub expiry: Option<(AttributeName, u64)>,
    /// If this table holds the entries of a global index: the table of that index.
    #[serde(default)]
    pub index_of: Option<TableId>,
    /// The parent of each partition that has come from a split, until the parent retires. Since format 10.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub parents: BTreeMap<GroupId, GroupId>,
    /// What the archive does for it. Since format 11.
    #[serde(default, skip_serializing_if = "Archiving::is_initial")]
    pub archiving: Archiving,
    /// How often one of its partitions was recovered, which may lose changes. Since format 14.
    #[serde(default)]
    pub recoveries: u32,
    /// Where recoveries have forked the logs of its streams, oldest first. Since format 17.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub forks: Vec<Fork>,
    /// What limits the unread records of its triggers and consumers. Since format 18.
    #[serde(default, skip_serializing_if = "BacklogLimit::is_default")]
    pub backlog: BacklogLimit,
}

impl Table {
    /// The writer for a change of this table: the one that `writer` returns, if the table keeps writers.
    pub fn writer(&self, writer: impl FnOnce() -> Writer) -> Option<Arc<Writer>> {
        self.options.records_writers.then(|| Arc::new(writer()))
    }

    /// What logs and metrics call it: its name, or its number (`#7`) where names are secret.
    pub fn label(&self, hides_name: bool) -> String {
        if hides_name { format!("#{}", self.id.0) } else { self.name.to_string() }
    }
}

/// The status of a table. Derived, never stored, so that there is only one source of truth.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TableStatus {
    /// Some partition has not had a leader yet, or a job fills the table.
    Creating,
    /// In use.
    Active,
    /// Its stream is being turned on or off.
    Updating,
    /// Deleted.
    Deleting,
}

/// A partition of a table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition {
    /// Its Raft group.
    pub group: GroupId,
    /// Its table.
    pub table: TableId,
    /// Its hashes.
    pub range: HashRange,
    /// The generation of its first sequence numbers: 0 in a new table, and higher after a recovery.
    pub generation: u32,
    /// The nodes that should hold it; the first one should lead it.
    pub replicas: Vec<NodeId>,
    /// How many of `replicas`, from the front, initialize the group; 0 if it exists already.
    #[serde(rename = "founders")]
    pub initial_members: usize,
    /// Its leader and the leader's term, as last reported.
    pub leader: Option<(NodeId, u64)>,
    /// The moves of its replicas. Since format 9.
    #[serde(default, skip_serializing_if = "Placement::is_initial")]
    pub placement: Placement,
    /// The format in which it was created, if that was 10 or later; else 0.
    #[serde(default)]
    pub format: u8,
    /// Present once it is to be split. Since format 10.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub split: Option<Split>,
}

/// The parameters of [`Command::CreateTable`].
struct TableSpec {
    name: TableName,
    key_schema: KeySchema,
    partitions: u32,
    stream: Option<StreamViewType>,
    retention_ms: u64,
    options: Options,
}

impl Catalog {
    /// A table that is not deleted.
    pub fn table(&self, name: &TableName) -> Option<&Table> {
        self.tables.get(self.names.get(name)?)
    }

    /// A table that clients can use: it is not deleted, and no job fills it.
    pub fn usable_table(&self, name: &TableName) -> Option<&Table> {
        self.table(name).filter(|table| table.archiving.filled_by.is_none())
    }

    /// The status of a table.
    pub fn status(&self, table: &Table) -> TableStatus {
        if table.deleted_ms.is_some() {
            return TableStatus::Deleting;
        }
        let has_leader =
            |group| self.partitions.get(group).is_some_and(|partition| partition.leader.is_some());
        if table.archiving.filled_by.is_some() || !table.partitions.iter().all(has_leader) {
            return TableStatus::Creating;
        }
        let global = table.indexes.values().filter_map(|index| match index.location {
            IndexLocation::Global(place) => Some((place, index.is_added)),
            IndexLocation::Local(_) => None,
        });
        let lacks_leader = |(place, _): &(TableId, bool)| {
            self.tables.get(place).is_some_and(|place| !place.partitions.iter().all(has_leader))
        };
        match global.into_iter().find(lacks_leader) {
            Some((_, true)) => return TableStatus::Updating,
            Some((_, false)) => return TableStatus::Creating,
            None => {}
        }
        match table.latest_stream().map(|stream| table.stream_status(stream)) {
            Some(StreamStatus::Enabling | StreamStatus::Disabling) => TableStatus::Updating,
            Some(StreamStatus::Enabled | StreamStatus::Disabled) | None => TableStatus::Active,
        }
    }

    /// The partition of a table that a hash belongs to.
    pub fn partition_of(&self, table: &Table, hash: u64) -> Option<&Partition> {
        let is_before = |group: &GroupId| self.partitions.get(group).is_some_and(|it| it.range.last < hash);
        self.partitions.get(table.partitions.get(table.partitions.partition_point(is_before))?)
    }

    /// Applies a command. Total: every command has an outcome on every state. A refused command changes nothing.
    pub fn apply(&mut self, command: Command) -> Outcome {
        let (command, absent) = command.split_liveness();
        if absent.is_some() && self.cluster_id.is_empty() && !matches!(command, Command::Bootstrap { .. }) {
            return Outcome::Refused(Refusal::NotBootstrapped);
        }
        let affects_tables =
            !matches!(command, Command::Trigger(_) | Command::Consumer(_) | Command::Access(_));
        let mut next = self.clone(); // shares its data until it is changed
        let outcome = match next.decide(command, absent.as_ref()) {
            Ok(outcome) => outcome,
            Err(refusal) => return Outcome::Refused(refusal),
        };
        let before = std::mem::replace(self, next);
        if affects_tables {
            self.follow_archive(&before);
            self.follow_tables(&before);
            self.raise_format();
            self.count_shares(&before);
        }
        self.follow_service(&before);
        self.advance_rotation();
        outcome
    }

    pub(super) fn decide(
        &mut self,
        command: Command,
        absent: Option<&BTreeSet<NodeId>>,
    ) -> Result<Outcome, Refusal> {
        match command {
            Command::Bootstrap { cluster_id, secret, address, zone, format } => {
                self.bootstrap(cluster_id, secret, address, zone, format)
            }
            // The first node is node 1 without asking the catalog: no other node may get that id.
            Command::Join { .. } if self.cluster_id.is_empty() => Err(Refusal::NotBootstrapped),
            Command::Join { format, .. } if format.max(1) < self.format => {
                Err(Refusal::TooOld { knows: format, uses: self.format })
            }
            Command::Join { address, zone, nonce, format } => {
                let node = self.join(address, zone, nonce);
                self.formats.insert(node, format.max(1));
                Ok(Outcome::Node(node))
            }
            Command::Move { node, address, zone } => {
                let member = self.nodes.get_mut(&node).ok_or(Refusal::NoNode(node))?;
                (member.address, member.zone) = (address, zone);
                Ok(Outcome::Done)
            }
            Command::CreateTable { name, key_schema, partitions, stream, retention_ms, options, now_ms } => {
                let spec = TableSpec { name, key_schema, partitions, stream, retention_ms, options };
                self.create_table(spec, now_ms, absent)
            }
            Command::UpdateOptions { name, change, now_ms } => {
                self.update_options(&name, change, now_ms, absent.is_none())
            }
            Command::Tag { name, set, remove } => self.tag(&name, set, &remove),
            Command::PutAccessKey { id, key } => self.put_access_key(id, key),
            Command::DeleteAccessKey { id } => self.delete_access_key(id),
            Command::Access(command) => self.change_access(command),
            Command::UpdateStream { name, stream, now_ms } => self.update_stream(name, stream, now_ms),
            Command::ReplaceStream { name, view_type, now_ms } => {
                self.replace_stream(name, view_type, now_ms)
            }
            Command::DeleteTable { name, now_ms } => self.delete_table(name, now_ms, absent.is_some()),
            Command::Report(reports) => {
                for report in reports {
                    self.report(report);
                }
                Ok(Outcome::Done)
            }
            Command::Reap { now_ms } => {
                self.reap(now_ms);
                Ok(Outcome::Done)
            }
            // The leader may have asked for these before the format rose.
            Command::Replicate | Command::Member(MemberCommand::Relocate) if self.format >= format::MOVES => {
                Ok(Outcome::Done)
            }
            Command::Replicate => {
                self.replicate(absent);
                Ok(Outcome::Done)
            }
            Command::Moves(command) => self.change_moves(command, absent),
            Command::Split(command) => Ok(self.change_splits(command)),
            Command::Archive { command, now_ms } => self.change_archive(command, now_ms, absent),
            Command::Trigger(command) => self.change_trigger(command),
            Command::Consumer(command) => self.change_consumer(command),
            Command::Member(command) => self.change_members(command, absent.unwrap_or(&BTreeSet::new())),
            Command::WithLiveness { .. } => Err(Refusal::Invalid("a command is taken once".to_owned())),
            Command::DiscardStream { name, stream_ms } => {
                self.discard_stream(&name, stream_ms);
                Ok(Outcome::Done)
            }
            Command::SetRetention { name, retention_ms, backlog_ms, is_long, now_ms } => {
                self.set_retention(&name, retention_ms, backlog_ms, is_long, now_ms)
            }
            Command::ShedBacklog { table, before_ms } => {
                self.shed_backlog(table, before_ms);
                Ok(Outcome::Done)
            }
            Command::Index(command) => self.change_indexes(command, absent),
            Command::SetNodeFormat { node, format } => {
                self.nodes.get(&node).ok_or(Refusal::NoNode(node))?;
                self.formats.insert(node, format);
                Ok(Outcome::Done)
            }
        }
    }

    fn bootstrap(
        &mut self,
        cluster_id: String,
        secret: [u8; 32],
        address: String,
        zone: String,
        format: u8,
    ) -> Result<Outcome, Refusal> {
        if !self.cluster_id.is_empty() {
            return Err(Refusal::AlreadyBootstrapped);
        }
        (self.cluster_id, self.secret) = (cluster_id, secret);
        self.splits_automatically = format >= format::SPLITS;
        let node = self.join(address, zone, 0);
        self.formats.extend((format > 0).then_some((node, format)));
        Ok(Outcome::Node(node))
    }

    /// Raises the format in use to the newest one that all members know.
    fn raise_format(&mut self) {
        self.formats.retain(|node, _| self.nodes.contains_key(node));
        let known = self.nodes.keys().map(|node| self.formats.get(node).copied().unwrap_or(1)).min();
        let format = known.unwrap_or(0).max(self.format);
        self.keep_numbering(format);
        self.format = format;
    }

    fn join(&mut self, address: String, zone: String, nonce: u64) -> NodeId {
        if let Some(known) = self.nodes.values().find(|node| nonce != 0 && node.nonce == nonce) {
            return known.id;
        }
        self.last_node += 1;
        let id = NodeId(self.last_node);
        self.nodes.insert(id, Node { id, address, zone, nonce });
        id
    }

    /// A time later than any given out before.
    pub(super) fn fresh_ms(&mut self, now_ms: u64) -> u64 {
        self.last_ms = now_ms.max(self.last_ms + 1);
        self.last_ms
    }

    fn create_table(
        &mut self,
        spec: TableSpec,
        now_ms: u64,
        absent: Option<&BTreeSet<NodeId>>,
    ) -> Result<Outcome, Refusal> {
        let TableSpec { name, key_schema, partitions, stream, retention_ms, options } = spec;
        options.check()?;
        if self.names.contains_key(&name) {
            return Err(Refusal::TableExists(name));
        }
        if partitions == 0 {
            return Err(Refusal::Invalid("a table has at least one partition".to_owned()));
        }
        let created_ms = self.fresh_ms(now_ms);
        self.last_table += 1;
        let id = TableId(self.last_table);
        let groups = self.add_partitions(id, partitions as usize, absent);
        let streams = stream.map(|view_type| Stream::new(created_ms, view_type));
        let table = Table {
            id,
            name: name.clone(),
            key_schema,
            created_ms,
            retention_ms,
            partitions: groups,
            streams: streams.into_iter().collect(),
            deleted_ms: None,
            options,
            indexes: BTreeMap::new(),
            vector_indexes: BTreeMap::new(),
            index_revision: 0,
            expiry: None,
            index_of: None,
            parents: BTreeMap::new(),
            archiving: Archiving::default(),
            recoveries: 0,
            forks: Vec::new(),
            backlog: Default::default(),
        };
        self.tables.insert(id, table);
        self.names.insert(name, id);
        Ok(Outcome::Table(id))
    }

    /// Creates the partitions of a new table.
    pub(super) fn add_partitions(
        &mut self,
        table: TableId,
        count: usize,
        absent: Option<&BTreeSet<NodeId>>,
    ) -> Vec<GroupId> {
        let mut table_shares = BTreeMap::new();
        let add = |range| {
            self.last_group += 1;
            let group = GroupId(self.last_group);
            let replicas = self.first_replicas(group, absent, &mut table_shares);
            let partition = Partition {
                group,
                table,
                range,
                generation: 0,
                initial_members: replicas.len(),
                replicas,
                leader: None,
                placement: Placement::default(),
                format: if self.format >= format::SPLITS { self.format } else { 0 },
                split: None,
            };
            self.partitions.insert(group, partition);
            group
        };
        HashRange::split_even(count).into_iter().map(add).collect()
    }

    /// The table, if it is neither being created nor changed.
    pub(super) fn idle_table(&self, name: &TableName) -> Result<TableId, Refusal> {
        let table = self.usable_table(name).ok_or_else(|| Refusal::NoTable(name.clone()))?;
        let busy = |verb: &str| Refusal::TableBusy { name: name.clone(), verb: verb.to_owned() };
        match self.status(table) {
            TableStatus::Active => Ok(table.id),
            TableStatus::Creating => Err(busy("created")),
            TableStatus::Updating => Err(busy("updated")),
            TableStatus::Deleting => Err(busy("deleted")),
        }
    }

    /// `is_legacy`: as in version 0.1, a maximum throughput replaces the present one as a whole.
    fn update_options(
        &mut self,
        name: &TableName,
        change: OptionsChange,
        now_ms: u64,
        is_legacy: bool,
    ) -> Result<Outcome, Refusal> {
        let id = self.idle_table(name)?;
        let table = self.tables.get_mut(&id).ok_or_else(|| Refusal::NoTable(name.clone()))?;
        let replacement = change.on_demand_throughput.filter(|_| is_legacy);
        table.options = table.options.changed(change, now_ms)?;
        table.options.on_demand_throughput = replacement.or(table.options.on_demand_throughput);
        if table.options.billing == Billing::OnDemand {
            table.indexes.values_mut().for_each(|index| index.throughput = None);
        }
        table.check_vector_rules()?;
        Ok(Outcome::Table(id))
    }

    fn tag(
        &mut self,
        name: &TableName,
        set: BTreeMap<String, String>,
        remove: &[String],
    ) -> Result<Outcome, Refusal> {
        let missing = || Refusal::NoTable(name.clone());
        let id = self.usable_table(name).ok_or_else(missing)?.id;
        let table = self.tables.get_mut(&id).ok_or_else(missing)?;
        let mut options = table.options.clone();
        options.tags.extend(set);
        options.tags.retain(|key, _| !remove.contains(key));
        options.check()?;
        table.options = options;
        Ok(Outcome::Table(id))
    }

    /// `allows_creating`: whether a table that is still being created may be deleted. It may stay so for ever, if its nodes
    /// are gone.
    fn delete_table(
        &mut self,
        name: TableName,
        now_ms: u64,
        allows_creating: bool,
    ) -> Result<Outcome, Refusal> {
        if self.table(&name).is_some_and(|table| table.archiving.filled_by.is_some()) {
            return Err(Refusal::TableBusy { name, verb: "created".to_owned() });
        }
        if self
            .table(&name)
            .is_some_and(|table| table.builds_requested_index() && !table.options.deletion_protected)
        {
            return Err(Refusal::TableBusy { name, verb: "indexed".to_owned() });
        }
        let new =
            self.table(&name).filter(|table| allows_creating && self.status(table) == TableStatus::Creating);
        let id = new.map_or_else(|| self.idle_table(&name), |table| Ok(table.id))?;
        if self.tables.get(&id).is_some_and(|table| table.options.deletion_protected) {
            return Err(Refusal::TableProtected);
        }
        let now_ms = self.fresh_ms(now_ms);
        self.keep_readers(id);
        self.names.remove(&name);
        self.forget_indexes(id);
        if let Some(table) = self.tables.get_mut(&id) {
            table.deleted_ms = Some(now_ms);
            if let Some(stream) = table.streams.last_mut().filter(|stream| stream.ended_ms.is_none()) {
                stream.ended_ms = Some(now_ms);
            }
            if table.streams.is_empty() {
                self.forget_table(id);
            }
        }
        Ok(Outcome::Table(id))
    }

    /// Whether a table must stay even without streams: its history needs its partitions, or its readers have losses to show.
    pub(super) fn is_needed(&self, table: &Table) -> bool {
        let shows_losses = self.format >= format::BACKLOGS && table.deleted_ms.is_some();
        table.archiving.history.is_some() || (shows_losses && self.has_reader_with_loss(table.id))
    }

    /// Forgets a table, unless it [is needed](Self::is_needed).
    pub(super) fn forget_table(&mut self, id: TableId) {
        if self.tables.get(&id).is_some_and(|table| self.is_needed(table)) {
            return;
        }
        if let Some(table) = self.tables.remove(&id) {
            for group in table.groups() {
                self.partitions.remove(&group);
            }
            self.reap_triggers();
        }
    }
}

#[cfg(test)]
#[path = "state_test.rs"]
mod tests;
