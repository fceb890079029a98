//! A bookkeeper of a bank: counts its receipts in a ledger, each exactly once. It is a member of a consumer, and the
//! transactions that count records also acknowledge them. It disappears again and again, also in the middle of that.
//!
//! In half of its sessions it calls `consume`. In the others it calls `process`, with a handler that fails at random.

use std::{sync::Arc, time::Duration};

use watertable_client::{
    Client, Consumed, ConsumedBatch, ConsumerStart, Error, EventName, Expression, OpenConsumer, ProcessError,
    Scan, Transaction,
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

    async fn take_part(&mut self) -> Result<(), ProcessError> {
        let open = OpenConsumer {
            table_name: self.table.to_string(),
            name: "bookkeeping".to_owned(),
            start: ConsumerStart::TrimHorizon.into(),
            credit: 10,
            transactions: true,
            ..OpenConsumer::default()
        };
        if self.random.percent(50) { self.process(open).await } else { Ok(self.consume(open).await?) }
    }

    async fn process(&mut self, open: OpenConsumer) -> Result<(), ProcessError> {
        let workers = self.random.between(1, 3) as usize;
        let session = Duration::from_millis(self.random.between(500, 8_000));
        let mut random = Random::new(self.random.next(), "handler");
        let this = &*self;
        let handler = |batch: Arc<ConsumedBatch>| {
            let luck = random.below(100);
            async move {
                if batch.gap {
                    this.shared.history(|history| history.uncounted.insert(this.bank));
                }
                match luck {
                    0..10 => Err("the handler fails".into()),
                    // To the loop, this is what a commit with an unknown outcome looks like.
                    10..15 => {
                        this.entry(&batch).acknowledge(&batch).commit().await?;
                        Err("the handler fails after its commit".into())
                    }
                    _ => Ok((receipts_in(&batch) > 0).then(|| this.entry(&batch))),
                }
            }
        };
        let running = this.client.process(open).workers(workers).skip_gaps().run(handler);
        tokio::time::timeout(session, running).await.unwrap_or(Ok(()))
    }

    async fn consume(&mut self, open: OpenConsumer) -> Result<(), Error> {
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
        loop {
            match self.entry(batch).acknowledge(batch).commit().await {
                // The outcome may be unknown, but the acknowledgement is accepted only once.
                Err(error) if !matches!(error, Error::Rejected(_)) && self.random.percent(70) => {}
                ended => return ended,
            }
        }
    }

    /// The transaction that adds a batch's receipts to the ledger.
    fn entry(&self, batch: &ConsumedBatch) -> Transaction {
        let more =
            Expression::new("ADD n :more").value(":more", AttributeValue::N(receipts_in(batch).into()));
        let page = [(name("id"), AttributeValue::S(batch.shard_id.clone()))].into_iter().collect();
        self.client.transaction().update(&self.ledger, &page, more, None)
    }
}

fn receipts_in(batch: &ConsumedBatch) -> u64 {
    let is_receipt =
        |keys: &Item| matches!(keys.get("id"), Some(AttributeValue::S(id)) if id.starts_with("receipt"));
    let inserted = batch.records.iter().filter(|record| record.event_name == EventName::Insert);
    inserted.filter(|record| is_receipt(&record.keys)).count() as u64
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
