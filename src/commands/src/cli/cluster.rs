//! `cluster`: nodes and their replicas.

mod plan;

use std::{collections::BTreeMap, time::Duration};

use serde_json::{Value, json};
use tokio::time::Instant;
use watertable_client::{AuditEvent, Client, ClusterStatus};
use watertable_wire::rpc::wire::v1::{Finding, Health, Inventory, Severity};

use super::{
    Error, Global,
    output::{Output, print_json, print_line, print_pairs, print_table},
    time,
};

/// Pause between two checks of the cluster's status.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The commands.
#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// Show problems and what to do about them, the nodes, and their replicas.
    #[command(after_help = "Examples:
  watertable cluster status
  watertable cluster status --wait=5m      between two steps of an upgrade")]
    Status {
        /// Wait until all nodes are alive and all replicas have caught up.
        ///
        /// Every partition must also have a leader. With a duration, fail if this takes longer; without one, wait as
        /// long as necessary.
        #[arg(long, value_name = "DURATION", value_parser = time::parse_duration)]
        #[arg(num_args = 0..=1, require_equals = true)]
        wait: Option<Option<Duration>>,
        /// With --wait: also wait until at least this many nodes have joined.
        #[arg(long, value_name = "COUNT", requires = "wait")]
        nodes: Option<usize>,
    },
    /// Show what moves or splits next and why; wait for that, or pause it.
    #[command(after_help = "Examples:
  watertable cluster plan
  watertable cluster plan --wait           after adding nodes
  watertable cluster plan --pause          before a long maintenance")]
    Plan(plan::Arguments),
    /// Show or set whether partitions split and shards roll over by themselves.
    ///
    /// It is on in a new cluster. In one that began with version 0.2 it is off: turn it on once all programs that read
    /// streams look for new shards.
    #[command(after_help = "Examples:\n  watertable cluster splits\n  watertable cluster splits on")]
    Splits {
        /// The new setting.
        #[arg(value_parser = ["on", "off"])]
        setting: Option<String>,
    },
    /// Remove a node, alive or lost, from the cluster for good.
    ///
    /// Its replicas move to other nodes. Refused if the cluster or a partition could not accept writes without it.
    #[command(after_help = "Example:\n  watertable cluster remove 3")]
    Remove {
        /// The id of the node, as `cluster status` shows it.
        node: u64,
        /// How long to wait for the removal; it continues after that.
        #[arg(long, value_name = "DURATION", value_parser = time::parse_duration, default_value = "10m")]
        wait: Duration,
    },
    /// Print a token with which nodes may join a cluster with TLS.
    ///
    /// Keep it secret: until it expires, its holder can become a node, and read and write everything.
    #[command(after_help = "Example:
  watertable serve --tls self --join 10.0.0.1:8000 --token $(watertable cluster invite)")]
    Invite {
        /// How long the token is valid, at most 7 days.
        #[arg(long, value_name = "DURATION", value_parser = time::parse_duration, default_value = "15m")]
        valid: Duration,
    },
    /// Replace the secret and the certificates by which nodes authenticate to each other, while they serve.
    ///
    /// Ends the validity of all tokens. Needs TLS, and all nodes to take part.
    #[command(after_help = "Example:\n  watertable cluster rotate")]
    Rotate {
        /// How long to wait for the rotation; it continues after that.
        #[arg(long, value_name = "DURATION", value_parser = time::parse_duration, default_value = "30s")]
        wait: Duration,
    },
    /// Show who has lately changed tables, keys, triggers or membership, or tried to.
    #[command(after_help = "Example:\n  watertable cluster audit --output json")]
    Audit,
}

pub(super) async fn run(global: &Global, command: Command) -> Result<(), Error> {
    let client = global.client()?;
    match command {
        Command::Status { wait, nodes } => {
            let Some(timeout) = wait else { return print_status(global, client.cluster_status().await?) };
            // What is shown is what ended the wait: a moment later, a leadership may be changing hands.
            let (cluster, waited) = wait_until_level(&client, nodes.unwrap_or(0), timeout).await?;
            print_status(global, cluster)?;
            waited
        }
        Command::Plan(arguments) => plan::run(&client, global.output, arguments).await,
        Command::Splits { setting } => {
            if let Some(setting) = setting {
                client.set_automatic_splits(setting == "on").await?;
            }
            let is_on = client.cluster_plan().await?.automatic_splits;
            let line = format!(
                "Automatic splits and the rollover of shards are {}.",
                if is_on { "on" } else { "off" }
            );
            global.output.print(json!({ "automaticSplits": is_on }), &line)
        }
        Command::Remove { node, wait } => remove(global, &client, node, wait).await,
        Command::Invite { valid } => {
            let made = client.create_invitation(valid).await?;
            Ok(match global.output {
                Output::Json => print_json(&json!({ "token": made.token, "expiresMs": made.expires_ms })),
                Output::Table => print_line(&made.token),
            }?)
        }
        Command::Rotate { wait } => rotate(global, wait).await,
        Command::Audit => audit(global, &client).await,
    }
}

