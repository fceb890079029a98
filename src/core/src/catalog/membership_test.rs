//! Tests of nodes that leave the cluster.

use super::*;
use crate::catalog::{Command, LeaderReport, Lineage, Options, ReportedSeal, TableStatus};
use crate::model::{AttributeName, KeyAttribute, KeySchema, KeyType, StreamViewType, TableName};

/// A cluster with one table, whose stream is on. Its partitions have replicas on the first three nodes, and the first
/// node leads them.
fn cluster(nodes: u64) -> Catalog {
    let mut catalog = Catalog::default();
    let (address, zone) = ("n1:1".to_owned(), String::new());
    catalog.apply(Command::Bootstrap {
        cluster_id: "old".to_owned(),
        secret: [7; 32],
        address,
        zone,
        format: 0,
    });
    for id in 2..=nodes {
        catalog.apply(Command::Join {
            address: format!("n{id}:1"),
            zone: String::new(),
            nonce: id,
            format: 2,
        });
    }
    let partition = KeyAttribute { name: AttributeName::parse("id").expect("valid"), kind: KeyType::S };
    catalog.apply(Command::CreateTable {
        name: name(),
        key_schema: KeySchema { partition, sort: None },
        partitions: 12,
        stream: Some(StreamViewType::KeysOnly),
        retention_ms: 1000,
        options: Options::default(),
        now_ms: 100,
    });
    for partition in catalog.partitions.values_mut() {
        partition.replicas = (1..=nodes.min(3)).map(NodeId).collect();
    }
    lead(&mut catalog, 1);
    catalog
}

fn name() -> TableName {
    TableName::parse("orders").expect("valid")
}

/// Reports `node` as the leader of every partition, with an open shard.
fn lead(catalog: &mut Catalog, node: u64) {
    let stream_ms = catalog.table(&name()).expect("a table").streams[0].stream_ms;
    let report = |group| LeaderReport {
        group,
        node: NodeId(node),
        term: 9 + node,
        shards: vec![(stream_ms, 3, None)],
        newest_stream_ms: stream_ms,
        trimmed: None,
        lineage: Default::default(),
    };
    let reports = catalog.partitions.keys().copied().map(report).collect();
    catalog.apply(Command::Report(reports));
}

fn taken(catalog: &mut Catalog, absent: &[u64], command: MemberCommand) -> Outcome {
    let absent = absent.iter().copied().map(NodeId).collect();
    catalog.apply(Command::WithLiveness { absent, command: Box::new(Command::Member(command)) })
}

fn leave(catalog: &mut Catalog, absent: &[u64], node: u64) -> Result<(), String> {
    match taken(catalog, absent, MemberCommand::Leave { node: NodeId(node) }) {
        Outcome::Done => Ok(()),
        Outcome::Refused(refusal) => Err(refusal.to_string()),
        outcome => panic!("{outcome:?}"),
    }
}

#[test]
fn a_lost_node_is_replaced() {
    let mut catalog = cluster(4);
    assert_eq!(leave(&mut catalog, &[3], 3), Ok(()));
    assert_eq!(taken(&mut catalog, &[3], MemberCommand::Relocate), Outcome::Done);
    assert_eq!(catalog.replicas_on(NodeId(3)), 12 - MOVES_MAX, "a few at a time");
    let early = taken(&mut catalog, &[3], MemberCommand::Forget { node: NodeId(3) });
    assert!(matches!(early, Outcome::Refused(_)), "it still holds replicas");
    taken(&mut catalog, &[3], MemberCommand::Relocate);
    for partition in catalog.partitions.values() {
        let replicas: BTreeSet<_> = partition.replicas.iter().map(|node| node.0).collect();
        assert_eq!((replicas, partition.initial_members), ([1, 2, 4].into(), 0));
    }
    assert!(!catalog.has_left(NodeId(3)));
    assert_eq!(taken(&mut catalog, &[3], MemberCommand::Forget { node: NodeId(3) }), Outcome::Done);
    assert!(catalog.has_left(NodeId(3)) && !catalog.has_left(NodeId(4)) && !catalog.has_left(NodeId(5)));
    assert!(leave(&mut catalog, &[], 3).is_err_and(|why| why.contains("not a member")));
    let join = Command::Join { address: "n3:1".to_owned(), zone: String::new(), nonce: 3, format: 2 };
    assert_eq!(catalog.apply(join), Outcome::Node(NodeId(5)), "its id is not given out again");
}

