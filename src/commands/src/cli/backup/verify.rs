//! `backup verify`: reads all of an archive.

use serde_json::{Value, json};
use watertable_archive::{Finding, Subject, verify, wrapped};

use super::place::{self, ArchiveOfNode};
use crate::cli::{
    Error, Output,
    output::{counted, print_json, print_line, print_table, progress},
    time::format_rfc3339,
};

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  watertable backup verify --archive s3://backups/watertable --archive-key file:archive.key
  watertable backup verify --config /etc/watertable/watertable.toml
  watertable backup verify --data ./watertable-data            the archive of a single node

It exits with 1 if something cannot be restored, or if the archive has nothing.")]
pub(in crate::cli) struct Arguments {
    #[command(flatten)]
    archive: ArchiveOfNode,
}

pub(super) async fn run(output: Output, arguments: Arguments) -> Result<(), Error> {
    let (store, keys, environment) = place::open(arguments.archive).await?;
    let store = wrapped(store, keys, &environment);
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
        items.as_ref().map_or_else(|error| format!("FAILED: {error}"), |items| counted(*items, "item")),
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
    document["failure"] = items.as_ref().err().cloned().into();
    document
}
