//! Tests of the large values that fjall keeps apart from their keys.

use std::{
    collections::BTreeMap,
    fs,
    ops::{Bound, ControlFlow},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use watertable_testing::polling::until;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    Error,
    fjall::Fjall,
    recent::{Recent, Runs},
    rounds::{Tables, TablesView, Urgency},
    space::FreeBytes,
    space_test::used_bytes,
};

const LARGE: u64 = 8000;

/// A store, and what it must hold.
struct Model {
    fjall: Fjall,
    items: BTreeMap<Bytes, Bytes>,
    writes: u64,
}

fn key(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

fn blobs(directory: &Path) -> PathBuf {
    directory.join("keyspaces/1/blobs")
}

impl Model {
    fn open(directory: &Path) -> Self {
        let fjall = Fjall::open(directory, 0, FreeBytes::of(directory)).unwrap();
        Self { fjall, items: BTreeMap::new(), writes: 0 }
    }

    /// One round that gives these keys random values of this size, or deletes them.
    fn store(&mut self, numbers: impl IntoIterator<Item = u64>, bytes: Option<u64>) {
        let mut recent = Recent::default();
        for key in numbers.into_iter().map(key) {
            self.writes += 1;
            let part = |part: u64| xxh3_64(&(self.writes << 32 | part).to_le_bytes()).to_le_bytes();
            let value: Option<Bytes> = bytes.map(|bytes| (0..bytes / 8).flat_map(part).collect());
            match &value {
                Some(value) => self.items.insert(key.clone(), value.clone()),
                None => self.items.remove(&key),
            };
            recent.add([(key, value)].into());
        }
        self.fjall.store(&recent.leave(), &|| Urgency::High).unwrap();
    }

    fn merge(&self) {
        until("all levels being merged", || {
            matches!(self.fjall.reclaim(1 << 30), Ok(super::Reclaimed::Done(_)))
        });
    }
}

fn check(view: &impl TablesView, items: &BTreeMap<Bytes, Bytes>) {
    let mut found = BTreeMap::new();
    let read = view.range(&Runs::default(), (Bound::Unbounded, Bound::Unbounded), true, &mut |key, value| {
        found.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        ControlFlow::Continue(())
    });
    read.unwrap();
    assert!(found == *items);
    assert!(items.iter().all(|(key, value)| view.get(key).unwrap().as_ref() == Some(value)));
}

#[test]
fn merges_do_not_copy_large_values() {
    let directory = tempfile::tempdir().unwrap();
    let mut model = Model::open(directory.path());
    (0..3).for_each(|round| model.store((round..30).step_by(3), Some(LARGE)));
    model.merge();
    assert!((0..3).all(|number| blobs(directory.path()).join(number.to_string()).exists()));
    assert_eq!(model.fjall.size_bytes() / LARGE, 30);
    check(&model.fjall.view(), &model.items);
}

#[test]
fn files_with_a_few_live_values_go_but_not_for_an_older_view() {
    let directory = tempfile::tempdir().unwrap();
    let mut model = Model::open(directory.path());
    model.store(0..400, Some(LARGE));
    let view = model.fjall.view();
    let viewed = model.items.clone();
    model.store((0..400).filter(|number| number % 10 > 0), Some(16));
    model.merge();
    until("the garbage being gone", || model.fjall.size_bytes() < 90 * LARGE);
    check(&view, &viewed);
    drop(view);
    until("its files being gone", || used_bytes(&blobs(directory.path())) < 90 * LARGE);
    drop(model.fjall);
    check(&Model::open(directory.path()).fjall.view(), &model.items);
}

#[test]
fn a_new_file_does_not_inherit_the_garbage_of_a_dropped_one() {
    let directory = tempfile::tempdir().unwrap();
    let mut model = Model::open(directory.path());
    model.store(0..10, Some(LARGE));
    model.fjall.drop_range((Bound::Unbounded, Bound::Unbounded)).unwrap();
    drop(model);
    let mut model = Model::open(directory.path());
    model.store(0..10, Some(LARGE));
    model.store([5], None);
    model.merge();
    check(&model.fjall.view(), &model.items);
}

#[test]
fn values_of_all_sizes_outlast_overwrites_deletions_and_restarts() {
    let directory = tempfile::tempdir().unwrap();
    let mut model = Model::open(directory.path());
    for round in 0..60 {
        let numbers = (0..20).map(|number| xxh3_64(&[round, number]) % 150);
        model.store(
            numbers,
            [Some(LARGE), Some(4096), Some(4088), Some(3 * LARGE), None][usize::from(round % 5)],
        );
        check(&model.fjall.view(), &model.items);
        if round % 17 == 16 {
            drop(model.fjall);
            model.fjall = Model::open(directory.path()).fjall;
        }
    }
    let live: usize = model.items.values().map(Bytes::len).sum();
    model.merge();
    until("most of the store being live", || model.fjall.size_bytes() < live as u64 * 21 / 10);
}

#[test]
fn a_flipped_byte_is_damage() {
    let directory = tempfile::tempdir().unwrap();
    let mut model = Model::open(directory.path());
    model.store([1], Some(LARGE));
    let path = blobs(directory.path()).join("0");
    let whole = fs::read(&path).unwrap();
    // The magic, the checksum, the length, the key and the value.
    for at in [0, 10, 30, 33, 40, 5000] {
        let mut damaged = whole.clone();
        damaged[at] ^= 0x80;
        fs::write(&path, damaged).unwrap();
        assert!(matches!(TablesView::get(&model.fjall.view(), &key(1)), Err(Error::Corrupt { .. })), "{at}");
    }
}

#[test]
fn deleted_values_go_although_their_deletions_cause_no_ordinary_merge() {
    let directory = tempfile::tempdir().unwrap();
    let mut model = Model::open(directory.path());
    model.store(0..1000, Some(LARGE));
    model.store(1000..10_000, Some(16));
    model.merge();
    model.store(0..1000, None);
    until("the blobs being gone", || used_bytes(&blobs(directory.path())) == 0);
    check(&model.fjall.view(), &model.items);
}

#[test]
fn replaced_values_go_although_their_small_successors_cause_no_ordinary_merge() {
    let directory = tempfile::tempdir().unwrap();
    let mut model = Model::open(directory.path());
    model.store(0..1000, Some(LARGE));
    model.merge();
    model.store(0..1000, Some(16));
    until("the blobs being gone", || used_bytes(&blobs(directory.path())) == 0);
    check(&model.fjall.view(), &model.items);
}

#[test]
fn a_round_of_tiny_values_does_not_have_large_tables_rewritten() {
    let directory = tempfile::tempdir().unwrap();
    let mut model = Model::open(directory.path());
    model.store(0..1000, Some(LARGE));
    model.store(5000..6500, Some(4000));
    model.merge();
    model.store(3000..4000, Some(8)); // among the others, or fjall would only move the table down
    let view = model.fjall.view();
    assert_eq!(view.unmerged, 1);
    assert!(!view.may_hide_blob_garbage().unwrap());
}

#[test]
fn a_table_that_lists_an_unknown_blob_file_is_damage() {
    let directory = tempfile::tempdir().unwrap();
    let mut model = Model::open(directory.path());
    model.store(0..7, Some(LARGE));
    let path = model.fjall.view().tables().next().unwrap().path.to_path_buf();
    drop(model);
    let whole = fs::read(&path).unwrap();
    // One file, its number, and how many of its blobs the table points to.
    let list = [&1_u32.to_le_bytes()[..], &0_u64.to_le_bytes(), &7_u64.to_le_bytes()].concat();
    let start = whole.windows(list.len()).position(|bytes| bytes == list).unwrap();
    for at in [4, 0] {
        let mut damaged = whole.clone();
        damaged[start + at] ^= 0x80;
        fs::write(&path, damaged).unwrap();
        let opened = Fjall::open(directory.path(), 0, FreeBytes::of(directory.path()));
        assert!(matches!(opened, Err(Error::Corrupt { .. })), "{at}");
    }
}

#[test]
fn a_value_is_read_only_if_it_is_visited() {
    let directory = tempfile::tempdir().unwrap();
    let mut model = Model::open(directory.path());
    model.store([1, 2], Some(LARGE));
    model.store([3], Some(16));
    fs::write(blobs(directory.path()).join("0"), "reading this would fail").unwrap();
    let everything = (Bound::Unbounded, Bound::Unbounded);
    let mut sizes = Vec::new();
    let read = model.fjall.view().sizes(&Runs::default(), everything.clone(), &mut |_, size| {
        sizes.push(size.bytes as u64 / LARGE);
        ControlFlow::Continue(())
    });
    assert_eq!((read.ok(), sizes), (Some(()), vec![1, 1, 0]));

    let mut recent = Recent::default();
    recent.add([(key(1), None), (key(2), Some("new".into()))].into());
    let mut lengths = Vec::new();
    let read = model.fjall.view().range(&recent.view(), everything, false, &mut |_, value| {
        lengths.push(value.len());
        ControlFlow::Continue(())
    });
    assert_eq!((read.ok(), lengths), (Some(()), vec![3, 16]));
}

#[test]
fn a_new_store_has_the_mark_that_older_versions_refuse() {
    let directory = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        super::open(None, directory.path(), 0, None).unwrap();
        assert!(directory.path().join("sled").is_file());
    }
}
