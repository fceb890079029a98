//! Triggers: their settings, their progress, and which node delivers for them.
//!
//! A partition's leader delivers its shards and keeps the progress in its log (`partition::Checkpoints`). It claims
//! shards that the catalog does not know yet; before format 3 (`format::PROGRESS`) it claimed every shard it took
//! over. Claims and rewinds raise a shard's epoch, and reports of older epochs are ignored: only one node at a time
//! can move the progress.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};

use super::{Catalog, Outcome, Refusal, ShardKey, Streams, TAGS_MAX, Table, archive::DeletedReader};
use crate::delivery::{CopyProgress, Destination, InvokeProtocol, LaneProgress, Settings, shown_address};
use crate::model::{
    TableName, format,
    id::{DueTicket, NodeId, TableId, TriggerId},
    limits::TABLE_NAME_LEN_MAX,
};
use crate::stream::Cursor;

/// Most triggers of one table. Our limit: each reads the table's streams by itself.
pub(crate) const TRIGGERS_PER_TABLE_MAX: usize = 20;

/// For how long after its last failure a function counts as failing, if no record waits for it.
const RECENT_FAILURE_MS: u64 = 120_000;

/// How many dropped batches are remembered, so that none is counted twice.
const DROPPED_BATCHES_MAX: usize = 64;

/// What follows the name of a table in the name of its triggers' implied failure table.
pub const FAILURE_TABLE_SUFFIX: &str = "-trigger-failures";

/// The tag that holds the name of a trigger, as is the custom at AWS.
pub const NAME_TAG: &str = "Name";

/// A trigger: a function that is fed by the streams of a table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trigger {
    /// Its id.
    pub id: TriggerId,
    /// Its table.
    pub table: TableId,
    /// The streams it reads.
    pub streams: Streams,
    /// The address of its function.
    pub target: String,
    /// The name of its function, with its version or alias, if it was given by name. Since format 8 also an ARN.
    pub function: Option<String>,
    /// How it delivers.
    pub settings: Settings,
    /// Whether it delivers.
    pub enabled: bool,
    /// The requested start; shown to users, not used.
    pub start: StartingPosition,
    /// When it was created, ms since 1970.
    pub created_ms: u64,
    /// When it was changed last, ms since 1970.
    pub updated_ms: u64,
    /// How often it was changed.
    pub revision: u64,
    /// Where it was started in each shard that it has begun, and which shards are done. The progress in between is in
    /// the log of the shard's partition (`partition::Checkpoints`). A shard that is missing here starts at its
    /// beginning; before format 12, at its trim horizon.
    pub shards: BTreeMap<ShardKey, ShardProgress>,
    /// Its tags.
    #[serde(default)]
    pub tags: BTreeMap<String, String>,
    /// When it last went past records that were gone, ms since 1970. It stays until the user dismisses it. Since format 12.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_ms: Option<u64>,
    /// The records that it has discarded without a destination, until the user dismisses them. Since format 18.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dropped: Option<Dropped>,
    /// When its table lost changes that the function may have got, ms since 1970, until the user dismisses that. Since format 18.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovered_ms: Option<u64>,
    /// Whether it is from an archive that has left out its secrets, and has got none since. Since format 18.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_secrets: bool,
    /// If it was restored: its ticket for the changes that were still due. Since format 17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due: Option<DueTicket>,
    /// The ids that it had before restores gave it new ones. Its failure table may have records under them. Since format 17.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_ids: Vec<TriggerId>,
}

/// Records that a trigger has discarded, and that are kept nowhere.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Dropped {
    /// How many.
    pub records: u64,
    /// When the last one was discarded, ms since 1970.
    pub at_ms: u64,
    /// The ids of the last batches that were counted. A retry or a failover reports a batch again.
    batches: VecDeque<u64>,
}

impl Dropped {
    fn add(&mut self, batch: u64, records: u64, now_ms: u64) {
        if self.batches.contains(&batch) {
            return;
        }
        self.records += records;
        self.at_ms = self.at_ms.max(now_ms);
        self.batches.push_back(batch);
        if self.batches.len() > DROPPED_BATCHES_MAX {
            self.batches.pop_front();
        }
    }
}

/// The requested start of a trigger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StartingPosition {
    /// With the oldest records.
    TrimHorizon,
    /// With the changes after its creation.
    Latest,
    /// At a time, ms since 1970.
    Timestamp(u64),
    /// With a copy of the table, followed by the changes after it. Since format 17.
    Snapshot,
}

