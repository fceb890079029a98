//! The frames of a link.
//!
//! | Bytes | Meaning |
//! |---|---|
//! | 1, only at the beginning, from the node that has dialled | [`LINK_MARK`] |
//! | 4 | The length of a frame, big-endian |
//! | that many | A message of `peer.proto`. An empty frame only shows that the link works (`watchdog`) |

use std::{
    io,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures::{Stream, StreamExt, stream};
use prost::Message;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf},
    sync::Notify,
    time::{Instant, MissedTickBehavior},
};
use watertable_core::model::limits::RPC_BYTES_MAX;
use watertable_wire::rpc::Io;

use super::watchdog::{Action, End, Traffic, Watchdog};

/// The first byte of a link, after any TLS. No request of HTTP begins with it, and no handshake of TLS.
pub const LINK_MARK: u8 = 0xf7;

const LENGTH_BYTES: usize = 4;
/// As for gRPC's messages between nodes.
const FRAME_BYTES_MAX: usize = 4 * RPC_BYTES_MAX;
/// The buffer grows before a read if it has less free space than this.
const READ_BYTES_MIN: usize = 4 * 1024;
/// It then gets at least this much free space.
const READ_BYTES: usize = 64 * 1024;
/// A larger buffer is freed after its frame.
const KEPT_BYTES_MAX: usize = 256 * 1024;

/// When the ends of links tick. All links of a node tick at the same moments, so one wake-up is enough.
#[derive(Clone, Copy)]
pub(super) struct Ticks {
    pub origin: Instant,
    pub interval: Duration,
}

/// The reading half of a link.
pub(super) struct Reader {
    half: ReadHalf<Io>,
    buffer: BytesMut,
    has_read: Arc<AtomicBool>,
}

/// The writing half of a link.
pub(super) struct Writer {
    half: WriteHalf<Io>,
    buffer: Vec<u8>,
    has_read: Arc<AtomicBool>,
}

pub(super) fn split(io: Io) -> (Reader, Writer) {
    let (reading, writing) = tokio::io::split(io);
    let has_read = Arc::<AtomicBool>::default();
    let reader = Reader { half: reading, buffer: BytesMut::new(), has_read: has_read.clone() };
    (reader, Writer { half: writing, buffer: Vec::new(), has_read })
}

