//! Tests of creating and deleting indexes.

use super::*;
use crate::{
    catalog::{LeaderReport, TableStatus},
    model::{KeyAttribute, KeySchema, KeyType, Projected},
};

fn name(text: &str) -> TableName {
    TableName::parse(text).expect("valid")
}

fn key(text: &str) -> KeyAttribute {
    KeyAttribute { name: AttributeName::parse(text).expect("valid"), kind: KeyType::S }
}

fn index(text: &str, is_local: bool) -> NewIndex {
    let table = KeySchema { partition: key("id"), sort: Some(key("at")) };
    let partition = vec![if is_local { key("id") } else { key("customer") }];
    let schema = IndexSchema { table, partition, sort: vec![key("total")], projected: Projected::All };
    NewIndex { name: text.to_owned(), schema, is_local, throughput: None, capacity: IndexCapacity::default() }
}

/// A cluster of one node with the table `orders`, of two partitions and with these indexes.
fn with_table(indexes: Vec<NewIndex>) -> Catalog {
    let mut catalog = Catalog::default();
    catalog.apply(Command::Bootstrap {
        cluster_id: "c".to_owned(),
        secret: [7; 32],
        address: "n1:1".to_owned(),
        zone: String::new(),
        format: 0,
    });
    let table = Command::CreateTable {
        name: name("orders"),
        key_schema: KeySchema { partition: key("id"), sort: Some(key("at")) },
        partitions: 2,
        stream: None,
        retention_ms: 1000,
        options: Options::default(),
        now_ms: 1,
    };
    let created =
        catalog.apply(Command::Index(IndexCommand::CreateTable { table: Box::new(table), indexes }));
    assert_eq!(created, Outcome::Table(TableId(1)));
    lead_all(&mut catalog);
    catalog
}

fn lead_all(catalog: &mut Catalog) {
    let report = |group: &GroupId| LeaderReport {
        group: *group,
        node: NodeId(1),
        term: 1,
        shards: Vec::new(),
        newest_stream_ms: 0,
        trimmed: None,
        lineage: Default::default(),
    };
    let reports = catalog.partitions.keys().map(report).collect();
    catalog.apply(Command::Report(reports));
}

fn table(catalog: &Catalog) -> &Table {
    catalog.table(&name("orders")).expect("it is there")
}

fn create(catalog: &mut Catalog, text: &str) -> Outcome {
    let index = Box::new(index(text, false));
    catalog.apply(Command::Index(IndexCommand::Create { table: name("orders"), index }))
}

#[test]
fn a_table_has_its_indexes_from_the_start() {
    let catalog = with_table(vec![index("local", true), index("global", false)]);
    let table = table(&catalog);
    assert_eq!(catalog.status(table), TableStatus::Active);
    assert_eq!(table.indexes["local"].location, IndexLocation::Local(1));
    let IndexLocation::Global(place) = table.indexes["global"].location else { panic!("it is global") };
    let place = &catalog.tables[&place];
    assert_eq!((place.index_of, place.partitions.len()), (Some(table.id), 2));
    assert!(table.indexes["global"].missing.is_empty(), "there are no older items");
    assert_eq!(catalog.names.len(), 1, "the table of an index has no name for clients");
    assert_eq!(table.known_indexes(0).revision, 2);
}

#[test]
fn an_added_index_waits_for_the_older_items() {
    let mut catalog = with_table(vec![index("early", false)]);
    assert_eq!(create(&mut catalog, "late"), Outcome::Table(TableId(1)));
    assert_eq!(catalog.status(table(&catalog)), TableStatus::Updating);
    lead_all(&mut catalog);
    assert_eq!(catalog.status(table(&catalog)), TableStatus::Active);
    assert!(matches!(create(&mut catalog, "more"), Outcome::Refused(Refusal::TooMany(_))), "one at a time");
    let delete = Command::DeleteTable { name: name("orders"), now_ms: 2 };
    assert!(matches!(catalog.apply(delete), Outcome::Refused(Refusal::TableBusy { .. })));
    let delete = IndexCommand::Delete { table: name("orders"), name: "early".to_owned() };
    assert!(matches!(catalog.apply(Command::Index(delete)), Outcome::Refused(Refusal::TooMany(_))));
    let IndexLocation::Global(place) = table(&catalog).indexes["late"].location else {
        panic!("it is global")
    };
    for source in table(&catalog).partitions.clone() {
        assert!(table(&catalog).indexes["late"].missing.contains(&source));
        catalog.apply(Command::Index(IndexCommand::Copied { index: place, source }));
    }
    assert!(table(&catalog).indexes["late"].missing.is_empty());
    assert!(matches!(create(&mut catalog, "late"), Outcome::Refused(Refusal::Invalid(_))), "it exists");
    assert_eq!(create(&mut catalog, "more"), Outcome::Table(TableId(1)));
}

#[test]
fn indexes_go_with_their_tables() {
    let mut catalog = with_table(vec![index("local", true), index("one", false), index("two", false)]);
    assert_eq!(catalog.partitions.len(), 6);
    let delete =
        |text: &str| Command::Index(IndexCommand::Delete { table: name("orders"), name: text.to_owned() });
    assert!(matches!(catalog.apply(delete("local")), Outcome::Refused(Refusal::Invalid(_))));
    assert!(matches!(catalog.apply(delete("none")), Outcome::Refused(Refusal::NoIndex { .. })));
    let revision = table(&catalog).index_revision;
    assert_eq!(catalog.apply(delete("one")), Outcome::Table(TableId(1)));
    assert_eq!((catalog.partitions.len(), table(&catalog).index_revision), (4, revision + 1));
    catalog.apply(Command::DeleteTable { name: name("orders"), now_ms: 2 });
    assert!(catalog.partitions.is_empty() && catalog.tables.is_empty());
}