#[test]
fn a_node_that_is_needed_stays() {
    assert!(leave(&mut cluster(1), &[], 1).is_err_and(|why| why.contains("the only one")));
    assert!(leave(&mut cluster(3), &[2], 3).is_err_and(|why| why.contains("1 of 2 nodes")));
    assert!(leave(&mut cluster(5), &[2], 3).is_ok(), "others take its place");
    let lost_two = leave(&mut cluster(6), &[2, 3], 1);
    assert!(lost_two.is_err_and(|why| why.contains("table orders")), "no majority, no change of members");
    let mut catalog = cluster(5);
    for partition in catalog.partitions.values_mut() {
        partition.replicas = vec![NodeId(3)];
    }
    assert!(leave(&mut catalog, &[3], 3).is_err_and(|why| why.contains("table orders")), "only it has them");
    assert!(leave(&mut catalog, &[], 3).is_ok(), "it can hand them over");
    let mut catalog = cluster(5);
    assert_eq!(leave(&mut catalog, &[], 5), Ok(()));
    assert_eq!(leave(&mut catalog, &[], 5), Ok(()), "asking again is the same request");
    assert!(leave(&mut catalog, &[], 4).is_err_and(|why| why.contains("node 5 is leaving")));

    let mut catalog = cluster(3);
    assert_eq!(leave(&mut catalog, &[], 3), Ok(()));
    assert!(
        catalog.check_removal(NodeId(3), &[NodeId(2)].into()).is_err(),
        "another died before it had left"
    );
    assert_eq!(leave(&mut catalog, &[2], 2), Ok(()), "the dead one leaves instead");
    assert_eq!(catalog.leaving, [NodeId(2)].into());
}

#[test]
fn a_node_is_not_forgotten_while_it_leads() {
    let mut catalog = cluster(4);
    assert_eq!(leave(&mut catalog, &[], 1), Ok(()));
    taken(&mut catalog, &[], MemberCommand::Relocate);
    taken(&mut catalog, &[], MemberCommand::Relocate);
    assert_eq!(catalog.replicas_on(NodeId(1)), 0);
    let forget = MemberCommand::Forget { node: NodeId(1) };
    let early = taken(&mut catalog, &[], forget.clone());
    assert!(matches!(early, Outcome::Refused(_)), "others have not taken over yet");
    lead(&mut catalog, 2);
    assert_eq!(taken(&mut catalog, &[], forget), Outcome::Done);
}

#[test]
fn a_replacement_that_is_lost_as_well_is_replaced() {
    let mut catalog = cluster(5);
    assert_eq!(leave(&mut catalog, &[3], 3), Ok(()));
    assert!(leave(&mut catalog, &[3], 4).is_err_and(|why| why.contains("node 3 is leaving")));
    assert_eq!(leave(&mut catalog, &[3, 4], 4), Ok(()), "the replicas of the other one may wait for it");
    assert_eq!(catalog.leaving, [NodeId(4)].into());
}

#[test]
fn of_three_nodes_two_stay_with_what_they_have() {
    let mut catalog = cluster(3);
    assert_eq!(leave(&mut catalog, &[3], 3), Ok(()));
    taken(&mut catalog, &[3], MemberCommand::Relocate);
    taken(&mut catalog, &[3], MemberCommand::Relocate);
    assert!(catalog.partitions.values().all(|it| it.replicas == [NodeId(1), NodeId(2)]));
}