fn invalid(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

impl Reader {
    pub(super) async fn read_mark(&mut self) -> io::Result<()> {
        let is_link = self.half.read_u8().await? == LINK_MARK;
        if is_link { Ok(()) } else { Err(invalid("this is no link")) }
    }

    /// Reads a frame of at most so many bytes. Cancel safe.
    pub(super) async fn read_frame(&mut self, bytes_max: usize) -> io::Result<Bytes> {
        loop {
            let length = self.buffer.first_chunk().map(|length| u32::from_be_bytes(*length) as usize);
            if length > Some(bytes_max) {
                return Err(invalid("a frame is too large"));
            }
            let end = LENGTH_BYTES + length.unwrap_or(0);
            if self.buffer.len() >= end {
                return Ok(self.take_frame(end));
            }
            let missing = end - self.buffer.len();
            if self.buffer.capacity() - self.buffer.len() < missing.max(READ_BYTES_MIN) {
                self.buffer.reserve(missing.max(READ_BYTES));
            }
            if self.half.read_buf(&mut self.buffer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.has_read.store(true, Ordering::Relaxed);
        }
    }

    fn take_frame(&mut self, end: usize) -> Bytes {
        let mut frame = self.buffer.split_to(end);
        frame.advance(LENGTH_BYTES);
        if end > KEPT_BYTES_MAX {
            self.buffer = BytesMut::from(&self.buffer[..]);
        }
        frame.freeze()
    }

    async fn read_message<M: Message + Default>(&mut self) -> io::Result<M> {
        loop {
            let frame = self.read_frame(FRAME_BYTES_MAX).await?;
            if !frame.is_empty() {
                return M::decode(frame).map_err(|_| invalid("a frame does not decode"));
            }
        }
    }

    /// The messages, until the link breaks.
    pub(super) fn messages<M: Message + Default>(self) -> impl Stream<Item = M> + Send + Unpin {
        Box::pin(stream::unfold(self, |mut reader| async move {
            let read = reader.read_message().await;
            let message = read.inspect_err(|error| tracing::debug!(%error, "a link broke")).ok()?;
            Some((message, reader))
        }))
    }
}

impl Writer {
    /// The mark leaves with the next frame.
    pub(super) fn queue_mark(&mut self) {
        self.buffer.push(LINK_MARK);
    }

    pub(super) async fn write_frame(&mut self, message: &impl Message) -> io::Result<()> {
        let length = message.encoded_len();
        if length > FRAME_BYTES_MAX {
            return Err(invalid("a frame is too large"));
        }
        self.buffer.reserve(LENGTH_BYTES + length);
        self.buffer.put_u32(length as u32);
        message.encode_raw(&mut self.buffer);
        self.half.write_all(&self.buffer).await?;
        self.buffer.clear();
        self.buffer.shrink_to(KEPT_BYTES_MAX);
        self.half.flush().await
    }

    /// Sends messages until they end, or the link is dead. While the other node does not read, no message is taken.
    pub(super) async fn send_all<M: Message>(
        mut self,
        messages: impl Stream<Item = M>,
        end: End,
        ticks: Ticks,
    ) {
        let has_read = self.has_read.clone();
        let has_sent = AtomicBool::new(false);
        let empty_frame_due = Notify::new();
        let send = async {
            let mut messages = pin!(messages);
            loop {
                let written = tokio::select! {
                    biased;
                    message = messages.next() => {
                        let Some(message) = message else { return };
                        has_sent.store(true, Ordering::Relaxed);
                        self.write_frame(&message).await
                    }
                    () = empty_frame_due.notified() => self.write_frame(&()).await,
                };
                if let Err(error) = written {
                    return tracing::debug!(%error, "a link broke");
                }
            }
        };
        let watch = async {
            let mut watchdog = Watchdog::new(end);
            let mut ticks = tokio::time::interval_at(ticks.origin, ticks.interval);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
            loop {
                ticks.tick().await;
                let [has_read, has_sent] =
                    [&*has_read, &has_sent].map(|flag| flag.swap(false, Ordering::Relaxed));
                match watchdog.on_tick(Traffic { has_read, has_sent }) {
                    Action::Nothing => {}
                    Action::SendEmptyFrame => empty_frame_due.notify_one(),
                    Action::Close => return tracing::debug!("a link has fallen silent"),
                }
            }
        };
        tokio::select! {
            biased;
            () = send => {}
            () = watch => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::duplex;

    use super::*;

    const INTERVAL: Duration = Duration::from_millis(200);

    /// The dialling end's writer and the accepting end's reader, with a narrow pipe between them.
    fn link() -> ((Reader, Writer), (Reader, Writer)) {
        let (dialling, accepting) = duplex(1000);
        (split(Io::new(dialling)), split(Io::new(accepting)))
    }

    fn ticks() -> Ticks {
        Ticks { origin: Instant::now(), interval: INTERVAL }
    }

    #[tokio::test]
    async fn messages_of_any_size_arrive_whole_and_in_order() {
        let ((own, writer), (reader, _other)) = link();
        let messages = [1, 999, 3 * KEPT_BYTES_MAX, 2, READ_BYTES].map(|size| vec![size as u8; size]);
        let send = async {
            let ticks = Ticks { interval: Duration::from_secs(3600), ..ticks() };
            writer.send_all(stream::iter(messages.clone()), End::Dialling, ticks).await;
            drop(own);
        };
        let ((), received) = tokio::join!(send, reader.messages().collect::<Vec<Vec<u8>>>());
        assert_eq!(received, messages);
    }

    #[tokio::test]
    async fn a_frame_over_the_limit_is_refused_before_it_is_read() {
        let ((_own, mut writer), (mut reader, _other)) = link();
        writer.half.write_u32(101).await.unwrap();
        assert_eq!(reader.read_frame(100).await.unwrap_err().kind(), io::ErrorKind::InvalidData);
        assert!(reader.buffer.capacity() <= READ_BYTES);
    }

    #[tokio::test(start_paused = true)]
    async fn a_link_whose_other_end_does_not_read_takes_no_more_messages_and_ends() {
        let ((_own, writer), _other) = link();
        let mut taken = 0;
        let messages = stream::repeat(vec![7_u8; 600]).inspect(|_| taken += 1);
        let began = Instant::now();
        writer.send_all(messages, End::Dialling, ticks()).await;
        assert_eq!((taken, began.elapsed()), (2, 5 * INTERVAL));
    }
}
