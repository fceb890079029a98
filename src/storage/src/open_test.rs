//! Tests of what happens when a store is opened that is in use, damaged, or of another engine.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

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

/// A closed store of fjall with a small item in a table, and a large one in a blob file. Returns the large value, too.
fn closed_fjall() -> (Subject, String) {
    let mut subject = Subject::new(Engine::Fjall);
    let large = "large ".repeat(10_000);
    subject.items.commit(batch(ONE, "1", &[("a", Some("x")), ("b", Some(&large))])).unwrap();
    subject.items = MemoryItems::new().items();
    (subject, large)
}

/// The same without parity records, as older releases leave a store.
fn closed_fjall_without_parity() -> (Subject, String) {
    let (subject, large) = closed_fjall();
    std::fs::remove_dir_all(subject.directory.path().join("fjall/parity")).unwrap();
    (subject, large)
}

/// The files without which fjall does not open.
fn files_of_items(path: &Path) -> Vec<PathBuf> {
    let keyspace = path.join("fjall/keyspaces/1");
    let pointer = keyspace.join("current");
    let number = u64::from_le_bytes(*std::fs::read(&pointer).unwrap().first_chunk().unwrap());
    let only_file =
        |folder| std::fs::read_dir(keyspace.join(folder)).unwrap().next().unwrap().unwrap().path();
    vec![pointer, keyspace.join(format!("v{number}")), only_file("tables"), only_file("blobs")]
}

/// Damages a byte of one of the [`files_of_items`] in a new store, and opens it. Returns whether the byte was corrected.
fn is_corrected_by_a_start(kind: usize, place: usize, places: usize) -> bool {
    let (subject, large) = closed_fjall_without_parity();
    let path = subject.directory.path();
    let file = &files_of_items(path)[kind];
    let intact = std::fs::read(file).unwrap();
    // The table begins with a block of items, which a start does not read.
    let tail_bytes = intact.len().min(1536);
    let offset = intact.len() - tail_bytes + tail_bytes * place / places;
    let mut damaged = intact.clone();
    damaged[offset] ^= [0x01, 0x40, 0x03][place % 3];
    std::fs::write(file, &damaged).unwrap();
    // The open store may merge its files, and delete this one.
    let link = path.join("link");
    std::fs::hard_link(file, &link).unwrap();

    let opened = open_one(Engine::Fjall, path).unwrap();
    assert_eq!(opened.quarantined, None, "{file:?} at {offset}");
    // A start does not read every byte, and leaves the rest to the repair.
    let is_corrected = std::fs::read(link).unwrap() == intact;
    if is_corrected {
        assert_eq!([get(&*opened.items, "a"), get(&*opened.items, "b")], [text("x"), Some(large.into())]);
    }
    is_corrected
}

#[test]
#[ignore = "slow"]
fn one_wrong_byte_in_any_file_does_not_cost_the_store() {
    const PLACES: usize = 16;
    for kind in 0..4 {
        let corrected = (0..PLACES).filter(|place| is_corrected_by_a_start(kind, *place, PLACES)).count();
        assert!(corrected > PLACES / 2, "{corrected} in file {kind}");
    }
}

fn change_file(file: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = std::fs::read(file).unwrap();
    change(&mut bytes);
    std::fs::write(file, bytes).unwrap();
}

#[test]
#[ignore = "slow"]
fn a_wrong_byte_is_corrected_although_the_items_of_its_file_are_damaged_too() {
    // These lie in the trailer, in the table of contents, and in the metadata.
    for distance_from_end in [20, 45, 250] {
        for kind in [2, 3] {
            let (subject, _) = closed_fjall_without_parity();
            let path = subject.directory.path();
            change_file(&files_of_items(path)[kind], |bytes| {
                bytes[..64].fill(0);
                let offset = bytes.len() - distance_from_end;
                bytes[offset] ^= 1;
            });
            assert_eq!(
                open_one(Engine::Fjall, path).unwrap().quarantined,
                None,
                "{distance_from_end} in {kind}"
            );
        }
    }
}

#[test]
fn a_flipped_bit_in_the_version_is_corrected() {
    let (subject, _) = closed_fjall_without_parity();
    let path = subject.directory.path();
    for bit in 0..32 {
        change_file(&path.join("fjall/version"), |bytes| bytes[bit / 8] ^= 1 << (bit % 8));
        assert_eq!(get(&*open_whole(Engine::Fjall, path), "a"), text("x"), "bit {bit}");
    }
}

#[test]
fn the_version_of_a_later_release_is_not_overwritten() {
    let (subject, _) = closed_fjall();
    let path = subject.directory.path();
    change_file(&path.join("fjall/version"), |bytes| bytes[3] += 1);
    let aside = open_one(Engine::Fjall, path).unwrap().quarantined.unwrap();
    assert_eq!(std::fs::read(aside.join("version")).unwrap(), b"FJL\x04");
}

