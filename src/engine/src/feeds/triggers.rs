//! Triggers: creating and changing them, and starting the delivery of the shards whose partitions are led here.

pub(super) mod events;
pub(super) mod failures;
pub(super) mod function;
pub(super) mod shard;
pub(super) mod turn;

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};

use watertable_core::{
    catalog::{
        Catalog, Command, NewTrigger, Outcome, SettingsChange, ShardKey, ShardProgress, ShardStart,
        StartAsked, Streams, Table, Trigger, TriggerCommand,
    },
    delivery::{Batch, Concurrency, Destination, Failure, Parcel, Settings, Verdict, check_target},
    model::{
        StreamViewType, TableName, format,
        id::{GroupId, TriggerId},
    },
    stream::{ShardId, Start, StreamArn},
};

use self::{failures::Failed, function::Caller};
use super::{
    Error, Feeds,
    progress::{place_of, trigger_in},
};

/// How often to look for deliveries that have ended and must start again, while there are triggers.
const TICK: Duration = Duration::from_millis(250);
/// How long a function may take in a test call, ms: less than clients wait for the answer, which is 5 s by default.
const TEST_TIMEOUT_MS: u64 = 4000;

/// Starts the deliveries of the shards led here, until the node stops.
pub(super) async fn run(node: Feeds) {
    let mut catalog = node.catalog_changes();
    let mut running: BTreeMap<(TriggerId, ShardKey), Weak<()>> = BTreeMap::new();
    loop {
        let now = catalog.borrow_and_update().clone();
        running.retain(|_, here| here.strong_count() > 0);
        for (id, shard) in wanted(&now) {
            let Some(replica) = node.replica(shard.1).filter(|replica| replica.serves()) else { continue };
            if running.contains_key(&(id, shard)) {
                continue;
            }
            let here = Arc::new(());
            running.insert((id, shard), Arc::downgrade(&here));
            node.spawn("delivery", shard::run(node.clone(), replica, id, shard, here));
        }
        let changed = catalog.changed();
        let told = if now.triggers.is_empty() {
            changed.await
        } else {
            match tokio::time::timeout(TICK, changed).await {
                Ok(told) => told,
                Err(_) => continue,
            }
        };
        if told.is_err() {
            return;
        }
    }
}

/// The shards that need delivery, on any node.
fn wanted(catalog: &Catalog) -> impl Iterator<Item = (TriggerId, ShardKey)> + '_ {
    let enabled = catalog.triggers.values().filter(|trigger| trigger.enabled);
    enabled.flat_map(|trigger| {
        let table = catalog.tables.get(&trigger.table);
        let shards = table.into_iter().flat_map(move |table| {
            let shards = trigger.shards(table);
            shards.filter(move |shard| !trigger.is_done(*shard) && trigger.may_begin(table, *shard))
        });
        shards.map(|shard| (trigger.id, shard))
    })
}

/// A trigger to be created.
#[derive(Clone, Debug)]
pub struct StartTrigger {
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
    pub start: StartAsked,
    /// Its tags.
    pub tags: BTreeMap<String, String>,
}

impl Feeds {
    /// The age of each trigger's oldest record read but not delivered, in the shards delivered by this node: Prometheus
    /// labels and milliseconds.
    pub(super) fn trigger_lags(&self) -> Vec<(String, u64)> {
        let (catalog, now_ms) = (self.catalog(), self.now_ms());
        let mut lags: BTreeMap<TriggerId, u64> = BTreeMap::new();
        for ((id, _), oldest_ms) in self.own.progress.oldest_ms() {
            let lag = lags.entry(id).or_default();
            *lag = oldest_ms.map_or(0, |ms| now_ms.saturating_sub(ms)).max(*lag);
        }
        let named = |(id, lag): (TriggerId, u64)| {
            let table = catalog.tables.get(&catalog.triggers.get(&id)?.table)?.label(self.is_encrypted());
            Some((format!("{{trigger=\"{id}\",table=\"{table}\"}}"), lag))
        };
        lags.into_iter().filter_map(named).collect()
    }

