//! The connections that a node makes: to other nodes, to functions and to other services; and their certificates.

#![cfg_attr(not(test), warn(unreachable_pub))]

pub mod http_client;
pub mod peers;
pub mod proof;
pub mod threads;
pub mod tls;
