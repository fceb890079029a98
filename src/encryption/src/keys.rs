//! The master key, the data key, and what is derived from it.

use std::{
    collections::BTreeMap,
    fmt,
    str::FromStr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use base64::{Engine, engine::general_purpose::STANDARD};
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use watertable_core::model::{
    format,
    id::{GroupId, TableId},
};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    Needed, Sealer,
    tree::{Key, Tree, derive},
};

const KEY_BYTES: usize = 32;
/// What is sealed, so that one thing is never taken for another.
const DATA_KEY: &str = "data key";
const TABLE_KEYS: &str = "table keys";

/// Returns random numbers, fit for keys.
type Random = Arc<dyn Fn() -> u64 + Send + Sync>;

/// The operator's key, which encrypts the data key of each node. As text: 64 hexadecimal digits.
#[derive(Clone, PartialEq, Eq)]
pub struct MasterKey(pub [u8; KEY_BYTES]);

/// Why a text is not a master key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a master key is 64 hexadecimal digits: make one with `openssl rand -hex 32`")]
pub struct MasterKeyError;

impl FromStr for MasterKey {
    type Err = MasterKeyError;

    fn from_str(text: &str) -> Result<Self, MasterKeyError> {
        let bytes = base16ct::mixed::decode_vec(text.trim()).map_err(|_| MasterKeyError)?;
        bytes.try_into().map(Self).map_err(|_| MasterKeyError)
    }
}

impl fmt::Debug for MasterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(master key)")
    }
}

/// The key of an archive. Each object is sealed with a key that is derived from it.
#[derive(Clone, Debug)]
pub struct ArchiveKey(MasterKey);

impl From<MasterKey> for ArchiveKey {
    fn from(key: MasterKey) -> Self {
        Self(key)
    }
}

impl ArchiveKey {
    /// Tells it from other keys, and reveals nothing of it.
    pub fn id(&self) -> u64 {
        xxh3_64(&derive(&self.0.0, "archive key id", 0))
    }

    /// The cipher for one object.
    pub fn of_object(&self, salt: u64, random: Random) -> Sealer {
        Sealer::new(&derive(&self.0.0, "archive", salt), random)
    }
}

/// The keys of a node, as they are stored.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Wrapped {
    /// Encrypted with the master key.
    data_key: String,
    /// Encrypted with the data key, but not derived from it.
    table_keys: String,
}

impl Wrapped {
    /// Whether these keys come from a rotation or a pruning of `other`, and not from damage to `other`. Needs no master key.
    ///
    /// Both operations encrypt a whole text with a new nonce, which changes it from end to end. Damage leaves at least one end as it was.
    pub fn is_rewrite_of(&self, other: &Self) -> bool {
        let pairs = [(&self.data_key, &other.data_key), (&self.table_keys, &other.table_keys)];
        let changed: Vec<_> = pairs.into_iter().filter(|(text, other)| text != other).collect();
        !changed.is_empty() && changed.into_iter().all(|(text, other)| !share_an_end(text, other))
    }
}

fn share_an_end(one: &str, other: &str) -> bool {
    /// So many characters of base64 do not match by chance.
    const END: usize = 16;
    let (one, other) = (one.as_bytes(), other.as_bytes());
    one.first_chunk::<END>() == other.first_chunk() || one.last_chunk::<END>() == other.last_chunk()
}

#[derive(Serialize, Deserialize)]
struct TableKeys {
    /// For the items of each table.
    items: Tree,
    /// For the log of each partition.
    logs: Tree,
}

/// The keys of a node: they encrypt everything that it stores. Cheap to clone.
#[derive(Clone)]
pub struct Encryption(Arc<Keys>);

struct Keys {
    data: Key,
    /// As of the start: a key that is forgotten on disk stays here for reads that are under way.
    tables: TableKeys,
    items: Cache<(Key, Sealer)>,
    /// Whether each item is sealed with a key of its own.
    has_item_keys: AtomicBool,
    logs: Cache<Key>,
    random: Random,
}

type Cache<T> = RwLock<BTreeMap<u64, T>>;

impl fmt::Debug for Encryption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(data key)")
    }
}

