//! The clocks of the machine, and the node's time that is made from them (`time`).

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;

use super::{
    environment::{Environment, Milliseconds},
    identity,
    time::{Jump, NodeTime, Other},
};

/// How often the clocks are compared, in heartbeats: once a second by default.
const LOOK_BEATS: u32 = 10;
/// The first comparisons are made at every heartbeat, so that a node with a wrong clock notices before it leads.
const FIRST_LOOKS: u64 = 50;

/// Once in so many comparisons the node stores the time, ms since 1970, in this file of its data directory. The next
/// start reads there when the node stopped.
const NOTE_LOOKS: u64 = 10;
const FILE: &str = "time.json";

/// The node's clock. Cheap to clone.
#[derive(Clone)]
pub struct Clock {
    machine: Milliseconds,
    monotonic: Milliseconds,
    is_synchronised: Arc<dyn Fn() -> bool + Send + Sync>,
    shared: Arc<Shared>,
}

struct Shared {
    time: Mutex<NodeTime>,
    /// The node's time minus the monotonic clock, ms.
    ahead_ms: AtomicI64,
    /// The latest time that has certainly passed, minus the monotonic clock, ms.
    certain_ahead_ms: AtomicI64,
    /// The jump of the machine's clock that the node does not follow, ms; 0: there is none.
    jump_ms: AtomicI64,
    /// Whether the machine's clock has jumped and may be right.
    is_in_doubt: AtomicBool,
}

impl Clock {
    /// The clock of a node in this environment, with this data directory.
    pub fn new(environment: &Environment, data: &Path) -> Self {
        let (machine, monotonic) = (environment.clock.clone(), environment.monotonic.clone());
        let stopped_ms = identity::read(&*environment.files, &data.join(FILE)).unwrap_or_else(|error| {
            tracing::warn!(%error, "could not read when this node stopped");
            None
        });
        let time = NodeTime::new(machine(), monotonic(), stopped_ms);
        let shared = Shared {
            ahead_ms: AtomicI64::new(time.ahead_ms()),
            certain_ahead_ms: AtomicI64::new(time.certain_ahead_ms()),
            time: Mutex::new(time),
            jump_ms: AtomicI64::new(0),
            is_in_doubt: AtomicBool::new(false),
        };
        let is_synchronised = environment.is_clock_synchronised.clone();
        Self { machine, monotonic, is_synchronised, shared: Arc::new(shared) }
    }

    /// Replaces the clock of an environment by this one.
    pub fn told_to(&self, environment: Environment) -> Environment {
        let clock = self.clone();
        Environment { clock: Arc::new(move || clock.now_ms()), ..environment }
    }

    /// The node's time, ms since 1970.
    pub fn now_ms(&self) -> u64 {
        (self.monotonic)().saturating_add_signed(self.shared.ahead_ms.load(Ordering::Relaxed))
    }

    /// The latest time that has certainly passed, ms since 1970. Only by this time is data old enough to be deleted.
    pub fn certain_ms(&self) -> u64 {
        (self.monotonic)().saturating_add_signed(self.shared.certain_ahead_ms.load(Ordering::Relaxed))
    }

    /// The time of the machine's clock, ms since 1970.
    pub fn machine_ms(&self) -> u64 {
        (self.machine)()
    }

    /// The jump of the machine's clock that the node does not follow, ms; 0: there is none.
    pub fn jump_ms(&self) -> i64 {
        self.shared.jump_ms.load(Ordering::Relaxed)
    }

    /// Whether the machine's clock has jumped, and it is not known yet whether it was right before or is right now.
    pub fn is_in_doubt(&self) -> bool {
        self.shared.is_in_doubt.load(Ordering::Relaxed)
    }

    /// Compares the clock with those of other nodes until the node stops.
    pub async fn run(
        self,
        environment: Environment,
        data: PathBuf,
        heartbeat: Duration,
        others: impl Fn() -> Vec<Other>,
    ) {
        for look in 0..u64::MAX {
            let beats = if look < FIRST_LOOKS { 1 } else { LOOK_BEATS };
            tokio::time::sleep(heartbeat * beats).await;
            self.look(&others());
            if look.is_multiple_of(NOTE_LOOKS) {
                note(&environment, &data, self.certain_ms()).await;
            }
        }
    }

    fn look(&self, others: &[Other]) {
        let (clock_ms, monotonic_ms) = ((self.machine)(), (self.monotonic)());
        let mut time = self.shared.time.lock();
        let before = time.jump();
        let followed = time.look(clock_ms, monotonic_ms, others);
        if (self.is_synchronised)() {
            time.confirm();
        }
        let jump = time.jump();
        self.shared.ahead_ms.store(time.ahead_ms(), Ordering::Relaxed);
        self.shared.certain_ahead_ms.store(time.certain_ahead_ms(), Ordering::Relaxed);
        self.shared.jump_ms.store(jump.map_or(0, |jump| jump.by_ms), Ordering::Relaxed);
        self.shared.is_in_doubt.store(jump.is_some_and(|jump| !jump.is_refuted), Ordering::Relaxed);
        drop(time);
        say(before, jump, followed);
    }
}

/// Logs what has changed.
fn say(before: Option<Jump>, now: Option<Jump>, followed: Option<i64>) {
    match (before, now, followed) {
        (_, _, Some(by_ms)) => {
            tracing::warn!(by_ms, "the node's time was set: it now follows the machine's clock")
        }
        (None, Some(Jump { by_ms, .. }), None) => tracing::warn!(
            by_ms,
            "the machine's clock has jumped. The node does not follow it until most other nodes confirm it or it has \
             lasted for 15 minutes, and trims no records while it is unclear which time is right"
        ),
        (Some(_), None, None) => tracing::info!("the machine's clock is right again"),
        (Some(_), Some(_), None) | (None, None, None) => {}
    }
}

/// Stores the time, to show that the node was running.
async fn note(environment: &Environment, data: &Path, certain_ms: u64) {
    let (files, data) = (environment.files.clone(), data.to_owned());
    let noted = environment.blocking(move || identity::write(&*files, &data, FILE, &certain_ms));
    if let Err(error) = noted.await.flatten() {
        tracing::debug!(%error, "could not store when this node was last running"); // the disk may be full
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use super::*;

    #[test]
    fn a_jump_of_the_machines_clock_does_not_move_the_nodes_time() {
        const START_MS: u64 = 1_800_000_000_000;
        let machine_ms = Arc::new(AtomicU64::new(START_MS));
        let read = machine_ms.clone();
        let environment = Environment {
            clock: Arc::new(move || read.load(Ordering::Relaxed)),
            monotonic: Arc::new(|| 0),
            ..Environment::production(None, 0)
        };
        let data = tempfile::tempdir().expect("a directory");
        let clock = Clock::new(&environment, data.path());
        machine_ms.fetch_add(3_600_000, Ordering::Relaxed);
        clock.look(&[]);
        assert_eq!([clock.now_ms(), clock.certain_ms()], [START_MS; 2]);
        assert_eq!(clock.jump_ms(), 3_600_000);
    }
}
