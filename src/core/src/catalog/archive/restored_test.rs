//! Tests of what a restore adds to the catalog besides its table.

use super::*;
use crate::{
    catalog::{
        AccessCommand, Command, ConsumerStart, SecretText, Shard, StartingPosition, Stream,
        archive::{ArchiveCommand, Cut, Job, Restore, Target},
    },
    delivery::Settings,
    model::{StreamViewType, id::HistoryId},
};

const SOURCE: TableId = TableId(1);
const TARGET: TableId = TableId(2);
const FORMER_ID: TriggerId = TriggerId(7);
const JOB: RecordId = RecordId { ms: 500, nonce: 1 };
const RESUMPTION: Resumption =
    Resumption { ticket: DueTicket { attempt: 3, slot: 0 }, has_gap: false, copy_salt: None };

/// Two tables whose shards are opened at index 4. A restore fills the second.
fn restoring() -> Catalog {
    let mut catalog = Catalog::sample(&[""]);
    catalog.add_sample_table(1);
    catalog.add_sample_table(2);
    for table in catalog.tables.values_mut() {
        let mut stream = Stream::new(table.id.0 * 100, StreamViewType::NewImage);
        let shard = Shard { opened: 4, ..Shard::default() };
        stream.shards = table.partitions.iter().map(|group| (*group, shard.clone())).collect();
        table.streams.push(stream);
    }
    let restore = Restore {
        source: catalog.tables[&SOURCE].name.clone(),
        backup: None,
        cut: Cut { history: HistoryId(1), time_ms: Some(400), since_ms: None, recipe: None },
        target: Target { definition: catalog.definition(&catalog.tables[&TARGET]), is_filled: true },
        items: 0,
        requested_ms: None,
        service: Some(ServiceRestore { source: SOURCE, with_triggers: true, ..ServiceRestore::default() }),
    };
    catalog.archive.jobs.insert(JOB, Job::new(Task::Restore(restore)));
    catalog
}

fn former_trigger() -> Trigger {
    Trigger {
        id: FORMER_ID,
        table: SOURCE,
        streams: Streams::Since(100),
        target: "http://function".to_owned(),
        function: None,
        settings: Settings::default(),
        enabled: true,
        start: StartingPosition::Latest,
        created_ms: 100,
        updated_ms: 100,
        revision: 5,
        shards: BTreeMap::new(),
        tags: [(NAME_TAG.to_owned(), "verify".to_owned())].into(),
        lost_ms: None,
        dropped: None,
        recovered_ms: None,
        lacks_secrets: false,
        due: None,
        former_ids: Vec::new(),
    }
}

/// Restores one trigger and one consumer, and returns the record of the job.
fn restore(catalog: &mut Catalog, resumption: Resumption) -> ServiceRestore {
    let consumer = Consumer {
        streams: Streams::Only(100),
        start: ConsumerStart::Latest,
        created_ms: 100,
        members: BTreeMap::new(),
        shards: BTreeMap::new(),
        transactions: false,
        has_missed_stream: false,
        due: None,
        sink: None,
        sink_retry_count: None,
        lost_ms: None,
        filters: None,
        wants_all_attributes: false,
    };
    let readers = RestoredReaders {
        triggers: vec![(former_trigger(), resumption)],
        consumers: vec![("billing".to_owned(), consumer, resumption)],
        notes: Vec::new(),
    };
    let command = ArchiveCommand::RestoreReaders { id: JOB, readers: Box::new(readers) };
    catalog.change_archive(command, 600, None).unwrap();
    let Task::Restore(restore) = &catalog.archive.jobs[&JOB].task else { unreachable!() };
    restore.service.clone().unwrap()
}

fn restored_trigger(catalog: &Catalog) -> &Trigger {
    catalog.triggers.values().find(|trigger| trigger.table == TARGET).unwrap()
}

#[test]
fn readers_come_back_once_at_the_beginning_of_the_new_stream_and_triggers_are_paused() {
    let mut catalog = restoring();
    let service = restore(&mut catalog, RESUMPTION);
    assert_eq!(
        (&service.triggers[..], &service.consumers[..]),
        (&["verify".to_owned()][..], &["billing".to_owned()][..])
    );
    let trigger = restored_trigger(&catalog);
    assert_eq!((trigger.id, trigger.enabled, trigger.streams), (FORMER_ID, false, Streams::Since(200)));
    let first = Some(Cursor::after_entry(4));
    assert_eq!(trigger.shards.values().map(ShardProgress::cursor).collect::<Vec<_>>(), [first, first]);
    let consumer = &catalog.consumers[&(TARGET, "billing".to_owned())];
    assert_eq!((consumer.streams, consumer.due), (Streams::Only(200), Some(RESUMPTION.ticket)));
    assert!(
        consumer
            .shards
            .values()
            .all(|shard| shard.position == ShardPosition::At(first) && !shard.owes_fork_gap())
    );

    assert_eq!(restore(&mut catalog, RESUMPTION), service, "a repeated command changes nothing");
    assert_eq!(catalog.triggers.len(), 1);
}

