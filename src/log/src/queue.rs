//! The queue between callers and the writer: bounded in bytes, and closed to appends while the disk is full.

use std::{
    mem,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, ThreadId},
};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard};
use watertable_core::model::id::Position;

use super::{
    error::Error,
    group::Cell,
    handle::{Done, Progress},
    segment::Lane,
};

/// Bytes an operation counts in the queue besides its entries.
const OPERATION_BYTES: usize = 64;

/// One submission.
pub(super) struct Operation {
    /// The group and what to do to it; `None` only waits for everything before it.
    pub work: Option<(Arc<Cell>, Action)>,
    pub done: Done,
}

/// An action on a group.
pub(super) enum Action {
    Append {
        entries: Vec<(Position, Bytes)>,
        /// The group's generation at submission.
        generation: u64,
    },
    Truncate {
        after: Option<Position>,
    },
    Vote(Bytes),
    Floor(Position),
    Lane(Lane),
    Remove,
    /// No change was needed. Waits for what was submitted before.
    Nothing,
}

impl Operation {
    fn bytes(&self) -> usize {
        let entries = match &self.work {
            Some((_, Action::Append { entries, .. })) => entries.iter().map(|(_, bytes)| bytes.len()).sum(),
            _ => 0,
        };
        OPERATION_BYTES + entries
    }
}

/// What the queue accepts.
#[derive(Clone, Debug)]
enum Mode {
    Open,
    /// The disk is full, and groups are being reset to what is durable: nothing.
    Refusing,
    /// The disk is full: everything but appends.
    Refused,
    Closed,
    Failed(Error),
}

struct State {
    operations: Vec<Operation>,
    bytes: usize,
    mode: Mode,
    /// Whether the writer waits for work, and has not been woken.
    is_idle: bool,
    /// How many operations have entered, and how many of them are finished.
    progress: Progress,
    /// How many have been taken.
    taken: u64,
}

/// See above.
pub(super) struct Queue {
    state: Mutex<State>,
    /// Signals something to write, or closing.
    work: Condvar,
    /// Signals room for more.
    room: Condvar,
    bytes_max: usize,
    /// Whether the mode is `Refused`, readable without the lock.
    refused: AtomicBool,
    /// The writer thread, which must never wait for itself.
    writer: OnceLock<ThreadId>,
}

/// The right to add one operation, with the queue locked.
pub(super) struct Entrance<'a> {
    state: MutexGuard<'a, State>,
}

impl Entrance<'_> {
    /// Adds the operation. The writer must be [woken](Queue::wake) for it.
    pub(crate) fn push(mut self, operation: Operation) {
        self.state.bytes += operation.bytes();
        self.state.operations.push(operation);
        self.state.progress.submitted += 1;
    }
}

