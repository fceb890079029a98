//! Errors of calls between nodes.

/// Why a call to another node has no answer.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The request was not sent, or the connection broke: it is unknown whether the node handled it.
    #[error("node {0} cannot be reached")]
    Unreachable(u64),
    /// No answer within the deadline.
    #[error("node {0} did not answer in time")]
    Deadline(u64),
    /// The node refused the request.
    #[error("node {node} refused: {reason}")]
    Refused {
        /// The node.
        node: u64,
        /// The reason it gave.
        reason: String,
    },
}
