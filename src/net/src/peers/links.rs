//! Links: connections with plain frames, which carry the messages and calls to another node in place of gRPC's streams.
//!
//! A link has one task at each end, where a stream has four. A node dials one link for calls, and one for the messages of each
//! [group thread](crate::threads). The other node runs such a link on its own thread of that number. So if both nodes have as many threads,
//! an entry wakes only one thread on each.
//!
//! Links are only a shortcut. The gRPC stream introduces the nodes and carries the pings, so those never wait behind an entry. All
//! links end with that stream. Without a link, messages and calls take the streams.

use std::{
    io,
    sync::{Arc, atomic::Ordering},
};

use futures::{StreamExt, future::join_all, stream};
use prost::Message as _;
use tokio::time::timeout;
use tonic::Status;
use watertable_core::backoff::Backoff;
use watertable_wire::rpc::{
    Io,
    wire::peer::{Barrier, CallRequest, Frame, LinkHello, Message, message::Body},
};

use super::{
    CONNECT_TIMEOUT, MessageResponse, Peer, Peers, Shared,
    calls::{self, Calls, Execution},
    framing::{self, Reader, Writer},
    route::Route,
    serve_messages,
    watchdog::End,
};
use crate::threads::in_task;

/// The first frame comes from anybody, so it must be small.
const HELLO_BYTES_MAX: usize = 4096;
/// The longest pause before a link is dialled again, in pings.
const REDIAL_PINGS_MAX: u32 = 256;

/// Keeps all links to a node open, once the node has said that it accepts links. Never returns.
pub(super) async fn keep_open(shared: &Arc<Shared>, peer: &Arc<Peer>, address: &str) {
    let _ = peer.accepts_links.subscribe().wait_for(|accepts| *accepts).await; // the peer has the sender
    let dialler =
        |thread| Dialler { shared: shared.clone(), peer: peer.clone(), address: address.to_owned(), thread };
    let of_threads =
        (0..shared.threads.count()).map(|thread| shared.threads.run(thread, dialler(Some(thread)).run()));
    // A task of its own, so that a call does not wake the whole connection.
    let of_calls = in_task(dialler(None).run());
    tokio::join!(join_all(of_threads), of_calls);
}

impl Peers {
    /// How many links that this node has dialled are open.
    pub fn open_links(&self) -> usize {
        let of_peer = |peer: &Arc<Peer>| {
            let for_messages = peer.links.lock().iter().flatten().filter(|route| route.is_open()).count();
            for_messages + usize::from(peer.state.lock().linked_calls.is_open())
        };
        self.shared.peers.lock().values().map(of_peer).sum()
    }
}

/// The dialling end of a link.
struct Dialler {
    shared: Arc<Shared>,
    peer: Arc<Peer>,
    address: String,
    /// The thread whose messages the link carries. `None`: it carries calls.
    thread: Option<usize>,
}

