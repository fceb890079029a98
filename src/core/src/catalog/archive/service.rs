//! What the archive holds besides tables: triggers, consumers and access keys. Since format 17.
//!
//! They are in a manifest of their own, as they are now. Other clusters read it only in order to restore, so its secrets never
//! reach their catalogs otherwise. How far each reader was at an earlier moment is in the chunks.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Archive, Recovery, RestoredReaders};
use crate::{
    catalog::{AccessKey, Catalog, Consumer, ShardKey, Table, TableStatus, Trigger},
    delivery::{Destination, shown_address},
    model::{
        StreamViewType, TableName, format,
        id::{GroupId, TableId},
    },
    stream::label_of,
};

/// How many deleted readers of one table are remembered.
const DELETED_READERS_MAX: usize = 20;

/// The content of the manifest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// By their ids.
    pub keys: BTreeMap<String, AccessKey>,
    /// Of the tables that the archive has.
    pub readers: BTreeMap<TableId, Readers>,
    /// The tables that the archive does not have.
    pub without_backup: BTreeSet<TableName>,
    /// How many access keys are left out, because the archive has no key. Since format 18.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys_left_out: Option<u64>,
}

impl Service {
    /// The same for a store that others can read: without access keys, and without the secrets of triggers.
    pub fn without_secrets(mut self) -> Self {
        let count = std::mem::take(&mut self.keys).len() as u64;
        self.readers.values_mut().flat_map(|readers| &mut readers.triggers).for_each(remove_secrets);
        Self { keys_left_out: (count > 0).then_some(count), ..self }
    }

    /// Whether it has something that [`Self::without_secrets`] leaves out.
    pub fn has_secrets(&self) -> bool {
        !self.keys.is_empty() || self.clone().without_secrets().readers != self.readers
    }
}

fn remove_secrets(trigger: &mut Trigger) {
    let before = trigger.clone();
    let settings = &mut trigger.settings;
    settings.secret = None;
    settings.headers = Default::default();
    settings.client_certificate = None;
    if let Some(Destination::Url(url)) = &mut settings.on_failure {
        *url = shown_address(url);
    }
    trigger.target = shown_address(&trigger.target);
    trigger.lacks_secrets |= *trigger != before;
}

/// The triggers and consumers of one table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Readers {
    /// Each lists all shards of its streams, also those that it has not begun.
    pub triggers: Vec<Trigger>,
    /// By their names. They list their shards likewise, and have no members.
    pub consumers: BTreeMap<String, Consumer>,
    pub shards: BTreeMap<ShardKey, ArchivedShard>,
    /// The table's newest stream, also if that is off, and when it was requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_stream: Option<(StreamViewType, u64)>,
    /// The last readers that were deleted, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deleted: Vec<DeletedReader>,
}

/// A trigger or a consumer that was deleted. A restore of a time at which it existed names it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedReader {
    /// Its kind and its name, such as `trigger verify`.
    pub label: String,
    /// When it was created, ms since 1970.
    pub created_ms: u64,
    /// When it was deleted, ms since 1970.
    pub deleted_ms: u64,
}

/// Where a shard lies in its partition's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivedShard {
    /// Its records come after this index.
    pub opened: u64,
    /// They come before this one.
    pub closed: Option<u64>,
    /// The partition that its partition was split from.
    pub parent: Option<GroupId>,
    /// See [`Catalog::reader_salt`].
    pub reader_salt: u128,
    /// See [`Table::was_off_before`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follows_pause: bool,
}

impl Readers {
    pub fn is_empty(&self) -> bool {
        self.triggers.is_empty() && self.consumers.is_empty()
    }

    /// The names of the triggers; the id of one that has none.
    pub fn trigger_names(&self) -> Vec<String> {
        self.triggers.iter().map(Trigger::name_or_id).collect()
    }

    /// The tables that keep what the triggers give up.
    pub fn failure_tables(&self) -> BTreeSet<TableName> {
        self.triggers.iter().filter_map(failure_table).cloned().collect()
    }

    /// Gives the triggers other failure tables. Errors: those of `renamed`.
    pub fn rename_failure_tables<E>(
        &mut self,
        renamed: impl Fn(&TableName) -> Result<TableName, E>,
    ) -> Result<(), E> {
        for trigger in &mut self.triggers {
            if let Some(Destination::Table(table)) = &mut trigger.settings.on_failure {
                *table = renamed(table)?;
            }
        }
        Ok(())
    }

