//! Calls between nodes: generated messages, connections, and items that stay in their stored encoding.
//!
//! - [`wire`] is the generated code of `proto/`.
//! - [`Codec`] encodes and decodes them. It refuses requests that would take too much memory (`weight`).
//! - [`item`] is the `Item` message: stored bytes, copied into answers without being decoded.
//! - [`Connector`] and [`Io`] are the interface to the network: TCP in production, turmoil in simulation.
//! - [`Peers`] keeps one connection to every other node. All Raft messages of all groups to that node share one
//!   long-lived stream; messages that wait are sent together as one [`Frame`](wire::peer::Frame). Answers come back
//!   on the same stream, matched by id. Pings on it show which nodes are alive and how far their clocks are apart.
//! - [`answer`] is the other end of such a stream.
//! - A second stream on that connection carries small forwarded calls ([`Peers::call`]), which [`answer_calls`] performs.
//! - [`Secret`] authenticates nodes to each other: every call between them carries it.
//! - [`SecureConnector`] adds TLS to a connector.
//! - [`HttpClient`] calls programs that are not nodes: the functions of triggers.
//!
//! Every request has a deadline, chosen by the caller. The queue to a node is bounded (`peers`): when it is full, a
//! request fails at once as [`Error::Unreachable`]. Without a connection it fails when the next attempt to connect
//! does. Raft retries by itself.
//!
//! Decision: each pair of nodes has two connections, one for the requests of each node, instead of one for both. That
//! costs one more socket per pair, but no rules are needed for who connects and who answers after a failure.

mod address;
mod calls;
mod codec;
mod connect;
#[cfg(feature = "server")]
mod denied;
mod error;
mod exchange;
#[cfg(feature = "server")]
mod http_client;
pub mod item;
mod peers;
mod secret;
mod secure;
#[cfg(feature = "server")]
mod weight;
pub mod wire;

pub use address::{host_of, is_one_machine, stands_for_all};
pub use calls::{Call, answer_calls};
pub use codec::Codec;
pub use connect::{
    Connector, FRAME_BYTES_MAX, Io, Remote, TcpConnector, channel, connect_error, describe_connect_error,
};
#[cfg(feature = "server")]
pub use denied::{DeniedAddresses, UnknownAddresses};
pub use error::Error;
pub use exchange::{Answer, answer};
#[cfg(feature = "server")]
pub use http_client::{HttpAnswer, HttpClient, HttpError};
pub use peers::{NodeClient, Peers, Self_};
pub use secret::{Presenting, Secret, SecretError, Secrets};
pub use secure::{Authorities, SecureConnector, is_of_tls};
#[cfg(feature = "server")]
pub use weight::DESCRIBED;
