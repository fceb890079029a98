//! What the response of a function means.
//!
//! Sources: AWS Lambda Developer Guide, "Using AWS Lambda with Amazon DynamoDB" (partial batch responses, tumbling
//! windows); AWS Lambda API Reference, "Invoke"; and behaviour recorded from AWS.

use bytes::Bytes;
use serde_json::Value;

use crate::stream::SequenceNumber;

/// Largest state of a tumbling window, bytes. Source: AWS Lambda Developer Guide, "Tumbling windows".
pub(crate) const STATE_BYTES_MAX: usize = 1024 * 1024;
/// Most characters kept of an error's text.
const ERROR_CHARS_MAX: usize = 500;

/// How a function is reached, which decides what its response means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InvokeProtocol {
    /// By Lambda's Invoke API: a failure of the function may come with status 200.
    Lambda,
    /// As a webhook: any status that is not 2xx is a failure.
    Webhook,
}

impl InvokeProtocol {
    /// The protocol of an address: the Invoke API has a path of its own.
    pub fn of(target: &str) -> Self {
        let is_invoke = target.contains("/2015-03-31/functions/") && target.contains("/invocations");
        if is_invoke { Self::Lambda } else { Self::Webhook }
    }
}

/// A function's response, before it is interpreted.
#[derive(Clone, Debug)]
pub struct FunctionResponse {
    /// The HTTP status.
    pub status: u16,
    /// The header `X-Amz-Function-Error`: the kind of failure, if the function failed.
    pub function_error: Option<String>,
    /// Whether it has the header `X-Amzn-ErrorType`, by which an error of Lambda itself is known.
    pub has_error_type: bool,
    /// What the function returned.
    pub body: Bytes,
}

/// What a response means for the batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The whole batch is delivered.
    Delivered {
        /// The new state of the tumbling window, as JSON; empty without a tumbling window.
        state: Bytes,
    },
    /// This record and all later ones have failed.
    FailedFrom {
        /// The first record that failed.
        number: SequenceNumber,
        /// As in `Delivered`: the state after the records before this one.
        state: Bytes,
    },
    /// The function failed, and with it the whole batch.
    Failed(CallFailure),
    /// The function was not called, because it was throttled, unreachable or not ready. This does not count as an attempt.
    Busy(CallFailure),
}

impl Verdict {
    /// Why the whole batch has failed, if it has.
    pub fn failure_mut(&mut self) -> Option<&mut CallFailure> {
        match self {
            Self::Failed(failure) | Self::Busy(failure) => Some(failure),
            Self::Delivered { .. } | Self::FailedFrom { .. } => None,
        }
    }
}

/// Why a call failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallFailure {
    /// A description for people.
    pub error: String,
    /// The HTTP status, if there was one.
    pub status: Option<u16>,
    /// Lambda's name for the kind of failure, if it has one.
    pub function_error: Option<String>,
    /// What is to blame.
    pub cause: FailureCause,
    /// How long the webhook has asked to be left alone, by `Retry-After`, ms.
    pub retry_after_ms: u64,
}

/// What is to blame for a failed call. Lambda always blames the records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureCause {
    /// The records: the failure counts as an attempt.
    Records,
    /// The webhook is down, because it has also failed a call without records. That counts only once it has lasted too long.
    Outage,
    /// The webhook has answered 413. Several records are tried again in halves, and that does not count.
    Size,
}

impl CallFailure {
    /// A failure with nothing but a description.
    pub fn new(error: impl Into<String>) -> Self {
        Self {
            error: error.into(),
            status: None,
            function_error: None,
            cause: FailureCause::Records,
            retry_after_ms: 0,
        }
    }
}

/// How a function reports which records have failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reports {
    /// Its response is ignored, as Lambda does unless it is told otherwise.
    Ignored,
    /// It may respond with anything, but a list of failures counts.
    Optional,
    /// Its response must be empty or a report.
    Required,
}

/// What is needed to interpret a response.
#[derive(Clone, Copy)]
pub struct ResponseContext<'a> {
    /// How the function is reached.
    pub protocol: InvokeProtocol,
    /// How `batchItemFailures` in the response is read.
    pub reports: Reports,
    /// Whether it must return the state of a tumbling window.
    pub wants_state: bool,
    /// The record of the batch that has this name.
    pub number_of: &'a dyn Fn(&str) -> Option<SequenceNumber>,
}

impl FunctionResponse {
    /// What the response means for a batch.
    pub fn verdict(&self, context: ResponseContext<'_>) -> Verdict {
        let failed = |error| Verdict::Failed(self.failure_with(error, None));
        self.failure(context.protocol).unwrap_or_else(|| self.reported(context).unwrap_or_else(failed))
    }

