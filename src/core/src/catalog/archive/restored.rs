//! Gives a restored table the triggers and consumers of its source, and a cluster the access keys of a lost one. Since format 17.
//!
//! Invariants:
//! - A restored trigger is paused, so a rehearsal calls no function.
//! - A restored reader starts at the beginning of the new stream, where the restore has logged what was still due for it.
//! - Nothing that is in use is replaced. A trigger or a key whose name is taken gets another name.
//! - The trigger of a deleted table stops when that table and the trigger are restored, so the function gets changes in order.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::{RecordId, Task};
use crate::{
    catalog::{
        AccessKey, Catalog, Consumer, ConsumerShard, NAME_TAG, ShardKey, ShardPosition, ShardProgress,
        ShardStart, Streams, Table, Trigger, consumer::ENDED_BY_FIRST_OWNER,
    },
    delivery::CopyProgress,
    model::id::{DueTicket, TableId, TriggerId},
    stream::Cursor,
};

/// The longest name of a trigger or an access key.
const NAME_LEN_MAX: usize = 64;
/// It is greater than the stored key of every item.
const AFTER_ALL_KEYS: &[u8] = &[u8::MAX];

/// What a restore does besides filling its table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceRestore {
    /// The id that the source has or had in its cluster.
    pub source: TableId,
    /// Whether the triggers and consumers of the source are requested.
    pub with_triggers: bool,
    /// It is appended to the names of the failure tables that the restored triggers write to.
    pub failure_table_suffix: String,
    /// Whether the source's stream was off at the moment, and is on in the restored table only for the sake of its readers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_stream_off: bool,
    /// The names of the triggers that were restored.
    pub triggers: Vec<String>,
    /// The names of the consumers that were restored.
    pub consumers: Vec<String>,
    /// What was not restored, or not as it was.
    pub notes: Vec<String>,
    /// Whether the lists are complete.
    pub is_complete: bool,
}

/// The readers that a restore brings. They list no shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoredReaders {
    pub triggers: Vec<(Trigger, Resumption)>,
    pub consumers: Vec<(String, Consumer, Resumption)>,
    /// See [`ServiceRestore::notes`].
    pub notes: Vec<String>,
}

/// How a restored reader goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resumption {
    pub ticket: DueTicket,
    /// Whether the reader must be told that it has missed changes.
    pub has_gap: bool,
    /// If its copy of the table was not complete, the copy begins again. This is a trigger's [`CopyProgress::salt`].
    pub copy_salt: Option<u64>,
}

/// The beginning of a restored table's stream.
struct Beginning {
    stream_ms: u64,
    /// The first position of each shard that has no parent.
    shards: Vec<(ShardKey, Cursor)>,
}

impl Beginning {
    fn of(table: &Table) -> Option<Self> {
        let stream = table.latest_stream()?;
        let stream_ms = stream.stream_ms;
        let mut shards = Vec::new();
        for (group, shard) in &stream.shards {
            let has_parent = table.ancestors(*group).any(|ancestor| stream.shards.contains_key(&ancestor));
            if !has_parent {
                shards.push((ShardKey { stream_ms, group: *group }, Cursor::after_entry(shard.opened)));
            }
        }
        Some(Self { stream_ms, shards })
    }

    fn streams_like(&self, former: Streams) -> Streams {
        match former {
            Streams::Only(_) | Streams::Between(..) => Streams::Only(self.stream_ms),
            Streams::Since(_) => Streams::Since(self.stream_ms),
        }
    }

    fn trigger_shards(&self, resumption: Resumption) -> BTreeMap<ShardKey, ShardProgress> {
        // The function may have got any item before the restore, so it must get the changes of all items.
        let sent_to = Some(Bytes::from_static(AFTER_ALL_KEYS));
        let copy = resumption.copy_salt.map(|salt| CopyProgress { after: None, sent_to, salt });
        let starting = |first: Cursor| ShardProgress::starting(ShardStart::At(first)).with_copy(copy.clone());
        self.shards.iter().map(|(shard, first)| (*shard, starting(*first))).collect()
    }

    fn consumer_shards(&self, resumption: Resumption) -> BTreeMap<ShardKey, ConsumerShard> {
        let incarnation = resumption.ticket.attempt << 32;
        let mut shards = BTreeMap::new();
        for (shard, first) in &self.shards {
            let next = Some(*first);
            let (epoch, position) = if resumption.copy_salt.is_some() {
                // The program may have got any item before the restore, as if the shard had had other owners.
                let epoch = incarnation + u64::from(ENDED_BY_FIRST_OWNER) + 1;
                (epoch, ShardPosition::Copying { after: None, next })
            } else {
                (incarnation, ShardPosition::At(next))
            };
            // The old shards do not correspond to the new ones, so the first shard tells of the gap.
            let gap_at = next.filter(|_| resumption.has_gap && shards.is_empty());
            shards.insert(
                *shard,
                ConsumerShard { epoch, owner: None, assignee: None, position, gap_at, recovered_at: None },
            );
        }
        shards
    }
}

/// The first of `NAME-restored`, `NAME-restored-2` and so on that is not taken.
fn free_name(name: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let numbered = |number: u32| {
        let suffix = if number == 1 { "-restored".to_owned() } else { format!("-restored-{number}") };
        let stem: String = name.chars().take(NAME_LEN_MAX - suffix.len()).collect();
        stem + &suffix
    };
    (1..=u32::MAX).map(numbered).find(|name| !is_taken(name)).expect("a catalog has far fewer names")
}

