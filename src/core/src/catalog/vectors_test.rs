//! Tests of creating and deleting vector indexes.

use super::*;
use crate::{
    catalog::{OptionsChange, Throughput},
    model::vector::DistanceFunction,
};

fn name() -> TableName {
    TableName::parse("table1").unwrap()
}

fn sample() -> Catalog {
    let mut catalog = Catalog::sample(&["a"]);
    catalog.add_sample_table(2);
    catalog
}

fn create(catalog: &mut Catalog, index: &str, attribute: &str, dimensions: u32) -> String {
    let schema = VectorSchema {
        table: catalog.table(&name()).unwrap().key_schema.clone(),
        attribute: attribute.parse().unwrap(),
        dimensions,
        function: DistanceFunction::Cosine,
        partition: None,
        filters: Vec::new(),
        projected: Projected::All,
    };
    let index = Box::new(NewVectorIndex { name: index.to_owned(), schema });
    refusal(catalog, VectorCommand::Create { table: name(), index }.into())
}

/// Empty if the command is not refused.
fn refusal(catalog: &mut Catalog, command: Command) -> String {
    if let Outcome::Refused(refusal) = catalog.apply(command) { refusal.to_string() } else { String::new() }
}

fn report_all(catalog: &mut Catalog, revision: u64) {
    let table = catalog.table(&name()).unwrap().clone();
    for partition in table.partitions {
        catalog.execute(VectorCommand::Filled { table: table.id, revision, partition }.into());
    }
}

#[test]
fn a_backfill_ends_only_with_the_reports_for_its_own_index() {
    let mut catalog = sample();
    assert_eq!(create(&mut catalog, "near", "v", 3), "");
    assert!(create(&mut catalog, "other", "v", 3).contains("Only 1 online index"));
    assert!(
        refusal(&mut catalog, Command::DeleteTable { name: name(), now_ms: 1 }).contains("Cannot delete")
    );
    catalog.execute(VectorCommand::Delete { table: name(), name: "near".to_owned() }.into());
    assert_eq!(create(&mut catalog, "near", "v", 4), "");
    report_all(&mut catalog, 1);
    assert!(catalog.table(&name()).unwrap().builds_index(), "these reports were for the deleted index");
    report_all(&mut catalog, 3);
    assert!(!catalog.table(&name()).unwrap().builds_index());
}

#[test]
fn the_indexes_of_a_table_must_fit_together() {
    let mut catalog = sample();
    assert!(create(&mut catalog, "of-key", "k", 3).contains("cannot also be a key attribute"));
    for revision in 1..=5 {
        assert_eq!(create(&mut catalog, &format!("near{revision}"), "v", 3), "");
        report_all(&mut catalog, revision);
        if revision == 1 {
            assert!(create(&mut catalog, "longer", "v", 4).contains("the same dimensions"));
            assert!(create(&mut catalog, "near1", "v", 3).contains("already exists"));
        }
    }
    assert!(create(&mut catalog, "sixth", "v", 3).contains("limit of 5"));
    let billing = Some(Billing::Provisioned(Throughput { read: 1, write: 1 }));
    let change = OptionsChange { billing, ..OptionsChange::default() };
    let provision = Command::UpdateOptions { name: name(), change, now_ms: 1 };
    assert!(refusal(&mut catalog, provision).contains("PAY_PER_REQUEST"));
}
