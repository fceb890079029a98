//! Operations on tables.

use std::{collections::BTreeMap, time::Duration};

use futures::future::join_all;
use tokio::time::timeout;
use watertable_core::{
    catalog::{
        Billing, Catalog, Command, IndexCapacity, IndexCommand, NewIndex, NewVectorIndex, Options,
        OptionsChange, Outcome, Partition, REPLICAS_PER_NODE_MAX, ShardKey, SplitCommand, StreamStatus,
        Table, TableStatus, Throughput, VectorCommand, archive::ArchiveCommand,
    },
    model::{
        AttributeName, KeySchema, StreamViewType, TableName, format,
        id::{GroupId, NodeId},
        limits::{KEY_NAME_BYTES_MAX, RETENTION_MS},
    },
    partition::{IndexLocation, IndexSize},
    planner::Usage,
    stream::{ShardId, StreamArn, table_in_arn},
};

use super::{
    backups::open_archive, cut_to_page, deletion::settle_transactions, invalid, page_size, retention,
};
use crate::{feeds::Lag, guard::Guarded, node::Error};

/// How long to wait for a change of a table to complete before responding. Programs check the table right after the
/// response; if it is not ready then, the SDKs' waiters sleep for 20 seconds.
pub(super) const CHANGE_TIMEOUT: Duration = Duration::from_secs(4);
/// How long the lookup of a table waits for the catalog's leader.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(300);
/// How long the description of a partition waits for its oldest record.
const OLDEST_TIMEOUT: Duration = Duration::from_millis(500);
/// Most names in a page of table names.
const NAMES_MAX: usize = 100;

/// A table to be created.
pub struct NewTable {
    pub name: String,
    pub key_schema: KeySchema,
    pub indexes: Vec<NewIndex>,
    pub vector_indexes: Vec<NewVectorIndex>,
    pub stream: Option<StreamViewType>,
    pub partitions: u32,
    pub retention_ms: u64,
    pub options: Options,
}

/// Creates a table.
pub async fn create(caller: &Guarded, table: NewTable) -> Result<Table, Error> {
    let name = TableName::parse(&table.name)?;
    caller.authorize_table(&name)?;
    if !table.options.tags.is_empty() {
        caller.authorize_action("dynamodb:TagResource", &name)?;
    }
    if !table.options.policies.is_empty() {
        caller.authorize_action("dynamodb:PutResourcePolicy", &name)?;
    }
    let key_schema = table.key_schema;
    check_key(&key_schema)?;
    let default = || caller.node().default_partitions().max(table.options.partitions_wanted());
    let partitions = if table.partitions == 0 { default() } else { table.partitions };
    let tables = 1 + table.indexes.iter().filter(|index| !index.is_local).count();
    if partitions as usize > REPLICAS_PER_NODE_MAX {
        return Err(invalid(format!(
            "a new table has 1 to {REPLICAS_PER_NODE_MAX} partitions, not {partitions}"
        )));
    }
    caller.node().catalog().check_room(partitions as usize * tables)?;
    let retention_ms = if table.retention_ms == 0 { RETENTION_MS } else { table.retention_ms };
    let is_long = retention::is_long(caller, retention_ms)?;
    caller.node().require_encryption(table.options.encryption.as_ref()).await?;
    caller.node().require_own_cluster().await?;
    let mut options = table.options;
    if options.billing == Billing::OnDemand {
        options.on_demand_ms = Some(caller.now_ms());
    }
    let command = Command::CreateTable {
        name: name.clone(),
        key_schema,
        partitions,
        stream: table.stream,
        retention_ms,
        options,
        now_ms: caller.now_ms(),
    };
    let command = if table.indexes.is_empty() {
        command
    } else {
        Command::Index(IndexCommand::CreateTable { table: Box::new(command), indexes: table.indexes })
    };
    let command = command.with_vector_indexes(table.vector_indexes);
    let command = if is_long {
        open_archive(caller, "streams with a long retention").await?;
        Command::Archive { command: ArchiveCommand::CreateTable(command.into()), now_ms: caller.now_ms() }
    } else {
        command
    };
    let outcome = caller.node().command(command.clone()).await?;
    match wait_until_active(caller, &name).await {
        Ok(table) if !matches!(outcome, Outcome::Table(id) if id != table.id) => Ok(table),
        Ok(_) | Err(_) => as_created(caller, &name, command, outcome),
    }
}

