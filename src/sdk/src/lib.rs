//! The client of AWS's protocols, and the one source of credentials for `follow`, S3 and KMS.
//!
//! - `settings` has AWS's variables and profiles, and `endpoints` the addresses of its services.
//! - `network` connects, through a proxy and with the authorities that the variables name.
//! - `credentials` finds keys, and renews them.
//! - `table` has the definition and the description of a table.
//! - `client` signs and repeats calls. S3's are made by `object_store`, with this network and these credentials.
//!
//! AWS's own crates are not used because they take longer to build than the rest of the libraries together.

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
