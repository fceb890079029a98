//! `undo`: has a node plan or run an undo, and prints its reports.

use std::{collections::BTreeMap, io::Write};

use serde_json::{Value, json};
use watertable_client::{
    Kind, Undo, UndoConflict, UndoItem, UndoOutcome, UndoPhase, UndoReport, UndoRequest,
};
use watertable_core::model::{TableName, Writer};

use super::{
    Error, Global,
    flags::FormFlag,
    json::Form,
    moment::{Moment, check_clock},
    output::{Output, counted, lines, print_line},
    search::{SelectionFlags, quoted, unrecorded_writers},
    tail::differences,
    ticker::Ticker,
    time::format_rfc3339,
    version::present_stream,
};

/// How many items with each outcome a plan lists for people.
const LISTED_MAX: u64 = 10;
/// How many characters of an example are shown.
const EXAMPLE_CHARS_MAX: usize = 200;

/// Each outcome, with its names in JSON and for people, and what it means.
const OUTCOMES: [(UndoOutcome, &str, &str, &str); 7] = [
    (UndoOutcome::Restored, "restored", "put back", ""),
    (UndoOutcome::Unchanged, "unchanged", "unchanged", "already as before the selected changes"),
    (UndoOutcome::Conflict, "conflict", "conflict", "left alone: a later change is not selected"),
    (
        UndoOutcome::Expired,
        "expired",
        "expired",
        "left alone: the time to live has passed, so the item would be deleted again (override with --expired)",
    ),
    (
        UndoOutcome::PartialTransaction,
        "partialTransaction",
        "partial",
        "left alone: only part of a transaction would be undone (override with --partial-transactions)",
    ),
    (
        UndoOutcome::LargeGroup,
        "largeGroup",
        "large group",
        "left alone: transactions link too many items to put back atomically (override with --partial-transactions)",
    ),
    (
        UndoOutcome::Refused,
        "refused",
        "refused",
        "left alone: the earlier version does not fit an index or a limit of the table",
    ),
];

/// The arguments.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  watertable undo airports --from 10m\n  watertable undo airports --from \
    2026-01-31T14:02:00Z --to 2026-01-31T14:05:00Z --filter '{\"eventName\": [\"REMOVE\"]}' --yes\n\n\
    An undo overwrites each selected item with its version from before the first selected change.\n\
    If the item did not exist then, the undo deletes it. An item with a later change that is not selected is left alone,\n\
    unless you give --by-attribute.\n\
    The undo's writes are ordinary changes: triggers and consumers get them, and an undo with --revert-undo can take them back."
)]
pub(super) struct Arguments {
    /// The name of the table. Its stream must have old images.
    table: TableName,
    /// Undo the changes from this time on: a time like 2026-01-31T14:02:00Z, or an age like 5m.
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    from: Moment,
    /// Up to and including this time; by default until now.
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    to: Option<Moment>,
    #[command(flatten)]
    selection: SelectionFlags,
    /// If an item has a later change, put back only the attributes that the selected changes altered. Each of these
    /// attributes must still have the value that those changes left.
    #[arg(long)]
    by_attribute: bool,
    /// With --by-attribute: an attribute that every write sets, such as updatedAt. In an item with a later change, and
    /// in the other items of its transaction, this attribute keeps its present value, and causes no conflict. Can be repeated.
    #[arg(long, value_name = "ATTRIBUTE", requires = "by_attribute")]
    keep: Vec<String>,
    /// Also put items back if that undoes only part of a transaction. The transaction's other changes are kept.
    #[arg(long)]
    partial_transactions: bool,
    /// Also put back items whose time to live has passed. These items expire again at once.
    #[arg(long)]
    expired: bool,
    /// Also take back the writes of an earlier undo, and so bring back what that took away.
    #[arg(long)]
    revert_undo: bool,
    /// Carry out the undo. Without this option, only show the plan and change nothing.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    form: FormFlag,
}

