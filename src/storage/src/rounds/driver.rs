//! Rounds without a thread, for the simulator. Its caller does the thread's steps, one at a time.
//!
//! A round takes two steps, so commits and reads meet rounds that are under way. Nothing can wait here: a flush does the
//! steps that it needs itself, and commits are never slowed down.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};

use super::{COLLECTED_BYTES, REFUSED_PAUSE, Rounds, Shared, Tables, Writer};
use crate::{aside::Reads, recent::Runs};

/// Stands in for the thread of a store.
pub(crate) struct Driver<T> {
    shared: Arc<Shared<T>>,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// The round that has begun, and not ended.
    round: Option<Runs>,
    /// After how many more writes a round begins unasked.
    writes_left: Option<u64>,
}

impl<T: Tables> Rounds<T> {
    /// A store without a thread or a directory. `round_bytes`: how much collects before a round; `None`: as much as usual.
    pub(crate) fn driven(tables: T, round_bytes: Option<usize>) -> (Self, Driver<T>) {
        let shared = Shared::new(tables, Reads::from_memory(), round_bytes.unwrap_or(COLLECTED_BYTES));
        let driver = Driver { shared: shared.clone(), state: Arc::default() };
        let writer = Writer::Driver(Driver { shared: shared.clone(), state: driver.state.clone() });
        (Self { shared, writer, lock: None }, driver)
    }
}

impl<T: Tables> Driver<T> {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Whether a round has begun, and not ended.
    pub(crate) fn is_in_round(&self) -> bool {
        self.state().round.is_some()
    }

    /// The number of the round that is under way. A round is one step here.
    pub(super) fn step(&self) -> Option<u64> {
        self.is_in_round().then(|| self.shared.progress().begun)
    }

    /// Ends the round that is under way, or else begins one that is asked for, or else merges runs. Returns the pause that
    /// the thread would make now.
    pub(crate) fn advance(&self) -> Duration {
        let mut state = self.state();
        if let Some(round) = state.round.take() {
            let is_stored = self.shared.end_round(round);
            return if is_stored { Duration::ZERO } else { REFUSED_PAUSE };
        }
        let mut progress = self.shared.progress();
        if progress.asked > progress.begun {
            drop(progress);
            state.round = Some(self.shared.begin_round());
        } else if std::mem::take(&mut progress.merging) {
            drop(progress);
            self.shared.merge();
        }
        Duration::ZERO
    }

    /// Begins a round after this many more writes (0: now), unless one is under way then.
    pub(crate) fn begin_after(&self, writes: u64) {
        let mut state = self.state();
        state.writes_left = Some(writes).filter(|writes| *writes > 0);
        if writes == 0 && state.round.is_none() && self.shared.recent().bytes() > 0 {
            state.round = Some(self.shared.begin_round());
        }
    }

    pub(super) fn on_write(&self) {
        let writes_left = self.state().writes_left;
        if let Some(writes_left) = writes_left {
            self.begin_after(writes_left - 1);
        }
    }
}
