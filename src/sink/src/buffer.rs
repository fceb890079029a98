//! Decides which changes are written when, and where a commit is possible. It does no IO.
//!
//! A transactional destination commits exactly the changes up to a time that all tables have resolved. Within a shard they are
//! not in the order of their times. So later ones wait here, the saved position lies before the first that waits, and a new
//! session skips those up to the saved time. If too much waits, it is written without a commit, and the next commit must be at
//! least as late as all of it.
//!
//! Other destinations commit whatever has arrived, and so does a transactional one during its first copy.

use std::collections::VecDeque;

use crate::change::Change;

/// What a consumer has sent.
#[derive(Debug)]
pub(crate) struct Batch {
    pub changes: Vec<Change>,
    /// The position after it.
    pub position: String,
    pub resolved_ms: Option<u64>,
}

impl Batch {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.position.len() + self.changes.iter().map(Change::bytes).sum::<usize>()
    }
}

/// How far a table is committed; see `Progress`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    pub position: String,
    pub resolved_ms: Option<u64>,
}

/// What the destination is to do next. Both lists have an element for each table.
#[derive(Debug)]
pub(crate) struct Step {
    pub changes: Vec<Vec<Change>>,
    /// What to commit with them and with those of earlier steps.
    pub commit: Option<Vec<Checkpoint>>,
    /// Whether that commit has all writes from before this session.
    pub is_caught_up: bool,
}

/// When a destination may commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Commits {
    Anywhere,
    /// Anywhere until all tables are copied, and then only at resolved times.
    AnywhereWhileCopying,
    AtResolvedTimes,
}

struct Queue {
    batches: VecDeque<Batch>,
    /// All changes before it were in a step.
    position: String,
    /// The time that was saved before this session.
    saved_ms: Option<u64>,
    /// The newest time of this session.
    resolved_ms: Option<u64>,
}

pub(crate) struct Buffer {
    commits: Commits,
    queues: Vec<Queue>,
    /// The earliest resolved time at which the next commit may be.
    earliest_ms: u64,
    bytes: usize,
    bytes_max: usize,
}

impl Buffer {
    pub(crate) fn new(commits: Commits, starts: Vec<Checkpoint>, bytes_max: usize) -> Self {
        let queue = |Checkpoint { position, resolved_ms }| Queue {
            batches: VecDeque::new(),
            position,
            saved_ms: resolved_ms,
            resolved_ms: None,
        };
        Self { commits, queues: starts.into_iter().map(queue).collect(), earliest_ms: 0, bytes: 0, bytes_max }
    }

    /// Whether it takes no batch before the next step.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= self.bytes_max
    }

    pub(crate) fn push(&mut self, table: usize, mut batch: Batch) {
        let queue = &mut self.queues[table];
        let is_after = |change: &Change, time_ms: Option<u64>| time_ms.is_none() || change.time_ms > time_ms;
        assert!(
            batch.changes.iter().all(|change| is_after(change, queue.resolved_ms)),
            "no change follows a resolved time that includes it"
        );
        batch.changes.retain(|change| is_after(change, queue.saved_ms));
        batch.changes.shrink_to_fit();
        // Only a table's first time is known to include what its copied items show, and what earlier sessions have written.
        if let Some(time_ms) = batch.resolved_ms
            && queue.resolved_ms.replace(time_ms).is_none()
        {
            self.earliest_ms = self.earliest_ms.max(time_ms);
        }
        self.bytes += batch.bytes();
        queue.batches.push_back(batch);
    }

    pub(crate) fn next_step(&mut self) -> Option<Step> {
        let resolved_ms = self.queues.iter().map(|queue| queue.resolved_ms).min().flatten();
        match (self.commits, resolved_ms) {
            _ if self.bytes == 0 => None,
            (Commits::Anywhere, _) => {
                let changes = self.take(u64::MAX);
                let commit = Some(self.checkpoints(|queue| queue.resolved_ms.or(queue.saved_ms)));
                Some(Step { changes, commit, is_caught_up: resolved_ms.is_some() })
            }
            (Commits::AnywhereWhileCopying, None) => {
                let changes = self.take(u64::MAX);
                Some(Step { changes, commit: Some(self.checkpoints(|_| None)), is_caught_up: false })
            }
            (_, Some(time_ms)) if time_ms >= self.earliest_ms => {
                let changes = self.take(time_ms);
                self.earliest_ms = time_ms + 1;
                Some(Step { changes, commit: Some(self.checkpoints(|_| resolved_ms)), is_caught_up: true })
            }
            _ => self.is_full().then(|| Step {
                changes: self.take(u64::MAX),
                commit: None,
                is_caught_up: false,
            }),
        }
    }

    /// Takes the copied items, and the changes up to a time.
    fn take(&mut self, time_ms: u64) -> Vec<Vec<Change>> {
        let of_table = |queue: &mut Queue| {
            let mut taken = Vec::new();
            for batch in &mut queue.batches {
                taken.extend(batch.changes.extract_if(.., |change| change.time_ms <= Some(time_ms)));
                batch.changes.shrink_to_fit();
            }
            while let Some(batch) = queue.batches.pop_front_if(|batch| batch.changes.is_empty()) {
                queue.position = batch.position;
            }
            taken
        };
        let taken: Vec<Vec<Change>> = self.queues.iter_mut().map(of_table).collect();
        self.earliest_ms =
            taken.iter().flatten().filter_map(|change| change.time_ms).fold(self.earliest_ms, u64::max);
        self.bytes = self.queues.iter().flat_map(|queue| &queue.batches).map(Batch::bytes).sum();
        taken
    }

    fn checkpoints(&self, time_of: impl Fn(&Queue) -> Option<u64>) -> Vec<Checkpoint> {
        self.queues
            .iter()
            .map(|it| Checkpoint { position: it.position.clone(), resolved_ms: time_of(it) })
            .collect()
    }
}

#[cfg(test)]
#[path = "buffer_test.rs"]
mod tests;