impl Arguments {
    /// The command that undoes the same changes at any later time.
    fn command(&self, global: &Global, to_ms: u64) -> String {
        let (from, to) = (format_rfc3339(self.from.ms), format_rfc3339(to_ms));
        let mut words = vec![format!("watertable undo {} --from {from} --to {to}", self.table)];
        words.extend(self.selection.words());
        words.extend(self.keep.iter().map(|attribute| quoted("keep", attribute)));
        words.push(quoted("endpoint", &global.endpoint.join(",")));
        words.extend(global.ca.iter().map(|path| quoted("ca", &path.to_string_lossy())));
        let flags = [
            ("--dynamodb-json", matches!(self.form.form(), Form::Typed)),
            ("--by-attribute", self.by_attribute),
            ("--partial-transactions", self.partial_transactions),
            ("--expired", self.expired),
            ("--revert-undo", self.revert_undo),
            ("--yes", true),
        ];
        words.extend(flags.into_iter().filter(|(_, is_given)| *is_given).map(|(flag, _)| flag.to_owned()));
        words.join(" ")
    }
}

pub(super) async fn run(global: &Global, arguments: Arguments) -> Result<(), Error> {
    let to_ms = arguments.to.map(|to| to.ms);
    let selection = arguments.selection.within(arguments.from.ms.max(1), to_ms, arguments.form.form())?;
    let client = global.client()?;
    let stream_arn = present_stream(&client, &arguments.table).await?;
    if !selection.by_log_time {
        let is_relative = arguments.from.is_relative || arguments.to.is_some_and(|to| to.is_relative);
        check_clock(&client, is_relative).await?;
    }
    if arguments.selection.writer().is_some()
        && let Some(why) = unrecorded_writers(&client, &stream_arn, selection.from_ms).await?
    {
        return Err(Error::Invalid(format!(
            "{why}. So this undo could miss changes: give a later --from, or select by --key, --text or --filter"
        )));
    }
    let request = UndoRequest {
        stream_arn,
        selection: Some(selection),
        partial_transactions: arguments.partial_transactions,
        expired: arguments.expired,
        revert_undo: arguments.revert_undo || arguments.selection.writer() == Some(Writer::UNDO),
        by_attribute: arguments.by_attribute,
        kept_attributes: arguments.keep.clone(),
    };
    let mut undo =
        if arguments.yes { client.undo(&request).await? } else { client.plan_undo(&request).await? };
    let last = undo.report().await?;
    let command = arguments.command(global, last.to_ms);
    if arguments.yes {
        eprintln!("to resume or repeat this undo, use exactly these times: {command}");
    }
    let mut printer = Printer { output: global.output, arguments, command, last, listed: BTreeMap::new() };
    if global.output == Output::Json {
        write!(lines(), "{{\"items\":[")?;
    }
    let followed = printer.follow(&mut undo).await;
    drop(undo);
    printer.finish(followed)
}

fn conflict_json(conflict: &UndoConflict, form: Form) -> Value {
    json!({
        "current": conflict.current.as_ref().map(|item| form.write(item)),
        "attributes": conflict.attributes,
        "overwrittenAttributes": conflict.overwritten_attributes,
        "resolvable": conflict.resolvable,
    })
}

/// What follows the key of a conflict.
fn cause_of(conflict: &UndoConflict) -> String {
    if conflict.overwritten_attributes.is_empty() {
        return String::new();
    }
    format!("  another change has also altered {}", json!(conflict.overwritten_attributes))
}

/// Prints items as they come: there may be more than fit into memory.
struct Printer {
    output: Output,
    arguments: Arguments,
    command: String,
    last: UndoReport,
    listed: BTreeMap<UndoOutcome, u64>,
}

