//! The encrypted store opens after its file has lost a block.

use std::{path::PathBuf, sync::Arc};

use tempfile::TempDir;
use watertable_core::model::id::GroupId;

use super::*;
use crate::{
    Engine, Items, Trouble,
    contract::{ONE, batch, encryption, open_one, open_whole, text},
    redb::{Purpose, Redb},
    rounds::Tables,
    space::FreeBytes,
};

/// Each item has a leaf of two pages, so the items fill more than one extent.
const ITEMS: usize = 70;
const ITEM_BYTES: usize = 6000;
/// These groups are written once. Their states fill several pages, which later commits do not move.
const IDLE_GROUPS: std::ops::Range<u64> = 2..8;

fn value(number: usize) -> String {
    format!("{number:ITEM_BYTES$}")
}

fn idle_state() -> String {
    "idle".repeat(500)
}

struct Fixture(TempDir);

impl Fixture {
    /// A closed store whose group `ONE` has the state "last".
    fn new() -> Self {
        let fixture = Self(tempfile::tempdir().unwrap());
        let items = fixture.open();
        for number in 0..ITEMS {
            items.commit(batch(ONE, "first", &[(&number.to_string(), Some(&value(number)))])).unwrap();
        }
        for group in IDLE_GROUPS {
            items.commit(batch(GroupId(group), &idle_state(), &[])).unwrap();
        }
        items.flush().unwrap();
        set_state(&*items, "last");
        fixture
    }

    fn open(&self) -> Arc<dyn Items> {
        open_whole(Engine::Redb, self.0.path())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join("redb").join(name)
    }

    fn overwrite(&self, offset: u64, bytes: &[u8]) {
        OpenOptions::new().write(true).open(self.path(WHOLE)).unwrap().write_all_at(bytes, offset).unwrap();
    }

    fn copy(&self) -> Self {
        let copy = Self(tempfile::tempdir().unwrap());
        fs::create_dir(copy.path("")).unwrap();
        for name in [WHOLE, FILE] {
            fs::copy(self.path(name), copy.path(name)).unwrap();
        }
        copy
    }

    fn spare(&self) -> Blocks {
        load(&self.path("")).unwrap().unwrap()
    }

    /// Opens the store, and checks its states. Returns how many items cannot be read.
    fn lost_items(&self, state: &'static str) -> usize {
        let items = self.open();
        assert_eq!(items.state(ONE).unwrap(), text(state));
        for group in IDLE_GROUPS {
            assert_eq!(items.state(GroupId(group)).unwrap(), Some(idle_state().into()));
        }
        let mut lost = 0;
        for number in 0..ITEMS {
            match items.get(number.to_string().as_bytes()) {
                Ok(found) => assert_eq!(found, Some(value(number).into())),
                Err(_) => lost += 1,
            }
        }
        lost
    }
}

fn set_state(items: &dyn Items, state: &str) {
    items.commit(batch(ONE, state, &[])).unwrap();
    items.flush().unwrap();
}

#[test]
#[ignore = "slow"]
fn no_lost_block_costs_more_than_the_item_in_it() {
    let intact = Fixture::new();
    let content = fs::read(intact.path(WHOLE)).unwrap();
    let spare = intact.spare();
    assert!(spare.len() < 40, "{} blocks are copied", spare.len());
    for (number, block) in content.chunks(BLOCK_BYTES).enumerate() {
        if block.iter().all(|byte| *byte == 0) {
            continue;
        }
        let offset = (number * BLOCK_BYTES) as u64;
        let damaged = intact.copy();
        damaged.overwrite(offset, &[0; BLOCK_BYTES]);
        let allowed = usize::from(!spare.contains_key(&offset));
        assert!(damaged.lost_items("last") <= allowed, "block {number}");
    }
}

#[test]
fn flipped_bits_in_the_header_bring_back_no_earlier_commit() {
    let store = Fixture::new();
    let items = store.open();
    set_state(&*items, "newer");
    // The copy is what a crash leaves: its last two commits have different states.
    let intact = store.copy();
    // The header's tenth byte says which of its two commits is the later one.
    let flips: [&[u64]; 9] = [&[0], &[9], &[13], &[20], &[80], &[200], &[9, 10], &[9, 2000], &[9, 80, 200]];
    let content = fs::read(intact.path(WHOLE)).unwrap();
    for bytes in flips {
        let damaged = intact.copy();
        for within in bytes {
            let offset = sealed::HEADER_OFFSET + within;
            damaged.overwrite(offset, &[content[offset as usize] ^ 1]);
        }
        assert_eq!(damaged.lost_items("newer"), 0, "bytes {bytes:?}");
    }
}

#[test]
fn all_blocks_with_spare_copies_may_be_lost_together() {
    let store = Fixture::new();
    for offset in store.spare().into_keys() {
        store.overwrite(offset, &[0; BLOCK_BYTES]);
    }
    assert_eq!(store.lost_items("last"), 0);
}

/// A store with the state "newer" and the spare blocks of the state "last", as release 0.5 would leave it.
fn with_outdated_spare() -> Fixture {
    let store = Fixture::new();
    let outdated = fs::read(store.path(FILE)).unwrap();
    set_state(&*store.open(), "newer");
    fs::write(store.path(FILE), outdated).unwrap();
    store
}