    /// Returns the trigger with its current progress, as its partitions know it.
    pub async fn with_progress(&self, mut trigger: Trigger) -> Trigger {
        let catalog = self.catalog();
        let shards: Vec<ShardKey> = match catalog.tables.get(&trigger.table) {
            Some(table) if self.keeps_in_logs() => {
                trigger.shards(table).filter(|shard| !trigger.is_done(*shard)).collect()
            }
            Some(_) | None => return trigger,
        };
        let id = trigger.id;
        let asked = shards
            .into_iter()
            .map(|shard| async move { (shard, self.progress_of(shard.1, trigger_in(id, shard.0)).await) });
        for (shard, kept) in futures::future::join_all(asked).await {
            let Ok(Some(kept)) = kept else { continue };
            let Some(progress) = place_of::<ShardProgress>(&kept) else { continue };
            let known = trigger.shards.entry(shard).or_default();
            if progress.epoch >= known.epoch {
                // A delivery does not know of redriven records; the catalog does.
                let delivered_ms = known.delivered_ms.max(progress.delivered_ms);
                *known = ShardProgress { delivered_ms, ..progress };
            }
        }
        trigger
    }

    /// A trigger with all changes acknowledged before the call, but without its current progress.
    pub async fn trigger(&self, id: TriggerId) -> Result<Trigger, Error> {
        self.catch_up().await?;
        let missing = || Error::NotFound(format!("The resource you requested does not exist: trigger {id}"));
        self.catalog().triggers.get(&id).cloned().ok_or_else(missing)
    }

