//! `watertable.v1.AccessKeys`: converts between proto and model.

use tonic::Request;
use watertable_core::{
    access::{Policy, PolicyKind},
    catalog::{KeyChange, SecretText},
};
use watertable_engine::{guard::Guarded, node::Error, operations::access};
use watertable_wire::rpc::wire::v1::{self, access_keys_server, update_access_key_request::Change};

use super::services::{Reply, Services, caller_of, reply};

fn secret_out(
    (access_key_id, SecretText(secret_access_key)): (String, SecretText),
) -> v1::CreateAccessKeyResponse {
    v1::CreateAccessKeyResponse { access_key_id, secret_access_key }
}

async fn change_key(
    caller: &Guarded,
    request: v1::UpdateAccessKeyRequest,
) -> Result<v1::UpdateAccessKeyResponse, Error> {
    let change = match request.change {
        Some(Change::Disabled(is_disabled)) => KeyChange::Disabled(is_disabled),
        Some(Change::Policy(text)) => KeyChange::Policy(Policy::parse(&text, PolicyKind::Identity)?),
        None => return Err(Error::Invalid("an update needs either disabled or policy".to_owned())),
    };
    access::change_key(caller, &request.access_key_id, change).await?;
    Ok(v1::UpdateAccessKeyResponse {})
}

#[tonic::async_trait]
impl access_keys_server::AccessKeys for Services {
    async fn create_access_key(
        &self,
        request: Request<v1::CreateAccessKeyRequest>,
    ) -> Reply<v1::CreateAccessKeyResponse> {
        let caller = caller_of(&request)?;
        let v1::CreateAccessKeyRequest { name, policy } = request.into_inner();
        reply(access::create_key(&caller, name, policy.as_deref()).await.map(secret_out))
    }

    async fn list_access_keys(
        &self,
        request: Request<v1::ListAccessKeysRequest>,
    ) -> Reply<v1::ListAccessKeysResponse> {
        let keys = access::list_keys(&caller_of(&request)?).into_iter().map(|key| v1::AccessKey {
            access_key_id: key.id,
            created_ms: key.created_ms,
            name: key.name,
            policy: key.policy.map(String::from),
            disabled: key.is_disabled,
            last_used_ms: key.last_used_ms,
            former_secret_expires_ms: key.former_secret_expires_ms,
        });
        reply(Ok(v1::ListAccessKeysResponse { access_keys: keys.collect() }))
    }

    async fn update_access_key(
        &self,
        request: Request<v1::UpdateAccessKeyRequest>,
    ) -> Reply<v1::UpdateAccessKeyResponse> {
        reply(change_key(&caller_of(&request)?, request.into_inner()).await)
    }

    async fn rotate_access_key(
        &self,
        request: Request<v1::RotateAccessKeyRequest>,
    ) -> Reply<v1::CreateAccessKeyResponse> {
        let caller = caller_of(&request)?;
        let v1::RotateAccessKeyRequest { access_key_id, overlap_ms } = request.into_inner();
        reply(access::rotate_key(&caller, &access_key_id, overlap_ms).await.map(secret_out))
    }

    async fn delete_access_key(
        &self,
        request: Request<v1::DeleteAccessKeyRequest>,
    ) -> Reply<v1::DeleteAccessKeyResponse> {
        let caller = caller_of(&request)?;
        let deleted = access::delete_key(&caller, &request.get_ref().access_key_id).await;
        reply(deleted.map(|()| v1::DeleteAccessKeyResponse {}))
    }
}