/// A trigger's progress in a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardProgress {
    /// Rises with every claim and every rewind. Its upper half counts the rewinds, since format 6.
    pub epoch: u64,
    /// The node that claimed it last.
    pub node: Option<NodeId>,
    /// The progress of its lanes. A single one stands for all if the settings ask for another number.
    pub lanes: Vec<LaneProgress>,
    /// Whether the shard is closed, and all its records are delivered or given up.
    pub is_done: bool,
    /// The time of the oldest record that is read and not delivered, ms since 1970.
    pub oldest_ms: Option<u64>,
    /// When a batch was last delivered, ms since 1970; also one of records that had been given up before.
    pub delivered_ms: Option<u64>,
    /// The last problem.
    pub trouble: Option<Trouble>,
    /// The copy of the partition's items, until it is complete. If the shard is done before, the next shards continue the copy.
    /// Since format 17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<CopyProgress>,
    /// How many items were copied in this shard, if it began with a copy. Since format 17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copied_items: Option<u64>,
}

/// A problem of a trigger.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trouble {
    /// How many failures of the present batch count against the retry limit.
    pub attempts: u32,
    /// Whether a batch was delivered since. Giving up records does not count: Lambda's last result stays a problem
    /// then, too.
    pub is_over: bool,
    /// A description for people.
    pub error: String,
    /// When it occurred, ms since 1970.
    pub at_ms: u64,
    /// Since when there have been problems without a delivery between them, ms since 1970; absent: since `at_ms`. Since format 17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_ms: Option<u64>,
}

impl Trouble {
    /// A problem other than a failed call.
    pub fn new(error: String, at_ms: u64) -> Self {
        Self { attempts: 0, is_over: false, error, at_ms, since_ms: None }
    }

    /// This problem as the next one after `last`.
    pub fn following(self, last: Option<&Self>) -> Self {
        let since_ms = last.filter(|last| !last.is_over).map(|last| last.since_ms.unwrap_or(last.at_ms));
        Self { since_ms, ..self }
    }
}

/// New settings, with those they were made from, so that concurrent changes do not undo each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsChange {
    /// The settings that the trigger must have now.
    pub from: Settings,
    /// The new settings.
    pub to: Settings,
}

/// A command about triggers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TriggerCommand {
    /// Creates a trigger.
    Create(Box<NewTrigger>),
    /// Changes a trigger; what is absent stays.
    Update {
        /// The trigger.
        id: TriggerId,
        /// The address of its function, and the function's name if it was given by name.
        target: Option<(String, Option<String>)>,
        /// How it delivers.
        settings: Option<Box<SettingsChange>>,
        /// Whether it delivers.
        enabled: Option<bool>,
        /// Now, ms since 1970.
        now_ms: u64,
        /// Tags to set, or to remove (`None`). A command with tags changes nothing else.
        #[serde(default)]
        tags: BTreeMap<String, Option<String>>,
    },
    /// Deletes a trigger.
    Delete {
        /// The trigger.
        id: TriggerId,
        /// Now, ms since 1970; absent before format 17.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        now_ms: Option<u64>,
    },
    /// Moves a trigger to other positions in its shards. Shards that it has begun and that are not named start at
    /// their trim horizons.
    Rewind {
        /// The trigger.
        id: TriggerId,
        /// The new starts.
        starts: BTreeMap<ShardKey, ShardStart>,
        /// Now, ms since 1970.
        now_ms: u64,
    },
    /// A node claims a shard in order to deliver it.
    Claim {
        /// The trigger.
        id: TriggerId,
        /// The shard.
        shard: ShardKey,
        /// The node.
        node: NodeId,
    },
    /// Stores the progress of deliveries.
    Progress(Vec<ProgressReport>),
    /// Finishes a closed shard in which a paused trigger has nothing left to deliver. Since format 12.
    Finish {
        /// The trigger.
        id: TriggerId,
        /// The shard.
        shard: ShardKey,
        /// The trigger's revision when that was found.
        revision: u64,
        /// Its progress in the shard then.
        progress: Box<ShardProgress>,
    },
    /// A delivery is about to go past records that are trimmed. Since format 12.
    Lost {
        /// The trigger.
        id: TriggerId,
        /// Now, ms since 1970.
        now_ms: u64,
    },
    /// The function has accepted records that had been given up.
    Redriven {
        /// The trigger.
        id: TriggerId,
        /// Now, ms since 1970.
        now_ms: u64,
    },
    /// A delivery is about to discard records that no destination keeps. Since format 18, like the following.
    Dropped {
        /// The trigger.
        id: TriggerId,
        /// Identifies the records, also on another node.
        batch: u64,
        /// How many they are.
        records: u64,
        /// Now, ms since 1970.
        now_ms: u64,
    },
    /// The user has seen the trigger's losses.
    DismissLoss {
        /// The trigger.
        id: TriggerId,
    },
    /// The trigger's [implied failure table](Trigger::destination) now exists, and becomes its setting. Its deliveries use that
    /// table already, so they go on.
    AdoptFailureTable {
        /// The trigger.
        id: TriggerId,
    },
    /// An event source mapping goes on with a later stream of its table, once it has finished the earlier ones.
    Continue {
        /// The trigger.
        id: TriggerId,
        /// The later stream.
        stream_ms: u64,
    },
}

