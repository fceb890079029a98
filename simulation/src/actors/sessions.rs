//! Writes items that expire, like the sessions of a web site, and renews some just before their time.

use std::{collections::BTreeMap, time::Duration};

use watertable_client::{Client, Kind, NewTable, WriteOptions};
use watertable_core::model::{AttributeValue, Item, KeyAttribute, KeySchema, KeyType, Number, TableName};

use super::Cast;
use crate::{
    actors::stage::now,
    history::{EPOCH_MS, Look, Micros, name},
};

const SECOND: Micros = 1_000_000;
/// Longer than any run.
const LONG_SECS: u64 = 10_000_000;
/// How long expired items may stay once all faults are over: the leader of their partition looks every second, but may
/// first have to find out when the items of a table expire that only now got this setting.
const LATE: Duration = Duration::from_secs(20);
/// The pause before something is tried again.
const AGAIN: Duration = Duration::from_millis(50);

struct Sessions {
    cast: Cast,
    client: Client,
    table: TableName,
    /// When each item expires that only this client writes, by its number. Items with an unclear write are left out.
    known: BTreeMap<u64, Micros>,
}

/// Keeps sessions in a table of its own.
pub async fn keep(cast: Cast, partitions: u32, pace_ms: u64) {
    const OPERATIONS: u64 = 300;
    let table = TableName::parse(&format!("sessions-{}", cast.number)).expect("a good name");
    let client = cast.shared.client(cast.seed);
    let mut sessions = Sessions { cast, client, table, known: BTreeMap::new() };
    sessions.create(partitions).await;
    // The first items are there before they can expire.
    let enabled = sessions.cast.random.below(30);
    let mut is_enabled = false;
    for number in 0..OPERATIONS {
        if !sessions.cast.goes_on() {
            break;
        }
        if number == enabled || (number > enabled && sessions.cast.random.percent(2)) {
            sessions.enable().await;
            is_enabled = true;
        }
        let writes = !sessions.cast.shared.is_lull();
        match sessions.cast.random.below(4) {
            0 | 1 if writes => sessions.write(number).await,
            2 if writes => sessions.renew().await,
            _ => sessions.look_at_any().await,
        }
        sessions.cast.pause(pace_ms).await;
    }
    // Enabling it anew would find the items that a node has lost sight of.
    if !is_enabled {
        sessions.enable().await;
    }
    sessions.look_at_the_end().await;
}

impl Sessions {
    /// Creates the table, however long that takes.
    async fn create(&self, partitions: u32) {
        let id = KeyAttribute { name: name("id"), kind: KeyType::N };
        let table = NewTable {
            name: self.table.clone(),
            key: KeySchema { partition: id, sort: None },
            indexes: Vec::new(),
            stream: None,
            partitions,
            retention_ms: 0,
        };
        while let Err(error) = self.client.create_table(&table).await {
            if error.kind() == Kind::Rejected {
                return; // an earlier attempt has created it
            }
            tokio::time::sleep(AGAIN).await;
        }
    }

    /// Makes items expire, anew if they do already, and retries until that is done.
    async fn enable(&self) {
        for attribute in [None, Some(name("until"))] {
            loop {
                let changed = self.client.update_time_to_live(&self.table, attribute.as_ref()).await;
                match changed.map(|table| table.time_to_live) {
                    Ok(now) if now == attribute => break,
                    Err(error) if error.kind() == Kind::Invalid => break, // it was so already
                    Ok(_) | Err(_) => tokio::time::sleep(AGAIN).await,
                }
            }
        }
    }

    fn key(number: u64) -> Item {
        let number = Number::parse(&number.to_string()).expect("integers are numbers");
        [(name("id"), AttributeValue::N(number))].into_iter().collect()
    }

    /// Puts an item that expires soon, or not during the run.
    async fn write(&mut self, number: u64) {
        let secs = if self.cast.random.percent(70) { self.cast.random.below(5) } else { LONG_SECS };
        let until = EPOCH_MS / 1_000 + now() / SECOND + secs;
        let mut item = Self::key(number);
        let value = Number::parse(&until.to_string()).expect("integers are numbers");
        item.insert(name("until"), AttributeValue::N(value));
        match self.client.put_item(&self.table, &item, WriteOptions::default()).await {
            Ok(_) => {
                self.known.insert(number, (until * 1_000 - EPOCH_MS) * 1_000);
            }
            Err(error) if error.kind() == Kind::Unavailable => {}
            Err(_) => {
                self.known.remove(&number); // it may have either time
            }
        }
    }

    /// Writes the item again that expires next.
    async fn renew(&mut self) {
        let next = self.known.iter().filter(|(_, expires)| **expires > now());
        if let Some((number, _)) = next.min_by_key(|(_, expires)| **expires) {
            self.write(*number).await;
        }
    }

    async fn look_at_any(&mut self) {
        let place = self.cast.random.below(self.known.len().max(1) as u64) as usize;
        if let Some(number) = self.known.keys().nth(place).copied() {
            self.look(number, false).await;
        }
    }

    /// Reads an item and notes whether it is there. `None`: it could not be read.
    async fn look(&self, number: u64, is_last: bool) -> Option<bool> {
        let (asked, expires) = (now(), self.known[&number]);
        let found = self.client.get_item(&self.table, &Self::key(number), true).await.ok()?.is_some();
        let look = Look { number, expires, asked, answered: now(), found, is_last };
        tracing::debug!(?look, "a session");
        self.cast.shared.history(|history| history.looks.push(look));
        Some(found)
    }

    /// Waits until the items are gone that have expired by now, but not long, and looks at all a last time.
    async fn look_at_the_end(&self) {
        let ended = now();
        let time_limit = self.cast.shared.plan().scaled(LATE);
        let due = self.known.iter().filter(|(_, expires)| **expires < ended).map(|(number, _)| *number);
        for number in due {
            let is_late = || Duration::from_micros(now() - ended) > time_limit;
            while self.look(number, false).await != Some(false) && !is_late() {
                tokio::time::sleep(AGAIN).await;
            }
        }
        for (number, expires) in &self.known {
            while self.look(*number, *expires < ended).await.is_none() {
                tokio::time::sleep(AGAIN).await;
            }
        }
    }
}