#[test]
fn a_gap_is_told_once_and_an_unfinished_copy_begins_again() {
    let mut catalog = restoring();
    restore(&mut catalog, Resumption { has_gap: true, copy_salt: Some(9), ..RESUMPTION });
    let trigger = restored_trigger(&catalog);
    assert!(trigger.lost_ms.is_some());
    assert!(
        trigger
            .shards
            .values()
            .all(|shard| shard.copy.as_ref().is_some_and(|copy| copy.salt == 9 && copy.after.is_none()))
    );
    let shards = &catalog.consumers[&(TARGET, "billing".to_owned())].shards;
    assert_eq!(shards.values().filter(|shard| shard.owes_fork_gap()).count(), 1);
    assert!(
        shards.values().all(
            |shard| shard.had_previous_owner() && matches!(shard.position, ShardPosition::Copying { .. })
        )
    );
}

#[test]
fn a_trigger_in_use_keeps_its_id_and_its_name() {
    let mut catalog = restoring();
    catalog.triggers.insert(FORMER_ID, former_trigger());
    let service = restore(&mut catalog, RESUMPTION);
    assert_eq!(catalog.triggers[&FORMER_ID], former_trigger());
    assert_eq!(restored_trigger(&catalog).name(), Some("verify-restored"));
    assert_eq!(restored_trigger(&catalog).former_ids, [FORMER_ID]);
    assert!(service.notes[0].contains("verify-restored"));
}

#[test]
fn the_trigger_of_a_deleted_table_is_paused_and_gives_its_name_to_its_successor() {
    let unnamed = Trigger { tags: BTreeMap::new(), ..former_trigger() };
    for predecessor in [former_trigger(), unnamed] {
        let mut catalog = restoring();
        catalog.triggers.insert(FORMER_ID, predecessor);
        let name = catalog.tables[&TARGET].name.clone();
        let source = catalog.tables.get_mut(&SOURCE).unwrap();
        (source.name, source.deleted_ms) = (name, Some(450));
        restore(&mut catalog, RESUMPTION);
        assert_eq!(restored_trigger(&catalog).name(), Some("verify"));
        let predecessor = &catalog.triggers[&FORMER_ID];
        assert_eq!((predecessor.name(), predecessor.enabled), (None, false));
        assert!(predecessor.revision > former_trigger().revision, "its deliveries must notice the pause");
    }
}

#[test]
fn the_trigger_of_a_deleted_table_goes_on_if_the_restored_table_has_another_name() {
    let mut catalog = restoring();
    catalog.triggers.insert(FORMER_ID, former_trigger());
    catalog.tables.get_mut(&SOURCE).unwrap().deleted_ms = Some(450);
    restore(&mut catalog, RESUMPTION);
    assert_eq!(catalog.triggers[&FORMER_ID], former_trigger());
}

#[test]
fn restored_keys_replace_none() {
    let key = |name: &str, secret: &str| AccessKey {
        name: Some(name.to_owned()),
        secret: SecretText(secret.to_owned()),
        ..AccessKey::default()
    };
    let mut catalog = Catalog::sample(&[""]);
    catalog.execute(Command::PutAccessKey { id: "A".to_owned(), key: key("admin", "new") });
    let archived = [("A".to_owned(), key("other", "old")), ("B".to_owned(), key("admin", "lost"))];
    catalog.execute(Command::Access(AccessCommand::RestoreKeys(archived.into())));
    assert_eq!(catalog.access_keys[&"A".to_owned()], key("admin", "new"));
    assert_eq!(catalog.access_keys[&"B".to_owned()], key("admin-restored", "lost"));
}

#[test]
fn a_restored_key_that_was_deleted_does_not_come_back() {
    let mut catalog = Catalog::sample(&[""]);
    let restore =
        Command::Access(AccessCommand::RestoreKeys([("A".to_owned(), AccessKey::default())].into()));
    catalog.execute(restore.clone());
    assert!(catalog.access_keys.remove(&"A".to_owned()).is_some());
    catalog.execute(restore);
    assert!(catalog.access_keys.is_empty());
}

#[test]
fn a_free_name_is_no_longer_than_names_may_be() {
    let name = free_name(&"x".repeat(NAME_LEN_MAX), |name| name.ends_with("-restored"));
    assert!(name.len() == NAME_LEN_MAX && name.ends_with("-restored-2"), "{name}");
}
