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

/// The port of every node.
pub const PORT: u16 = 8000;

/// Connects over turmoil.
#[derive(Clone, Copy, Debug)]
pub struct Network;

impl Connector for Network {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Io>> {
        async move { Ok(Io::new(TcpStream::connect(address).await?)) }.boxed()
    }
}

/// Listens on this host. Every client seems to run on this machine, because a node without access keys speaks the
/// DynamoDB protocol only with local programs.
pub async fn listen(address: String) -> io::Result<Listening> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?;
    let connections = stream::unfold(listener, |listener| async move {
        let accepted = listener.accept().await;
        let near = |remote: SocketAddr| Remote::new((Ipv4Addr::LOCALHOST, remote.port()).into(), None);
        Some((accepted.map(|(stream, remote)| Io::from(stream, near(remote))), listener))
    });
    Ok(Listening { address, connections: connections.boxed() })
}
