//! Tests of the health of clusters.

use super::*;
use crate::catalog::{Command, LeaderReport, Options, Split};
use crate::health::NodeReport;
use crate::model::{AttributeName, KeyAttribute, KeySchema, KeyType, TableName};

/// A cluster with a table of four partitions.
pub(crate) fn cluster(nodes: u64) -> Catalog {
    let mut catalog = Catalog::default();
    let (address, zone) = ("n1:1".to_owned(), String::new());
    catalog.apply(Command::Bootstrap {
        cluster_id: "c".to_owned(),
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
        name: TableName::parse("orders").expect("valid"),
        key_schema: KeySchema { partition, sort: None },
        partitions: 4,
        stream: None,
        retention_ms: 1000,
        options: Options::default(),
        now_ms: 100,
    });
    // Place a replica on each of the first three nodes, however many the catalog begins with.
    for partition in catalog.partitions.values_mut() {
        partition.replicas = (1..=nodes.min(3)).map(NodeId).collect();
    }
    let groups: Vec<GroupId> = catalog.partitions.keys().copied().collect();
    let report = |group| LeaderReport {
        group,
        node: NodeId(1),
        term: 1,
        shards: vec![],
        newest_stream_ms: 0,
        trimmed: None,
        lineage: Default::default(),
    };
    catalog.apply(Command::Report(groups.into_iter().map(report).collect()));
    catalog.splits_automatically = true;
    catalog
}

/// These nodes are alive and up to date; the first one alive leads each group that has a majority.
pub(crate) fn known(catalog: &Catalog, alive: &[u64]) -> ClusterView {
    let alive: BTreeSet<NodeId> = alive.iter().copied().map(NodeId).collect();
    let mut known = ClusterView { alive: alive.clone(), ..ClusterView::default() };
    let all: BTreeSet<NodeId> = catalog.nodes.keys().copied().collect();
    let mut groups = vec![(GroupId::CATALOG, all)];
    groups.extend(catalog.partitions.values().map(|it| (it.group, it.replicas.iter().copied().collect())));
    for node in &alive {
        let mut condition = NodeReport::default();
        for (group, voters) in groups.iter().filter(|(_, voters)| voters.contains(node)) {
            let here: BTreeSet<_> = voters.intersection(&alive).copied().collect();
            let leads = 2 * here.len() > voters.len() && here.first() == Some(node);
            let holding = ReplicaReport {
                leads,
                term: 1,
                last_index: 500,
                applied_index: 500,
                majorities: vec![voters.clone()],
            };
            condition.replicas.insert(*group, holding);
        }
        known.reports.insert(*node, condition);
    }
    known
}

pub(crate) fn texts(health: &Health) -> Vec<&str> {
    health.findings.iter().map(|finding| finding.text.as_str()).collect()
}

#[test]
fn a_whole_cluster_is_well() {
    for nodes in [1, 3, 5] {
        let catalog = cluster(nodes);
        let health = assess(&catalog, &known(&catalog, &(1..=nodes).collect::<Vec<_>>()));
        assert_eq!(
            (health.state(), health.is_converged, texts(&health)),
            ("ok", true, vec![]),
            "{nodes} nodes"
        );
    }
}

#[test]
fn one_of_two_replicas_writes_nothing() {
    let catalog = cluster(2);
    let health = assess(&catalog, &known(&catalog, &[1]));
    assert_eq!((health.state(), health.is_converged), ("critical", false));
    assert_eq!(
        texts(&health),
        [
            "2 replicas, 1 alive: nothing can be read or written.",
            "1 of the 2 nodes that keep the catalog are alive: tables, triggers and consumers cannot be created, changed or \
             deleted.",
            "Node 2 (n2:1) does not answer.",
        ]
    );
    let both = assess(&catalog, &known(&catalog, &[1, 2]));
    assert_eq!(both.state(), "warning", "two nodes are worse than one: {:?}", texts(&both));
}

#[test]
fn replacing_a_node_is_advised_only_while_a_majority_is_alive() {
    let catalog = cluster(3);
    let advises_removal = |alive: &[u64]| {
        let health = assess(&catalog, &known(&catalog, alive));
        health.findings.iter().any(|finding| finding.advice.contains("cluster remove"))
    };
    assert!(advises_removal(&[1, 2]));
    assert!(!advises_removal(&[1]));
}

#[test]
fn what_may_fail_yet_is_counted() {
    let catalog = cluster(3);
    let health = assess(&catalog, &known(&catalog, &[1, 3]));
    assert_eq!(health.state(), "warning");
    assert!(
        health.groups.iter().all(|group| group.is_writable() && group.tolerated_failures() == 0),
        "{health:?}"
    );
    assert_eq!(texts(&health)[0], "3 replicas, 2 alive: if one more node fails, no table can be written.");
    let whole = assess(&catalog, &known(&catalog, &[1, 2, 3]));
    assert!(
        whole.groups.iter().all(|group| group.tolerated_failures() == 1 && group.is_converged()),
        "{whole:?}"
    );
}

