//! What a job uses while it runs, and which failures end it.

use std::{collections::BTreeSet, time::Duration};

use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use watertable_archive::{Items, Snapshot};
use watertable_core::{
    catalog::archive::{ArchiveCommand, Failure, Job, JobProgress, RecordId},
    model::id::HistoryId,
};
use watertable_objects::{self as objects, Bucket, Store};
use xxhash_rust::xxh3::xxh3_64;

use super::RETRY_DELAY;
use crate::node::{Error, Node};

/// How often an object is asked for before it counts as missing or damaged: a store that has just started may not find it.
const ATTEMPTS_MAX: u32 = 6;
/// For how many intervals of the archive a bucket that is down is waited for, and any store that has begun to refuse a job. An
/// archive that is down is waited for without an end.
const BUCKET_INTERVALS_MAX: u32 = 120;

/// The failed attempts of one request.
struct Attempts<'a> {
    /// Absent: it is for the archive.
    bucket: Option<&'a str>,
    /// Whether that store has served this job before. A new key takes some time to be known, and a policy may be corrected.
    has_worked: bool,
    started: Instant,
    /// Those that waiting does not cure.
    lasting: u32,
}

impl<'a> Attempts<'a> {
    fn new(bucket: Option<&'a str>, has_worked: bool) -> Self {
        Self { bucket, has_worked, started: Instant::now(), lasting: 0 }
    }

    /// Whether an error is a refusal that the job waits through.
    fn awaits(&self, error: &objects::Error) -> bool {
        self.has_worked && matches!(error, objects::Error::Denied(_) | objects::Error::Refused(_))
    }

    /// Counts an attempt. Returns why the job fails, if it does.
    fn give_up(&mut self, error: &objects::Error, interval: Duration, now: Instant) -> Option<Failure> {
        let is_overdue = now > self.started + BUCKET_INTERVALS_MAX * interval;
        let (code, attempts_max) = match error {
            objects::Error::Unavailable(_) => {
                let bucket = self.bucket.filter(|_| is_overdue)?;
                return Some(Failure::internal(format!("bucket {bucket} stays unavailable: {error}")));
            }
            objects::Error::NoBucket(_) => ("S3NoSuchBucket", 2),
            objects::Error::Denied(_) => (Failure::DENIED, 2),
            objects::Error::Refused(_) => (Failure::INTERNAL, 2),
            objects::Error::Missing(_) | objects::Error::Damaged(..) | objects::Error::Key(..) => {
                (Failure::INTERNAL, ATTEMPTS_MAX)
            }
        };
        if self.awaits(error) {
            return is_overdue.then(|| Failure::new(code, error.to_string()));
        }
        self.lasting += 1;
        (self.lasting >= attempts_max).then(|| Failure::new(code, error.to_string()))
    }
}

/// What a running job uses.
pub(super) struct Run<'a> {
    pub node: &'a Node,
    pub id: RecordId,
    /// The history that it reads.
    history: Option<HistoryId>,
    progress: Mutex<JobProgress>,
    /// The stores that have served it: the names of buckets, and `None` for the archive.
    working_stores: Mutex<BTreeSet<Option<String>>>,
    /// Whether it had made progress before this run began.
    has_worked_elsewhere: bool,
}

impl<'a> Run<'a> {
    pub(super) fn new(node: &'a Node, id: RecordId, job: &Job) -> Self {
        Self {
            node,
            id,
            history: job.task.cut().map(|cut| cut.history),
            progress: Mutex::new(job.progress),
            working_stores: Mutex::default(),
            has_worked_elsewhere: job.progress != JobProgress::default(),
        }
    }

