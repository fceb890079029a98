//! Addresses that triggers must not call.
//!
//! A name is resolved here, and the connection goes to the address that was checked. So a name that resolves to another
//! address the next time (DNS rebinding) gains nothing.

use std::{io, net::IpAddr, sync::Arc};

use futures::future::BoxFuture;
use ipnet::IpNet;
use watertable_wire::rpc::{Connector, Io};

/// Link-local addresses, and the others at which clouds have their metadata services and hand out credentials: AWS
/// (instances and EKS), Google, Alibaba, Azure, Oracle, Akamai and Scaleway.
const METADATA: &str = "169.254.0.0/16 fe80::/10 fd00:ec2::254 fd00:ec2::23 fd20:ce::254 100.100.100.200 168.63.129.16 \
                        192.0.0.192 fd00:c1::a9fe:a9fe fd00:a9fe:a9fe::1 fd00:42::42";
const ALLOW_METADATA: &str = "allow-metadata";
/// A connection to an unspecified address reaches this machine, too.
const LOOPBACK: &str = "127.0.0.0/8 0.0.0.0/8 ::1 ::";
/// Sources: RFC 1918, 6598, 4193.
const PRIVATE: &str = "10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 100.64.0.0/10 fc00::/7";

/// Ranges of IP addresses that must not be connected to.
#[derive(Clone, Debug, Default)]
pub struct DeniedAddresses(Arc<[IpNet]>);

/// Why a text does not name addresses.
#[derive(Debug, thiserror::Error)]
#[error("`{0}` is not an IP address, a range such as 10.0.0.0/8, or one of private, loopback and metadata")]
pub struct UnknownAddresses(String);

impl DeniedAddresses {
    /// Parses addresses, ranges, and the words `metadata`, `loopback` and `private`, which includes the other two.
    fn parse(texts: &[String]) -> Result<Self, UnknownAddresses> {
        let lists = texts.iter().flat_map(|text| match text.as_str() {
            "metadata" => vec![METADATA],
            "loopback" => vec![LOOPBACK],
            "private" => vec![METADATA, LOOPBACK, PRIVATE],
            other => vec![other],
        });
        let range = |text: &str| {
            let parsed = text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from));
            parsed.ok_or_else(|| UnknownAddresses(text.to_owned()))
        };
        lists.flat_map(|list| list.split(' ')).map(range).collect::<Result<_, _>>().map(Self)
    }

    /// The addresses that an operator names, and `metadata`, unless the word `allow-metadata` is among them.
    pub fn of_operator(texts: &[String]) -> Result<Self, UnknownAddresses> {
        let (waivers, mut texts): (Vec<String>, Vec<String>) =
            texts.iter().cloned().partition(|text| text == ALLOW_METADATA);
        texts.extend(waivers.is_empty().then(|| "metadata".to_owned()));
        Self::parse(&texts)
    }

    fn contains(&self, address: IpAddr) -> bool {
        self.0.iter().any(|range| range.contains(&address.to_canonical()))
    }

    /// A connector that refuses these addresses.
    pub fn around(self, below: Arc<dyn Connector>) -> Arc<dyn Connector> {
        if self.0.is_empty() { below } else { Arc::new(Filtering(self, below)) }
    }
}

struct Filtering(DeniedAddresses, Arc<dyn Connector>);

impl Connector for Filtering {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Io>> {
        let (denied, below) = (self.0.clone(), self.1.clone());
        Box::pin(async move {
            let why = "calls to this address are forbidden (--function-deny)";
            let mut result = Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
            for found in tokio::net::lookup_host(address).await? {
                if result.is_err() && !denied.contains(found.ip()) {
                    result = below.connect(found.to_string()).await;
                }
            }
            result
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use watertable_wire::rpc::TcpConnector;

    #[test]
    fn metadata_names_the_clouds_services_and_not_their_neighbours() {
        let denied = DeniedAddresses::parse(&["metadata".to_owned()]).unwrap();
        for (address, is_denied) in [
            ("169.254.170.23", true),
            ("::ffff:169.254.169.254", true),
            ("fd00:ec2::23", true),
            ("fd00:ec2::254", true),
            ("192.0.0.192", true),
            ("fd00:c1::a9fe:a9fe", true),
            ("fd00:42::42", true),
            ("fd00:42::43", false),
            ("10.0.0.1", false),
        ] {
            assert_eq!(denied.contains(address.parse().unwrap()), is_denied, "{address}");
        }
    }

    #[test]
    fn metadata_is_denied_whatever_else_the_operator_names() {
        let denies = |texts: &[&str]| {
            let texts: Vec<String> = texts.iter().map(ToString::to_string).collect();
            DeniedAddresses::of_operator(&texts).unwrap().contains("169.254.169.254".parse().unwrap())
        };
        assert!(denies(&[]) && denies(&["10.1.0.0/16"]) && denies(&["loopback"]));
        assert!(!denies(&["allow-metadata"]) && !denies(&["loopback", "allow-metadata"]));
    }

    #[tokio::test]
    async fn no_spelling_reaches_a_denied_address() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let connect = |denied: &str, host| {
            let connector =
                DeniedAddresses::parse(&[denied.to_owned()]).unwrap().around(Arc::new(TcpConnector));
            connector.connect(format!("{host}:{port}"))
        };
        for host in ["127.0.0.1", "localhost", "0.0.0.0", "[::ffff:127.0.0.1]", "2130706433"] {
            let error = connect("private", host).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::PermissionDenied, "{host}");
        }
        assert!(connect("metadata", "localhost").await.is_ok());
        assert!(DeniedAddresses::parse(&["privat".to_owned()]).is_err());
    }
}
