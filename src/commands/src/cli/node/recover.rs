//! `recover`: makes the last node of a cluster continue alone, or one partition without most of its replicas.

use std::path::PathBuf;

use serde_json::json;
use watertable_engine::recovery::{PartialTransaction, Recovery, Survey, TableKey, Transactions};
use watertable_runtime::KeySource;

use super::serve;
use crate::{
    cli::{
        Error, Global,
        json::Form,
        output::{Output, print_json, print_line, print_table, progress},
        time,
    },
    config::Config,
};

/// The arguments.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  watertable recover --data /var/lib/watertable          show what would be lost, and change no data
  watertable recover --data /var/lib/watertable --yes    continue with this node alone
  watertable recover --partition 17 --yes                recover one partition while the cluster runs

Use this only if the other nodes are permanently lost. If you can start one of them on its data directory, do that instead.
Recovery keeps the data of the surviving node. Changes that only the lost nodes had stored are gone, even acknowledged ones.
Recovery cannot be undone, even if the lost nodes come back.")]
pub(crate) struct Arguments {
    /// Recover only this partition of a running cluster. `cluster status` lists the partitions without a majority.
    #[arg(long, value_name = "GROUP", conflicts_with_all = ["config", "data", "engine"])]
    partition: Option<u64>,
    /// Configuration file of the node.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Data directory of the node [default: ./watertable-data].
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Storage engine of the node, if it was started with --engine.
    #[arg(long)]
    engine: Option<String>,
    /// Master key of the data directory, if that is encrypted: as for `serve`.
    #[arg(long, env = "WATERTABLE_ENCRYPTION_KEY", hide_env_values = true, value_name = "SOURCE")]
    encryption_key: Option<KeySource>,
    /// Carry out the recovery, which cannot be undone. Without this option, only show what would be lost.
    #[arg(long)]
    yes: bool,
}

pub(crate) async fn run(global: &Global, arguments: Arguments) -> Result<(), Error> {
    if let Some(group) = arguments.partition {
        return recover_partition(global, group, arguments.yes).await;
    }
    let mut config = match &arguments.config {
        Some(path) => Config::read(path).map_err(|error| Error::Invalid(error.to_string()))?,
        None => Config::default(),
    };
    config.data = arguments.data.unwrap_or(config.data);
    config.engine = arguments.engine.or(config.engine);
    config.encryption_key = arguments.encryption_key.or(config.encryption_key);
    let environment = serve::unlock(&config).await?;
    let failed = |error| Error::Node(serve::chain(&error));
    watertable_storage::keep_condemned(&config.data.join("items"))
        .map_err(|error| Error::Node(serve::chain(&error)))?;
    let recovery = Recovery::open(&config.data, &environment).map_err(failed)?;
    let bar = progress(global.output, recovery.survey_steps(), "reading logs {bar:30} {percent} % {elapsed}");
    let survey = recovery.survey(&|| bar.inc(1)).map_err(failed)?;
    bar.finish_and_clear();
    if global.output == Output::Table {
        show(&survey)?;
    }
    if !arguments.yes {
        if global.output == Output::Json {
            print_json(&to_json(&survey, None))?;
        }
        return Err(Error::Invalid(
            "no data was changed. To continue with this node alone, run the same command with --yes"
                .to_owned(),
        ));
    }
    let cluster_id = recovery.recover(&survey, &config.data, &environment).await.map_err(failed)?;
    let line = format!(
        "Node {} is now the only node of the new cluster {cluster_id}. Start it as before. Then start other nodes with \
         --join and empty data directories.",
        survey.node
    );
    global.output.print(to_json(&survey, Some(&cluster_id)), &line)
}

/// No node can tell whether this has happened, so each recovery that goes on with one of several replicas says it.
const MISSED_CHANGE_WARNING: &str = "If the surviving node crashed under writes and the others went on without it, readers of \
    streams can miss its last change in each partition. In that case, rebuild every copy of the tables from their items.";

async fn recover_partition(global: &Global, group: u64, is_confirmed: bool) -> Result<(), Error> {
    let recovery = global.client()?.recover_partition(group, is_confirmed).await?;
    let lost: Vec<String> = recovery.lost.iter().map(ToString::to_string).collect();
    let verb = if is_confirmed { "continues" } else { "would continue" };
    let how = match recovery.survivor {
        Some(node) => {
            format!("with the replica on node {node}, whose log ends at entry {}", recovery.last_index)
        }
        None => "EMPTY, because no live node has a replica that can continue".to_owned(),
    };
    let line = format!(
        "Partition {group} of table {} {verb} {how}. Recovery discards the replicas on nodes {}, and every change that \
         only those replicas have stored, even if their nodes come back. Transactions may be left incomplete. The \
         table's other partitions keep their items, and its global indexes are rebuilt. Recovery cannot be undone.",
        recovery.table_name,
        lost.join(", ")
    );
    let warnings = Vec::from_iter(recovery.survivor.is_some().then_some(MISSED_CHANGE_WARNING));
    let text = [&[line.as_str()], warnings.as_slice()].concat().join(" ");
    let document = json!({
        "warnings": warnings, "group": group, "tableName": recovery.table_name, "survivor": recovery.survivor,
        "lastIndex": recovery.last_index, "lost": recovery.lost, "recovered": is_confirmed,
    });
    global.output.print(document, &text)?;
    let advice = "no data was changed. To recover the partition, make sure that the lost nodes are not running, and run \
                  the same command with --yes";
    is_confirmed.then_some(()).ok_or_else(|| Error::Invalid(advice.to_owned()))
}