    fn attempts<'b>(&self, bucket: Option<&'b str>) -> Attempts<'b> {
        let has_served = self.working_stores.lock().contains(&bucket.map(str::to_owned));
        Attempts::new(bucket, has_served || self.has_worked_elsewhere)
    }

    pub(super) fn progress(&self) -> JobProgress {
        *self.progress.lock()
    }

    pub(super) fn advance(&self, change: impl FnOnce(&mut JobProgress)) {
        change(&mut self.progress.lock());
    }

    /// A number that is the same in every attempt of this job, and that clients cannot guess.
    pub(super) fn seed(&self) -> u64 {
        xxh3_64(&[&self.node.catalog().secret[..], self.id.to_string().as_bytes()].concat())
    }

    /// The archive. Errors: this node has none.
    pub(super) fn store(&self) -> Result<Store, Failure> {
        self.node
            .archive_store()
            .map_err(|error| Failure::internal(format!("node {}: {error}", self.node.id())))
    }

    /// A bucket that the operator has named.
    pub(super) fn bucket(&self, name: &str) -> Result<Bucket, Failure> {
        let message = || {
            format!("The specified bucket does not exist: node {} has no --bucket {name}=...", self.node.id())
        };
        self.node
            .archive()
            .settings
            .buckets
            .get(name)
            .cloned()
            .ok_or_else(|| Failure::new("S3NoSuchBucket", message()))
    }

    /// Looks at the result of a request to the archive, or to a bucket. `None`: repeat it; this has waited.
    async fn check<T>(
        &self,
        attempts: &mut Attempts<'_>,
        result: Result<T, objects::Error>,
    ) -> Result<Option<T>, Failure> {
        let error = match result {
            Ok(value) => {
                self.working_stores.lock().insert(attempts.bucket.map(str::to_owned));
                return Ok(Some(value));
            }
            Err(error) => error,
        };
        let access = self.node.archive();
        if let Some(failure) = attempts.give_up(&error, access.settings.interval, Instant::now()) {
            if let Some(history) = self.history.filter(|_| attempts.bucket.is_none()) {
                access.suspect(history, &error);
            }
            return Err(failure);
        }
        if attempts.awaits(&error) || matches!(error, objects::Error::Unavailable(_)) {
            match attempts.bucket {
                Some(bucket) => access.note_bucket_failure(bucket, &error),
                None => access.note_failure(&error),
            }
        }
        sleep(RETRY_DELAY).await;
        Ok(None)
    }

    /// Repeats a request to the archive until it succeeds, or is hopeless.
    pub(super) async fn in_archive<T, F>(&self, request: impl Fn() -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, objects::Error>>,
    {
        self.repeat(self.attempts(None), request).await
    }

    /// The same for a request to the bucket with this name.
    pub(super) async fn in_bucket<T, F>(&self, bucket: &str, request: impl Fn() -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, objects::Error>>,
    {
        self.repeat(self.attempts(Some(bucket)), request).await
    }

    async fn repeat<T, F>(&self, mut attempts: Attempts<'_>, request: impl Fn() -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, objects::Error>>,
    {
        loop {
            if let Some(value) = self.check(&mut attempts, request().await).await? {
                return Ok(value);
            }
        }
    }

    /// [`Snapshot::next`], repeated likewise.
    pub(super) async fn next_items(&self, snapshot: &mut Snapshot<'_>) -> Result<Option<Items>, Failure> {
        let mut attempts = self.attempts(None);
        loop {
            if let Some(items) = self.check(&mut attempts, snapshot.next().await).await? {
                return Ok(items);
            }
        }
    }

    /// Repeats a step in the cluster until it succeeds.
    pub(super) async fn persistently<T, F: Future<Output = Result<T, Error>>>(
        &self,
        step: impl Fn() -> F,
    ) -> T {
        loop {
            match step().await {
                Ok(value) => return value,
                Err(error) => tracing::debug!(job = %self.id, %error, "a job waits"),
            }
            sleep(RETRY_DELAY / 5).await;
        }
    }

    /// Tells the catalog how far the job is.
    pub(super) async fn report(&self) {
        self.persistently(|| {
            self.node.archive_command(ArchiveCommand::UpdateJob { id: self.id, progress: self.progress() })
        })
        .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_refusal_ends_a_job_soon_and_only_the_archive_is_awaited_for_ever() {
        let second = Duration::from_secs(1);
        let seconds_until_failure = |bucket, error: objects::Error| {
            let mut attempts = Attempts::new(bucket, false);
            (0..10_000).find(|at| attempts.give_up(&error, second, Instant::now() + *at * second).is_some())
        };
        assert_eq!(seconds_until_failure(Some("b"), objects::Error::Refused(String::new())), Some(1));
        assert_eq!(seconds_until_failure(Some("b"), objects::Error::Unavailable(String::new())), Some(121));
        assert_eq!(seconds_until_failure(None, objects::Error::Unavailable(String::new())), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_store_that_has_worked_is_awaited_when_it_refuses() {
        let second = Duration::from_secs(1);
        for error in [objects::Error::Denied(String::new()), objects::Error::Refused(String::new())] {
            let seconds_until_failure = |has_worked| {
                let mut attempts = Attempts::new(None, has_worked);
                (0..10_000)
                    .find(|at| attempts.give_up(&error, second, Instant::now() + *at * second).is_some())
            };
            assert_eq!([false, true].map(seconds_until_failure), [Some(1), Some(121)]);
        }
    }
}
