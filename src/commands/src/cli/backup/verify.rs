//! `backup verify`: reads all of an archive.

use std::{path::PathBuf, time::Duration};

use serde_json::{Value, json};
use watertable_archive::{Finding, Keys, Subject, verify, wrapped};
use watertable_objects::Store;
use watertable_runtime::{Environment, KeySource};

use crate::{
    cli::{
        Error, Output,
        node::{archive, serve},
        output::{print_json, print_line, print_table, progress},
        time::format_rfc3339,
    },
    config::Config,
};

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  watertable backup verify --archive s3://backups/watertable --archive-key file:archive.key
  watertable backup verify --config /etc/watertable/watertable.toml
  watertable backup verify --data ./watertable-data            the archive of a single node

It exits with 1 if something cannot be restored, or if the archive has nothing.")]
pub(in crate::cli) struct Arguments {
    /// Configuration file of a node.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Without --archive: the data directory that has it [default: ./watertable-data].
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Master key of that directory, if it is encrypted.
    #[arg(long, env = "WATERTABLE_ENCRYPTION_KEY", hide_env_values = true, value_name = "SOURCE")]
    encryption_key: Option<KeySource>,
    #[command(flatten)]
    place: archive::Place,
}

async fn open(arguments: Arguments) -> Result<(Store, Environment), Error> {
    let config = arguments.config.as_deref().map(Config::read).transpose();
    let mut config = config.map_err(|error| Error::Configuration(error.to_string()))?.unwrap_or_default();
    config.data = arguments.data.unwrap_or(config.data);
    config.encryption_key = arguments.encryption_key.or(config.encryption_key);
    arguments.place.apply(&mut config);
    let environment = Environment::production(None, 0);
    if let Some((store, keys)) = archive::shared(&config, &environment, Duration::ZERO).await? {
        return Ok((wrapped(store, keys, &environment), environment));
    }
    let environment = serve::unlock(&config).await?;
    let keys =
        Keys { current: environment.encryption.as_ref().map(|it| it.archive_key()), former: Vec::new() };
    Ok((wrapped(archive::local(&config, &environment)?, keys, &environment), environment))
}

pub(super) async fn run(output: Output, arguments: Arguments) -> Result<(), Error> {
    let (store, environment) = open(arguments).await?;
    let bar = progress(output, 0, "reading the archive: {human_pos} objects, {elapsed}");
    let findings = verify(&store, &environment, &|| bar.inc(1)).await;
    bar.finish_and_clear();
    let findings = findings.map_err(|error| Error::Node(format!("the archive cannot be read: {error}")))?;
    let failed = findings.iter().filter(|finding| finding.items.is_err()).count();
    if output == Output::Json {
        print_json(
            &json!({ "ok": failed == 0 && !findings.is_empty(), "checked": findings.iter().map(to_json).collect::<Vec<_>>() }),
        )?;
    } else if !findings.is_empty() {
        print_table(["cluster", "table", "what", "result"], findings.iter().map(row))?;
    }
    match (findings.len(), failed) {
        (0, _) => Err(Error::Negative("this archive has nothing that can be restored".to_owned())),
        (_, 0) if output == Output::Json => Ok(()),
        (_, 0) => Ok(print_line("").and_then(|()| print_line("All of it can be restored."))?),
        (all, _) => Err(Error::Negative(format!("{failed} of {all} cannot be restored"))),
    }
}

fn row(Finding { folder, subject, items }: &Finding) -> [String; 4] {
    let (table, what) = match subject {
        Subject::Manifest => (String::new(), "a manifest".to_owned()),
        Subject::Backup(table, id, name) => {
            (table.to_string(), format!("backup {name} of {}", format_rfc3339(id.ms)))
        }
        Subject::Window(table, times) => (
            table.to_string(),
            format!("{} to {}", format_rfc3339(*times.start()), format_rfc3339(*times.end())),
        ),
    };
    [
        folder.clone(),
        table,
        what,
        items.as_ref().map_or_else(|error| format!("FAILED: {error}"), |items| format!("{items} items")),
    ]
}

fn to_json(Finding { folder, subject, items }: &Finding) -> Value {
    let mut document = match subject {
        Subject::Manifest => json!({ "kind": "manifest" }),
        Subject::Backup(table, id, name) => {
            json!({ "kind": "backup", "tableName": table.as_str(), "backupArn": id.arn(table, "backup"), "backupName": name })
        }
        Subject::Window(table, times) => {
            json!({ "kind": "window", "tableName": table.as_str(), "earliestMs": times.start(), "latestMs": times.end() })
        }
    };
    document["folder"] = folder.as_str().into();
    document["items"] = items.as_ref().ok().copied().into();
    document["failure"] = items.as_ref().err().map(ToString::to_string).into();
    document
}
