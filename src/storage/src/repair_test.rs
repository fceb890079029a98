//! Damages the files of real engines, and repairs them while they are in use.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    ops::{Bound, ControlFlow},
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use watertable_core::{
    model::id::GroupId,
    partition::{Batch, Span},
};

use crate::{Engine, Error, Items, ItemsView, Salvaged, contract::encryption, next_key, open};

const GROUP: GroupId = GroupId(1);
const COUNT: u32 = 3000;

type Model = BTreeMap<Bytes, Bytes>;

fn key(number: u32) -> Bytes {
    format!("k{number:05}").into()
}

fn value(number: u32) -> Bytes {
    let noise = |part: u64| (u64::from(number) * 64 + part).wrapping_mul(0x9E37_79B9_7F4A_7C15).to_be_bytes();
    (0..32).flat_map(noise).collect::<Vec<u8>>().into()
}

fn opened(engine: Engine, path: &Path) -> crate::Opened {
    open(Some(engine), path, 64 * 1024, (engine == Engine::Redb).then(encryption).as_ref()).unwrap()
}

fn commit(items: &dyn Items, model: &mut Model, writes: Vec<(Bytes, Option<Bytes>)>) {
    for (key, value) in &writes {
        match value {
            Some(value) => model.insert(key.clone(), value.clone()),
            None => model.remove(key),
        };
    }
    items.commit(Batch { group: GROUP, state: "state".into(), writes }).unwrap();
}

/// Fills a store, and closes it.
fn fill(engine: Engine, path: &Path) -> Model {
    let items = opened(engine, path).items;
    let mut model = Model::new();
    commit(&*items, &mut model, (0..COUNT).map(|number| (key(number), Some(value(number)))).collect());
    items.flush().unwrap();
    model
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let children = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    children.flat_map(|child| if child.is_dir() { files(&child) } else { vec![child] }).collect()
}

fn flip(file: &Path, at: usize) {
    let mut bytes = fs::read(file).unwrap();
    bytes[at] ^= 1;
    fs::write(file, bytes).unwrap();
}

/// The file with the items.
fn largest(path: &Path) -> PathBuf {
    let candidates = files(path).into_iter().filter(|file| file.extension().is_none());
    candidates.max_by_key(|file| file.metadata().unwrap().len()).unwrap()
}

fn read_all(items: &dyn Items) -> Result<Model, Error> {
    let mut found = Model::new();
    items.range(Bound::Unbounded, Bound::Unbounded, false, &mut |key, value| {
        found.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        ControlFlow::Continue(())
    })?;
    Ok(found)
}

/// A store with one flipped bit among its items, which a read has met.
fn damaged(engine: Engine, path: &Path) -> (Arc<dyn Items>, Model) {
    let model = fill(engine, path);
    flip(&largest(path), 300_000);
    let store = opened(engine, path);
    assert!(store.quarantined.is_none());
    assert!(matches!(read_all(&*store.items), Err(Error::Corrupt { .. })), "{engine}");
    assert!(store.items.repair().has_damaged_files());
    (store.items, model)
}

fn salvage(items: &dyn Items, mut between_steps: impl FnMut(u32)) {
    for step in 0.. {
        if items.repair().salvage(&[GROUP]).unwrap() == Salvaged::Wholly {
            return;
        }
        between_steps(step);
    }
}

fn within(model: &Model, (from, to): &Span) -> Vec<(Bytes, Bytes)> {
    let is_within = |key: &Bytes| key >= from && to.as_ref().is_none_or(|to| key < to);
    model.iter().filter(|(key, _)| is_within(key)).map(|(key, value)| (key.clone(), value.clone())).collect()
}

#[test]
fn a_damaged_block_costs_only_its_own_items_and_no_write() {
    for engine in [Engine::Fjall, Engine::Redb] {
        let directory = tempfile::tempdir().unwrap();
        let (items, mut model) = damaged(engine, directory.path());
        salvage(&*items, |step| {
            let writes = vec![(key(step % 50), None), (key(COUNT - 1 - step % 50), Some(value(step)))];
            commit(&*items, &mut model, writes);
        });
        assert!(!items.repair().has_damaged_files() && items.is_damaged());

        // The hole outlasts a restart, and so do the old files.
        items.repair().delete_replaced_files().unwrap();
        drop(items);
        let items = opened(engine, directory.path()).items;
        let [hole] = &items.repair().holes()[..] else { panic!("{engine}: {:?}", items.repair().holes()) };
        let missing = within(&model, hole);
        assert!((1..100).contains(&missing.len()), "{engine}: {} items", missing.len());
        assert!(items.repair().has_replaced_files());
        for (key, value) in &model {
            let is_missing = missing.iter().any(|(other, _)| other == key);
            assert_eq!(items.get(key).ok(), (!is_missing).then(|| Some(value.clone())), "{engine}");
        }
        assert!(read_all(&*items).is_err());

        assert!(items.repair().begin_refill(hole));
        assert!(items.repair().finish_refill(hole, &missing).unwrap());
        assert_eq!(read_all(&*items).unwrap(), model);
        assert!(!items.is_damaged());
        items.repair().delete_replaced_files().unwrap();
        assert!(!directory.path().join(format!("{engine}.replaced-1")).exists());
    }
}

