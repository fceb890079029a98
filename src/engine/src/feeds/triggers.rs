//! Triggers: creating and changing them, and starting the delivery of the shards whose partitions are led here.

mod checkpoint;
mod discard;
pub(super) mod events;
pub(super) mod failures;
pub(super) mod function;
pub(super) mod lags;
pub(super) mod memory;
mod read;
pub(super) mod redrive;
pub(super) mod shard;
pub(super) mod turn;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Weak},
    time::Duration,
};

use futures::{StreamExt, TryStreamExt, stream};
use watertable_core::{
    catalog::{
        Catalog, Command, NewTrigger, Outcome, SettingsChange, ShardKey, ShardProgress, ShardStart,
        StartingPosition, Streams, Table, Trigger, TriggerCommand,
    },
    delivery::{Batch, CallFailure, Destination, Filter, LaneRecord, Settings, Verdict, check_target},
    model::{
        StreamViewType, TableName, format,
        id::{GroupId, TriggerId},
    },
    stream::{ShardId, Start, StreamArn},
};

use self::function::Caller;
use super::{
    Error, Feeds, copy,
    progress::{decode_position, trigger_reader},
};
use crate::node::{LOOKUPS_MAX, Node, ShardRef};

/// The problem of a trigger whose records were trimmed.
pub(crate) const LOST: &str = "records were trimmed before they could be delivered";
/// How often to look for deliveries that have ended and must start again, while there are triggers.
const TICK: Duration = Duration::from_millis(250);
/// How long a function may take in a test call, ms: less than clients wait for the response, which is 5 s by default.
const TEST_TIMEOUT_MS: u64 = 4000;

/// Starts the deliveries of the shards led here, until the node stops.
pub(super) async fn run(feeds: Feeds) {
    let node = &feeds.node;
    let mut catalog = node.watch_catalog();
    let mut running: BTreeMap<(TriggerId, ShardKey), Weak<()>> = BTreeMap::new();
    while node.drain().is_open() {
        let now = catalog.borrow_and_update().clone();
        running.retain(|_, alive| alive.strong_count() > 0);
        for (id, shard) in wanted(&now) {
            let Some(replica) = node.replica(shard.group).filter(|replica| replica.is_serving()) else {
                continue;
            };
            if running.contains_key(&(id, shard)) {
                continue;
            }
            let alive = Arc::new(());
            running.insert((id, shard), Arc::downgrade(&alive));
            node.spawn("delivery", shard::run(feeds.clone(), replica, id, shard, alive));
        }
        let tick = if now.triggers.is_empty() { Duration::MAX } else { TICK };
        let changed = catalog.wait_for(|new| concerns_triggers(new, &now));
        if let Ok(Err(_)) = tokio::time::timeout(tick, changed).await {
            return;
        }
    }
}

/// Whether a trigger has changed, or the table or a partition of one.
fn concerns_triggers(new: &Catalog, old: &Catalog) -> bool {
    let tables = new.tables.changes_since(&old.tables).into_iter().map(|(table, _)| *table);
    let partitions = new.partitions.changes_since(&old.partitions).into_iter().filter_map(|(_, it)| it);
    let changed: BTreeSet<_> = tables.chain(partitions.map(|partition| partition.table)).collect();
    !new.triggers.is_same(&old.triggers) || new.triggers.values().any(|it| changed.contains(&it.table))
}

/// The shards that need delivery, on any node.
fn wanted(catalog: &Catalog) -> impl Iterator<Item = (TriggerId, ShardKey)> + '_ {
    catalog.triggers.values().filter(|trigger| trigger.enabled).flat_map(|trigger| {
        let shards = catalog.tables.get(&trigger.table).map(|table| trigger.readable_shards(table));
        shards.into_iter().flatten().map(|shard| (trigger.id, shard))
    })
}

/// Whether a reader is given its first position, or another one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Placement {
    /// It starts within the retention, like a reader that is not registered.
    New,
    /// It can go back as far as the log does. Otherwise a rewind to the oldest record would skip its own backlog.
    Rewind,
}

