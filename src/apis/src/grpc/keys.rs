//! `watertable.v1.AccessKeys`: converts between proto and model.

use tonic::Request;
use watertable_core::{
    access::{Policy, PolicyKind},
    catalog::{KeyChange, Private},
};
use watertable_engine::{node::Error, operations::access};
use watertable_wire::rpc::wire::v1::{self, access_keys_server, update_access_key_request::Change};

use super::face::{Face, Reply, Services, reply};

fn secret_out((access_key_id, Private(secret_access_key)): (String, Private)) -> v1::CreateAccessKeyResponse {
    v1::CreateAccessKeyResponse { access_key_id, secret_access_key }
}

impl Face {
    async fn change_key(
        &self,
        request: v1::UpdateAccessKeyRequest,
    ) -> Result<v1::UpdateAccessKeyResponse, Error> {
        let change = match request.change {
            Some(Change::Disabled(is_disabled)) => KeyChange::Disabled(is_disabled),
            Some(Change::Policy(text)) => KeyChange::Policy(Policy::parse(&text, PolicyKind::Identity)?),
            None => return Err(Error::Invalid("an update needs either disabled or policy".to_owned())),
        };
        access::change_key(&self.node, &request.access_key_id, change).await?;
        Ok(v1::UpdateAccessKeyResponse {})
    }
}

#[tonic::async_trait]
impl access_keys_server::AccessKeys for Services {
    async fn create_access_key(
        &self,
        request: Request<v1::CreateAccessKeyRequest>,
    ) -> Reply<v1::CreateAccessKeyResponse> {
        let node = Face::of(&request)?.node;
        let v1::CreateAccessKeyRequest { name, policy } = request.into_inner();
        reply(access::create_key(&node, name, policy.as_deref()).await.map(secret_out))
    }

    async fn list_access_keys(
        &self,
        request: Request<v1::ListAccessKeysRequest>,
    ) -> Reply<v1::ListAccessKeysResponse> {
        let node = Face::of(&request)?.node;
        let (catalog, now_ms) = (node.catalog(), node.machine_ms());
        let keys = catalog.access_keys.iter().map(|(id, key)| v1::AccessKey {
            access_key_id: id.clone(),
            created_ms: key.created_ms,
            name: key.name.clone(),
            policy: key.policy.clone().map(String::from),
            disabled: key.is_disabled,
            last_used_ms: catalog.used_ms.get(id).copied(),
            former_secret_expires_ms: key.former.as_ref().map(|(_, ms)| *ms).filter(|ms| *ms > now_ms),
        });
        reply(Ok(v1::ListAccessKeysResponse { access_keys: keys.collect() }))
    }

    async fn update_access_key(
        &self,
        request: Request<v1::UpdateAccessKeyRequest>,
    ) -> Reply<v1::UpdateAccessKeyResponse> {
        reply(Face::of(&request)?.change_key(request.into_inner()).await)
    }

    async fn rotate_access_key(
        &self,
        request: Request<v1::RotateAccessKeyRequest>,
    ) -> Reply<v1::CreateAccessKeyResponse> {
        let node = Face::of(&request)?.node;
        let v1::RotateAccessKeyRequest { access_key_id, overlap_ms } = request.into_inner();
        reply(access::rotate_key(&node, &access_key_id, overlap_ms).await.map(secret_out))
    }

    async fn delete_access_key(
        &self,
        request: Request<v1::DeleteAccessKeyRequest>,
    ) -> Reply<v1::DeleteAccessKeyResponse> {
        let node = Face::of(&request)?.node;
        let deleted = access::delete_key(&node, &request.get_ref().access_key_id).await;
        reply(deleted.map(|()| v1::DeleteAccessKeyResponse {}))
    }
}