/// All items that can be read by their keys, in small pages.
fn readable_items(items: &dyn Items) -> Model {
    let mut found = Model::new();
    let mut next = Some(Bytes::new());
    while let Some(from) = next {
        let page = items.repair().readable_items(&(from, None), 100_000).unwrap();
        found.extend(page.items);
        next = page.end;
    }
    found
}

#[test]
fn the_items_around_a_damaged_block_are_found() {
    for engine in [Engine::Fjall, Engine::Redb] {
        let directory = tempfile::tempdir().unwrap();
        let (items, model) = damaged(engine, directory.path());
        let mut readable = model;
        readable.retain(|key, _| items.get(key).is_ok());
        assert!((COUNT - 100..COUNT).contains(&(readable.len() as u32)), "{engine}: {}", readable.len());
        assert_eq!(readable_items(&*items), readable, "{engine}");
    }
}

/// A store whose newer, small table has a damaged block, which spans many keys of the older table.
fn damaged_widely(path: &Path) -> (Arc<dyn Items>, Model) {
    let mut model = fill(Engine::Fjall, path);
    let older = files(path);
    let items = opened(Engine::Fjall, path).items;
    let newer = (0..COUNT).step_by(50).map(|number| (key(number), Some(value(COUNT + number))));
    commit(&*items, &mut model, newer.chain([(key(1201), None)]).collect());
    drop(items);
    let is_new_table = |file: &PathBuf| !older.contains(file) && file.parent().unwrap().ends_with("tables");
    flip(&files(path).into_iter().find(is_new_table).unwrap(), 6_000);
    (opened(Engine::Fjall, path).items, model)
}

#[test]
fn a_copy_is_filled_with_the_items_between_the_keys_of_a_damaged_block() {
    let directory = tempfile::tempdir().unwrap();
    let (items, mut model) = damaged_widely(directory.path());
    commit(&*items, &mut model, vec![("k01200-in-memory".into(), Some(value(0)))]);
    let readable = readable_items(&*items);
    assert!(readable.iter().all(|(key, value)| model.get(key) == Some(value)), "no value is outdated");
    assert!(readable.contains_key(b"k01200-in-memory".as_slice()));
    let lost = model.len() - readable.len();

    while items.repair().coming_holes().is_none() {
        items.repair().salvage(&[GROUP]).unwrap();
    }
    let holes = items.repair().coming_holes().unwrap();
    let fetched = within(&model, &holes[0]);
    assert!(lost > 0 && fetched.len() > 10 * lost, "{lost} of {} are lost", fetched.len());
    assert!(items.repair().begin_refill(&holes[0]));
    commit(&*items, &mut model, vec![(fetched[0].0.clone(), None)]);
    assert!(items.repair().fill_copy(&fetched).unwrap());
    items.repair().close_coming_holes(&holes);
    salvage(&*items, |_| {});
    assert!(!items.is_damaged());
    assert_eq!(read_all(&*items).unwrap(), model);
}

#[test]
fn a_key_that_is_written_where_no_replica_had_keys_is_readable_after_the_switch() {
    let directory = tempfile::tempdir().unwrap();
    let (items, mut model) = damaged_widely(directory.path());
    while items.repair().coming_holes().is_none() {
        items.repair().salvage(&[GROUP]).unwrap();
    }
    let hole = items.repair().coming_holes().unwrap().remove(0);
    let hidden = within(&model, &hole);
    let (owned_end, new_key) = (hidden[10].0.clone(), hidden[20].0.clone());

    items.repair().close_coming_holes_outside(&[(Bytes::new(), Some(owned_end.clone()))]);
    commit(&*items, &mut model, vec![(new_key.clone(), Some(value(7)))]);
    salvage(&*items, |_| {});

    assert_eq!(items.get(&new_key).unwrap(), Some(value(7)));
    assert_eq!(items.repair().holes(), [(hole.0, Some(owned_end))]);
}

