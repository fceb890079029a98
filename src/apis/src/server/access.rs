//! Authenticates the requests that reach the port. `guard` then decides what each caller may do.
//!
//! | path | who may call |
//! |---|---|
//! | those in [`OPEN`] | anyone |
//! | the service of the nodes, and their links | a caller with the cluster's secret and, if there is TLS, the certificate of a node |
//! | `Join` | also a caller with an invitation; or one on this machine, while there are neither keys nor TLS |
//! | `POST /`, Lambda's API | their signatures cover the body, so `aws` authenticates them once it has that |
//! | other gRPC methods, `/metrics` | a [`Principal`] |
//! | any other | nobody: it is not routed, so a new route is closed until it is listed here |

use axum::{
    body::Body,
    http::{
        HeaderValue, Method, Response, StatusCode, Version,
        header::{AUTHORIZATION, HOST, ORIGIN, WWW_AUTHENTICATE},
        request::Parts,
    },
    response::IntoResponse,
};
use base64::{Engine, engine::general_purpose::STANDARD};
use tonic::{Code, Status};
use watertable_core::{
    access::signature,
    catalog::{AuditOutcome, Catalog},
    model::id::NodeId,
};
use watertable_engine::{
    guard::{Guard, Guarded, Principal},
    node::Node,
};
use watertable_net::tls::Invitation;
use watertable_wire::rpc::{Remote, Secret};

use super::{endpoint, services};
use crate::{grpc::status, lambda};

const PEER: &str = "/watertable.peer.v1.Peer/";
const JOIN: &str = "/watertable.peer.v1.Peer/Join";
const HEALTH: &str = "/grpc.health.v1.Health/";

/// All that is served without a key: whether the node is ready, and the files of the console, which are the same in every
/// cluster and ask for the key. A path that ends in `*` stands for all that begin with it.
pub(crate) const OPEN: [&str; 7] =
    ["/", "/ping", "/ready", "/health", "/grpc.health.v1.Health/*", "/console", "/console/*"];

/// Whether a path is that of a gRPC method: `/package.Service/Method`.
pub(super) fn is_grpc(path: &str) -> bool {
    path.trim_start_matches('/').split_once('/').is_some_and(|(service, _)| service.contains('.'))
}

/// Whether a path is that of the standard health service.
pub(super) fn is_of_health(path: &str) -> bool {
    path.starts_with(HEALTH)
}

fn is_open(path: &str) -> bool {
    OPEN.iter().any(|open| open.strip_suffix('*').map_or(path == *open, |start| path.starts_with(start)))
}

/// The principal of a request that carries the cluster's secret.
fn owner(node: &Node, head: &Parts) -> Option<Principal> {
    let given = head.headers.get(Secret::HEADER)?;
    node.secrets().borrow().accept(given.as_bytes()).then(|| Principal::Owner(given.clone()))
}

/// Whether a request is a call of another node.
pub(super) fn is_node(node: &Node, head: &Parts, remote: Remote) -> bool {
    head.uri.path().starts_with(PEER)
        && (remote.is_certified || node.tls().is_none())
        && owner(node, head).is_some()
}

/// Admits a request, or returns the response that refuses it. `None`: it needs no [`Guarded`] caller, or gets it later.
pub(super) async fn admit(
    guard: &Guard,
    head: &mut Parts,
    remote: Remote,
) -> Result<Option<Guarded>, Box<Response<Body>>> {
    let is_grpc = is_grpc(head.uri.path());
    // HTTP/2 has an authority in place of this header. It is signed under this name, and tells web pages apart.
    if (!is_grpc || head.headers.contains_key(AUTHORIZATION))
        && let Some(host) = head.uri.authority().and_then(|host| HeaderValue::from_str(host.as_str()).ok())
    {
        head.headers.entry(HOST).or_insert(host);
    }
    let admitted = match head.uri.path() {
        // gRPC refuses with status 200, which here would say that a tunnel is open.
        _ if head.method == Method::CONNECT => Err(endpoint::not_found()),
        _ if guard.node().tls().is_some() && !remote.is_secure => Err(match is_grpc {
            true => {
                Status::permission_denied("this port needs TLS: use https or --ca; start a node with --tls")
                    .into_http()
            }
            false => (StatusCode::BAD_REQUEST, "This port needs TLS: use https.\n").into_response(),
        }),
        _ if is_grpc => admit_call(guard, head, remote).await.map_err(Status::into_http),
        "/health" => Ok(admit_client(guard, head, remote, "GetClusterStatus").await.ok()),
        "/metrics" => admit_client(guard, head, remote, "GetMetrics").await.map(Some).map_err(refuse_metrics),
        path if is_open(path) || lambda::is_its_path(path) => Ok(None),
        _ => Err(services::other(&head.headers)
            .map_or_else(endpoint::not_found, |it| services::refuse(it, &head.headers))),
    };
    admitted.map_err(Box::new)
}