#[test]
fn outdated_spare_blocks_change_nothing() {
    assert_eq!(with_outdated_spare().lost_items("newer"), 0);
}

#[test]
fn an_outdated_header_is_not_restored_over_pages_that_were_used_again() {
    let store = with_outdated_spare();
    store.overwrite(sealed::HEADER_OFFSET, &[0; BLOCK_BYTES]);
    let damaged = fs::read(store.path(WHOLE)).unwrap();
    let aside = open_one(Engine::Redb, store.0.path()).unwrap().quarantined.expect("it does not open");
    assert!(fs::read(aside.join(WHOLE)).unwrap() == damaged);
}

#[test]
fn a_damaged_spare_file_is_ignored_and_written_again() {
    let store = Fixture::new();
    let mut spare = fs::read(store.path(FILE)).unwrap();
    spare[100..200].fill(0xa5);
    fs::write(store.path(FILE), spare).unwrap();
    assert_eq!(store.lost_items("last"), 0);
    assert!(store.spare().contains_key(&sealed::HEADER_OFFSET));
}

#[test]
fn damage_in_an_open_store_does_not_reach_the_spare_blocks() {
    let store = Fixture::new();
    let items = store.open();
    let pages = store.spare().into_keys().filter(|offset| !sealed::is_block_of_seals(*offset));
    // redb has these pages in its cache, and so does not notice the damage.
    for offset in pages.filter(|offset| *offset != sealed::HEADER_OFFSET) {
        store.overwrite(offset, &[0; BLOCK_BYTES]);
    }
    set_state(&*items, "newer");
    drop(items);
    assert_eq!(store.lost_items("newer"), 0);
}

#[test]
fn an_update_that_meets_damage_reports_the_store_as_damaged() {
    let store = Fixture::new();
    let directory = store.path("");
    let free_bytes = FreeBytes::of(&directory);
    let redb = Redb::open(&directory, 1 << 20, &encryption(), Purpose::Items, free_bytes).unwrap();
    let spare = redb.settings.spare.as_ref().unwrap();
    assert_eq!(redb.trouble(), None);

    // After a large round, the mirror lacks some blocks that a start needs.
    *spare.mirror() = Mirror::default();
    store.overwrite(0, &[0; BLOCK_BYTES]);
    spare.update(&redb.settings).unwrap();
    assert_eq!(redb.trouble(), Some(Trouble::Damaged));
}

#[test]
fn a_check_of_the_files_finds_a_lost_header() {
    let store = Fixture::new();
    let items = store.open();
    assert!(items.repair().verify_file(None).unwrap().is_none());

    store.overwrite(sealed::HEADER_OFFSET, &[0; BLOCK_BYTES]);
    assert!(matches!(items.repair().verify_file(None), Err(Error::Corrupt { .. })));
    assert!(items.repair().has_damaged_files());
}

#[test]
fn a_check_of_the_files_accepts_new_seals_of_free_pages() {
    let store = Fixture::new();
    let items = store.open();
    let last_seals = store.spare().into_keys().rfind(|offset| sealed::is_block_of_seals(*offset)).unwrap();
    store.overwrite(last_seals + BLOCK_BYTES as u64 - 32, &[0xa5; 28]);
    assert!(items.repair().verify_file(None).unwrap().is_none());

    store.overwrite(0, &[0; BLOCK_BYTES]);
    assert!(matches!(items.repair().verify_file(None), Err(Error::Corrupt { .. })));
}

#[test]
fn a_check_of_the_files_replaces_damaged_spare_blocks() {
    let store = Fixture::new();
    let items = store.open();
    fs::write(store.path(FILE), [0; BLOCK_BYTES]).unwrap();

    assert!(items.repair().verify_file(None).is_err());
    assert!(!items.repair().has_damaged_files());
    assert!(store.spare().contains_key(&sealed::HEADER_OFFSET));
}

#[test]
fn a_read_of_a_lost_item_does_not_fail_the_reads_of_other_items() {
    let store = Fixture::new();
    let content = fs::read(store.path(WHOLE)).unwrap();
    let spare = store.spare();
    let is_in_use = |offset: &u64| content[*offset as usize..][..BLOCK_BYTES].iter().any(|byte| *byte != 0);
    let offsets = (0..content.len() as u64).step_by(BLOCK_BYTES).filter(is_in_use);
    let leaves: Vec<u64> = offsets.filter(|offset| !spare.contains_key(offset)).collect();
    store.overwrite(leaves[leaves.len() / 2], &[0; BLOCK_BYTES]);

    let items = store.open();
    let is_readable = |number: &usize| items.get(number.to_string().as_bytes()).is_ok();
    let lost = (0..ITEMS).find(|number| !is_readable(number)).expect("the block holds an item");
    std::thread::scope(|threads| {
        let failing = threads.spawn(|| (0..10).for_each(|_| assert!(!is_readable(&lost))));
        let mut intact = (0..ITEMS).filter(|number| *number != lost).cycle();
        while !failing.is_finished() {
            assert!(is_readable(&intact.next().unwrap()));
        }
    });
}
