//! Tests of the decision to rebuild an index.

use super::*;
use crate::{
    catalog::{Command, IndexCapacity, IndexCommand, NewIndex},
    health::{
        assess,
        assess::tests::{cluster, known, texts},
    },
    model::{IndexSchema, Projected, TableName},
};

const INDEX: TableId = TableId(2);

/// Three nodes with the table `orders` and its index `global`.
struct Fixture {
    catalog: Catalog,
    view: ClusterView,
    table_partition: GroupId,
    index_partition: GroupId,
}

impl Fixture {
    fn new() -> Self {
        let mut catalog = cluster(3);
        let table = catalog.tables[&TableId(1)].key_schema.clone();
        let partition = vec![table.partition.clone()];
        let index = NewIndex {
            name: "global".to_owned(),
            schema: IndexSchema { table, partition, sort: Vec::new(), projected: Projected::All },
            is_local: false,
            throughput: None,
            capacity: IndexCapacity::default(),
        };
        let table = TableName::parse("orders").unwrap();
        catalog.apply(Command::Index(IndexCommand::Create { table, index: Box::new(index) }));
        for partition in catalog.partitions.values_mut() {
            partition.replicas = (1..=3).map(NodeId).collect();
        }
        let view = known(&catalog, &[1, 2, 3]);
        let table_partition = catalog.tables[&TableId(1)].partitions[0];
        let index_partition = catalog.tables[&INDEX].partitions[0];
        Self { catalog, view, table_partition, index_partition }
    }

    fn report(&mut self, node: u64) -> &mut NodeReport {
        self.view.reports.get_mut(&NodeId(node)).unwrap()
    }

    fn lose_items(&mut self, nodes: &[u64], group: GroupId) {
        for node in nodes {
            self.report(*node).is_damaged = true;
            self.report(*node).repair.lacking_items.insert(group);
        }
    }

    fn lose_entries(&mut self, nodes: &[u64], group: GroupId) {
        for node in nodes {
            let repair = &mut self.report(*node).repair;
            repair.is_log_damaged = true;
            repair.is_log_repair_stuck = true;
            repair.lacking_entries.insert(group);
        }
    }

    fn to_rebuild(&self) -> Vec<TableId> {
        indexes_to_rebuild(&self.catalog, &self.view.reports)
    }

    fn status(&self) -> String {
        texts(&assess(&self.catalog, &self.view)).join("\n")
    }
}

#[test]
fn an_index_is_rebuilt_only_if_most_replicas_run_and_all_of_those_lack_entries() {
    let mut fixture = Fixture::new();
    fixture.lose_items(&[1, 2], fixture.index_partition);
    assert_eq!(fixture.to_rebuild(), []);
    fixture.view.reports.remove(&NodeId(3));
    assert_eq!(fixture.to_rebuild(), [INDEX]);
    fixture.view.reports.remove(&NodeId(2));
    assert_eq!(fixture.to_rebuild(), []);
}

#[test]
fn an_index_stays_if_its_table_has_lost_items_too() {
    let mut fixture = Fixture::new();
    fixture.lose_items(&[1, 2, 3], fixture.index_partition);
    fixture.lose_items(&[1, 2], fixture.table_partition);
    assert_eq!(fixture.to_rebuild(), [INDEX]);

    fixture.report(3).repair.is_repairing_items = true;
    assert_eq!(fixture.to_rebuild(), [], "node 3 does not know yet what it lacks");

    fixture.report(3).repair.is_repairing_items = false;
    fixture.lose_items(&[3], fixture.table_partition);
    assert_eq!(fixture.to_rebuild(), []);
    assert!(fixture.status().contains("Index orders.global may miss updates"));
}

#[test]
fn a_lost_entry_of_the_tables_log_matters_only_if_the_index_still_needs_it() {
    let mut fixture = Fixture::new();
    let source = fixture.table_partition;
    fixture.lose_entries(&[1, 2], source);
    fixture.report(1).repair.blocked_feeds.insert((source, INDEX));
    assert_eq!(fixture.to_rebuild(), [], "node 3 can take over as the leader");
    assert!(fixture.status().contains("Index orders.global may miss updates"));

    fixture.lose_entries(&[3], source);
    assert_eq!(fixture.to_rebuild(), [INDEX]);
    fixture.report(1).repair.blocked_feeds.clear();
    assert_eq!(fixture.to_rebuild(), []);
}

#[test]
fn a_replica_that_cannot_catch_up_does_not_hold_up_a_rebuild() {
    let mut fixture = Fixture::new();
    let group = fixture.index_partition;
    fixture.report(1).repair.stuck_followers.extend([(group, NodeId(2)), (group, NodeId(3))]);
    assert_eq!(fixture.to_rebuild(), [], "nothing is damaged");
    fixture.lose_items(&[1, 2], group);
    assert_eq!(fixture.to_rebuild(), [INDEX]);
}

#[test]
fn a_lost_entry_of_the_indexes_log_matters_only_if_most_replicas_wait_for_it() {
    let mut fixture = Fixture::new();
    let group = fixture.index_partition;
    fixture.lose_entries(&[1, 2, 3], group);
    fixture.report(1).replicas.remove(&group);
    assert_eq!(fixture.to_rebuild(), []);
    fixture.report(2).replicas.remove(&group);
    assert_eq!(fixture.to_rebuild(), [INDEX]);
}

#[test]
fn the_status_reports_a_rebuild_until_it_has_ended() {
    let mut fixture = Fixture::new();
    let text = "Index orders.global cannot be read";
    assert!(!fixture.status().contains(text), "the user has added this index");

    fixture.catalog.apply(Command::Index(IndexCommand::Rebuild { index: INDEX }));
    assert!(fixture.status().contains(text));

    for source in fixture.catalog.tables[&TableId(1)].partitions.clone() {
        fixture.catalog.apply(Command::Index(IndexCommand::Copied { index: TableId(3), source }));
    }
    assert!(!fixture.status().contains(text));
    assert!(
        !fixture.catalog.tables[&TableId(1)].indexes["global"].is_rebuilding,
        "a recovery has another cause"
    );
}
