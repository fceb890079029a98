//! What commands on tables and on the cluster say of failed records.

use watertable_client::{Client, Error, Scan, Trigger};
use watertable_core::{catalog::FAILURE_TABLE_SUFFIX, model::TableName};

/// Whether a trigger's discarded records go to this table.
fn fails_into(trigger: &Trigger, table: &TableName) -> bool {
    let destination = trigger.settings.as_ref().map_or("", |settings| settings.on_failure());
    destination.strip_prefix("table:") == Some(table.as_str())
}

/// A line for each trigger that loses failed records if this table is deleted.
pub(super) async fn losses_by_deletion(client: &Client, table: &TableName) -> String {
    // A key may be allowed to delete a table, and not to list triggers. The node records the loss in any case.
    let triggers = client.list_triggers(None).await.unwrap_or_default();
    let losers =
        triggers.iter().filter(|trigger| fails_into(trigger, table) && trigger.has_failures != Some(false));
    let line = |trigger: &Trigger| {
        let name = if trigger.name.is_empty() { &trigger.trigger_id } else { &trigger.name };
        format!(
            "Trigger {name} loses its failed records, which `watertable trigger failures {name}` lists.\n"
        )
    };
    losers.map(line).collect()
}

/// The implied failure tables that have records, and that none of these triggers uses.
pub(super) async fn abandoned(client: &Client, triggers: &[Trigger]) -> Result<Vec<TableName>, Error> {
    let mut abandoned = Vec::new();
    for table in client.list_tables().await? {
        let is_used = triggers.iter().any(|trigger| fails_into(trigger, &table));
        if is_used || !table.as_str().ends_with(FAILURE_TABLE_SUFFIX) {
            continue;
        }
        match client.scan(&table, Scan { limit: Some(1), ..Scan::default() }).await {
            Ok(page) if page.items.is_empty() => {}
            Ok(_) => abandoned.push(table),
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(abandoned)
}