/// A trigger to create.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewTrigger {
    /// Its id, random.
    pub id: TriggerId,
    /// Its table.
    pub table: TableName,
    /// The streams it reads.
    pub streams: Streams,
    /// The address of its function.
    pub target: String,
    /// The name of its function, if it was given by name.
    pub function: Option<String>,
    /// How it delivers.
    pub settings: Settings,
    /// Whether it is enabled.
    pub enabled: bool,
    /// The requested start.
    pub start: StartingPosition,
    /// That start as a position in each existing shard.
    pub starts: BTreeMap<ShardKey, ShardStart>,
    /// Now, ms since 1970.
    pub now_ms: u64,
    /// Its tags.
    #[serde(default)]
    pub tags: BTreeMap<String, String>,
}

/// Where a trigger starts in a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShardStart {
    /// At the trim horizon.
    Horizon,
    /// At a position of the log.
    At(Cursor),
    /// With a copy of the partition's items. Since format 17.
    Copy {
        /// The end of the log when the copy was requested.
        from: Option<Cursor>,
        /// See [`CopyProgress::salt`].
        salt: u64,
    },
}

/// A trigger's progress in a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgressReport {
    /// The trigger.
    pub id: TriggerId,
    /// The shard.
    pub shard: ShardKey,
    /// The progress, with its epoch.
    pub progress: ShardProgress,
}

/// What a node needs to deliver a shard that it has claimed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// How the trigger delivers.
    pub settings: Settings,
    /// The address of its function.
    pub target: String,
    /// Its revision.
    pub revision: u64,
    /// The progress to continue from.
    pub progress: ShardProgress,
}

impl Trigger {
    /// What a node needs to deliver a shard; `None` if the shard is not listed yet.
    pub fn claim(&self, shard: ShardKey) -> Option<Claim> {
        let (settings, target) = (self.settings.clone(), self.target.clone());
        Some(Claim { settings, target, revision: self.revision, progress: self.shards.get(&shard)?.clone() })
    }

    /// Its name, if it has one.
    pub fn name(&self) -> Option<&str> {
        self.tags.get(NAME_TAG).map(String::as_str)
    }

    /// What messages call it.
    pub fn name_or_id(&self) -> String {
        self.name().map_or_else(|| self.id.to_string(), str::to_owned)
    }

    /// Whether it is an event source mapping of Lambda's API. Such a trigger is bound to its stream, and has Lambda's rules for
    /// failures.
    pub fn is_mapping(&self) -> bool {
        self.streams.last_ms().is_some()
    }

    /// Whether the rules for webhooks hold for it.
    pub fn is_webhook(&self) -> bool {
        !self.is_mapping() && InvokeProtocol::of(&self.target) == InvokeProtocol::Webhook
    }

    /// Where its discarded records go; `None`: they are dropped. `table`: the name of its table.
    ///
    /// A limit on retries or age implies a failure table, because nobody sets such a limit in order to lose records.
    pub fn destination(&self, table: &TableName) -> Option<Destination> {
        Self::destination_by(&self.settings, table, self.is_mapping())
    }

    /// The [destination](Self::destination) of a trigger with these settings.
    pub fn destination_by(settings: &Settings, table: &TableName, is_mapping: bool) -> Option<Destination> {
        let is_implied = settings.has_limit() && !settings.drops && !is_mapping;
        let implied = || is_implied.then(|| Destination::Table(Self::implied_failure_table(table)));
        settings.on_failure.clone().or_else(implied)
    }

