//! What the demo prints: a running commentary and a summary for people, or one JSON document for programs.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use indicatif::ProgressBar;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::data::{self, EMAIL, ID, PLAN, VERIFIED};
use super::function::{Event, Sample};
use super::verdict::Verdict;
use crate::cli::{
    Output,
    escape::escape,
    output::{print_json, progress},
};

const BOLD_YELLOW: &str = "\u{1b}[1;33m";
const RESET: &str = "\u{1b}[0m";

/// Prints lines on standard output. On a terminal, a progress line stays below them.
pub(super) struct Printer {
    output: Output,
    progress: ProgressBar,
    start: Instant,
}

impl Printer {
    pub(super) fn new(output: Output) -> Self {
        let progress = progress(output, 0, "{spinner:.cyan} {elapsed} {msg}");
        progress.enable_steady_tick(Duration::from_millis(120));
        Self { output, progress, start: Instant::now() }
    }

    /// Prints a line with the time since the start.
    pub(super) fn step(&self, text: &str) {
        self.line(&self.with_time(text));
    }

    /// Prints a step that must stand out among the samples.
    pub(super) fn highlight(&self, text: &str) {
        let line = self.with_time(&format!(">>> {text}"));
        let use_colour = !self.progress.is_hidden() && io::stdout().is_terminal();
        if use_colour {
            self.line(&format!("{BOLD_YELLOW}{line}{RESET}"));
        } else {
            self.line(&line);
        }
    }

    pub(super) fn sample(&self, Sample { event, delay_ms }: &Sample) {
        let name = &event.event_name;
        let user = text(&event.keys[ID]);
        let change = describe(event);
        let line = format!("{name}  {user}  {change:<34} {delay_ms:>4} ms after the write");
        // Any local program can call the function, so its input must not reach the terminal unescaped.
        self.line(&format!("{:13}{}", "", escape(&line)));
    }

    pub(super) fn progress(&self, writes: u64, deliveries: usize) {
        self.progress.set_message(format!("{writes} writes acknowledged, {deliveries} changes delivered"));
    }

    pub(super) fn clear_progress(&self) {
        self.progress.finish_and_clear();
    }

    /// Prints the verdict. `kept_at` is a node's "host:port" if the cluster keeps running.
    pub(super) fn result(&self, verdict: &Verdict, kept_at: Option<&str>) -> io::Result<()> {
        self.clear_progress();
        if self.output == Output::Json {
            return print_json(&document(verdict, kept_at));
        }
        self.line("");
        for line in summary(verdict) {
            self.line(&line);
        }
        if let Some(address) = kept_at {
            let table = data::table_name();
            self.line("");
            self.line("The cluster, the trigger and slow writes keep running. Ctrl+C stops them and deletes the data.");
            self.line(&format!("  Open the console:   http://{address}/console/#/tables/{table}"));
            self.line(&format!("  Follow the stream:  watertable stream tail {table} --endpoint {address}"));
            self.line(&format!("  Watch the trigger:  watertable trigger list --endpoint {address}"));
        }
        Ok(())
    }

    fn with_time(&self, text: &str) -> String {
        format!("{:>5.1} s  {text}", self.start.elapsed().as_secs_f64())
    }

    fn line(&self, line: &str) {
        if self.output == Output::Json {
            return;
        }
        // The demo continues if its reader has gone: the exit code still reports the verdict.
        let _ = self.progress.suspend(|| writeln!(io::stdout(), "{line}"));
    }
}

fn summary(verdict: &Verdict) -> [String; 5] {
    let Verdict { writes, stream, function, table } = verdict;
    let headline = match verdict.failure() {
        None => {
            "Passed: a node was killed, and the function still received every change, in order for each user."
                .to_owned()
        }
        Some(failure) => format!("FAILED: {failure}."),
    };
    [
        headline,
        format!(
            "  Writes:    {} acknowledged, {} with an unknown outcome",
            writes.acknowledged, writes.unknown
        ),
        format!(
            "  Stream:    {} changes recorded, {} duplicated, {} out of order, {} inconsistent",
            stream.records, stream.duplicated, stream.out_of_order, stream.inconsistent
        ),
        format!(
            "  Function:  {} changes received, {} missing, {} out of order, {} repeated (delivery is at least once)",
            function.received, function.missing, function.out_of_order, function.repeated
        ),
        format!(
            "  Table:     {} users stored, {} rebuilt from the stream, {} different",
            table.items, table.replayed_items, table.differences
        ),
    ]
}

fn document(verdict: &Verdict, kept_at: Option<&str>) -> Value {
    let mut document = json!(verdict);
    document["passed"] = json!(verdict.failure().is_none());
    document["failure"] = json!(verdict.failure());
    if let Some(address) = kept_at {
        document["endpoint"] = json!(format!("http://{address}"));
    }
    document
}

/// Says what happened to the user.
fn describe(event: &Event) -> String {
    let old = &event.old_image;
    let new = &event.new_image;
    if new.is_null() {
        "deleted the account".to_owned()
    } else if old.is_null() {
        format!("signed up as {}", text(&new[EMAIL]))
    } else if old[PLAN] != new[PLAN] {
        format!("changed the plan from {} to {}", text(&old[PLAN]), text(&new[PLAN]))
    } else if old[VERIFIED] == false && new[VERIFIED] == true {
        "verified the e-mail address".to_owned()
    } else {
        "updated the account".to_owned()
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or("?")
}

pub(super) fn seconds(duration: Duration) -> String {
    format!("{:.2} s", duration.as_secs_f64())
}