impl Printer {
    async fn follow(&mut self, undo: &mut Undo) -> Result<(), Error> {
        let mut ticker = Ticker::new(self.output);
        while self.last.phase != UndoPhase::Complete {
            self.last = undo.report().await?;
            let items = std::mem::take(&mut self.last.items);
            ticker.suspend(|| items.iter().try_for_each(|item| self.list(item)))?;
            let percent = 100.0 * self.last.progress;
            match self.last.phase {
                UndoPhase::Reading => ticker.show(&format!("reading the stream: {percent:.0} %")),
                UndoPhase::Writing => ticker.show(&format!("putting items back: {percent:.0} %")),
                UndoPhase::Planning if self.items() > 0 => {
                    ticker.show(&format!("planning: {} so far", self.items()))
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn items(&self) -> u64 {
        self.last.counts.values().sum()
    }

    fn count(&self, outcome: UndoOutcome) -> u64 {
        self.last.counts.get(&outcome).copied().unwrap_or(0)
    }

    fn list(&mut self, item: &UndoItem) -> Result<(), Error> {
        let (form, comma) = (self.arguments.form.form(), if self.listed.is_empty() { "" } else { "," });
        let listed = self.listed.entry(item.outcome).or_default();
        *listed += 1;
        let known = OUTCOMES.iter().find(|(outcome, ..)| *outcome == item.outcome);
        let (name, label) = known.map_or(("other", "left alone"), |(_, name, label, _)| (*name, *label));
        let key = form.write(&item.key);
        if self.output == Output::Json {
            let [before, after] = [&item.before, &item.after].map(|it| it.as_ref().map(|it| form.write(it)));
            let mut document = json!({ "key": key, "outcome": name, "before": before, "after": after });
            if let Some(conflict) = &item.conflict {
                document["conflict"] = conflict_json(conflict, form);
            }
            write!(lines(), "{comma}{document}")?;
        } else if item.outcome == UndoOutcome::Unchanged {
            // Only the JSON lists the conflicts that an earlier undo has resolved.
        } else if let (UndoOutcome::Restored, Some(conflict)) = (item.outcome, &item.conflict) {
            if *listed <= LISTED_MAX {
                print_line(&format!("for example  {key} gets back only {}", json!(conflict.attributes)))?;
            }
        } else if item.outcome == UndoOutcome::Restored {
            let change = match (&item.after, &item.before) {
                (_, None) => "is deleted".to_owned(),
                (None, Some(before)) => format!("becomes {}", form.write(before)),
                (Some(after), Some(before)) => differences(form, after, before),
            };
            let cut = if change.chars().count() > EXAMPLE_CHARS_MAX { "..." } else { "" };
            print_line(&format!("for example  {key} {change:.EXAMPLE_CHARS_MAX$}{cut}"))?;
        } else if self.arguments.yes || *listed <= LISTED_MAX {
            let conflict = item.conflict.as_ref().filter(|_| item.outcome == UndoOutcome::Conflict);
            print_line(&format!("{label:<11}  {key}{}", conflict.map(cause_of).unwrap_or_default()))?;
        } else if *listed == LISTED_MAX + 1 {
            print_line(&format!("{label:<11}  and more, which --output json lists"))?;
        }
        Ok(())
    }

    fn finish(&self, followed: Result<(), Error>) -> Result<(), Error> {
        let found_nothing = followed.is_ok() && self.last.changes == 0;
        if let Some(name) = self.arguments.selection.writer().filter(|_| found_nothing) {
            eprintln!(
                "warning: no selected change names the writer {name:?}. `stream tail` shows the writer of each change"
            );
        }
        let printed = match self.output {
            Output::Json => self.end_json(),
            Output::Table if followed.is_ok() => self.summarize(),
            Output::Table => Ok(()),
        };
        let is_refused = matches!(&followed, Err(Error::Client(it)) if matches!(it.kind(), Kind::Invalid | Kind::Rejected));
        // An undo reads all records before its first write.
        let lacks_records = matches!(&followed, Err(Error::Client(error)) if error.lacks_records());
        let may_have_written =
            self.arguments.yes && !lacks_records && (!is_refused || self.last.phase == UndoPhase::Writing);
        let left = self.items() - self.count(UndoOutcome::Restored) - self.count(UndoOutcome::Unchanged);
        match followed {
            Err(error) if may_have_written => Err(Error::Unknown(format!(
                "the undo has not finished, and may have put some items back ({error}). Continue with: {}",
                self.command
            ))),
            Ok(()) if self.arguments.yes && left > 0 => Err(Error::Negative(format!(
                "not everything is undone: {} left alone",
                counted(left, "item")
            ))),
            followed => followed.and(printed),
        }
    }

    fn end_json(&self) -> Result<(), Error> {
        let counts: BTreeMap<_, _> =
            OUTCOMES.iter().map(|(outcome, name, ..)| (*name, self.count(*outcome))).collect();
        let rest = json!({
            "tableName": self.arguments.table,
            "fromMs": self.arguments.from.ms,
            "toMs": self.last.to_ms,
            "dryRun": !self.arguments.yes,
            "complete": self.last.phase == UndoPhase::Complete,
            "changes": self.last.changes,
            "counts": counts,
            "deleted": self.last.effects.deleted,
            "recreated": self.last.effects.recreated,
            "changedRepeatedly": self.last.effects.changed_repeatedly,
            "byAttribute": self.last.effects.by_attribute,
            "resolvableConflicts": self.last.resolvable_conflicts,
            "command": self.command,
        });
        let mut out = lines();
        writeln!(out, "],{}", &rest.to_string()[1..])?;
        Ok(out.flush()?)
    }

    fn print_effects(&self) -> Result<(), Error> {
        let effects = [
            (self.last.effects.deleted, "by deleting items that did not exist before the selected changes"),
            (self.last.effects.recreated, "by recreating items that the selected changes deleted"),
            (
                self.last.effects.by_attribute,
                "by attribute: their later changes of other attributes are kept",
            ),
            (
                self.last.effects.changed_repeatedly,
                "by undoing several changes of the same item: check that all of those changes were bad",
            ),
        ];
        for (count, how) in effects.into_iter().filter(|(count, _)| *count > 0) {
            print_line(&format!("{:13}{count} of these {how}", ""))?;
        }
        Ok(())
    }

    fn summarize(&self) -> Result<(), Error> {
        let (changes, items) = (counted(self.last.changes, "change"), counted(self.items(), "item"));
        let (from, to) = (format_rfc3339(self.arguments.from.ms), format_rfc3339(self.last.to_ms));
        print_line(&format!("{changes} of {items}, from {from} to {to}"))?;
        for (outcome, _, label, meaning) in
            OUTCOMES.into_iter().filter(|(outcome, ..)| self.count(*outcome) > 0)
        {
            let label =
                if outcome == UndoOutcome::Restored && !self.arguments.yes { "to put back" } else { label };
            let has_exception = outcome == UndoOutcome::Unchanged && !self.arguments.keep.is_empty();
            let exception = if has_exception { ", except for the attributes of --keep" } else { "" };
            print_line(format!("{:>11}  {label:<11}  {meaning}{exception}", self.count(outcome)).trim_end())?;
            if outcome == UndoOutcome::Restored {
                self.print_effects()?;
            }
            if let (UndoOutcome::Conflict, count @ 1..) = (outcome, self.last.resolvable_conflicts) {
                let how = "can be resolved with --by-attribute: their later changes altered other attributes";
                print_line(&format!("{:13}{count} of these {how}", ""))?;
            }
            let has_other_conflicts = self.count(outcome) > self.last.resolvable_conflicts;
            if outcome == UndoOutcome::Conflict && has_other_conflicts && self.arguments.keep.is_empty() {
                let option = if self.arguments.by_attribute { "" } else { "add --by-attribute, and " };
                let hint = format!(
                    "if every write sets an attribute such as updatedAt, {option}name it with --keep"
                );
                print_line(&format!("{:13}{hint}", ""))?;
            }
        }
        if self.count(UndoOutcome::Restored) == 0 {
            print_line("There is nothing to put back.")?;
        } else if !self.arguments.yes {
            print_line("Nothing was changed: this is only the plan.")?;
            print_line("The undo overwrites or deletes the items to put back, and keeps all other items.")?;
            print_line("Triggers and consumers get its writes as new changes.")?;
            print_line("A second undo can take those writes back. To carry out the plan, run:")?;
            print_line(&format!("  {}", self.command))?;
        }
        Ok(())
    }
}