#[test]
fn a_survivor_goes_on_with_what_it_holds() {
    let mut catalog = cluster(3);
    let groups: Vec<GroupId> = catalog.partitions.keys().copied().collect();
    let held: BTreeSet<GroupId> = groups.iter().skip(1).copied().collect();
    let recover = MemberCommand::Recover {
        cluster_id: "new".to_owned(),
        node: NodeId(2),
        held,
        index_revisions: Default::default(),
    };
    assert_eq!(catalog.apply(Command::Member(recover)), Outcome::Done);
    assert_eq!((catalog.cluster_id.as_str(), catalog.nodes.len()), ("new", 1));
    assert!(catalog.partitions.values().all(|it| it.replicas == [NodeId(2)]));
    let table = catalog.table(&name()).expect("a table").clone();
    assert!(!table.partitions.contains(&groups[0]), "what is lost has a new group");
    let anew = &catalog.partitions[&table.partitions[0]];
    assert_eq!((anew.initial_members, anew.generation, anew.leader), (1, 1, None));
    assert_eq!(catalog.status(&table), TableStatus::Creating, "until the new partition is led");
    lead(&mut catalog, 1);
    assert_eq!(catalog.status(&table_now(&catalog)), TableStatus::Active);
}

/// A cluster that was recovered from node 2, and that node's first report.
fn recovered(format: u8, term: u64, closed: Option<u64>) -> (Catalog, GroupId) {
    let mut catalog = Catalog { format, ..cluster(3) };
    let table = table_now(&catalog);
    let stream_ms = table.streams[0].stream_ms;
    catalog.apply(Command::Member(MemberCommand::Recover {
        cluster_id: "new".to_owned(),
        node: NodeId(2),
        held: table.partitions.iter().copied().collect(),
        index_revisions: Default::default(),
    }));
    catalog.apply(Command::Report(vec![LeaderReport {
        group: table.partitions[0],
        node: NodeId(2),
        term,
        shards: vec![(stream_ms, 3, closed)],
        newest_stream_ms: stream_ms,
        trimmed: None,
        lineage: Default::default(),
    }]));
    (catalog, table.partitions[0])
}

#[test]
fn the_reports_of_a_survivor_count_even_if_it_has_missed_elections() {
    let leader = |format| {
        let (catalog, group) = recovered(format, 4, None);
        catalog.partitions[&group].leader
    };
    assert_eq!(leader(format::RECOVERED_REPORTS), Some((NodeId(2), 4)));
    assert_eq!(leader(format::UNDO), Some((NodeId(1), 10)), "older entries replay as they were applied");
}

#[test]
fn a_stream_ends_if_a_survivor_has_closed_its_shard() {
    let has_ended =
        |format, closed| table_now(&recovered(format, 20, closed).0).streams[0].ended_ms.is_some();
    assert!(has_ended(format::RECOVERED_REPORTS, Some(8)));
    assert!(!has_ended(format::RECOVERED_REPORTS, None));
    assert!(!has_ended(format::UNDO, Some(8)), "older entries replay as they were applied");
}

#[test]
fn it_also_ends_if_that_shard_is_trimmed_or_its_partition_was_split_later() {
    let has_ended = |is_trimmed: bool, seal| {
        let (mut catalog, group) = recovered(format::RECOVERED_REPORTS, 20, None);
        let stream_ms = table_now(&catalog).streams[0].stream_ms;
        catalog.apply(Command::Report(vec![LeaderReport {
            group,
            node: NodeId(2),
            term: 20,
            shards: if is_trimmed { Vec::new() } else { vec![(stream_ms, 3, Some(8))] },
            newest_stream_ms: stream_ms,
            trimmed: is_trimmed.then_some(8),
            lineage: Lineage { seal, ..Lineage::default() },
        }]));
        table_now(&catalog).streams[0].ended_ms.is_some()
    };
    assert!(has_ended(true, None));
    assert!(has_ended(false, Some(ReportedSeal { cuts: vec![7], sealed_ms: 9, shard: None })));
}

fn table_now(catalog: &Catalog) -> crate::catalog::Table {
    catalog.table(&name()).expect("a table").clone()
}
