//! How the catalog is stored: in parts, each under its own key, so that a change writes only what it has changed.
//!
//! | key | value (`model::format`) |
//! |---|---|
//! | `cluster` | everything that is not in the maps below |
//! | `name/`, `table/`, `partition/`, `trigger/`, `consumer/`, `used/`, `audit/`, each followed by a key of that map | the map's value for the key |
//! | `history/`, `archived/`, `backup/`, `job/`, `unswept/`, `flaws/`, likewise | the same for the maps of the archive |
//!
//! Other keys in the same store are ignored.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::{Catalog, archive::Archive, map::Map};
use crate::model::format::{self, Unreadable};

/// Keys with their new values; `None`: the key is deleted.
pub type Writes = Vec<(Bytes, Option<Bytes>)>;

const CLUSTER: &[u8] = b"cluster";

impl Catalog {
    /// The writes that turn the stored catalog `before` into this one.
    pub fn changes_since(&self, before: &Self) -> Writes {
        let mut writes = Writes::new();
        let (cluster, was) = (self.without_maps(), before.without_maps());
        if cluster != was {
            writes.push((Bytes::from_static(CLUSTER), Some(format::encode(&cluster).into())));
        }
        compare("name/", &self.names, &before.names, &mut writes);
        compare("table/", &self.tables, &before.tables, &mut writes);
        compare("partition/", &self.partitions, &before.partitions, &mut writes);
        compare("trigger/", &self.triggers, &before.triggers, &mut writes);
        compare("consumer/", &self.consumers, &before.consumers, &mut writes);
        compare("used/", &self.used_ms, &before.used_ms, &mut writes);
        compare("audit/", &self.audit, &before.audit, &mut writes);
        let (archive, before) = (&self.archive, &before.archive);
        compare("history/", &archive.histories, &before.histories, &mut writes);
        compare("archived/", &archive.progress, &before.progress, &mut writes);
        compare("backup/", &archive.backups, &before.backups, &mut writes);
        compare("job/", &archive.jobs, &before.jobs, &mut writes);
        compare("unswept/", &archive.unswept, &before.unswept, &mut writes);
        compare("flaws/", &archive.flaws, &before.flaws, &mut writes);
        compare("readers/", &archive.former_readers, &before.former_readers, &mut writes);
        compare("deleted-readers/", &archive.deleted_readers, &before.deleted_readers, &mut writes);
        writes
    }

    /// Reads a stored catalog.
    pub fn from_stored(stored: &BTreeMap<Bytes, Bytes>) -> Result<Self, Unreadable> {
        let cluster = stored.get(CLUSTER).map(|value| format::decode(value)).transpose()?;
        let cluster: Self = cluster.unwrap_or_default();
        Ok(Self {
            archive: Archive {
                histories: read("history/", stored)?,
                progress: read("archived/", stored)?,
                backups: read("backup/", stored)?,
                jobs: read("job/", stored)?,
                unswept: read("unswept/", stored)?,
                flaws: read("flaws/", stored)?,
                former_readers: read("readers/", stored)?,
                deleted_readers: read("deleted-readers/", stored)?,
                ..cluster.archive.clone()
            },
            names: read("name/", stored)?,
            tables: read("table/", stored)?,
            partitions: read("partition/", stored)?,
            triggers: read("trigger/", stored)?,
            consumers: read("consumer/", stored)?,
            used_ms: read("used/", stored)?,
            audit: read("audit/", stored)?,
            ..cluster
        })
    }

    /// What is stored as one value. That is every member which is not named here, so a new one cannot be forgotten.
    fn without_maps(&self) -> Self {
        Self {
            archive: Archive {
                histories: Map::default(),
                progress: Map::default(),
                backups: Map::default(),
                jobs: Map::default(),
                unswept: Map::default(),
                flaws: Map::default(),
                former_readers: Map::default(),
                deleted_readers: Map::default(),
                ..self.archive.clone()
            },
            names: Map::default(),
            tables: Map::default(),
            partitions: Map::default(),
            triggers: Map::default(),
            consumers: Map::default(),
            used_ms: Map::default(),
            audit: Map::default(),
            ..self.clone()
        }
    }
}

