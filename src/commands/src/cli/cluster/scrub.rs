//! `cluster scrub`: has all nodes verify their data now, and shows what they find.

use std::{collections::BTreeMap, time::Duration};

use serde_json::{Value, json};
use tokio::time::Instant;
use watertable_client::Client;
use watertable_wire::rpc::wire::v1::{BadReplica, NodeScrubs, ScrubPass};

use super::POLL_INTERVAL;
use crate::cli::{
    Error,
    output::{Output, counted, print_json, print_line, print_table},
    ticker::Ticker,
    time,
};

/// A node that has not answered for this long is not waited for.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// The arguments.
#[derive(Debug, clap::Args)]
pub(in crate::cli) struct Arguments {
    /// Start nothing: show what the last scrub of each node has found.
    #[arg(long)]
    last: bool,
}

/// The pass of each node; `None`: it has none to show.
type Passes = BTreeMap<u64, Option<ScrubPass>>;

pub(super) async fn run(client: &Client, output: Output, arguments: Arguments) -> Result<(), Error> {
    let passes = if arguments.last {
        client.scrubs().await?.into_iter().map(|node| (node.node_id, node.last)).collect()
    } else {
        let numbers = client.start_scrub().await?.passes.into_iter().collect();
        wait(client, output, &numbers).await?
    };
    match output {
        Output::Json => print_json(&json!({ "nodes": Vec::from_iter(passes.iter().map(to_json)) }))?,
        Output::Table => show(&passes)?,
    }
    match verdict(&passes) {
        Some(fault) => Err(Error::Negative(fault)),
        None if output == Output::Table => Ok(print_line("The scrub has found no damage.")?),
        None => Ok(()),
    }
}