    /// The failure table of those triggers of a table that name none.
    pub fn implied_failure_table(table: &TableName) -> TableName {
        let name = table.as_str();
        let stem = &name[..name.len().min(TABLE_NAME_LEN_MAX - FAILURE_TABLE_SUFFIX.len())];
        TableName::parse(&format!("{stem}{FAILURE_TABLE_SUFFIX}"))
            .expect("a name stays valid with this suffix")
    }

    /// Whether it has lost or dropped records, and the user has not dismissed that.
    pub fn has_loss(&self) -> bool {
        self.lost_ms.is_some() || self.dropped.is_some() || self.recovered_ms.is_some()
    }

    /// The shards to deliver now.
    pub fn readable_shards(&self, table: &Table) -> Vec<ShardKey> {
        self.streams.readable(table, |shard| self.is_done(shard))
    }

    /// Whether a shard is closed, and all its records are delivered or given up.
    pub fn is_done(&self, shard: ShardKey) -> bool {
        self.shards.get(&shard).is_some_and(|progress| progress.is_done)
    }

    /// Its progress in a shard, which it need not have begun.
    pub fn progress_in(&self, table: &Table, shard: ShardKey) -> ShardProgress {
        self.shards.get(&shard).cloned().unwrap_or_else(|| {
            let known = table.stream(shard.stream_ms).and_then(|stream| stream.shards.get(&shard.group));
            let start =
                known.map_or(ShardStart::Horizon, |known| ShardStart::At(Cursor::after_entry(known.opened)));
            let before = table.state_before(shard, &self.shards).filter(|before| before.is_done);
            ShardProgress::starting(start).with_copy(before.and_then(|before| before.copy.clone()))
        })
    }

    /// Whether a copy is not complete, by the progress in `shards`.
    pub fn has_items_to_copy(&self) -> bool {
        self.shards.values().any(|progress| progress.copy.is_some())
    }

    /// Lists the shards that are to continue a copy, before the shard that tells them so is forgotten.
    pub(super) fn hand_over_copies(&mut self, table: &Table) {
        for (shard, progress) in &mut self.shards {
            // The shard has expired before its copy was complete.
            progress.is_done |= progress.copy.is_some() && table.stream(shard.stream_ms).is_none();
        }
        if !self.shards.values().any(|progress| progress.is_done && progress.copy.is_some()) {
            return;
        }
        for shard in self.readable_shards(table) {
            let progress = self.progress_in(table, shard);
            if progress.copy.is_some() {
                self.shards.insert(shard, progress);
            }
        }
    }

    /// When a batch was last delivered, ms since 1970.
    pub fn delivered_ms(&self) -> Option<u64> {
        self.shards.values().filter_map(|shard| shard.delivered_ms).max()
    }

    /// Each loss has a later time than the one before.
    pub(super) fn note_loss(&mut self, now_ms: u64) {
        self.lost_ms = Some(now_ms.max(self.lost_ms.map_or(0, |last_ms| last_ms + 1)));
    }

    /// The latest problem that still exists. Records that were given up are no problem any more once the function has
    /// accepted others, of any shard, or once all shards are done: then nothing will be delivered again.
    pub fn trouble(&self) -> Option<&Trouble> {
        if self.shards.values().all(|shard| shard.is_done) {
            return None;
        }
        let delivered_ms = self.delivered_ms().unwrap_or(0);
        let troubles = self.shards.values().filter_map(|shard| Some((shard, shard.trouble.as_ref()?)));
        let counts = |(shard, trouble): &(&ShardProgress, &Trouble)| {
            let is_retried = !shard.is_done && (trouble.attempts > 0 || shard.oldest_ms.is_some());
            !trouble.is_over && (is_retried || trouble.at_ms >= delivered_ms)
        };
        troubles.filter(counts).map(|(_, trouble)| trouble).max_by_key(|trouble| trouble.at_ms)
    }
}

impl ShardStart {
    /// `None`: at the trim horizon.
    pub fn cursor(self) -> Option<Cursor> {
        match self {
            Self::Horizon => None,
            Self::At(cursor) => Some(cursor),
            Self::Copy { from, .. } => from,
        }
    }
}

