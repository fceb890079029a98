//! The client of AWS's protocols, and the one source of credentials for `follow`, S3 and KMS.
//!
//! - `settings` has AWS's variables and profiles, and `endpoints` the addresses of its services.
//! - `network` connects, through a proxy and with the authorities that the variables name.
//! - `credentials` finds keys, and renews them.
//! - `table` has the definition and the description of a table.
//! - `client` signs and repeats calls. S3's are made by `object_store`, with this network and these credentials.
//!
//! AWS's own crates find the credentials. The client is ours, because it repeats a call at several addresses.

#![cfg_attr(not(test), warn(unreachable_pub))]

mod client;
mod credentials;
pub mod endpoints;
mod network;
mod settings;
pub mod table;

pub use client::{Call, Client, Fault, Operation, Protocol, encode, parse};
pub use credentials::{CredentialSource, CredentialsError, Provider, Session};
pub use network::Network;
pub use settings::Settings;

/// The texts of the causes of an error of AWS's crates. Its own says only that there is an error, and its debug form may quote a response with secrets.
fn causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |cause| (*cause).source());
    causes.map(ToString::to_string).collect::<Vec<_>>().join(": ")
}

/// The machine's time, ms since 1970.
#[expect(clippy::disallowed_methods, reason = "other services judge a signature by the real time")]
fn machine_ms() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |since| since.as_millis() as u64)
}

#[expect(clippy::disallowed_methods, reason = "the simulator makes no such calls")]
fn random() -> u64 {
    rand::random()
}
