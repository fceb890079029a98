//! Errors of calls between nodes.

/// Why a call to another node has no response.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The request was not sent, or the connection broke: it is unknown whether the node handled it.
    #[error("node {0} cannot be reached")]
    Unreachable(u64),
    /// No response within the timeout.
    #[error("node {0} did not respond in time")]
    Timeout(u64),
    /// The node refused the request.
    #[error("node {node} refused: {reason}")]
    Refused {
        /// The node.
        node: u64,
        /// The reason it gave.
        reason: String,
    },
}
