//! `watertable.v1.AccessKeys`: converts between proto and model.

use watertable_core::{
    access::{Policy, PolicyKind},
    catalog::{KeyChange, SecretText},
};
use watertable_engine::{guard::Guarded, node::Error, operations::access};
use watertable_wire::rpc::wire::v1::{self, access_keys_server, update_access_key_request::Change};

use super::services::unary_service;

async fn update(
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

async fn create(
    caller: &Guarded,
    request: v1::CreateAccessKeyRequest,
) -> Result<v1::CreateAccessKeyResponse, Error> {
    let (access_key_id, SecretText(secret_access_key)) =
        access::create_key(caller, request.name, request.policy.as_deref()).await?;
    Ok(v1::CreateAccessKeyResponse { access_key_id, secret_access_key })
}

async fn list(caller: &Guarded, _: v1::ListAccessKeysRequest) -> Result<v1::ListAccessKeysResponse, Error> {
    let keys = access::list_keys(caller).into_iter().map(|key| v1::AccessKey {
        access_key_id: key.id,
        created_ms: key.created_ms,
        name: key.name,
        policy: key.policy.map(String::from),
        disabled: key.is_disabled,
        last_used_ms: key.last_used_ms,
        former_secret_expires_ms: key.former_secret_expires_ms,
    });
    Ok(v1::ListAccessKeysResponse { access_keys: keys.collect() })
}

async fn rotate(
    caller: &Guarded,
    request: v1::RotateAccessKeyRequest,
) -> Result<v1::CreateAccessKeyResponse, Error> {
    let (access_key_id, SecretText(secret_access_key)) =
        access::rotate_key(caller, &request.access_key_id, request.overlap_ms).await?;
    Ok(v1::CreateAccessKeyResponse { access_key_id, secret_access_key })
}

async fn delete(
    caller: &Guarded,
    request: v1::DeleteAccessKeyRequest,
) -> Result<v1::DeleteAccessKeyResponse, Error> {
    access::delete_key(caller, &request.access_key_id, request.allow_last)
        .await
        .map(|()| v1::DeleteAccessKeyResponse {})
}

async fn restore(
    caller: &Guarded,
    request: v1::RestoreAccessKeysRequest,
) -> Result<v1::RestoreAccessKeysResponse, Error> {
    let restored = access::restore_keys(caller, &request.from).await?;
    Ok(v1::RestoreAccessKeysResponse { access_keys: restored.keys, notes: restored.notes })
}

unary_service! {
    access_keys_server::AccessKeys:
    create_access_key(CreateAccessKeyRequest) -> CreateAccessKeyResponse = create;
    list_access_keys(ListAccessKeysRequest) -> ListAccessKeysResponse = list;
    rotate_access_key(RotateAccessKeyRequest) -> CreateAccessKeyResponse = rotate;
    delete_access_key(DeleteAccessKeyRequest) -> DeleteAccessKeyResponse = delete;
    update_access_key(UpdateAccessKeyRequest) -> UpdateAccessKeyResponse = update;
    restore_access_keys(RestoreAccessKeysRequest) -> RestoreAccessKeysResponse = restore;
}
