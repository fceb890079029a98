//! The lines that children print, and those about them. While nobody takes the lines, children that print wait.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader},
    sync::mpsc,
};

/// A longer line is passed on in pieces.
const LINE_BYTES_MAX: u64 = 64 * 1024;
/// How many lines may wait.
const QUEUE_LINES: usize = 256;

/// A line of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    /// The name of the function.
    pub function: Arc<str>,
    /// The id of its child's latest call, if that has had one.
    pub request_id: Option<Arc<str>>,
    /// Who says it.
    pub source: Source,
    /// Without its line break.
    pub text: String,
}

/// Who says a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// A child, on either of its outputs.
    Child,
    /// The host, of something that has gone wrong.
    Host,
}

/// Labels lines. Its clones share the id of the request.
#[derive(Clone)]
pub(crate) struct Log {
    lines: mpsc::Sender<Line>,
    function: Arc<str>,
    request_id: Arc<Mutex<Option<Arc<str>>>>,
}

pub(crate) fn queue() -> (mpsc::Sender<Line>, mpsc::Receiver<Line>) {
    mpsc::channel(QUEUE_LINES)
}

impl Log {
    pub(crate) fn new(lines: mpsc::Sender<Line>, function: &str) -> Self {
        Self { lines, function: function.into(), request_id: Arc::default() }
    }

    pub(crate) fn begin_request(&self, id: Arc<str>) {
        *self.request_id.lock() = Some(id);
    }

    /// Says what has gone wrong.
    pub(crate) async fn report(&self, text: String) {
        self.send(Source::Host, text).await;
    }

    /// Passes on a child's output until that ends.
    pub(crate) async fn forward(self, output: impl AsyncRead + Unpin) {
        let mut output = BufReader::new(output);
        let mut line = Vec::new();
        while let Ok(1..) = (&mut output).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await {
            let text = String::from_utf8_lossy(&line).trim_end_matches(['\r', '\n']).to_owned();
            self.send(Source::Child, text).await;
            line.clear();
        }
    }

    async fn send(&self, source: Source, text: String) {
        let request_id = self.request_id.lock().clone();
        let line = Line { function: self.function.clone(), request_id, source, text };
        let _ = self.lines.send(line).await; // the reader may have gone
    }
}
