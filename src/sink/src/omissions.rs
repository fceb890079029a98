//! Refuses an `--omit` that leaves nothing out, because the data that it was meant to withhold would be sent.

use watertable_client::{Client, Expression, Scan, Select};
use watertable_core::model::AttributeName;

use crate::{Error, definition::Table};

/// Errors: `Invalid` if no item has an omitted attribute. `saved`: the table as the sink has sent it so far. `may_be_absent`: the
/// user has said that only later items will have it.
pub(crate) async fn check(
    client: &Client,
    table: &Table,
    saved: Option<&Table>,
    may_be_absent: bool,
) -> Result<(), Error> {
    for name in &table.selection.omitted {
        // Such a name is far more likely a list or a path, so only an item that has it is evidence.
        let is_odd = name.as_str().contains([',', '.']);
        // A running sink must not stop because the last item with the attribute is gone.
        let is_accepted = may_be_absent || saved.is_some_and(|saved| saved.selection.omitted.contains(name));
        if (is_odd || !is_accepted) && !is_in_an_item(client, table, name).await? {
            return Err(refusal(table, name, is_odd));
        }
    }
    Ok(())
}

/// Reads the table until an item has the attribute.
async fn is_in_an_item(client: &Client, table: &Table, name: &AttributeName) -> Result<bool, Error> {
    let filter = Expression::new("attribute_exists(#omitted)").name("#omitted", name);
    let mut scan = Scan { filter: Some(filter), select: Select::Count, ..Scan::default() };
    loop {
        let page = client.scan(&table.name, scan.clone()).await?;
        scan.start = page.next;
        if page.count > 0 || scan.start.is_none() {
            return Ok(page.count > 0);
        }
    }
}

fn refusal(table: &Table, name: &AttributeName, is_odd: bool) -> Error {
    let advice = if is_odd {
        "Repeat --omit for each attribute. It takes only top-level attributes, and their table's name before a dot"
    } else {
        "Check its spelling. If only later items will have it, give --omit-absent"
    };
    Error::Invalid(format!(
        "--omit would leave nothing out: no item of table {} has the attribute {name}. {advice}",
        table.name
    ))
}