/// A table as its command has made it, for when it cannot be looked up: another client may have deleted it at once.
fn as_created(
    caller: &Guarded,
    name: &TableName,
    command: Command,
    outcome: Outcome,
) -> Result<Table, Error> {
    let mut catalog = (*caller.node().catalog()).clone();
    let id = if let Outcome::Table(id) = outcome { Some(id) } else { None };
    if let Some(table) = id.and_then(|id| catalog.tables.get(&id)).filter(|table| table.deleted_ms.is_none())
    {
        return Ok(table.clone());
    }
    catalog.names.remove(name);
    catalog.apply(command);
    let table = catalog.table(name).ok_or(Error::Unknown)?;
    Ok(Table { id: id.unwrap_or(table.id), ..table.clone() })
}

/// Checks the key of a new table.
pub(super) fn check_key(key_schema: &KeySchema) -> Result<(), Error> {
    key_schema.names().try_for_each(|name| check_key_name(name.as_str()))?;
    if key_schema.sort.as_ref().is_some_and(|sort| sort.name == key_schema.partition.name) {
        return Err(invalid(
            "Both the Hash Key and the Range Key element in the KeySchema have the same name",
        ));
    }
    Ok(())
}

/// Checks the length of a key attribute's name.
pub(super) fn check_key_name(name: &str) -> Result<(), Error> {
    if name.len() <= KEY_NAME_BYTES_MAX {
        return Ok(());
    }
    Err(invalid(format!(
        "One or more parameter values were invalid: the name of a key attribute is longer than {KEY_NAME_BYTES_MAX} bytes"
    )))
}

/// A global index or a vector index that is created or deleted.
pub enum IndexChange {
    Create(Box<NewIndex>),
    Delete(String),
    CreateVector(Box<NewVectorIndex>),
    DeleteVector(String),
}

/// Changes of a table's global indexes and vector indexes.
#[derive(Default)]
pub struct IndexChanges {
    pub change: Option<IndexChange>,
    /// New provisioned throughput, by index.
    pub throughput: BTreeMap<String, Throughput>,
    /// New other capacities, by index.
    pub capacity: BTreeMap<String, IndexCapacity>,
}

impl IndexChanges {
    pub fn is_empty(&self) -> bool {
        self.change.is_none() && self.throughput.is_empty() && self.capacity.is_empty()
    }
}

impl From<IndexChange> for IndexChanges {
    fn from(change: IndexChange) -> Self {
        Self { change: Some(change), ..Self::default() }
    }
}

/// Changes the global indexes and vector indexes of a table.
pub async fn change_indexes(
    caller: &Guarded,
    table: TableName,
    changes: IndexChanges,
    options: OptionsChange,
) -> Result<Table, Error> {
    caller.authorize_table(&table)?;
    let mut commands = Vec::new();
    if options != OptionsChange::default() {
        commands.push(Command::UpdateOptions {
            name: table.clone(),
            change: options,
            now_ms: caller.now_ms(),
        });
    }
    let IndexChanges { change, throughput, capacity } = changes;
    if !throughput.is_empty() || !capacity.is_empty() {
        commands.push(Command::Index(IndexCommand::Update { table: table.clone(), throughput, capacity }));
    }
    let changed = table.clone();
    commands.extend(change.map(|change| match change {
        IndexChange::Create(index) => Command::Index(IndexCommand::Create { table: changed, index }),
        IndexChange::Delete(name) => Command::Index(IndexCommand::Delete { table: changed, name }),
        IndexChange::CreateVector(index) => VectorCommand::Create { table: changed, index }.into(),
        IndexChange::DeleteVector(name) => VectorCommand::Delete { table: changed, name }.into(),
    }));
    if commands.len() > 1 {
        // All are tried on a copy first: if one is refused, none is made.
        let mut trial = (*caller.node().catalog()).clone();
        for command in &commands {
            if let Outcome::Refused(refusal) = trial.apply(command.clone()) {
                return Err(refusal.into());
            }
        }
    }
    for command in commands {
        caller.node().command(command).await?;
    }
    look_up(caller, &table).await
}

