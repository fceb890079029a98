//! Sorts the errors of the crate `object_store` by what their caller does next.

use std::{io, time::Duration};

use hyper::StatusCode;
use object_store::RetryError;

use super::Error;

/// How long anything may take, with its retries. A file system on the network may hang, too.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The codes with which S3 says "400" of something that passes. Source: Amazon S3 API Reference, "Error responses".
const PASSING_CODES: [&str; 5] =
    ["RequestTimeout", "ExpiredToken", "TokenRefreshRequired", "IncompleteBody", "BadDigest"];

/// Runs a request for the object or folder `path`.
pub(super) async fn run<T>(
    path: &str,
    request: impl Future<Output = object_store::Result<T>>,
) -> Result<T, Error> {
    let late = |_| Error::Unavailable(format!("the store has not answered within {} s", TIMEOUT.as_secs()));
    tokio::time::timeout(TIMEOUT, request).await.map_err(late)?.map_err(|error| classify(path, &error))
}

fn classify(path: &str, error: &object_store::Error) -> Error {
    let causes = || std::iter::successors(Some(error as &dyn std::error::Error), |it| it.source());
    let response = causes().find_map(|cause| cause.downcast_ref::<RetryError>());
    if let Some((status, body)) = response.and_then(|it| Some((it.status()?, it.body().unwrap_or_default())))
    {
        return of_response(path, status, body);
    }
    if matches!(error, object_store::Error::NotFound { .. }) {
        return Error::Missing(path.to_owned());
    }
    let cause = causes().last().map(ToString::to_string).unwrap_or_default();
    if causes().any(|cause| cause.is::<object_store::path::Error>()) {
        return Error::Refused(format!("the store has a key that cannot be read: {cause}"));
    }
    // The errors of a connection say nothing of the store.
    let of_file = causes().find_map(|cause| cause.downcast_ref::<io::Error>()).filter(|_| response.is_none());
    match of_file.map(io::Error::kind) {
        Some(io::ErrorKind::PermissionDenied) => denied(&cause),
        Some(
            io::ErrorKind::AlreadyExists
            | io::ErrorKind::InvalidFilename
            | io::ErrorKind::IsADirectory
            | io::ErrorKind::NotADirectory
            | io::ErrorKind::QuotaExceeded
            | io::ErrorKind::ReadOnlyFilesystem
            | io::ErrorKind::StorageFull,
        ) => refused(&cause),
        _ => Error::Unavailable(format!("the store has failed: {cause}")),
    }
}

/// S3 explains itself in XML.
fn of_response(path: &str, status: StatusCode, body: &str) -> Error {
    let element = |name: &str| Some(body.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    let code = element("Code");
    let cause = match (code, element("Message").filter(|message| !message.is_empty())) {
        (Some(code), Some(message)) => format!("{code}: {message}"),
        (Some(code), None) => code.to_owned(),
        (None, _) => status.to_string(),
    };
    let passes = code.is_some_and(|code| PASSING_CODES.contains(&code));
    match status.as_u16() {
        _ if code == Some("NoSuchBucket") => {
            Error::NoBucket("The specified bucket does not exist".to_owned())
        }
        404 if code == Some("NoSuchKey") => Error::Missing(path.to_owned()),
        // A proxy says so while the server behind it is away.
        404 => Error::Unavailable(format!("the store has failed: {cause}, and not in the words of S3")),
        401 | 403 => denied(&cause),
        300..=407 | 410..=428 | 501 if !passes => refused(&cause),
        _ => Error::Unavailable(format!("the store has failed: {cause}")),
    }
}

fn denied(cause: &str) -> Error {
    Error::Denied(format!("the store denies access: {cause}"))
}

fn refused(cause: &str) -> Error {
    Error::Refused(format!("the store refuses the request: {cause}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_lasts_or_passes_by_its_status_and_code() {
        let of = |status, code: &str| {
            let body = format!("<Error><Code>{code}</Code><Message>403 Forbidden</Message></Error>");
            of_response("a", StatusCode::from_u16(status).unwrap(), &body)
        };
        assert!(matches!(of(404, "NoSuchKey"), Error::Missing(_)));
        assert!(matches!(
            of_response("a", StatusCode::NOT_FOUND, "404 page not found"),
            Error::Unavailable(_)
        ));
        assert!(matches!(of(404, "NoSuchBucket"), Error::NoBucket(_)));
        assert!(matches!(of(403, "AccessDenied"), Error::Denied(_)));
        assert_eq!(of(400, "KeyTooLongError"), refused("KeyTooLongError: 403 Forbidden"));
        assert!(matches!(of(501, "NotImplemented"), Error::Refused(_)));
        for (status, code) in
            [(400, "RequestTimeout"), (429, "Slow"), (503, "SlowDown"), (409, "OperationAborted")]
        {
            assert!(matches!(of(status, code), Error::Unavailable(_)), "{code}");
        }
    }
}
