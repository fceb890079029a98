//! Tests of what happens when a store is opened that is in use, damaged, or of another engine.

use std::collections::BTreeSet;
use std::path::Path;

use super::contract::{CACHE_BYTES, ONE, Subject, all, batch, encryption, get, open_one, open_whole, text};
use super::{Engine, Error, MemoryItems, open, open::condemn};

#[test]
fn a_locked_store_is_refused() {
    for engine in [Engine::Fjall, Engine::Redb, Engine::Sled] {
        let subject = Subject::new(engine);
        subject.items.commit(batch(ONE, "1", &[("a", Some("x"))])).unwrap();
        let second = open_one(engine, subject.directory.path());
        assert!(matches!(second, Err(Error::Locked { .. })));
        assert_eq!(get(&*subject.items, "a"), text("x"));
    }
}

#[test]
fn another_engines_store_is_refused() {
    for (engine, other) in
        [(Engine::Fjall, Engine::Sled), (Engine::Sled, Engine::Redb), (Engine::Redb, Engine::Fjall)]
    {
        let mut subject = Subject::new(engine);
        subject.items = MemoryItems::new().items();
        let second = open_one(other, subject.directory.path());
        assert!(matches!(second, Err(Error::Foreign { .. })));
        assert!(open_one(engine, subject.directory.path()).is_ok());
    }
}

#[test]
fn a_damaged_or_condemned_store_is_quarantined() {
    for engine in [Engine::Fjall, Engine::Redb, Engine::Sled] {
        let mut subject = Subject::new(engine);
        subject.items.commit(batch(ONE, "1", &[("a", Some("x"))])).unwrap();
        subject.items = MemoryItems::new().items();
        let path = subject.directory.path();
        let mut quarantined = BTreeSet::new();
        for round in 1..4 {
            if round == 2 {
                condemn(engine, path).unwrap();
            } else {
                damage(&path.join(engine.to_string()), round);
            }
            std::fs::write(path.join(format!("{engine}.damaged")), "").unwrap();
            let opened = open_one(engine, path).expect("an empty store opens");
            assert!(!opened.items.is_damaged());
            assert_eq!((all(&*opened.items), opened.items.groups().unwrap()), (vec![], vec![]));
            let aside = opened.quarantined.clone().expect("it was put aside");
            assert!(aside.exists());
            assert!(quarantined.insert(aside));
            opened.items.commit(batch(ONE, "1", &[("a", Some("x"))])).unwrap();
            drop(opened);
            let again = open_whole(engine, path);
            assert_eq!(get(&*again, "a"), text("x"));
        }
    }
}

/// Overwrites the engine's files with garbage, or truncates them.
fn damage(path: &Path, round: u64) {
    for entry in std::fs::read_dir(path).unwrap() {
        let entry = entry.unwrap().path();
        if entry.is_dir() {
            damage(&entry, round);
        } else if round == 1 {
            std::fs::write(&entry, vec![0xa5; 4096]).unwrap();
        } else {
            std::fs::OpenOptions::new().write(true).open(&entry).unwrap().set_len(3).unwrap();
        }
    }
}

#[test]
fn engines_have_names() {
    for engine in [Engine::Fjall, Engine::Redb, Engine::Sled, Engine::Memory] {
        assert_eq!(engine.to_string().parse::<Engine>().unwrap(), engine);
    }
    assert!("rocksdb".parse::<Engine>().is_err());
}

#[test]
fn only_redb_encrypts() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    for engine in [Engine::Fjall, Engine::Sled] {
        let opened = open(Some(engine), directory.path(), CACHE_BYTES, Some(&encryption()));
        assert!(matches!(opened, Err(Error::Plain { .. })));
    }
    let opened = open(None, directory.path(), CACHE_BYTES, Some(&encryption())).expect("it opens");
    opened.items.commit(batch(ONE, "secret state", &[("secret key", Some("secret value"))])).unwrap();
    drop(opened);
    let stored = std::fs::read(directory.path().join("redb/db")).expect("its file");
    assert!(stored.len() > 4096 && !stored.windows(6).any(|part| part == b"secret"));
}
