//! Two tables of its own that are backed up and restored, while clerks move money between their accounts by transactions, and
//! write and delete notes.

mod clerk;
mod curator;
mod restorer;

use std::time::Duration;

use watertable_client::{
    Backup, BackupStatus, Client, Error, Kind, NewTable, Record, RecoveryWindow, StreamStatus, StreamViewType,
};
use watertable_core::model::{AttributeValue, Item, KeyAttribute, KeySchema, KeyType, TableName};

pub use self::curator::curate;
use self::{clerk::Clerk, restorer::Restorer};
use super::{Cast, indexer, judge::read_all};
use crate::{
    actors::stage::{Shared, Stage, now},
    entropy::Random,
    history::{Micros, Timed, name},
    plan::{Archivist, Attribute, Held, IndexPlan, TablePlan, View},
};

const CLERKS: u64 = 2;
/// The pause before something is tried again.
const AGAIN: Duration = Duration::from_millis(100);
/// How long anything may take once all faults are over.
const LATE: Duration = Duration::from_secs(60);
/// The longest pause between two backups or restores, ms.
const PACE_MS: u64 = 1_500;
/// How many backups are restored at the end.
const BACKUPS_MAX: usize = 3;

fn source(table: usize) -> TableName {
    TableName::parse(&format!("archived-{table}")).expect("a good name")
}

/// The id of an item, with its `n` and its `w` if it has them.
fn read(item: &Item) -> (String, Option<(i64, u64)>) {
    let Some(AttributeValue::S(id)) = item.get("id") else { panic!("nobody wrote {item:?}") };
    let number = |attribute| match item.get(attribute)? {
        AttributeValue::N(number) => number.to_string().parse::<i64>().ok(),
        _ => None,
    };
    (id.clone(), number("n").zip(number("w").map(i64::cast_unsigned)))
}

fn is_passing(error: &Error) -> bool {
    matches!(error.kind(), Kind::Unavailable | Kind::Unknown)
}

/// Repeats `attempt` until it has a result. It is a failure if that takes long after the faults.
async fn until<T>(shared: &Shared, what: &str, mut attempt: impl AsyncFnMut() -> Option<T>) -> Option<T> {
    let mut since = now();
    while Duration::from_micros(now() - since) < shared.plan().scaled(LATE) {
        if let Some(result) = attempt().await {
            return Some(result);
        }
        since = if shared.stage() == Stage::Acting { now() } else { since };
        tokio::time::sleep(AGAIN).await;
    }
    shared.history(|history| history.archived.failures.push(format!("it took too long to {what}")));
    None
}

struct Keeper {
    cast: Cast,
    client: Client,
    habits: Archivist,
    restorer: Restorer,
    /// Their ARNs, each with its table and the time of its request.
    backups: Vec<(String, usize, Micros)>,
    is_deleted: bool,
}

/// Runs an archivist.
pub async fn keep(mut cast: Cast, habits: Archivist) {
    let (shared, client) = (cast.shared.clone(), cast.shared.client(cast.seed));
    shared.history(|history| history.archived.has_recovery = habits.period_ms.is_some());
    let mut streams = Vec::new();
    for table in 0..2 {
        streams.extend(
            until(&shared, "create a table", async || create(&shared, &client, table, habits).await).await,
        );
    }
    let clerks =
        (0..CLERKS).map(|_| Clerk::new(shared.clone(), Random::new(cast.random.next(), "clerk"), habits));
    let clerks = futures::future::join_all(clerks.map(Clerk::work));
    let restorer = Restorer::new(shared.clone(), client.clone());
    let mut keeper = Keeper { cast, client, habits, restorer, backups: Vec::new(), is_deleted: false };
    tokio::join!(clerks, keeper.work());
    keeper.close(&streams).await;
}

/// Creates a table. Returns the ARN of its stream.
async fn create(shared: &Shared, client: &Client, table: usize, habits: Archivist) -> Option<String> {
    let key = KeySchema { partition: KeyAttribute { name: name("id"), kind: KeyType::S }, sort: None };
    let (name, partitions, stream) = (source(table), habits.partitions, Some(StreamViewType::NewImage));
    let new = NewTable { name, key, indexes: Vec::new(), stream, partitions, retention_ms: 0 };
    if habits.has_index && table == 0 {
        let (view, indexes) =
            (Some(View::NewImage), vec![IndexPlan { is_local: false, by: Attribute::N, held: Held::W }]);
        let plan = TablePlan { view, sorted: false, partitions, ids: 0, places: 1, retention_ms: 0, indexes };
        let _ = indexer::create_table(shared, &new, &plan).await; // it is looked for next
    } else {
        let _ = client.create_table(&new).await;
    }
    client.describe_table(&new.name).await.ok()?.latest_stream_arn
}