#[test]
fn a_replica_that_has_lost_its_items_does_not_count() {
    let catalog = cluster(3);
    let mut view = known(&catalog, &[1, 2, 3]);
    let mut lose = |node| {
        let report = view.reports.get_mut(&NodeId(node)).expect("it reports");
        report.replicas.retain(|group, _| *group == GroupId::CATALOG);
        report.lost = catalog.partitions.keys().copied().collect();
        assess(&catalog, &view)
    };
    assert_eq!(
        texts(&lose(3)),
        [
            "3 replicas, 2 alive: if one more node fails, no table can be written.",
            "Node 3 (n3:1) has lost its items of table orders."
        ]
    );
    let health = lose(1);
    assert_eq!(texts(&health)[0], "3 replicas, 1 alive: nothing can be read or written.");
    assert!(health.findings.iter().all(|it| it.advice.contains("Corruption")), "{health:?}");
}

#[test]
fn what_is_not_level_is_seen() {
    let catalog = cluster(3);
    let group = *catalog.partitions.keys().next().expect("a partition");
    let whole = known(&catalog, &[1, 2, 3]);
    let change = |node: u64, change: &dyn Fn(&mut ReplicaReport)| {
        let mut known = whole.clone();
        let condition = known.reports.get_mut(&NodeId(node)).expect("it said something");
        change(condition.replicas.get_mut(&group).expect("a replica"));
        assess(&catalog, &known)
    };
    let behind = change(2, &|replica| replica.applied_index = 100);
    assert_eq!((behind.state(), behind.is_converged), ("ok", false));
    assert_eq!(texts(&behind), ["1 replica on node 2 (n2:1) is catching up."]);
    let leaderless = change(1, &|replica| replica.leads = false);
    assert_eq!(
        texts(&leaderless),
        ["No leader at the moment: table orders (1 of 4 partitions) cannot be written."]
    );
    let fewer = change(1, &|replica| replica.majorities[0].retain(|voter| *voter != NodeId(3)));
    assert!(!fewer.is_converged, "a vote is missing");
    let joint = change(1, &|replica| replica.majorities.push([NodeId(1)].into()));
    assert!(!joint.is_converged && joint.groups.iter().all(GroupHealth::is_writable), "its voters change");
    let cut_off = change(1, &|replica| replica.majorities.push([NodeId(1), NodeId(7), NodeId(8)].into()));
    assert!(!cut_off.groups.iter().all(GroupHealth::is_writable), "both majorities are needed");

    let mut silent = whole.clone();
    silent.reports.remove(&NodeId(3));
    assert!(!assess(&catalog, &silent).is_converged, "nobody knows how node 3 is");
    let mut apart = whole.clone();
    apart.clock_offsets_ms.insert(NodeId(2), -60_000);
    apart.reports.get_mut(&NodeId(3)).expect("it said something").is_full = true;
    assert_eq!(
        texts(&assess(&catalog, &apart)),
        [
            "The disk of node 3 (n3:1) is full: it takes no writes.",
            "The clock of node 2 (n2:1) differs by -60 s: old records are not trimmed until clocks agree.",
        ]
    );
}

#[test]
fn a_partition_that_nobody_has_yet_is_no_dead_node() {
    let mut catalog = cluster(3);
    catalog.partitions.values_mut().for_each(|partition| partition.replicas.clear());
    let health = assess(&catalog, &known(&catalog, &[1, 2, 3]));
    let worst = &health.findings[0];
    assert_eq!(worst.text, "Table orders cannot be used yet: it has no replicas.");
    assert_eq!(worst.advice, "They are made as soon as a node can take them.");
}

#[test]
fn a_stalled_disk_is_named_and_critical_while_writes_need_it() {
    let catalog = cluster(3);
    let with_stalled = |nodes: &[u64]| {
        let mut view = known(&catalog, &[1, 2, 3]);
        view.reports.iter_mut().for_each(|(node, report)| report.is_stalled = nodes.contains(&node.0));
        assess(&catalog, &view)
    };
    let follower = with_stalled(&[3]);
    assert_eq!((follower.state(), follower.is_converged), ("warning", false));
    assert_eq!(texts(&follower), ["The disk of node 3 (n3:1) hangs or is slow."]);
    for needed in [&[1][..], &[2, 3]] {
        let health = with_stalled(needed);
        assert_eq!(
            (health.state(), texts(&health)[0]),
            ("critical", "Writes to table orders wait for a slow disk.")
        );
    }
}

#[test]
fn a_cut_link_is_named_and_critical_where_it_parts_the_majority() {
    let catalog = cluster(5);
    let with_cut = |alive: &[u64]| {
        let mut view = known(&catalog, alive);
        view.reports.entry(NodeId(2)).or_default().cut_off = [NodeId(1)].into();
        assess(&catalog, &view)
    };
    let bridged = with_cut(&[1, 2, 3, 4, 5]);
    assert_eq!(texts(&bridged), ["Node 1 (n1:1) and node 2 (n2:1) do not reach each other."]);
    assert_eq!(with_cut(&[1, 2, 4, 5]).state(), "critical");
}