fn cut_warning(survey: &Survey) -> Option<String> {
    let damage = survey.log_damage.as_ref()?;
    Some(format!(
        "The log is damaged: {damage}. Recovery cuts the log there. Later changes can be lost, even acknowledged ones. A partition \
         whose stored items have such changes keeps its items, but loses all its records. Copy the data directory first."
    ))
}

fn show(survey: &Survey) -> Result<(), Error> {
    let others: Vec<String> =
        survey.others.iter().map(|(node, address)| format!("{node} ({address})")).collect();
    print_line(&format!(
        "Recovery makes node {} of cluster {} continue alone, as a new cluster. This cannot be undone.",
        survey.node, survey.cluster_id
    ))?;
    if !others.is_empty() {
        print_line(&format!("These nodes can then never rejoin with their data: {}.", others.join(", ")))?;
    }
    print_line("Kept: the partitions on this node, with all their changes up to \"complete until\" below.")?;
    print_line("Lost: later changes that only the other nodes have stored, even acknowledged ones.")?;
    print_line("Lost: all items of the partitions that are not on this node.")?;
    print_line("")?;
    let rows = survey.tables.iter().map(|table| {
        let lost = table.partitions - table.held;
        [
            table.name.to_string(),
            format!("{} of {}", table.held, table.partitions),
            table.newest_ms.map_or("-".to_owned(), time::format_rfc3339),
            table.complete_until_ms.map_or("-".to_owned(), time::format_rfc3339),
            if lost == 0 { String::new() } else { format!("{lost} partitions are lost: they will be empty") },
        ]
    });
    print_table(["table", "partitions here", "newest change here", "complete until", ""], rows)?;
    print_line("")?;
    if let Some(warning) = cut_warning(survey) {
        print_line(&warning)?;
    }
    if survey.is_damaged {
        print_line(
            "The item store is damaged. If a table is still unreadable after recovery, restore it from a backup.",
        )?;
    }
    for table in &survey.incomplete_tables {
        print_line(&format!(
            "The repair of {table} has not ended: some of its items may stay missing or wrong."
        ))?;
    }
    if !others.is_empty() {
        print_line(MISSED_CHANGE_WARNING)?;
    }
    print_line("Global indexes are rebuilt when the node starts.")?;
    show_transactions(&survey.transactions)?;
    Ok(print_line("")?)
}

fn show_transactions(transactions: &Transactions) -> Result<(), Error> {
    let Transactions { completed, partial, unlisted_until_ms } = transactions;
    print_line(&format!("Unfinished transactions: {completed} can be completed, {} cannot.", partial.len()))?;
    if !partial.is_empty() {
        print_line("These stay partly applied. Save this list, and repair their items after the recovery:")?;
    }
    let list = |keys: &[TableKey]| {
        let keys = keys.iter().map(|it| format!("{} {}", it.table, Form::Plain.write(&it.key)));
        Some(keys.collect::<Vec<_>>().join(", "))
            .filter(|list| !list.is_empty())
            .unwrap_or("unknown".to_owned())
    };
    for PartialTransaction { id, at_ms, changes, kept, lost } in partial {
        let (at, kept, lost) = (time::format_rfc3339(*at_ms), list(kept), list(lost));
        print_line(&format!(
            "  transaction {id} of {at}, with {changes} changes. Items that have their change: {kept}. Items known to \
             lack it: {lost}."
        ))?;
    }
    if let Some(until) = unlisted_until_ms.map(time::format_rfc3339) {
        print_line(&format!(
            "Other transactions up to {until} may also be partly applied: this node cannot list them all."
        ))?;
    }
    Ok(())
}

fn transactions_json(transactions: &Transactions) -> serde_json::Value {
    let list = |keys: &[TableKey]| -> Vec<_> {
        keys.iter()
            .map(|it| json!({"tableName": it.table.as_str(), "key": Form::Typed.write(&it.key)}))
            .collect()
    };
    let partial = transactions.partial.iter().map(|partial| {
        json!({
            "transactionId": partial.id.to_string(), "committedMs": partial.at_ms, "changes": partial.changes,
            "kept": list(&partial.kept), "lost": list(&partial.lost),
        })
    });
    json!({
        "completed": transactions.completed, "partial": partial.collect::<Vec<_>>(),
        "unlistedUntilMs": transactions.unlisted_until_ms,
    })
}

fn to_json(survey: &Survey, recovered: Option<&str>) -> serde_json::Value {
    let tables = survey.tables.iter().map(|table| {
        json!({
            "tableName": table.name.as_str(), "partitions": table.partitions, "partitionsHere": table.held,
            "newestChangeMs": table.newest_ms, "completeUntilMs": table.complete_until_ms,
        })
    });
    let has_others = !survey.others.is_empty();
    let mut warnings = Vec::from_iter(has_others.then(|| MISSED_CHANGE_WARNING.to_owned()));
    warnings.extend(cut_warning(survey));
    json!({
        "warnings": warnings,
        "node": survey.node.0, "cluster": survey.cluster_id, "newCluster": recovered,
        "lostNodes": survey.others.iter().map(|(node, _)| node.0).collect::<Vec<_>>(),
        "tables": tables.collect::<Vec<_>>(), "transactions": transactions_json(&survey.transactions),
        "itemsDamaged": survey.is_damaged,
        "incompleteTables": survey.incomplete_tables.iter().map(ToString::to_string).collect::<Vec<_>>(),
    })
}
