//! The scrub: finds damage in data that no client reads, before the other copies are damaged, too.
//!
//! In a *pass*, a node does three things:
//!
//! 1. It verifies `node.json`, the files of its keys, and the segments of its log.
//! 2. It verifies the files of its item store.
//! 3. It has the replicas of each partition compared whose preferred leader it is (`digests`).
//!
//! Damage that a pass finds is repaired like any other (`repair`). Only a pass that has ended is stored, so a restart begins it again.

pub(super) mod digests;
mod pass;

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use watertable_core::{
    health::{ScrubPass, ScrubReport},
    model::id::NodeId,
};
use watertable_raft::Throttle;
use watertable_runtime::{read_json, write_json};

use self::digests::Digests;
use super::{Error, Node, routing::broadcast::NodeRequest};
use crate::telemetry::{gauge, unlabelled};

const FILE: &str = "scrub.json";
/// The longest sleep before the clock is looked at again, because it may have been set.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);

/// How a node scrubs.
#[derive(Clone, Copy, Debug)]
pub struct ScrubSettings {
    /// The time from the beginning of one pass to that of the next; absent: only on request.
    pub interval: Option<Duration>,
    /// How fast a pass reads that nobody waits for, bytes a second.
    pub rate: u64,
}

impl Default for ScrubSettings {
    fn default() -> Self {
        Self { interval: Some(Duration::from_hours(7 * 24)), rate: 4 << 20 }
    }
}

/// The state of a node's scrubs.
pub(super) struct Scrubs {
    interval_ms: u64,
    /// The rate of a pass that is due, and of one that was requested.
    slow: Throttle,
    fast: Throttle,
    state: Mutex<State>,
    requested: Notify,
    pub digests: Digests,
}

#[derive(Default)]
struct State {
    stored: Stored,
    running: Option<ScrubPass>,
    /// Whether a pass was requested that has not begun yet.
    is_requested: bool,
}

/// The content of the file.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Stored {
    /// When the last pass began, or else when the node first started; ms since 1970.
    since_ms: u64,
    last: Option<ScrubPass>,
}

impl State {
    /// A pass that began while the clock was far ahead must not put off the next one for as long.
    fn follow_clock(&mut self, now_ms: u64) {
        self.stored.since_ms = self.stored.since_ms.min(now_ms);
    }

    fn next_number(&self) -> u64 {
        self.stored.last.as_ref().map_or(1, |last| last.number + 1)
    }
}

