//! Prints what functions say.

use std::{io::Write, time::Duration};

use serde_json::json;
use tokio::sync::{mpsc, oneshot};
use watertable_functions::{Line, Source};

use crate::cli::{Output, escape::escape, output::print_line, time};

/// How long the last lines may take to leave.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// Where the lines go.
#[derive(Clone, Copy)]
pub(in crate::cli) enum Sink {
    /// To the standard output, in this form.
    Output(Output),
    /// To the standard error, because the output has another use.
    Errors,
}

/// A thread that prints. So timeouts hold while nobody reads the output, and the process can end.
pub(super) struct Log {
    ended: oneshot::Receiver<()>,
}

impl Log {
    #[expect(clippy::disallowed_methods, reason = "functions run outside the simulator")]
    pub(super) fn start(mut lines: mpsc::Receiver<Line>, sink: Sink) -> Self {
        let (running, ended) = oneshot::channel();
        std::thread::spawn(move || {
            while let Some(line) = lines.blocking_recv() {
                // Functions go on without their log.
                match sink {
                    Sink::Output(output) => drop(print_line(&format_line(&line, output, time::now_ms()))),
                    Sink::Errors => {
                        drop(writeln!(
                            std::io::stderr(),
                            "{}",
                            format_line(&line, Output::Table, time::now_ms())
                        ));
                    }
                }
            }
            drop(running);
        });
        Self { ended }
    }

    /// Waits for the last lines of a host that has stopped.
    pub(super) async fn finish(self) {
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, self.ended).await; // the rest is dropped
    }
}

fn format_line(Line { function, request_id, source, text }: &Line, output: Output, now_ms: u64) -> String {
    let at = time::format_rfc3339(now_ms);
    let is_own = *source == Source::Host;
    match output {
        Output::Json => {
            let source = if is_own { "host" } else { "function" };
            let request_id = request_id.as_deref();
            json!({ "at": at, "function": **function, "requestId": request_id, "source": source, "text": text }).to_string()
        }
        Output::Table => {
            let request = request_id.as_deref().map_or("start", |id| &id[..8]);
            format!("{at} {function} {request:8} {} {}", if is_own { '!' } else { '|' }, escape(text))
        }
    }
}
