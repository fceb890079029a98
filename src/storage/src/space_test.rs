//! Tests that fjall and redb return the space of removed items, and outlast a full disk.

use std::{
    collections::BTreeSet,
    ops::{Bound, ControlFlow},
    os::unix::fs::MetadataExt,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use watertable_core::{model::id::GroupId, partition::Batch};
use watertable_testing::polling::until;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    Engine, Error, Items, Reclaimed, Trouble,
    contract::{CACHE_BYTES, Subject, encryption, span},
    directory::DirectoryLock,
    disk::Disk,
    fjall::{Fjall, writeback::FREE_BYTES_MIN},
    redb::{Purpose, Redb},
    rounds::Rounds,
    space::FreeBytes,
    store::Store,
    watch::Watch,
};

const ITEM_BYTES: u64 = 2000;
/// The groups that are removed. Those before and after them stay.
const REMOVED: [GroupId; 3] = [GroupId(2), GroupId(3), GroupId(4)];
const KEPT: [GroupId; 2] = [GroupId(1), GroupId(5)];

/// An item that does not compress. Its key begins with its group.
fn item(group: GroupId, number: u64) -> (Bytes, Option<Bytes>) {
    item_of(ITEM_BYTES, group, number)
}

pub(super) fn item_of(bytes: u64, group: GroupId, number: u64) -> (Bytes, Option<Bytes>) {
    let key = [&[group.0 as u8][..], &xxh3_64(&number.to_le_bytes()).to_be_bytes()].concat();
    let parts = (0..bytes / 8).map(|part| xxh3_64(&(number << 32 | part << 8 | group.0).to_le_bytes()));
    (key.into(), Some(parts.flat_map(u64::to_le_bytes).collect()))
}

fn put(items: &dyn Items, group: GroupId, numbers: std::ops::Range<u64>) {
    let writes = numbers.map(|number| item(group, number)).collect();
    items.commit(Batch { group, state: "state".into(), writes }).unwrap();
}

/// Writes about 6 MB that are removed later, and 100 items of each group that stays.
fn fill(items: &dyn Items) {
    for round in 0..10 {
        REMOVED.iter().for_each(|group| put(items, *group, round * 100..(round + 1) * 100));
        KEPT.iter().for_each(|group| put(items, *group, round * 10..(round + 1) * 10));
        items.flush().unwrap();
    }
}

fn remove(items: &dyn Items) {
    for group in REMOVED {
        items.remove_begin(group, &[span(&[group.0 as u8], Some(&[group.0 as u8 + 1]))]).unwrap();
    }
    items.remove_finish(&REMOVED, &|| true).unwrap();
    assert!(items.has_garbage());
}

fn reclaim(items: &dyn Items) {
    until("the space being reclaimed", || matches!(items.reclaim().unwrap(), Reclaimed::Done(_)));
    assert!(!items.has_garbage());
}

/// Checks that there are exactly these items of each group that stays.
fn check(items: &dyn Items, numbers: std::ops::Range<u64>) {
    let expected = KEPT.iter().flat_map(|group| numbers.clone().map(|number| item(*group, number)));
    let (mut expected, mut found): (Vec<_>, _) = (expected.collect(), Vec::new());
    expected.sort();
    let read = items.range(Bound::Unbounded, Bound::Unbounded, false, &mut |key, value| {
        found.push((Bytes::copy_from_slice(key), Some(Bytes::copy_from_slice(value))));
        ControlFlow::Continue(())
    });
    read.unwrap();
    assert!(found == expected, "{} items instead of {}", found.len(), expected.len());
}

/// The disk space of all files below a directory.
pub(super) fn used_bytes(directory: &Path) -> u64 {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => used_bytes(&entry.path()),
        metadata => metadata.map_or(0, |metadata| metadata.blocks() * 512),
    });
    sizes.sum()
}

/// A store on a disk with as much free space as the returned number says.
pub(super) fn open_with_space(engine: Engine, path: &Path) -> (Store, Arc<AtomicU64>) {
    let free = Arc::new(AtomicU64::new(u64::MAX));
    let (lock, measured) = (Arc::new(DirectoryLock::take(path).unwrap()), free.clone());
    let (path, free_bytes) =
        (path.join("engine"), FreeBytes(Arc::new(move || measured.load(Ordering::SeqCst))));
    let disk: Box<dyn Disk> = if engine == Engine::Fjall {
        Box::new(Rounds::new(Fjall::open(&path, CACHE_BYTES, free_bytes).unwrap(), lock).unwrap())
    } else {
        let redb = Redb::open(&path, CACHE_BYTES, &encryption(), Purpose::Items, free_bytes).unwrap();
        Box::new(Rounds::new(redb, lock).unwrap())
    };
    let store = Store::open(disk, None, Watch::default()).unwrap();
    store.recover(&mut BTreeSet::new()).unwrap();
    (store, free)
}

