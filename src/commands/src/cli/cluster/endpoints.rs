//! Finds out whether the endpoints of a command belong to one cluster, and see it alike.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::{sleep, timeout};
use watertable_client::{Client, ClusterStatus, Kind};
use watertable_wire::rpc::wire::v1::{Finding, Severity};

/// How long an endpoint may take to name its cluster, and the pause before it is asked again.
const TIMEOUT: Duration = Duration::from_secs(2);

/// What the endpoints have said of their clusters.
#[derive(Default)]
pub(super) struct Endpoints {
    /// Addresses, and their clusters.
    named: Vec<(String, String)>,
    /// The other addresses, and why they have named none.
    unchecked: Vec<(String, Finding)>,
}

impl Endpoints {
    pub(super) async fn ask(client: &Client, addresses: &[String]) -> Self {
        let mut endpoints = Self::default();
        if addresses.len() < 2 {
            return endpoints;
        }
        let answers =
            join_all(addresses.iter().map(|address| timeout(TIMEOUT, client.cluster_id_of(address))));
        for (address, answer) in addresses.iter().cloned().zip(answers.await) {
            let (severity, why) = match answer {
                Ok(Ok(cluster)) => {
                    endpoints.named.push((address, cluster));
                    continue;
                }
                Ok(Err(error)) if error.kind() == Kind::Unavailable => (Severity::Note, error.to_string()),
                Ok(Err(error)) => (Severity::Warning, error.to_string()),
                Err(_) => (Severity::Note, "it does not answer".to_owned()),
            };
            let text = format!("Could not check which cluster the endpoint {address} belongs to: {why}");
            endpoints.unchecked.push((
                address,
                Finding {
                    down_node_id: None,
                    consequence: false,
                    severity: severity.into(),
                    text,
                    advice: String::new(),
                },
            ));
        }
        endpoints
    }

    /// Asks again and again, until there is a [`mismatch`](Self::mismatch).
    pub(super) async fn wait_for_mismatch(client: &Client, addresses: &[String]) -> Self {
        loop {
            let endpoints = Self::ask(client, addresses).await;
            if endpoints.mismatch().is_some() {
                return endpoints;
            }
            sleep(TIMEOUT).await;
        }
    }

    /// A problem, if those that have answered belong to several clusters.
    pub(super) fn mismatch(&self) -> Option<Finding> {
        let (_, first) = self.named.first()?;
        if self.named.iter().all(|(_, cluster)| cluster == first) {
            return None;
        }
        let each: Vec<String> =
            self.named.iter().map(|(address, cluster)| format!("{address} to {cluster}")).collect();
        Some(Finding {
            down_node_id: None,
            consequence: false,
            severity: Severity::Critical.into(),
            text: format!("The endpoints belong to different clusters: {}.", each.join(", ")),
            advice: "They share no data. Find out which has your tables, and name only its nodes.".to_owned(),
        })
    }

    /// Those that have not named their cluster, except for the addresses of nodes: the health tells of these.
    pub(super) fn unchecked(self, is_of_node: impl Fn(&str) -> bool) -> Vec<Finding> {
        self.unchecked
            .into_iter()
            .filter(|(address, _)| !is_of_node(address))
            .map(|(_, finding)| finding)
            .collect()
    }
}

/// A problem, if an endpoint reaches more nodes than the one whose status is shown. The advice of that one would mislead.
pub(super) async fn wider_view(
    client: &Client,
    addresses: &[String],
    shown: &ClusterStatus,
) -> Option<Finding> {
    let alive = |status: &ClusterStatus| status.nodes.iter().filter(|node| node.alive).count();
    let views = addresses.iter().map(|address| async move {
        let status = timeout(TIMEOUT, client.cluster_status_of(address)).await.ok()?.ok()?;
        (status.cluster_id == shown.cluster_id).then(|| (alive(&status), address))
    });
    let (most, address) = join_all(views).await.into_iter().flatten().max()?;
    (most > alive(shown)).then(|| Finding {
        down_node_id: None,
        consequence: false,
        severity: Severity::Critical.into(),
        text: format!(
            "This is the view of a node that reaches {} of the nodes, but {address} reaches {most}.",
            alive(shown)
        ),
        advice: "The network may be split. Ask that endpoint alone before you restart or remove a node."
            .to_owned(),
    })
}
