//! Why a policy is refused.

/// Why a text is not a valid policy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("Invalid policy document: {0}")]
pub struct PolicyError(pub(super) String);
