//! Who makes a request.

use hyper::header::HeaderValue;
use watertable_core::{
    access::signature::{self, Fault},
    catalog::{Catalog, SecretText},
};
use watertable_net::tls::Invitation;

/// An authenticated caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Principal {
    /// The holder of the access key with this id, who has used this secret.
    Key(String, SecretText),
    /// A client on the node's own machine. It may do everything while the cluster has no access keys.
    Local,
    /// A client of a node with `--insecure-grpc`. It may do everything but give or take access.
    Anyone,
    /// Has presented this secret of the cluster, and may do everything.
    Owner(HeaderValue),
    /// Has presented an invitation to join the cluster.
    Invited(Invitation),
}

impl Principal {
    /// Verifies the signature of a request. `now_ms`: by the machine's clock.
    pub fn from_signature(
        request: &signature::Request<'_>,
        catalog: &Catalog,
        now_ms: u64,
    ) -> Result<Self, Fault> {
        let verify = |nth| {
            let mut used = None;
            let secret_of = |id: &str| {
                used = catalog.access_keys.get(id)?.secrets(now_ms).nth(nth);
                used
            };
            let id = signature::verify(request, secret_of, now_ms)?;
            Ok(Self::Key(id, SecretText(used.unwrap_or_default().to_owned())))
        };
        verify(0).or_else(|fault: Fault| verify(1).map_err(|_| fault))
    }

    /// Verifies an id and a secret that were sent as they are.
    pub fn from_password(id: &str, password: &str, catalog: &Catalog, now_ms: u64) -> Result<Self, Fault> {
        // Hashes are compared, so the time that takes says nothing about the secret.
        let hash = |text: &str| <sha2::Sha256 as sha2::Digest>::digest(text);
        let mut secrets = catalog.access_keys.get(id).into_iter().flat_map(|key| key.secrets(now_ms));
        let secret = secrets.find(|secret| hash(secret) == hash(password)).ok_or(Fault::UnknownKey)?;
        Ok(Self::Key(id.to_owned(), SecretText(secret.to_owned())))
    }

    /// Its name in audit events.
    pub(super) fn name<'a>(&'a self, catalog: &'a Catalog) -> &'a str {
        match self {
            Self::Key(id, _) => catalog.access_keys.get(id).and_then(|key| key.name.as_deref()).unwrap_or(id),
            Self::Local => "(local)",
            Self::Anyone => "(anonymous)",
            Self::Owner(_) => "(cluster secret)",
            Self::Invited(_) => "(invitation)",
        }
    }
}