fn read_range(view: &dyn ItemsView, (from, to): &Span, reverse: bool) -> Result<Vec<(Bytes, Bytes)>, Error> {
    let mut found = Vec::new();
    let before = to.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
    view.range(Bound::Included(from), before, reverse, &mut |key, value| {
        found.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        ControlFlow::Continue(())
    })?;
    if reverse {
        found.reverse();
    }
    Ok(found)
}

/// Makes a complete copy. Returns its only hole.
fn copy_without_switch(items: &dyn Items) -> Span {
    while items.repair().coming_holes().is_none() {
        items.repair().salvage(&[GROUP]).unwrap();
    }
    let [hole] = &items.repair().coming_holes().unwrap()[..] else { panic!("there are several holes") };
    hole.clone()
}

#[test]
fn a_waiting_copy_serves_the_part_of_a_damaged_block_that_has_lost_nothing() {
    for engine in [Engine::Fjall, Engine::Redb] {
        let directory = tempfile::tempdir().unwrap();
        let (items, mut model) = damaged(engine, directory.path());
        let hole = copy_without_switch(&*items);
        let lost = within(&model, &hole);
        // No key was ever written between the first two lost items.
        let unused: Span = (next_key(&lost[0].0), Some(lost[1].0.clone()));
        let new_key = next_key(&unused.0);
        commit(&*items, &mut model, vec![(new_key.clone(), Some(value(7))), (key(0), None)]);
        assert!(read_range(&*items.view().unwrap(), &unused, false).is_err(), "{engine}");

        items.repair().close_coming_holes(std::slice::from_ref(&unused));
        items.repair().read_from_copy();
        commit(&*items, &mut model, vec![(next_key(&new_key), Some(value(8))), (key(1), None)]);
        for reverse in [false, true] {
            for range in [&unused, &(Bytes::new(), Some(hole.0.clone()))] {
                let found = read_range(&*items.view().unwrap(), range, reverse).unwrap();
                assert_eq!(found, within(&model, range), "{engine}");
            }
            assert!(read_range(&*items.view().unwrap(), &hole, reverse).is_err(), "{engine}");
        }
        assert_eq!(items.get(&unused.0).unwrap(), None, "{engine}");
        // A hole can begin just before its damage.
        assert!(
            items.get(&lost[lost.len() / 2].0).is_err(),
            "{engine}: a lost item is not taken for deleted"
        );
    }
}

#[test]
fn the_damaged_files_serve_the_surviving_items_in_the_holes_of_a_waiting_copy() {
    let directory = tempfile::tempdir().unwrap();
    let (items, _) = damaged_widely(directory.path());
    let readable = readable_items(&*items);
    let hole = copy_without_switch(&*items);
    items.repair().read_from_copy();
    assert!(!within(&readable, &hole).is_empty());
    let view = items.view().unwrap();
    for (key, value) in readable {
        assert_eq!(items.get(&key).unwrap().as_ref(), Some(&value));
        assert_eq!(view.get(&key).unwrap(), Some(value));
    }
}

#[test]
fn a_view_shows_a_commit_in_both_the_copy_and_the_damaged_files_or_in_neither() {
    let directory = tempfile::tempdir().unwrap();
    let (items, mut model) = damaged(Engine::Fjall, directory.path());
    let in_hole = copy_without_switch(&*items).0;
    let outside = key(0);
    let mut write_both = |number| {
        let writes = [&in_hole, &outside].map(|key| (key.clone(), Some(value(number))));
        commit(&*items, &mut model, writes.into());
    };
    write_both(0);
    items.repair().read_from_copy();
    std::thread::scope(|scope| {
        // The reader counts the new values that it sees, so the test cannot pass without the two threads taking turns.
        let reader = scope.spawn(|| {
            let mut seen = BTreeSet::new();
            while seen.len() < 1000 {
                let view = items.view().unwrap();
                let value = view.get(&in_hole).unwrap();
                assert!(value == view.get(&outside).unwrap());
                seen.insert(value);
            }
        });
        (1..).take_while(|_| !reader.is_finished()).for_each(&mut write_both);
    });
}