#[test]
fn a_recovered_cluster_makes_the_indexes_of_lost_partitions_anew() {
    let mut catalog = with_table(vec![index("one", false)]);
    let before = table(&catalog).clone();
    let held = catalog.partitions.keys().copied().filter(|group| *group != before.partitions[0]).collect();
    let command = crate::catalog::MemberCommand::Recover {
        cluster_id: "d".to_owned(),
        node: NodeId(1),
        held,
        index_revisions: BTreeMap::new(),
    };
    catalog.apply(Command::Member(command));
    let after = table(&catalog);
    assert_ne!(after.indexes["one"].location, before.indexes["one"].location);
    assert_eq!(after.indexes["one"].missing, after.partitions.iter().copied().collect());
    assert!(after.index_revision > before.index_revision);
    assert_eq!(catalog.tables.len(), 2, "the old one is gone");
}

#[test]
fn a_recovered_cluster_makes_indexes_anew_in_a_revision_that_its_partitions_take() {
    let mut catalog = with_table(vec![index("one", false)]);
    let before = table(&catalog).clone();
    let (held, known) = (catalog.partitions.keys().copied().collect(), before.index_revision + 5);
    let (cluster_id, index_revisions) = ("d".to_owned(), [(before.id, known)].into());
    let command =
        crate::catalog::MemberCommand::Recover { cluster_id, node: NodeId(1), held, index_revisions };
    catalog.apply(Command::Member(command));
    let after = table(&catalog);
    assert_eq!(after.partitions, before.partitions);
    assert_ne!(after.indexes["one"].location, before.indexes["one"].location);
    assert!(after.index_revision > known);
}

#[test]
fn a_damaged_index_is_rebuilt_once_while_its_table_stays_in_use() {
    let mut catalog = with_table(vec![index("one", false), index("two", false)]);
    let before = table(&catalog).clone();
    let damaged = catalog.index_table(&before, "one").expect("it is global");
    let rebuild = || Command::Index(IndexCommand::Rebuild { index: damaged });
    assert_eq!(catalog.apply(rebuild()), Outcome::Done);

    let after = table(&catalog).clone();
    assert!(catalog.is_index_dropped(damaged));
    assert_eq!(after.indexes["one"].missing, before.partitions.iter().copied().collect());
    assert_eq!(after.indexes["two"], before.indexes["two"]);
    assert_eq!(catalog.status(&after), TableStatus::Updating);

    assert_eq!(catalog.apply(rebuild()), Outcome::Done);
    assert_eq!(*table(&catalog), after);

    lead_all(&mut catalog);
    let deleted = catalog.apply(Command::DeleteTable { name: name("orders"), now_ms: 2 });
    assert!(!matches!(deleted, Outcome::Refused(_)), "{deleted:?}");
}

#[test]
fn time_to_live_is_one_setting() {
    let mut catalog = with_table(Vec::new());
    let expire = |attribute: &str, enabled| {
        let attribute = AttributeName::parse(attribute).expect("valid");
        Command::Index(IndexCommand::Expire { table: name("orders"), attribute, enabled })
    };
    let is_refused = |outcome| matches!(outcome, Outcome::Refused(Refusal::Invalid(_)));
    assert!(is_refused(catalog.apply(expire("ttl", false))), "it is off already");
    assert_eq!(catalog.apply(expire("ttl", true)), Outcome::Table(TableId(1)));
    assert!(
        is_refused(catalog.apply(expire("ttl", true))) && is_refused(catalog.apply(expire("other", false)))
    );
    let generation = |catalog: &Catalog| table(catalog).known_indexes(7).expiry.map(|it| it.generation);
    let first = generation(&catalog);
    assert_eq!(catalog.apply(expire("ttl", false)), Outcome::Table(TableId(1)));
    assert_eq!(generation(&catalog), None);
    catalog.apply(expire("ttl", true));
    assert!(generation(&catalog) > first);
}

#[test]
fn an_index_that_a_copy_of_the_catalog_does_not_know_yet_is_not_lost() {
    let catalog = Catalog { last_table: 7, ..Catalog::default() };
    assert!(catalog.is_index_dropped(TableId(7)), "it was deleted");
    assert!(!catalog.is_index_dropped(TableId(8)), "it is newer than this copy");
}

#[test]
fn a_refused_change_of_several_indexes_changes_none() {
    let mut catalog = with_table(vec![index("one", false), index("two", false)]);
    let booked = Throughput { read: 5, write: 5 };
    let update = |names: &[&str]| {
        let throughput = names.iter().map(|name| ((*name).to_owned(), booked)).collect();
        Command::Index(IndexCommand::Update { table: name("orders"), throughput, capacity: BTreeMap::new() })
    };
    let before = catalog.clone();
    let refused = catalog.apply(update(&["one", "unknown"]));
    assert!(matches!(refused, Outcome::Refused(Refusal::NoIndex { .. })));
    assert_eq!(catalog, before);
    assert_eq!(catalog.apply(update(&["one", "two"])), Outcome::Table(TableId(1)));
    assert!(table(&catalog).indexes.values().all(|index| index.throughput == Some(booked)));
}
