//! `/ready`, `/health` and `/metrics`. Without a key, `/health` says only whether the node is ready.
//!
//! The more tables there are, the longer a response takes to compute, so it is cached for a while ([`Cache`]). While the
//! cluster has no access keys, web pages from elsewhere (`aws::cors`) must not learn the names of tables here.

use std::sync::Arc;

use axum::{
    Extension, Router,
    body::Body,
    http::{HeaderMap, Response, StatusCode, Uri, header},
    response::IntoResponse,
    routing::get,
};
use serde_json::json;
use tokio::{sync::Mutex, time::Instant};
use watertable_core::{
    health::{GroupHealth, Health, Severity},
    model::id::GroupId,
};
use watertable_engine::{
    feeds::Feeds,
    guard::Guarded,
    node::Node,
    telemetry::{gauge, unlabelled},
};
use watertable_wire::rpc::MINORITY_HEADER;

use super::{catch_up::CatchUp, endpoint};
use crate::aws::cors;

/// A response is cached for this many times the time it took to compute. So computing responses takes at most a twentieth
/// of a processor.
const CACHE_FACTOR: u32 = 20;

/// Caches the last response for a while.
struct Cache<T>(Mutex<Option<(Instant, T)>>);

impl<T: Clone> Cache<T> {
    async fn get(&self, make: impl Future<Output = T>) -> T {
        let mut cached = self.0.lock().await;
        let now = Instant::now();
        if let Some((until, value)) = &*cached
            && now < *until
        {
            return value.clone();
        }
        let value = make.await;
        *cached = Some((Instant::now() + now.elapsed() * CACHE_FACTOR, value.clone()));
        value
    }
}

/// The health of a node, for load balancers.
pub(super) struct Probes {
    feeds: Feeds,
    health: Cache<Arc<Health>>,
    catch_up: Mutex<CatchUp>,
    caught_up: Cache<bool>,
}

impl Probes {
    pub(crate) fn new(feeds: Feeds) -> Self {
        Self {
            feeds,
            health: Cache(Mutex::default()),
            catch_up: Mutex::default(),
            caught_up: Cache(Mutex::default()),
        }
    }

    /// `false` if clients are better off at another node.
    pub(crate) async fn is_ready(&self) -> bool {
        self.is_in_service() && self.health().await.groups.iter().any(GroupHealth::is_writable)
    }

    /// Like [`is_ready`](Self::is_ready), but cheap enough to ask all the time. The catalog is one of the groups, so while it
    /// has its majority, there is no need to look at the others.
    pub(super) async fn keeps_clients(&self) -> bool {
        (self.is_in_service() && self.feeds.node().has_catalog_majority()) || self.is_ready().await
    }

    fn is_in_service(&self) -> bool {
        let node = self.feeds.node();
        node.readiness().wants_clients()
            && node.is_ready()
            && !node.is_sidelined(node.id())
            && node.ensure_not_frozen().is_ok()
    }

    async fn health(&self) -> Arc<Health> {
        self.health.get(async { Arc::new(self.feeds.node().health(false).await) }).await
    }

    async fn has_caught_up(&self) -> bool {
        self.caught_up.get(async { self.catch_up.lock().await.is_done(self.feeds.node()).await }).await
    }
}

/// Adds `/ready`, `/health` and `/metrics` to the routes of the port.
pub(super) fn routes(router: Router, probes: Arc<Probes>) -> Router {
    let (feeds, probed) = (probes.feeds.clone(), probes.clone());
    let ready = move |uri: Uri| async move {
        let (status, text) = ready(&probed, &uri).await;
        (status, probed.feeds.node().is_in_minority().then_some([(MINORITY_HEADER, "true")]), text)
    };
    let health = move |caller: Option<Extension<Guarded>>, headers: HeaderMap| async move {
        match caller {
            Some(_) => health(&probes, &headers).await,
            None => endpoint::health(probes.feeds.node(), "ready\n".to_owned()),
        }
    };
    let rendered = Arc::new(Cache(Mutex::default()));
    let metrics = move |headers: HeaderMap| async move {
        if is_foreign(feeds.node(), &headers) {
            let why = "web pages of other origins may not read the metrics: see --cors\n";
            return (StatusCode::FORBIDDEN, why).into_response();
        }
        rendered.get(metrics(&feeds)).await.into_response()
    };
    router.route("/ready", get(ready)).route("/health", get(health)).route("/metrics", get(metrics))
}