#[test]
fn the_space_of_removed_items_returns_also_after_a_crash() {
    for engine in [Engine::Fjall, Engine::Redb] {
        let mut subject = Subject::new(engine);
        fill(&*subject.items);
        let before = used_bytes(subject.directory.path());
        remove(&*subject.items);
        subject.items.reclaim().unwrap();
        subject.crash();
        reclaim(&*subject.items);
        until("the files being small", || used_bytes(subject.directory.path()) < before / 5);
        check(&*subject.items, 0..100);
        subject.reopen();
        check(&*subject.items, 0..100);
        assert!(!subject.items.has_garbage(), "{engine}");
    }
}

#[test]
fn a_removal_returns_the_space_of_items_that_were_deleted_before_it() {
    let directory = tempfile::tempdir().unwrap();
    let (store, _) = open_with_space(Engine::Fjall, directory.path());
    KEPT.iter().for_each(|group| put(&store, *group, 0..10));
    put(&store, REMOVED[0], 0..400);
    store.flush().unwrap();
    let writes = (1..400).map(|number| (item(REMOVED[0], number).0, None)).collect();
    store.commit(Batch { group: REMOVED[0], state: "state".into(), writes }).unwrap();
    remove(&store);
    reclaim(&store);
    assert!(store.size_bytes() < 40 * ITEM_BYTES, "{}", store.size_bytes());
    check(&store, 0..10);
}

#[test]
fn a_removal_returns_its_part_of_blob_files_once_there_is_room() {
    const LARGE: u64 = 8000;
    let directory = tempfile::tempdir().unwrap();
    let (store, free) = open_with_space(Engine::Fjall, directory.path());
    // Each round makes one file, of which a quarter is removed later.
    for round in 0..10 {
        for (group, count) in [(KEPT[0], 15), (REMOVED[0], 5)] {
            let writes = (0..count).map(|number| item_of(LARGE, group, round * count + number)).collect();
            store.commit(Batch { group, state: "state".into(), writes }).unwrap();
        }
        store.flush().unwrap();
    }
    remove(&store);
    free.store(FREE_BYTES_MIN + LARGE, Ordering::SeqCst);
    until("it waiting for room", || store.reclaim().unwrap() != Reclaimed::Partly);
    assert!(store.has_garbage() && store.trouble().is_none());
    free.store(u64::MAX, Ordering::SeqCst);
    reclaim(&store);
    assert!(store.size_bytes() < 155 * LARGE, "{}", store.size_bytes());
    for (key, value) in (0..150).map(|number| item_of(LARGE, KEPT[0], number)) {
        assert!(store.view().unwrap().get(&key).unwrap() == value);
    }
}

#[test]
fn writes_and_views_go_on_while_redb_moves_into_a_copy() {
    let directory = tempfile::tempdir().unwrap();
    let (store, _) = open_with_space(Engine::Redb, directory.path());
    fill(&store);
    remove(&store);
    let (view, mut next) = (store.view().unwrap(), 0);
    while store.reclaim().unwrap() == Reclaimed::Partly {
        for group in KEPT {
            let writes = vec![(item(group, next).0, None), item(group, next + 100)];
            store.commit(Batch { group, state: "state".into(), writes }).unwrap();
        }
        store.flush().unwrap();
        next += 1;
    }
    assert!(next > 3, "it takes several steps, not {next}");
    let (key, value) = item(KEPT[0], 0);
    assert_eq!(view.get(&key).unwrap(), value, "the old file stays for a view");
    drop(view);
    reclaim(&store);
    drop(store);
    check(&open_with_space(Engine::Redb, directory.path()).0, next..next + 100);
}