    /// What a function that has not failed reports. Errors: the report is malformed, so the whole batch has failed.
    fn reported(&self, context: ResponseContext<'_>) -> Result<Verdict, String> {
        let value = match context.reports {
            Reports::Required => self.value()?,
            Reports::Ignored | Reports::Optional if context.wants_state => self.value()?,
            Reports::Optional if self.body.trim_ascii_start().starts_with(b"{") => {
                self.value().unwrap_or_default()
            }
            Reports::Ignored | Reports::Optional => Value::Null,
        };
        let is_report = match context.reports {
            Reports::Ignored => false,
            Reports::Optional => value.is_object(),
            Reports::Required => true,
        };
        let lowest = if is_report { lowest_failure(&value, context.number_of)? } else { None };
        let state = match value.get("state") {
            _ if !context.wants_state => Bytes::new(),
            Some(state @ Value::Object(_)) => {
                serde_json::to_vec(state).expect("JSON that was read is written").into()
            }
            _ => return Err("the function of a tumbling window must return {\"state\": {...}}".to_owned()),
        };
        Ok(match lowest {
            Some(number) => Verdict::FailedFrom { number, state },
            None => Verdict::Delivered { state },
        })
    }

    /// Whether the response is an error from before the function ran. Source: AWS Lambda Developer Guide, "Retain
    /// discarded records for a DynamoDB event source".
    fn was_not_called(&self, protocol: InvokeProtocol) -> bool {
        match (protocol, self.status) {
            (_, 429 | 503) => true,
            // From a gateway in front of it, unless Lambda's runtime emulator reports a crashed runtime.
            (_, 502) => !self.names_function_error(),
            (InvokeProtocol::Webhook, _) => false,
            (InvokeProtocol::Lambda, _) if self.function_error.is_some() => false,
            // The emulator does not name its errors.
            (InvokeProtocol::Lambda, 404 | 409) => true,
            (InvokeProtocol::Lambda, status) => status >= 400 && self.has_error_type,
        }
    }

    /// Whether the response may come from a gateway that did not reach the function, or from the function itself. Gateways
    /// answer 404 while they have no route, 504 if they cannot connect, and 520 and above for similar causes.
    pub fn may_be_from_gateway(&self) -> bool {
        matches!(self.status, 404 | 504 | 520..) && !self.names_function_error()
    }

    /// Whether a runtime says that the function has run, and has failed.
    fn names_function_error(&self) -> bool {
        self.function_error.is_some() || self.value().is_ok_and(|value| value.get("errorType").is_some())
    }

    /// The failure shown by status, header or an error object.
    fn failure(&self, protocol: InvokeProtocol) -> Option<Verdict> {
        if self.was_not_called(protocol) {
            let error = format!("the function was not called: status {}{}", self.status, self.excerpt());
            return Some(Verdict::Busy(self.failure_with(error, None)));
        }
        if !(200..300).contains(&self.status) {
            let error = format!("status {}{}", self.status, self.excerpt());
            return Some(Verdict::Failed(self.failure_with(error, None)));
        }
        if let Some(kind) = &self.function_error {
            let error = self.function_message().unwrap_or_else(|| format!("{kind}{}", self.excerpt()));
            return Some(Verdict::Failed(self.failure_with(error, Some(kind.clone()))));
        }
        if protocol == InvokeProtocol::Webhook {
            return None;
        }
        // The runtime interface emulator reports failures only in the body.
        let timed_out = self.body.starts_with(b"Task timed out after ");
        let error = match self.function_message() {
            Some(error) => error,
            None if timed_out => String::from_utf8_lossy(&self.body).trim_end().to_owned(),
            None => return None,
        };
        Some(Verdict::Failed(self.failure_with(error, Some("Unhandled".to_owned()))))
    }

    /// The error that a runtime returns instead of a result: an object with `errorType` and `errorMessage`.
    fn function_message(&self) -> Option<String> {
        if self.body.first() != Some(&b'{') {
            return None;
        }
        let value: Value = serde_json::from_slice(&self.body).ok()?;
        let (kind, message) = (value.get("errorType")?, value.get("errorMessage")?);
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        Some(format!("{}: {}", text(kind), text(message)))
    }

    /// What the function returned; an empty body counts as null.
    fn value(&self) -> Result<Value, String> {
        if self.body.iter().all(u8::is_ascii_whitespace) {
            return Ok(Value::Null);
        }
        serde_json::from_slice(&self.body)
            .map_err(|_| format!("the function returned no JSON{}", self.excerpt()))
    }