fn compare<K: Ord + Serialize, V: PartialEq + Serialize>(
    prefix: &str,
    now: &Map<K, V>,
    before: &Map<K, V>,
    writes: &mut Writes,
) {
    let at = |key: &K| Bytes::from([prefix.as_bytes(), &format::encode_key(key)].concat());
    let changes = now.changes_since(before).into_iter();
    writes.extend(changes.map(|(key, value)| (at(key), value.map(|value| format::encode(value).into()))));
}

fn read<K: Ord + Clone + DeserializeOwned, V: Clone + DeserializeOwned>(
    prefix: &str,
    stored: &BTreeMap<Bytes, Bytes>,
) -> Result<Map<K, V>, Unreadable> {
    let mut map = Map::default();
    for (key, value) in stored.range(Bytes::copy_from_slice(prefix.as_bytes())..) {
        let Some(key) = key.strip_prefix(prefix.as_bytes()) else { break };
        map.insert(format::decode_key(key)?, format::decode(value)?);
    }
    Ok(map)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        catalog::{Command, LeaderReport, Options, archive::DeletedReader},
        model::{
            KeyAttribute, KeySchema, KeyType, StreamViewType, TableName,
            id::{GroupId, HistoryId, NodeId, TableId},
        },
    };

    fn store(stored: &mut BTreeMap<Bytes, Bytes>, writes: Writes) -> usize {
        let count = writes.len();
        for (key, value) in writes {
            match value {
                Some(value) => stored.insert(key, value),
                None => stored.remove(&key),
            };
        }
        count
    }

    #[test]
    fn what_a_restore_must_know_survives_a_restart() {
        let mut catalog = Catalog::default();
        let reader = DeletedReader { label: "trigger audit".to_owned(), created_ms: 1, deleted_ms: 2 };
        catalog.archive.deleted_readers.insert(TableId(1), vec![reader]);
        catalog.archive.restored_keys.insert("WTDELETED".to_owned());
        catalog.archive.stored_windows.insert(HistoryId(7));
        let mut stored = BTreeMap::new();
        store(&mut stored, catalog.changes_since(&Catalog::default()));
        assert_eq!(Catalog::from_stored(&stored).expect("it is read"), catalog);
    }

    #[test]
    fn a_change_writes_what_it_has_changed_and_all_comes_back() {
        let text = |text: &str| text.to_owned();
        let table = |name: &str| Command::CreateTable {
            name: TableName::parse(name).expect("a name"),
            key_schema: KeySchema {
                partition: KeyAttribute { name: "k".parse().expect("a name"), kind: KeyType::S },
                sort: None,
            },
            partitions: 4,
            stream: Some(StreamViewType::KeysOnly),
            retention_ms: 1000,
            options: Options::default(),
            now_ms: 5,
        };
        let report = LeaderReport {
            group: GroupId(2),
            node: NodeId(1),
            term: 1,
            shards: vec![],
            newest_stream_ms: 0,
            trimmed: None,
            lineage: Default::default(),
        };
        let found = Command::Bootstrap {
            cluster_id: text("c"),
            secret: [1; 32],
            address: text("a"),
            zone: text(""),
            format: 0,
        };
        let delete = Command::DeleteTable { name: TableName::parse("two").expect("a name"), now_ms: 9 };
        let delete = Command::WithLiveness { absent: Default::default(), command: Box::new(delete) };
        let (mut catalog, mut stored) = (Catalog::default(), BTreeMap::new());
        let steps = [
            (found, 1),
            (table("one"), 7),
            (table("two"), 7),
            (Command::Report(vec![report]), 1),
            (delete, 3),
        ];
        for (command, count) in steps {
            let before = catalog.clone();
            catalog.apply(command);
            assert_eq!(store(&mut stored, catalog.changes_since(&before)), count);
            assert_eq!(Catalog::from_stored(&stored), Ok(catalog.clone()));
        }
    }
}
