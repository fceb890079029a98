//! The deletion of a failure table is a loss for each trigger that has records in it.

use watertable_core::{
    catalog::{Catalog, Command, Table, Trigger, TriggerCommand},
    delivery::Destination,
    model::{format, id::TriggerId},
};

use crate::{guard::Guarded, node::Error};

/// How many records are read at once to count them.
const PAGE_RECORDS: usize = 1000;

/// Records these losses. Call it before the deletion, so that no crash can hide one.
pub(super) async fn note_losses(caller: &Guarded, table: &Table) -> Result<(), Error> {
    let catalog = caller.node().catalog();
    if catalog.format < format::BACKLOGS {
        return Ok(());
    }
    for trigger in catalog.triggers.values().filter(|trigger| fails_into(&catalog, trigger, table)) {
        let (records, is_counted) = count_records(caller, trigger.id).await;
        if records == 0 && is_counted {
            continue;
        }
        // The table's id names the records, so a repeated deletion counts them once.
        let batch = table.id.0;
        let dropped = TriggerCommand::Dropped { id: trigger.id, batch, records, now_ms: caller.now_ms() };
        match caller.node().command(Command::Trigger(dropped)).await {
            // The trigger was deleted meanwhile.
            Ok(_) | Err(Error::NotFound(_)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn fails_into(catalog: &Catalog, trigger: &Trigger, table: &Table) -> bool {
    let destination = catalog.tables.get(&trigger.table).and_then(|source| trigger.destination(&source.name));
    matches!(destination, Some(Destination::Table(name)) if name == table.name)
}

/// How many failed records a trigger has, and whether that is all. It must be possible to delete a table that cannot be read.
async fn count_records(caller: &Guarded, id: TriggerId) -> (u64, bool) {
    let mut count = 0;
    let mut after = None;
    loop {
        let Ok((mut records, has_more)) = caller.feeds().failures(id, after.as_deref(), PAGE_RECORDS).await
        else {
            return (count, false);
        };
        count += records.len() as u64;
        after = records.pop().map(|last| last.failure_id);
        if !has_more || after.is_none() {
            return (count, true);
        }
    }
}
