//! `cluster status`: the nodes, what is wrong, and a verdict.

use std::{collections::BTreeMap, time::Duration};

use serde_json::{Value, json};
use tokio::time::Instant;
use watertable_client::{Client, ClusterStatus};
use watertable_wire::rpc::wire::v1::{Finding, Health, Inventory, ReplicaStatus, Severity};

use super::{
    POLL_INTERVAL,
    deliveries::{self, Deliveries},
    endpoints::{Endpoints, wider_view},
    sinks::{self, Sink},
};
use crate::cli::{
    Error,
    output::{Output, print_json, print_line, print_pairs, print_table},
    time,
};

/// The arguments.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Arguments {
    /// Wait until all nodes are alive and all replicas have caught up.
    ///
    /// Every partition must also have a leader, no disk may be stalled, and no link cut. With a duration, fail if this takes
    /// longer; without one, wait as long as necessary.
    #[arg(long, value_name = "DURATION", value_parser = time::parse_duration)]
    #[arg(num_args = 0..=1, require_equals = true)]
    wait: Option<Option<Duration>>,
    /// With --wait: also wait until at least this many nodes have joined.
    #[arg(long, value_name = "COUNT", requires = "wait")]
    nodes: Option<usize>,
    /// List all replicas, not only those that are behind or have no leader.
    #[arg(long)]
    replicas: bool,
}

pub(super) async fn run(client: &Client, output: Output, arguments: Arguments) -> Result<(), Error> {
    let addresses = client.addresses();
    // What is shown is what ended the wait: a moment later, a leadership may be changing hands.
    let (asked, endpoints) = match arguments.wait {
        Some(timeout) => tokio::select! {
            waited = wait_until_level(client, arguments.nodes.unwrap_or(0), timeout) => {
                (waited, Endpoints::ask(client, &addresses).await)
            }
            endpoints = Endpoints::wait_for_mismatch(client, &addresses) => (ask_once(client).await, endpoints),
        },
        None => tokio::join!(ask_once(client), Endpoints::ask(client, &addresses)),
    };
    let mismatch = endpoints.mismatch();
    let mismatch_error = || mismatch.as_ref().map(|found| Error::Negative(found.text.clone()));
    let (mut cluster, waited) = asked.map_err(|error| mismatch_error().unwrap_or(error))?;
    let result = mismatch_error().map_or(waited, Err);
    let unchecked = endpoints.unchecked(|address| cluster.nodes.iter().any(|node| node.address == address));
    if let Some(found) = mismatch {
        let health = cluster.health.get_or_insert_default();
        health.state = "critical".to_owned();
        health.findings.insert(0, found);
    }
    let is_critical = cluster.health.as_ref().is_some_and(|health| health.state == "critical");
    if is_critical
        && addresses.len() > 1
        && let Some(found) = wider_view(client, &addresses, &cluster).await
    {
        cluster.health.get_or_insert_default().findings.insert(0, found);
    }
    // Where readers are is not known while partitions have no majority.
    let deliveries =
        if is_critical { Deliveries::default() } else { deliveries::check(client, cluster.now_ms).await };
    let said = take_inventories(&mut cluster);
    match output {
        Output::Json => print_json(&to_json(&cluster, &said, &deliveries, &unchecked))?,
        Output::Table => {
            let health = cluster.health.take().unwrap_or_default();
            show_nodes(&cluster, &said)?;
            show_replicas(&said, &health, arguments.replicas)?;
            sinks::show(&deliveries.sinks)?;
            let deliveries = deliveries.findings;
            let is_complete =
                unchecked.is_empty() && deliveries.iter().all(|finding| finding.severity() != Severity::Note);
            show_findings([health.findings, deliveries, unchecked].concat(), is_complete)?;
        }
    }
    result?;
    if is_critical { Err(Error::Negative("the cluster's state is critical".to_owned())) } else { Ok(()) }
}

/// The status, in the form of [`wait_until_level`].
async fn ask_once(client: &Client) -> Result<(ClusterStatus, Result<(), Error>), Error> {
    Ok((client.cluster_status().await?, Ok(())))
}