fn refuse_metrics(refusal: Status) -> Response<Body> {
    if refusal.code() == Code::PermissionDenied {
        return (StatusCode::FORBIDDEN, format!("{}\n", refusal.message())).into_response();
    }
    let why = "the metrics need an access key, by basic authentication: curl --user ID:SECRET\n";
    (StatusCode::UNAUTHORIZED, [(WWW_AUTHENTICATE, "Basic realm=\"Watertable\"")], why).into_response()
}

async fn admit_call(guard: &Guard, head: &Parts, remote: Remote) -> Result<Option<Guarded>, Status> {
    let (node, path) = (guard.node(), head.uri.path());
    if head.version != Version::HTTP_2 {
        return Err(Status::unimplemented("gRPC requires HTTP/2"));
    }
    // Over TLS, browsers speak HTTP/2, too. They add this header to every POST.
    if head.method != Method::POST || head.headers.contains_key(ORIGIN) {
        return Err(Status::permission_denied("web pages may not use gRPC"));
    }
    if is_open(path) {
        return Ok(None);
    }
    if head.headers.contains_key(Secret::HEADER) && owner(node, head).is_none() {
        return Err(Status::permission_denied("this is not the secret of this cluster"));
    }
    let method = path.rsplit('/').next().unwrap_or_default();
    if !path.starts_with(PEER) {
        return admit_client(guard, head, remote, method).await.map(Some);
    }
    let stranger = || {
        Status::permission_denied(
            "only nodes of this cluster may call this: start the joining node with --cluster-secret, or --token",
        )
    };
    let peer = owner(node, head).filter(|_| is_node(node, head, remote));
    let principal = match (peer, path == JOIN, head.headers.get(Invitation::HEADER)) {
        (Some(peer), ..) => peer,
        (None, true, Some(token)) => {
            let verify =
                |token: Invitation| token.verify(&node.secrets().borrow(), node.machine_ms()).map(|()| token);
            let verified = token.to_str().unwrap_or_default().parse().and_then(verify);
            Principal::Invited(verified.map_err(|error| Status::permission_denied(error.to_string()))?)
        }
        (None, true, None) if remote.is_local && !remote.is_secure => {
            node.ensure_catalog_synced().await.map_err(|error| status(&error))?;
            Principal::Local
        }
        (None, ..) => return Err(stranger()),
    };
    guard.admit(principal, remote, method).map(Some).map_err(|_| stranger())
}

async fn admit_client(
    guard: &Guard,
    head: &Parts,
    remote: Remote,
    operation: &str,
) -> Result<Guarded, Status> {
    let node = guard.node();
    // The keys that a node finds on its disk may be out of date. But an operator needs these two most when there is no
    // leader to confirm them.
    if !matches!(operation, "GetClusterStatus" | "GetMetrics") {
        node.ensure_catalog_synced().await.map_err(|error| status(&error))?;
    }
    let principal = match owner(node, head) {
        Some(owner) => owner,
        None => authenticate(head, remote, &node.catalog(), node.machine_ms(), node.is_grpc_insecure())?,
    };
    let caller = guard.admit(principal, remote, operation).map_err(|error| status(&error))?;
    Ok(caller.traced_by(&head.headers))
}