    /// Names the readers that existed at a time, and were deleted later.
    pub fn notes_on_deleted(&self, time_ms: u64) -> Vec<String> {
        let existed = |reader: &&DeletedReader| (reader.created_ms..=reader.deleted_ms).contains(&time_ms);
        let note = |reader: &DeletedReader| {
            format!("{} is not restored: it was deleted at {}Z", reader.label, label_of(reader.deleted_ms))
        };
        self.deleted.iter().filter(existed).map(note).collect()
    }

    /// Names the triggers that a restore brings without their secrets.
    pub fn notes_on_secrets(&self) -> Vec<String> {
        let note = |name: String| {
            format!(
                "trigger {name} lacks its signing secret, headers, client certificate and the tokens in its addresses, because the \
                 archive had no key: give them with `trigger update` before you resume it"
            )
        };
        self.triggers
            .iter()
            .filter(|trigger| trigger.lacks_secrets)
            .map(Trigger::name_or_id)
            .map(note)
            .collect()
    }

    /// The stream that was off at a time, but may have had records that the readers still lacked.
    pub fn stream_to_revive(&self, time_ms: u64) -> Option<(StreamViewType, u64)> {
        let trigger_streams = self.triggers.iter().map(|trigger| trigger.streams);
        let mut streams = trigger_streams.chain(self.consumers.values().map(|consumer| consumer.streams));
        let (_, stream_ms) = self.last_stream.filter(|(_, stream_ms)| *stream_ms <= time_ms)?;
        self.last_stream.filter(|_| streams.any(|streams| streams.contains(stream_ms)))
    }

    /// The result of a restore that brings none of these readers, for this reason.
    pub fn left_behind(&self, why: &str) -> RestoredReaders {
        let triggers = self.trigger_names().into_iter().map(|name| format!("trigger {name}"));
        let consumers = self.consumers.keys().map(|name| format!("consumer {name}"));
        let notes = triggers.chain(consumers).map(|reader| format!("{reader} is not restored: {why}"));
        RestoredReaders { notes: notes.collect(), ..RestoredReaders::default() }
    }
}

fn failure_table(trigger: &Trigger) -> Option<&TableName> {
    match &trigger.settings.on_failure {
        Some(Destination::Table(table)) => Some(table),
        Some(Destination::Url(_)) | None => None,
    }
}

impl Archive {
    /// This cluster's tables that can be restored from its folder, or soon can.
    fn restorable_tables(&self) -> BTreeSet<TableId> {
        let histories = self.histories.values().filter(|history| history.folder == self.folder);
        let windows =
            histories.filter(|history| history.recovery.is_some()).map(|history| &history.definition);
        let backups = self.backups.values().filter(|backup| backup.folder == self.folder);
        let backups = backups.filter(|backup| backup.failure.is_none()).map(|backup| &backup.definition);
        windows.chain(backups).map(|definition| definition.table).collect()
    }
}

impl Catalog {
    /// What the manifest of this cluster's folder is to have.
    pub fn service(&self) -> Service {
        let of_table = |id: TableId| {
            let readers = self.archived_readers(id);
            (!readers.is_empty() || !readers.deleted.is_empty()).then_some((id, readers))
        };
        Service {
            keys: self.access_keys.iter().map(|(id, key)| (id.clone(), key.clone())).collect(),
            readers: self.archive.restorable_tables().into_iter().filter_map(of_table).collect(),
            without_backup: self.tables_without_backup().map(|table| table.name.clone()).collect(),
            keys_left_out: None,
        }
    }

    /// The triggers and consumers that one of this cluster's tables has, or had when it was deleted.
    pub fn archived_readers(&self, id: TableId) -> Readers {
        let former = self.archive.former_readers.get(&id).cloned();
        let readers = former.or_else(|| self.tables.get(&id).map(|table| self.readers_of(table)));
        let deleted = self.archive.deleted_readers.get(&id).cloned().unwrap_or_default();
        Readers { deleted, ..readers.unwrap_or_default() }
    }

    /// Remembers a deleted reader of a table that can be restored.
    pub(in crate::catalog) fn note_deleted_reader(&mut self, id: TableId, reader: DeletedReader) {
        if self.format < format::SERVICE || !self.archive.restorable_tables().contains(&id) {
            return;
        }
        let mut deleted = self.archive.deleted_readers.get(&id).cloned().unwrap_or_default();
        deleted.push(reader);
        if deleted.len() > DELETED_READERS_MAX {
            deleted.remove(0);
        }
        self.archive.deleted_readers.insert(id, deleted);
    }

    /// The tables in use that have neither point-in-time recovery nor a backup.
    pub fn tables_without_backup(&self) -> impl Iterator<Item = &Table> {
        let restorable = self.archive.restorable_tables();
        let in_use = self.names.keys().filter_map(|name| self.usable_table(name));
        in_use.filter(move |table| !restorable.contains(&table.id))
    }

