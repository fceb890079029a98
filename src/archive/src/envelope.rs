//! The envelope of every object: compressed, encrypted if there is a key, and checksummed.
//!
//! | bytes | field | |
//! |---|---|---|
//! | 4 | magic | `WTA`, and the version: 1 |
//! | 8 | key | the id of the archive's key; 0: not encrypted |
//! | 8 | salt | from which the object's own key is derived |
//! | 4 + n | content | its length, and a block of LZ4 |
//! | 28 | seal | if encrypted: tag and nonce of AES-256-GCM, which also covers the path |
//! | 8 | checksum | XXH3 of all before it, seeded with the XXH3 of the path |
//!
//! Numbers are little-endian. An object under another name counts as damaged.

use std::{ops::Range, sync::Arc};

use async_trait::async_trait;
use bytes::{Buf, BufMut, Bytes};
use watertable_core::catalog::archive::FlawKind;
use watertable_encryption::ArchiveKey;
use watertable_objects::{Error, Object, Objects, Store};
use watertable_runtime::Environment;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

const MAGIC: &[u8; 3] = b"WTA";
const VERSION: u8 = 1;
const HEADER_BYTES: usize = 20;
/// No object has more content.
const CONTENT_BYTES_MAX: usize = 1 << 30;

/// The keys of an archive. `None` stands for no encryption.
#[derive(Clone, Debug, Default)]
pub struct Keys {
    /// For new objects.
    pub current: Option<ArchiveKey>,
    /// Objects with these are read, too.
    pub former: Vec<Option<ArchiveKey>>,
}

fn id_of(key: &Option<ArchiveKey>) -> u64 {
    key.as_ref().map_or(0, ArchiveKey::id)
}

/// Tells from the header of an object which key it needs.
#[derive(Clone, Debug)]
pub struct KeyReader {
    store: Store,
    /// The id of the key for new objects; 0: they are not encrypted.
    pub current: u64,
    /// Those of the former keys.
    pub former: Vec<u64>,
}

impl KeyReader {
    /// A reader of a store that is not [`wrapped`].
    pub fn new(store: Store, keys: &Keys) -> Self {
        Self { store, current: id_of(&keys.current), former: keys.former.iter().map(id_of).collect() }
    }

    /// What is wrong with an object by its header; `None`: it has the current key.
    pub async fn flaw_of(&self, path: &str) -> Result<Option<FlawKind>, Error> {
        let header = match self.store.get(path, Some(0..HEADER_BYTES as u64)).await {
            // An empty object has no such range.
            Err(Error::Refused(_) | Error::Unavailable(_)) => self.store.get(path, None).await?,
            header => header?,
        };
        let id = header.strip_prefix(MAGIC).and_then(|rest| rest.get(1..)?.first_chunk().copied());
        Ok(match id.map(u64::from_le_bytes) {
            None => Some(FlawKind::Damaged("it is not an object of an archive".to_owned())),
            Some(id) if id == self.current => None,
            Some(id) if self.former.contains(&id) => Some(FlawKind::FormerKey(id)),
            Some(id) => Some(FlawKind::UnknownKey(id)),
        })
    }
}

/// A store that puts each object into an envelope.
pub fn wrapped(store: Store, keys: Keys, environment: &Environment) -> Store {
    Arc::new(Wrapped {
        store,
        codec: Arc::new(Codec { keys, random: environment.random.clone() }),
        environment: environment.clone(),
    })
}

struct Codec {
    keys: Keys,
    random: Arc<dyn Fn() -> u64 + Send + Sync>,
}

fn checksum(path: &str, bytes: &[u8]) -> u64 {
    xxh3_64_with_seed(bytes, xxh3_64(path.as_bytes()))
}

impl Codec {
    fn wrap(&self, path: &str, content: &[u8]) -> Bytes {
        let key = self.keys.current.as_ref();
        let salt = key.map_or(0, |_| (self.random)());
        let mut out = Vec::with_capacity(content.len() / 2 + 128);
        out.put_slice(MAGIC);
        out.put_u8(VERSION);
        out.put_u64_le(key.map_or(0, ArchiveKey::id));
        out.put_u64_le(salt);
        out.put_slice(&lz4_flex::block::compress_prepend_size(content));
        if let Some(key) = key {
            let seal =
                key.of_object(salt, self.random.clone()).seal(path.as_bytes(), &mut out[HEADER_BYTES..]);
            out.put_slice(&seal);
        }
        out.put_u64_le(checksum(path, &out));
        out.into()
    }

