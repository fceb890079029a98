//! `cluster`: nodes and their replicas.

mod deliveries;
mod endpoints;
mod plan;
mod scrub;
mod sinks;
mod status;

use std::time::Duration;

use serde_json::json;
use tokio::time::Instant;
use watertable_client::{AuditEvent, Client};

use super::{
    Error, Global,
    output::{Output, print_json, print_line, print_lines, print_table},
    time,
};

/// Pause between two checks of the cluster's status.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The commands.
#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// Show the nodes, problems and what to do about them, and whether all is well.
    #[command(after_help = "Examples:
  watertable cluster status
  watertable cluster status --wait=5m      between two steps of an upgrade")]
    Status(status::Arguments),
    /// Show what moves or splits next and why; wait for that, or pause it.
    #[command(after_help = "Examples:
  watertable cluster plan
  watertable cluster plan --wait           after adding nodes
  watertable cluster plan --pause          before a long maintenance")]
    Plan(plan::Arguments),
    /// Verify the files of all nodes and compare the replicas of all partitions now, and wait for the result.
    ///
    /// The nodes repair what they find. They also do this by themselves, slowly: see `serve --scrub-every`. The exit code is 1
    /// if the scrub has found a fault, or could not check everything.
    #[command(after_help = "Examples:
  watertable cluster scrub
  watertable cluster scrub --last          only show what the last scrub has found")]
    Scrub(scrub::Arguments),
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
    /// Permanently remove a running or lost node from the cluster, without asking for confirmation.
    ///
    /// No items are lost: the node's replicas are first rebuilt on other nodes. Then the node stops, if it is running. The
    /// command is refused if the cluster or a partition could not accept writes without the node.
    ///
    /// A removed node cannot rejoin with its data directory. To use the machine again, start a new node there with --join
    /// and an empty data directory.
    #[command(after_help = "Example:\n  watertable cluster remove 3")]
    Remove {
        /// The id of the node, as `cluster status` shows it.
        node: u64,
        /// How long to wait for the removal. The cluster continues the removal after this time.
        #[arg(long, value_name = "DURATION", value_parser = time::parse_duration, default_value = "10m")]
        wait: Duration,
    },
    /// Print a token with which nodes may join a cluster with TLS.
    ///
    /// Keep it secret: until it expires, its holder can become a node, and read and write everything.
    #[command(after_help = "Example:
  watertable serve --tls self --join 10.0.0.1:8000 --token $(watertable cluster invite)")]
    Invite {
        /// How long the token is valid, at most 3650 days. Only `cluster rotate` revokes it sooner.
        #[arg(long, value_name = "DURATION", value_parser = time::parse_duration, default_value = "15m")]
        valid: Duration,
    },
    /// Replace the secret and the certificates by which nodes authenticate to each other, while they serve.
    ///
    /// All join tokens become invalid for good; `cluster invite` prints a new one. Access keys stay valid. The cluster must
    /// use TLS, and the rotation finishes only when all nodes have taken part.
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
        Command::Status(arguments) => status::run(&client, global.output, arguments).await,
        Command::Plan(arguments) => plan::run(&client, global.output, arguments).await,
        Command::Scrub(arguments) => scrub::run(&client, global.output, arguments).await,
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
        Output::Table => print_lines(
            "all nodes have the new secret; the old one and all tokens are invalid\n\
             a new node, or a pod on an empty volume, now needs a token of `watertable cluster invite`",
        ),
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
                    0 => eprintln!("node {node} is leaving: the other nodes are copying its remaining data"),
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