/// A trigger to be created.
#[derive(Clone, Debug)]
pub struct TriggerDefinition {
    /// The table that feeds it.
    pub table: TableName,
    /// The one stream that feeds it; absent: the table's current stream and all later ones.
    pub only: Option<StreamArn>,
    /// The address of its function.
    pub target: String,
    /// The function's name, if the client gave a name instead of an address.
    pub function: Option<String>,
    /// How it delivers.
    pub settings: Settings,
    /// Whether it delivers at once.
    pub enabled: bool,
    /// Where it starts.
    pub start: StartingPosition,
    /// Its tags.
    pub tags: BTreeMap<String, String>,
}

impl Feeds {
    /// Returns the trigger with its current progress, as its partitions know it.
    pub(crate) async fn with_progress(&self, trigger: Trigger) -> Trigger {
        self.load_progress(trigger).await.0
    }

    /// Like [`with_progress`](Self::with_progress). Also returns the shards whose partitions did not respond. They keep the
    /// catalog's older progress.
    pub(crate) async fn load_progress(&self, mut trigger: Trigger) -> (Trigger, BTreeSet<ShardKey>) {
        let mut outdated = BTreeSet::new();
        let catalog = self.node.catalog();
        let Some(table) = catalog.tables.get(&trigger.table) else { return (trigger, outdated) };
        let shards: Vec<ShardKey> =
            trigger.streams.shards(table).filter(|shard| !trigger.is_done(*shard)).collect();
        let (id, catalog) = (trigger.id, &catalog);
        let requests = shards.into_iter().map(|shard| async move {
            (shard, self.node.load_trigger_checkpoint(shard.group, trigger_reader(catalog, id, shard)).await)
        });
        for (shard, checkpoint) in futures::future::join_all(requests).await {
            if checkpoint.is_err() {
                outdated.insert(shard);
            }
            let Ok(Some(checkpoint)) = checkpoint else { continue };
            let Some(progress) = decode_position::<ShardProgress>(&checkpoint) else { continue };
            let known = trigger.shards.entry(shard).or_default();
            if progress.epoch >= known.epoch {
                known.update(progress);
            }
        }
        (trigger, outdated)
    }

    /// A trigger with all changes acknowledged before the call, but without its current progress.
    pub(crate) async fn trigger(&self, id: TriggerId) -> Result<Trigger, Error> {
        self.node.catch_up().await?;
        let missing = || Error::NotFound(format!("The resource you requested does not exist: trigger {id}"));
        self.node.catalog().triggers.get(&id).cloned().ok_or_else(missing)
    }

    /// Creates a trigger. Its start is fixed before this returns: the records of all later writes are delivered.
    pub(crate) async fn create_trigger(&self, request: TriggerDefinition) -> Result<Trigger, Error> {
        let TriggerDefinition { table, only, target, function, mut settings, enabled, start, tags } = request;
        check_target(&target)?;
        self.fit_to_format(&mut settings, &target);
        let (streams, table_now, view_type) =
            self.node.look_up(|catalog| find_streams(catalog, &table, only.as_ref())).await?;
        self.check_settings(&settings, Some(view_type))?;
        self.check_destination(&settings, &table, streams.last_ms().is_some())?;
        check_start(start, &settings)?;
        let starts = self.starts(&table_now, streams, start, Placement::New).await?;
        let (id, now_ms) = (random_id(&self.node), self.node.now_ms());
        let new = NewTrigger {
            id,
            table,
            streams,
            target,
            function,
            settings,
            enabled,
            start,
            starts,
            now_ms,
            tags,
        };
        self.change_trigger(TriggerCommand::Create(Box::new(new))).await?;
        self.trigger(id).await
    }

