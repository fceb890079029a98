//! The writers that keep changing the users, and what they measure: acknowledged writes, and the pauses between them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use watertable_client::{BatchWrite, Client, Kind, Table, WriteOptions};
use watertable_core::model::{Item, KeySchema, TableName};

use super::data::{self, PARTITIONS, USERS};
use super::{verdict::WriteCounts, wait_for};
use crate::cli::Error;

const WRITERS_PER_PARTITION: usize = 2;
/// Users in one `BatchWriteItem`, which takes at most 25.
const BATCH_SIZE: usize = 24;

/// All writers. A writer's users are in one partition, so a partition without a leader does not delay the others.
pub(super) struct Writers {
    client: Client,
    table: TableName,
    /// The writers, while they are not running.
    idle: Mutex<Vec<Writer>>,
    progress: Arc<Mutex<Progress>>,
}

struct Progress {
    counts: WriteCounts,
    /// By the partition's position after the split.
    partitions: Vec<PartitionProgress>,
}

#[derive(Clone, Default)]
struct PartitionProgress {
    last_acknowledged: Option<Instant>,
    /// The longest time between two acknowledged writes.
    longest_pause: Duration,
}

impl Writers {
    pub(super) fn new(client: &Client, table: &Table) -> Self {
        let partitions = vec![PartitionProgress::default(); PARTITIONS as usize];
        let progress = Arc::new(Mutex::new(Progress { counts: WriteCounts::default(), partitions }));
        let mut writers: BTreeMap<(usize, usize), Writer> = BTreeMap::new();
        for number in 1..=USERS {
            let partition = partition_of(&table.key, number);
            let writer =
                writers.entry((partition, number % WRITERS_PER_PARTITION)).or_insert_with(|| Writer {
                    client: client.clone(),
                    table: table.name.clone(),
                    partition,
                    users: Vec::new(),
                    progress: progress.clone(),
                });
            writer.users.push(User { number, version: 0, last_write_failed: false });
        }
        let idle = Mutex::new(writers.into_values().collect());
        Self { client: client.clone(), table: table.name.clone(), idle, progress }
    }

    /// Writes version 0 of every user.
    pub(super) async fn sign_up_all(&self) -> Result<(), Error> {
        let accounts = (1..=USERS).map(|user| data::account(user, 0).expect("version 0 is a sign-up"));
        let puts: Vec<BatchWrite> = accounts.map(|item| BatchWrite::Put(self.table.clone(), item)).collect();
        for batch in puts.chunks(BATCH_SIZE) {
            self.client.batch_write(batch).await?;
            self.progress.lock().counts.acknowledged += batch.len() as u64;
        }
        Ok(())
    }

    /// Writes until `until` completes, and returns its output. Each writer pauses for `interval` after a write.
    pub(super) async fn run<T>(&self, interval: Duration, until: impl Future<Output = T>) -> T {
        let writers = std::mem::take(&mut *self.idle.lock());
        assert!(!writers.is_empty(), "the writers are already running");
        let stop = Arc::new(AtomicBool::new(false));
        let mut tasks = JoinSet::new();
        for writer in writers {
            tasks.spawn(writer.run(interval, stop.clone()));
        }
        let output = until.await;
        // The tasks are not aborted: a write in flight would have a record in the stream, but would not be counted.
        stop.store(true, Ordering::Relaxed);
        let writers = tasks.join_all().await;
        *self.idle.lock() = writers;
        output
    }

    pub(super) fn counts(&self) -> WriteCounts {
        self.progress.lock().counts
    }

    /// Each partition's longest time between two acknowledged writes, since [`Self::reset_pauses`].
    pub(super) fn longest_pauses(&self) -> Vec<Duration> {
        self.progress.lock().partitions.iter().map(|partition| partition.longest_pause).collect()
    }

    pub(super) fn reset_pauses(&self) {
        for partition in &mut self.progress.lock().partitions {
            partition.longest_pause = Duration::ZERO;
        }
    }

    /// Waits until every partition has acknowledged another write.
    pub(super) async fn wait_for_all_partitions(&self) -> Result<(), Error> {
        let start = Instant::now();
        wait_for("every partition to accept a write", async || {
            let progress = self.progress.lock();
            let has_written = |partition: &PartitionProgress| partition.last_acknowledged > Some(start);
            Ok(progress.partitions.iter().all(has_written).then_some(()))
        })
        .await
    }
}

impl Progress {
    fn on_acknowledged(&mut self, partition: usize) {
        self.counts.acknowledged += 1;
        let now = Instant::now();
        let partition = &mut self.partitions[partition];
        if let Some(previous) = partition.last_acknowledged.replace(now) {
            partition.longest_pause = partition.longest_pause.max(now - previous);
        }
    }
}

/// Changes its users one after the other. No other writer changes them.
struct Writer {
    client: Client,
    table: TableName,
    partition: usize,
    users: Vec<User>,
    progress: Arc<Mutex<Progress>>,
}

impl Writer {
    /// Writes until `stop` is set. Returns the writer, so that a later run continues with the users' next versions.
    async fn run(mut self, interval: Duration, stop: Arc<AtomicBool>) -> Self {
        for index in (0..self.users.len()).cycle() {
            if stop.load(Ordering::Relaxed) {
                break;
            }
            self.change_user(index).await;
            sleep(interval).await;
        }
        self
    }

    async fn change_user(&mut self, index: usize) {
        let user = &mut self.users[index];
        let options = WriteOptions::default();
        let result = match user.next_account() {
            Some(item) => self.client.put_item(&self.table, &item, options).await,
            None => self.client.delete_item(&self.table, &data::key(user.number), options).await,
        };
        user.last_write_failed = result.is_err();
        match result {
            Ok(_) => self.progress.lock().on_acknowledged(self.partition),
            Err(error) if error.kind() == Kind::Unknown => self.progress.lock().counts.unknown += 1,
            // The write was not applied, so the stream has no record to account for.
            Err(_) => {}
        }
    }
}

struct User {
    number: usize,
    /// The version of the last write that was attempted.
    version: usize,
    last_write_failed: bool,
}

impl User {
    /// Advances to the next version. Returns the item to put, or `None` to delete the account.
    fn next_account(&mut self) -> Option<Item> {
        self.version += 1;
        let is_deletion = data::account(self.number, self.version).is_none();
        // After a failed write the item may not exist. Deleting it would then be acknowledged, but have no record.
        if is_deletion && self.last_write_failed {
            self.version += 1;
        }
        data::account(self.number, self.version)
    }
}

/// The position of the user's partition after the split, when the partitions have equal ranges of hashes.
fn partition_of(schema: &KeySchema, user: usize) -> usize {
    let hash = schema.key_of_key(&data::key(user)).expect("the key fits the table").hash();
    let range_size = u64::MAX / u64::from(PARTITIONS) + 1;
    (hash / range_size) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_account_is_not_deleted_after_a_failed_write() {
        let deletions = |last_write_failed| {
            let mut user = User { number: 1, version: 0, last_write_failed };
            (0..20).filter(|_| user.next_account().is_none()).count()
        };
        assert_eq!(deletions(false), 4);
        assert_eq!(deletions(true), 0);
    }
}
