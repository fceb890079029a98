//! Tests that a purge removes deleted and overwritten values from the files, and nothing else.

use std::{fs, os::unix::fs::MetadataExt, path::Path, sync::atomic::Ordering};

use bytes::Bytes;
use watertable_core::{model::id::GroupId, partition::Batch};
use watertable_testing::polling::until;

use super::{
    Engine, Error, Items,
    space_test::{item_of, open_with_space},
};

const GROUP: GroupId = GroupId(1);

type Write = (Bytes, Option<Bytes>);

fn commit(items: &dyn Items, writes: impl IntoIterator<Item = Write>) {
    let writes = writes.into_iter().collect();
    items.commit(Batch { group: GROUP, state: "state".into(), writes }).unwrap();
    items.flush().unwrap();
}

fn purge(items: &dyn Items, room_bytes: u64) -> Result<(), Error> {
    let mut step = Ok(false);
    until("the purge ending", || {
        step = items.purge(room_bytes);
        !matches!(step, Ok(false))
    });
    step.map(drop)
}

/// Whether any file below a directory has these bytes.
fn holds(directory: &Path, bytes: &[u8]) -> bool {
    fs::read_dir(directory).unwrap().flatten().any(|entry| match fs::read(entry.path()) {
        Ok(content) => content.array_windows::<8>().any(|window| window == &bytes[bytes.len() - 8..]),
        Err(_) => entry.path().is_dir() && holds(&entry.path(), bytes),
    })
}

fn check(items: &dyn Items, expected: &[Write]) {
    let view = items.view().unwrap();
    for (key, value) in expected {
        assert!(view.get(key).unwrap() == *value);
    }
}

/// The large values are in blob files, and take several merges to move.
#[test]
fn fjall_keeps_no_deleted_key_and_no_old_value_of_any_size() {
    for (value_bytes, count) in [(200, 100), (8000, 1500)] {
        let directory = tempfile::tempdir().unwrap();
        let (store, _) = open_with_space(Engine::Fjall, directory.path());
        let mut items: Vec<Write> = (0..count).map(|number| item_of(value_bytes, GROUP, number)).collect();
        commit(&store, items.clone());
        let deleted_key = items[0].0.clone();
        let deleted_value = items[0].1.clone().unwrap();
        let overwritten = items[1].1.clone().unwrap();
        items[1].1 = Some("new".into());
        for item in items.iter_mut().step_by(10) {
            item.1 = None;
        }
        commit(&store, items.iter().step_by(10).chain([&items[1]]).cloned());
        let old = [deleted_key, deleted_value, overwritten];
        assert!(old.iter().all(|bytes| holds(directory.path(), bytes)), "the search finds what is there");

        purge(&store, u64::MAX).unwrap();
        until("the old files being deleted", || old.iter().all(|bytes| !holds(directory.path(), bytes)));
        check(&store, &items);
        drop(store);
        check(&open_with_space(Engine::Fjall, directory.path()).0, &items);
    }
}

/// Its file is encrypted, so the test can only see that it is a new one, too small for the old values.
#[test]
fn redb_moves_into_a_new_file_while_writes_go_on() {
    let directory = tempfile::tempdir().unwrap();
    let (store, _) = open_with_space(Engine::Redb, directory.path());
    let mut items: Vec<Write> = (0..2000).map(|number| item_of(2000, GROUP, number)).collect();
    commit(&store, items.clone());
    for item in &mut items[100..] {
        item.1 = None;
    }
    commit(&store, items.clone());
    let file = || directory.path().join("engine/db").metadata().unwrap();
    let before = file();

    assert!(!store.purge(u64::MAX).unwrap());
    items.push(item_of(2000, GROUP, 2000));
    commit(&store, items.last().cloned());
    purge(&store, u64::MAX).unwrap();
    assert_ne!(file().ino(), before.ino());
    assert!(file().blocks() < before.blocks() / 2, "{} of {} blocks", file().blocks(), before.blocks());
    drop(store);
    check(&open_with_space(Engine::Redb, directory.path()).0, &items);
}

#[test]
fn a_purge_without_room_fails_and_stops_no_write() {
    for engine in [Engine::Fjall, Engine::Redb] {
        let directory = tempfile::tempdir().unwrap();
        let (store, free) = open_with_space(engine, directory.path());
        purge(&store, u64::MAX).expect("an empty store is purged");
        let items: Vec<Write> = (0..100).map(|number| item_of(2000, GROUP, number)).collect();
        commit(&store, items.clone());

        let refused = purge(&store, 100_000).unwrap_err();
        assert!(format!("{refused:?}").contains("MiB more free space"), "{engine}: {refused:?}");
        free.store(0, Ordering::SeqCst);
        assert!(purge(&store, u64::MAX).is_err(), "{engine}: the room has gone since");
        assert_eq!(store.trouble(), None, "{engine}");
        free.store(u64::MAX, Ordering::SeqCst);
        purge(&store, u64::MAX).unwrap();
        check(&store, &items);
    }
}
