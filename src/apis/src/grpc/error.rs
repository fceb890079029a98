//! Maps errors to gRPC statuses: code, reason (DynamoDB's name of the error) and message.

use std::time::Duration;

use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};
use watertable_core::catalog::archive::ArchiveFault;
use watertable_engine::node::Error;

const DOMAIN: &str = "watertable";
/// When to try again after a refusal for overload.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// A message may quote megabytes of its request, but travels twice in the trailers, of which clients take 16 KiB or less.
const MESSAGE_BYTES_MAX: usize = 3 * 1024;

/// The status of an error.
pub(crate) fn status(error: &Error) -> Status {
    let (code, reason) = match error {
        Error::Invalid(_) => (Code::InvalidArgument, "ValidationException"),
        Error::NotFound(_) => (Code::NotFound, "ResourceNotFoundException"),
        Error::InUse(_) => (Code::AlreadyExists, "ResourceInUseException"),
        Error::LimitExceeded(_) => (Code::FailedPrecondition, "LimitExceededException"),
        Error::ConditionFailed { .. } => (Code::FailedPrecondition, "ConditionalCheckFailedException"),
        Error::Denied(_) => (Code::PermissionDenied, "AccessDeniedException"),
        Error::NoPolicy => (Code::NotFound, "PolicyNotFoundException"),
        Error::Archive(fault, _) if fault.name().ends_with("NotFoundException") => {
            (Code::NotFound, fault.name())
        }
        Error::Archive(fault, _) => (Code::FailedPrecondition, fault.name()),
        Error::CollectionFull => (Code::FailedPrecondition, "ItemCollectionSizeLimitExceededException"),
        Error::Duplicate => (Code::FailedPrecondition, "DuplicateItemException"),
        Error::Conflict => (Code::FailedPrecondition, "TransactionConflictException"),
        Error::Cancelled(_) => (Code::FailedPrecondition, "TransactionCanceledException"),
        Error::InProgress => (Code::Aborted, "TransactionInProgressException"),
        Error::TokenUsed => (Code::FailedPrecondition, "IdempotentParameterMismatchException"),
        Error::Trimmed | Error::LostPosition => (Code::FailedPrecondition, "TrimmedDataAccessException"),
        Error::IteratorExpired => (Code::FailedPrecondition, "ExpiredIteratorException"),
        Error::Unavailable(_)
        | Error::DiskFull
        | Error::Moved
        | Error::Damaged
        | Error::MissingRecords(_) => (Code::Unavailable, "ServiceUnavailable"),
        Error::Overloaded => (Code::ResourceExhausted, "ThrottlingException"),
        Error::Unknown => (Code::Aborted, "OutcomeUnknown"),
        Error::Internal | Error::OnlyReplicaDamaged => (Code::Internal, "InternalServerError"),
    };
    let mut details = ErrorDetails::with_error_info(reason, DOMAIN, []);
    if *error == Error::Overloaded {
        details.set_retry_info(Some(RETRY_AFTER));
    }
    let mut message = error.to_string();
    if message.len() > MESSAGE_BYTES_MAX {
        message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
        message.push_str("...");
    }
    Status::with_error_details(code, message, details)
}

/// The status that ends an open subscription or a consumer's call. After UNAVAILABLE, clients open such a call again without
/// telling the program, which would then wait for missing records in silence.
pub(crate) fn ending_status(error: &Error) -> Status {
    let Error::MissingRecords(message) = error else { return status(error) };
    let details = ErrorDetails::with_error_info("MissingRecords", DOMAIN, []);
    Status::with_error_details(Code::DataLoss, message, details)
}

/// The error that a status was made of.
pub(super) fn of(status: &Status) -> Error {
    let reason = status.get_details_error_info().map(|info| info.reason).unwrap_or_default();
    let message = status.message().to_owned();
    if let Some(fault) = ArchiveFault::ALL.into_iter().find(|fault| fault.name() == reason) {
        return Error::Archive(fault, message);
    }
    match (status.code(), reason.as_str()) {
        (Code::InvalidArgument, _) => Error::Invalid(message),
        (Code::PermissionDenied, _) => Error::Denied(message),
        (Code::NotFound, _) => Error::NotFound(message),
        (Code::AlreadyExists, _) => Error::InUse(message),
        (Code::FailedPrecondition, "TrimmedDataAccessException") => Error::Trimmed,
        (Code::FailedPrecondition, "ExpiredIteratorException") => Error::IteratorExpired,
        (Code::FailedPrecondition, "LimitExceededException") => Error::LimitExceeded(message),
        (Code::FailedPrecondition, _) => Error::ConditionFailed { item: None },
        (Code::Unavailable, _) if message == Error::DiskFull.to_string() => Error::DiskFull,
        (Code::Unavailable, _) => Error::Unavailable(message.trim_start_matches("unavailable: ").to_owned()),
        (Code::ResourceExhausted, _) => Error::Overloaded,
        (Code::Aborted, _) => Error::Unknown,
        _ => Error::internal("a call within the node failed", status),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_happened_can_be_told_from_the_code() {
        for (error, code) in [
            (Error::Invalid("x".to_owned()), Code::InvalidArgument),
            (Error::Unavailable("x".to_owned()), Code::Unavailable),
            (Error::DiskFull, Code::Unavailable),
            (Error::Overloaded, Code::ResourceExhausted),
            (Error::Unknown, Code::Aborted),
            (Error::ConditionFailed { item: None }, Code::FailedPrecondition),
            (Error::LimitExceeded("x".to_owned()), Code::FailedPrecondition),
            (Error::Trimmed, Code::FailedPrecondition),
            (Error::Archive(ArchiveFault::BackupNotFound, "x".to_owned()), Code::NotFound),
            (Error::IteratorExpired, Code::FailedPrecondition),
        ] {
            let status = status(&error);
            assert_eq!(status.code(), code);
            assert!(status.get_details_error_info().is_some());
            assert_eq!(status.get_details_retry_info().is_some(), error == Error::Overloaded);
            assert_eq!(of(&status), error);
        }
    }
}