#[test]
fn redb_shrinks_in_place_if_a_copy_runs_out_of_room() {
    let directory = tempfile::tempdir().unwrap();
    let (store, free) = open_with_space(Engine::Redb, directory.path());
    fill(&store);
    let before = used_bytes(directory.path());
    remove(&store);
    free.store(100 << 20, Ordering::SeqCst);
    assert_eq!([(); 2].map(|()| store.reclaim().unwrap()), [Reclaimed::Partly; 2]);
    free.store(10 << 20, Ordering::SeqCst);
    assert_eq!(store.reclaim().unwrap(), Reclaimed::Later);
    free.store(100 << 20, Ordering::SeqCst);
    assert!(matches!(store.reclaim().unwrap(), Reclaimed::Done(_)));
    assert!(used_bytes(directory.path()) < before / 5);
    check(&store, 0..100);
}

#[test]
fn a_round_of_redb_waits_for_room() {
    let directory = tempfile::tempdir().unwrap();
    let (store, free) = open_with_space(Engine::Redb, directory.path());
    free.store(0, Ordering::SeqCst);
    KEPT.iter().for_each(|group| put(&store, *group, 0..10));
    assert!(store.flush().is_err());
    assert_eq!(store.trouble(), Some(Trouble::Full));
    check(&store, 0..10);
    free.store(u64::MAX, Ordering::SeqCst);
    until("the round being stored", || store.trouble().is_none());
    check(&store, 0..10);
}

#[test]
fn a_store_that_cannot_merge_stops_flushing_while_it_still_opens() {
    let directory = tempfile::tempdir().unwrap();
    let (store, free) = open_with_space(Engine::Fjall, directory.path());
    free.store(0, Ordering::SeqCst);
    let refused = (0..300).find(|number| {
        KEPT.iter().for_each(|group| put(&store, *group, *number..number + 1));
        store.flush().is_err()
    });
    assert_eq!(store.trouble(), Some(Trouble::Full));
    drop(store);
    let (store, _) = open_with_space(Engine::Fjall, directory.path());
    check(&store, 0..refused.unwrap_or(300));
}

#[test]
fn damage_in_removed_items_does_not_cost_the_others() {
    let directory = tempfile::tempdir().unwrap();
    let (store, _) = open_with_space(Engine::Fjall, directory.path());
    put(&store, REMOVED[0], 0..100);
    store.flush().unwrap();
    KEPT.iter().for_each(|group| put(&store, *group, 0..10));
    let removed = [span(&[REMOVED[0].0 as u8], Some(&[REMOVED[1].0 as u8]))];
    store.remove_begin(REMOVED[0], &removed).unwrap();
    drop(store);
    let tables = std::fs::read_dir(directory.path().join("engine/keyspaces/1/tables")).unwrap();
    let table = tables.map(|entry| entry.unwrap().path()).min().unwrap();
    let mut bytes = std::fs::read(&table).unwrap();
    bytes[50 * ITEM_BYTES as usize] ^= 1;
    std::fs::write(table, bytes).unwrap();

    let (store, _) = open_with_space(Engine::Fjall, directory.path());
    assert!(store.is_damaged());
    let view = store.view().unwrap();
    assert!((0..100).all(|number| view.get(&item(REMOVED[0], number).0).unwrap().is_none()));
    for (key, value) in KEPT.iter().flat_map(|group| (0..10).map(|number| item(*group, number))) {
        assert!(view.get(&key).unwrap() == value);
    }
    let (last, _) = (0..100).map(|number| item(REMOVED[0], number)).max().unwrap();
    let imported = store.import_begin(GroupId(9), &[span(&last, Some(&[REMOVED[1].0 as u8]))]);
    assert!(matches!(imported, Err(Error::Corrupt { .. })), "the next start would delete what it imports");
}

#[test]
fn a_merge_without_room_leaves_no_files_and_is_done_when_there_is_some() {
    let directory = tempfile::tempdir().unwrap();
    let (store, free) = open_with_space(Engine::Fjall, directory.path());
    free.store(0, Ordering::SeqCst);
    // More rounds than may be unmerged while all is well.
    for round in 0..20 {
        KEPT.iter().for_each(|group| put(&store, *group, round * 5..(round + 1) * 5));
        store.flush().unwrap();
    }
    until("the merge having failed", || store.trouble() == Some(Trouble::Full));
    let tables = || std::fs::read_dir(directory.path().join("engine/keyspaces/1/tables")).unwrap().count();
    assert_eq!(tables(), 20);
    assert!(store.reserve_bytes() >= 200 * ITEM_BYTES);
    check(&store, 0..100);
    free.store(u64::MAX, Ordering::SeqCst);
    until("the tables being merged", || store.trouble().is_none() && tables() < 4);
    check(&store, 0..100);
}