async fn rotate(global: &Global, timeout: Duration) -> Result<(), Error> {
    let deadline = Instant::now() + timeout;
    // Only the node that has begun the rotation is certain to know of it already.
    let client = Client::connect(global.endpoint[..1].to_vec(), global.options()?)?;
    client.rotate_secret().await?;
    loop {
        let awaited = client.cluster_status().await?.rotation_awaits;
        if awaited.is_empty() {
            break;
        }
        if Instant::now() >= deadline {
            let text = format!(
                "the rotation waits for the nodes {awaited:?}: it goes on when they are back, or removed"
            );
            return Err(Error::Negative(text));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(match global.output {
        Output::Json => print_json(&json!({ "rotated": true })),
        Output::Table => print_line("all nodes have the new secret; the old one and all tokens are invalid"),
    }?)
}

async fn audit(global: &Global, client: &Client) -> Result<(), Error> {
    let events = client.audit_events().await?.into_iter().rev();
    let object = |AuditEvent { at_ms, node_id, user, source, operation, resource, outcome }| {
        json!({
            "atMs": at_ms, "node": node_id, "user": user, "source": source,
            "operation": operation, "resource": resource, "outcome": outcome,
        })
    };
    let row = |it: AuditEvent| {
        [time::format_rfc3339(it.at_ms), it.user, it.source, it.operation, it.resource, it.outcome]
    };
    Ok(match global.output {
        Output::Json => print_json(&events.map(object).collect()),
        Output::Table => {
            print_table(["time", "user", "from", "operation", "resource", "outcome"], events.map(row))
        }
    }?)
}

async fn remove(global: &Global, client: &Client, node: u64, timeout: Duration) -> Result<(), Error> {
    let deadline = Instant::now() + timeout;
    let cluster = client.cluster_status().await?;
    let others = cluster.nodes.iter().filter(|other| other.node_id != node && other.alive);
    let others: Vec<String> = others.map(|other| other.address.clone()).collect();
    // The removed node does not learn that it has left, and other nodes may answer only on their own machines.
    let witness = if cluster.node_id == node && !others.is_empty() {
        let others = Client::connect(others, global.options()?)?;
        others.cluster_status().await.map_err(|error| {
            Error::Negative(format!(
                "node {node} cannot confirm its own removal, and no other node answers: \
                 {error}. Run this on the machine of another node"
            ))
        })?;
        others
    } else {
        client.clone()
    };
    client.remove_node(node).await?;
    let mut left = None;
    loop {
        let known = witness.cluster_status().await.ok();
        let replicas = known.map(|it| it.nodes.iter().find(|it| it.node_id == node).map(|it| it.replicas));
        match replicas {
            Some(None) => break,
            Some(Some(replicas)) if left != Some(replicas) => {
                match replicas {
                    0 => eprintln!("node {node} is leaving: others copy the last of what it has"),
                    _ => eprintln!("node {node} is leaving: {replicas} replicas still have to go to others"),
                }
                left = Some(replicas);
            }
            Some(Some(_)) | None => {}
        }
        if Instant::now() >= deadline {
            let text =
                format!("node {node} has not left after {timeout:?}; still leaving, see `cluster status`");
            return Err(Error::Negative(text));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    match global.output {
        Output::Json => Ok(print_json(&json!({ "node": node, "removed": true }))?),
        Output::Table => Ok(print_line(&format!("node {node} has left the cluster"))?),
    }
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

/// Prints the findings, each with its advice.
fn show_health(health: &Health) -> Result<(), Error> {
    if health.state == "ok" {
        print_line("All is well.")?;
    }
    let mut advice = "";
    for finding in &health.findings {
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
    Ok(print_line("")?)
}

/// The inventory of each node; `None` if the node did not answer.
type Inventories = BTreeMap<u64, Option<Inventory>>;

fn print_status(global: &Global, mut cluster: ClusterStatus) -> Result<(), Error> {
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
    match global.output {
        Output::Json => Ok(print_json(&to_json(&cluster, &said))?),
        Output::Table => show(&cluster, &said),
    }
}

fn show(cluster: &ClusterStatus, said: &Inventories) -> Result<(), Error> {
    if let Some(health) = &cluster.health {
        show_health(health)?;
    }
    show_nodes(cluster, said)?;
    show_replicas(said)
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

fn show_replicas(said: &Inventories) -> Result<(), Error> {
    let replicas = said
        .values()
        .flatten()
        .flat_map(|it| it.replicas.iter().map(move |replica| (replica.group_id, it.node_id, replica)));
    let mut rows: Vec<_> = replicas.collect();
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
    for (node, _) in said.iter().filter(|(_, said)| said.is_none()) {
        eprintln!("node {node} did not answer");
    }
    Ok(())
}

fn to_json(cluster: &ClusterStatus, said: &Inventories) -> Value {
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
        "nodes": nodes.collect::<Vec<_>>(),
        "answers": answers.collect::<Vec<_>>(),
    })
}

fn health_json(health: &Health) -> Value {
    let finding = |finding: &Finding| {
        json!({
            "severity": finding.severity().as_str_name().to_lowercase(), "text": finding.text, "advice": finding.advice,
        })
    };
    let groups = health.groups.iter().map(|group| {
        json!({
            "group": group.group_id, "voters": group.voters, "alive": group.alive, "leader": group.leader,
            "writable": group.writable, "readable": group.readable, "spare": group.spare, "behind": group.behind,
            "level": group.level,
        })
    });
    json!({
        "state": health.state, "level": health.level,
        "findings": health.findings.iter().map(finding).collect::<Vec<_>>(),
        "groups": groups.collect::<Vec<_>>(),
    })
}

fn replicas_json(said: &Inventory) -> Vec<Value> {
    let replica = |replica: &watertable_wire::rpc::wire::v1::ReplicaStatus| {
        json!({
            "group": replica.group_id, "tableName": replica.table_name, "role": replica.role, "term": replica.term,
            "lastIndex": replica.last_index, "appliedIndex": replica.applied_index,
            "floorIndex": replica.floor_index, "trimIndex": replica.trim_index, "leader": replica.leader,
        })
    };
    said.replicas.iter().map(replica).collect()
}