/// Deletes a global index or a vector index, whichever has this name.
pub async fn delete_index(caller: &Guarded, table: &str, index: String) -> Result<Table, Error> {
    let table = find(caller, &parse_name(table)?).await?;
    let is_vector_index = table.vector_indexes.contains_key(&index);
    let change = if is_vector_index { IndexChange::DeleteVector(index) } else { IndexChange::Delete(index) };
    change_indexes(caller, table.name, change.into(), OptionsChange::default()).await
}

/// Turns time to live on or off. `attribute`: holds the time at which an item expires, seconds since 1970.
pub async fn expire(
    caller: &Guarded,
    name: &str,
    attribute: AttributeName,
    enabled: bool,
) -> Result<Table, Error> {
    let table = authorize(caller, name)?;
    caller.authorize_action("dynamodb:UpdateTimeToLive", &table)?;
    if attribute.as_str().len() > KEY_NAME_BYTES_MAX {
        return Err(invalid(format!(
            "the name of a time to live attribute has at most {KEY_NAME_BYTES_MAX} bytes"
        )));
    }
    let command = IndexCommand::Expire { table: table.clone(), attribute, enabled };
    caller.node().command(Command::Index(command)).await?;
    look_up(caller, &table).await
}

/// The sizes of a table's indexes, by name; may be slightly out of date.
pub async fn index_sizes(caller: &Guarded, table: &Table) -> Result<BTreeMap<String, IndexSize>, Error> {
    let (catalog, local) = (caller.node().catalog(), caller.node().local_index_sizes(table).await?);
    let mut sizes = BTreeMap::new();
    for (name, index) in &table.indexes {
        let size = match index.location {
            IndexLocation::Local(number) => local.get(&number).copied().unwrap_or_default(),
            IndexLocation::Global(id) => {
                let Some(place) = catalog.tables.get(&id) else { continue };
                size(caller, place).await?
            }
        };
        sizes.insert(name.clone(), size);
    }
    for (name, known) in &table.vector_indexes {
        sizes.insert(name.clone(), local.get(&known.index.space).copied().unwrap_or_default());
    }
    Ok(sizes)
}

/// Waits until the table is active, at most `CHANGE_TIMEOUT`, and returns it.
async fn wait_until_active(caller: &Guarded, name: &TableName) -> Result<Table, Error> {
    let is_done =
        |catalog: &Catalog| catalog.table(name).is_none_or(|it| catalog.status(it) == TableStatus::Active);
    caller.node().wait_for_catalog(CHANGE_TIMEOUT, |catalog| is_done(catalog)).await;
    look_up(caller, name).await
}

/// Turns a stream on or off.
pub async fn update_stream(
    caller: &Guarded,
    name: &str,
    stream: Option<StreamViewType>,
) -> Result<Table, Error> {
    let name = authorize(caller, name)?;
    let command = Command::UpdateStream { name: name.clone(), stream, now_ms: caller.now_ms() };
    caller.node().command(command).await?;
    wait_until_active(caller, &name).await
}

/// Gives a table a new stream with another view type. Each change is in the old stream or in the new one.
pub async fn replace_stream(caller: &Guarded, name: &str, view_type: StreamViewType) -> Result<Table, Error> {
    let name = authorize(caller, name)?;
    caller.node().require_format(format::BACKLOGS, "changes of a stream's view type")?;
    caller
        .node()
        .command(Command::ReplaceStream { name: name.clone(), view_type, now_ms: caller.now_ms() })
        .await?;
    wait_until_active(caller, &name).await
}

/// Changes the options of a table.
pub async fn update_options(caller: &Guarded, name: &str, change: OptionsChange) -> Result<Table, Error> {
    let name = authorize(caller, name)?;
    caller.node().require_encryption(change.encryption.as_ref()).await?;
    caller
        .node()
        .command(Command::UpdateOptions { name: name.clone(), change, now_ms: caller.now_ms() })
        .await?;
    look_up(caller, &name).await
}

/// Has the records of a table say who made each change, or no longer.
pub async fn record_writers(caller: &Guarded, name: &str, is_on: bool) -> Result<Table, Error> {
    update_options(caller, name, OptionsChange { records_writers: Some(is_on), ..OptionsChange::default() })
        .await
}

/// Has any replica serve the default reads of a table, or only the leaders again.
pub async fn set_local_reads(caller: &Guarded, name: &str, is_on: bool) -> Result<Table, Error> {
    caller.node().require_format(format::FRESH_READS, "local reads")?;
    update_options(caller, name, OptionsChange { has_local_reads: Some(is_on), ..OptionsChange::default() })
        .await
}

