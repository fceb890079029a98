//! What clients and nodes share: generated messages, connections, and items that stay in their stored encoding.
//!
//! - [`wire`] is the generated code of `proto/`.
//! - [`Codec`] encodes and decodes it. It refuses requests that would take too much memory (`weight`).
//! - [`item`] is the `Item` message: stored bytes, copied into responses without being decoded.
//! - [`Connector`] and [`Io`] are the interface to the network: TCP in production, turmoil in simulation.
//! - [`CLUSTER_HEADER`] tells clusters apart.
//! - [`Secret`] authenticates nodes to each other: every call between them carries it.
//! - [`SecureConnector`] adds TLS to a connector.

mod address;
mod cluster;
mod codec;
mod connect;
pub mod item;
mod secret;
mod secure;
#[cfg(feature = "server")]
mod weight;
pub mod wire;

pub use address::{host_of, is_one_machine, stands_for_all};
pub use cluster::{
    CLUSTER_HEADER, MINORITY_HEADER, NO_CLUSTER, NODES_HEADER, cluster_named_in, continues_cluster,
    recovered_cluster_id,
};
pub use codec::Codec;
pub use connect::{
    Connector, FRAME_BYTES_MAX, Io, Remote, TcpConnector, channel, connect_error, connect_within,
    describe_connect_error,
};
pub use secret::{Presenting, Secret, SecretError, Secrets};
pub use secure::{Authorities, ClientIdentity, SecureConnector, is_of_tls, tls_client_builder, tls_provider};
#[cfg(feature = "server")]
pub use weight::DESCRIBED;
