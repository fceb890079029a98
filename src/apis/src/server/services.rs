//! Requests for other services of AWS, which tools send to their one endpoint. A request's signature names its service.
//!
//! Two questions are answered: who the caller is, and what scales automatically. All others are refused in the caller's own
//! protocol, because an SDK shows any other response as "Unknown".

use axum::{
    body::Body,
    http::{HeaderMap, HeaderValue, Response, StatusCode, header, request::Parts},
};
use serde_json::json;
use watertable_core::access::signature::{DYNAMODB, GRPC, query_parameter};
use watertable_engine::guard::{Guard, Guarded};

use crate::aws::{
    error::Fault,
    request::{drain, read, remote, verify},
};

const STS: &str = "sts";
const SCALING: &str = "application-autoscaling";
const ACCOUNT: &str = "000000000000";
const REFUSED: &str = "UnsupportedOperation";
/// The longest name of a service that is repeated in a response.
const NAME_BYTES_MAX: usize = 40;

fn text<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

/// The parts of a request's credential: key, day, region, service.
fn credential(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let after = text(headers, "authorization").split_once("Credential=");
    after.into_iter().flat_map(|(_, credential)| credential.split('/'))
}

/// The service that a request is signed for, unless that is our own.
pub(super) fn other(headers: &HeaderMap) -> Option<&str> {
    let is_name = |name: &&str| {
        name.len() <= NAME_BYTES_MAX && name.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-')
    };
    credential(headers).nth(3).filter(is_name).filter(|service| ![DYNAMODB, GRPC].contains(service))
}

fn alternative(service: &str) -> String {
    let advice = match service {
        "cloudformation" => "`watertable apply TEMPLATE` makes the tables and triggers of a template",
        SCALING => "throughput is not enforced, and tables split by themselves, so leave auto scaling out",
        "lambda" => {
            "it has only event source mappings. Run the function yourself, and give its address as FunctionName"
        }
        "iam" | STS => "`watertable key` manages access keys and their policies",
        "kms" => "a node's --encryption-key encrypts all tables",
        "monitoring" | "logs" => "nodes serve metrics for Prometheus at /metrics, and log to standard error",
        "kinesis" | "firehose" | "events" | "pipes" => "read a table's stream with a trigger or a consumer",
        "sqs" | "sns" => "a trigger keeps the records that it gives up in a table: table:NAME",
        "backup" => "use DynamoDB's own backups, or `watertable backup`",
        _ => {
            "it has DynamoDB, DynamoDB Streams and Lambda's event source mappings. Give other services another endpoint"
        }
    };
    format!("This endpoint is Watertable, which does not offer this operation of {service}: {advice}.")
}

/// Refuses a request without reading it.
pub(super) fn refuse(service: &str, headers: &HeaderMap) -> Response<Body> {
    error(service, headers, StatusCode::BAD_REQUEST, REFUSED, &alternative(service))
}

/// Answers a `POST /`.
pub(super) async fn serve(guard: &Guard, service: &str, parts: &Parts, body: Body) -> Response<Body> {
    let listed = text(&parts.headers, "x-amz-target").strip_prefix("AnyScaleFrontendService.Describe");
    let listed = listed.filter(|it| {
        ["ScalableTargets", "ScalingPolicies", "ScalingActivities", "ScheduledActions"].contains(it)
    });
    let answer = match (service, listed) {
        (STS, _) => admit(guard, STS, "GetCallerIdentity", parts, body).await.map(|(caller, form)| {
            match query_parameter(&form, "Action").as_deref() {
                Some("GetCallerIdentity") => identity(&caller, &parts.headers),
                _ => refuse(service, &parts.headers),
            }
        }),
        (SCALING, Some(member)) => {
            admit(guard, SCALING, "DescribeScalableTargets", parts, body).await.map(|_| {
                respond(StatusCode::OK, "application/x-amz-json-1.1", json!({ member: [] }).to_string())
            })
        }
        _ => {
            drain(parts, body).await;
            Ok(refuse(service, &parts.headers))
        }
    };
    answer.unwrap_or_else(|fault| {
        let exception = fault.exception();
        let status = StatusCode::from_u16(exception.status).unwrap_or(StatusCode::BAD_REQUEST);
        error(service, &parts.headers, status, exception.name, &exception.message.unwrap_or_default())
    })
}

async fn admit(
    guard: &Guard,
    service: &'static str,
    operation: &str,
    parts: &Parts,
    body: Body,
) -> Result<(Guarded, String), Fault> {
    let received =
        read(guard.node(), service, Ok(()), parts, body).await.map_err(|rejection| rejection.fault)?;
    let caller = guard.admit(verify(guard.node(), service, parts, &received)?, remote(parts), operation)?;
    // The action comes first or nearly so.
    Ok((caller, String::from_utf8_lossy(&received[..received.len().min(1024)]).into_owned()))
}

/// Source: AWS Security Token Service API Reference, "GetCallerIdentity".
fn identity(caller: &Guarded, headers: &HeaderMap) -> Response<Body> {
    let claimed = credential(headers).next().unwrap_or_default();
    let (id, name) = caller.key().unwrap_or_else(|| (claimed, claimed.to_owned()));
    let body = format!(
        "<GetCallerIdentityResponse xmlns=\"https://sts.amazonaws.com/doc/2011-06-15/\"><GetCallerIdentityResult>\
         <Arn>arn:aws:iam::{ACCOUNT}:user/{}</Arn><UserId>{}</UserId><Account>{ACCOUNT}</Account>\
         </GetCallerIdentityResult></GetCallerIdentityResponse>",
        xml(&name),
        xml(id)
    );
    respond(StatusCode::OK, "text/xml", body)
}

fn xml(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// An error in the protocol of a request. Source: Smithy's specifications of AWS's protocols.
fn error(
    service: &str,
    headers: &HeaderMap,
    status: StatusCode,
    code: &'static str,
    message: &str,
) -> Response<Body> {
    let members = format!("<Code>{code}</Code><Message>{}</Message>", xml(message));
    let is_form = text(headers, "content-type").starts_with("application/x-www-form-urlencoded");
    let mut response = match service {
        _ if text(headers, "smithy-protocol") == "rpc-v2-cbor" => {
            // A map of two members, whose texts have lengths of two bytes.
            let text = |it: &str| [&[0x79][..], &(it.len() as u16).to_be_bytes(), it.as_bytes()].concat();
            let body = [vec![0xa2], ["__type", code, "message", message].map(text).concat()].concat();
            let mut response = respond(status, "application/cbor", body);
            response.headers_mut().insert("smithy-protocol", HeaderValue::from_static("rpc-v2-cbor"));
            response
        }
        "s3" => respond(status, "application/xml", format!("<Error>{members}</Error>")),
        "ec2" => respond(
            status,
            "text/xml",
            format!("<Response><Errors><Error>{members}</Error></Errors></Response>"),
        ),
        _ if is_form || ["route53", "cloudfront"].contains(&service) => respond(
            status,
            "text/xml",
            format!("<ErrorResponse><Error><Type>Sender</Type>{members}</Error></ErrorResponse>"),
        ),
        _ => respond(status, "application/json", json!({ "__type": code, "message": message }).to_string()),
    };
    response.headers_mut().insert("x-amzn-errortype", HeaderValue::from_static(code));
    response
}

fn respond(status: StatusCode, kind: &'static str, body: impl Into<Body>) -> Response<Body> {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}