/// A store whose waiting copy has a flipped bit, far from the damage of the old files.
fn with_damaged_copy(engine: Engine, path: &Path) -> (Arc<dyn Items>, Model, Span) {
    let (items, model) = damaged(engine, path);
    let hole = copy_without_switch(&*items);
    items.flush().unwrap();
    assert!(items.repair().read_from_copy());
    let file = largest(&path.join(format!("{engine}.1")));
    // redb's file has unused pages, so one bit might hit no item.
    for offset in (20_000..200_000).step_by(20_000) {
        flip(&file, offset);
    }
    (items, model, hole)
}

#[test]
fn the_old_files_take_over_a_read_that_meets_damage_in_the_copy() {
    for reverse in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let (items, model, hole) = with_damaged_copy(Engine::Fjall, directory.path());
        let view = items.view().unwrap();
        let before_hole = (Bytes::new(), Some(hole.0));
        assert_eq!(read_range(&*view, &before_hole, reverse).unwrap(), within(&model, &before_hole));
        for (key, value) in within(&model, &before_hole) {
            assert_eq!(view.get(&key).unwrap(), Some(value));
        }
        assert!(!items.repair().read_from_copy());
    }
}

#[test]
fn a_copy_that_was_damaged_while_it_waited_does_not_replace_the_old_files() {
    for engine in [Engine::Fjall, Engine::Redb] {
        let directory = tempfile::tempdir().unwrap();
        let (items, model, hole) = with_damaged_copy(engine, directory.path());
        let mut steps = std::iter::repeat_with(|| items.repair().verify_copy());
        let last = steps.find(|step| !matches!(step, Ok(Some(_)))).unwrap();
        assert!(matches!(last, Err(Error::Corrupt { .. })), "{engine}: {last:?}");
        assert_eq!(items.repair().coming_holes(), None, "{engine}: the salvage is cancelled");
        for (key, value) in within(&model, &(Bytes::new(), Some(hole.0))) {
            assert_eq!(items.get(&key).unwrap(), Some(value), "{engine}");
        }
    }
}

#[test]
fn the_files_of_a_cancelled_copy_stay_while_a_view_reads_them() {
    let directory = tempfile::tempdir().unwrap();
    let (items, model) = damaged(Engine::Fjall, directory.path());
    let before_hole = (Bytes::new(), Some(copy_without_switch(&*items).0));
    items.flush().unwrap();
    items.repair().read_from_copy();
    let view = items.view().unwrap();

    items.repair().cancel_salvage();
    assert!(directory.path().join("fjall.1").exists());
    assert!(items.repair().salvage(&[GROUP]).is_err(), "a new copy would get the same directory");
    assert_eq!(read_range(&*view, &before_hole, false).unwrap(), within(&model, &before_hole));

    drop(view);
    items.repair().cancel_salvage();
    assert!(!directory.path().join("fjall.1").exists());
}

#[test]
fn a_salvage_that_is_cut_off_leaves_the_old_files_in_use() {
    let directory = tempfile::tempdir().unwrap();
    let (items, model) = damaged(Engine::Fjall, directory.path());
    for _ in 0..5 {
        items.repair().salvage(&[GROUP]).unwrap();
    }
    drop(items);
    let items = opened(Engine::Fjall, directory.path()).items;
    assert!(items.repair().has_damaged_files() && !directory.path().join("fjall.1").exists());
    assert_eq!(items.get(&key(COUNT - 1)).unwrap().as_ref(), model.get(&key(COUNT - 1)));
}

#[test]
fn a_refill_deletes_wrong_items_and_keeps_newer_writes() {
    let directory = tempfile::tempdir().unwrap();
    let mut model = fill(Engine::Fjall, directory.path());
    let items = opened(Engine::Fjall, directory.path()).items;
    let range = (key(10), Some(key(20)));
    model.remove(&key(11));
    items.repair().distrust(std::slice::from_ref(&range)).unwrap();
    assert!(items.get(&key(11)).is_err() && !items.repair().has_damaged_files());

    assert!(items.repair().begin_refill(&range));
    let fetched = within(&model, &range);
    commit(&*items, &mut model, vec![(key(12), None), (key(13), Some("newer".into()))]);
    assert!(items.repair().finish_refill(&range, &fetched).unwrap());
    assert_eq!(read_all(&*items).unwrap(), model);
}

