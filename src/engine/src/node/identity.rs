//! The identity of a starting node, and the secret with which it authenticates to the other nodes.

use std::{path::Path, sync::Arc};

use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use tokio::sync::watch;
use watertable_core::{catalog::Catalog, model::id::NodeId};
use watertable_net::peers::LocalNode;
use watertable_runtime::{self as runtime, Environment, Identity, Joining};
use watertable_wire::rpc::{Secret, Secrets, wire::peer::JoinRequest};

use super::{Settings, StartError, start::io_error};

/// The node's identity: loaded from its data directory, received on joining, or new for a new cluster. A new one is saved.
pub(super) async fn load_or_create(
    settings: &Settings,
    environment: &Environment,
    address: &str,
) -> Result<Identity, StartError> {
    let on_disk =
        Identity::load(environment, &settings.data).map_err(io_error("the identity cannot be read"))?;
    let identity = match on_disk {
        Some(identity) => return Ok(identity),
        None if settings.join.is_empty() => {
            let cluster_id = format!("{:016x}", (environment.random)());
            let secret = settings.cluster_secret.clone().unwrap_or_else(|| random_secret(environment));
            Identity::new(cluster_id, NodeId(1), secret.into())
        }
        None => join(settings, environment, address).await?,
    };
    save(&identity, environment, &settings.data)?;
    tracing::info!(cluster = identity.cluster_id, node = identity.node.0, "identity");
    Ok(identity)
}

async fn join(settings: &Settings, environment: &Environment, address: &str) -> Result<Identity, StartError> {
    let nonce = runtime::nonce(&*environment.files, &settings.data, (environment.random)() | 1);
    let nonce = nonce.map_err(io_error("the data directory cannot be written"))?;
    let request = JoinRequest {
        address: address.to_owned(),
        zone: settings.zone.clone(),
        nonce,
        format: settings.format.into(),
        is_unprotected: environment.encryption.is_none() && !settings.is_volume_protected,
    };
    let (token, secret) = (settings.token.clone(), settings.cluster_secret.clone());
    let joining = Joining {
        request,
        token,
        secret,
        has_tls: settings.tls.is_some(),
        random: environment.random.clone(),
    };
    joining.ask(&settings.join, environment.connector.clone()).await.map_err(StartError::Join)
}

fn save(identity: &Identity, environment: &Environment, data: &Path) -> Result<(), StartError> {
    identity.save(environment, data).map_err(io_error("the identity cannot be written"))
}

/// What a starting node's data directory holds of the catalog.
pub(super) struct LocalCatalog {
    /// Whether version 0.1 wrote all of it.
    pub is_of_0_1: bool,
    /// The catalog in its store.
    pub stored: Arc<Catalog>,
    /// The same with the rest of the log applied.
    pub expected: Catalog,
}

/// The secrets with which a node starts.
///
/// Version 0.1 had no cluster secret. Its nodes get one that each can derive from the catalog.
pub(super) struct StartupSecrets {
    /// The identity as it is on the disk.
    on_disk: Identity,
    secrets: Secrets,
}

impl StartupSecrets {
    /// Chooses, in this order: the rotated secrets, the operator's secret, the saved one, the derived one.
    pub(crate) fn new(
        on_disk: &Identity,
        settings: &Settings,
        catalog: &LocalCatalog,
        environment: &Environment,
    ) -> Result<Self, StartError> {
        let configured = settings.cluster_secret.clone();
        if let Some(rotated) = &on_disk.rotated {
            if configured.is_some() && configured != on_disk.secret {
                tracing::warn!("--cluster-secret is ignored, because the cluster has rotated its secret");
            }
            return Ok(Self { on_disk: on_disk.clone(), secrets: rotated.clone() });
        }
        let is_first_node = on_disk.node == NodeId(1);
        // A node that has just joined an upgraded cluster may have received nothing but entries of 0.1 so far.
        let may_be_newcomer =
            !is_first_node && on_disk.secret.is_some() && catalog.stored.cluster_id.is_empty();
        let is_upgrade = catalog.is_of_0_1 && !may_be_newcomer;
        // A secret in a directory of 0.1 was left by a failed start of 0.2, and the other nodes may not know it.
        let saved = on_disk.secret.clone().filter(|_| !is_upgrade);
        let secret = configured
            .or(saved)
            .or_else(|| derived_secret(&catalog.expected))
            .or_else(|| is_first_node.then(|| random_secret(environment)))
            .ok_or_else(|| {
                StartError::Incompatible(
                    "this node joined its cluster with version 0.1, but has received nothing from it: give it \
                     --cluster-secret with the `secret` in another node's node.json"
                        .to_owned(),
                )
            })?;
        Ok(Self { on_disk: on_disk.clone(), secrets: secret.into() })
    }

    /// How the node identifies itself to the others.
    pub(crate) fn local_peer(&self, address: &str) -> LocalNode {
        LocalNode {
            cluster_id: self.on_disk.cluster_id.clone(),
            node: self.on_disk.node,
            address: address.to_owned(),
            secrets: watch::Sender::new(self.secrets.clone()),
        }
    }

    /// Saves a changed secret. Call it once all startup checks have passed. Returns the identity that is on the disk then.
    pub(crate) fn save(&self, environment: &Environment, data: &Path) -> Result<Identity, StartError> {
        let identity = Identity { secret: Some(self.secrets.current.clone()), ..self.on_disk.clone() };
        if identity != self.on_disk {
            save(&identity, environment, data)?;
        }
        Ok(identity)
    }
}

fn random_secret(environment: &Environment) -> Secret {
    Secret::of(std::array::from_fn(|_| (environment.random)()))
}

/// A secret that all nodes with this catalog compute alike; `None` before the cluster is bootstrapped. The same key signs iterators
/// and positions, but only texts with a `|`, so clients never get this signature.
fn derived_secret(catalog: &Catalog) -> Option<Secret> {
    if catalog.cluster_id.is_empty() {
        return None;
    }
    let mac = Hmac::<Sha256>::new_from_slice(&catalog.secret).expect("HMAC takes keys of any length");
    let digest = mac.chain_update(b"cluster secret").finalize().into_bytes();
    let (words, _) = digest.as_chunks();
    Some(Secret::of(std::array::from_fn(|at| u64::from_be_bytes(words[at]))))
}