impl ShardProgress {
    pub(super) fn starting(start: ShardStart) -> Self {
        let copy = match start {
            ShardStart::Copy { salt, .. } => Some(CopyProgress::new(salt)),
            ShardStart::Horizon | ShardStart::At(_) => None,
        };
        Self { lanes: vec![LaneProgress::at(start.cursor())], ..Self::default() }.with_copy(copy)
    }

    pub(super) fn with_copy(self, copy: Option<CopyProgress>) -> Self {
        Self { copied_items: copy.is_some().then_some(0), copy, ..self }
    }

    /// Whether items are still to be copied in this shard.
    pub fn is_copying(&self) -> bool {
        self.copy.is_some() && !self.is_done
    }

    /// The cursor of the slowest lane; `None`: the trim horizon.
    pub fn cursor(&self) -> Option<Cursor> {
        self.lanes.iter().map(|lane| lane.next).min().flatten()
    }

    /// Takes over newer progress from a delivery, which does not know when redriven records were delivered.
    pub fn update(&mut self, newer: Self) {
        *self = Self { delivered_ms: self.delivered_ms.max(newer.delivered_ms), ..newer };
    }

    /// For how long the function has kept failing in the shard, ms; 0: it does not fail now.
    pub fn failing_ms(&self, now_ms: u64) -> u64 {
        let Some(trouble) = self.trouble.as_ref().filter(|trouble| !trouble.is_over) else { return 0 };
        // A function whose records are given up at once has none that wait.
        let is_current = self.oldest_ms.is_some() || now_ms.saturating_sub(trouble.at_ms) < RECENT_FAILURE_MS;
        if is_current { now_ms.saturating_sub(trouble.since_ms.unwrap_or(trouble.at_ms)) } else { 0 }
    }

    /// How often the shard was rewound.
    pub fn rewinds(&self) -> u32 {
        (self.epoch >> 32) as u32
    }

    /// Replaces the lanes by a single one that stands for all, at the position of the slowest.
    pub fn join_lanes(&mut self) {
        self.lanes = vec![LaneProgress::at(self.cursor())];
    }
}

impl Catalog {
    /// Whether the table of a trigger is deleted. A new table of the same name does not feed the trigger.
    pub fn has_lost_table(&self, trigger: &Trigger) -> bool {
        self.tables.get(&trigger.table).is_none_or(|table| table.deleted_ms.is_some())
    }

