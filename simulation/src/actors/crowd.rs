//! Clients that put new items into all tables, and read them at the end. They keep no history, so they suit a large cluster.

use std::{sync::Arc, time::Duration};

use anyhow::ensure;
use futures::{StreamExt, TryStreamExt, future::join_all, stream};
use parking_lot::Mutex;
use watertable_client::Client;

use crate::{
    actors::stage::{Shared, Stage, table_name},
    entropy::Random,
    history::Key,
    world::machine::elapsed,
};

const WRITERS: u64 = 8;
const PAUSE: Duration = Duration::from_millis(50);
const READS_AT_ONCE: usize = 64;

/// What the writers have seen.
#[derive(Default)]
pub struct Writes {
    pub acknowledged: Vec<Key>,
    pub failed: u64,
    pub slowest: Duration,
}

/// Writes for as long as actors act.
pub async fn write(shared: &Shared, writes: &Arc<Mutex<Writes>>) {
    let client = shared.client(0);
    let writers =
        (0..WRITERS).map(|number| write_alone(shared, &client, Random::new(number, "crowd"), writes));
    join_all(writers).await;
}

async fn write_alone(shared: &Shared, client: &Client, mut random: Random, writes: &Mutex<Writes>) {
    while shared.stage() == Stage::Acting {
        let table = random.below(shared.plan().tables.len() as u64) as usize;
        let key = Key { table, id: shared.number(), at: 0 };
        let began = elapsed();
        let written = client.put_item(&table_name(table), &key.item(false), Default::default()).await;
        writes.lock().note(key, written.is_ok(), elapsed() - began);
        tokio::time::sleep(PAUSE).await;
    }
}

impl Writes {
    fn note(&mut self, key: Key, is_acknowledged: bool, time: Duration) {
        self.acknowledged.extend(is_acknowledged.then_some(key));
        self.failed += u64::from(!is_acknowledged);
        self.slowest = self.slowest.max(time);
    }
}

/// Errors: one of these items cannot be read.
pub async fn find_all(shared: &Shared, keys: Vec<Key>) -> anyhow::Result<()> {
    let client = &shared.client(1);
    let find = |key: Key| async move {
        let found = client.get_item(&table_name(key.table), &key.item(false), true).await?;
        ensure!(found.is_some(), "the acknowledged item {key:?} is missing");
        Ok(())
    };
    stream::iter(keys).map(find).buffer_unordered(READS_AT_ONCE).try_collect().await
}
