//! Finds the addresses of `--join` that lead to another cluster.
//!
//! A node's cluster is in its data directory, so `--join` cannot change it. But an operator who names a node of another
//! cluster takes the two for one, and may send clients to both. A node that is alone then stops (`misplacement`).

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures::future::join_all;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tonic::{Request, metadata::AsciiMetadataValue};
use watertable_wire::rpc::{
    CLUSTER_HEADER, Connector, NO_CLUSTER, channel, cluster_named_in, is_of_tls,
    wire::peer::{CallRequest, peer_client::PeerClient},
};

use super::Node;

const ATTEMPT: Duration = Duration::from_secs(2);
/// The pause before an address is asked again, unless it has led to this cluster.
const PAUSE: Duration = Duration::from_secs(10);

/// The addresses of `--join` whose last answer was of another cluster.
#[derive(Default)]
pub(super) struct ForeignJoins(Mutex<BTreeSet<String>>);

impl ForeignJoins {
    pub(super) fn addresses(&self) -> BTreeSet<String> {
        self.0.lock().clone()
    }

    /// Returns whether that is news.
    fn set(&self, address: &str, is_foreign: bool) -> bool {
        let mut addresses = self.0.lock();
        if is_foreign { addresses.insert(address.to_owned()) } else { addresses.remove(address) }
    }
}

impl Node {
    /// Asks each address until it leads to this cluster.
    pub(super) async fn check_joins(self, addresses: Vec<String>) {
        let connector: Arc<dyn Connector> = match &self.shared.tls {
            Some(tls) => tls.clone(),
            None => self.shared.environment.connector.clone(),
        };
        let others = addresses.iter().filter(|address| *address != self.address());
        join_all(others.map(|address| self.check_join(address, &connector))).await;
    }

    async fn check_join(&self, address: &str, connector: &Arc<dyn Connector>) {
        loop {
            if let Some(other) = cluster_at(address, connector.clone()).await {
                let is_foreign = other != self.cluster_id();
                if self.shared.foreign_joins.set(address, is_foreign) && is_foreign {
                    tracing::error!(
                        address,
                        other,
                        own = self.cluster_id(),
                        "--join names a node of ANOTHER CLUSTER, and is ignored: the two share no data. Find out \
                         which of them has your tables before you empty any data directory"
                    );
                }
                if !is_foreign {
                    return;
                }
                self.stop_if_alone(&other, &format!("--join names {address}, which is in another cluster"));
            }
            sleep(PAUSE).await;
        }
    }
}

/// The cluster of the node at an address, if it tells. The cluster's secret is not sent.
async fn cluster_at(address: &str, connector: Arc<dyn Connector>) -> Option<String> {
    let mut client = PeerClient::new(channel(connector, address).ok()?);
    let mut request = Request::new(CallRequest::default());
    request.metadata_mut().insert(CLUSTER_HEADER, AsciiMetadataValue::from_static(NO_CLUSTER));
    let refusal = timeout(ATTEMPT, client.call(request)).await.ok()?.err()?;
    match cluster_named_in(refusal.metadata()) {
        Some(named) => Some(named.to_owned()),
        None => is_of_tls(&refusal).then(|| "one without this cluster's certificates".to_owned()),
    }
}
