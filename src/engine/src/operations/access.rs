//! Operations that give or take access: access keys, invitations for nodes, and the rotation of their secret.

use watertable_core::{
    access::{Policy, PolicyKind},
    catalog::{
        AccessCommand, AccessKey, AuditEvent, Command, KeyChange, Refusal, SecretText,
        archive::{Service, cluster_of, newest_folder},
    },
};
use watertable_net::tls::Invitation;
use watertable_wire::rpc::Secret;

use super::{invalid, restores::archive_error};
use crate::{backups::service_in, guard::Guarded, node::Error};

/// Marks an id as one of ours.
const ID_PREFIX: &str = "WT";
/// Characters of an id after its prefix.
const ID_LEN: usize = 18;
const SECRET_LEN: usize = 40;
/// Longest name of a key. Source: IAM User Guide, "IAM name requirements", of users.
const NAME_LEN_MAX: usize = 64;
/// Ten years. Where nodes start unattended, a token takes the place of the cluster's secret after a rotation. It is worth no
/// more than that secret, and the next rotation revokes it.
const INVITATION_MS_MAX: u64 = 3650 * 24 * 60 * 60 * 1000;

/// Random letters and digits, 5 bits each.
fn random_text(caller: &Guarded, len: usize) -> String {
    const ALPHABET: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
    (0..len).map(|_| char::from(ALPHABET[(caller.node().random() % 32) as usize])).collect()
}

/// Creates an access key; returns its id and its secret.
pub async fn create_key(
    caller: &Guarded,
    name: Option<String>,
    policy: Option<&str>,
) -> Result<(String, SecretText), Error> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_+=,.@-".contains(&byte);
    if name
        .as_ref()
        .is_some_and(|name| !(1..=NAME_LEN_MAX).contains(&name.len()) || !name.bytes().all(is_allowed))
    {
        return Err(invalid(format!(
            "the name of an access key has 1 to {NAME_LEN_MAX} letters, digits and _+=,.@-"
        )));
    }
    let policy = policy.map(|text| Policy::parse(text, PolicyKind::Identity)).transpose()?;
    let (id, secret) =
        (format!("{ID_PREFIX}{}", random_text(caller, ID_LEN)), SecretText(random_text(caller, SECRET_LEN)));
    caller.set_audit_resource(format!("key/{}", name.as_ref().unwrap_or(&id)));
    let created_ms = caller.now_ms();
    let key = AccessKey { secret: secret.clone(), created_ms, name, policy, ..AccessKey::default() };
    caller.node().command(Command::PutAccessKey { id: id.clone(), key }).await?;
    Ok((id, secret))
}

/// An access key without its secrets.
pub struct KeyView {
    pub id: String,
    pub name: Option<String>,
    pub created_ms: u64,
    pub policy: Option<Policy>,
    pub is_disabled: bool,
    pub last_used_ms: Option<u64>,
    /// Until when the secret before the last rotation is valid, if it still is.
    pub former_secret_expires_ms: Option<u64>,
}

pub fn list_keys(caller: &Guarded) -> Vec<KeyView> {
    let (catalog, now_ms) = (caller.node().catalog(), caller.node().machine_ms());
    let keys = catalog.access_keys.iter().map(|(id, key)| KeyView {
        id: id.clone(),
        name: key.name.clone(),
        created_ms: key.created_ms,
        policy: key.policy.clone(),
        is_disabled: key.is_disabled,
        last_used_ms: catalog.used_ms.get(id).copied(),
        former_secret_expires_ms: key.former.as_ref().map(|(_, ms)| *ms).filter(|ms| *ms > now_ms),
    });
    keys.collect()
}

/// The audit events in the catalog, newest first.
pub fn audit_events(caller: &Guarded) -> Vec<AuditEvent> {
    let mut events: Vec<_> = caller.node().catalog().audit.values().rev().cloned().collect();
    events.sort_by_key(|event| std::cmp::Reverse(event.at_ms));
    events
}

/// The id of the access key with this id or name.
async fn find(caller: &Guarded, key: &str) -> Result<String, Error> {
    let missing = || Refusal::NoAccessKey(key.to_owned()).into();
    let id = caller.node().look_up(|catalog| catalog.access_key_id(key).cloned().ok_or_else(missing)).await?;
    caller.set_audit_resource(format!("key/{key}")); // not before: the text may be a secret, given by mistake
    Ok(id)
}

/// Changes the access key with this id or name; returns its id.
pub async fn change_key(caller: &Guarded, key: &str, change: KeyChange) -> Result<String, Error> {
    let id = find(caller, key).await?;
    if let KeyChange::Disabled(is_disabled) = change {
        caller.set_audit_resource(format!("key/{key} ({})", if is_disabled { "disable" } else { "enable" }));
    }
    caller.node().command(Command::Access(AccessCommand::ChangeKey(id.clone(), change))).await?;
    Ok(id)
}

