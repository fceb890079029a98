//! Finds out whether a new time to live would delete items at once, as it does if its attribute holds a time of creation.

use watertable_client::{Client, Expression, Scan, Select};
use watertable_core::{
    model::{AttributeName, AttributeValue, Number, TableName},
    partition::EXPIRY_PAST_SECS_MAX,
};

use super::{Error, time};

/// The size of the sample, in pages of 1 MiB. A scan goes by the hashes of the keys, so its first pages are a fair sample.
const PAGES_MAX: usize = 32;

/// What turning on a time to live would delete at once; `None`: no item of the sample.
pub(super) async fn loss(
    client: &Client,
    table: &TableName,
    attribute: &AttributeName,
) -> Result<Option<String>, Error> {
    let what = match count_expired(client, table, attribute).await {
        Ok((0, _)) => return Ok(None),
        Ok((expired, read)) => format!("Of {read} items that were read, {expired} would be deleted at once"),
        Err(error) if error.reason() == "AccessDeniedException" => {
            "This key may not scan the table. Any item may be deleted at once".to_owned()
        }
        Err(error) => return Err(error.into()),
    };
    Ok(Some(format!(
        "With this time to live, an item of table {table} is deleted when the time in its attribute {attribute} has passed.\n\
         {what}. This cannot be undone."
    )))
}

/// How many items of a sample have expired, and how many it has.
async fn count_expired(
    client: &Client,
    table: &TableName,
    attribute: &AttributeName,
) -> Result<(u64, u64), watertable_client::Error> {
    let now_secs = time::now_ms() / 1000;
    let number = |secs: u64| AttributeValue::N(Number::from(secs));
    let filter = Expression::new("#expiry BETWEEN :oldest AND :now")
        .name("#expiry", attribute)
        .value(":oldest", number(now_secs.saturating_sub(EXPIRY_PAST_SECS_MAX)))
        .value(":now", number(now_secs));
    let mut scan = Scan { filter: Some(filter), select: Select::Count, consistent: true, ..Scan::default() };
    let (mut expired, mut read) = (0, 0);
    for _ in 0..PAGES_MAX {
        let page = client.scan(table, scan.clone()).await?;
        expired += u64::from(page.count);
        read += u64::from(page.scanned);
        scan.start = page.next;
        if scan.start.is_none() {
            break;
        }
    }
    Ok((expired, read))
}