impl Encryption {
    /// Makes the keys of a new node.
    pub fn new(master: &MasterKey, random: Random) -> (Self, Wrapped) {
        let [data, items, logs]: [Key; 3] = std::array::from_fn(|_| std::array::from_fn(|_| random() as u8));
        let tables = format::encode(&TableKeys { items: Tree::new(items), logs: Tree::new(logs) });
        let wrapped = Wrapped {
            data_key: wrap(&master.0, DATA_KEY, &data, &random),
            table_keys: wrap(&data, TABLE_KEYS, &tables, &random),
        };
        (Self::open(&wrapped, master, random).expect("they were just wrapped"), wrapped)
    }

    /// Decrypts the keys of a node; `None` if they were encrypted with another master key.
    pub fn open(wrapped: &Wrapped, master: &MasterKey, random: Random) -> Option<Self> {
        let data: Key = unwrap(&master.0, DATA_KEY, &wrapped.data_key, &random)?.try_into().ok()?;
        let tables = format::decode(&unwrap(&data, TABLE_KEYS, &wrapped.table_keys, &random)?).ok()?;
        let (items, has_item_keys, logs) = Default::default();
        Some(Self(Arc::new(Keys { data, tables, items, has_item_keys, logs, random })))
    }

    /// Encrypts the stored keys with another master key.
    pub fn rewrap(&self, wrapped: &mut Wrapped, master: &MasterKey) {
        wrapped.data_key = wrap(&master.0, DATA_KEY, &self.0.data, &self.0.random);
    }

    /// Removes those of all other tables and partitions from the stored keys.
    pub fn prune(&self, wrapped: &mut Wrapped, tables: &Needed, groups: &Needed) {
        let TableKeys { items, logs } = &self.0.tables;
        let pruned = TableKeys { items: items.pruned(tables), logs: logs.pruned(groups) };
        wrapped.table_keys = self.seal_text(TABLE_KEYS, &format::encode(&pruned));
    }

    /// Encrypts something small, as text.
    pub fn seal_text(&self, what: &str, plain: &[u8]) -> String {
        wrap(&self.0.data, what, plain, &self.0.random)
    }

    /// Decrypts the result of [`seal_text`](Self::seal_text); `None` if it was changed.
    pub fn open_text(&self, what: &str, sealed: &str) -> Option<Vec<u8>> {
        unwrap(&self.0.data, what, sealed, &self.0.random)
    }

    /// The cipher for a group's records in one file: a log segment or a snapshot, by its number.
    pub fn of_group(&self, group: GroupId, file: &str, number: u64) -> Sealer {
        let key = cached(&self.0.logs, group.0, || self.leaf(&self.0.tables.logs, group.0));
        Sealer::new(&derive(&key, file, number), self.0.random.clone())
    }

    /// From now on, seals each item with a key of its own. Only for format 8 and later: version 0.2 cannot open those.
    pub fn use_item_keys(&self) {
        self.0.has_item_keys.store(true, Ordering::Relaxed);
    }

    /// Encrypts the item that is stored at `key`.
    pub fn seal_item(&self, table: TableId, key: &[u8], item: &[u8]) -> Vec<u8> {
        self.of_item(table, key, self.0.has_item_keys.load(Ordering::Relaxed)).sealed(key, item)
    }

    /// Decrypts an item, whichever of the two keys has sealed it; `None` if it was changed or belongs elsewhere.
    pub fn open_item(&self, table: TableId, key: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let likely = self.0.has_item_keys.load(Ordering::Relaxed);
        [likely, !likely].into_iter().find_map(|is_own| self.of_item(table, key, is_own).opened(key, sealed))
    }

    /// The cipher for an item: its own, or that of its table. A key may seal 2³² times with random nonces (NIST SP 800-38D,
    /// 8.3). A busy table gets there in days; an item, which is sealed once for each flush, never does.
    fn of_item(&self, table: TableId, key: &[u8], is_own: bool) -> Sealer {
        let (table_key, of_table) = self.of_table(table);
        if is_own {
            Sealer::new(&derive(&table_key, "item", xxh3_64(key)), self.0.random.clone())
        } else {
            of_table
        }
    }

    fn of_table(&self, table: TableId) -> (Key, Sealer) {
        cached(&self.0.items, table.0, || {
            let key = self.leaf(&self.0.tables.items, table.0);
            (key, Sealer::new(&key, self.0.random.clone()))
        })
    }

    /// In place of a forgotten key there is one that opens nothing of what that has sealed.
    fn leaf(&self, tree: &Tree, id: u64) -> Key {
        tree.leaf(id).unwrap_or_else(|| derive(&self.0.data, "forgotten", id))
    }

    /// The key of the archive in this node's data directory.
    pub fn archive_key(&self) -> ArchiveKey {
        ArchiveKey(MasterKey(derive(&self.0.data, "own archive", 0)))
    }

