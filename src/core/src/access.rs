//! Authentication and authorization: signatures say who asks, policies say what they may do.
//!
//! - [`signature`]: AWS Signature Version 4, as AWS's SDKs sign requests. All APIs verify it here.
//! - [`Credentials`]: a key with its secret, which signs a client's gRPC calls the same way.
//! - [`Policy`]: IAM's policy language. [`decide`] evaluates policies for a [`Request`].
//!
//! Pure: the time and the secrets are arguments. `guard` applies all this to the requests of a node.
//!
//! Decisions:
//! - gRPC calls are signed like requests to AWS, as those of the service `watertable` with an unsigned body. So programs
//!   in other languages sign them with what AWS gives them. The secret never leaves the client. But only path, host and
//!   time are signed: without TLS, an attacker on the network can change the messages of a call.
//! - A policy with an element that is not understood is refused. Ignoring a condition would allow more than was meant.

mod condition;
mod credentials;
mod error;
mod pattern;
mod policy;
mod request;
pub mod signature;
mod timestamp;

#[cfg(test)]
mod policy_test;

pub use credentials::{Credentials, Unsigned};
pub use error::PolicyError;
pub use policy::{Denial, Policy, PolicyKind, decide, decide_for_bucket};
pub use request::{Detail, ItemAccess, Request, User};