/// Waits until all nodes are alive, every partition has a leader and all replicas have caught up. Prints what is still
/// missing. Returns the last status, with `Negative` if `timeout` has ended the wait.
async fn wait_until_level(
    client: &Client,
    nodes: usize,
    timeout: Option<Duration>,
) -> Result<(ClusterStatus, Result<(), Error>), Error> {
    let started = Instant::now();
    let mut said = String::new();
    loop {
        let asked = client.cluster_status().await;
        let health = asked.as_ref().ok().and_then(|status| status.health.as_ref());
        let joined = asked.as_ref().map_or(0, |status| status.nodes.len());
        if joined >= nodes && health.is_some_and(|health| health.level) {
            return Ok((asked?, Ok(())));
        }
        if let Some(timeout) = timeout.filter(|timeout| started.elapsed() >= *timeout) {
            let what = if joined < nodes { "nodes have joined" } else { "replicas have caught up" };
            return Ok((asked?, Err(Error::Negative(format!("not all {what} after {timeout:?}")))));
        }
        let finding = health.and_then(|health| health.findings.first());
        let waits_for = match (finding, &asked) {
            (_, Ok(_)) if joined < nodes => format!("{joined} of {nodes} nodes have joined"),
            (Some(finding), _) => finding.text.clone(),
            (None, Err(error)) => error.to_string(),
            (None, Ok(_)) => String::new(),
        };
        if !waits_for.is_empty() && waits_for != said {
            eprintln!("waiting: {waits_for}");
            said = waits_for;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Prints the findings, the worst first and each with its advice, and then the verdict. `is_complete`: all was checked.
fn show_findings(mut findings: Vec<Finding>, is_complete: bool) -> Result<(), Error> {
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity()));
    let mut advice = "";
    for finding in &findings {
        let heading = match finding.severity() {
            Severity::Critical => "PROBLEM: ",
            Severity::Warning => "WARNING: ",
            Severity::Note | Severity::Unspecified => "",
        };
        print_line(&format!("{heading}{}", finding.text))?;
        // Problems with the same cause have the same advice: print it once.
        if !finding.advice.is_empty() && finding.advice != advice {
            advice = &finding.advice;
            print_line(&format!("    {advice}"))?;
        }
    }
    Ok(print_line(match findings.first().map(Finding::severity) {
        Some(Severity::Critical) => "The cluster has a problem.",
        Some(Severity::Warning) => "The cluster needs attention.",
        _ if is_complete => "All is well.",
        _ => "All is well, as far as it was checked.",
    })?)
}

/// The inventory of each node; `None` if the node did not answer.
type Inventories = BTreeMap<u64, Option<Inventory>>;

fn take_inventories(cluster: &mut ClusterStatus) -> Inventories {
    let mut said: Inventories = cluster.nodes.iter().map(|node| (node.node_id, None)).collect();
    let asked = Inventory {
        node_id: cluster.node_id,
        replicas: std::mem::take(&mut cluster.replicas),
        version: std::mem::take(&mut cluster.version),
        log_plain_bytes: cluster.log_plain_bytes,
        log_stream_bytes: cluster.log_stream_bytes,
    };
    let answers = std::mem::take(&mut cluster.others).into_iter().chain([asked]);
    said.extend(answers.map(|answer| (answer.node_id, Some(answer))));
    said
}

fn show_nodes(cluster: &ClusterStatus, said: &Inventories) -> Result<(), Error> {
    print_pairs(&[
        ("cluster", cluster.cluster_id.clone()),
        (
            "catalog leader",
            if cluster.catalog_leader == 0 { "-".into() } else { cluster.catalog_leader.to_string() },
        ),
    ])?;
    print_line("")?;
    let rows = cluster.nodes.iter().map(|node| {
        let mib = |bytes: Option<u64>| bytes.map_or("-".into(), |bytes| format!("{} MiB", bytes >> 20));
        let own = said.get(&node.node_id).and_then(Option::as_ref);
        [
            node.node_id.to_string(),
            node.address.clone(),
            node.zone.clone(),
            if node.alive { "yes" } else { "no" }.to_owned(),
            node.leads.to_string(),
            node.replicas.to_string(),
            format!("{} ms", node.clock_offset_ms),
            mib(own.map(|own| own.log_plain_bytes)),
            mib(own.map(|own| own.log_stream_bytes)),
            own.map_or("-".into(), |own| own.version.clone()),
        ]
    });
    let heading =
        ["node", "address", "zone", "alive", "leads", "replicas", "clock", "log", "stream log", "version"];
    print_table(heading, rows)?;
    Ok(print_line("")?)
}

fn show_replicas(said: &Inventories, health: &Health, shows_all: bool) -> Result<(), Error> {
    for (node, _) in said.iter().filter(|(_, said)| said.is_none()) {
        eprintln!("node {node} did not answer");
    }
    let groups: BTreeMap<_, _> = health.groups.iter().map(|group| (group.group_id, group)).collect();
    let is_in_trouble =
        |group, node| groups.get(&group).is_some_and(|it| it.leader == 0 || it.behind.contains(&node));
    let replicas = said
        .values()
        .flatten()
        .flat_map(|it| it.replicas.iter().map(move |replica| (replica.group_id, it.node_id, replica)));
    let mut rows: Vec<_> =
        replicas.filter(|(group, node, _)| shows_all || is_in_trouble(*group, *node)).collect();
    if rows.is_empty() {
        return Ok(());
    }
    rows.sort_by_key(|(group, node, _)| (*group, *node));
    let rows = rows.into_iter().map(|(group, node, replica)| {
        [
            group.to_string(),
            if replica.table_name.is_empty() { "(catalog)".into() } else { replica.table_name.clone() },
            node.to_string(),
            replica.role.clone(),
            replica.term.to_string(),
            replica.last_index.to_string(),
            replica.applied_index.to_string(),
            replica.floor_index.to_string(),
            replica.trim_index.to_string(),
        ]
    });
    let heading = ["group", "table", "node", "role", "term", "last", "applied", "floor", "trimmed"];
    print_table(heading, rows)?;
    Ok(print_line("")?)
}

fn to_json(
    cluster: &ClusterStatus,
    said: &Inventories,
    deliveries: &Deliveries,
    endpoints: &[Finding],
) -> Value {
    let nodes = cluster.nodes.iter().map(|node| {
        json!({
            "node": node.node_id, "address": node.address, "zone": node.zone, "alive": node.alive,
            "leads": node.leads, "replicas": node.replicas, "clockOffsetMs": node.clock_offset_ms,
        })
    });
    let answers = said.iter().map(|(node, said)| match said {
        Some(said) => json!({
            "node": node, "version": said.version, "logPlainBytes": said.log_plain_bytes,
            "logStreamBytes": said.log_stream_bytes, "replicas": replicas_json(said),
        }),
        None => json!({ "node": node, "error": "it did not answer" }),
    });
    json!({
        "cluster": cluster.cluster_id,
        "catalogLeader": cluster.catalog_leader,
        "health": cluster.health.as_ref().map(health_json),
        "deliveries": deliveries.findings.iter().map(finding_json).collect::<Vec<_>>(),
        "sinks": deliveries.sinks.iter().map(Sink::to_json).collect::<Vec<_>>(),
        "endpoints": endpoints.iter().map(finding_json).collect::<Vec<_>>(),
        "nodes": nodes.collect::<Vec<_>>(),
        "answers": answers.collect::<Vec<_>>(),
    })
}

fn finding_json(finding: &Finding) -> Value {
    json!({
        "severity": finding.severity().as_str_name().to_lowercase(), "text": finding.text, "advice": finding.advice,
    })
}

fn health_json(health: &Health) -> Value {
    let groups = health.groups.iter().map(|group| {
        json!({
            "group": group.group_id, "voters": group.voters, "alive": group.alive, "leader": group.leader,
            "writable": group.writable, "readable": group.readable, "spare": group.spare, "behind": group.behind,
            "level": group.level,
        })
    });
    json!({
        "state": health.state, "level": health.level,
        "findings": health.findings.iter().map(finding_json).collect::<Vec<_>>(),
        "groups": groups.collect::<Vec<_>>(),
    })
}

fn replicas_json(said: &Inventory) -> Vec<Value> {
    let replica = |replica: &ReplicaStatus| {
        json!({
            "group": replica.group_id, "tableName": replica.table_name, "role": replica.role, "term": replica.term,
            "lastIndex": replica.last_index, "appliedIndex": replica.applied_index,
            "floorIndex": replica.floor_index, "trimIndex": replica.trim_index, "leader": replica.leader,
        })
    };
    said.replicas.iter().map(replica).collect()
}