    /// Changes a trigger; what is absent stays the same.
    pub(crate) async fn update_trigger(
        &self,
        id: TriggerId,
        target: Option<(String, Option<String>)>,
        mut settings: Option<SettingsChange>,
        enabled: Option<bool>,
    ) -> Result<Trigger, Error> {
        let trigger = self.trigger(id).await?;
        if let Some((target, _)) = &target {
            check_target(target)?;
        }
        if let Some(settings) = &mut settings {
            self.fit_to_format(
                &mut settings.to,
                target.as_ref().map_or(&trigger.target, |(target, _)| target),
            );
            let catalog = self.node.catalog();
            let table = catalog.tables.get(&trigger.table).ok_or_else(Error::no_table)?;
            let view_type = table.latest_stream().map(|stream| stream.view_type);
            self.check_settings(&settings.to, view_type)?;
            self.check_destination(&settings.to, &table.name, trigger.is_mapping())?;
        }
        let settings = settings.map(Box::new);
        let (tags, now_ms) = (BTreeMap::new(), self.node.now_ms());
        let command = TriggerCommand::Update { id, target, settings, enabled, tags, now_ms };
        self.change_trigger(command).await?;
        self.trigger(id).await
    }

    /// Sets tags of a trigger; `None` removes one.
    pub(crate) async fn tag_trigger(
        &self,
        id: TriggerId,
        tags: BTreeMap<String, Option<String>>,
    ) -> Result<(), Error> {
        let (target, settings, enabled, now_ms) = (None, None, None, self.node.now_ms());
        self.change_trigger(TriggerCommand::Update { id, target, settings, enabled, tags, now_ms }).await
    }

    /// Deletes a trigger. Calls under way are not waited for.
    pub(crate) async fn delete_trigger(&self, id: TriggerId) -> Result<(), Error> {
        let now_ms = Some(self.node.now_ms());
        self.change_trigger(TriggerCommand::Delete { id, now_ms }).await
    }

    /// Moves a trigger to another position in its streams.
    pub(crate) async fn rewind_trigger(
        &self,
        id: TriggerId,
        start: StartingPosition,
    ) -> Result<Trigger, Error> {
        let trigger = self.trigger(id).await?;
        let table = self.node.catalog().tables.get(&trigger.table).cloned().ok_or_else(Error::no_table)?;
        check_start(start, &trigger.settings)?;
        let starts = self.starts(&table, trigger.streams, start, Placement::Rewind).await?;
        self.change_trigger(TriggerCommand::Rewind { id, starts, now_ms: self.node.now_ms() }).await?;
        self.trigger(id).await
    }

    /// Notes that a trigger has lost records.
    pub(crate) async fn note_trigger_loss(&self, id: TriggerId) -> Result<(), Error> {
        self.change_trigger(TriggerCommand::Lost { id, now_ms: self.node.now_ms() }).await
    }

    /// Forgets that a trigger has lost or dropped records.
    pub(crate) async fn dismiss_trigger_loss(&self, id: TriggerId) -> Result<(), Error> {
        self.node.require_format(format::BACKLOGS, "dismissals of losses")?;
        self.change_trigger(TriggerCommand::DismissLoss { id }).await
    }

    /// Has an event source mapping go on with a later stream of its table.
    pub(crate) async fn continue_mapping(&self, id: TriggerId, stream_ms: u64) -> Result<(), Error> {
        self.node.require_format(format::BACKLOGS, "mappings that go on with a new stream")?;
        self.change_trigger(TriggerCommand::Continue { id, stream_ms }).await
    }

    async fn change_trigger(&self, command: TriggerCommand) -> Result<(), Error> {
        match self.node.command(Command::Trigger(command)).await? {
            Outcome::Trigger(_) | Outcome::Done => Ok(()),
            _ => Err(Error::internal("could not change a trigger", &"unexpected outcome")),
        }
    }

    fn fit_to_format(&self, settings: &mut Settings, target: &str) {
        if self.node.catalog().format < format::FUNCTIONS {
            settings.unshare_limit(target);
        }
    }

    fn check_settings(&self, settings: &Settings, view_type: Option<StreamViewType>) -> Result<(), Error> {
        let filter = settings.check()?;
        if settings.drops {
            self.node.require_format(format::BACKLOGS, "triggers that drop their failed records")?;
        }
        if settings.is_pipe {
            self.node.require_format(format::FUNCTIONS, "pipes")?;
        }
        function::client_identity(settings)?;
        view_type.map_or(Ok(()), |view_type| check_filter(&filter, view_type))
    }

