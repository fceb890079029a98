//! Tests of a partition's state machine whose log and items do not end at the same entry.

use watertable_log::{Files, MemoryFiles, Options, Writing};
use watertable_storage::MemoryItems;

use super::*;

const GROUP: GroupId = GroupId(7);

fn open(applied: u64, items_at: Option<u64>, entries: u64) -> io::Result<PartitionMachine> {
    let options = Options { segment_bytes: 1 << 20, writing: Writing::Inline, ..Options::default() };
    let log = Log::open(Arc::new(MemoryFiles::new()), "log", options).expect("a log");
    let written: Vec<_> =
        (0..entries).map(|index| (Position::new(1, index), Bytes::from_static(&[0]))).collect();
    log.append(GROUP, written, Box::new(|result| result.expect("appended")));
    let state = partition::State {
        applied: Some(Position::new(1, applied)),
        items_at: items_at.map(|index| Position::new(1, index)),
        ..partition::State::default()
    };
    let persisted = Persisted { state, ..Persisted::default() };
    let state = persisted.encode();
    let items = MemoryItems::new().items();
    items.commit(Batch { group: GROUP, state, writes: Vec::new() }).expect("committed");
    PartitionMachine::open(GROUP, TableId(1), HashRange::FULL, items, log)
}

#[test]
fn a_log_that_ends_before_the_items_is_refused() {
    let refused = open(5, None, 3).err().expect("refused");
    assert!(refused.to_string().contains("the log of group 7 ends at 1-2"), "{refused}");
    assert!(open(5, Some(4), 3).is_err(), "the snapshot does not explain it");
    open(2, None, 3).expect("the log reaches as far as the items");
    open(5, Some(9), 3).expect("a snapshot was imported and the log is not cut yet");
}

#[test]
fn a_recovered_replica_continues_after_items_that_are_newer_than_its_log() {
    let mut caught_up = open(1, Some(2), 3).expect("it opens");
    assert_eq!(caught_up.skip_to_items().expect("it is read"), None, "the log reaches the items");

    let mut ahead = open(1, Some(9), 3).expect("it opens");
    let at = Position::new(1, 9);
    assert_eq!(ahead.skip_to_items().expect("it is stored"), Some(at));
    let stored = read_partition_state(&*ahead.items.view().expect("a view"), GROUP).expect("it decodes");
    assert_eq!((stored.applied, stored.trimmed), (Some(at), Some(9)));
    assert_eq!(ahead.skip_to_items().expect("it is stored"), Some(at), "until the log is cut there");
}

fn snapshot_of(machine: &PartitionMachine) -> Spool {
    let mut sender = machine.export().expect("a snapshot");
    let files = Arc::new(MemoryFiles::new());
    files.create_dir("/spool".as_ref()).expect("a folder");
    let mut receiver = crate::SnapshotReceiver::new(files, "/spool/1".into(), None).expect("a file");
    while let Some(chunk) = crate::next_snapshot_chunk(&mut sender).expect("it is read") {
        receiver.push(&chunk).expect("it is written");
    }
    receiver.finish().expect("it is whole")
}

#[test]
fn a_snapshot_that_is_older_than_the_log_is_passed_over() {
    let mut lost = open(1, None, 9).expect("it opens");
    lost.log.trim(GROUP, Position::new(1, 5), Box::new(drop));
    for (applied, is_taken) in [(4, false), (5, true)] {
        let snapshot = snapshot_of(&open(applied, None, 9).expect("it opens"));
        assert_eq!(lost.rebuild(&snapshot).expect("no failure"), is_taken);
        assert_eq!(lost.is_lost(), !is_taken);
    }
}

fn members(index: u64) -> Members {
    Members::of_voters(&[watertable_core::model::id::NodeId(index)])
}

/// A replica that was rebuilt from one whose members have changed with each entry.
fn rebuilt(floor: u64, senders_floor: u64) -> PartitionMachine {
    let mut sender = open(1, None, 9).expect("it opens");
    for index in 2..9 {
        sender.apply(Position::new(1, index), Payload::Membership(members(index))).expect("it is applied");
    }
    sender.set_floor(Position::new(1, senders_floor));
    sender.commit().expect("it is stored");
    let mut lost = open(1, None, 9).expect("it opens");
    lost.log.trim(GROUP, Position::new(1, floor), Box::new(drop));
    assert!(lost.rebuild(&snapshot_of(&sender)).expect("no failure"));
    lost
}

#[test]
fn a_rebuilt_replica_has_the_members_as_of_its_own_floor() {
    assert_eq!(rebuilt(5, 3).applied().membership, (Some(Position::new(1, 5)), members(5)));
}

#[test]
fn a_rebuilt_replica_presents_no_snapshot_without_members() {
    let point = rebuilt(3, 5).snapshot_point();
    let at = Some(Position::new(1, 5));
    assert_eq!((point.at, point.membership), (at, (at, members(5))));
}
