use super::*;
use crate::{
    catalog::{
        Command, LeaderReport, Lineage, MoveCommand, NewTrigger, ProgressReport, ShardProgress, ShardStart,
        StartingPosition, StreamStatus, Streams, TriggerCommand,
    },
    delivery::{CopyProgress, Settings},
    model::{StreamViewType, id::TriggerId},
    stream::{Cursor, ShardId},
};

const PARENT: GroupId = GroupId(1);

fn name() -> TableName {
    TableName::parse("table1").expect("a name")
}

fn table(catalog: &Catalog) -> &Table {
    catalog.table(&name()).expect("it is there")
}

/// Reports the parent's shard, which was opened at 5. `seal`: where it is sealed in the middle of its range.
fn report(catalog: &mut Catalog, stream_ms: u64, seal: Option<u64>, is_trimmed: bool) {
    let reported = seal.map(|index| ReportedSeal {
        cuts: vec![1 << 63],
        sealed_ms: 1000,
        shard: Some((stream_ms, Rollover { index: index + 1, created_ms: 1000, era: Default::default() })),
    });
    catalog.execute(Command::Report(vec![LeaderReport {
        group: PARENT,
        node: NodeId(1),
        term: 9,
        shards: if is_trimmed { Vec::new() } else { vec![(stream_ms, 5, seal)] },
        newest_stream_ms: stream_ms,
        trimmed: seal.filter(|_| is_trimmed),
        lineage: Lineage { seal: reported, ..Lineage::default() },
    }]));
}

/// Lets node 1 continue alone with the parent and its children, if they have these epochs.
fn recover(catalog: &mut Catalog, epochs: [u64; 3]) {
    let groups = (1..).map(GroupId).zip(epochs).collect();
    catalog.apply(Command::Moves(MoveCommand::RecoverLineage { groups, survivor: NodeId(1), now_ms: 2000 }));
}

/// A table with a stream whose one partition was sealed at 20.
fn split() -> (Catalog, u64) {
    let mut catalog = Catalog::sample(&["", "", ""]);
    catalog.add_sample_table(1);
    catalog.execute(Command::UpdateStream {
        name: name(),
        stream: Some(StreamViewType::KeysOnly),
        now_ms: 200,
    });
    report(&mut catalog, 200, None, false);
    report(&mut catalog, 200, Some(20), false);
    (catalog, 200)
}

#[test]
fn children_replace_their_parent_once_and_continue_its_shard() {
    let (mut catalog, stream_ms) = split();
    report(&mut catalog, stream_ms, Some(20), false);
    let (table, stream) = (table(&catalog), &table(&catalog).streams[0]);
    assert_eq!(table.partitions, [GroupId(2), GroupId(3)]);
    assert_eq!(catalog.partition_of(table, 1 << 63).map(|it| it.group), Some(GroupId(3)));
    assert_eq!(
        (catalog.status(table), table.stream_status(stream)),
        (TableStatus::Active, StreamStatus::Enabled)
    );
    let (parent, child) = (stream.spans(PARENT)[0], stream.spans(GroupId(3))[0]);
    assert_eq!((parent.closed, child.opened, child.parent), (Some(20), 21, Some(parent.id)));
    assert!(parent.id < child.id);
}

#[test]
fn a_trimmed_parent_keeps_the_end_of_a_stream_that_a_later_one_has_followed() {
    let (mut catalog, stream_ms) = split();
    let after = |index| Cursor { index, ordinal: 1 };
    let lineage = Lineage {
        changes_end: Some(after(30)),
        shard_ends: [(stream_ms, after(8))].into(),
        ..Lineage::default()
    };
    catalog.execute(Command::Report(vec![LeaderReport {
        group: PARENT,
        node: NodeId(1),
        term: 9,
        shards: Vec::new(),
        newest_stream_ms: stream_ms + 1,
        trimmed: Some(40),
        lineage,
    }]));
    assert_eq!(table(&catalog).streams[0].shards[&PARENT].changes_end, Some(after(8)));
}

#[test]
fn readers_begin_the_children_after_the_parent() {
    let (catalog, stream_ms) = split();
    let readable = |done: Option<GroupId>| -> Vec<u64> {
        let shards = Streams::Since(stream_ms).readable(table(&catalog), |shard| Some(shard.group) == done);
        shards.into_iter().map(|shard| shard.group.0).collect()
    };
    assert_eq!((readable(None), readable(Some(PARENT))), (vec![1], vec![2, 3]));
}

#[test]
fn a_parent_retires_when_it_is_complete_trimmed_and_its_calls_are_old() {
    let (mut catalog, stream_ms) = split();
    let late = 1_000_000;
    report(&mut catalog, stream_ms, Some(20), true);
    assert_eq!(catalog.retirements(late), []);
    catalog.execute(Command::Split(SplitCommand::Complete(PARENT)));
    assert_eq!(catalog.retirements(2000), []);
    let mut untrimmed = catalog.clone();
    report(&mut untrimmed, stream_ms, Some(20), false);
    assert_eq!(untrimmed.retirements(late), []);
    catalog.execute(Command::Split(SplitCommand::Retire { now_ms: late }));
    assert!(!catalog.partitions.contains_key(&PARENT) && table(&catalog).parents.is_empty());
    assert_eq!(table(&catalog).streams[0].shards.len(), 2);
}