impl Queue {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            state: Mutex::new(State {
                operations: Vec::new(),
                bytes: 0,
                mode: Mode::Open,
                is_idle: false,
                progress: Progress::default(),
                taken: 0,
            }),
            work: Condvar::new(),
            room: Condvar::new(),
            bytes_max,
            refused: AtomicBool::new(false),
            writer: OnceLock::new(),
        }
    }

    /// Registers this thread as the writer.
    pub(crate) fn set_writer(&self) {
        self.writer.set(thread::current().id()).expect("a log has one writer thread");
    }

    /// Whether this thread is the writer.
    pub(crate) fn is_writer(&self) -> bool {
        self.writer.get() == Some(&thread::current().id())
    }

    /// Blocks until there is room. Call it without holding any lock. Several waiting threads may enter at once, so
    /// the queue may exceed its limit by what they add.
    pub(crate) fn wait_for_room(&self) {
        let mut state = self.state.lock();
        while state.bytes >= self.bytes_max && !self.is_writer() {
            self.work.notify_one();
            self.room.wait(&mut state);
        }
    }

    /// Admits one operation, or returns why not. `full` makes the error for a full disk.
    pub(crate) fn enter(&self, append: bool, full: impl FnOnce() -> Error) -> Result<Entrance<'_>, Error> {
        let state = self.state.lock();
        match &state.mode {
            Mode::Open => {}
            Mode::Refused if !append => {}
            Mode::Refusing | Mode::Refused => return Err(full()),
            Mode::Closed => return Err(Error::Closed),
            Mode::Failed(error) => return Err(error.clone()),
        }
        Ok(Entrance { state })
    }

    /// Wakes the writer if it is idle while something waits.
    pub(crate) fn wake(&self) {
        let mut state = self.state.lock();
        if !state.operations.is_empty() && mem::take(&mut state.is_idle) {
            drop(state);
            self.work.notify_one();
        }
    }

    /// Bytes that wait.
    pub(crate) fn bytes(&self) -> usize {
        self.state.lock().bytes
    }

    pub(crate) fn progress(&self) -> Progress {
        self.state.lock().progress
    }

    /// Whether `wait_for_room` would block.
    pub(crate) fn is_busy(&self) -> bool {
        self.bytes() >= self.bytes_max
    }

    /// Takes all that waits, blocking until there is something; `None` when closed and empty.
    pub(crate) fn take(&self) -> Option<Vec<Operation>> {
        let mut state = self.state.lock();
        while state.operations.is_empty() {
            if matches!(state.mode, Mode::Closed) {
                return None;
            }
            state.is_idle = true;
            self.work.wait(&mut state);
        }
        state.is_idle = false;
        Some(self.drain(state))
    }

    /// Takes all that waits; `None` if nothing does.
    pub(crate) fn try_take(&self) -> Option<Vec<Operation>> {
        let state = self.state.lock();
        (!state.operations.is_empty()).then(|| self.drain(state))
    }

    /// What was taken is finished.
    pub(crate) fn finish(&self) {
        let mut state = self.state.lock();
        state.progress.written = state.taken;
    }

    fn drain(&self, mut state: MutexGuard<'_, State>) -> Vec<Operation> {
        let operations = mem::take(&mut state.operations);
        state.taken = state.progress.submitted;
        let was_full = mem::take(&mut state.bytes) >= self.bytes_max;
        drop(state);
        if was_full {
            self.room.notify_all();
        }
        operations
    }

    /// The disk is full: accepts nothing until `refused` is called. Returns what waited.
    pub(crate) fn refuse(&self) -> Vec<Operation> {
        let mut state = self.state.lock();
        if matches!(state.mode, Mode::Open | Mode::Refused) {
            state.mode = Mode::Refusing;
        }
        self.drain(state)
    }

    /// Groups are reset: accepts everything but appends.
    pub(crate) fn refused(&self) {
        let mut state = self.state.lock();
        if matches!(state.mode, Mode::Refusing) {
            state.mode = Mode::Refused;
            self.refused.store(true, Ordering::Release);
        }
    }

    /// Whether appends are refused.
    pub(crate) fn is_refused(&self) -> bool {
        self.refused.load(Ordering::Acquire)
    }

    /// There is space again: accepts everything.
    pub(crate) fn resume(&self) {
        let mut state = self.state.lock();
        if matches!(state.mode, Mode::Refused) {
            state.mode = Mode::Open;
            self.refused.store(false, Ordering::Release);
        }
    }

    /// Accepts nothing any more and answers with `error`. Returns what waited.
    pub(crate) fn fail(&self, error: &Error) -> Vec<Operation> {
        let mut state = self.state.lock();
        state.mode = match state.mode {
            Mode::Closed => Mode::Closed,
            Mode::Open | Mode::Refusing | Mode::Refused | Mode::Failed(_) => Mode::Failed(error.clone()),
        };
        self.drain(state)
    }

    /// Accepts nothing any more; what waits is still written. Replaces a failure: callers then get `Closed`.
    pub(crate) fn close(&self) {
        self.state.lock().mode = Mode::Closed;
        self.work.notify_all();
        self.room.notify_all();
    }
}