    fn check_destination(
        &self,
        settings: &Settings,
        table: &TableName,
        is_mapping: bool,
    ) -> Result<(), Error> {
        match &Trigger::destination_by(settings, table, is_mapping) {
            Some(Destination::Table(to)) if to == table => Err(Error::Invalid(format!(
                "the on-failure destination must not be {table} itself: failed records would be delivered again and again"
            ))),
            // It is created when it is needed.
            Some(Destination::Table(to))
                if *to == Trigger::implied_failure_table(table)
                    && self.node.catalog().table(to).is_none() =>
            {
                Ok(())
            }
            Some(Destination::Table(to)) => failures::check(&self.node.catalog(), to),
            Some(Destination::Url(_)) | None => Ok(()),
        }
    }

    /// Where a trigger or a consumer starts in each existing shard; in later ones, it starts at their beginning. Each start is a
    /// fixed position, so that the reader notices if records are trimmed before it reads them.
    pub(super) async fn starts(
        &self,
        table: &Table,
        streams: Streams,
        start: StartingPosition,
        placement: Placement,
    ) -> Result<BTreeMap<ShardKey, ShardStart>, Error> {
        if matches!(start, StartingPosition::Timestamp(ms) if ms > self.node.now_ms()) {
            return Err(Error::Invalid("the starting time must not lie in the future".to_owned()));
        }
        let is_copied = start == StartingPosition::Snapshot;
        if is_copied {
            copy::check_stream(table, streams)?;
        }
        let locate = |shard: ShardKey| async move {
            let arn = StreamArn { table: table.name.clone(), stream_ms: shard.stream_ms };
            let partition = ShardRef::Partition(shard.group);
            let in_backlog = async |start| self.node.locate_in_backlog(shard, start).await.map(Some);
            let cursor = match start {
                StartingPosition::TrimHorizon if placement == Placement::Rewind => {
                    in_backlog(Start::TrimHorizon).await
                }
                StartingPosition::Timestamp(ms) if placement == Placement::Rewind => {
                    in_backlog(Start::Timestamp(ms)).await
                }
                StartingPosition::TrimHorizon => self
                    .node
                    .locate_on_leader(shard.group, shard.stream_ms, Start::TrimHorizon)
                    .await
                    .map(Some),
                // A snapshot needs all changes from now on: they may concern items that are already copied.
                StartingPosition::Latest | StartingPosition::Snapshot => {
                    self.node.locate(&arn, partition, Start::Latest).await
                }
                StartingPosition::Timestamp(ms) => {
                    self.node.locate(&arn, partition, Start::Timestamp(ms)).await
                }
            };
            match cursor {
                // It is closed and completely trimmed, unless its expired records are kept for other readers.
                Err(Error::Trimmed) => Ok((shard, end_if_held(&self.node, shard).await?)),
                cursor => Ok::<_, Error>((shard, cursor?.map_or(ShardStart::Horizon, ShardStart::At))),
            }
        };
        let lookups: Vec<_> = streams.shards(table).map(locate).collect();
        let mut starts = stream::iter(lookups).buffer_unordered(LOOKUPS_MAX).try_collect().await?;
        table.continue_starts(&mut starts);
        if is_copied {
            copy::add_copies(table, &mut starts, self.node.random());
        }
        Ok(starts)
    }
}

impl Feeds {
    /// Calls a trigger's function once without records; the result is not stored. Returns the error; `None`: it
    /// accepted the call.
    pub(crate) async fn test_trigger(&self, id: TriggerId) -> Result<Option<String>, Error> {
        let mut trigger = self.trigger(id).await?;
        // A call in a turn is not cut short: the function would go on with it during the next turn.
        if trigger.settings.calls_max(&trigger.target).is_none() {
            trigger.settings.timeout_ms = trigger.settings.timeout_ms.min(TEST_TIMEOUT_MS);
        }
        let shard = ShardId { created_ms: trigger.streams.first_ms(), group: GroupId::CATALOG };
        let call = self.call_once(&trigger, Some(shard), Vec::new());
        let Ok(verdict) = tokio::time::timeout(Duration::from_millis(TEST_TIMEOUT_MS), call).await else {
            return Ok(Some(format!("the function did not answer within {TEST_TIMEOUT_MS} ms")));
        };
        Ok(match verdict {
            Verdict::Delivered { .. } => None,
            Verdict::FailedFrom { number, .. } => Some(format!("the function reports a failure at {number}")),
            Verdict::Failed(failure) | Verdict::Busy(failure) => Some(failure.error),
        })
    }

