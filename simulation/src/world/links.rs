//! The bandwidth of the network. All that other nodes send to a node shares that node's link, in the order in which it is sent.

use std::{
    collections::BTreeMap,
    io,
    ops::{Add, Sub},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::Sleep,
};
use turmoil::net::TcpStream;

use super::machine::elapsed;

/// A connection has at most this much in the queue of a narrow link, so the connections take turns.
const PACKET_BYTES: usize = 16 * 1024;
/// A link that was idle carries at once what it could have carried in this time. Without that it would stand still between two
/// steps of the simulation.
const BURST: Duration = Duration::from_millis(10);

/// The link of each machine, by the machine's name.
#[derive(Clone, Default)]
pub struct Links(Arc<Mutex<BTreeMap<String, Arc<Link>>>>);

/// The way from the other nodes to one node.
#[derive(Default)]
pub struct Link(Mutex<LinkState>);

#[derive(Default)]
struct LinkState {
    /// Bytes a second; `None`: any amount.
    rate: Option<u64>,
    /// When it has carried all that is queued.
    free_at: Duration,
    carried: Traffic,
}

/// What links have carried.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    /// Writes to a connection.
    pub messages: u64,
    pub bytes: u64,
}

/// A connection whose writes go over a link.
pub struct Shaped {
    stream: TcpStream,
    link: Arc<Link>,
    /// The bytes that it has queued on the link, and not written yet.
    queued: usize,
    /// Ends when the link has carried them.
    transmission: Option<Pin<Box<Sleep>>>,
}

impl Links {
    /// Gives a machine its link.
    pub fn add(&self, name: &str) -> Arc<Link> {
        self.0.lock().entry(name.to_owned()).or_default().clone()
    }

    /// Puts a connection on the link of the machine at its other end. Clients have no link: theirs is never narrow.
    pub fn shape(&self, stream: TcpStream) -> io::Result<Shaped> {
        let name = turmoil::reverse_lookup(stream.peer_addr()?.ip());
        let link = name.and_then(|name| self.0.lock().get(&name).cloned());
        Ok(Shaped { stream, link: link.unwrap_or_default(), queued: 0, transmission: None })
    }

    /// All that nodes have sent each other.
    pub fn carried(&self) -> Traffic {
        self.0.lock().values().map(|link| link.carried()).fold(Traffic::default(), Traffic::add)
    }
}

impl Link {
    /// Bytes a second; `None`: any amount.
    pub fn rate(&self) -> Option<u64> {
        self.0.lock().rate
    }

    pub fn set_rate(&self, rate: Option<u64>) {
        self.0.lock().rate = rate;
    }

    pub fn carried(&self) -> Traffic {
        self.0.lock().carried
    }

    /// Queues some of so many bytes. Returns how many, and the time until they are through.
    fn queue(&self, wanted: usize, now: Duration) -> (usize, Duration) {
        let mut state = self.0.lock();
        let bytes = if state.rate.is_some() { wanted.min(PACKET_BYTES) } else { wanted };
        state.carried = state.carried + Traffic { messages: 1, bytes: bytes as u64 };
        let Some(rate) = state.rate else { return (bytes, Duration::ZERO) };
        let begin = state.free_at.max(now.saturating_sub(BURST));
        state.free_at = begin + Duration::from_secs_f64(bytes as f64 / rate as f64);
        (bytes, state.free_at.saturating_sub(now))
    }
}

impl Add for Traffic {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self { messages: self.messages + other.messages, bytes: self.bytes + other.bytes }
    }
}

impl Sub for Traffic {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        Self { messages: self.messages - earlier.messages, bytes: self.bytes - earlier.bytes }
    }
}

impl AsyncRead for Shaped {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Shaped {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.queued == 0 {
            let (queued, time) = self.link.queue(bytes.len(), elapsed());
            self.queued = queued;
            self.transmission = (!time.is_zero()).then(|| Box::pin(tokio::time::sleep(time)));
        }
        if let Some(transmission) = &mut self.transmission {
            ready!(transmission.as_mut().poll(context));
            self.transmission = None;
        }
        let through = &bytes[..bytes.len().min(self.queued)];
        let written = ready!(Pin::new(&mut self.stream).poll_write(context, through))?;
        self.queued -= written;
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packets_wait_for_each_other_only_while_a_link_is_narrow() {
        let link = Link::default();
        let now = Duration::from_secs(9);
        assert_eq!(link.queue(1 << 20, now), (1 << 20, Duration::ZERO));
        link.set_rate(Some(PACKET_BYTES as u64));
        assert_eq!(link.queue(1 << 20, now), (PACKET_BYTES, Duration::from_secs(1) - BURST));
        assert_eq!(link.queue(PACKET_BYTES / 2, now).1, Duration::from_millis(1_500) - BURST);
        assert_eq!(link.queue(16, 2 * now), (16, Duration::ZERO));
    }
}