/// Gives an access key a new secret; returns its id and the secret. The present one stays valid for `overlap_ms`.
pub async fn rotate_key(caller: &Guarded, key: &str, overlap_ms: u64) -> Result<(String, SecretText), Error> {
    let secret = SecretText(random_text(caller, SECRET_LEN));
    // No overlap means none on nodes whose clocks are behind, either.
    let until_ms = if overlap_ms == 0 { 0 } else { caller.node().machine_ms().saturating_add(overlap_ms) };
    Ok((change_key(caller, key, KeyChange::Rotate(secret.clone(), until_ms)).await?, secret))
}

/// Deletes the access key with this id or name.
pub async fn delete_key(caller: &Guarded, key: &str, allows_last: bool) -> Result<(), Error> {
    let id = find(caller, key).await?;
    caller.node().catch_up().await?;
    if !allows_last && caller.node().catalog().access_keys.keys().all(|other| *other == id) {
        return Err(invalid(
            "this is the last access key, and without it the nodes accept local clients that have none. Create another key \
             first, or run `watertable key delete --yes`",
        ));
    }
    caller.node().command(Command::DeleteAccessKey { id }).await.map(drop)
}

/// What a restore of access keys has done.
#[derive(Default)]
pub struct RestoredKeys {
    /// The names of the keys that were added; the id of one that has none.
    pub keys: Vec<String>,
    /// What was not restored, or not as it was.
    pub notes: Vec<String>,
}

/// Adds the access keys that another cluster had last, unless they exist here. `from`: its id, or one of its folders.
pub async fn restore_keys(caller: &Guarded, from: &str) -> Result<RestoredKeys, Error> {
    let node = caller.node();
    node.catch_up().await?;
    let before = node.catalog();
    let only_note = |note: &str| RestoredKeys { keys: Vec::new(), notes: vec![note.to_owned()] };
    let store = node
        .archive_store()
        .map_err(|why| invalid(format!("node {} cannot use the archive: {why}", node.id())))?;
    let folders = store.folders().await.map_err(archive_error)?;
    let Some(folder) = newest_folder(&before.archive, &folders, from) else {
        return Err(Error::NotFound(
            "the archive has no such cluster or folder: see `watertable backup list`".to_owned(),
        ));
    };
    caller.set_audit_resource(format!("archive/{folder}"));
    // An earlier folder of this cluster would bring back keys that were deleted on purpose.
    if before.cluster_id.split('.').next() == Some(cluster_of(folder)) {
        return Ok(only_note("the source is this cluster, so its access keys stay as they are"));
    }
    let Some(Service { mut keys, keys_left_out, .. }) =
        service_in(node, folder).await.map_err(archive_error)?
    else {
        return Ok(only_note(
            "access keys are not restored: the archive was written by a version before 0.5, which did not keep them",
        ));
    };
    if let Some(count) = keys_left_out {
        return Err(Error::Invalid(format!(
            "the archive lacks the cluster's {count} access keys, because it had no key of its own (--archive-key). Create new \
             keys, and restore without --with-keys"
        )));
    }
    keys.retain(|id, _| !before.access_keys.contains_key(id));
    let mut restored = RestoredKeys::default();
    for (id, key) in keys.extract_if(.., |id, _| before.archive.restored_keys.contains(id)) {
        let name = key.name.unwrap_or(id);
        restored.notes.push(format!(
            "access key {name} is not restored again: it was deleted after an earlier restore"
        ));
    }
    if !keys.is_empty() {
        node.command(Command::Access(AccessCommand::RestoreKeys(keys.clone()))).await?;
    }
    let after = node.catalog();
    for (id, former) in keys {
        let name = after.access_keys.get(&id).and_then(|key| key.name.clone());
        if let Some((former, name)) =
            former.name.as_ref().zip(name.as_ref()).filter(|(former, name)| former != name)
        {
            restored
                .notes
                .push(format!("access key {former} is restored as {name}, because its name is taken. Filters on its writes need the new name"));
        }
        restored.keys.push(name.unwrap_or(id));
    }
    Ok(restored)
}

/// Makes an invitation; returns it and when it expires, ms since 1970.
pub fn invite(caller: &Guarded, valid_ms: u64) -> Result<(Invitation, u64), Error> {
    if !(1..=INVITATION_MS_MAX).contains(&valid_ms) {
        return Err(invalid(format!("an invitation is valid for 1 ms to 3650 days, not {valid_ms} ms")));
    }
    if caller.node().tls().is_none() {
        return Err(invalid("invitations need TLS: without it, nodes join with --cluster-secret"));
    }
    let expires_ms = caller.node().machine_ms() + valid_ms;
    Ok((Invitation::new(&caller.node().secrets().borrow().current, expires_ms), expires_ms))
}

/// Begins a rotation of the cluster's secret.
pub async fn rotate_secret(caller: &Guarded) -> Result<(), Error> {
    if caller.node().tls().is_none() {
        let message = "a rotation needs TLS: without it, start all nodes with a new --cluster-secret";
        return Err(invalid(message));
    }
    let secret = Secret::of(std::array::from_fn(|_| caller.node().random()));
    caller.node().command(Command::Access(AccessCommand::Rotate(SecretText(secret.into())))).await.map(drop)
}