    /// Calls a trigger's function once, outside its deliveries.
    async fn call_once(
        &self,
        trigger: &Trigger,
        shard: Option<ShardId>,
        records: Vec<LaneRecord>,
    ) -> Verdict {
        let catalog = self.node.catalog();
        let (Some(shard), Some(table)) = (shard, catalog.tables.get(&trigger.table)) else {
            return Verdict::Failed(CallFailure::new(
                "the shard id of these records is invalid, or the table was deleted",
            ));
        };
        // No retries are counted here, so there is no need to find out whether the function is down.
        let settings = Settings { tumbling_ms: 0, outage_ms: Some(0), ..trigger.settings.clone() };
        let progress = trigger.shards.get(&shard.into());
        let rewinds = progress.map_or(0, ShardProgress::rewinds);
        let trigger = Trigger { settings, ..trigger.clone() };
        let caller = match Caller::new(self.node.http(), &trigger, table, shard, rewinds) {
            Ok(caller) => caller,
            Err(error) => return Verdict::Failed(CallFailure::new(error.to_string())),
        };
        let turn = turn::acquire(self, caller.limit()).await;
        Arc::new(caller).call(&self.node, Batch { records, calls: 0, window: None }, turn).await
    }
}

/// Where a reader starts in a shard whose records are all past their retention.
async fn end_if_held(node: &Node, shard: ShardKey) -> Result<ShardStart, Error> {
    match node.locate_in_backlog(shard, Start::Latest).await {
        Ok(end) => Ok(ShardStart::At(end)),
        Err(Error::Trimmed) => Ok(ShardStart::Horizon),
        Err(error) => Err(error),
    }
}

fn random_id(node: &Node) -> TriggerId {
    TriggerId::random(u128::from(node.random()) << 64 | u128::from(node.random()))
}

/// The streams that feed a trigger or a consumer, their table, and the view type of the first stream.
pub(super) fn find_streams(
    catalog: &Catalog,
    name: &TableName,
    only: Option<&StreamArn>,
) -> Result<(Streams, Table, StreamViewType), Error> {
    if let Some(arn) = only {
        let mut tables = catalog.tables.values().filter(|table| table.name == arn.table);
        let found = tables.find_map(|table| Some((table, table.stream(arn.stream_ms)?)));
        let missing = || Error::NotFound(format!("Requested resource not found: Stream: {arn} not found"));
        let (table, stream) = found.ok_or_else(missing)?;
        return Ok((Streams::Only(arn.stream_ms), table.clone(), stream.view_type));
    }
    let table = catalog.table(name).ok_or_else(Error::no_table)?;
    let Some(stream) = table.latest_stream().filter(|stream| stream.ended_ms.is_none()) else {
        let why = format!("Table {name} has no stream: turn it on before a trigger or a consumer can use it");
        return Err(Error::Invalid(why));
    };
    Ok((Streams::Since(stream.stream_ms), table.clone(), stream.view_type))
}

fn check_start(start: StartingPosition, settings: &Settings) -> Result<(), Error> {
    if start == StartingPosition::Snapshot && settings.tumbling_ms > 0 {
        let why =
            "a trigger with a tumbling window cannot start from a snapshot: copied items belong to no window";
        return Err(Error::Invalid(why.to_owned()));
    }
    Ok(())
}

/// Checks that a stream shows the images that a filter compares.
pub(crate) fn check_filter(filter: &Filter, view_type: StreamViewType) -> Result<(), Error> {
    if filter.needs_both_images() && view_type != StreamViewType::NewAndOldImages {
        let why =
            "a filter that asks what has \"changed\" needs a stream with the view type NEW_AND_OLD_IMAGES";
        return Err(Error::Invalid(why.to_owned()));
    }
    Ok(())
}
