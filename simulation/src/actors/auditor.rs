//! Auditors read a bank's stream with resolved times: a subscriber, an exclusive member that begins with a copy again and
//! again, and two members that share a consumer.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::{Instant, sleep};
use watertable_client::{
    Client, Consumed, ConsumerStart, Delivery, Error, Kind, OpenConsumer, Record, Start,
};
use watertable_core::model::{AttributeValue, Item, TableName};

use crate::{actors::stage::Shared, entropy::Random, history::Audited};

const INTERVAL: Duration = Duration::from_millis(150);
/// The pause before something is tried again.
const AGAIN: Duration = Duration::from_millis(100);
const SUBSCRIBER: &str = "the subscriber";
const EXCLUSIVE: &str = "the exclusive consumer";
const SHARED: &str = "the shared consumer";

pub struct Auditors {
    shared: Shared,
    table: TableName,
    /// The readers that have not got a time since that was last asked.
    silent: RefCell<BTreeSet<&'static str>>,
}

fn entry(item: &Item) -> (String, i64) {
    let (Some(AttributeValue::S(id)), Some(AttributeValue::N(amount))) = (item.get("id"), item.get("n"))
    else {
        panic!("a bank's items have an id and an amount: {item:?}");
    };
    (id.clone(), amount.to_string().parse().expect("amounts are whole"))
}

fn changed(record: &Record) -> Audited {
    let (id, amount) = entry(record.new_image.as_ref().expect("a bank deletes nothing"));
    let transaction = record.transaction.clone().map(|(id, _)| id);
    Audited::Changed {
        event_id: record.event_id.clone(),
        id,
        amount,
        committed_ms: record.committed_ms,
        transaction,
    }
}

impl Auditors {
    pub fn new(shared: Shared, table: TableName) -> Self {
        Self { shared, table, silent: RefCell::default() }
    }

    /// Reads until the future is dropped.
    pub async fn read(&self, seed: u64) {
        let common = self.begin();
        let readers = (1..).zip([SUBSCRIBER, EXCLUSIVE, SHARED, SHARED]).map(async |(number, reader)| {
            let client = self.shared.client(seed.wrapping_add(number));
            let mut random = Random::new(seed.wrapping_add(number), "auditor");
            loop {
                let ended = match reader {
                    SUBSCRIBER => self.subscribe(&client).await,
                    EXCLUSIVE => self.consume(&client, reader, self.begin(), &mut random).await,
                    _ => self.consume(&client, reader, common, &mut random).await,
                };
                tracing::debug!(reader, ?ended, "an auditor begins again");
                sleep(AGAIN).await;
            }
        });
        futures::future::join_all(readers).await;
    }

    /// Waits until each reader has got another time.
    pub async fn finish(&self, time_limit: Duration) {
        self.silent.replace([SUBSCRIBER, EXCLUSIVE, SHARED].into());
        let began = Instant::now();
        while !self.silent.borrow().is_empty() && began.elapsed() < time_limit {
            sleep(AGAIN).await;
        }
        self.shared.history(|history| history.unresolved.extend(self.silent.take()));
    }

    fn begin(&self) -> usize {
        self.shared.history(|history| {
            history.audits.push(Vec::new());
            history.audits.len() - 1
        })
    }

    fn note(&self, reader: &str, audit: usize, events: impl IntoIterator<Item = Audited>) {
        for event in events {
            if matches!(event, Audited::Resolved(_)) {
                self.silent.borrow_mut().remove(reader);
            }
            self.shared.history(|history| history.audits[audit].push(event));
        }
    }

    async fn subscribe(&self, client: &Client) -> Result<(), Error> {
        let arn = client.describe_table(&self.table).await?.latest_stream_arn.expect("a bank has a stream");
        let mut subscription =
            client.subscribe_resolved(&arn, Start::TrimHorizon, BTreeMap::new(), INTERVAL).await?;
        let audit = self.begin();
        loop {
            match subscription.next_delivery().await {
                Ok(Some(Delivery::Records(_, records))) => {
                    self.note(SUBSCRIBER, audit, records.iter().map(changed))
                }
                Ok(Some(Delivery::Idle(shard))) if shard.is_empty() => {
                    self.note(SUBSCRIBER, audit, subscription.resolved_ms().map(Audited::Resolved));
                }
                Ok(Some(_)) => {}
                Err(error) if error.kind() == Kind::Unavailable => sleep(AGAIN).await,
                ended => return ended.map(drop),
            }
        }
    }

    /// Leaves after some resolved times.
    async fn consume(
        &self,
        client: &Client,
        reader: &str,
        audit: usize,
        random: &mut Random,
    ) -> Result<(), Error> {
        let exclusive = reader == EXCLUSIVE;
        let open = OpenConsumer {
            table_name: self.table.to_string(),
            name: reader.to_owned(),
            start: if exclusive { ConsumerStart::Snapshot } else { ConsumerStart::TrimHorizon }.into(),
            credit: *random.pick(&[1, 3, 100]),
            resolved_interval_millis: INTERVAL.as_millis() as u32,
            exclusive,
            ..OpenConsumer::default()
        };
        let mut consumption = client.consume(open).await?;
        let mut times_left = random.between(1, 8);
        while times_left > 0
            && let Some(consumed) = consumption.next().await?
        {
            let Consumed::Batch(batch) = consumed else { continue };
            self.note(reader, audit, batch.gap.then_some(Audited::Gap));
            self.note(
                reader,
                audit,
                batch.copied.iter().map(entry).map(|(id, amount)| Audited::Copied(id, amount)),
            );
            self.note(
                reader,
                audit,
                batch.records.iter().map(changed).chain(batch.resolved_ms.map(Audited::Resolved)),
            );
            times_left -= u64::from(batch.resolved_ms.is_some());
            if batch.records.len() == 1 {
                sleep(Duration::from_millis(random.below(60))).await; // so that it is behind the cuts
            }
            consumption.acknowledge(&batch).await;
        }
        Ok(())
    }
}
