//! Orders, and a consumer that keeps each customer's total exactly once.
//!
//! ```sh
//! cargo run --example orders 127.0.0.1:8000 place
//! cargo run --example orders 127.0.0.1:8000 count
//! ```

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, SystemTime},
};

use watertable::{
    client::{
        Client, ConsumedBatch, Expression, NewTable, OpenConsumer, Options, StreamViewType, Transaction,
        WriteOptions,
    },
    model::{AttributeName, AttributeValue, Item, KeyAttribute, KeySchema, KeyType, TableName},
};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

fn item<const N: usize>(attributes: [(&str, AttributeValue); N]) -> Result<Item> {
    attributes.into_iter().map(|(name, value)| Ok((AttributeName::parse(name)?, value))).collect()
}

async fn create(client: &Client, name: &TableName, key: &str, stream: Option<StreamViewType>) -> Result<()> {
    let key = KeySchema {
        partition: KeyAttribute { name: AttributeName::parse(key)?, kind: KeyType::S },
        sort: None,
    };
    client
        .create_table(&NewTable {
            name: name.clone(),
            key,
            indexes: vec![],
            stream,
            partitions: 0,
            retention_ms: 0,
        })
        .await?;
    client.wait_active(name, Duration::from_secs(30)).await?;
    Ok(())
}

async fn place(client: &Client, orders: &TableName, totals: &TableName) -> Result<()> {
    if !client.list_tables().await?.contains(orders) {
        create(client, totals, "customer", None).await?;
        create(client, orders, "id", Some(StreamViewType::NewImage)).await?;
    }
    let began = SystemTime::UNIX_EPOCH.elapsed()?.as_nanos();
    for placed in 0..100u64 {
        let order = item([
            ("id", AttributeValue::S(format!("{began}-{placed}"))),
            ("customer", AttributeValue::S(if placed % 3 == 0 { "ada" } else { "bo" }.to_owned())),
            ("cents", AttributeValue::N((100 + placed).into())),
        ])?;
        client.put_item(orders, &order, WriteOptions::default()).await?;
    }
    Ok(())
}

async fn count(client: &Client, orders: &TableName, totals: &TableName) -> Result<()> {
    let open = OpenConsumer {
        table_name: orders.to_string(),
        name: "totals".to_owned(),
        transactions: true,
        // A transaction has at most 100 actions, so a batch must be smaller.
        credit: 50,
        filters: vec![r#"{"eventName": ["INSERT"]}"#.to_owned()],
        ..Default::default()
    };
    let handler = |batch| async move { add_up(client, totals, batch) };
    client.process(open).workers(4).stop_on(tokio::signal::ctrl_c()).run(handler).await?;
    Ok(())
}

/// The transaction is committed together with the batch's acknowledgement.
fn add_up(client: &Client, totals: &TableName, batch: Arc<ConsumedBatch>) -> Result<Transaction> {
    let mut spent = BTreeMap::<String, i64>::new();
    for order in batch.records.iter().filter_map(|record| record.new_image.as_ref()) {
        if let (Some(AttributeValue::S(customer)), Some(AttributeValue::N(cents))) =
            (order.get("customer"), order.get("cents"))
        {
            *spent.entry(customer.clone()).or_default() += cents.to_i64().ok_or("cents are whole")?;
        }
    }
    let mut transaction = client.transaction();
    for (customer, cents) in spent {
        let add = Expression::new("ADD spent :cents").value(":cents", AttributeValue::N(cents.into()));
        transaction =
            transaction.update(totals, &item([("customer", AttributeValue::S(customer))])?, add, None);
    }
    Ok(transaction)
}

#[tokio::main]
async fn main() -> Result<()> {
    let [_, address, command] = &Vec::from_iter(std::env::args())[..] else {
        return Err("give an address, and place or count".into());
    };
    let client = Client::connect(vec![address.clone()], Options::default())?;
    let orders = TableName::parse("orders")?;
    let totals = TableName::parse("totals")?;
    if command == "place" {
        place(&client, &orders, &totals).await
    } else {
        count(&client, &orders, &totals).await
    }
}
