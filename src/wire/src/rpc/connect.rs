//! The interface to the network, and gRPC channels over it.

use std::{
    fmt, io,
    net::{IpAddr, SocketAddr},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures::future::BoxFuture;
use hyper_util::{client::legacy::connect as pooled, rt::TokioIo};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
};
use tonic::transport::{Channel, Endpoint, Uri, server::Connected};
use tower::service_fn;

/// A connection over any transport.
pub struct Io {
    stream: Pin<Box<dyn ReadWrite>>,
    remote: Remote,
}

/// The other end of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Remote {
    /// Its IP address, if that is known.
    pub ip: Option<IpAddr>,
    /// Whether it is on the same machine.
    pub is_local: bool,
    /// Whether the connection has TLS.
    pub is_secure: bool,
    /// Whether it has shown a certificate of this cluster's nodes.
    pub is_certified: bool,
}

impl Remote {
    /// The other end of a connection without TLS; `own` is the address of this end, if known.
    pub fn new(other: SocketAddr, own: Option<SocketAddr>) -> Self {
        let ip = other.ip().to_canonical();
        let is_local = ip.is_loopback() || own.is_some_and(|own| own.ip().to_canonical() == ip);
        Self { ip: Some(ip), is_local, ..Self::default() }
    }
}

trait ReadWrite: AsyncRead + AsyncWrite + Send {}

impl<T: AsyncRead + AsyncWrite + Send> ReadWrite for T {}

impl Io {
    /// Wraps a connection.
    pub fn new(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> Self {
        Self { stream: Box::pin(stream), remote: Remote::default() }
    }

    /// Wraps a connection whose other end is known.
    pub fn from(stream: impl AsyncRead + AsyncWrite + Send + 'static, remote: Remote) -> Self {
        Self { stream: Box::pin(stream), remote }
    }

    /// The other end.
    pub fn remote(&self) -> Remote {
        self.remote
    }
}

impl fmt::Debug for Io {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Io")
    }
}

impl AsyncRead for Io {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.stream.as_mut().poll_read(cx, buffer)
    }
}

impl AsyncWrite for Io {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.stream.as_mut().poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.as_mut().poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stream.as_mut().poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.stream.as_mut().poll_write_vectored(cx, bytes)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

impl Connected for Io {
    type ConnectInfo = Remote;

    fn connect_info(&self) -> Self::ConnectInfo {
        self.remote
    }
}

impl pooled::Connection for Io {
    fn connected(&self) -> pooled::Connected {
        pooled::Connected::new()
    }
}

/// Opens connections to other nodes.
pub trait Connector: Send + Sync + 'static {
    /// Connects to `address` ("host:port").
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Io>>;
}

/// Connections over TCP.
#[derive(Clone, Copy, Debug, Default)]
pub struct TcpConnector;

impl Connector for TcpConnector {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Io>> {
        Box::pin(async move {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            Ok(Io::new(stream))
        })
    }
}

/// The largest HTTP/2 frame that a connection takes. Each frame is a system call, and by default has only 16 KiB.
pub const FRAME_BYTES_MAX: u32 = 256 * 1024;
const STREAM_WINDOW_BYTES: u32 = 8 * 1024 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 32 * 1024 * 1024;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a connection in use is probed, and how long the answer may take. Detects connections that died silently.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// A gRPC channel to a node; connects when first used, and again after a failure.
pub fn channel(connector: Arc<dyn Connector>, address: &str) -> Result<Channel, tonic::transport::Error> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_frame_size(FRAME_BYTES_MAX)
        .http2_keep_alive_interval(KEEP_ALIVE)
        .keep_alive_timeout(KEEP_ALIVE);
    let address = address.to_owned();
    Ok(endpoint.connect_with_connector_lazy(service_fn(move |_: Uri| {
        connect_within(CONNECT_TIMEOUT, connector.connect(address.clone()))
    })))
}

/// Limits the time of a channel's connector. tonic's own limit is no [`connect_error`], so a write that has never left would be
/// reported as one that may have happened.
pub async fn connect_within(
    limit: Duration,
    connecting: BoxFuture<'static, io::Result<Io>>,
) -> io::Result<TokioIo<Io>> {
    let late = |_| io::Error::new(io::ErrorKind::TimedOut, format!("no connection within {limit:?}"));
    let connected = tokio::time::timeout(limit, connecting).await.map_err(late)?;
    connected.map(TokioIo::new)
}

/// The first cause, if a call was not sent because there was no connection.
pub fn connect_error(status: &tonic::Status) -> Option<&(dyn std::error::Error + 'static)> {
    let causes = std::iter::successors(std::error::Error::source(status), |cause| cause.source());
    causes.skip_while(|cause| !cause.is::<tonic::ConnectError>()).last()
}

/// Says to people why there is no connection to a node.
pub fn describe_connect_error(address: &str, cause: &(dyn std::error::Error + 'static)) -> String {
    match cause.downcast_ref::<io::Error>().map(io::Error::kind) {
        Some(io::ErrorKind::ConnectionRefused) => {
            format!("nobody listens at {address}: is `watertable serve` running?")
        }
        _ => format!("cannot connect to {address}: {cause}"),
    }
}
