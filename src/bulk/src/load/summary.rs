//! What `load` tells the user.

use std::io;

use serde_json::{Value, json};
use tokio::time::Instant;
use watertable_core::model::{ItemKey, TableName};
use watertable_import::{Change, Column, Duplicates};

use crate::{
    Output,
    json::Form,
    output::{print_json, print_line},
};

/// How many items a dry run shows.
const PREVIEW_ITEMS: usize = 5;
/// Most notices in the JSON output.
const NOTICES_MAX: usize = 1000;

pub(super) struct Summary {
    table: TableName,
    started: Instant,
    /// The first items, in a dry run.
    preview: Option<Vec<Value>>,
    columns: Vec<Column>,
    notices: Vec<String>,
    duplicates: Duplicates,
    /// Items that were put, also those that a later one replaced.
    pub items: u64,
    pub deleted: u64,
    /// Batches sent, without repetitions.
    pub batches: u64,
    /// Entries that came while another one with their key was not written yet.
    pub doubles: u64,
    pub repeated: u64,
}

impl Summary {
    pub(crate) fn new(table: TableName, is_dry_run: bool) -> Self {
        Self {
            table,
            started: Instant::now(),
            preview: is_dry_run.then(Vec::new),
            columns: Vec::new(),
            notices: Vec::new(),
            duplicates: Duplicates::default(),
            items: 0,
            deleted: 0,
            batches: 0,
            doubles: 0,
            repeated: 0,
        }
    }

    pub(crate) fn notice(&mut self, notice: String, output: Output) {
        match output {
            Output::Table => eprintln!("note: {notice}"),
            Output::Json => self.notices.extend((self.notices.len() < NOTICES_MAX).then_some(notice)),
        }
    }

    pub(crate) fn columns(&mut self, columns: Vec<Column>, output: Output) {
        let width = columns.iter().map(|column| column.name.chars().count()).fold(6, usize::max).min(30);
        if output == Output::Table {
            eprintln!("{:width$}  TYPE   WHY", "COLUMN");
            for Column { name, kind, reason, otherwise } in &columns {
                let otherwise =
                    otherwise.as_ref().map(|flag| format!("; otherwise {flag}")).unwrap_or_default();
                eprintln!("{name:width$}  {:5}  {reason}{otherwise}", kind.name());
            }
        }
        self.columns.retain(|earlier| columns.iter().all(|column| column.name != earlier.name));
        self.columns.extend(columns);
    }

    /// Counts a change that is made.
    pub(crate) fn count(&mut self, key: Option<&ItemKey>, is_deletion: bool) {
        *if is_deletion { &mut self.deleted } else { &mut self.items } += 1;
        match key {
            Some(key) if is_deletion => self.duplicates.delete(key),
            Some(key) => self.duplicates.put(key),
            None => {}
        }
    }

    /// Counts a change of a dry run.
    pub(crate) fn preview(&mut self, change: Change) {
        self.count(change.key.as_ref(), change.is_deletion);
        if let Some(first) =
            self.preview.as_mut().filter(|first| first.len() < PREVIEW_ITEMS && !change.is_deletion)
        {
            first.push(Form::Typed.write(&change.item));
        }
    }

    pub(crate) fn progress(&self) -> String {
        format!("{} items, {:.0}/s", self.items, self.items as f64 / self.started.elapsed().as_secs_f64())
    }

    pub(crate) fn print(&self, output: Output, skipped: u64, bytes: u64) -> io::Result<()> {
        let Self { table, items, deleted, batches, doubles, repeated, .. } = self;
        let seconds = self.started.elapsed().as_secs_f64();
        let (rate, is_estimate) = (*items as f64 / seconds, self.duplicates.is_estimate());
        let replaced = self.duplicates.count().min(items.saturating_sub(1));
        if output == Output::Json {
            let columns = self.columns.iter().map(|Column { name, kind, reason, otherwise }| {
                json!({ "name": name, "type": kind.name(), "reason": reason, "otherwise": otherwise })
            });
            let mut summary = json!({
                "tableName": table.as_str(), "items": items, "deleted": deleted, "skipped": skipped, "bytes": bytes,
                "batches": batches, "doubles": doubles, "repeatedBatches": repeated, "seconds": seconds,
                "itemsPerSecond": rate, "replaced": replaced, "replacedIsEstimate": is_estimate,
                "columns": columns.collect::<Vec<_>>(), "notices": self.notices, "dryRun": self.preview.is_some(),
            });
            if let Some(first) = &self.preview {
                summary["firstItems"] = first.clone().into();
            }
            return print_json(&summary);
        }
        let about = if is_estimate && replaced > 0 { "about " } else { "" };
        let mut line = match (items - replaced, &self.preview) {
            (1, None) => format!("1 item into {table} in {seconds:.2} s ({rate:.0} items/s)"),
            (count, None) => {
                format!("{about}{count} items into {table} in {seconds:.2} s ({rate:.0} items/s)")
            }
            (1, Some(_)) => format!("Dry run, nothing was written: 1 item for {table}"),
            (count, Some(_)) => format!("Dry run, nothing was written: {about}{count} items for {table}"),
        };
        for (count, what) in
            [(*deleted, "deleted"), (skipped, "skipped")].into_iter().filter(|(count, _)| *count > 0)
        {
            line += &format!(", {count} {what}");
        }
        if replaced > 0 {
            let estimated = if is_estimate { " (estimated from a sample of the keys)" } else { "" };
            line += &format!(
                "; {about}{replaced} of {items} rows replaced an earlier one with the same key{estimated}"
            );
        }
        self.preview
            .iter()
            .flatten()
            .map(Value::to_string)
            .chain([line])
            .try_for_each(|line| print_line(&line))
    }
}
