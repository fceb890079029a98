//! Routes each request to the node that can execute it, which may be this one.
//!
//! A request is a type ([`request`]) with a response type ([`wire`]) and one of three addressees. The addressee's trait
//! holds the request's only handler, which runs for local and remote callers alike.
//!
//! | addressee | trait | sent with |
//! |---|---|---|
//! | a partition's leader, or any replica | [`partition::PartitionRequest`] | `send`, `send_by_key` |
//! | the catalog's leader | [`catalog::CatalogRequest`] | `send_to_catalog` |
//! | every node | [`broadcast::NodeRequest`] | `broadcast` |
//!
//! [`attempts`] decides what is retried, [`call`] carries one attempt to another node, and [`service`] receives it there.
//! [`client_reads`] decides which replica serves a read of a client.

pub(super) mod attempts;
pub(super) mod broadcast;
mod call;
pub(super) mod catalog;
mod client_reads;
mod damaged_pages;
mod damaged_reads;
mod dictionary;
pub(super) mod items;
pub(super) mod leaders;
mod page_round;
pub(super) mod partition;
pub(super) mod request;
pub(super) mod service;
pub(super) mod transactions;
pub(super) mod turns;
pub(super) mod vectors;
mod wire;