/// Adds tags to a table, or removes some.
pub async fn tag(
    caller: &Guarded,
    name: TableName,
    set: BTreeMap<String, String>,
    remove: Vec<String>,
) -> Result<(), Error> {
    caller.authorize_table(&name)?;
    caller.node().command(Command::Tag { name, set, remove }).await.map(|_| ())
}

/// Deletes a table. Returns it as it was before.
pub async fn delete(caller: &Guarded, name: &str) -> Result<Table, Error> {
    let name = authorize(caller, name)?;
    let table = describe(caller, &name).await?;
    let command = || Command::DeleteTable { name: name.clone(), now_ms: caller.now_ms() };
    // A deletion that will be refused must disturb no transaction, and record no loss.
    let is_refused = matches!(Catalog::clone(&caller.node().catalog()).apply(command()), Outcome::Refused(_));
    if !is_refused {
        settle_transactions(caller, &table).await?;
        super::failure_tables::note_losses(caller, &table).await?;
    }
    let outcome = caller.node().command(command()).await?;
    if let Outcome::Refused(refusal) = outcome { Err(refusal.into()) } else { Ok(table) }
}

/// Parses the name of a table, or its ARN.
pub fn parse_name(text: &str) -> Result<TableName, Error> {
    Ok(TableName::parse(table_in_arn(text).unwrap_or(text))?)
}

/// A table's id as a UUID: the same on every node.
pub fn uuid(caller: &Guarded, table: &Table) -> String {
    caller.node().catalog().uuid(table.id)
}

/// Parses the name of a table on which the caller may do the operation.
pub(super) fn authorize(caller: &Guarded, text: &str) -> Result<TableName, Error> {
    let name = parse_name(text)?;
    caller.authorize_table(&name)?;
    Ok(name)
}

/// Finds a table on which the caller may do the operation.
pub async fn find(caller: &Guarded, name: &TableName) -> Result<Table, Error> {
    let found = look_up(caller, name).await;
    caller.authorize_table(name).and(found)
}

/// Like [`find`], but also finds a table that is being restored or imported.
pub async fn describe(caller: &Guarded, name: &TableName) -> Result<Table, Error> {
    let found = look_up_by(caller, name, Catalog::table).await;
    caller.authorize_table(name).and(found)
}

/// Finds a table that clients can use, in a catalog as new as the leader's: changes just made through another node are
/// visible. Without a leader, this node's catalog is used.
pub(super) async fn look_up(caller: &Guarded, name: &TableName) -> Result<Table, Error> {
    look_up_by(caller, name, Catalog::usable_table).await
}

async fn look_up_by(
    caller: &Guarded,
    name: &TableName,
    find: for<'a> fn(&'a Catalog, &TableName) -> Option<&'a Table>,
) -> Result<Table, Error> {
    let _ = timeout(CATCH_UP_TIMEOUT, caller.node().catch_up()).await;
    let missing = || Error::NotFound(format!("Requested resource not found: Table: {name} not found"));
    caller.node().look_up(|catalog| find(catalog, name).cloned().ok_or_else(missing)).await
}

/// A shard of a partition.
pub struct PartitionShard {
    pub stream: StreamArn,
    pub id: ShardId,
    pub is_open: bool,
    /// When its oldest record was written; `None`: it has none, or that is unknown at the moment.
    pub oldest_ms: Option<u64>,
}

/// A partition, and where the caller can reach its leader.
pub struct PartitionView {
    pub partition: Partition,
    pub leader: Option<NodeId>,
    pub leader_address: Option<String>,
}

fn partition_view(caller: &Guarded, partition: &Partition) -> PartitionView {
    let (node, has_key) = (caller.node(), caller.has_key());
    let leader = node.leader(partition.group);
    let address_of = |id| if has_key { node.address_of(id) } else { node.grpc_address_of(id) };
    PartitionView { partition: partition.clone(), leader, leader_address: leader.and_then(address_of) }
}

/// The partitions of a table that an operation has returned.
pub fn partition_views(caller: &Guarded, table: &Table) -> Vec<PartitionView> {
    let catalog = caller.node().catalog();
    let partitions = table.partitions.iter().filter_map(|group| catalog.partitions.get(group));
    partitions.map(|partition| partition_view(caller, partition)).collect()
}

