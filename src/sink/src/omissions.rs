//! Refuses an `--omit` that leaves nothing out, because the data that it was meant to withhold would be sent.

use watertable_client::{Client, Expression, Scan, Select};
use watertable_core::model::AttributeName;

use crate::{Error, definition::Table};

/// Errors: `Invalid` if no item has an omitted attribute. `saved`: the table as the sink has sent it so far.
pub(crate) async fn check(client: &Client, table: &Table, saved: Option<&Table>) -> Result<(), Error> {
    for name in &table.selection.omitted {
        // Such a name is far more likely a list or a path.
        let is_odd = name.as_str().contains([',', '.']);
        // A running sink must not stop because the last item with the attribute is gone.
        let is_accepted = saved.is_some_and(|saved| saved.selection.omitted.contains(name));
        if is_accepted && !is_odd {
            continue;
        }
        match search(client, table, name).await? {
            Search::Found => {}
            Search::NoItems if !is_odd => {}
            Search::NoItems | Search::Absent => return Err(refusal(table, name, is_odd)),
        }
    }
    Ok(())
}

enum Search {
    Found,
    Absent,
    NoItems,
}

/// Reads the table until an item has the attribute.
async fn search(client: &Client, table: &Table, name: &AttributeName) -> Result<Search, Error> {
    let filter = Expression::new("attribute_exists(#omitted)").name("#omitted", name);
    let mut scan = Scan { filter: Some(filter), select: Select::Count, ..Scan::default() };
    let mut has_items = false;
    loop {
        let page = client.scan(&table.name, scan.clone()).await?;
        if page.count > 0 {
            return Ok(Search::Found);
        }
        has_items |= page.scanned > 0;
        scan.start = page.next;
        if scan.start.is_none() {
            return Ok(if has_items { Search::Absent } else { Search::NoItems });
        }
    }
}

fn refusal(table: &Table, name: &AttributeName, is_odd: bool) -> Error {
    let advice = if is_odd {
        "Repeat --omit for each attribute. It takes only top-level attributes, and their table's name before a dot"
    } else {
        "Check its spelling and its letter case"
    };
    Error::Invalid(format!(
        "--omit would leave nothing out: no item of table {} has the attribute {name}. {advice}. If only later items will have it, \
         give --omit-absent",
        table.name
    ))
}
