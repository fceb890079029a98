//! A bookkeeper of a bank: counts its receipts in a ledger, each exactly once. It is a member of a consumer, and the
//! transactions that count records also acknowledge them. It disappears again and again, also in the middle of that.

use std::time::Duration;

use watertable_client::{
    Client, Consumed, ConsumedBatch, ConsumerStart, Error, EventName, Expression, OpenConsumer, Scan,
};
use watertable_core::model::{AttributeValue, Item, TableName};

use crate::{actors::stage::Shared, entropy::Random, history::name};

/// The pause before it takes part again.
const AGAIN: Duration = Duration::from_millis(100);
/// How long it waits for records before it looks around.
const IDLE: Duration = Duration::from_millis(500);

pub struct Bookkeeper {
    pub shared: Shared,
    pub client: Client,
    pub bank: u32,
    pub table: TableName,
    pub ledger: TableName,
    pub random: Random,
}

impl Bookkeeper {
    /// Counts until the future is dropped.
    pub async fn count(mut self) {
        loop {
            if let Err(error) = self.take_part().await {
                tracing::debug!(bank = self.bank, %error, "a bookkeeper is interrupted");
            }
            tokio::time::sleep(AGAIN).await;
        }
    }

    async fn take_part(&mut self) -> Result<(), Error> {
        let open = OpenConsumer {
            table_name: self.table.to_string(),
            name: "bookkeeping".to_owned(),
            start: ConsumerStart::TrimHorizon.into(),
            credit: 10,
            transactions: true,
            ..OpenConsumer::default()
        };
        let mut consumption = self.client.consume(open).await?;
        for _ in 0..self.random.between(3, 60) {
            let Ok(told) = tokio::time::timeout(IDLE, consumption.next()).await else { continue };
            let Some(Consumed::Batch(batch)) = told? else { continue };
            if batch.gap {
                self.shared.history(|history| history.uncounted.insert(self.bank));
            }
            match self.enter(&batch).await {
                // Somebody else has the shard now, or has counted these records before.
                Err(error) if !error.is_acknowledgement_refused() => return Err(error),
                Ok(()) | Err(_) => consumption.committed(&batch).await,
            }
        }
        Ok(())
    }

    /// Counts a batch.
    async fn enter(&mut self, batch: &ConsumedBatch) -> Result<(), Error> {
        if batch.records.is_empty() {
            return Ok(());
        }
        let is_receipt =
            |keys: &Item| matches!(keys.get("id"), Some(AttributeValue::S(id)) if id.starts_with("receipt"));
        let new =
            batch.records.iter().filter(|it| it.event_name == EventName::Insert && is_receipt(&it.keys));
        let more =
            Expression::new("ADD n :more").value(":more", AttributeValue::N((new.count() as u64).into()));
        let page = [(name("id"), AttributeValue::S(batch.shard_id.clone()))].into_iter().collect();
        loop {
            let entry = self.client.transaction().update(&self.ledger, &page, more.clone(), None);
            match entry.acknowledge(batch).commit().await {
                // The outcome may be unknown, but the acknowledgement is accepted only once.
                Err(error) if !matches!(error, Error::Rejected(_)) && self.random.percent(70) => {}
                ended => return ended,
            }
        }
    }
}

/// How many receipts are in the ledger; `None` if it cannot be read at the moment.
pub async fn counted(client: &Client, ledger: &TableName) -> Option<u64> {
    let page = client.scan(ledger, Scan { consistent: true, ..Scan::default() }).await.ok()?;
    let numbers = page.items.iter().filter_map(|item| match item.get("n") {
        Some(AttributeValue::N(number)) => number.to_string().parse::<u64>().ok(),
        _ => None,
    });
    Some(numbers.sum())
}