impl Keeper {
    async fn work(&mut self) {
        let began = now();
        self.cast.pause(PACE_MS).await;
        for table in 0..2 {
            let period = self.habits.period_ms.map(Duration::from_millis);
            let set = async || self.client.set_recovery(&source(table), period).await.ok();
            until(&self.cast.shared, "turn on point-in-time recovery", set).await;
        }
        while self.cast.goes_on() {
            if !self.is_deleted && self.habits.deletes_ms.is_some_and(|ms| now() - began > ms * 1_000) {
                self.back_up(1).await;
                let delete = async || {
                    self.client
                        .delete_table(&source(1))
                        .await
                        .err()
                        .is_none_or(|it| it.is_not_found())
                        .then_some(())
                };
                self.is_deleted = until(&self.cast.shared, "delete a table", delete).await.is_some();
            } else if self.habits.period_ms.is_none() || self.cast.random.percent(30) {
                let table = self.cast.random.below(2) as usize;
                self.back_up(table).await;
            } else if let Some((first_ms, last_ms)) = self.common_window().await {
                let any_ms = self.cast.random.between(first_ms, last_ms);
                let time_ms = *self.cast.random.pick(&[first_ms, last_ms, last_ms, any_ms]);
                self.restorer.moment(time_ms, self.is_deleted).await;
            }
            self.cast.pause(PACE_MS).await;
        }
    }

    /// Requests a backup, and deletes another if there are many.
    async fn back_up(&mut self, table: usize) {
        let requested = now();
        if let Ok(backup) = self.client.create_backup(&source(table), "backup").await {
            self.backups.push((backup.backup_arn, table, requested));
        }
        if self.backups.len() > BACKUPS_MAX {
            let (arn, ..) = self.backups.remove(self.cast.random.below(BACKUPS_MAX as u64) as usize);
            let _ = self.client.delete_backup(&arn).await; // or it stays
        }
    }

    /// The times that the archive is said to have of both tables.
    async fn common_window(&self) -> Option<(u64, u64)> {
        let windows = self.client.recovery_windows(None).await.ok()?;
        let newest =
            |table| windows.iter().find(|it: &&RecoveryWindow| it.table_name == source(table).as_str());
        let [one, other] = [newest(0).filter(|it| it.ready)?, newest(1).filter(|it| it.ready)?];
        Some((one.earliest_ms.max(other.earliest_ms), one.latest_ms.min(other.latest_ms)))
            .filter(|(first, last)| first <= last)
    }

    /// Once all faults are over: restores the backups, and moments at which transactions were under way.
    async fn close(&mut self, streams: &[String]) {
        let shared = self.cast.shared.clone();
        // It stays open while the table has locks.
        if let Some(arn) = streams.get(1).filter(|_| self.is_deleted) {
            until(&shared, "close the stream of a deleted table", async || {
                let stream = self.client.describe_stream(arn).await.ok()?;
                (stream.status == StreamStatus::Disabled).then_some(())
            })
            .await;
        }
        for (arn, table, requested) in self.backups.clone() {
            let is_done = |it: &Backup| it.status() != BackupStatus::Creating;
            let done = until(&shared, "complete a backup", async || {
                self.client.describe_backup(&arn).await.ok().filter(is_done)
            });
            match done.await.map(|backup| backup.failure) {
                Some(None) => self.restorer.backup(&arn, (table, requested), self.is_deleted).await,
                Some(Some(why)) => self.restorer.note_failure(format!("the backup {arn} has failed: {why}")),
                None => {}
            }
        }
        self.read_streams(streams).await;
        let spans = shared.history(|history| history.archived.spans_ms());
        for _ in 0..2 {
            let Some((first_ms, last_ms)) = self.common_window().await else { break };
            let edges = spans
                .values()
                .filter(|(first, last)| first < last)
                .flat_map(|(first, last)| [first - 1, *first, last - 1]);
            let edges: Vec<u64> =
                edges.filter(|ms| (first_ms..=last_ms).contains(ms)).chain([first_ms]).collect();
            self.restorer.moment(*self.cast.random.pick(&edges), self.is_deleted).await;
        }
        if self.habits.period_ms.is_some() {
            self.restorer.latest().await;
        }
        // Nodes may have gone on with a write that its clerk had given up.
        self.read_streams(streams).await;
    }

    async fn read_streams(&self, streams: &[String]) {
        let (shared, mut records) = (&self.cast.shared, Vec::new());
        for table in (0..2).filter(|table| *table == 0 || !self.is_deleted) {
            until(shared, "unlock the accounts", async || {
                clerk::are_unlocked(shared, table).await.then_some(())
            })
            .await;
        }
        for (table, arn) in streams.iter().enumerate() {
            let shards =
                until(shared, "read a stream", async || read_all(None, &self.client, arn, false).await.ok())
                    .await;
            for Record { keys, new_image, created_ms, .. } in
                shards.into_iter().flatten().flat_map(|it| it.records)
            {
                let (id, new) = read(&new_image.unwrap_or(keys));
                records.push(Timed { table, id, new, created_ms });
            }
        }
        shared.history(|history| history.archived.records = records);
    }
}
