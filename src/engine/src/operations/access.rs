//! Operations that give or take access: access keys, invitations for nodes, and the rotation of their secret.

use watertable_core::{
    access::{Policy, PolicyKind},
    catalog::{AccessCommand, AccessKey, Command, KeyChange, Private, Refusal},
    model::format,
};
use watertable_wire::rpc::Secret;

use crate::{guard::Guarded, node::Error, tls::Invitation};

/// Marks an id as one of ours.
const ID_PREFIX: &str = "WT";
/// Characters of an id after its prefix.
const ID_LEN: usize = 18;
const SECRET_LEN: usize = 40;
/// Longest name of a key. Source: IAM User Guide, "IAM name requirements", of users.
const NAME_LEN_MAX: usize = 64;
const INVITATION_MS_MAX: u64 = 7 * 24 * 60 * 60 * 1000;

/// Random letters and digits, 5 bits each.
fn random_text(node: &Guarded, len: usize) -> String {
    const ALPHABET: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
    (0..len).map(|_| char::from(ALPHABET[(node.random() % 32) as usize])).collect()
}

/// Creates an access key; returns its id and its secret.
pub async fn create_key(
    node: &Guarded,
    name: Option<String>,
    policy: Option<&str>,
) -> Result<(String, Private), Error> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_+=,.@-".contains(&byte);
    if name
        .as_ref()
        .is_some_and(|name| !(1..=NAME_LEN_MAX).contains(&name.len()) || !name.bytes().all(is_allowed))
    {
        return Err(Error::Invalid(format!(
            "the name of an access key has 1 to {NAME_LEN_MAX} letters, digits and _+=,.@-"
        )));
    }
    let policy = policy.map(|text| Policy::parse(text, PolicyKind::Identity)).transpose()?;
    if name.is_some() || policy.is_some() {
        node.require_format(format::ACCESS, "names and policies of keys")?;
    }
    let (id, secret) =
        (format!("{ID_PREFIX}{}", random_text(node, ID_LEN)), Private(random_text(node, SECRET_LEN)));
    node.concerns(format!("key/{}", name.as_ref().unwrap_or(&id)));
    let key =
        AccessKey { secret: secret.clone(), created_ms: node.now_ms(), name, policy, ..AccessKey::default() };
    node.command(Command::PutAccessKey { id: id.clone(), key }).await?;
    Ok((id, secret))
}

/// The id of the access key with this id or name.
async fn find(node: &Guarded, key: &str) -> Result<String, Error> {
    let missing = || Refusal::NoAccessKey(key.to_owned()).into();
    let id = node.look_up(|catalog| catalog.access_key_id(key).cloned().ok_or_else(missing)).await?;
    node.concerns(format!("key/{key}")); // not before: the text may be a secret, given by mistake
    Ok(id)
}

/// Changes the access key with this id or name; returns its id.
pub async fn change_key(node: &Guarded, key: &str, change: KeyChange) -> Result<String, Error> {
    node.require_format(format::ACCESS, "changes of keys")?;
    let id = find(node, key).await?;
    if let KeyChange::Disabled(is_disabled) = change {
        node.concerns(format!("key/{key} ({})", if is_disabled { "disable" } else { "enable" }));
    }
    node.command(Command::Access(AccessCommand::ChangeKey(id.clone(), change))).await?;
    Ok(id)
}

/// Gives an access key a new secret; returns its id and that. The present one stays valid for `overlap_ms`.
pub async fn rotate_key(node: &Guarded, key: &str, overlap_ms: u64) -> Result<(String, Private), Error> {
    let secret = Private(random_text(node, SECRET_LEN));
    // No overlap means none on nodes whose clocks are behind, either.
    let until_ms = if overlap_ms == 0 { 0 } else { node.machine_ms().saturating_add(overlap_ms) };
    Ok((change_key(node, key, KeyChange::Rotate(secret.clone(), until_ms)).await?, secret))
}

/// Deletes the access key with this id or name.
pub async fn delete_key(node: &Guarded, key: &str) -> Result<(), Error> {
    node.command(Command::DeleteAccessKey { id: find(node, key).await? }).await.map(drop)
}

/// Makes an invitation; returns it and when it expires, ms since 1970.
pub fn invite(node: &Guarded, valid_ms: u64) -> Result<(Invitation, u64), Error> {
    if !(1..=INVITATION_MS_MAX).contains(&valid_ms) {
        return Err(Error::Invalid(format!("an invitation is valid for 1 ms to 7 days, not {valid_ms} ms")));
    }
    if node.tls().is_none() {
        return Err(Error::Invalid(
            "invitations need TLS: without it, nodes join with --cluster-secret".to_owned(),
        ));
    }
    let expires_ms = node.machine_ms() + valid_ms;
    Ok((Invitation::new(&node.secrets().borrow().current, expires_ms), expires_ms))
}

/// Begins a rotation of the cluster's secret.
pub async fn rotate_secret(node: &Guarded) -> Result<(), Error> {
    if node.tls().is_none() {
        let why = "a rotation needs TLS: without it, start all nodes with a new --cluster-secret";
        return Err(Error::Invalid(why.to_owned()));
    }
    node.require_format(format::ACCESS, "rotations")?;
    let secret = Secret::of(std::array::from_fn(|_| node.random()));
    node.command(Command::Access(AccessCommand::Rotate(Private(secret.into())))).await.map(drop)
}
