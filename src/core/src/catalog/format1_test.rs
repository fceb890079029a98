//! Tests that a catalog and its commands keep the meaning that they had in version 0.1.
//!
//! The types of 0.1 (commit 475a23d) wrote `format1_samples.txt`: a value a line, in hexadecimal. Its commands have every
//! variant, and each `catalog` is what 0.1 had made of the commands before it.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::*;
use crate::{
    model::{
        StreamViewType, TableName, format, format1,
        id::{GroupId, NodeId, Position},
    },
    partition::{Control, ShardState, State},
    stream::Numbering,
};

#[derive(Deserialize)]
struct Stored {
    applied: Option<Position>,
    catalog: Catalog,
}

fn samples() -> impl Iterator<Item = (&'static str, Vec<u8>)> {
    include_str!("format1_samples.txt").lines().map(|line| {
        let (kind, digits) = line.split_once(' ').expect("a kind and a value");
        let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).expect("hexadecimal");
        (kind, (0..digits.len()).step_by(2).map(byte).collect())
    })
}

fn last(wanted: &str) -> Vec<u8> {
    samples().filter(|(kind, _)| *kind == wanted).last().expect("a sample").1
}

fn upgraded() -> Catalog {
    format1::catalog::<Stored>(&last("catalog")).expect("it converts").catalog
}

#[test]
fn the_log_of_0_1_leads_to_the_catalog_that_0_1_stored() {
    let (mut replayed, mut compared) = (Catalog::default(), 0);
    for (kind, bytes) in samples() {
        if kind == "command" {
            let command: Command = format1::command(&bytes).expect("it converts");
            let outcome = replayed.apply(command.clone());
            assert!(!matches!(outcome, Outcome::Refused(_)), "{command:?}: {outcome:?}");
        } else if kind == "catalog" {
            let stored: Stored = format1::catalog(&bytes).expect("it converts");
            assert_eq!(stored.applied, Some(Position::new(2, 40)));
            // A node without a format knows format 1.
            assert_eq!(stored.catalog, Catalog { formats: BTreeMap::new(), format: 0, ..replayed.clone() });
            compared += 1;
        }
    }
    assert_eq!((compared, replayed.triggers.len(), replayed.consumers.len()), (2, 3, 5));
    assert_eq!(replayed.access_keys["KEPT"].secret.0, "sesame");
}

#[test]
fn what_partitions_of_0_1_stored_is_converted() {
    #[derive(Deserialize)]
    struct Stored {
        state: State,
    }
    let controls = samples().filter(|(kind, _)| *kind == "control");
    let controls: Vec<Control> =
        controls.map(|(_, bytes)| format1::control(&bytes).expect("it converts")).collect();
    let open = Control::OpenShard { stream_ms: 1000, view_type: StreamViewType::OldImage };
    assert_eq!(
        controls,
        [
            open,
            Control::CloseShard { stream_ms: 1000 },
            Control::Trim { index: 9, changes_end: None, before_ms: None }
        ]
    );
    let view_type = StreamViewType::NewImage;
    let state = State {
        applied: Some(Position::new(2, 30)),
        items_at: Some(Position::new(1, 12)),
        shards: vec![ShardState {
            since_ms: None,
            stream_ms: 1000,
            view_type,
            opened: 3,
            closed: Some(9),
            closed_ms: Some(3000),
            rollovers: Vec::new(),
        }],
        newest_stream_ms: 1000,
        trimmed: Some(4),
        now_ms: 5000,
        items: 6,
        bytes: 700,
        ..State::default()
    };
    assert_eq!(format1::partition_state::<Stored>(&last("state")).expect("it converts").state, state);
}

#[test]
fn a_value_with_too_few_or_too_many_bytes_is_refused() {
    let bytes = last("catalog");
    assert!(format1::catalog::<Stored>(&bytes[..bytes.len() - 1]).is_err());
    assert!(format1::catalog::<Stored>(&[&bytes[..], &[0]].concat()).is_err());
}

fn announce(catalog: &mut Catalog, nodes: &[u64], format: u8) {
    for node in nodes {
        assert_eq!(catalog.apply(Command::SetNodeFormat { node: NodeId(*node), format }), Outcome::Done);
    }
}

/// Creates a table like `orders`, and returns the numbering of its stream.
fn new_stream(catalog: &mut Catalog, name: &str) -> impl Fn(&Catalog) -> Numbering + use<> {
    let name = TableName::parse(name).expect("a name");
    let orders = catalog.tables.values().next().expect("a table").clone();
    catalog.apply(Command::CreateTable {
        name: name.clone(),
        key_schema: orders.key_schema,
        partitions: 1,
        stream: Some(StreamViewType::KeysOnly),
        retention_ms: 1000,
        options: Options::default(),
        now_ms: 0, // even if the clock has gone back
    });
    let table = catalog.table(&name).expect("it is created");
    let (stream_ms, group) = (table.streams[0].stream_ms, table.partitions[0]);
    move |catalog| catalog.numbering(stream_ms, group)
}

#[test]
fn streams_keep_their_numbering_through_an_upgrade() {
    let (mut catalog, former) = (upgraded(), Numbering::of_version_0_1(0));
    assert_eq!(catalog.numbering(1000, GroupId(1)), former);
    announce(&mut catalog, &[1, 2], format::NEWEST);
    let meanwhile = new_stream(&mut catalog, "meanwhile");
    assert_eq!(meanwhile(&catalog), former);
    announce(&mut catalog, &[3], format::NEWEST);
    let later = new_stream(&mut catalog, "later");
    assert_eq!((catalog.numbering(1000, GroupId(1)), meanwhile(&catalog)), (former.clone(), former));
    assert_eq!(later(&catalog), Numbering::new(GroupId(catalog.last_group), 0));
}

#[test]
fn streams_that_0_2_has_renumbered_are_not_renumbered_again() {
    let mut catalog = upgraded();
    for format in [format::ACCESS, format::NEWEST] {
        announce(&mut catalog, &[1, 2, 3], format);
        assert_eq!(catalog.numbering(1000, GroupId(1)), Numbering::new(GroupId(1), 0));
    }
}

#[test]
fn a_new_cluster_never_numbers_as_0_1_did() {
    let mut catalog = Catalog::default();
    let (address, zone) = ("n1:1".to_owned(), String::new());
    catalog.apply(Command::Bootstrap {
        cluster_id: "c".to_owned(),
        secret: [7; 32],
        address,
        zone,
        format: format::NEWEST,
    });
    assert_eq!(catalog.numbering(1, GroupId(1)), Numbering::new(GroupId(1), 0));
}
