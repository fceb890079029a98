//! Calls a trigger's function, and sends records that were given up to their destination.

use std::{cell::LazyCell, sync::Arc, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use hyper::{
    StatusCode,
    header::{HeaderName, HeaderValue},
};
use tokio::{sync::oneshot, time::Instant};
use watertable_core::{
    catalog::{Table, Trigger},
    delivery::{
        Batch, CallFailure, CallLimit, Destination, DiscardReport, FailureCause, FunctionResponse,
        InvokeProtocol, OUTAGE_MS_DEFAULT, Reports, ResponseContext, Settings, Verdict, hide_secrets_of,
        origin_of, signature,
    },
    model::id::TriggerId,
    stream::{ShardId, StreamArn},
};
use watertable_net::http_client::{HttpClient, HttpError};
use watertable_wire::rpc::ClientIdentity;
use xxhash_rust::xxh3::xxh3_128;

use super::{failures, turn::Turn};
use crate::{
    node::{Error, Node},
    telemetry::FunctionCall,
};

const SIGNATURE: HeaderName = HeaderName::from_static(signature::HEADER);
/// By it, a host of functions knows the calls of another cluster that has used its address.
const CLUSTER: HeaderName = HeaderName::from_static("x-watertable-cluster");
const TRIGGER: HeaderName = HeaderName::from_static("x-watertable-trigger");
/// The header that names the batch: the same whenever the same records are delivered together. A function that writes to
/// tables uses it as the token of its transaction, which then takes effect once.
const BATCH: HeaderName = HeaderName::from_static("x-watertable-batch");
/// What Lambda's runtimes hand to functions as the client context: JSON in base64.
const CLIENT_CONTEXT: HeaderName = HeaderName::from_static("x-amz-client-context");
const INVOCATION_TYPE: HeaderName = HeaderName::from_static("x-amz-invocation-type");
const FUNCTION_ERROR: &str = "x-amz-function-error";
const ERROR_TYPE: &str = "x-amzn-errortype";
/// How long a destination may take to respond.
const DESTINATION_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a webhook may take for the call without records that shows whether it is down.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// What all calls for one shard share.
#[derive(Clone)]
pub(crate) struct Caller {
    pub id: TriggerId,
    name: Option<String>,
    pub target: String,
    pub protocol: InvokeProtocol,
    pub settings: Settings,
    /// Where discarded records go; `None`: they are dropped.
    pub destination: Option<Destination>,
    pub shard: ShardId,
    pub stream: StreamArn,
    pub stream_arn: String,
    /// How often the shard was rewound: its batches then have new names, so that they count again.
    pub rewinds: u32,
    /// Whether the rules for webhooks hold. An event source mapping has Lambda's, whatever its address is.
    is_webhook: bool,
    reports: Reports,
    http: HttpClient,
}

impl Caller {
    /// Creates the caller of a trigger's function for one shard. Errors: its client certificate cannot be used.
    pub(crate) fn new(
        http: &HttpClient,
        trigger: &Trigger,
        table: &Table,
        shard: ShardId,
        rewinds: u32,
    ) -> Result<Self, Error> {
        let protocol = InvokeProtocol::of(&trigger.target);
        let stream = StreamArn { table: table.name.clone(), stream_ms: shard.created_ms };
        let identity = client_identity(&trigger.settings)?;
        let reports = match (trigger.settings.report_failures, trigger.is_mapping()) {
            (true, _) => Reports::Required,
            (false, true) if !trigger.settings.is_pipe => Reports::Ignored,
            (false, _) => Reports::Optional,
        };
        Ok(Self {
            reports,
            destination: trigger.destination(&table.name),
            id: trigger.id,
            name: trigger.name().map(str::to_owned),
            target: trigger.target.clone(),
            protocol,
            settings: trigger.settings.clone(),
            shard,
            stream_arn: stream.to_string(),
            stream,
            rewinds,
            is_webhook: trigger.is_webhook(),
            http: identity.map_or_else(|| http.clone(), |identity| http.showing(identity)),
        })
    }

    /// Whether it matters if the function has run: a failure can lead to a discard, and the user has not made every one count.
    fn weighs_failures(&self) -> bool {
        self.settings.has_limit() && self.settings.outage_ms != Some(0)
    }

    /// For how long a webhook that fails every call does not use up retries; 0: each such failure counts, or nothing is limited.
    pub(crate) fn outage_ms(&self) -> u64 {
        if self.is_webhook && self.weighs_failures() {
            self.settings.outage_ms.unwrap_or(OUTAGE_MS_DEFAULT)
        } else {
            0
        }
    }

    /// The trigger's limit of calls at once, if it has one.
    pub(crate) fn limit(&self) -> Option<CallLimit> {
        CallLimit::of(self.id, &self.target, &self.settings)
    }

    /// Calls the function with a batch. A call in a turn goes on if this future is dropped, because the function does.
    pub(crate) async fn call(self: Arc<Self>, node: &Node, batch: Batch, turn: Option<Turn>) -> Verdict {
        let Some(turn) = turn else { return self.attempt(node, &batch).await };
        let (sender, verdict) = oneshot::channel();
        let owned = node.clone();
        let hold = node.drain().hold();
        node.spawn("call", async move {
            let started = Instant::now();
            let _ = sender.send(self.attempt(&owned, &batch).await); // the caller may be gone
            drop(hold);
            if started.elapsed() >= Duration::from_millis(self.settings.timeout_ms) {
                tokio::time::sleep(turn.grace).await;
            }
            drop(turn);
        });
        verdict.await.unwrap_or_else(|_| Verdict::Busy(CallFailure::new("the node is stopping")))
    }

    /// Calls the function. If that fails and would count as an attempt, a call without records shows whether the batch is to blame.
    async fn attempt(&self, node: &Node, batch: &Batch) -> Verdict {
        let timeout = Duration::from_millis(self.settings.timeout_ms);
        let mut posted = self.post(node, batch, timeout).await;
        if !self.weighs_failures() || batch.records.is_empty() {
            return posted.verdict;
        }
        if posted.reply == Reply::Closed {
            // The server may have closed a kept connection just as the call was sent.
            posted = self.post(node, batch, timeout).await;
        }
        // A handler that crashes looks like a function that was never reached.
        let is_in_doubt = matches!(posted.reply, Reply::Closed | Reply::Gateway);
        let failure = match posted.verdict {
            Verdict::Failed(failure)
                if failure.cause == FailureCause::Records && (is_in_doubt || self.is_webhook) =>
            {
                failure
            }
            verdict => return verdict,
        };
        let empty = Batch { records: Vec::new(), calls: 0, window: None };
        let probed = self.post(node, &empty, timeout.min(PROBE_TIMEOUT)).await;
        match probed.reply {
            Reply::Closed | Reply::Gateway | Reply::None if is_in_doubt => Verdict::Busy(failure),
            Reply::Accepted => Verdict::Failed(failure),
            _ if self.is_webhook => Verdict::Failed(CallFailure { cause: FailureCause::Outage, ..failure }),
            _ => Verdict::Failed(failure),
        }
    }

    async fn post(&self, node: &Node, batch: &Batch, timeout: Duration) -> Posted {
        let is_pipe = self.settings.is_pipe;
        let body = if is_pipe { batch.pipe_event() } else { batch.event(self.shard, &self.stream_arn) };
        let mut headers = self.headers(node, &body);
        headers.extend(self.batch_headers(batch));
        let own =
            self.settings.headers.iter().map(|(name, value)| name.parse().ok().zip(value.0.parse().ok()));
        headers.extend(own.map(|header| header.expect("a trigger's headers are checked")));
        let payload = FunctionCall::excerpt(&body, FunctionCall::PAYLOAD_BYTES_MAX);
        let (started, records) = (Instant::now(), batch.records.len() as u32);
        let mut call = FunctionCall { at_ms: node.now_ms(), records, payload, ..FunctionCall::default() };
        let answer = self.http.post(&self.target, &headers, body, timeout).await;
        let mut reply = if matches!(answer, Err(HttpError::Broken(_))) { Reply::Closed } else { Reply::None };
        let is_accepted = answer.as_ref().is_ok_and(|answer| (200..300).contains(&answer.status));
        let retry_after = answer.as_ref().ok().and_then(|answer| answer.retry_after(node.now_ms()));
        let mut verdict = match answer {
            Ok(mut response) => {
                // An error page often repeats the address, and its beginning is shown to clients.
                if !is_accepted {
                    response.body =
                        hide_secrets_of(&self.target, &String::from_utf8_lossy(&response.body)).into();
                }
                call.status = Some(response.status);
                let excerpt = FunctionCall::excerpt(&response.body, FunctionCall::ANSWER_BYTES_MAX);
                call.answer = hide_secrets_of(&self.target, &excerpt);
                let function_error = response.headers.get(FUNCTION_ERROR).and_then(|kind| kind.to_str().ok());
                let function_error = function_error.map(str::to_owned);
                let has_error_type = response.headers.contains_key(ERROR_TYPE);
                let response = FunctionResponse {
                    status: response.status,
                    function_error,
                    has_error_type,
                    body: response.body,
                };
                let names = LazyCell::new(|| batch.record_names(is_pipe));
                let expected = ResponseContext {
                    protocol: self.protocol,
                    reports: self.reports,
                    wants_state: batch.window.as_ref().is_some_and(|window| !window.is_final),
                    number_of: &|name| names.number_of(name),
                };
                let verdict = response.verdict(expected);
                reply = match verdict {
                    _ if is_accepted => Reply::Accepted,
                    Verdict::Busy(_) => Reply::None,
                    _ if response.may_be_from_gateway() => Reply::Gateway,
                    _ => Reply::Failed,
                };
                verdict
            }
            Err(error @ HttpError::Unreachable(_)) => Verdict::Busy(failure(&error)),
            Err(error @ (HttpError::TimedOut(_) | HttpError::Broken(_))) => Verdict::Failed(failure(&error)),
        };
        if let Some(failure) = verdict.failure_mut().filter(|_| self.is_webhook) {
            failure.retry_after_ms =
                retry_after.map_or(0, |pause| pause.as_millis().try_into().unwrap_or(u64::MAX));
            if failure.status == Some(StatusCode::PAYLOAD_TOO_LARGE.as_u16()) {
                failure.cause = FailureCause::Size;
            }
        }
        call.took_us = started.elapsed().as_micros() as u64;
        call.error = match &verdict {
            Verdict::Delivered { .. } => None,
            Verdict::FailedFrom { number, .. } => Some(format!("the function has failed at record {number}")),
            Verdict::Failed(failure) | Verdict::Busy(failure) => Some(failure.error.clone()),
        };
        node.metrics().function_calls.add(self.id, call);
        Posted { verdict, reply }
    }

    /// The headers that name a batch; none if it has no records.
    fn batch_headers(&self, batch: &Batch) -> Vec<(HeaderName, HeaderValue)> {
        let Some(last) = batch.records.last() else { return Vec::new() };
        let mut numbers =
            batch.records.iter().map(|parcel| parcel.number.to_string()).collect::<Vec<_>>().join(" ");
        // After a recovery, a change may have the number of a lost one. A copied item may have the number of a change.
        // Batches of older records keep the names that nodes of 0.4 give them.
        if let Some(id) = last.unique_id {
            numbers += &format!(" {id}");
        }
        let name = format!(
            "{:032x}",
            xxh3_128(format!("{} {} {} {numbers}", self.id, self.rewinds, self.shard).as_bytes())
        );
        let text = |text: &str| HeaderValue::from_str(text).expect("digits and letters make a header");
        let mut headers = vec![(BATCH, text(&name))];
        if self.protocol == InvokeProtocol::Lambda {
            let context = format!(r#"{{"custom":{{"batch":"{name}"}}}}"#);
            headers.push((CLIENT_CONTEXT, text(&STANDARD.encode(context))));
        }
        headers
    }

    fn headers(&self, node: &Node, body: &Bytes) -> Vec<(HeaderName, HeaderValue)> {
        let text = |text: String| HeaderValue::from_str(&text).expect("digits and letters make a header");
        let mut headers = vec![(TRIGGER, text(self.id.to_string()))];
        if self.protocol == InvokeProtocol::Lambda {
            headers.push((INVOCATION_TYPE, HeaderValue::from_static("RequestResponse")));
            headers.push((CLUSTER, text(node.cluster_id().to_owned())));
        }
        if let Some(secret) = &self.settings.secret {
            headers.push((SIGNATURE, text(signature::sign(&secret.0, node.now_ms(), body))));
        }
        headers
    }

    /// Sends records that were given up to the trigger's destination, if it has one. Errors: some or all did not
    /// arrive.
    pub(crate) async fn send_to_destination(
        &self,
        node: &Node,
        given_up: &DiscardReport<'_>,
    ) -> Result<(), String> {
        match &self.destination {
            None => Ok(()),
            Some(Destination::Url(url)) => self.notify(node, url, given_up.document()).await,
            Some(Destination::Table(table)) => {
                let stored = async {
                    failures::create_if_implied(node, &self.stream.table, table, self.id).await?;
                    failures::store(node, table, self.id, self.name.as_deref(), given_up).await
                };
                stored.await.map_err(|error| match node.is_encrypted() {
                    true => format!(
                        "the failure table: {}",
                        error.to_string().replace(table.as_str(), "(hidden)")
                    ), // it is logged
                    false => format!("table {table}: {error}"),
                })
            }
        }
    }

    async fn notify(&self, node: &Node, url: &str, document: Bytes) -> Result<(), String> {
        let headers = self.headers(node, &document);
        match node.http().post(url, &headers, document, DESTINATION_TIMEOUT).await {
            Ok(response) if (200..300).contains(&response.status) => Ok(()),
            Ok(response) => Err(format!("{} answered {}", origin_of(url), response.status)),
            Err(error) => Err(format!("{} {error}", origin_of(url))),
        }
    }
}

/// The result of one call.
struct Posted {
    verdict: Verdict,
    reply: Reply,
}

/// Who has answered a call.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reply {
    /// The function, with a status of 2xx.
    Accepted,
    /// The function, with another status.
    Failed,
    /// Perhaps only a gateway in front of the function.
    Gateway,
    /// The connection was closed before the answer was complete.
    Closed,
    /// The function was not called, or has not answered in time.
    None,
}

/// The certificate that a trigger's calls show, if it has one. Errors: `Invalid`.
pub(super) fn client_identity(settings: &Settings) -> Result<Option<ClientIdentity>, Error> {
    let identity = settings.client_certificate.as_ref().map(|pem| ClientIdentity::from_pem(&pem.0));
    identity
        .transpose()
        .map_err(|why| Error::Invalid(format!("the client certificate cannot be used: {why}")))
}

fn failure(error: &HttpError) -> CallFailure {
    CallFailure::new(format!("the function {error}"))
}
