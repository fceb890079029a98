//! Who may use the cluster: access keys, invitations for nodes, and audit events.

use std::time::Duration;

use watertable_wire::rpc::wire::v1;

use super::call::Target;
use super::{Client, Error, Method};
pub use watertable_wire::rpc::wire::v1::{
    AccessKey, AuditEvent, CreateAccessKeyRequest as NewAccessKey,
    CreateAccessKeyResponse as AccessKeySecret, CreateInvitationResponse as Invitation,
    RestoreAccessKeysResponse as RestoredAccessKeys, update_access_key_request::Change as AccessKeyChange,
};

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl Client {
    /// Creates an access key. Its secret cannot be read again later. Errors: `Invalid` for its name or policy.
    pub async fn create_access_key(&self, key: NewAccessKey) -> Result<AccessKeySecret, Error> {
        self.call(Method::CREATE_ACCESS_KEY, Target::Any, &key).await
    }

    /// All access keys, ordered by id.
    pub async fn list_access_keys(&self) -> Result<Vec<AccessKey>, Error> {
        let answer: v1::ListAccessKeysResponse =
            self.call(Method::LIST_ACCESS_KEYS, Target::Any, &()).await?;
        Ok(answer.access_keys)
    }

    /// Changes the access key with this id or name. Errors: `Rejected` if it does not exist (`Error::is_not_found`).
    pub async fn update_access_key(&self, key: &str, change: AccessKeyChange) -> Result<(), Error> {
        let request = v1::UpdateAccessKeyRequest { access_key_id: key.to_owned(), change: Some(change) };
        self.call(Method::UPDATE_ACCESS_KEY, Target::Any, &request).await
    }

    /// Gives the access key with this id or name a new secret. The present one stays valid for `overlap`.
    pub async fn rotate_access_key(&self, key: &str, overlap: Duration) -> Result<AccessKeySecret, Error> {
        let request =
            v1::RotateAccessKeyRequest { access_key_id: key.to_owned(), overlap_ms: millis(overlap) };
        self.call(Method::ROTATE_ACCESS_KEY, Target::Any, &request).await
    }

    /// Deletes the access key with this id or name. Errors: `Rejected` if it does not exist (`Error::is_not_found`); `Invalid`
    /// if it is the last one.
    pub async fn delete_access_key(&self, key: &str) -> Result<(), Error> {
        let request = v1::DeleteAccessKeyRequest { access_key_id: key.to_owned(), allow_last: false };
        self.call(Method::DELETE_ACCESS_KEY, Target::Any, &request).await
    }

    /// The same, even if it is the last key. Each node then accepts all clients on its own machine, and no others.
    pub async fn delete_last_access_key(&self, key: &str) -> Result<(), Error> {
        let request = v1::DeleteAccessKeyRequest { access_key_id: key.to_owned(), allow_last: true };
        self.call(Method::DELETE_ACCESS_KEY, Target::Any, &request).await
    }

    /// Adds the access keys that another cluster in the archive had last. `from`: its id, or one of its folders. If this cluster
    /// had no key, all further calls must be signed.
    pub async fn restore_access_keys(&self, from: &str) -> Result<RestoredAccessKeys, Error> {
        let request = v1::RestoreAccessKeysRequest { from: from.to_owned() };
        self.call(Method::RESTORE_ACCESS_KEYS, Target::Any, &request).await
    }

    /// Makes a token with which nodes may join. Errors: `Invalid` if it would be valid for more than 3650 days.
    pub async fn create_invitation(&self, valid: Duration) -> Result<Invitation, Error> {
        let request = v1::CreateInvitationRequest { valid_ms: millis(valid) };
        self.call(Method::CREATE_INVITATION, Target::Any, &request).await
    }

    /// Begins to replace the secret and the certificates of the nodes; `cluster_status` shows when that has ended.
    pub async fn rotate_secret(&self) -> Result<(), Error> {
        self.call(Method::ROTATE_SECRET, Target::Any, &()).await
    }

    /// Has every node begin a scrub now. The response has the number of each node's pass.
    pub async fn start_scrub(&self) -> Result<v1::StartScrubResponse, Error> {
        self.call(Method::START_SCRUB, Target::Any, &()).await
    }

    /// The last scrub of each node, and the one that is under way.
    pub async fn scrubs(&self) -> Result<Vec<v1::NodeScrubs>, Error> {
        let answer: v1::GetScrubsResponse = self.call(Method::GET_SCRUBS, Target::Any, &()).await?;
        Ok(answer.nodes)
    }

    /// The latest audit events, newest first.
    pub async fn audit_events(&self) -> Result<Vec<AuditEvent>, Error> {
        let answer: v1::ListAuditEventsResponse =
            self.call(Method::LIST_AUDIT_EVENTS, Target::Any, &()).await?;
        Ok(answer.events)
    }
}