    fn readers_of(&self, table: &Table) -> Readers {
        let last_stream = table.latest_stream().map(|stream| (stream.view_type, stream.stream_ms));
        let mut readers = Readers { last_stream, ..Readers::default() };
        for trigger in self.triggers.values().filter(|trigger| trigger.table == table.id) {
            let shards =
                trigger.streams.shards(table).map(|shard| (shard, trigger.progress_in(table, shard)));
            readers.triggers.push(Trigger { shards: shards.collect(), ..trigger.clone() });
        }
        readers.triggers.sort_by_key(|trigger| (trigger.created_ms, trigger.id));
        for ((_, name), consumer) in self.consumers.iter().filter(|((of, _), _)| *of == table.id) {
            // A sink's report says nothing of a restored table, and each new one would change the archive.
            let archived = Consumer {
                shards: consumer.all_shards(table),
                members: BTreeMap::new(),
                sink: None,
                sink_retry_count: None,
                ..consumer.clone()
            };
            readers.consumers.insert(name.clone(), archived);
        }
        for stream in
            table.streams.iter().filter(|_| !readers.triggers.is_empty() || !readers.consumers.is_empty())
        {
            for (group, shard) in &stream.shards {
                let archived = ArchivedShard {
                    opened: shard.opened,
                    closed: shard.closed,
                    parent: table.parents.get(group).copied(),
                    reader_salt: self.reader_salt(*group),
                    follows_pause: table.was_off_before(stream, *group),
                };
                readers.shards.insert(ShardKey { stream_ms: stream.stream_ms, group: *group }, archived);
            }
        }
        readers
    }

    /// Keeps the triggers and consumers of a table that is being deleted, if the table can be restored. Their shards expire
    /// long before the archive's chunks do.
    pub(in crate::catalog) fn keep_readers(&mut self, id: TableId) {
        if self.format < format::SERVICE || !self.archive.restorable_tables().contains(&id) {
            return;
        }
        let readers = self.tables.get(&id).map(|table| self.readers_of(table));
        if let Some(readers) = readers.filter(|readers| !readers.is_empty()) {
            self.archive.former_readers.insert(id, readers);
        }
    }

    /// Raises the archive's version if the manifest may have changed, and forgets the readers that no restore can bring back.
    pub(in crate::catalog) fn follow_service(&mut self, before: &Self) {
        if self.format < format::SERVICE || self.archive.folder.is_empty() {
            return;
        }
        let (now, was) = (&self.archive, &before.archive);
        let has_lost_records =
            now.histories.len() < was.histories.len() || now.backups.len() < was.backups.len();
        if has_lost_records && !(now.former_readers.is_empty() && now.deleted_readers.is_empty()) {
            let restorable = now.restorable_tables();
            self.archive.former_readers.retain(|table, _| restorable.contains(table));
            self.archive.deleted_readers.retain(|table, _| restorable.contains(table));
        }
        let is_same = self.format == before.format
            && self.tables.changes_since(&before.tables).is_empty()
            && self.triggers.changes_since(&before.triggers).is_empty()
            && self.consumers.changes_since(&before.consumers).is_empty()
            && self.access_keys.changes_since(&before.access_keys).is_empty();
        self.archive.version += u64::from(!is_same);
    }

    /// The failure tables that are to get point-in-time recovery because their triggers' tables have it, with its period.
    pub fn unenrolled_failure_tables(&self) -> impl Iterator<Item = (TableId, u64)> {
        self.triggers.values().filter(|_| self.format >= format::SERVICE).filter_map(|trigger| {
            let source = self.tables.get(&trigger.table).filter(|table| table.deleted_ms.is_none())?;
            let period_ms = source.archiving.recovery?.period_ms;
            let failures = self.table(failure_table(trigger)?)?;
            let is_due = !failures.archiving.was_enrolled && self.status(failures) != TableStatus::Creating;
            is_due.then_some((failures.id, period_ms))
        })
    }

    /// Each failure table is enrolled only once, so an operator can still turn its recovery off.
    pub(super) fn enroll_failure_tables(&mut self, now_ms: u64) {
        let since_ms = self.fresh_ms(now_ms);
        for (id, period_ms) in self.unenrolled_failure_tables().collect::<Vec<_>>() {
            let Some(table) = self.tables.get_mut(&id) else { continue };
            table.archiving.was_enrolled = true;
            table.archiving.recovery.get_or_insert(Recovery { since_ms, period_ms });
        }
    }
}