impl Dialler {
    async fn run(self) {
        let backoff = Backoff { first: self.shared.ping, longest: self.shared.ping * REDIAL_PINGS_MAX };
        let mut pause = backoff.first;
        loop {
            match timeout(CONNECT_TIMEOUT, self.dial()).await.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok((reader, writer)) => {
                    tracing::debug!(node = self.peer.node.0, thread = self.thread, "a link is open");
                    pause = backoff.first;
                    match self.thread {
                        Some(thread) => self.carry_messages(thread, reader, writer).await,
                        None => self.carry_calls(reader, writer).await,
                    }
                }
                Err(error) => {
                    tracing::debug!(node = self.peer.node.0, %error, "could not open a link");
                    pause = backoff.after(pause);
                }
            }
            tokio::time::sleep(pause).await;
        }
    }

    async fn dial(&self) -> io::Result<(Reader, Writer)> {
        let (mut reader, mut writer) =
            framing::split(self.shared.connector.connect(self.address.clone()).await?);
        let hello = LinkHello {
            hello: Some(self.shared.hello_to(&self.peer)),
            secret: self.shared.me.secrets.borrow().current.reveal().to_owned(),
            thread: self.thread.map(|thread| thread as u32),
        };
        writer.queue_mark();
        writer.write_frame(&hello).await?;
        reader.read_frame(0).await?;
        Ok((reader, writer))
    }

    /// Waits until the other node has got the messages that have taken the stream so far. Returns whether it has.
    async fn wait_for_stream(&self) -> bool {
        let id = self.shared.ids.fetch_add(1, Ordering::Relaxed);
        let barrier = Message { group: 0, id, body: Some(Body::Barrier(Barrier {})) };
        let Some(response) = self.peer.stream.request(barrier) else { return false };
        // The pings limit this wait: if the stream falls silent, all links end.
        response.await.is_ok()
    }

    async fn carry_messages(&self, thread: usize, reader: Reader, writer: Writer) {
        let (route, outbox) = Route::new();
        self.peer.links.lock()[thread] = Some(route.clone());
        // A leader takes an append that overtakes an earlier one for a sign that the follower has lost entries.
        if !self.wait_for_stream().await {
            return;
        }
        let frames =
            stream::unfold(outbox, |mut outbox| async move { Some((outbox.next_frame().await, outbox)) });
        let on_frame = |frame: Frame| {
            for Message { id, body, .. } in frame.messages {
                body.into_iter().for_each(|body| route.on_response(id, body));
            }
            std::future::ready(())
        };
        tokio::select! {
            biased;
            () = reader.messages().for_each(on_frame) => {}
            () = writer.send_all(frames, End::Dialling, self.shared.ticks()) => {}
        }
    }

    async fn carry_calls(&self, reader: Reader, writer: Writer) {
        let (calls, guard) = Calls::new();
        self.peer.state.lock().linked_calls = calls.clone();
        let on_responses = |responses| {
            guard.on_responses(responses);
            std::future::ready(())
        };
        tokio::select! {
            biased;
            () = reader.messages().for_each(on_responses) => {}
            () = writer.send_all(calls.outbound(), End::Dialling, self.shared.ticks()) => {}
        }
    }
}

/// A link that another node has dialled. Nothing is known about that node until its hello is checked. Dropping it refuses the link.
pub struct IncomingLink {
    reader: Reader,
    writer: Writer,
    /// What the other end says about itself.
    pub hello: LinkHello,
}

impl IncomingLink {
    /// Reads the beginning of a connection. The caller limits the time.
    pub async fn read(io: Io) -> io::Result<Self> {
        let (mut reader, writer) = framing::split(io);
        reader.read_mark().await?;
        let hello = LinkHello::decode(reader.read_frame(HELLO_BYTES_MAX).await?)?;
        Ok(Self { reader, writer, hello })
    }

    /// Accepts the link, and serves it until it breaks. See [`serve_messages`] and [`serve_calls`](super::serve_calls).
    pub async fn serve(
        self,
        peers: &Peers,
        handle: impl FnMut(u64, Body) -> MessageResponse + Send + 'static,
        execute: impl Fn(CallRequest) -> Execution + Send + 'static,
    ) {
        let Self { reader, mut writer, hello } = self;
        if writer.write_frame(&()).await.is_err() {
            return;
        }
        let ticks = peers.shared.ticks();
        if let Some(thread) = hello.thread {
            let responses = serve_messages(reader.messages().map(Ok::<_, Status>), handle);
            let responses = responses.filter_map(|frame| std::future::ready(frame.ok()));
            return peers
                .threads()
                .run(thread as usize, writer.send_all(responses, End::Accepting, ticks))
                .await;
        }
        let (executing, responses) = calls::execute(reader.messages(), execute);
        let serving = async move {
            tokio::select! {
                biased;
                () = executing => {}
                () = writer.send_all(responses, End::Accepting, ticks) => {}
            }
        };
        in_task(serving).await;
    }
}
