//! The network of the simulated nodes: turmoil's TCP.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
};

use futures::{
    StreamExt,
    future::{BoxFuture, FutureExt},
    stream,
};
use turmoil::net::{TcpListener, TcpStream};
use watertable_runtime::Listening;
use watertable_wire::rpc::{Connector, Io, Remote};

use super::links::Links;

/// The port of every node.
pub const PORT: u16 = 8000;

/// Connects a client over turmoil.
#[derive(Clone, Copy, Debug)]
pub struct Network;

impl Connector for Network {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Io>> {
        async move { Ok(Io::new(TcpStream::connect(address).await?)) }.boxed()
    }
}

/// Connects a node.
impl Connector for Links {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Io>> {
        let links = self.clone();
        async move { Ok(Io::new(links.shape(TcpStream::connect(address).await?)?)) }.boxed()
    }
}

/// Listens on this host. Every client seems to run on this machine, because a node without access keys speaks the
/// DynamoDB protocol only with local programs.
pub async fn listen(address: String, links: Links) -> io::Result<Listening> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?;
    let accepted =
        stream::unfold(listener, |listener| async move { Some((listener.accept().await, listener)) });
    let connections = accepted.map(move |accepted: io::Result<(TcpStream, SocketAddr)>| {
        let (stream, remote) = accepted?;
        let near = Remote::new((Ipv4Addr::LOCALHOST, remote.port()).into(), None);
        Ok(Io::from(links.shape(stream)?, near))
    });
    Ok(Listening { address, connections: connections.boxed() })
}