impl Catalog {
    /// Adds the readers of a restore to its table. Does nothing if that is done, or if the restore has ended.
    pub(super) fn restore_readers(&mut self, id: RecordId, readers: RestoredReaders, now_ms: u64) {
        let job = self.archive.jobs.get(&id).filter(|job| job.end.is_none());
        let Some(Task::Restore(restore)) = job.map(|job| &job.task) else { return };
        let Some(mut service) = restore.service.clone().filter(|service| !service.is_complete) else {
            return;
        };
        let table = restore.target.definition.table;
        service.notes.extend(readers.notes);
        if let Some(beginning) = self.tables.get(&table).and_then(Beginning::of) {
            for (former, resumption) in readers.triggers {
                if !former.enabled {
                    service
                        .notes
                        .push(format!("trigger {} was paused in the source, too", former.name_or_id()));
                }
                let mut trigger = Trigger {
                    id: self.free_trigger_id(former.id, id),
                    table,
                    streams: beginning.streams_like(former.streams),
                    enabled: false,
                    updated_ms: now_ms,
                    revision: 0,
                    shards: beginning.trigger_shards(resumption),
                    due: Some(resumption.ticket),
                    ..former
                };
                if trigger.id != former.id {
                    trigger.former_ids.push(former.id);
                }
                if resumption.has_gap {
                    trigger.note_loss(now_ms);
                }
                for predecessor in self.predecessors(&trigger) {
                    service.notes.extend(self.retire_predecessor(predecessor, now_ms));
                }
                service.notes.extend(self.settle_name(&mut trigger));
                service.triggers.push(trigger.name_or_id());
                self.triggers.insert(trigger.id, trigger);
            }
            for (name, former, resumption) in readers.consumers {
                // As after any pause of a stream, the consumer must be told that changes may have no records.
                let resumption =
                    Resumption { has_gap: resumption.has_gap || service.was_stream_off, ..resumption };
                let consumer = Consumer {
                    streams: beginning.streams_like(former.streams),
                    members: BTreeMap::new(),
                    shards: beginning.consumer_shards(resumption),
                    has_missed_stream: false,
                    due: Some(resumption.ticket),
                    ..former
                };
                service.consumers.push(name.clone());
                self.consumers.insert((table, name), consumer);
            }
        }
        service.is_complete = true;
        if let Some(Task::Restore(restore)) = self.archive.jobs.get_mut(&id).map(|job| &mut job.task) {
            restore.service = Some(service);
        }
    }

    /// A trigger keeps its id if it can, because templates and the items of its failure table refer to the id.
    fn free_trigger_id(&self, former: TriggerId, job: RecordId) -> TriggerId {
        if self.triggers.contains_key(&former) {
            TriggerId(xxh3_128(format!("{former} {job}").as_bytes()))
        } else {
            former
        }
    }

    /// The triggers that a restored one takes over from: earlier forms of it, on deleted tables with the name of its table.
    fn predecessors(&self, restored: &Trigger) -> Vec<TriggerId> {
        let table_name = |trigger: &Trigger| self.tables.get(&trigger.table).map(|table| &table.name);
        let is_predecessor = |other: &&Trigger| {
            let has_same_name = other.name().is_some() && other.name() == restored.name();
            let is_earlier_form = has_same_name || restored.former_ids.contains(&other.id);
            is_earlier_form && self.has_lost_table(other) && table_name(other) == table_name(restored)
        };
        self.triggers.values().filter(is_predecessor).map(|other| other.id).collect()
    }

    /// Removes a predecessor that has finished its stream. Any other is paused, and loses its name. Returns what the operator
    /// should know about that.
    fn retire_predecessor(&mut self, id: TriggerId, now_ms: u64) -> Option<String> {
        let predecessor = self.triggers.get(&id)?;
        let table = self.tables.get(&predecessor.table);
        let has_finished = table.is_none_or(|table| predecessor.readable_shards(table).is_empty());
        if has_finished {
            self.triggers.remove(&id);
            return None;
        }
        let predecessor = self.triggers.get_mut(&id)?;
        let former_name = predecessor.name_or_id();
        predecessor.tags.remove(NAME_TAG);
        // If both triggers ran, the function could get an old change of an item after a new one.
        predecessor.enabled = false;
        predecessor.updated_ms = now_ms;
        predecessor.revision += 1;
        Some(format!(
            "the former trigger {former_name} has not finished the stream of the deleted table. It is paused, so that no old change \
             follows a new one. Remove it with `watertable trigger delete {id}`"
        ))
    }

    /// Renames a restored trigger if another trigger has its name. Returns what the operator should know about that.
    fn settle_name(&self, trigger: &mut Trigger) -> Option<String> {
        let is_taken = |name: &str| self.triggers.values().any(|other| other.name() == Some(name));
        let name = trigger.name().filter(|name| is_taken(name))?.to_owned();
        let new_name = free_name(&name, is_taken);
        trigger.tags.insert(NAME_TAG.to_owned(), new_name.clone());
        Some(format!("trigger {name} is restored as {new_name}, because its name is taken"))
    }

    /// Adds the access keys that do not exist here, unless they were restored before.
    pub(in crate::catalog) fn restore_access_keys(&mut self, keys: BTreeMap<String, AccessKey>) {
        for (id, mut key) in keys {
            if self.access_keys.contains_key(&id) || !self.archive.restored_keys.insert(id.clone()) {
                continue;
            }
            let is_taken = |name: &str| self.access_key_id(name).is_some();
            key.name = key.name.map(|name| if is_taken(&name) { free_name(&name, is_taken) } else { name });
            self.access_keys.insert(id, key);
        }
    }
}

#[cfg(test)]
#[path = "restored_test.rs"]
mod tests;