    fn failure_with(&self, error: String, function_error: Option<String>) -> CallFailure {
        let error: String = error.chars().take(ERROR_CHARS_MAX).collect();
        CallFailure { status: Some(self.status), function_error, ..CallFailure::new(error) }
    }

    fn excerpt(&self) -> String {
        let text = String::from_utf8_lossy(&self.body[..self.body.len().min(4 * ERROR_CHARS_MAX)]);
        let text: String = text.trim().chars().take(200).collect();
        if text.is_empty() { text } else { format!(": {text}") }
    }
}

/// The first of the records reported as failed. Errors: the report is malformed, so the whole batch has failed.
fn lowest_failure(
    value: &Value,
    number_of: &dyn Fn(&str) -> Option<SequenceNumber>,
) -> Result<Option<SequenceNumber>, &'static str> {
    let failures = match value {
        Value::Null => return Ok(None),
        Value::Array(list) if list.is_empty() => return Ok(None),
        Value::Object(members) => match members.get("batchItemFailures") {
            None | Some(Value::Null) => return Ok(None),
            Some(Value::Array(failures)) => failures,
            Some(_) => return Err("batchItemFailures is no list"),
        },
        Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Array(_) => {
            return Err("the function returned no object");
        }
    };
    let number = |failure: &Value| number_of(failure.get("itemIdentifier")?.as_str()?);
    let numbers: Option<Vec<_>> = failures.iter().map(number).collect();
    let numbers = numbers.ok_or("batchItemFailures names something that is not in the batch")?;
    Ok(numbers.into_iter().min())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn number(index: u64) -> SequenceNumber {
        SequenceNumber { generation: 0, index, ordinal: 0, partition: Some(0) }
    }

    fn verdict(
        protocol: InvokeProtocol,
        status: u16,
        error: Option<&str>,
        body: &str,
        state: bool,
    ) -> Verdict {
        let body = body.replace("#5", &number(5).to_string()).replace("#7", &number(7).to_string());
        let function_error = error.map(str::to_owned);
        let answer = FunctionResponse { status, function_error, has_error_type: false, body: body.into() };
        let number_of = |name: &str| SequenceNumber::parse(name).filter(|at| (3..8).contains(&at.index));
        answer.verdict(ResponseContext {
            protocol,
            reports: Reports::Required,
            wants_state: state,
            number_of: &number_of,
        })
    }

    #[test]
    fn without_the_option_any_response_is_a_success_except_a_list_of_failures() {
        let verdict = |reports, body: &str| {
            let body = body.replace("#5", &number(5).to_string()).into();
            let answer = FunctionResponse { status: 200, function_error: None, has_error_type: false, body };
            let number_of = |name: &str| SequenceNumber::parse(name).filter(|at| at.index == 5);
            answer.verdict(ResponseContext {
                protocol: InvokeProtocol::Webhook,
                reports,
                wants_state: false,
                number_of: &number_of,
            })
        };
        let delivered = Verdict::Delivered { state: Bytes::new() };
        for body in ["OK", "<html>", "{not json", "[1]", r#"{"ok":true}"#] {
            assert_eq!(verdict(Reports::Optional, body), delivered, "{body}");
        }
        let list = r##"{"batchItemFailures":[{"itemIdentifier":"#5"}]}"##;
        assert_eq!(
            verdict(Reports::Optional, list),
            Verdict::FailedFrom { number: number(5), state: Bytes::new() }
        );
        assert_eq!(verdict(Reports::Ignored, list), delivered);
        assert!(matches!(verdict(Reports::Optional, &list.replace("#5", "x")), Verdict::Failed(_)));
    }

    #[test]
    fn a_502_is_an_attempt_only_if_a_runtime_names_the_error() {
        let verdict = |body| verdict(InvokeProtocol::Lambda, 502, None, body, false);
        assert!(matches!(verdict("<html>Bad Gateway</html>"), Verdict::Busy(_)));
        assert!(matches!(verdict(r#"{"errorType":"Runtime.ExitError"}"#), Verdict::Failed(_)));
    }

    #[test]
    fn what_counts_as_success() {
        for body in [
            "",
            " ",
            "null",
            "{}",
            "[]",
            r#"{"batchItemFailures":[]}"#,
            r#"{"batchItemFailures":null}"#,
            r#"{"x":1}"#,
        ] {
            let verdict = verdict(InvokeProtocol::Lambda, 200, None, body, false);
            assert_eq!(verdict, Verdict::Delivered { state: Bytes::new() }, "{body}");
        }
    }

    #[test]
    fn the_lowest_failure_counts() {
        let body = r##"{"batchItemFailures":[{"itemIdentifier":"#7"},{"itemIdentifier":"#5"}]}"##;
        assert_eq!(
            verdict(InvokeProtocol::Webhook, 200, None, body, false),
            Verdict::FailedFrom { number: number(5), state: Bytes::new() }
        );
    }

    #[test]
    fn an_answer_that_makes_no_sense_fails_the_batch() {
        for body in [
            r#"{"batchItemFailures":[{"itemIdentifier":""}]}"#,
            r#"{"batchItemFailures":[{"itemIdentifier":null}]}"#,
            r##"{"batchItemFailures":[{"identifier":"#5"}]}"##,
            r#"{"batchItemFailures":[{"itemIdentifier":"123"}]}"#,
            r#"{"batchItemFailures":{}}"#,
            "[1]",
            "no JSON",
        ] {
            let verdict = verdict(InvokeProtocol::Lambda, 200, None, body, false);
            assert!(matches!(verdict, Verdict::Failed(_)), "{body}: {verdict:?}");
        }
    }

    #[test]
    fn a_function_may_fail_with_status_200() {
        let failed = |protocol, error, body| match verdict(protocol, 200, error, body, false) {
            Verdict::Failed(failure) => Some((failure.error, failure.function_error)),
            _ => None,
        };
        let body = r#"{"errorMessage":"no","errorType":"KeyError","stackTrace":[]}"#;
        let unhandled = Some("Unhandled".to_owned());
        assert_eq!(
            failed(InvokeProtocol::Lambda, Some("Unhandled"), body),
            Some(("KeyError: no".to_owned(), unhandled.clone()))
        );
        assert_eq!(
            failed(InvokeProtocol::Lambda, None, body),
            Some(("KeyError: no".to_owned(), unhandled.clone()))
        );
        let timed_out = "Task timed out after 3.00 seconds";
        assert_eq!(failed(InvokeProtocol::Lambda, None, timed_out), Some((timed_out.to_owned(), unhandled)));
        assert_eq!(failed(InvokeProtocol::Webhook, None, body), None, "a webhook says so by its status");
    }

    #[test]
    fn what_was_not_called_did_not_fail() {
        for (protocol, status, busy) in [
            (InvokeProtocol::Lambda, 429, true),
            (InvokeProtocol::Lambda, 503, true),
            (InvokeProtocol::Lambda, 404, true),
            (InvokeProtocol::Lambda, 409, true),
            (InvokeProtocol::Lambda, 500, false),
            (InvokeProtocol::Lambda, 502, true),
            (InvokeProtocol::Lambda, 400, false),
            (InvokeProtocol::Webhook, 502, true),
            (InvokeProtocol::Webhook, 503, true),
            (InvokeProtocol::Webhook, 500, false),
            (InvokeProtocol::Webhook, 404, false),
        ] {
            let verdict = verdict(protocol, status, None, "why", false);
            assert_eq!(matches!(verdict, Verdict::Busy(_)), busy, "{protocol:?} {status}");
            assert_eq!(matches!(verdict, Verdict::Failed(_)), !busy, "{protocol:?} {status}");
        }
    }

    #[test]
    fn errors_that_lambda_names_come_before_the_invocation() {
        for status in [400, 403, 404, 409, 500, 502] {
            let answer =
                FunctionResponse { status, function_error: None, has_error_type: true, body: Bytes::new() };
            assert!(matches!(answer.failure(InvokeProtocol::Lambda), Some(Verdict::Busy(_))), "{status}");
            let ran = FunctionResponse { function_error: Some("Unhandled".to_owned()), ..answer };
            assert!(matches!(ran.failure(InvokeProtocol::Lambda), Some(Verdict::Failed(_))), "{status}");
        }
        let gateway =
            FunctionResponse { status: 500, function_error: None, has_error_type: true, body: Bytes::new() };
        assert!(matches!(gateway.failure(InvokeProtocol::Webhook), Some(Verdict::Failed(_))));
    }

    #[test]
    fn a_tumbling_window_needs_its_state() {
        let state = verdict(InvokeProtocol::Lambda, 200, None, r#"{"state":{"a":1.50},"x":2}"#, true);
        assert_eq!(state, Verdict::Delivered { state: r#"{"a":1.50}"#.into() });
        for body in ["null", "{}", r#"{"state":1}"#] {
            assert!(
                matches!(verdict(InvokeProtocol::Lambda, 200, None, body, true), Verdict::Failed(_)),
                "{body}"
            );
        }
    }

    #[test]
    fn the_invoke_api_is_known_by_its_path() {
        let lambda = "http://localhost:9000/2015-03-31/functions/function/invocations";
        assert_eq!(InvokeProtocol::of(lambda), InvokeProtocol::Lambda);
        assert_eq!(InvokeProtocol::of("http://localhost:9000/hook"), InvokeProtocol::Webhook);
    }
}