    pub(super) fn change_trigger(&mut self, command: TriggerCommand) -> Result<Outcome, Refusal> {
        match command {
            TriggerCommand::Create(new) => self.create_trigger(*new),
            TriggerCommand::Update { id, target, settings, enabled, tags, now_ms } => {
                let trigger = self.triggers.get_mut(&id).ok_or(Refusal::NoTrigger(id))?;
                if !tags.is_empty() {
                    trigger.tag(tags)?;
                    return Ok(Outcome::Trigger(id));
                }
                // A repeated command finds its change made already, which is no error.
                let fits = |change: &SettingsChange| [&change.from, &change.to].contains(&&trigger.settings);
                if !settings.as_deref().is_none_or(fits) {
                    return Err(Refusal::TriggerChanged(id));
                }
                let keeps_secrets =
                    settings.as_ref().is_none_or(|change| change.to.has_secrets_of(&change.from));
                trigger.lacks_secrets &= keeps_secrets && target.is_none();
                if let Some((target, function)) = target {
                    (trigger.target, trigger.function) = (target, function);
                }
                if let Some(settings) = settings.map(|change| change.to) {
                    trigger.settings = settings;
                }
                trigger.enabled = enabled.unwrap_or(trigger.enabled);
                trigger.updated_ms = now_ms;
                trigger.revision += 1;
                Ok(Outcome::Trigger(id))
            }
            TriggerCommand::Delete { id, now_ms } => {
                let trigger = self.triggers.remove(&id).ok_or(Refusal::NoTrigger(id))?;
                // The archive keeps the readers that a table had at its deletion.
                if let Some(deleted_ms) = now_ms.filter(|_| !self.has_lost_table(&trigger)) {
                    let label = format!("trigger {}", trigger.name_or_id());
                    let reader = DeletedReader { label, created_ms: trigger.created_ms, deleted_ms };
                    self.note_deleted_reader(trigger.table, reader);
                }
                Ok(Outcome::Done)
            }
            TriggerCommand::Rewind { id, starts, now_ms } => {
                let trigger = self.triggers.get_mut(&id).ok_or(Refusal::NoTrigger(id))?;
                trigger.rewind(&starts, self.format >= format::ACKNOWLEDGEMENTS);
                // Commands of older formats keep their meaning.
                trigger.lost_ms.take_if(|_| self.format < format::BACKLOGS);
                trigger.updated_ms = now_ms;
                trigger.revision += 1;
                Ok(Outcome::Trigger(id))
            }
            TriggerCommand::Claim { id, shard, node } => self.claim(id, shard, node),
            TriggerCommand::Progress(reports) => {
                for ProgressReport { id, shard, progress } in reports {
                    let known = self.triggers.get_mut(&id).and_then(|trigger| trigger.shards.get_mut(&shard));
                    if let Some(known) = known
                        && known.epoch == progress.epoch
                    {
                        known.update(progress);
                    }
                }
                Ok(Outcome::Done)
            }
            TriggerCommand::Finish { id, shard, revision, progress } => {
                if let Some(trigger) = self.triggers.get_mut(&id).filter(|it| it.revision == revision) {
                    trigger.shards.insert(shard, ShardProgress { is_done: true, ..*progress });
                }
                Ok(Outcome::Done)
            }
            TriggerCommand::Lost { id, now_ms } => {
                self.triggers.get_mut(&id).ok_or(Refusal::NoTrigger(id))?.note_loss(now_ms);
                Ok(Outcome::Done)
            }
            TriggerCommand::Dropped { id, batch, records, now_ms } => {
                let trigger = self.triggers.get_mut(&id).ok_or(Refusal::NoTrigger(id))?;
                trigger.dropped.get_or_insert_default().add(batch, records, now_ms);
                Ok(Outcome::Done)
            }
            TriggerCommand::DismissLoss { id } => {
                let trigger = self.triggers.get_mut(&id).ok_or(Refusal::NoTrigger(id))?;
                trigger.lost_ms = None;
                trigger.dropped = None;
                trigger.recovered_ms = None;
                Ok(Outcome::Done)
            }
            TriggerCommand::AdoptFailureTable { id } => {
                let trigger = self.triggers.get_mut(&id).ok_or(Refusal::NoTrigger(id))?;
                if let Some(table) = self.tables.get(&trigger.table) {
                    trigger.settings.on_failure = trigger.destination(&table.name);
                }
                Ok(Outcome::Done)
            }
            TriggerCommand::Continue { id, stream_ms } => self.continue_mapping(id, stream_ms),
            TriggerCommand::Redriven { id, now_ms } => {
                let is_in_logs = self.format >= format::PROGRESS;
                let trigger = self.triggers.get_mut(&id).ok_or(Refusal::NoTrigger(id))?;
                // If the logs keep the progress, the catalog does not know which shards have a problem.
                for shard in trigger.shards.values_mut().filter(|shard| is_in_logs || shard.trouble.is_some())
                {
                    // The clock that set the problem's time may be ahead.
                    let trouble_ms = shard.trouble.as_ref().map_or(0, |trouble| trouble.at_ms + 1);
                    shard.delivered_ms = shard.delivered_ms.max(Some(now_ms.max(trouble_ms)));
                }
                Ok(Outcome::Done)
            }
        }
    }

    fn continue_mapping(&mut self, id: TriggerId, stream_ms: u64) -> Result<Outcome, Refusal> {
        let trigger = self.triggers.get_mut(&id).ok_or(Refusal::NoTrigger(id))?;
        let exists = self.tables.get(&trigger.table).is_some_and(|table| table.stream(stream_ms).is_some());
        match trigger.streams.last_ms() {
            Some(last_ms) if exists && last_ms < stream_ms => {
                trigger.streams = Streams::Between(trigger.streams.first_ms(), stream_ms);
            }
            Some(last_ms) if last_ms == stream_ms => {}
            _ => {
                let why =
                    "only an event source mapping can be moved, and only to a later stream of its own table";
                return Err(Refusal::Invalid(why.to_owned()));
            }
        }
        Ok(Outcome::Trigger(id))
    }

