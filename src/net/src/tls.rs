//! TLS on a node's one port, for clients and for other nodes.
//!
//! ```text
//!                      ┌─ asks for the name of nodes ─► certificates of the cluster's authority, on both sides (`nodes`)
//! ClientHello (`port`) ┤
//!                      └─ asks for any other name ────► the operator's certificate, or one that the node made (`clients`)
//! ```
//!
//! So browsers are never asked for a certificate, and the operator's certificate has no say in who is a node.
//!
//! Decisions:
//! - The key of the cluster's authority is derived from the cluster's secret, so every node can issue its own certificate.
//!   There is nothing else to store, hand over or renew, and rotating the secret rotates the authority. The price: one
//!   node can pose as another, and the secret must be too long to guess. Nodes trust each other fully in any case.
//! - Certificates of nodes do not expire: a wrong clock must not cut a node off.
//! - A certificate for clients that is [out of date](Validity) never replaces a valid one. But a node starts with it: the
//!   other nodes need that node, and do not look at this certificate.
//! - An [`Invitation`] is verified by computing it again, so it needs no state. It can be used until it expires.

mod clients;
mod invitation;
mod nodes;
mod port;
mod validity;

pub use clients::{Certificate, CertificateSource, Error, new_authority};
pub use invitation::Invitation;
pub use nodes::{SECRET_LEN_MIN, connector_with};
pub use port::Tls;
pub use validity::{OutOfDate, Validity};