impl Scrubs {
    /// `move_rate`: the rate of moves, which is also that of a requested pass.
    pub(super) fn new(settings: ScrubSettings, move_rate: u64) -> Self {
        Self {
            interval_ms: settings.interval.map_or(0, |interval| interval.as_millis().max(1) as u64),
            slow: Throttle::new(settings.rate),
            fast: Throttle::new(move_rate.max(settings.rate)),
            state: Mutex::default(),
            requested: Notify::new(),
            digests: Digests::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn throttle(&self, is_urgent: bool) -> &Throttle {
        if is_urgent { &self.fast } else { &self.slow }
    }

    /// Changes the pass that is under way.
    fn update(&self, change: impl FnOnce(&mut ScrubPass)) {
        change(self.state().running.as_mut().expect("only a pass that is under way has results"));
    }

    pub(super) fn report(&self) -> ScrubReport {
        let state = self.state();
        let due_ms = (self.interval_ms > 0).then(|| state.stored.since_ms.saturating_add(self.interval_ms));
        // Whoever waits for a requested pass must be able to tell it from one that a restart has ended.
        let requested =
            state.is_requested.then(|| ScrubPass { number: state.next_number(), ..ScrubPass::default() });
        let running = requested.or_else(|| state.running.clone());
        ScrubReport { interval_ms: self.interval_ms, due_ms, last: state.stored.last.clone(), running }
    }

    pub(super) fn render_metrics(&self, out: &mut String) {
        let last = self.state().stored.last.clone().unwrap_or_default();
        let mut plain = |name, help, value: u64| gauge(out, name, help, &unlabelled(value));
        plain(
            "scrub_interval_seconds",
            "The time between two scrubs; 0: only on request.",
            self.interval_ms / 1000,
        );
        let help = "When this node's last scrub ended; 0: none has.";
        plain("scrub_last_pass_timestamp_seconds", help, last.ended_ms / 1000);
        plain(
            "scrub_last_pass_problems",
            "Damaged files and bad replicas that the last scrub found.",
            last.problems(),
        );
        let help = "Partitions of which the last scrub could not compare all replicas.";
        plain("scrub_last_pass_unchecked_partitions", help, last.unchecked.len() as u64);
    }
}

/// Has a node begin a pass now, in place of one that is under way. Responds with the number of that pass.
#[derive(Clone, Debug, Default)]
pub(crate) struct StartScrub;

impl NodeRequest for StartScrub {
    fn handle(self, node: &Node) -> u64 {
        let scrubs = &node.shared.scrubs;
        let mut state = scrubs.state();
        state.is_requested = true;
        scrubs.requested.notify_one();
        state.next_number()
    }
}

/// Has all nodes begin a pass now. Returns those that have, each with the number of its pass.
pub async fn start_everywhere(node: &Node) -> Result<Vec<(NodeId, u64)>, Error> {
    Ok(node.broadcast(StartScrub).await)
}

/// Loads the last pass, and starts the tasks.
pub(super) fn start(node: &Node) {
    let path = node.data_dir().join(FILE);
    let loaded = read_json(&*node.environment().files, &path).unwrap_or_else(|error| {
        tracing::warn!(%error, "the result of the last scrub cannot be read");
        None
    });
    let is_first_start = loaded.is_none();
    node.shared.scrubs.state().stored = loaded.unwrap_or(Stored { since_ms: node.now_ms(), last: None });
    node.spawn("scrub", run(node.clone(), is_first_start));
    node.spawn("digests", digests::run(node.clone()));
}

async fn run(node: Node, is_first_start: bool) {
    node.ready().await;
    if is_first_start {
        // Otherwise a node that is restarted every few days would never scrub.
        store(&node).await;
    }
    let scrubs = &node.shared.scrubs;
    loop {
        scrubs.state().follow_clock(node.now_ms());
        let due_in_ms =
            scrubs.report().due_ms.map_or(u64::MAX, |due_ms| due_ms.saturating_sub(node.now_ms()));
        let is_requested = scrubs.state().is_requested;
        if due_in_ms > 0 && !is_requested {
            let pause = Duration::from_millis(due_in_ms).min(CHECK_INTERVAL);
            let _ = tokio::time::timeout(pause, scrubs.requested.notified()).await;
            continue;
        }
        let is_urgent = begin_pass(scrubs, node.now_ms());
        let is_replaced = async {
            while !scrubs.state().is_requested {
                scrubs.requested.notified().await;
            }
        };
        tokio::select! {
            biased;
            () = is_replaced => continue,
            () = pass::run(&node, is_urgent) => {}
        }
        end_pass(scrubs, node.now_ms());
        store(&node).await;
    }
}

/// Returns whether the pass was requested.
fn begin_pass(scrubs: &Scrubs, now_ms: u64) -> bool {
    let mut state = scrubs.state();
    state.running = Some(ScrubPass { number: state.next_number(), began_ms: now_ms, ..ScrubPass::default() });
    tracing::info!(is_requested = state.is_requested, "a scrub begins");
    std::mem::take(&mut state.is_requested)
}

fn end_pass(scrubs: &Scrubs, now_ms: u64) {
    let mut state = scrubs.state();
    // A request that has just come was promised this number, for a pass that begins after the request.
    let Some(pass) = state.running.take().filter(|_| !state.is_requested) else { return };
    tracing::info!(problems = pass.problems(), unchecked = pass.unchecked.len(), "a scrub has ended");
    state.stored = Stored { since_ms: pass.began_ms, last: Some(ScrubPass { ended_ms: now_ms, ..pass }) };
}

async fn store(node: &Node) {
    let stored = node.shared.scrubs.state().stored.clone();
    let files = node.environment().files.clone();
    let data = node.data_dir().to_owned();
    let written = node.environment().blocking(move || write_json(&*files, &data, FILE, &stored)).await;
    if let Err(error) = written.flatten() {
        tracing::debug!(%error, "could not store the result of the scrub");
    }
}