#[test]
fn a_lost_sector_at_the_end_of_every_file_is_restored() {
    fn lose_sectors(path: &Path) {
        if path.is_dir() {
            std::fs::read_dir(path).unwrap().for_each(|entry| lose_sectors(&entry.unwrap().path()));
        } else {
            change_file(path, |bytes| bytes.iter_mut().rev().take(4096).for_each(|byte| *byte = 0));
        }
    }
    let (subject, large) = closed_fjall();
    let path = subject.directory.path();
    lose_sectors(&path.join("fjall/keyspaces"));
    lose_sectors(&path.join("fjall/version"));

    let items = open_whole(Engine::Fjall, path);
    assert_eq!([get(&*items, "a"), get(&*items, "b")], [text("x"), Some(large.into())]);
}

#[test]
fn the_states_before_a_large_index_are_restored() {
    let mut subject = Subject::new(Engine::Fjall);
    let noise = |number: u64| number.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    let key = |number: u64| (0..125).map(|part| format!("{:016x}", noise(number * 125 + part))).collect();
    let keys: Vec<String> = (0..1500).map(key).collect();
    let writes: Vec<_> = keys.iter().map(|key| (key.as_str(), Some("x"))).collect();
    subject.items.commit(batch(ONE, "the state", &writes)).unwrap();
    subject.items = MemoryItems::new().items();
    let path = subject.directory.path();
    let mut distances = Vec::new();
    for table in std::fs::read_dir(path.join("fjall/keyspaces/1/tables")).unwrap() {
        change_file(&table.unwrap().path(), |bytes| {
            let Some(offset) = bytes.windows(9).position(|part| part == b"the state") else { return };
            bytes[offset..offset + 9].fill(0);
            distances.push(bytes.len() - offset);
        });
    }
    assert!(distances.iter().any(|distance| *distance > 1 << 20), "{distances:?}");
    assert_eq!(open_whole(Engine::Fjall, path).groups().unwrap(), [ONE]);
}

#[test]
fn damage_in_an_open_store_is_found_and_does_not_replace_the_parity() {
    for name in ["tables/0", "current"] {
        let (subject, _) = closed_fjall();
        let path = subject.directory.path();
        let items = open_whole(Engine::Fjall, path);
        change_file(&path.join("fjall/keyspaces/0").join(name), |bytes| bytes.fill(0));
        items.commit(batch(ONE, "2", &[("a", Some("y"))])).unwrap();
        let mut verified = items.repair().verify_file(None);
        while let Ok(Some(file)) = verified {
            verified = items.repair().verify_file(Some(file.id));
        }
        assert!(verified.is_err(), "{name}");
        drop(items);
        assert_eq!(get(&*open_whole(Engine::Fjall, path), "a"), text("y"), "{name}");
    }
}

#[test]
fn a_store_that_is_known_to_be_damaged_gets_its_lost_sectors_back() {
    let (subject, large) = closed_fjall();
    let path = subject.directory.path();
    change_file(&files_of_items(path)[3], |blobs| blobs[100..200].fill(0));
    assert!(open_whole(Engine::Fjall, path).get(b"b").is_err());
    assert_eq!(get(&*open_whole(Engine::Fjall, path), "b"), Some(large.into()));
}

#[test]
fn a_pointer_with_a_wrong_number_is_restored() {
    let (subject, _) = closed_fjall();
    let path = subject.directory.path();
    change_file(&files_of_items(path)[0], |pointer| pointer[..2].fill(0xff));
    assert_eq!(get(&*open_whole(Engine::Fjall, path), "a"), text("x"));
}

#[test]
fn a_missing_list_is_not_replaced_by_an_older_one() {
    let (subject, _) = closed_fjall();
    let path = subject.directory.path();
    change_file(&files_of_items(path)[0], |pointer| {
        pointer[0] += 1;
        pointer[8..24].fill(0x55);
    });
    assert!(open_one(Engine::Fjall, path).unwrap().quarantined.is_some());
}

#[test]
fn the_parity_of_an_obsolete_file_is_deleted() {
    let (subject, _) = closed_fjall();
    let path = subject.directory.path();
    let list_name = files_of_items(path)[1].file_name().unwrap().to_str().unwrap().to_owned();
    let record = path.join(format!("fjall/parity/keyspaces.1.{list_name}"));
    assert!(record.exists());
    open_whole(Engine::Fjall, path).commit(batch(ONE, "2", &[("a", None)])).unwrap();
    assert!(!record.exists());
}

#[test]
fn two_wrong_bytes_in_a_list_are_not_corrected_without_parity() {
    let (subject, _) = closed_fjall_without_parity();
    let path = subject.directory.path();
    let list = &files_of_items(path)[1];
    let mut damaged = std::fs::read(list).unwrap();
    damaged[10] ^= 1;
    damaged[20] ^= 1;
    std::fs::write(list, &damaged).unwrap();

    let aside = open_one(Engine::Fjall, path).unwrap().quarantined.unwrap();
    assert_eq!(std::fs::read(aside.join(list.strip_prefix(path.join("fjall")).unwrap())).unwrap(), damaged);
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
