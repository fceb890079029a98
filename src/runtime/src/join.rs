//! How a new node asks a cluster for its identity.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::watch,
    time::{Instant, timeout},
};
use tonic::{Code, Request};
use watertable_core::model::{format, id::NodeId};
use watertable_net::{
    proof::{Challenger, Random, is_unproven},
    tls::{Invitation, connector_with},
};
use watertable_wire::rpc::{
    Connector, Presenting, Secret, Secrets, channel, connect_error, describe_connect_error, is_of_tls,
    wire::peer::{JoinRequest, JoinResponse, peer_client::PeerClient},
};

use super::Identity;

/// How long a node tries to join its cluster.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// How long one attempt may take, and the pause after it.
const ATTEMPT: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(200);
/// How often the log reports that the node has not joined yet.
const REPORT: Duration = Duration::from_secs(5);

/// Why a node has no identity, as a sentence for the operator.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// It has not joined.
    #[error("{0}")]
    Failed(String),
    /// The cluster may list it now. With the same data directory, the next attempt gets that place.
    #[error("{0}")]
    Unknown(String),
}

/// A node that wants to join, and its proof that it may.
pub struct Joining {
    /// What it tells the cluster of itself.
    pub request: JoinRequest,
    /// Its invitation.
    pub token: Option<Invitation>,
    /// The cluster's secret, if it was given that.
    pub secret: Option<Secret>,
    /// Whether it uses TLS.
    pub has_tls: bool,
    /// For its challenges.
    pub random: Random,
}

impl Joining {
    /// Asks these nodes in turn until one answers.
    pub async fn ask(&self, targets: &[String], below: Arc<dyn Connector>) -> Result<Identity, JoinError> {
        let secret = self.secret.clone().filter(|_| self.token.is_none());
        let connector = self.connector(secret.as_ref(), below).map_err(JoinError::Failed)?;
        tracing::info!(
            nodes = targets.join(","),
            "waiting for one of these to let this node join, for up to {} s",
            JOIN_TIMEOUT.as_secs()
        );
        let mut ended: fn(String) -> JoinError = JoinError::Failed;
        let (begun, mut reported) = (Instant::now(), Instant::now());
        let mut last = String::from("no node answered");
        while begun.elapsed() < JOIN_TIMEOUT {
            for target in targets {
                let channel = channel(connector.clone(), target)
                    .map_err(|error| ended(format!("{target}: {error}")))?;
                let mut client = PeerClient::with_interceptor(channel, Presenting(secret.clone()));
                let mut request = Request::new(self.request.clone());
                if let Some(token) = &self.token {
                    let token = String::from(token.clone()).try_into().expect("a token is ASCII");
                    request.metadata_mut().insert(Invitation::HEADER, token);
                }
                match timeout(ATTEMPT, client.join(request)).await {
                    Ok(Ok(response)) => {
                        return identity(target, response.into_inner()).map_err(JoinError::Unknown);
                    }
                    Ok(Err(status)) => {
                        last = format!("{target}: {}", status.message());
                        if is_of_tls(&status) {
                            return Err(ended(format!(
                                "{last}. That node has no TLS, or the token or secret is not its cluster's current one"
                            )));
                        }
                        if matches!(status.code(), Code::PermissionDenied | Code::FailedPrecondition) {
                            return Err(ended(last));
                        }
                        match connect_error(&status) {
                            Some(why) if is_unproven(why) => {
                                return Err(ended(format!(
                                    "{target} does not prove that it knows the secret of this cluster. It has another secret, \
                                     needs --tls, or runs an older version"
                                )));
                            }
                            Some(why) => last = describe_connect_error(target, why),
                            None => ended = JoinError::Unknown,
                        }
                    }
                    Err(_) => (last, ended) = (format!("{target}: no answer"), JoinError::Unknown),
                }
            }
            if reported.elapsed() >= REPORT {
                reported = Instant::now();
                tracing::warn!(why = last, "not joined yet");
            }
            tokio::time::sleep(PAUSE).await;
        }
        Err(ended(last))
    }

    fn connector(
        &self,
        secret: Option<&Secret>,
        below: Arc<dyn Connector>,
    ) -> Result<Arc<dyn Connector>, String> {
        Ok(match (self.has_tls, &self.token, secret) {
            (false, None, None) => below,
            (false, None, Some(secret)) => Arc::new(Challenger {
                plain: below,
                secure: None,
                cluster_id: String::new(),
                secrets: watch::channel(secret.clone().into()).1,
                is_understood: Arc::new(|| true),
                random: self.random.clone(),
            }),
            (false, Some(_), _) => {
                return Err("a token is sent only over TLS: start this node with --tls".to_owned());
            }
            (true, Some(token), _) => Arc::new(token.connector(below)),
            (true, None, Some(secret)) => Arc::new(connector_with(secret.clone(), below)),
            (true, None, None) => {
                return Err("a node with TLS needs --token: `watertable cluster invite` makes one".to_owned());
            }
        })
    }
}

fn identity(target: &str, response: JoinResponse) -> Result<Identity, String> {
    if response.format < format::SERVED_MIN.into() {
        return Err(format!(
            "{target} runs a version of Watertable before 0.5: stop all nodes, and start them with this version. This node is \
             listed there now; remove it if it will not join"
        ));
    }
    let parse = |secret: String| secret.parse().map_err(|error| format!("{target}: {error}"));
    let (current, other) = (parse(response.cluster_secret)?, response.other_secret.map(parse).transpose()?);
    let secrets = Secrets { current, other, step: response.rotation_step };
    Ok(Identity::new(response.cluster_id, NodeId(response.node), secrets))
}
