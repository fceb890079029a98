//! What AWS's protocols over HTTP share: reading and authenticating a request, errors, and the JSON response.

#![cfg_attr(not(test), warn(clippy::wildcard_enum_match_arm))] // handle each new variant explicitly

pub mod compression;
pub mod cors;
pub mod error;
pub mod request;
pub mod response;
