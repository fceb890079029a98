//! `recover`: makes the last node of a cluster continue alone.

use std::path::PathBuf;

use serde_json::json;

use super::output::{Output, print_json, print_line, print_table};
use super::{Error, Global, serve, time};
use crate::{
    config::Config,
    recovery::{Recovery, Survey},
    runtime::KeySource,
};

/// The arguments.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  watertable recover --data /var/lib/watertable          says what would be missing, and changes nothing
  watertable recover --data /var/lib/watertable --yes

Only for when the other nodes are lost for good: what only they had is lost with them.")]
pub(super) struct Arguments {
    /// Configuration file of the node.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Data directory of the node [default: ./watertable-data].
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Storage engine of the node, if it has one of its own choice.
    #[arg(long)]
    engine: Option<String>,
    /// Master key of the data directory, if that is encrypted: as for `serve`.
    #[arg(long, env = "WATERTABLE_ENCRYPTION_KEY", hide_env_values = true, value_name = "SOURCE")]
    encryption_key: Option<KeySource>,
    /// Carry out the recovery; without this option, only show what would be lost.
    #[arg(long)]
    yes: bool,
}

pub(super) async fn run(global: &Global, arguments: Arguments) -> Result<(), Error> {
    let mut config = match &arguments.config {
        Some(path) => Config::read(path).map_err(|error| Error::Invalid(error.to_string()))?,
        None => Config::default(),
    };
    config.data = arguments.data.unwrap_or(config.data);
    config.engine = arguments.engine.or(config.engine);
    config.encryption_key = arguments.encryption_key.or(config.encryption_key);
    let environment = serve::unlock(&config).await?;
    let failed = |error| Error::Node(serve::chain(&error));
    let recovery = Recovery::open(&config.data, &environment).map_err(failed)?;
    let survey = recovery.survey();
    if global.output == Output::Table {
        show(&survey)?;
    }
    if !arguments.yes {
        if global.output == Output::Json {
            print_json(&to_json(&survey, None))?;
        }
        return Err(Error::Invalid(
            "nothing was changed: add --yes to continue with this node alone".to_owned(),
        ));
    }
    let cluster_id = recovery.recover(&config.data, &environment).await.map_err(failed)?;
    match global.output {
        Output::Json => print_json(&to_json(&survey, Some(&cluster_id)))?,
        Output::Table => print_line(&format!(
            "Node {} is cluster {cluster_id} now. Start it as before, then others with --join and empty data directories.",
            survey.node
        ))?,
    }
    Ok(())
}

fn show(survey: &Survey) -> Result<(), Error> {
    let others: Vec<String> =
        survey.others.iter().map(|(node, address)| format!("{node} ({address})")).collect();
    print_line(&format!("Node {} of cluster {} would go on alone.", survey.node, survey.cluster_id))?;
    if !others.is_empty() {
        print_line(&format!("Its other nodes could not come back: {}.", others.join(", ")))?;
    }
    print_line(
        "Lost is what only they had: changes they acknowledged after the newest one here, and partitions not here.",
    )?;
    print_line("")?;
    let rows = survey.tables.iter().map(|table| {
        let lost = table.partitions - table.held;
        [
            table.name.to_string(),
            format!("{} of {}", table.held, table.partitions),
            table.newest_ms.map_or("-".to_owned(), time::format_rfc3339),
            if lost == 0 { String::new() } else { format!("{lost} partitions are lost: they will be empty") },
        ]
    });
    print_table(["table", "partitions here", "newest change here", ""], rows)?;
    Ok(print_line("")?)
}

fn to_json(survey: &Survey, recovered: Option<&str>) -> serde_json::Value {
    let tables = survey.tables.iter().map(|table| {
        json!({
            "tableName": table.name.as_str(), "partitions": table.partitions, "partitionsHere": table.held,
            "newestChangeMs": table.newest_ms,
        })
    });
    json!({
        "node": survey.node.0, "cluster": survey.cluster_id, "newCluster": recovered,
        "lostNodes": survey.others.iter().map(|(node, _)| node.0).collect::<Vec<_>>(),
        "tables": tables.collect::<Vec<_>>(),
    })
}
