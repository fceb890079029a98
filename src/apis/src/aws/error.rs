//! Errors as AWS's SDKs see them, in DynamoDB's words: status, type and message.

use bytes::Bytes;
use watertable_core::{
    access::signature,
    model::{self, json::Object},
    partition::{CancelReason, WriteRejection},
};
use watertable_engine::node::{Error, cancellation_code};

/// Why a request failed.
#[derive(Debug)]
pub(crate) enum Fault {
    /// The operation failed.
    Node(Error),
    /// An attribute value is invalid.
    Value(model::Error),
    /// The request is invalid; the message never gets an envelope (see `dynamodb::shape::violations`).
    Plain(String),
    /// The resource has no policy, or not the expected one; the message.
    NoPolicy(String),
    /// The body is not JSON or, with a message, its values have wrong kinds.
    Serialization(Option<String>),
    /// The operation does not exist; the target as sent.
    UnknownOperation(String),
    /// The operation belongs to a feature that is not here; what to use instead.
    Absent(&'static str),
    /// There is no global table; its name.
    NoGlobalTable(String),
    /// The signature is missing or wrong.
    Auth(signature::Fault),
    /// There are no access keys, and the client is not on this machine.
    NotLocal,
    /// There are no access keys, and the request comes from a web page that is not allowed.
    ForeignPage,
    /// The body is too large.
    TooLarge,
    /// The headers are too large.
    HeadersTooLarge,
    /// The encoding of the body is unknown, or the body does not match it.
    Encoding,
}

impl From<Error> for Fault {
    fn from(error: Error) -> Self {
        Self::Node(error)
    }
}

impl From<model::Error> for Fault {
    fn from(error: model::Error) -> Self {
        Self::Value(error)
    }
}

/// A fault as a client of the DynamoDB protocol sees it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Exception<'a> {
    /// The HTTP status.
    pub status: u16,
    /// The namespace of the type.
    pub namespace: &'static str,
    /// The name of the type, by which SDKs distinguish errors.
    pub name: &'static str,
    /// The text for people.
    pub message: Option<String>,
    /// The item that did not meet the condition, if requested.
    pub item: Option<&'a Bytes>,
    /// Why a transaction was cancelled.
    pub reasons: &'a [Option<CancelReason>],
}

const DYNAMODB: &str = "com.amazonaws.dynamodb.v20120810";
const VALIDATE: &str = "com.amazon.coral.validate";
const SERVICE: &str = "com.amazon.coral.service";

impl Fault {
    /// Converts a fault to its exception. SDKs repeat calls after throttling and 5xx; so throttling means that the call
    /// did not happen, 500 that it may have happened.
    ///
    /// Source: Amazon DynamoDB Developer Guide, "Error messages and codes".
    pub(crate) fn exception(&self) -> Exception<'_> {
        let service = |name, message| (400, SERVICE, name, message);
        let (status, namespace, name, message) = match self {
            Self::Node(error) => {
                let (status, namespace, name) = row(error);
                (status, namespace, name, Some(error.to_string()))
            }
            Self::Value(error) => (400, VALIDATE, "ValidationException", Some(error.to_string())),
            Self::Plain(message) => (400, VALIDATE, "ValidationException", Some(message.clone())),
            Self::NoPolicy(message) => (400, DYNAMODB, "PolicyNotFoundException", Some(message.clone())),
            Self::Serialization(message) => service("SerializationException", message.clone()),
            Self::UnknownOperation(target) => {
                service("UnknownOperationException", Some(format!("There is no such operation here: {target}")))
            }
            Self::Absent(alternative) => service("UnknownOperationException", Some((*alternative).to_owned())),
            Self::NoGlobalTable(name) => {
                (400, DYNAMODB, "GlobalTableNotFoundException", Some(format!("Global table not found: {name}")))
            }
            Self::Auth(fault) => service(fault.name(), Some(fault.to_string())),
            Self::NotLocal => service(
                "AccessDeniedException",
                Some(
                    "This cluster has no access keys yet, so it serves clients on its own machines only: make one there \
                     with `watertable key create`."
                        .to_owned(),
                ),
            ),
            Self::ForeignPage => service(
                "AccessDeniedException",
                Some(
                    "Web pages of other machines may not use this cluster: start its nodes with --cors and the origin of the page."
                        .to_owned(),
                ),
            ),
            Self::TooLarge => (413, SERVICE, "RequestEntityTooLargeException", None),
            Self::HeadersTooLarge => {
                service("ValidationException", Some("The headers of the request are too large".to_owned()))
            }
            Self::Encoding => (500, SERVICE, "InternalServerError", None),
        };
        let reasons = if let Self::Node(Error::Cancelled(reasons)) = self { &reasons[..] } else { &[] };
        let item = if let Self::Node(Error::ConditionFailed { item }) = self { item.as_ref() } else { None };
        Exception { status, namespace, name, message, item, reasons }
    }
}