#[test]
fn a_refill_does_not_bring_back_the_items_of_a_removed_replica() {
    let directory = tempfile::tempdir().unwrap();
    let model = fill(Engine::Fjall, directory.path());
    let items = opened(Engine::Fjall, directory.path()).items;
    let range = (key(0), Some(key(COUNT + 10)));
    items.repair().distrust(std::slice::from_ref(&range)).unwrap();
    assert!(items.repair().begin_refill(&range));
    items.remove(GROUP, std::slice::from_ref(&range)).unwrap();
    let mut fetched = within(&model, &range);
    fetched.push((key(COUNT + 1), value(0)));
    assert!(!items.repair().finish_refill(&range, &fetched).unwrap());
    assert_eq!(read_all(&*items).unwrap(), Model::new());
}

#[test]
fn a_read_ends_at_a_hole_in_either_direction() {
    let directory = tempfile::tempdir().unwrap();
    fill(Engine::Fjall, directory.path());
    let items = opened(Engine::Fjall, directory.path()).items;
    items.repair().distrust(&[(key(3), Some(key(COUNT - 2)))]).unwrap();
    let read = |reverse, limit| {
        let mut count = 0;
        let read = items.range(Bound::Unbounded, Bound::Unbounded, reverse, &mut |_, _| {
            count += 1;
            if count < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        (count, read.is_ok())
    };
    assert_eq!([read(false, 3), read(false, 4)], [(3, true), (3, false)]);
    assert_eq!([read(true, 2), read(true, 3)], [(2, true), (2, false)]);
}

#[test]
fn verifying_the_files_finds_a_bit_that_no_read_has_met() {
    let directory = tempfile::tempdir().unwrap();
    let mut model = fill(Engine::Fjall, directory.path());
    let items = opened(Engine::Fjall, directory.path()).items;
    let blob: Vec<u8> = (0..40).flat_map(|number| value(number).to_vec()).collect();
    commit(&*items, &mut model, vec![(key(0), Some(blob.into()))]);
    items.flush().unwrap();
    let verify = || {
        let mut after = None;
        let mut bytes = 0;
        while let Some(file) = items.repair().verify_file(after)? {
            after = Some(file.id);
            bytes += file.bytes;
        }
        Ok::<_, Error>(bytes)
    };
    assert!(verify().unwrap() > u64::from(COUNT) * 200);
    let file = largest(directory.path());
    flip(&file, 300_000);
    let Err(Error::Corrupt { source, .. }) = verify() else { panic!("the bit is not found") };
    assert!(source.to_string().contains(file.to_str().unwrap()), "{source}");
    assert!(items.repair().has_damaged_files());
}

#[test]
fn a_wrong_list_of_tables_or_an_empty_table_is_quarantined() {
    let flip_in_list = |path: &Path| {
        let keyspace = path.join("fjall/keyspaces/1");
        let number = u64::from_le_bytes(*fs::read(keyspace.join("current")).unwrap().first_chunk().unwrap());
        // With parity, or with only one wrong byte, the list would be corrected.
        fs::remove_dir_all(path.join("fjall/parity")).unwrap();
        for offset in [45, 46] {
            flip(&keyspace.join(format!("v{number}")), offset);
        }
    };
    let empty_table = |path: &Path| fs::write(largest(path), "").unwrap();
    for damage in [&flip_in_list as &dyn Fn(&Path), &empty_table] {
        let directory = tempfile::tempdir().unwrap();
        fill(Engine::Fjall, directory.path());
        damage(directory.path());
        assert!(opened(Engine::Fjall, directory.path()).quarantined.is_some());
    }
}

#[test]
fn a_copy_without_the_empty_files_keeps_its_items_and_later_writes() {
    let directory = tempfile::tempdir().unwrap();
    let mut model = fill(Engine::Fjall, directory.path());
    for round in 0..3 {
        for name in ["fjall/0.jnl", "fjall/lock"].into_iter().filter(|_| round == 2) {
            fs::remove_file(directory.path().join(name)).unwrap();
        }
        let items = opened(Engine::Fjall, directory.path()).items;
        commit(&*items, &mut model, vec![(key(0), Some(value(round + 1)))]);
    }
    assert_eq!(read_all(&*opened(Engine::Fjall, directory.path()).items).unwrap(), model);
}

#[test]
fn a_store_whose_creation_was_cut_off_is_created_again() {
    let directory = tempfile::tempdir().unwrap();
    for unfinished in ["fjall", "fjall.new"] {
        fs::create_dir(directory.path().join(unfinished)).unwrap();
        for name in ["lock", "0.jnl"] {
            fs::write(directory.path().join(unfinished).join(name), "").unwrap();
        }
    }
    let model = fill(Engine::Fjall, directory.path());
    assert_eq!(read_all(&*opened(Engine::Fjall, directory.path()).items).unwrap(), model);
}
