//! Loopback addresses that stay reserved while no process listens on them.
//!
//! Nodes are killed and started again at the same address, and several test processes may run at once. A port that was
//! only found to be free could be taken in between.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::Range;

use tokio::net::TcpSocket;

/// Below the ports that macOS and the BSDs choose from for outgoing connections and for port 0.
const UNASSIGNED_PORTS: Range<u16> = 20_000..32_000;

/// An address that no other test gets until this is dropped. Connections to it are refused while nothing listens there.
pub struct Reservation {
    /// Like `127.0.0.1:40123`.
    pub address: String,
    _socket: Box<dyn Send + Sync>,
}

/// Reserves an address at which a node, or another server that sets `SO_REUSEADDR`, can listen any number of times.
pub fn reserve() -> Reservation {
    if cfg!(target_os = "linux") { reserve_by_binding() } else { reserve_by_udp_lock() }
}

/// Linux lets one listener bind beside a socket that does not listen, and gives their port to nobody else.
fn reserve_by_binding() -> Reservation {
    let socket = bind(0).expect("the system has a free port");
    let address = socket.local_addr().expect("it is bound").to_string();
    Reservation { address, _socket: Box::new(socket) }
}

/// Other systems allow no second socket at an address. There, the UDP port with the same number is the lock between
/// tests: unlike a lock file, it works across users and leaves nothing behind.
fn reserve_by_udp_lock() -> Reservation {
    let lock = |port: u16| {
        let lock = UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).ok()?;
        bind(port).ok()?; // a service of this machine may own the port
        Some(Reservation { address: format!("127.0.0.1:{port}"), _socket: Box::new(lock) })
    };
    UNASSIGNED_PORTS.into_iter().find_map(lock).expect("the system has a free port")
}

fn bind(port: u16) -> std::io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(SocketAddr::from((Ipv4Addr::LOCALHOST, port)))?;
    Ok(socket)
}

#[test]
fn a_reserved_address_is_given_out_once_and_can_be_listened_on() {
    for reserve in [reserve, reserve_by_udp_lock] {
        let reservations: Vec<Reservation> = (0..50).map(|_| reserve()).collect();
        let addresses: std::collections::BTreeSet<&str> =
            reservations.iter().map(|reservation| reservation.address.as_str()).collect();
        assert_eq!(addresses.len(), reservations.len());
    }
    let reservation = reserve();
    let refused = std::net::TcpStream::connect(&reservation.address).expect_err("nothing listens");
    assert_eq!(refused.kind(), std::io::ErrorKind::ConnectionRefused);
    let _listener = std::net::TcpListener::bind(&reservation.address).expect("a listener binds");
    std::net::TcpStream::connect(&reservation.address).expect("the listener gets the connections");
}