#[test]
fn a_parent_may_be_needed_while_its_children_are_down_or_being_recovered() {
    let (mut catalog, _) = split();
    assert!(!catalog.may_be_recovered(PARENT, &[NodeId(2)].into()));
    assert!(catalog.may_be_recovered(PARENT, &[NodeId(2), NodeId(3)].into()));
    recover(&mut catalog, [0; 3]);
    assert!(catalog.may_be_recovered(PARENT, &BTreeSet::new()));
}

#[test]
fn a_parent_and_its_children_are_recovered_together_or_not_at_all() {
    let recovering = |epochs| {
        let (mut catalog, _) = split();
        recover(&mut catalog, epochs);
        catalog.partitions.values().filter(|it| it.placement.is_recovering).count()
    };
    assert_eq!([[0, 0, 0], [7, 0, 0], [0, 0, 7]].map(recovering), [3, 0, 0]);
}

#[test]
fn children_follow_the_shard_that_a_repeated_split_ends() {
    let (mut catalog, stream_ms) = split();
    let id = table(&catalog).id;
    let stream = &mut catalog.tables.get_mut(&id).expect("the table").streams[0];
    let missed_rollover = ShardId { created_ms: 900, group: PARENT };
    stream.shards.get_mut(&GroupId(3)).expect("a child").parent = Some(missed_rollover);
    recover(&mut catalog, [0; 3]);
    report(&mut catalog, stream_ms, Some(12), false);
    let stream = &table(&catalog).streams[0];
    assert_eq!(stream.spans(GroupId(3))[0].parent, Some(stream.spans(PARENT)[0].id));
}

#[test]
fn impossible_splits_are_refused() {
    let (mut catalog, _) = split();
    let pieces = |catalog: &Catalog, count| {
        catalog.cuts_for(&name(), count).map(|cuts| cuts.values().map(|it| it.len() + 1).collect::<Vec<_>>())
    };
    assert_eq!(pieces(&catalog, None), Ok(vec![2, 2]));
    assert_eq!(pieces(&catalog, Some(5)), Ok(vec![2, 3]));
    assert_eq!(pieces(&catalog, Some(2)), Ok(vec![]));
    assert!(matches!(pieces(&catalog, Some(1)), Err(Refusal::Invalid(_))));
    assert!(matches!(pieces(&catalog, Some(u32::MAX)), Err(Refusal::TooMany(_))));
    catalog.partitions.get_mut(&GroupId(2)).expect("a child").range.last = 0;
    assert!(matches!(pieces(&catalog, None), Err(Refusal::Invalid(why)) if why.contains("too few hashes")));
}

#[test]
fn a_child_waits_for_its_parent_to_be_trimmed() {
    let (mut catalog, stream_ms) = split();
    let waits = |catalog: &Catalog| [PARENT, GroupId(2)].map(|group| table(catalog).has_older_records(group));
    assert_eq!(waits(&catalog), [false, true]);
    report(&mut catalog, stream_ms, Some(20), true);
    assert_eq!(waits(&catalog), [false, false]);
}

#[test]
fn a_stream_that_has_used_the_archive_keeps_using_it() {
    let (mut catalog, _) = split();
    for (retention_ms, is_long, now_ms) in [(7_000, true, 500), (9_000, true, 900), (800, false, 950)] {
        catalog.execute(Command::SetRetention {
            name: name(),
            retention_ms,
            backlog_ms: None,
            is_long,
            now_ms,
        });
    }
    assert_eq!(table(&catalog).archiving.long_since_ms, Some(500));
    assert!(table(&catalog).archiving.has_long_streams, "some records are only in the archive");
}

#[test]
fn the_children_continue_a_triggers_copy_even_after_their_parent_is_forgotten() {
    let (mut catalog, stream_ms) = split();
    let parent = ShardKey { stream_ms, group: PARENT };
    catalog.apply(Command::Trigger(TriggerCommand::Create(Box::new(NewTrigger {
        id: TriggerId(1),
        table: name(),
        streams: Streams::Since(stream_ms),
        target: "http://function".to_owned(),
        function: None,
        settings: Settings::default(),
        enabled: false,
        start: StartingPosition::Snapshot,
        starts: [(parent, ShardStart::Copy { from: None, salt: 7 })].into(),
        now_ms: 9,
        tags: BTreeMap::new(),
    }))));
    let copy = CopyProgress { after: Some("k".into()), sent_to: Some("m".into()), salt: 7 };
    let progress = ShardProgress { is_done: true, copy: Some(copy.clone()), ..ShardProgress::default() };
    let report = ProgressReport { id: TriggerId(1), shard: parent, progress };
    catalog.apply(Command::Trigger(TriggerCommand::Progress(vec![report])));
    let copies = |catalog: &Catalog| -> Vec<_> {
        let trigger = &catalog.triggers[&TriggerId(1)];
        let readable = trigger.readable_shards(table(catalog));
        readable.into_iter().map(|shard| trigger.progress_in(table(catalog), shard).copy).collect()
    };
    assert_eq!(copies(&catalog), [Some(copy.clone()), Some(copy.clone())]);
    catalog.forget_parent(table(&catalog).id, PARENT);
    assert_eq!(copies(&catalog), [Some(copy.clone()), Some(copy)]);
}
