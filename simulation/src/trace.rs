//! The trace of a run: one line per event, with simulated time and host. It is hashed while it is written.

use std::{
    cell::Cell,
    fmt,
    io::{self, Write},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tracing_subscriber::{
    EnvFilter,
    fmt::{MakeWriter, format::Writer, time::FormatTime},
};
use xxhash_rust::xxh3::Xxh3;

use crate::{history::Micros, verdict::Marks, world::machine::elapsed};

/// The exit code of a process whose output is no longer read: the same as after SIGPIPE.
pub const UNHEARD: u8 = 141;

/// The log filter, unless the environment variable `SIMULATION_LOG` sets another one. turmoil adds the host of each
/// event.
const SHOWN: &str = "off,simulation=debug,watertable=debug,turmoil=info";

/// The mark of a scrub that has found a difference.
pub const REPLICAS_DIFFERED: &str = "path: replicas differed";

/// Lines of nodes' logs that are counted, and as which mark.
const COUNTED: [(&str, &str); 18] = [
    ("items differ", REPLICAS_DIFFERED),
    ("repaired the item store", "path: an item store was repaired"),
    ("repaired a segment of the log", "path: a segment was repaired"),
    ("refused a pre-vote: the node of the leader is alive", "path: a leader was defended"),
    ("leader does not serve: it steps down", "path: a leader that did not serve stood down"),
    ("the disk is slow or hangs: other nodes take over where they can", "path: a disk was found stalled"),
    ("passing a request on", "path: a request was passed on"),
    ("rollovers wait for the catalog", "path: a rollover waited for the catalog"),
    ("the writers of a table do not come back", "path: a busy table stopped waiting for its writers"),
    ("nobody reads from this follower", "path: a follower was not told of commits"),
    ("a commit needs the lazy follower", "path: a lazy follower was needed for a commit"),
    ("serving a default read without a leader", "path: a default read was served without a leader"),
    ("a link is open", "path: two nodes used a link"),
    ("a link has fallen silent", "path: a link fell silent"),
    ("delivery of a shard is blocked", "path: delivery of a shard was blocked"),
    ("a message of the store is lost", "path: a message of the store was lost"),
    ("merged chunks", "path: chunks were merged"),
    ("read a chunk of a stream from the archive", "path: records were read from the archive"),
];

/// The line that tells an operator in which partition a trigger has lost records, and the filter that always lets it through.
const LOSS: &str = "records were trimmed before they were delivered";
const LOSS_SHOWN: &str = "watertable_engine::feeds::triggers::shard=debug";

/// A line of a node's log about a trigger that has gone past a gap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoggedLoss {
    pub at: Micros,
    pub trigger_id: String,
    pub partition: u64,
}

impl LoggedLoss {
    /// `now` is the clock of the host that runs, which the oracle reads, too.
    fn parse(line: &str, now: fn() -> Duration) -> Option<Self> {
        let (_, fields) = line.split_once(LOSS)?;
        let at = u64::try_from(now().as_micros()).ok()?;
        let field = |name: &str| fields.split_whitespace().find_map(|field| field.strip_prefix(name));
        Some(Self {
            at,
            trigger_id: field("trigger=")?.to_owned(),
            partition: field("group=")?.parse().ok()?,
        })
    }
}

thread_local! {
    static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Sets the time that the following events show.
pub fn set_now(now: Duration) {
    NOW.set(now);
}

/// Hashes and counts the lines of a trace, and may print them.
#[derive(Clone)]
pub struct Trace(Arc<Mutex<State>>);

struct State {
    hash: Xxh3,
    lines: u64,
    counted: [u64; COUNTED.len()],
    losses: Vec<LoggedLoss>,
    shown: bool,
}

impl Trace {
    /// An empty trace. `shown`: its lines also go to standard output.
    pub fn new(shown: bool) -> Self {
        Self(Arc::new(Mutex::new(State {
            hash: Xxh3::new(),
            lines: 0,
            counted: [0; COUNTED.len()],
            losses: Vec::new(),
            shown,
        })))
    }

    /// Runs `work`, and traces its events on this thread.
    pub fn during<T>(&self, work: impl FnOnce() -> T) -> T {
        let filter = EnvFilter::builder()
            .with_env_var("SIMULATION_LOG")
            .with_default_directive(tracing::level_filters::LevelFilter::OFF.into());
        let filter = filter.try_from_env().unwrap_or_else(|_| EnvFilter::new(SHOWN));
        let filter = filter.add_directive(LOSS_SHOWN.parse().expect("it is a directive"));
        let subscriber = tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_ansi(false)
            .with_timer(Stamp)
            .with_writer(self.clone())
            .finish();
        tracing::subscriber::with_default(subscriber, work)
    }

    /// Hash and number of the lines so far.
    pub fn digest(&self) -> (u64, u64) {
        let state = self.0.lock();
        (state.hash.digest(), state.lines)
    }

    /// The losses of triggers that nodes have logged so far.
    pub fn losses(&self) -> Vec<LoggedLoss> {
        self.0.lock().losses.clone()
    }

    /// How many lines have counted as a mark so far.
    pub fn count(&self, mark: &str) -> u64 {
        let at = COUNTED.iter().position(|(_, counted)| *counted == mark).expect("the mark is counted");
        self.0.lock().counted[at]
    }

    /// Adds what the nodes' logs said to the marks.
    pub fn mark(&self, marks: &mut Marks) {
        let counted = self.0.lock().counted;
        COUNTED.iter().zip(counted).for_each(|((_, mark), count)| marks.add(mark, count));
    }
}

struct Stamp;

impl FormatTime for Stamp {
    fn format_time(&self, writer: &mut Writer<'_>) -> fmt::Result {
        let now = NOW.get();
        write!(writer, "{:>6}.{:03}", now.as_secs(), now.subsec_millis())
    }
}

impl Write for Trace {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut state = self.0.lock();
        state.hash.update(bytes);
        if let Ok(line) = std::str::from_utf8(bytes) {
            if let Some(at) = COUNTED.iter().position(|(said, _)| line.contains(said)) {
                state.counted[at] += 1;
            }
            state.losses.extend(LoggedLoss::parse(line, elapsed));
        }
        state.lines += bytes.iter().filter(|byte| **byte == b'\n').count() as u64;
        if state.shown && io::stdout().write_all(bytes).is_err() {
            std::process::exit(UNHEARD.into());
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for Trace {
    type Writer = Self;

    fn make_writer(&'a self) -> Self {
        self.clone()
    }
}
