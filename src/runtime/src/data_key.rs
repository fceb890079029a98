//! The keys of a node: kept in the `key_files` of its data directory, encrypted with the operator's master key.

use std::{io, path::Path};

use serde::{Deserialize, Serialize};
use watertable_encryption::{Encryption, MasterKey};

use super::{
    Environment,
    key_files::{self, FILE, LOCK, Stored},
};

/// The master keys that an operator gives a node.
#[derive(Clone, Debug)]
pub struct MasterKeys {
    /// The one that encrypts the data key from now on.
    pub current: MasterKey,
    /// The one that encrypted it until now, if that was another.
    pub former: Option<MasterKey>,
    /// The current one as a key management service has encrypted it, if it comes from one.
    pub envelope: Option<Envelope>,
}

impl MasterKeys {
    /// Keys that open the data directory as it is, and leave its master key unchanged.
    pub fn without_rotation(self) -> Self {
        Self { current: self.former.unwrap_or(self.current), former: None, envelope: None }
    }
}

/// A master key that only a key management service can decrypt.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// The name by which the operator last gave the service's key.
    pub key_id: String,
    /// The encrypted master key, in base64.
    pub ciphertext: String,
}

/// Why a data directory cannot be decrypted, or encrypted.
#[derive(Debug, thiserror::Error)]
pub enum DataKeyError {
    /// There is no master key.
    #[error("the data directory is encrypted: give its master key (--encryption-key)")]
    NoMasterKey,
    /// There is another one, or the stored keys are damaged.
    #[error(
        "this is not the master key of the data directory, unless its {FILE} is damaged and has no spare copy; nothing was changed"
    )]
    WrongMasterKey,
    /// The directory has data from before.
    #[error(
        "the data directory holds data that are not encrypted: remove the node from its cluster, and start it with an \
         empty data directory"
    )]
    Plain,
    /// The disk failed.
    #[error("{FILE} cannot be read or written")]
    Io(#[from] io::Error),
}

/// The envelope of a data directory's master key, if it has one.
pub(super) fn envelope_of(data: &Path, environment: &Environment) -> io::Result<Option<Envelope>> {
    Ok(key_files::load(&*environment.files, data)?.and_then(|stored| stored.envelope))
}

