//! What the addresses of nodes, "host:port", tell about who can reach them.

use std::net::{IpAddr, SocketAddr};

/// Whether an address, "host:port", means all addresses of a machine (`0.0.0.0`, `[::]`). Others cannot connect to it.
pub fn stands_for_all(address: &str) -> bool {
    address.parse::<SocketAddr>().is_ok_and(|at| at.ip().is_unspecified())
}

/// The host in "host:port", without the brackets of an IPv6 address.
pub fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

/// Whether two addresses, "host:port", certainly belong to the same machine.
pub fn is_one_machine(one: &str, other: &str) -> bool {
    let [one, other] = [one, other].map(host_of);
    let is_loopback =
        |host: &str| host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    one == other || (is_loopback(one) && is_loopback(other))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_sent_only_where_they_are_served() {
        for (one, other, expected) in [
            ("127.0.0.1:8000", "127.0.1.2:8001", true),
            ("localhost:8000", "[::1]:8000", true),
            ("10.0.0.1:8000", "10.0.0.1:8001", true),
            ("10.0.0.1:8000", "10.0.0.2:8000", false),
        ] {
            assert_eq!(is_one_machine(one, other), expected, "{one} {other}");
        }
    }
}