    fn create_trigger(&mut self, new: NewTrigger) -> Result<Outcome, Refusal> {
        let NewTrigger { id, table, streams, target, function, .. } = new;
        let stream_ms = streams.first_ms();
        let source = self.tables.values().find(|it| it.name == table && it.stream(stream_ms).is_some());
        let Some(source) = source.map(|table| table.id) else { return Err(Refusal::NoTable(table)) };
        let same = self.triggers.values().filter(|other| other.table == source);
        let has_same_streams = |other: &Trigger| match streams.last_ms() {
            None if self.format < format::BACKLOGS => other.streams == streams,
            // Two triggers that follow all later streams are the same, wherever they have begun.
            last_ms => other.streams.last_ms() == last_ms,
        };
        if let Some(other) = same.clone().find(|other| other.target == target && has_same_streams(other)) {
            let function = function.unwrap_or_else(|| shown_address(&target));
            return Err(Refusal::TriggerExists { table, stream_ms, function, id: other.id });
        }
        if same.count() >= TRIGGERS_PER_TABLE_MAX {
            let why = format!("a table has at most {TRIGGERS_PER_TABLE_MAX} triggers");
            return Err(Refusal::Invalid(why));
        }
        let shards = new.starts.iter().map(|(shard, start)| (*shard, ShardProgress::starting(*start)));
        let trigger = Trigger {
            id,
            table: source,
            streams,
            target,
            function,
            settings: new.settings,
            enabled: new.enabled,
            start: new.start,
            created_ms: new.now_ms,
            updated_ms: new.now_ms,
            revision: 0,
            shards: shards.collect(),
            tags: new.tags,
            lost_ms: None,
            dropped: None,
            recovered_ms: None,
            lacks_secrets: false,
            due: None,
            former_ids: Vec::new(),
        };
        self.triggers.insert(id, trigger);
        Ok(Outcome::Trigger(id))
    }

    fn claim(&mut self, id: TriggerId, shard: ShardKey, node: NodeId) -> Result<Outcome, Refusal> {
        let trigger = self.triggers.get_mut(&id).ok_or(Refusal::NoTrigger(id))?;
        // A claim that arrives late, or twice, must not outrank the progress in the log.
        let is_listed = self.format >= format::TURNS && trigger.shards.contains_key(&shard);
        let initial = match self.tables.get(&trigger.table).filter(|_| self.format >= format::GAPS) {
            Some(table) => trigger.progress_in(table, shard),
            None => ShardProgress::starting(ShardStart::Horizon),
        };
        let progress = trigger.shards.entry(shard).or_insert(initial);
        if progress.lanes.len() != trigger.settings.parallel as usize {
            progress.join_lanes();
        }
        progress.epoch += u64::from(!is_listed);
        progress.node = Some(node);
        let claim = trigger.claim(shard).expect("the shard was just listed");
        Ok(Outcome::Claimed(Box::new(claim)))
    }

    /// Removes the state of streams and tables that are gone.
    pub(super) fn reap_triggers(&mut self) {
        let tables = &self.tables;
        self.triggers.retain(|_, trigger| tables.contains_key(&trigger.table));
        for trigger in self.triggers.values_mut() {
            let Some(table) = tables.get(&trigger.table) else { continue };
            trigger.hand_over_copies(table);
            trigger.shards.retain(|shard, _| table.stream(shard.stream_ms).is_some());
        }
    }
}

impl Trigger {
    /// Sets tags; `None` removes one. Errors: there are too many.
    fn tag(&mut self, tags: BTreeMap<String, Option<String>>) -> Result<(), Refusal> {
        let mut tagged = self.tags.clone();
        for (key, value) in tags {
            match value {
                Some(value) => tagged.insert(key, value),
                None => tagged.remove(&key),
            };
        }
        if tagged.len() > TAGS_MAX {
            return Err(Refusal::Invalid(format!("a trigger has at most {TAGS_MAX} tags")));
        }
        self.tags = tagged;
        Ok(())
    }

    /// Gives every shard a new epoch, so that late reports cannot undo the rewind. With `counts`, its upper half rises.
    fn rewind(&mut self, starts: &BTreeMap<ShardKey, ShardStart>, counts: bool) {
        for (shard, progress) in &mut self.shards {
            let start = starts.get(shard).copied().unwrap_or(ShardStart::Horizon);
            let epoch =
                if counts { (progress.epoch >> 32).wrapping_add(1) << 32 } else { progress.epoch + 1 };
            *progress = ShardProgress { epoch, ..ShardProgress::starting(start) };
        }
        for (shard, start) in starts {
            self.shards.entry(*shard).or_insert_with(|| ShardProgress::starting(*start));
        }
    }
}

#[cfg(test)]
#[path = "trigger_test.rs"]
mod tests;