fn authenticate(
    head: &Parts,
    remote: Remote,
    catalog: &Catalog,
    now_ms: u64,
    is_insecure: bool,
) -> Result<Principal, Status> {
    let has_keys = !catalog.access_keys.is_empty();
    let verified = match head.headers.get(AUTHORIZATION) {
        // Without access keys, a signature is as good as none.
        Some(given) if has_keys => match given.as_bytes().strip_prefix(b"Basic ") {
            // For Prometheus, which cannot sign.
            Some(encoded) if head.method == Method::GET => {
                let pair =
                    String::from_utf8(STANDARD.decode(encoded).unwrap_or_default()).unwrap_or_default();
                let (id, secret) = pair.split_once(':').unwrap_or_default();
                Principal::from_password(id, secret, catalog, now_ms)
            }
            _ => {
                let call = signature::Request::of_call(head.uri.path(), &head.headers);
                Principal::from_signature(&call, catalog, now_ms)
            }
        },
        _ if is_insecure => Ok(Principal::Anyone),
        _ if remote.is_local && !has_keys => Ok(Principal::Local),
        Some(_) if catalog.nodes.is_empty() => {
            return Err(Status::unavailable("this node does not know the access keys yet: try again"));
        }
        _ if remote.is_local => {
            return Err(Status::unauthenticated(
                "the cluster has access keys: sign the call with one (--access-key ID:SECRET)",
            ));
        }
        _ => {
            return Err(Status::unauthenticated(
                "calls from another machine must be signed with an access key (--access-key ID:SECRET): `watertable \
                 key create`, run on a node's machine, makes one",
            ));
        }
    };
    verified.map_err(|fault| Status::unauthenticated(fault.to_string()))
}

/// Records how a gRPC call has ended. An error is in the head of its response.
pub(super) fn audit<B>(call: &Guarded, response: &Response<B>) {
    if let Some(joined) = response.extensions().get::<NodeId>() {
        call.set_audit_resource(format!("node/{joined}"));
    }
    call.record_outcome(
        match response.headers().get("grpc-status").map(|code| Code::from_bytes(code.as_bytes())) {
            None | Some(Code::Ok) => AuditOutcome::Done,
            Some(Code::Aborted | Code::DeadlineExceeded | Code::Internal) => AuditOutcome::Unknown,
            Some(_) => AuditOutcome::Rejected,
        },
    );
}

#[cfg(test)]
mod tests {
    use axum::http::Request;

    use super::*;
    use watertable_core::{
        access::Credentials,
        catalog::{AccessKey, Command, SecretText},
    };

    const PATH: &str = "/watertable.v1.Tables/ListTables";
    const NOW_MS: u64 = 1_797_000_000_000;

    #[test]
    fn a_client_needs_a_key_unless_it_is_local_and_there_are_none() {
        let mut open = Catalog::default();
        open.apply(Command::Bootstrap {
            cluster_id: "c".into(),
            secret: [0; 32],
            address: "a".into(),
            zone: "".into(),
            format: 0,
        });
        let (mut closed, secret) = (open.clone(), SecretText("sesame".to_owned()));
        closed
            .access_keys
            .insert("WT1".to_owned(), AccessKey { secret: secret.clone(), ..AccessKey::default() });
        let refused = || Err(Code::Unauthenticated);
        for (catalog, is_local, key, is_insecure, expected) in [
            (&open, true, None, false, Ok(Principal::Local)),
            (&open, true, Some("any:any"), false, Ok(Principal::Local)),
            (&open, false, None, false, refused()),
            (&open, false, Some("any:any"), false, refused()),
            (&closed, true, None, false, refused()),
            (&closed, true, Some("WT2:sesame"), false, refused()),
            (&closed, false, Some("WT1:wrong"), false, refused()),
            (&closed, false, Some("WT1:sesame"), false, Ok(Principal::Key("WT1".to_owned(), secret))),
            (&closed, false, None, true, Ok(Principal::Anyone)),
            (&Catalog::default(), false, Some("WT1:sesame"), false, Err(Code::Unavailable)),
        ] {
            let mut request = Request::post(PATH).header(HOST, "db:8000");
            if let Some(key) = key {
                let (date, authorization) = key.parse::<Credentials>().unwrap().sign(PATH, "db:8000", NOW_MS);
                request = request.header("x-amz-date", date).header(AUTHORIZATION, authorization);
            }
            let (head, remote) =
                (request.body(()).unwrap().into_parts().0, Remote { is_local, ..Remote::default() });
            let found = authenticate(&head, remote, catalog, NOW_MS, is_insecure);
            assert_eq!(found.map_err(|status| status.code()), expected, "{is_local} {key:?}");
        }
    }
}
