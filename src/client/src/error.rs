//! Errors of calls, by what the caller can do next.

use tonic::{Code, Status};
use tonic_types::StatusExt;
use watertable_core::model::Item;

use super::method::Intent;

const CONDITION_FAILED: &str = "ConditionalCheckFailedException";
/// The reason for an acknowledgement that comes too late.
pub(super) const NOT_OWNED: &str = "AcknowledgementRefused";

/// Why a call failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The request is wrong and will never succeed. Nothing was changed.
    #[error("{0}")]
    Invalid(Box<Answer>),
    /// The cluster answered no: a condition failed, a table does not exist, a position is trimmed. Nothing was changed.
    #[error("{0}")]
    Rejected(Box<Answer>),
    /// The call did not happen: no leader, no node, or overload. The client tried until its deadline; try again later.
    #[error("{0}")]
    Unavailable(Box<Answer>),
    /// The write may have happened, or may still happen.
    #[error("{0}")]
    Unknown(Box<Answer>),
    /// The cluster failed internally, or its answer does not follow the protocol. A write may have happened.
    #[error("{0}")]
    Fatal(Box<Answer>),
}

/// The kinds of `Error`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// The request is wrong.
    Invalid,
    /// The cluster answered no.
    Rejected,
    /// The call did not happen.
    Unavailable,
    /// The write may have happened.
    Unknown,
    /// Internal failure.
    Fatal,
}

impl Kind {
    /// The name used in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::Invalid => "invalid",
            Self::Rejected => "rejected",
            Self::Unavailable => "unavailable",
            Self::Unknown => "unknown",
            Self::Fatal => "fatal",
        }
    }
}

/// The details of an error.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The gRPC code.
    pub code: Code,
    /// DynamoDB's name of the error ("ConditionalCheckFailedException"); empty if no node answered.
    pub reason: String,
    /// Text for people.
    pub message: String,
    /// The item that did not meet the condition, if it exists and was requested.
    pub item: Option<Item>,
}

impl Answer {
    /// The answer to a write whose condition did not hold.
    pub(super) fn condition_failed(item: Option<Item>) -> Self {
        let (reason, message) = (CONDITION_FAILED.to_owned(), "The conditional request failed".to_owned());
        Self { code: Code::FailedPrecondition, reason, message, item }
    }
}

impl std::fmt::Display for Answer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.reason.as_str() {
            "" => f.write_str(&self.message),
            reason => write!(f, "{reason}: {}", self.message),
        }
    }
}

impl Error {
    pub(super) fn new(kind: Kind, answer: Answer) -> Self {
        let answer = Box::new(answer);
        match kind {
            Kind::Invalid => Self::Invalid(answer),
            Kind::Rejected => Self::Rejected(answer),
            Kind::Unavailable => Self::Unavailable(answer),
            Kind::Unknown => Self::Unknown(answer),
            Kind::Fatal => Self::Fatal(answer),
        }
    }

    /// An error found by the client itself.
    pub(super) fn local(kind: Kind, message: impl Into<String>) -> Self {
        let code = match kind {
            Kind::Invalid => Code::InvalidArgument,
            Kind::Rejected => Code::FailedPrecondition,
            Kind::Unavailable => Code::Unavailable,
            Kind::Unknown => Code::Aborted,
            Kind::Fatal => Code::Internal,
        };
        Self::new(kind, Answer { code, reason: String::new(), message: message.into(), item: None })
    }

    /// An answer that violates the protocol.
    pub(super) fn malformed(what: impl std::fmt::Display) -> Self {
        Self::local(Kind::Fatal, format!("the answer cannot be understood: {what}"))
    }

    /// Turns "did not happen" into "unknown", because an earlier attempt of the same call may have happened.
    pub(super) fn after_unknown(self) -> Self {
        match self {
            Self::Unavailable(answer) => Self::Unknown(answer),
            other => other,
        }
    }

    /// The kind of the error.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Invalid(_) => Kind::Invalid,
            Self::Rejected(_) => Kind::Rejected,
            Self::Unavailable(_) => Kind::Unavailable,
            Self::Unknown(_) => Kind::Unknown,
            Self::Fatal(_) => Kind::Fatal,
        }
    }

    /// The details.
    pub fn answer(&self) -> &Answer {
        match self {
            Self::Invalid(answer)
            | Self::Rejected(answer)
            | Self::Unavailable(answer)
            | Self::Unknown(answer)
            | Self::Fatal(answer) => answer,
        }
    }

    /// DynamoDB's name of the error; empty if no node answered.
    pub fn reason(&self) -> &str {
        &self.answer().reason
    }

    /// Text for people.
    pub fn message(&self) -> &str {
        &self.answer().message
    }

    /// The gRPC code.
    pub fn code(&self) -> Code {
        self.answer().code
    }

    /// Whether a transaction was cancelled because it acknowledged records that are acknowledged already, or whose shard has
    /// gone to another member.
    pub fn is_acknowledgement_refused(&self) -> bool {
        self.reason() == NOT_OWNED
    }

    /// Whether a running read of a stream has reached records that are missing from the archive.
    pub fn lacks_records(&self) -> bool {
        self.reason() == "MissingRecords"
    }

    /// Whether a condition did not hold.
    pub fn is_condition_failed(&self) -> bool {
        self.reason() == CONDITION_FAILED
    }

    /// The item that did not meet the condition, if it exists and was requested.
    pub fn item(&self) -> Option<&Item> {
        self.answer().item.as_ref()
    }

    /// Whether the table, stream, shard or other object does not exist.
    pub fn is_not_found(&self) -> bool {
        self.code() == Code::NotFound
    }
}