    /// The cipher for the pages in one extent of a store.
    pub fn of_pages(&self, store: &str, extent: u64) -> Sealer {
        Sealer::new(&derive(&self.0.data, store, extent), self.0.random.clone())
    }
}

fn cached<T: Clone>(cache: &Cache<T>, id: u64, make: impl FnOnce() -> T) -> T {
    let known = cache.read().get(&id).cloned();
    known.unwrap_or_else(|| cache.write().entry(id).or_insert_with(make).clone())
}

fn wrap(key: &Key, what: &str, plain: &[u8], random: &Random) -> String {
    STANDARD.encode(Sealer::new(&derive(key, what, 0), random.clone()).sealed(&[], plain))
}

fn unwrap(key: &Key, what: &str, sealed: &str, random: &Random) -> Option<Vec<u8>> {
    Sealer::new(&derive(key, what, 0), random.clone()).opened(&[], &STANDARD.decode(sealed).ok()?)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    fn random() -> Random {
        let next = AtomicU64::new(1);
        Arc::new(move || next.fetch_add(0x9E37_79B9_7F4A_7C15, Ordering::Relaxed))
    }

    fn master(digit: &str) -> MasterKey {
        digit.repeat(64).parse().expect("64 digits")
    }

    #[test]
    fn keys_outlive_a_new_master_key_but_not_their_table() {
        let (encryption, mut wrapped) = Encryption::new(&master("a"), random());
        let ciphers = |keys: &Encryption| {
            [1, 2].map(|id| [keys.of_table(TableId(id)).1, keys.of_group(GroupId(id), "log", 7)]).concat()
        };
        let sealed: Vec<_> =
            ciphers(&encryption).iter().map(|cipher| cipher.sealed(b"", b"secret")).collect();
        let readable = |wrapped: &Wrapped, digit| -> Option<Vec<bool>> {
            let ciphers = ciphers(&Encryption::open(wrapped, &master(digit), random())?);
            Some(
                ciphers
                    .iter()
                    .zip(&sealed)
                    .map(|(cipher, sealed)| cipher.opened(b"", sealed).is_some())
                    .collect(),
            )
        };
        assert_eq!((readable(&wrapped, "a"), readable(&wrapped, "b")), (Some(vec![true; 4]), None));
        encryption.rewrap(&mut wrapped, &master("b"));
        assert_eq!((readable(&wrapped, "a"), readable(&wrapped, "b")), (None, Some(vec![true; 4])));
        let needed = Needed { live: [2].into(), last: 2 };
        encryption.prune(&mut wrapped, &needed, &needed);
        assert_eq!(readable(&wrapped, "b"), Some(vec![false, false, true, true]));
    }

    #[test]
    fn items_get_keys_of_their_own_and_older_ones_stay_readable() {
        let (encryption, wrapped) = Encryption::new(&master("a"), random());
        let (table, (_, of_table)) = (TableId(1), encryption.of_table(TableId(1)));
        let old = encryption.seal_item(table, b"key", b"old");
        encryption.use_item_keys();
        let new = encryption.seal_item(table, b"key", b"new");
        assert!(of_table.opened(b"key", &old).is_some(), "version 0.2 reads it");
        assert_eq!(of_table.opened(b"key", &new), None);
        let restarted = Encryption::open(&wrapped, &master("a"), random()).expect("the same master key");
        for keys in [&encryption, &restarted] {
            let opened = [&old, &new].map(|sealed| keys.open_item(table, b"key", sealed));
            assert_eq!(opened, [Some(b"old".to_vec()), Some(b"new".to_vec())]);
            assert_eq!(keys.open_item(table, b"other", &new), None);
            assert_eq!(keys.open_item(TableId(2), b"key", &new), None);
        }
    }

    #[test]
    fn master_keys_are_64_digits_and_not_shown() {
        let key: MasterKey =
            " 00112233445566778899aabbccddeeff00112233445566778899AABBCCDDEEFF\n".parse().expect("good");
        assert_eq!(key.0[..4], [0, 0x11, 0x22, 0x33]);
        assert_eq!(format!("{key:?}"), "(master key)");
        for text in ["", "00", &"0".repeat(63), &"0".repeat(66), &"g".repeat(64), &"é".repeat(32)] {
            assert_eq!(text.parse::<MasterKey>(), Err(MasterKeyError), "{text}");
        }
    }
}