/// The status of a table that an operation has returned.
pub fn status(caller: &Guarded, table: &Table) -> TableStatus {
    caller.node().catalog().status(table)
}

/// The size of a table that an operation has returned; may be slightly out of date.
pub async fn size(caller: &Guarded, table: &Table) -> Result<IndexSize, Error> {
    caller.node().count(table).await.map(|(items, bytes)| IndexSize { items, bytes })
}

/// The size and load of the partitions of a table that an operation has returned, as far as nodes report them.
pub async fn usage(caller: &Guarded, table: &Table) -> BTreeMap<GroupId, Usage> {
    caller.node().usage_of(table.id).await
}

/// A table with its partitions, and the shards of each.
pub async fn partitions(
    caller: &Guarded,
    name: &str,
) -> Result<(Table, Vec<(PartitionView, Vec<PartitionShard>)>), Error> {
    let (catalog, id) = caller.node().table(&authorize(caller, name)?).await?;
    let table = &catalog.tables[&id];
    let partitions = table.partitions.iter().filter_map(|group| catalog.partitions.get(group));
    let partitions = partitions.map(|partition| async move {
        let shards = table.streams.iter().filter_map(|stream| {
            let shard = stream.shards.get(&partition.group)?;
            Some((stream.stream_ms, shard))
        });
        let shards = shards.map(|(stream_ms, shard)| async move {
            let stream = StreamArn { table: table.name.clone(), stream_ms };
            let created_ms = shard.rollovers.last().map_or(stream_ms, |rollover| rollover.created_ms);
            let id = ShardId { created_ms, group: partition.group };
            let oldest =
                Lag::of_horizon(caller.node(), table, ShardKey { stream_ms, group: partition.group });
            let lag = if shard.trimmed { None } else { timeout(OLDEST_TIMEOUT, oldest).await.ok() };
            let lag_ms = lag.and_then(|lag| lag.age_ms);
            let oldest_ms =
                lag_ms.filter(|lag_ms| *lag_ms > 0).map(|lag_ms| caller.now_ms().saturating_sub(lag_ms));
            PartitionShard { stream, id, is_open: shard.closed.is_none(), oldest_ms }
        });
        let shards = join_all(shards).await;
        (partition_view(caller, partition), shards)
    });
    Ok((table.clone(), join_all(partitions).await))
}

/// Requests the splits that grow a table and its global indexes to `count` partitions each; without a count, that halve
/// every partition. Returns how many partitions the table will have.
pub async fn split(caller: &Guarded, name: &str, count: Option<u32>) -> Result<usize, Error> {
    let (name, node) = (authorize(caller, name)?, caller.node());
    node.catch_up().await?;
    let catalog = node.catalog();
    let cuts = catalog.cuts_for(&name, count)?;
    let partitions = catalog.table(&name).into_iter().flat_map(|table| &table.partitions);
    let count = partitions.map(|group| 1 + cuts.get(group).map_or(0, Vec::len)).sum();
    node.command(Command::Split(SplitCommand::Request { cuts, reason: None })).await?;
    Ok(count)
}

/// How many partitions of a table and its global indexes are being split.
pub fn splits_pending(caller: &Guarded, table: &Table) -> usize {
    let catalog = caller.node().catalog();
    let groups = catalog
        .tables
        .get(&table.id)
        .into_iter()
        .flat_map(|it| catalog.with_index_tables(it))
        .flat_map(Table::groups);
    groups.filter(|group| catalog.partitions.get(group).is_some_and(Partition::is_splitting)).count()
}

/// A page of table names after `start`, and the last of them if there are more.
pub async fn list(
    caller: &Guarded,
    start: Option<&str>,
    limit: u32,
) -> Result<(Vec<String>, Option<String>), Error> {
    let limit = page_size(limit, NAMES_MAX)?;
    caller.node().ensure_catalog_synced().await?;
    let catalog = caller.node().catalog();
    let after = catalog.names.keys().filter(|name| start.is_none_or(|start| name.as_str() > start));
    let mut names: Vec<String> = after.take(limit + 1).map(ToString::to_string).collect();
    let last = cut_to_page(&mut names, limit).cloned();
    Ok((names, last))
}

/// Whether a stream is on, or about to be.
pub fn is_on(status: StreamStatus) -> bool {
    matches!(status, StreamStatus::Enabling | StreamStatus::Enabled)
}