    fn unwrap(&self, path: &str, object: &[u8]) -> Result<Bytes, Error> {
        let damaged = |why: &str| Error::Damaged(path.to_owned(), why.to_owned());
        let unfit = |why: &str| Error::Key(path.to_owned(), why.to_owned());
        if is_web_page(object) {
            return Err(Error::Unavailable(format!("a web page came in place of {path}, as from a proxy")));
        }
        let whole = object
            .split_last_chunk()
            .filter(|(rest, _)| rest.len() >= HEADER_BYTES && rest.starts_with(MAGIC));
        let (mut rest, sum) = whole.ok_or_else(|| damaged("it is not an object of an archive"))?;
        if u64::from_le_bytes(*sum) != checksum(path, rest) {
            return Err(damaged("its checksum does not match"));
        }
        rest.advance(MAGIC.len());
        let (version, id, salt) = (rest.get_u8(), rest.get_u64_le(), rest.get_u64_le());
        if version != VERSION {
            return Err(unfit("was written by a newer version of Watertable"));
        }
        let mut keys = self.keys.former.iter().chain([&self.keys.current]);
        let opened;
        match keys.find(|key| id_of(key) == id) {
            Some(None) => {}
            Some(Some(key)) => {
                opened = key.of_object(salt, self.random.clone()).opened(path.as_bytes(), rest);
                rest = opened.as_deref().ok_or_else(|| damaged("it was changed after it was encrypted"))?;
            }
            // Whoever can write to the store could have made it.
            None if id == 0 => {
                return Err(unfit("is not encrypted: to trust it, add --former-archive-key none"));
            }
            None if self.keys.current.is_none() => return Err(unfit("is encrypted: give its --archive-key")),
            None => {
                return Err(unfit(
                    "is encrypted with another key: give that as --archive-key or --former-archive-key",
                ));
            }
        }
        let length =
            rest.try_get_u32_le().ok().map(|length| length as usize).filter(|it| *it <= CONTENT_BYTES_MAX);
        let content = length.and_then(|length| lz4_flex::block::decompress(rest, length).ok());
        content.map(Bytes::from).ok_or_else(|| damaged("it does not decompress"))
    }
}

struct Wrapped {
    store: Store,
    codec: Arc<Codec>,
    environment: Environment,
}

pub(super) fn interrupted(error: std::io::Error) -> Error {
    Error::Unavailable(error.to_string())
}

#[async_trait]
impl Objects for Wrapped {
    async fn put(&self, path: &str, content: Bytes) -> Result<(), Error> {
        let (codec, name) = (self.codec.clone(), path.to_owned());
        let object =
            self.environment.blocking(move || codec.wrap(&name, &content)).await.map_err(interrupted)?;
        self.store.put(path, object).await
    }

    async fn get(&self, path: &str, range: Option<Range<u64>>) -> Result<Bytes, Error> {
        assert!(range.is_none(), "objects of the archive are read whole");
        let (codec, name, object) = (self.codec.clone(), path.to_owned(), self.store.get(path, None).await?);
        self.environment.blocking(move || codec.unwrap(&name, &object)).await.map_err(interrupted)?
    }

    async fn list(&self, folder: &str, after: &str) -> Result<Vec<Object>, Error> {
        self.store.list(folder, after).await
    }

    async fn folders(&self) -> Result<Vec<String>, Error> {
        self.store.folders().await
    }

    async fn delete(&self, paths: Vec<String>) -> Result<(), Error> {
        self.store.delete(paths).await
    }
}

/// A proxy may send one with the status 200 while the store behind it is away. That says nothing about the object.
fn is_web_page(object: &[u8]) -> bool {
    let text = object.trim_ascii_start();
    let begins_with = |tag: &[u8]| text.get(..tag.len()).is_some_and(|start| start.eq_ignore_ascii_case(tag));
    begins_with(b"<!doctype html") || begins_with(b"<html")
}

#[cfg(test)]
mod tests {
    use watertable_encryption::MasterKey;

    use super::*;

    fn codec(current: Option<u8>, former: &[Option<u8>]) -> Codec {
        let key = |byte: Option<u8>| byte.map(|byte| MasterKey([byte; 32]).into());
        let keys = Keys { current: key(current), former: former.iter().copied().map(key).collect() };
        Codec { keys, random: Arc::new(|| 7) }
    }

    #[test]
    fn every_changed_byte_and_every_other_name_is_noticed() {
        for codec in [codec(None, &[]), codec(Some(1), &[])] {
            let object = codec.wrap("a/b", b"a secret");
            assert_eq!(codec.unwrap("a/b", &object).as_deref(), Ok(&b"a secret"[..]));
            assert_eq!(object.windows(6).any(|it| it == b"secret"), codec.keys.current.is_none());
            assert!(matches!(codec.unwrap("a/c", &object), Err(Error::Damaged(..))));
            for at in 0..object.len() {
                let mut changed = object.to_vec();
                changed[at] ^= 1;
                assert!(matches!(codec.unwrap("a/b", &changed), Err(Error::Damaged(..))), "byte {at}");
                assert!(matches!(codec.unwrap("a/b", &object[..at]), Err(Error::Damaged(..))), "{at} bytes");
            }
        }
    }

    #[test]
    fn the_page_of_a_proxy_is_an_outage() {
        for page in ["<html>maintenance</html>", "\n<!DOCTYPE html>"] {
            assert!(matches!(codec(None, &[]).unwrap("a/b", page.as_bytes()), Err(Error::Unavailable(_))));
        }
    }

    #[test]
    fn only_the_given_keys_are_trusted() {
        let reads = |reader: Codec| {
            [None, Some(1), Some(2)].map(|key| reader.unwrap("a", &codec(key, &[]).wrap("a", b"")).is_ok())
        };
        assert_eq!(reads(codec(None, &[])), [true, false, false]);
        assert_eq!(reads(codec(Some(2), &[])), [false, false, true]);
        assert_eq!(reads(codec(Some(2), &[Some(1)])), [false, true, true]);
        assert_eq!(reads(codec(Some(2), &[None])), [true, false, true]);
    }
}