/// The encryption of a data directory; `None` if it is not encrypted. A new directory gets a data key if there is a master
/// key.
pub fn encryption_of(
    data: &Path,
    keys: Option<&MasterKeys>,
    environment: &Environment,
) -> Result<Option<Encryption>, DataKeyError> {
    let files = &*environment.files;
    let random = environment.random.clone();
    // Of two processes started at once, the second must find the key that the first has made.
    let _lock = keys.map(|_| files.lock(&data.join(LOCK))).transpose()?;
    match (key_files::load(files, data)?, keys) {
        (None, None) => Ok(None),
        (Some(_), None) => Err(DataKeyError::NoMasterKey),
        (None, Some(MasterKeys { current, envelope, .. })) => {
            if files.list(&data.join("log")).is_ok_and(|names| !names.is_empty()) {
                return Err(DataKeyError::Plain);
            }
            let (encryption, keys) = Encryption::new(current, random);
            key_files::save(files, data, &Stored { keys, envelope: envelope.clone() })?;
            Ok(Some(encryption))
        }
        (Some(Stored { mut keys, envelope: before }), Some(MasterKeys { current, former, envelope })) => {
            if let Some(encryption) = Encryption::open(&keys, current, random.clone()) {
                // The same key has another name now. If that is an alias, its move must be recognized.
                if envelope.is_some() && *envelope != before {
                    key_files::save(files, data, &Stored { keys, envelope: envelope.clone() })?;
                } else if let Err(error) = key_files::restore(files, data, &Stored { keys, envelope: before })
                {
                    // A node must also start on a full disk.
                    tracing::warn!(%error, "could not write {FILE} or its spare copy");
                }
                return Ok(Some(encryption));
            }
            let opened = former.as_ref().and_then(|former| Encryption::open(&keys, former, random));
            let encryption = opened.ok_or(DataKeyError::WrongMasterKey)?;
            encryption.rewrap(&mut keys, current);
            key_files::save(files, data, &Stored { keys, envelope: envelope.clone() })?;
            tracing::info!("the data key is encrypted with the new master key");
            Ok(Some(encryption))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use watertable_log::{Files, MemoryFiles};
    use watertable_storage::Engine;

    use super::*;

    fn keys(current: &str, former: Option<&str>) -> MasterKeys {
        let key = |digit: &str| digit.repeat(64).parse().expect("64 digits");
        MasterKeys { current: key(current), former: former.map(key), envelope: None }
    }

    #[test]
    fn a_directory_is_encrypted_from_its_beginning_or_never() {
        let files = MemoryFiles::new();
        let mut environment = Environment::production(Some(Engine::Memory), 0);
        environment.files = Arc::new(files.clone());
        let data = Path::new("/data");
        files.create_dir(data).expect("created");
        let open = |keys: Option<MasterKeys>| encryption_of(data, keys.as_ref(), &environment);
        assert!(open(None).expect("nothing is there").is_none());
        assert!(open(Some(keys("a", None))).expect("it is new").is_some());
        assert!(open(Some(keys("a", None))).expect("the right key").is_some());
        assert!(matches!(open(None), Err(DataKeyError::NoMasterKey)));
        assert!(matches!(open(Some(keys("b", None))), Err(DataKeyError::WrongMasterKey)));
        assert!(matches!(open(Some(keys("b", Some("c")))), Err(DataKeyError::WrongMasterKey)));
        assert!(open(Some(keys("b", Some("a")))).expect("the former key is right").is_some());
        assert!(open(Some(keys("b", None))).expect("it is the key now").is_some());

        let old = Path::new("/old");
        files.create_dir(&old.join("log/plain")).expect("created");
        let opened = encryption_of(old, Some(&keys("a", None)), &environment);
        assert!(matches!(opened, Err(DataKeyError::Plain)));
    }

    /// An encrypted data directory whose master key is "a".
    struct Directory {
        folder: tempfile::TempDir,
        environment: Environment,
    }

    impl Directory {
        fn new() -> Self {
            let environment = Environment::production(Some(Engine::Memory), 0);
            let directory = Self { folder: tempfile::tempdir().unwrap(), environment };
            assert!(directory.opens_with("a", None));
            directory
        }

        fn opens_with(&self, current: &str, former: Option<&str>) -> bool {
            encryption_of(self.folder.path(), Some(&keys(current, former)), &self.environment).is_ok()
        }

        fn read(&self, name: &str) -> Vec<u8> {
            std::fs::read(self.folder.path().join(name)).unwrap()
        }

        fn write(&self, name: &str, content: &[u8]) {
            std::fs::write(self.folder.path().join(name), content).unwrap();
        }
    }

    const SPARE_FILE: &str = "encryption.spare.json";

    #[test]
    fn either_file_of_keys_is_restored_from_the_other() {
        let directory = Directory::new();
        for name in [FILE, SPARE_FILE] {
            let intact = directory.read(name);
            let mut damaged_versions = vec![vec![0; intact.len()]];
            for offset in [0, 60, intact.len() / 2] {
                let mut flipped = intact.clone();
                flipped[offset] ^= 1;
                damaged_versions.push(flipped);
            }
            // An escape shifts all later characters of a text.
            let mut escaped = intact.clone();
            escaped[intact.len() / 2..][..2].copy_from_slice(br"\/");
            damaged_versions.push(escaped);
            let mut overwritten = intact.clone();
            overwritten[intact.len() / 2..][..100].fill(b'A');
            damaged_versions.push(overwritten);

            for damaged in damaged_versions {
                directory.write(name, &damaged);
                assert!(directory.opens_with("a", None));
                assert!(directory.read(name) == intact, "{name}");
            }
        }
    }

    #[test]
    fn a_missing_file_of_keys_is_restored() {
        let directory = Directory::new();
        let intact = directory.read(FILE);
        std::fs::remove_file(directory.folder.path().join(FILE)).unwrap();
        assert!(directory.opens_with("a", None));
        assert!(directory.read(FILE) == intact);
    }

    #[test]
    fn a_running_node_restores_both_files_of_keys_as_they_were_last_pruned() {
        let directory = Directory::new();
        let data = directory.folder.path();
        let mut environment = directory.environment.clone();
        environment.encryption = encryption_of(data, Some(&keys("a", None)), &environment).unwrap();
        let key_files = key_files::KeyFiles::open(data, &environment).unwrap().unwrap();
        let needed = watertable_encryption::Needed { live: [2].into(), last: 2 };
        key_files.prune(&needed, &needed).unwrap();
        let pruned = directory.read(FILE);
        assert!(!key_files.restore().unwrap());

        let mut overwritten = pruned.clone();
        overwritten[pruned.len() / 2..][..8].fill(b'A');
        directory.write(FILE, &overwritten);
        directory.write(SPARE_FILE, b"");
        assert!(key_files.restore().unwrap());
        assert!(directory.read(FILE) == pruned);
        assert!(!key_files.restore().unwrap());
    }

    #[test]
    fn an_outdated_spare_file_does_not_bring_back_a_former_master_key() {
        let directory = Directory::new();
        let outdated = directory.read(SPARE_FILE);
        assert!(directory.opens_with("b", Some("a")));
        directory.write(SPARE_FILE, &outdated);

        assert!(!directory.opens_with("a", None));
        assert!(directory.opens_with("b", None));
        directory.write(FILE, b"");
        assert!(directory.opens_with("b", None), "the start has updated the spare file");
    }
}