/// Answers `/ready` and `/ready?caught-up`.
async fn ready(probes: &Probes, uri: &Uri) -> (StatusCode, &'static str) {
    let mut parameters = uri.query().unwrap_or_default().split('&');
    let awaits_replicas = parameters.any(|parameter| parameter.split('=').next() == Some("caught-up"));
    if !probes.is_ready().await {
        (StatusCode::SERVICE_UNAVAILABLE, "not ready\n")
    } else if awaits_replicas && !probes.has_caught_up().await {
        (StatusCode::SERVICE_UNAVAILABLE, "catching up\n")
    } else {
        (StatusCode::OK, "ready\n")
    }
}

/// The metrics of the node, of its machine, and of the cluster as it sees it.
async fn metrics(feeds: &Feeds) -> String {
    let node = feeds.node();
    let (health, nodes) = (node.health(false).await, node.node_views());
    let mut out = feeds.render_metrics() + &node.render_host_metrics().await;
    let partitions = || health.groups.iter().filter(|group| group.group != GroupId::CATALOG);
    let leaderless = partitions()
        .filter(|group| {
            !group.is_writable() || group.leader.is_none_or(|leader| !group.alive.contains(&leader))
        })
        .count();
    let thin = partitions().filter(|group| group.alive.len() < 3).count();
    for (name, help, count) in [
        ("cluster_nodes", "Nodes of the cluster.", nodes.len()),
        ("cluster_nodes_alive", "Nodes that answer.", nodes.iter().filter(|node| node.alive).count()),
        ("cluster_partitions", "Partitions of tables and indexes.", partitions().count()),
        ("cluster_partitions_leaderless", "Partitions without a leader that can write.", leaderless),
        ("cluster_partitions_underreplicated", "Partitions with fewer than three live replicas.", thin),
    ] {
        gauge(&mut out, name, help, &unlabelled(count));
    }
    out
}

/// The cluster's health as JSON.
fn health_json(health: &Health) -> serde_json::Value {
    let severity = |severity| match severity {
        Severity::Note => "note",
        Severity::Warning => "warning",
        Severity::Critical => "critical",
    };
    let findings = health.findings.iter().map(|finding| {
        json!({ "Severity": severity(finding.severity), "Text": finding.text, "Advice": finding.advice })
    });
    json!({
        "State": health.state(),
        "Level": health.is_converged,
        "Findings": findings.collect::<Vec<_>>(),
    })
}

/// Whether the request may come from a web page that is not let in. Browsers always send `Accept-Language`, other
/// programs hardly ever.
fn is_foreign(node: &Node, headers: &HeaderMap) -> bool {
    let languages = headers.get(header::ACCEPT_LANGUAGE);
    languages.is_some_and(|languages| languages != "*") && !cors::allows(node, headers)
}

/// Answers `/health`. The status is 200 once this node is ready, even if the cluster has problems: sending clients to
/// other nodes would not help. The text describes the cluster's health.
async fn health(probes: &Probes, headers: &HeaderMap) -> Response<Body> {
    let node = probes.feeds.node();
    if !node.is_ready() {
        return endpoint::health(node, String::new());
    }
    let health = probes.health().await;
    if is_foreign(node, headers) {
        return format!("{}\n", health.state()).into_response();
    }
    let accepted = headers.get(header::ACCEPT).and_then(|kinds| kinds.to_str().ok()).unwrap_or_default();
    if accepted.contains("application/json") {
        let json = format!("{}\n", health_json(&health));
        return ([(header::CONTENT_TYPE, "application/json")], json).into_response();
    }
    let bad = health.findings.iter().filter(|finding| finding.severity > Severity::Note);
    let lines: String = bad.map(|finding| format!("{}\n", finding.text)).collect();
    let text = format!("{}\n{lines}", health.state());
    ([(header::CONTENT_TYPE, "text/plain; charset=utf-8")], text).into_response()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_answer_that_took_long_to_make_is_given_for_long() {
        let cached = Cache(Mutex::default());
        let make = async |response: u32| {
            tokio::time::advance(Duration::from_millis(10)).await; // the time it takes to compute
            response
        };
        assert_eq!(cached.get(make(1)).await, 1);
        tokio::time::advance(Duration::from_millis(190)).await;
        assert_eq!(cached.get(make(2)).await, 1);
        tokio::time::advance(Duration::from_millis(20)).await;
        assert_eq!(cached.get(make(3)).await, 3);
    }
}
