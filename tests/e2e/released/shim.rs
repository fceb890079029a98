//! Gives a program the time and the addresses of a recording, by preloading `shim.c`.
//!
//! - **Time.** Records are kept for a day, iterators and transaction tokens for minutes. So the program's wall clock
//!   continues where the recording ended, whenever the test runs. Monotonic clocks stay as they are.
//! - **Addresses.** Nodes have stored the addresses of each other and of their functions, and the nodes of a cluster
//!   cannot all move at once. So connections to a recorded port go to one that the test owns; all others are refused.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::time::{SystemTime, UNIX_EPOCH};

use crate::support::program::{self, run};

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/released/shim.c");

static LIBRARY: LazyLock<PathBuf> = LazyLock::new(compile);

/// The settings of the shim.
#[derive(Default)]
pub struct Shim {
    offset_seconds: i64,
    ports: String,
}

impl Shim {
    /// Sends connections for the address `recorded` to `real`. Both are like `127.0.0.1:8000`.
    pub fn redirect(&mut self, recorded: &str, real: &str) {
        let [recorded, real] = [recorded, real].map(|it| it.strip_prefix("127.0.0.1:").expect("loopback"));
        self.ports += &format!(" {recorded}={real}");
    }

    /// Sets the clock to just after a time, in ms since 1970.
    pub fn set_clock(&mut self, now_ms: u64) {
        self.offset_seconds = (now_ms.cast_signed() - machine_ms()).div_euclid(1000) + 1;
    }

    /// The time that the program sees, in ms since 1970.
    pub fn now_ms(&self) -> u64 {
        (machine_ms() + self.offset_seconds * 1000).cast_unsigned()
    }

    /// The environment variables that load the shim.
    #[expect(
        clippy::disallowed_methods,
        reason = "a library that shifts the test's clock must shift the program's"
    )]
    pub fn env(&self) -> Vec<(String, String)> {
        let inherited = std::env::var("LD_PRELOAD").unwrap_or_default();
        vec![
            ("LD_PRELOAD".into(), format!("{} {inherited}", LIBRARY.display())),
            ("SHIM_OFFSET_SECONDS".into(), self.offset_seconds.to_string()),
            ("SHIM_PORTS".into(), self.ports.clone()),
        ]
    }

    /// A static program ignores `LD_PRELOAD`, and would connect to the recorded addresses.
    pub fn assert_loads_into(&self, program: &Path) {
        let mut command = program::command(program);
        let output = run(command.arg("--version").envs(self.env()).env("SHIM_ANNOUNCE", "1"), "");
        assert!(
            output.stderr.contains("the shim is loaded"),
            "{program:?} must be linked dynamically: {output:?}"
        );
    }
}

#[expect(clippy::disallowed_methods, reason = "the shim's offset is relative to this clock")]
fn machine_ms() -> i64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).expect("it is after 1970");
    i64::try_from(elapsed.as_millis()).expect("it fits")
}

fn compile() -> PathBuf {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR"));
    std::fs::create_dir_all(folder).expect("a folder");
    // Other test processes may be using the library, so it is replaced by a rename.
    let (fresh, library) = (folder.join(format!("shim-{}.so", std::process::id())), folder.join("shim.so"));
    let output = run(Command::new("cc").args(["-shared", "-fPIC", SOURCE, "-ldl", "-o"]).arg(&fresh), "");
    assert!(output.status.success(), "{SOURCE} does not compile: {}", output.stderr);
    std::fs::rename(fresh, &library).expect("a rename");
    library
}
