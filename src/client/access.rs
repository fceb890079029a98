//! Access keys, which sign requests to all APIs. Nodes accept these calls from clients with a key and, while there is none,
//! from their own machine.

use super::Client;
use super::call::Target;
use super::error::Error;
use super::method::Method;
use crate::rpc::wire::v1;

/// An access key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessKey {
    /// Its id.
    pub id: String,
    /// When it was created, milliseconds since 1970.
    pub created_ms: u64,
}

impl Client {
    /// Creates an access key; returns its id and its secret. The secret cannot be read again later.
    pub async fn create_access_key(&self) -> Result<(String, String), Error> {
        let request = v1::CreateAccessKeyRequest {};
        let answer: v1::CreateAccessKeyResponse =
            self.call(Method::CREATE_ACCESS_KEY, Target::Any, &request).await?;
        Ok((answer.access_key_id, answer.secret_access_key))
    }

    /// All access keys, ordered by id.
    pub async fn list_access_keys(&self) -> Result<Vec<AccessKey>, Error> {
        let request = v1::ListAccessKeysRequest {};
        let answer: v1::ListAccessKeysResponse =
            self.call(Method::LIST_ACCESS_KEYS, Target::Any, &request).await?;
        let key = |key: v1::AccessKey| AccessKey { id: key.access_key_id, created_ms: key.created_ms };
        Ok(answer.access_keys.into_iter().map(key).collect())
    }

    /// Deletes an access key. Errors: `Rejected` if it does not exist (`Error::is_not_found`).
    pub async fn delete_access_key(&self, id: &str) -> Result<(), Error> {
        let request = v1::DeleteAccessKeyRequest { access_key_id: id.to_owned() };
        let _: v1::DeleteAccessKeyResponse =
            self.call(Method::DELETE_ACCESS_KEY, Target::Any, &request).await?;
        Ok(())
    }
}