/// The kind of error for a gRPC code, when the call is not repeated.
pub(super) fn kind_of(code: Code, intent: Intent, sent: Sent) -> Kind {
    let lost = match (intent, sent) {
        (Intent::Write | Intent::WriteOnce, Sent::Maybe | Sent::Answered) => Kind::Unknown,
        (Intent::Write | Intent::WriteOnce, Sent::No) | (Intent::Read, _) => Kind::Unavailable,
    };
    if sent != Sent::Answered {
        return lost;
    }
    match code {
        Code::InvalidArgument | Code::OutOfRange | Code::Unimplemented => Kind::Invalid,
        Code::PermissionDenied | Code::Unauthenticated => Kind::Invalid,
        Code::NotFound | Code::AlreadyExists | Code::FailedPrecondition => Kind::Rejected,
        Code::ResourceExhausted | Code::Unavailable => Kind::Unavailable,
        Code::Aborted | Code::DeadlineExceeded | Code::Cancelled | Code::Unknown => lost,
        Code::Ok | Code::Internal | Code::DataLoss => Kind::Fatal,
    }
}

impl From<&Status> for Answer {
    fn from(status: &Status) -> Self {
        let reason = status.get_details_error_info().map(|info| info.reason).unwrap_or_default();
        let mut message = status.message().to_owned();
        // A server sends no message for a call that it does not know.
        if message.is_empty() && status.code() == Code::Unimplemented {
            "the node does not know this call: it may run an earlier version".clone_into(&mut message);
        }
        // tonic's message is only "transport error"; the cause is in the sources.
        let mut source = std::error::Error::source(status);
        while let Some(error) = source {
            let text = error.to_string();
            if !message.contains(&text) {
                message = format!("{message}: {text}");
            }
            source = error.source();
        }
        Self { code: status.code(), reason, message, item: None }
    }
}

/// How far a failed call got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sent {
    /// There was no connection, so nothing was sent.
    No,
    /// The connection broke or time ran out when the request may already have been sent.
    Maybe,
    /// The node answered.
    Answered,
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic_types::ErrorDetails;

    #[test]
    fn codes_have_the_kinds_of_the_protocol() {
        let answered = |code, intent| kind_of(code, intent, Sent::Answered);
        for intent in [Intent::Read, Intent::Write] {
            assert_eq!(answered(Code::InvalidArgument, intent), Kind::Invalid);
            assert_eq!(answered(Code::NotFound, intent), Kind::Rejected);
            assert_eq!(answered(Code::AlreadyExists, intent), Kind::Rejected);
            assert_eq!(answered(Code::FailedPrecondition, intent), Kind::Rejected);
            assert_eq!(answered(Code::ResourceExhausted, intent), Kind::Unavailable);
            assert_eq!(answered(Code::Unavailable, intent), Kind::Unavailable);
            assert_eq!(answered(Code::Internal, intent), Kind::Fatal);
            assert_eq!(kind_of(Code::Unavailable, intent, Sent::No), Kind::Unavailable);
        }
        assert_eq!(answered(Code::Aborted, Intent::Write), Kind::Unknown);
        assert_eq!(answered(Code::DeadlineExceeded, Intent::Write), Kind::Unknown);
        assert_eq!(answered(Code::DeadlineExceeded, Intent::Read), Kind::Unavailable);
    }

    #[test]
    fn a_connection_that_broke_leaves_a_write_unknown_whatever_the_code() {
        for code in [Code::Unavailable, Code::Unknown, Code::Internal, Code::Cancelled, Code::InvalidArgument]
        {
            assert_eq!(kind_of(code, Intent::Write, Sent::Maybe), Kind::Unknown, "{code:?}");
            assert_eq!(kind_of(code, Intent::Read, Sent::Maybe), Kind::Unavailable, "{code:?}");
        }
    }

    #[test]
    fn a_call_that_the_node_does_not_know_has_a_message() {
        assert!(Answer::from(&Status::unimplemented("")).message.contains("earlier version"));
    }

    #[test]
    fn reason_comes_from_the_details() {
        let nothing = std::collections::HashMap::new();
        let details = ErrorDetails::with_error_info("ConditionalCheckFailedException", "watertable", nothing);
        let status =
            Status::with_error_details(Code::FailedPrecondition, "The conditional request failed", details);
        let error = Error::new(Kind::Rejected, Answer::from(&status));
        assert_eq!(error.reason(), "ConditionalCheckFailedException");
        assert_eq!(error.to_string(), "ConditionalCheckFailedException: The conditional request failed");
        assert_eq!(error.kind().name(), "rejected");
        assert!(error.is_condition_failed());
        // The same error, when the response carries the requested item.
        let told = Error::new(Kind::Rejected, Answer::condition_failed(Some(Item::new())));
        assert_eq!(told.to_string(), error.to_string());
        assert_eq!((told.item(), error.item()), (Some(&Item::new()), None));
    }
}