    /// Creates a trigger. Its start is fixed before this returns: the records of all later writes are delivered.
    pub async fn create_trigger(&self, asked: StartTrigger) -> Result<Trigger, Error> {
        let StartTrigger { table, only, target, function, settings, enabled, start, tags } = asked;
        check_target(&target)?;
        let (streams, table_now, view_type) = self.streams_for(&table, only.as_ref()).await?;
        self.check_settings(&settings, &table, view_type)?;
        let starts = self.starts(&table_now, streams, start).await?;
        let random = u128::from(self.random()) << 64 | u128::from(self.random());
        let (id, now_ms) = (TriggerId::random(random), self.now_ms());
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
    pub async fn update_trigger(
        &self,
        id: TriggerId,
        target: Option<(String, Option<String>)>,
        settings: Option<SettingsChange>,
        enabled: Option<bool>,
    ) -> Result<Trigger, Error> {
        let trigger = self.trigger(id).await?;
        if let Some((target, _)) = &target {
            check_target(target)?;
        }
        if let Some(settings) = &settings {
            let catalog = self.catalog();
            let table = catalog.tables.get(&trigger.table).ok_or_else(Error::no_table)?;
            let view_type = table.latest_stream().map(|stream| stream.view_type);
            self.check_settings(&settings.to, &table.name, view_type)?;
        }
        let settings = settings.map(Box::new);
        let (tags, now_ms) = (BTreeMap::new(), self.now_ms());
        let command = TriggerCommand::Update { id, target, settings, enabled, tags, now_ms };
        self.change_trigger(command).await?;
        self.trigger(id).await
    }

    /// Sets tags of a trigger; `None` removes one.
    pub async fn tag_trigger(
        &self,
        id: TriggerId,
        tags: BTreeMap<String, Option<String>>,
    ) -> Result<(), Error> {
        let (target, settings, enabled, now_ms) = (None, None, None, self.now_ms());
        self.change_trigger(TriggerCommand::Update { id, target, settings, enabled, tags, now_ms }).await
    }

    /// Deletes a trigger. Calls under way are not waited for.
    pub async fn delete_trigger(&self, id: TriggerId) -> Result<(), Error> {
        self.change_trigger(TriggerCommand::Delete { id }).await
    }

    /// Moves a trigger to another place in its streams.
    pub async fn rewind_trigger(&self, id: TriggerId, start: StartAsked) -> Result<Trigger, Error> {
        let trigger = self.trigger(id).await?;
        let table = self.catalog().tables.get(&trigger.table).cloned().ok_or_else(Error::no_table)?;
        let starts = self.starts(&table, trigger.streams, start).await?;
        self.change_trigger(TriggerCommand::Rewind { id, starts, now_ms: self.now_ms() }).await?;
        self.trigger(id).await
    }

    async fn change_trigger(&self, command: TriggerCommand) -> Result<(), Error> {
        match self.command(Command::Trigger(command)).await? {
            Outcome::Trigger(_) | Outcome::Done => Ok(()),
            _ => Err(Error::Internal),
        }
    }

    /// The streams that feed a trigger or a consumer, their table, and the view type of the first stream.
    pub(super) async fn streams_for(
        &self,
        name: &TableName,
        only: Option<&StreamArn>,
    ) -> Result<(Streams, Table, Option<StreamViewType>), Error> {
        self.look_up(|catalog| match only {
            Some(arn) => {
                let mut of = catalog.tables.values().filter(|table| table.name == arn.table);
                let found = of.find_map(|table| Some((table, table.stream(arn.stream_ms)?)));
                let missing =
                    || Error::NotFound(format!("Requested resource not found: Stream: {arn} not found"));
                let (table, stream) = found.ok_or_else(missing)?;
                Ok((Streams::Only(arn.stream_ms), table.clone(), Some(stream.view_type)))
            }
            None => {
                let table = catalog.table(name).ok_or_else(Error::no_table)?;
                let stream = table.latest_stream().filter(|stream| stream.ended_ms.is_none());
                let stream = stream.ok_or_else(|| {
                    Error::Invalid(format!(
                        "Table {name} has no stream: turn it on before a trigger or a consumer can use it"
                    ))
                })?;
                Ok((Streams::Since(stream.stream_ms), table.clone(), Some(stream.view_type)))
            }
        })
        .await
    }

    fn check_settings(
        &self,
        settings: &Settings,
        table: &TableName,
        view_type: Option<StreamViewType>,
    ) -> Result<(), Error> {
        let filter = settings.check()?;
        if settings.concurrency != Concurrency::ByTarget {
            self.require_format(format::TURNS, "limits of calls at once")?;
        }
        if filter.needs_both_images() && view_type.is_some_and(|it| it != StreamViewType::NewAndOldImages) {
            let why = "a filter that asks what has \"changed\" needs a stream with the view type NEW_AND_OLD_IMAGES";
            return Err(Error::Invalid(why.to_owned()));
        }
        match &settings.on_failure {
            Some(Destination::Table(to)) if to == table => Err(Error::Invalid(format!(
                "the on-failure destination must not be {table} itself: failed records would be delivered again and again"
            ))),
            Some(Destination::Table(to)) => failures::check(&self.catalog(), to),
            Some(Destination::Url(_)) | None => Ok(()),
        }
    }

    /// Where a trigger or a consumer starts in each existing shard. Shards that are not in the map start at their
    /// beginning.
    pub(super) async fn starts(
        &self,
        table: &Table,
        streams: Streams,
        start: StartAsked,
    ) -> Result<BTreeMap<ShardKey, ShardStart>, Error> {
        let start = match start {
            StartAsked::TrimHorizon => return Ok(BTreeMap::new()),
            StartAsked::Latest => Start::Latest,
            StartAsked::Timestamp(ms) if ms > self.now_ms() => {
                return Err(Error::Invalid("the starting time must not lie in the future".to_owned()));
            }
            StartAsked::Timestamp(ms) => Start::Timestamp(ms),
        };
        let mut starts = BTreeMap::new();
        for stream in table.streams.iter().filter(|stream| streams.contains(stream.stream_ms)) {
            let arn = StreamArn { table: table.name.clone(), stream_ms: stream.stream_ms };
            for group in stream.shards.keys() {
                let shard = ShardId { created_ms: stream.stream_ms, group: *group };
                let cursor = match self.locate(&arn, shard, start).await {
                    Ok(cursor) => cursor,
                    Err(Error::Trimmed) => None, // closed and completely trimmed
                    Err(error) => return Err(error),
                };
                let place = cursor.map_or(ShardStart::Horizon, ShardStart::At);
                starts.insert((stream.stream_ms, *group), place);
            }
        }
        Ok(starts)
    }
}

/// The result of delivering given-up records again.
#[derive(Clone, Debug, Default)]
pub struct Redriven {
    /// How many were delivered; they are deleted from the failure table.
    pub delivered: usize,
    /// How many failed again; they stay in the table.
    pub failed: usize,
    /// The id of the last record tried; present if there are more after it.
    pub last: Option<String>,
    /// The first error.
    pub error: Option<String>,
}

impl Feeds {
    /// Lists a trigger's records in its failure table after an id, oldest first, and says whether there are more.
    pub async fn failures(
        &self,
        id: TriggerId,
        behind: Option<&str>,
        limit: usize,
    ) -> Result<(Vec<Failed>, bool), Error> {
        let trigger = self.trigger(id).await?;
        failures::list(self, failures_table(&trigger)?, id, behind, limit).await
    }