#[test]
fn a_node_that_throttles_is_a_warning() {
    let catalog = cluster(3);
    let mut view = known(&catalog, &[1, 2, 3]);
    view.reports.entry(NodeId(2)).or_default().is_throttling = true;
    let health = assess(&catalog, &view);
    assert_eq!(texts(&health), ["Requests are throttled on node 2 (n2:1)."]);
    assert_eq!((health.state(), health.is_converged), ("warning", true));
}

#[test]
fn a_damaged_item_store_is_critical() {
    let catalog = cluster(3);
    let mut view = known(&catalog, &[1, 2, 3]);
    view.reports.entry(NodeId(2)).or_default().is_damaged = true;
    let health = assess(&catalog, &view);
    assert_eq!(texts(&health), ["The item store of node 2 (n2:1) is damaged: some items may be unreadable."]);
    assert_eq!(health.state(), "critical");
}

#[test]
fn a_join_that_names_another_cluster_is_a_warning() {
    let catalog = cluster(3);
    let mut view = known(&catalog, &[1, 2, 3]);
    view.reports.entry(NodeId(2)).or_default().foreign_joins = ["other:1".to_owned()].into();
    let health = assess(&catalog, &view);
    assert_eq!(texts(&health), ["The --join of node 2 (n2:1) names another cluster: other:1."]);
    assert_eq!((health.state(), health.is_converged), ("warning", true));
}

#[test]
fn the_loss_of_each_zone_is_judged_beforehand() {
    let in_zones = |zones: &str, stalled: Option<u64>| {
        let mut catalog = cluster(zones.len() as u64);
        catalog.nodes.values_mut().zip(zones.chars()).for_each(|(node, zone)| node.zone = zone.into());
        let mut view = known(&catalog, &(1..=zones.len() as u64).collect::<Vec<_>>());
        view.reports.iter_mut().for_each(|(node, report)| report.is_stalled = Some(node.0) == stalled);
        assess(&catalog, &view)
    };
    let spread = in_zones("abcab", None);
    assert_eq!((spread.state(), texts(&spread)), ("ok", vec!["Any one of the zones a, b and c may fail."]));
    let crowded = in_zones("aaabc", None);
    let stops = "If zone a fails, table orders cannot be written, and no table can be created or changed.";
    assert_eq!((crowded.state(), texts(&crowded)), ("warning", vec![stops]));
    assert!(texts(&in_zones("abc", Some(2))).contains(&stops), "a hung disk is no help");
    assert!(in_zones("aaa", None).findings.is_empty());
}

#[test]
fn a_zone_that_bridges_a_cut_link_must_not_fail() {
    let mut catalog = cluster(3);
    catalog.nodes.values_mut().zip("abc".chars()).for_each(|(node, zone)| node.zone = zone.into());
    let mut view = known(&catalog, &[1, 2, 3]);
    view.reports.entry(NodeId(2)).or_default().cut_off = [NodeId(3)].into();
    let health = assess(&catalog, &view);
    let may_fail: Vec<_> = health.zones.iter().map(|zone| zone.stopped.is_empty()).collect();
    assert_eq!(may_fail, [false, true, true]);
    let forecast = health.findings.iter().find(|it| it.text.starts_with("If zone a")).expect("a forecast");
    assert!(forecast.advice.starts_with("Check the network"), "{}", forecast.advice);
}

#[test]
fn no_election_is_promised_while_most_replicas_wait_for_their_logs() {
    let catalog = cluster(3);
    let group = *catalog.partitions.keys().next().unwrap();
    let status_with_waiting = |nodes: &[u64]| {
        let mut view = known(&catalog, &[1, 2, 3]);
        for node in nodes {
            let report = view.reports.get_mut(&NodeId(*node)).unwrap();
            report.replicas.remove(&group);
            report.repair.lacking_entries.insert(group);
        }
        assess(&catalog, &view).findings.remove(0)
    };
    assert!(status_with_waiting(&[1]).advice.contains("within seconds"));
    let blocked = status_with_waiting(&[1, 2]);
    assert!(blocked.text.starts_with("Too many replicas have damaged logs"), "{blocked:?}");
    assert!(!blocked.advice.contains("within seconds"), "{blocked:?}");
}

#[test]
fn a_partition_that_was_split_is_not_counted_among_those_of_its_table() {
    let mut catalog = cluster(3);
    let table = catalog.tables.values_mut().next().unwrap();
    let parent = table.partitions.remove(0);
    let children = table.partitions.clone();
    let split =
        Split::Done { children: children.clone(), voters: Vec::new(), sealed_ms: 0, is_complete: true };
    catalog.partitions.get_mut(&parent).unwrap().split = Some(split);

    let names =
        |groups: &[GroupId]| findings::table_names(&catalog, &ClusterView::default(), groups.to_vec());
    assert_eq!(names(&[parent, children[0]]).unwrap(), "table orders (1 of 3 partitions)");
    assert_eq!(names(&children).unwrap(), "table orders");
    assert_eq!(names(&[parent]).unwrap(), "table orders (only partitions that were split)");
}
