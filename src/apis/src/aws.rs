//! What AWS's protocols over HTTP share: reading and authenticating a request, errors, and the JSON response.

#![cfg_attr(not(test), warn(clippy::wildcard_enum_match_arm))] // handle each new variant explicitly

pub(crate) mod compression;
pub(crate) mod cors;
pub(crate) mod error;
pub(crate) mod request;
pub(crate) mod response;
