//! Lets records grow old when the test is ready, by preloading `clock.c`. Needs Linux, so only slow tests use it.
//!
//! To the nodes it looks as if their machine had slept: the time of day and the time since boot advance together, so they
//! suspect no jump of the clock. Their timers are not affected.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use super::cluster::{Cluster, PATIENCE};
use super::program::run;

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/support/clock.c");
const MINUTE_MS: u64 = 60_000;

/// A retention that only a test that hangs reaches by waiting. It is no longer, because a node looks for old records only
/// twenty times in a retention.
pub const RETENTION_MINUTES: u8 = 2;
pub const RETENTION_MS: u64 = RETENTION_MINUTES as u64 * MINUTE_MS;
const _: () = assert!(RETENTION_MS as u128 >= 2 * PATIENCE.as_millis());

/// The clock that all nodes of a cluster share.
pub struct Clock {
    file: File,
    minutes: u8,
}

impl Clock {
    /// Starts a cluster of `count` nodes, and returns it with its clock.
    pub async fn start_cluster(count: usize) -> (Cluster, Self) {
        Self::start_cluster_with(count, &[]).await
    }

    /// The same with flags for all nodes.
    pub async fn start_cluster_with(count: usize, flags: &[&str]) -> (Cluster, Self) {
        let mut cluster = Cluster::unstarted(count).await;
        let library = cluster.root().join("clock.so");
        let path = cluster.root().join("clock");
        let built =
            run(Command::new("cc").args(["-shared", "-fPIC", SOURCE, "-ldl", "-o"]).arg(&library), "");
        assert!(built.status.success(), "{SOURCE} does not compile: {}", built.stderr);
        let file = File::create(&path).expect("a file");
        file.set_len(1).expect("room for a byte");
        for node in &mut cluster.nodes {
            node.flags.extend(flags.iter().map(ToString::to_string));
            node.env.push(("LD_PRELOAD".into(), library.display().to_string()));
            node.env.push(("CLOCK_MINUTES".into(), path.display().to_string()));
        }
        cluster.start_all().await;
        (cluster, Self { file, minutes: 0 })
    }

    /// Advances the time of all nodes at once.
    pub fn advance(&mut self, minutes: u8) {
        self.minutes += minutes;
        self.file.write_all_at(&[self.minutes], 0).expect("the file is written");
    }

    /// Makes all records so far too old, also for a table with triggers, which keeps them a little longer.
    pub fn pass_retention(&mut self) {
        self.advance(RETENTION_MINUTES + 1);
    }

    /// The nodes' time, in ms since 1970.
    #[expect(clippy::disallowed_methods, reason = "the nodes' time is relative to this clock")]
    pub fn now_ms(&self) -> u64 {
        let machine = SystemTime::now().duration_since(UNIX_EPOCH).expect("it is after 1970");
        machine.as_millis() as u64 + u64::from(self.minutes) * MINUTE_MS
    }
}
