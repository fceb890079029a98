//! Reports what a restore has brought, and what it has not.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use watertable_client::{Restore, RestoredAccessKeys};

use super::{Plan, Request, fail_if_any, service};
use crate::cli::{
    Error, Output,
    output::{counted, print_json, print_line},
    time::format_rfc3339,
    view::short_name,
};

/// What became of a plan.
pub(super) struct Outcome {
    pub restores: Vec<Restore>,
    /// The tables that an earlier run had completed.
    pub earlier: BTreeSet<String>,
    /// Absent: they were not requested.
    pub keys: Option<Result<RestoredAccessKeys, String>>,
}

pub(super) fn report(output: Output, request: &Request, plan: &Plan, outcome: &Outcome) -> Result<(), Error> {
    let Outcome { restores, earlier, keys } = outcome;
    let is_earlier = |restore: &Restore| earlier.contains(&restore.target_table_name);
    let mut faults = plan.faults();
    for restore in restores {
        if let Some(why) = &restore.failure {
            faults.push(format!("table {} was not restored: {why}", restore.target_table_name));
        } else if output != Output::Json {
            print_restore(restore, is_earlier(restore))?;
        }
        if request.with_triggers {
            faults.extend(service::ignored_triggers(restore, is_earlier(restore)));
        }
    }
    let mut notes = plan.notes.clone();
    let mut key_names: &[String] = &[];
    match keys {
        Some(Ok(keys)) => {
            key_names = &keys.access_keys;
            notes.extend(keys.notes.iter().cloned());
        }
        Some(Err(fault)) => faults.push(fault.clone()),
        None => {}
    }
    if output == Output::Json {
        let mut json =
            plan.to_json(restores.iter().map(|restore| to_json(restore, is_earlier(restore))).collect());
        json["accessKeys"] = json!(key_names);
        json["notes"] = json!(notes);
        print_json(&json)?;
    } else {
        for name in key_names {
            print_line(&format!("access key {name} is restored"))?;
        }
        print_notes(&notes)?;
    }
    fail_if_any(faults)
}

/// Prints what a restore that has succeeded has brought, and what it has not.
fn print_restore(restore: &Restore, is_earlier: bool) -> Result<(), Error> {
    let Restore { target_table_name: target, source_table_name: source, items, time_ms, .. } = restore;
    if is_earlier {
        // Its triggers and consumers may have been changed since.
        return Ok(print_line(&format!("table {target} was restored earlier, and is left as it is"))?);
    }
    let items = counted(*items, "item");
    print_line(&format!("table {target} has the {items} of {source} at {}", format_rfc3339(*time_ms)))?;
    for name in &restore.triggers {
        print_line(&format!(
            "  trigger {name} is restored, and paused until `watertable trigger resume {name}`"
        ))?;
    }
    for name in &restore.consumers {
        print_line(&format!("  consumer {name} is restored"))?;
    }
    for note in &restore.notes {
        print_line(&format!("  {note}"))?;
    }
    Ok(())
}

pub(super) fn print_notes(notes: &[String]) -> Result<(), Error> {
    Ok(notes.iter().try_for_each(|note| print_line(note))?)
}

fn to_json(it: &Restore, is_earlier: bool) -> Value {
    json!({
        "tableName": it.target_table_name, "sourceTableName": it.source_table_name, "backupArn": it.backup_arn,
        "timeMs": it.time_ms, "status": short_name("RESTORE_STATUS_", it.status().as_str_name()), "failure": it.failure,
        "items": it.items, "earlier": is_earlier, "triggers": it.triggers, "consumers": it.consumers, "notes": it.notes,
    })
}