    /// Calls a trigger's function again with given-up records, and deletes those that it accepts from the failure
    /// table.
    pub async fn redrive_trigger(
        &self,
        id: TriggerId,
        behind: Option<&str>,
        limit: usize,
    ) -> Result<Redriven, Error> {
        let trigger = self.trigger(id).await?;
        let table = failures_table(&trigger)?;
        let (failed, more) = failures::list(self, table, id, behind, limit).await?;
        let mut redriven = Redriven::default();
        if more {
            redriven.last = failed.last().map(|last| last.failure_id.clone());
        }
        let mut rest = failed.as_slice();
        while let Some(first) = rest.first() {
            let size = rest.iter().take(trigger.settings.batch_size as usize);
            let (batch, behind) =
                rest.split_at(size.take_while(|other| other.shard_id == first.shard_id).count());
            rest = behind;
            let shard = ShardId::parse(&first.shard_id);
            let taken = match self.call_once(&trigger, shard, batch).await {
                Verdict::Delivered { .. } => batch,
                Verdict::FailedFrom { number, .. } => {
                    redriven
                        .error
                        .get_or_insert_with(|| format!("the function reports a failure at {number}"));
                    let before = batch.iter().take_while(|failed| failed.number < Some(number)).count();
                    batch.split_at(before).0
                }
                Verdict::Failed(failure) | Verdict::Busy(failure) => {
                    redriven.error.get_or_insert(failure.error);
                    &[]
                }
            };
            failures::forget(self, table, id, taken).await?;
            redriven.delivered += taken.len();
            redriven.failed += batch.len() - taken.len();
        }
        if redriven.delivered > 0 && redriven.failed == 0 {
            let shards = self.with_progress(trigger).await.shards;
            // The clock of the node that gave them up may be ahead.
            let troubles = shards.values().filter_map(|shard| Some(shard.trouble.as_ref()?.at_ms + 1));
            let now_ms = troubles.max().max(Some(self.now_ms())).unwrap_or_default();
            let told = self.change_trigger(TriggerCommand::Redriven { id, now_ms }).await;
            if let Err(error) = told {
                tracing::debug!(%error, trigger = %id, "could not clear the trigger's last error");
            }
        }
        Ok(redriven)
    }

    /// Calls a trigger's function once without records; the result is not stored. Returns the error; `None`: it
    /// accepted the call.
    pub async fn test_trigger(&self, id: TriggerId) -> Result<Option<String>, Error> {
        let mut trigger = self.trigger(id).await?;
        // A call in a turn is not cut short: the function would go on with it during the next turn.
        if trigger.settings.calls_max(&trigger.target).is_none() {
            trigger.settings.timeout_ms = trigger.settings.timeout_ms.min(TEST_TIMEOUT_MS);
        }
        let shard = ShardId { created_ms: trigger.streams.first_ms(), group: GroupId::CATALOG };
        let call = self.call_once(&trigger, Some(shard), &[]);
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
    async fn call_once(&self, trigger: &Trigger, shard: Option<ShardId>, batch: &[Failed]) -> Verdict {
        let table = self.catalog().tables.get(&trigger.table).map(|table| table.name.clone());
        let (Some(shard), Some(table)) = (shard, table) else {
            return Verdict::Failed(Failure::new(
                "the shard id of these records is invalid, or the table was deleted",
            ));
        };
        let stream = StreamArn { table, stream_ms: shard.created_ms };
        let settings = Settings { tumbling_ms: 0, ..trigger.settings.clone() };
        let progress = trigger.shards.get(&(shard.created_ms, shard.group));
        let caller = Caller::new(trigger.id, trigger.target.clone(), settings, shard, stream);
        let caller = caller.after(progress.map_or(0, ShardProgress::rewinds));
        let parcel = |failed: &Failed| {
            Some(Parcel { number: failed.number?, created_ms: 0, event: failed.record.clone().into() })
        };
        let parcels = batch.iter().filter_map(parcel).collect();
        let turn = turn::take(self, caller.limit()).await;
        Arc::new(caller).call(self, Batch { parcels, calls: 0, window: None }, turn).await
    }
}

/// The failure table of a trigger. Errors: it has none.
fn failures_table(trigger: &Trigger) -> Result<&TableName, Error> {
    match &trigger.settings.on_failure {
        Some(Destination::Table(table)) => Ok(table),
        Some(Destination::Url(_)) | None => Err(Error::Invalid(
            "this trigger does not store failed records: its on-failure destination is not a table"
                .to_owned(),
        )),
    }
}
