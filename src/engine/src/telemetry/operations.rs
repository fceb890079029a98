//! Counts the operations of clients by kind and table.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use watertable_core::model::id::TableId;

use super::counter;

/// The counts. Only tables that exist get their own label, so clients cannot make up labels.
#[derive(Default)]
pub(crate) struct OperationCounts(Mutex<BTreeMap<(Option<TableId>, &'static str), u64>>);

impl OperationCounts {
    /// Counts one operation.
    pub(crate) fn count(&self, operation: &'static str, table: Option<TableId>) {
        *self.0.lock().entry((table, operation)).or_default() += 1;
    }

    /// Forgets the tables that no longer exist.
    pub(crate) fn retain(&self, exists: impl Fn(TableId) -> bool) {
        self.0.lock().retain(|(table, _), _| table.is_none_or(&exists));
    }

    /// Writes the counts. `label` names a table; `None`: it no longer exists.
    pub(crate) fn render(&self, out: &mut String, label: impl Fn(TableId) -> Option<String>) {
        let counts = self.0.lock().clone();
        let labelled = counts.into_iter().filter_map(|((table, operation), count)| {
            let table = table.map_or(Some(String::new()), &label)?;
            Some((format!("{{operation=\"{operation}\",table=\"{table}\"}}"), count))
        });
        let help = "Operations that clients asked this node for, by the first table that they name.";
        counter(out, "operations_total", help, &labelled.collect::<Vec<_>>());
    }
}