/// Status, namespace and type of an operation's error.
fn row(error: &Error) -> (u16, &'static str, &'static str) {
    match error {
        Error::Invalid(_) => (400, VALIDATE, "ValidationException"),
        Error::NotFound(_) => (400, DYNAMODB, "ResourceNotFoundException"),
        Error::InUse(_) => (400, DYNAMODB, "ResourceInUseException"),
        Error::LimitExceeded(_) => (400, DYNAMODB, "LimitExceededException"),
        Error::ConditionFailed { .. } => (400, DYNAMODB, "ConditionalCheckFailedException"),
        Error::Denied(_) => (400, SERVICE, "AccessDeniedException"),
        Error::NoPolicy => (400, DYNAMODB, "PolicyNotFoundException"),
        Error::Archive(fault, _) => (400, DYNAMODB, fault.name()),
        Error::CollectionFull => (400, DYNAMODB, "ItemCollectionSizeLimitExceededException"),
        Error::Duplicate => (400, DYNAMODB, "DuplicateItemException"),
        Error::Conflict => (400, DYNAMODB, "TransactionConflictException"),
        Error::Cancelled(_) => (400, DYNAMODB, "TransactionCanceledException"),
        Error::InProgress => (400, DYNAMODB, "TransactionInProgressException"),
        Error::TokenUsed => (400, DYNAMODB, "IdempotentParameterMismatchException"),
        Error::Trimmed | Error::LostPosition => (400, DYNAMODB, "TrimmedDataAccessException"),
        Error::IteratorExpired => (400, DYNAMODB, "ExpiredIteratorException"),
        // Clients must not take damage for overload.
        Error::Unavailable(_) if error.is_damage() => (503, SERVICE, "ServiceUnavailable"),
        Error::Unavailable(_) | Error::Overloaded => (400, DYNAMODB, "ThrottlingException"),
        Error::DiskFull | Error::Moved | Error::Damaged | Error::MissingRecords(_) => {
            (503, SERVICE, "ServiceUnavailable")
        }
        Error::Unknown | Error::Internal | Error::OnlyReplicaDamaged => {
            (500, DYNAMODB, "InternalServerError")
        }
    }
}

impl Exception<'_> {
    /// The JSON member with the message; AWS's service model capitalizes it for some exceptions.
    pub(crate) fn message_member(&self) -> &'static str {
        let is_capital = [
            "SerializationException",
            "TransactionCanceledException",
            "TransactionInProgressException",
            "IdempotentParameterMismatchException",
        ];
        if is_capital.contains(&self.name) { "Message" } else { "message" }
    }

    /// Writes why a transaction was cancelled.
    pub(crate) fn reasons_out(&self, object: &mut Object<'_>) -> Result<(), model::Corrupt> {
        if self.reasons.is_empty() {
            return Ok(());
        }
        object.objects("CancellationReasons", self.reasons, |object, reason| {
            object.text("Code", cancellation_code(reason.as_ref()));
            let Some(reason) = reason else { return Ok(()) };
            object.text("Message", &reason.to_string());
            if let CancelReason::Rejected(WriteRejection::Condition { item: Some(item) }) = reason {
                object.item("Item", item)?;
            }
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_may_have_happened_is_a_5xx_of_an_operation() {
        for (error, status) in [
            (Error::Invalid("x".to_owned()), 400),
            (Error::Unavailable("x".to_owned()), 400),
            (Error::Overloaded, 400),
            (Error::Unknown, 500),
            (Error::Internal, 500),
            (Error::ConditionFailed { item: None }, 400),
        ] {
            assert_eq!(Fault::Node(error).exception().status, status);
        }
    }
}