/// Waits for the passes with these numbers, by node.
async fn wait(client: &Client, output: Output, numbers: &BTreeMap<u64, u64>) -> Result<Passes, Error> {
    let mut ticker = Ticker::new(output);
    let mut ended = Passes::new();
    let mut answered_at: BTreeMap<u64, Instant> = BTreeMap::new();
    loop {
        let mut running = Vec::new();
        let mut is_waiting = false;
        for NodeScrubs { node_id, answered, last, running: pass, .. } in client.scrubs().await? {
            if ended.contains_key(&node_id) {
                continue;
            }
            let heard = answered_at.entry(node_id).or_insert_with(Instant::now);
            if answered {
                *heard = Instant::now();
            }
            let number = numbers.get(&node_id);
            let finished = last.filter(|last| number.is_some_and(|number| last.number >= *number));
            // A node that has answered without such a pass was restarted.
            let may_finish =
                number.is_some() && (pass.is_some() || (!answered && heard.elapsed() < SILENCE_MAX));
            if finished.is_some() || !may_finish {
                ended.insert(node_id, finished);
            } else {
                is_waiting = true;
                running.extend(pass);
            }
        }
        if !is_waiting {
            return Ok(ended);
        }
        ticker.show(&progress(ended.values().flatten().chain(&running)));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn progress<'a>(passes: impl Iterator<Item = &'a ScrubPass> + Clone) -> String {
    let sum = |of: fn(&ScrubPass) -> u64| passes.clone().map(of).sum::<u64>();
    format!(
        "scrubbing: {} of about {} MiB of files, {} of {} partitions",
        sum(|pass| pass.read_bytes) >> 20,
        sum(|pass| pass.total_bytes.max(pass.read_bytes)) >> 20,
        sum(|pass| pass.finished_partitions),
        sum(|pass| pass.partitions)
    )
}

fn to_json((node, pass): (&u64, &Option<ScrubPass>)) -> Value {
    let of_pass = |pass: &ScrubPass| {
        let bad = pass
            .bad_replicas
            .iter()
            .map(|replica| json!({ "group": replica.group_id, "node": replica.node_id }));
        json!({
            "beganMs": pass.began_ms,
            "endedMs": pass.ended_ms,
            "readBytes": pass.read_bytes,
            "partitions": pass.partitions,
            "damagedFiles": pass.damaged_files,
            "badReplicas": Vec::from_iter(bad),
            "undecidedGroups": pass.undecided_groups,
            "uncheckedGroups": pass.unchecked_groups,
        })
    };
    json!({ "node": node, "pass": pass.as_ref().map(of_pass) })
}

fn show(passes: &Passes) -> Result<(), Error> {
    let row = |(node, pass): (&u64, &Option<ScrubPass>)| {
        let cell = |of: fn(&ScrubPass) -> String| pass.as_ref().map_or_else(|| "-".to_owned(), of);
        [
            node.to_string(),
            cell(|pass| time::format_rfc3339(pass.ended_ms)),
            cell(|pass| format!("{} MiB", pass.read_bytes >> 20)),
            cell(|pass| pass.damaged_files.to_string()),
            cell(|pass| pass.partitions.to_string()),
        ]
    };
    print_table(["node", "ended", "read", "damaged files", "partitions"], passes.iter().map(row))?;
    for pass in passes.values().flatten() {
        for replica in &pass.bad_replicas {
            let BadReplica { group_id: group, node_id: node } = replica;
            print_line(&format!("partition {group}: the items on node {node} were wrong or unreadable"))?;
        }
        for group in &pass.undecided_groups {
            print_line(&format!("partition {group}: the replicas differ, and no majority agrees"))?;
        }
        for group in &pass.unchecked_groups {
            print_line(&format!("partition {group}: not all replicas could be compared"))?;
        }
    }
    Ok(())
}

/// Why the passes do not show that all data are intact; `None`: they do.
fn verdict(passes: &Passes) -> Option<String> {
    let sum = |of: fn(&ScrubPass) -> usize| passes.values().flatten().map(of).sum::<usize>() as u64;
    if passes.values().all(Option::is_none) {
        return Some("no node has finished a scrub: `watertable cluster scrub` runs one now".to_owned());
    }
    // One bad block can be both, so the two are not added up.
    let findings = [
        (sum(|pass| pass.damaged_files as usize), "damaged file"),
        (sum(|pass| pass.bad_replicas.len()), "bad replica"),
    ];
    let found: Vec<String> = findings
        .into_iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, what)| counted(count, what))
        .collect();
    let undecided = sum(|pass| pass.undecided_groups.len());
    let unchecked = sum(|pass| pass.unchecked_groups.len());
    let missing = passes.values().filter(|pass| pass.is_none()).count() as u64;
    let parts = [
        (
            found.len() as u64,
            format!(
                "it has found {}: see the logs of their nodes. `watertable cluster status` shows whether the repair has ended",
                found.join(" and ")
            ),
        ),
        (
            undecided,
            format!("no majority agrees in {}: see docs/recovery.md", counted(undecided, "partition")),
        ),
        (unchecked, format!("it could not compare {}", counted(unchecked, "partition"))),
        (missing, format!("it has no result from {}", counted(missing, "node"))),
    ];
    let parts: Vec<String> =
        parts.into_iter().filter(|(count, _)| *count > 0).map(|(_, text)| text).collect();
    (!parts.is_empty()).then(|| format!("the scrub is not clean: {}", parts.join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verdict_names_what_was_found() {
        let said = |pass| verdict(&[(1, pass)].into()).unwrap();
        assert!(said(None).starts_with("no node has finished a scrub"));
        let bad_replicas = vec![BadReplica { group_id: 7, node_id: 1 }];
        let damaged = ScrubPass { damaged_files: 1, bad_replicas, ..ScrubPass::default() };
        assert!(said(Some(damaged)).contains("it has found 1 damaged file and 1 bad replica:"));
    }

    #[test]
    fn only_complete_passes_without_a_fault_are_clean() {
        let is_clean = |pass| verdict(&[(1, Some(ScrubPass::default())), (2, pass)].into()).is_none();
        assert!(is_clean(Some(ScrubPass::default())));
        assert!(!is_clean(None));
        assert!(!is_clean(Some(ScrubPass { damaged_files: 1, ..ScrubPass::default() })));
        assert!(!is_clean(Some(ScrubPass { unchecked_groups: vec![7], ..ScrubPass::default() })));
    }
}
