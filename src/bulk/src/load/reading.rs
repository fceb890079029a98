//! The thread that reads, and the bounded queue from it.

use std::io;

use indicatif::ProgressBar;
use tokio::sync::{mpsc, oneshot};
use watertable_import::{self as import, Entry, Event, Options, Source};

use super::writer::weight;
use crate::Error;

/// Events pass between the threads together, up to this many or this much memory.
const CHUNK_EVENTS: usize = 100;
const CHUNK_BYTES: usize = 1024 * 1024;
/// How many chunks may wait.
const CHUNKS_MAX: usize = 4;

pub(super) struct Chunk {
    pub events: Vec<Event>,
    /// After a chunk that is far over its size, reading waits until this is dropped.
    _done: Option<oneshot::Sender<()>>,
}

/// Chunks; after the last of them `None`, or an error.
pub(super) struct Chunks(mpsc::Receiver<Result<Option<Chunk>, import::Error>>);

impl Chunks {
    pub(crate) async fn next(&mut self) -> Result<Option<Chunk>, Error> {
        Ok(self.0.recv().await.ok_or_else(|| Error::Invalid("the file could not be read".to_owned()))??)
    }
}

/// Starts the thread. Nobody joins it, because it may wait for standard input for ever.
pub(super) fn start(source: Source, options: Options, bar: ProgressBar) -> Result<Chunks, Error> {
    let (sender, chunks) = mpsc::channel(CHUNKS_MAX);
    let reading = move || {
        let send = |message| sender.blocking_send(message).map_err(|_| io::Error::other("loading has ended"));
        let (mut events, mut bytes) = (Vec::new(), 0);
        let mut sink = |event: Event| {
            let is_entry = matches!(event, Event::Entry(_));
            if let Event::Entry(Entry { origin, change }) = &event {
                bytes += origin.text.len() + change.as_ref().map_or(0, |change| weight(&change.item));
            }
            events.push(event);
            if is_entry && events.len() < CHUNK_EVENTS && bytes < CHUNK_BYTES {
                return Ok(());
            }
            let (done, wait) = (std::mem::take(&mut bytes) > 4 * CHUNK_BYTES).then(oneshot::channel).unzip();
            send(Ok(Some(Chunk { events: std::mem::take(&mut events), _done: done })))?;
            wait.map(oneshot::Receiver::blocking_recv);
            Ok(())
        };
        let progress = |bytes| bar.inc(bytes);
        bar.set_message(if source.has_manifests() { "checking the export" } else { "" });
        let ended = source.verify(&options, &progress).and_then(|()| {
            bar.reset();
            source.read(&options, &progress, &mut sink)
        });
        send(Ok(Some(Chunk { events, _done: None })))?;
        send(ended.map(|()| None))
    };
    let started = std::thread::Builder::new().name("import".to_owned()).spawn(reading);
    started.map(|_| Chunks(chunks)).map_err(|error| Error::Node(format!("no thread to read with: {error}")))
}
