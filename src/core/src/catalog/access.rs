//! Who may use the cluster: access keys, policies of tables, the secret of the nodes, and the latest audit events.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::{Deserialize, Serialize};

use super::{Catalog, Outcome, Refusal, Table};
use crate::{
    access::{Policy, PolicyKind},
    model::{TableName, id::NodeId},
};

/// How many audit events are kept. The logs of the nodes have all of them.
const AUDIT_EVENTS_MAX: usize = 500;

/// A text that is never logged.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SecretText(pub String);

impl fmt::Debug for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(private)")
    }
}

/// An access key. Its secret is stored, not a hash of it, because checking a signature means computing it again.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessKey {
    /// The secret that its holder signs with.
    pub secret: SecretText,
    /// When it was made, ms since 1970.
    pub created_ms: u64,
    /// Its name, which no other key has.
    #[serde(default)]
    pub name: Option<String>,
    /// What it may do; absent: everything.
    #[serde(default)]
    pub policy: Option<Policy>,
    /// Whether it is treated as if it did not exist.
    #[serde(default)]
    pub is_disabled: bool,
    /// The secret before the last rotation, and until when it is valid, ms since 1970.
    #[serde(default)]
    pub former: Option<(SecretText, u64)>,
}

impl AccessKey {
    /// The secrets that are valid at this time, the newest first.
    pub fn secrets(&self, now_ms: u64) -> impl Iterator<Item = &str> {
        let former = self.former.iter().filter(move |(_, until_ms)| now_ms < *until_ms);
        let all = std::iter::once(&self.secret).chain(former.map(|(secret, _)| secret));
        all.filter(|_| !self.is_disabled).map(|secret| secret.0.as_str())
    }
}

/// A change of an access key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyChange {
    /// Disables or enables it.
    Disabled(bool),
    /// Replaces its policy.
    Policy(Policy),
    /// Gives it a new secret. The present one stays valid until this time, ms since 1970.
    Rotate(SecretText, u64),
}

/// The policy of a table or a stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourcePolicy {
    /// The policy.
    pub policy: Policy,
    /// When it was put, ms since 1970: DynamoDB's `RevisionId`.
    pub revision: u64,
}

impl ResourcePolicy {
    /// The same policy for a table that has copies of the records of `source`.
    pub fn for_other_table(&self, source: &TableName, other: &TableName) -> Self {
        // A name in an ARN ends with the text, with a slash, or with a wildcard.
        let renamed = ["\"", "/", "*"].iter().fold(self.policy.text().to_owned(), |text, end| {
            text.replace(&format!(":table/{source}{end}"), &format!(":table/{other}{end}"))
        });
        let policy = Policy::parse(&renamed, PolicyKind::Resource).unwrap_or_else(|_| self.policy.clone());
        Self { policy, revision: self.revision }
    }
}

/// An attempt to change tables, keys, triggers or membership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEvent {
    /// When it ended, ms since 1970.
    pub at_ms: u64,
    /// The node that received the request.
    pub node: NodeId,
    /// Who sent the request.
    pub user: String,
    /// From which IP address.
    pub source: String,
    /// The operation.
    pub operation: String,
    /// What it was about: `table/orders`.
    pub resource: String,
    /// How it ended.
    pub outcome: AuditOutcome,
}

/// How an audited operation ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuditOutcome {
    /// It was done.
    Done,
    /// The user may not do it.
    Denied,
    /// It was not done, for another reason.
    Rejected,
    /// It may have been done.
    #[default]
    Unknown,
}

impl AuditOutcome {
    /// The word for it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Denied => "denied",
            Self::Rejected => "rejected",
            Self::Unknown => "unknown",
        }
    }
}

/// A rotation of the cluster's secret. It has three steps, and each begins when all nodes have stored the one before, so
/// that any two nodes accept each other at all times: accept the new secret, present it, forget the old one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// The new secret.
    pub secret: SecretText,
    /// The step, counted from 1 through all rotations.
    pub step: u64,
    /// The nodes that have stored this step.
    pub done: BTreeSet<NodeId>,
}

impl Rotation {
    /// The number of steps of one rotation.
    pub const STEPS: u64 = 3;
}

/// A certificate authority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authority {
    /// Its common name.
    pub name: String,
    /// Its certificate, in PEM.
    pub certificate: String,
    /// Its private key, in PEM.
    pub key: SecretText,
}

/// A command about access.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessCommand {
    /// Changes the access key with this id.
    ChangeKey(String, KeyChange),
    /// Puts or deletes a resource policy.
    SetPolicy {
        /// The table.
        table: TableName,
        /// One of its streams; absent: the table itself.
        stream_ms: Option<u64>,
        /// The new policy.
        policy: Option<ResourcePolicy>,
        /// The revision that the present one must have; 0: there must be no policy.
        expected: Option<u64>,
    },
    /// Stores what a node has seen.
    Record {
        /// Audit events, oldest first.
        events: Vec<AuditEvent>,
        /// When access keys were used, ms since 1970.
        used_ms: BTreeMap<String, u64>,
    },
    /// Begins a rotation to this secret.
    Rotate(SecretText),
    /// A node has stored this step of a rotation.
    Rotated(NodeId, u64),
    /// Stores the authority, unless there is one.
    Authority(Authority),
    /// Adds those of a lost cluster's access keys that do not exist here, by their ids. Since format 17.
    RestoreKeys(BTreeMap<String, AccessKey>),
}

impl Catalog {
    /// The id of the access key with this id or name.
    pub fn access_key_id(&self, id_or_name: &str) -> Option<&String> {
        let is_meant =
            |(id, key): &(&String, &AccessKey)| *id == id_or_name || key.name.as_deref() == Some(id_or_name);
        self.access_keys.iter().find(is_meant).map(|(id, _)| id)
    }

    /// The table of a stream. It may be deleted, and another table may have its name.
    pub fn table_of_stream(&self, name: &TableName, stream_ms: u64) -> Option<&Table> {
        let has_it = |table: &&Table| table.name == *name && table.stream(stream_ms).is_some();
        self.table(name).filter(has_it).or_else(|| self.tables.values().find(has_it))
    }

    /// The nodes that a rotation waits for; empty if there is no rotation under way.
    pub fn nodes_pending_rotation(&self) -> Vec<NodeId> {
        let lags =
            |node: &NodeId| self.rotation.as_ref().is_some_and(|rotation| !rotation.done.contains(node));
        self.nodes.keys().copied().filter(lags).collect()
    }

    pub(super) fn advance_rotation(&mut self) {
        if self.nodes_pending_rotation().is_empty()
            && let Some(rotation) = &mut self.rotation
            && !rotation.step.is_multiple_of(Rotation::STEPS)
        {
            rotation.step += 1;
            rotation.done.clear();
        }
    }

    pub(super) fn put_access_key(&mut self, id: String, key: AccessKey) -> Result<Outcome, Refusal> {
        if let Some(name) = &key.name
            && self.access_key_id(name).is_some_and(|other| *other != id)
        {
            return Err(Refusal::Invalid(format!("there is an access key named {name} already")));
        }
        self.access_keys.insert(id, key);
        Ok(Outcome::Done)
    }

    pub(super) fn delete_access_key(&mut self, id: String) -> Result<Outcome, Refusal> {
        self.used_ms.remove(&id);
        self.access_keys.remove(&id).ok_or(Refusal::NoAccessKey(id)).map(|_| Outcome::Done)
    }

    pub(super) fn change_access(&mut self, command: AccessCommand) -> Result<Outcome, Refusal> {
        match command {
            AccessCommand::ChangeKey(id, change) => {
                let key = self.access_keys.get_mut(&id).ok_or(Refusal::NoAccessKey(id))?;
                match change {
                    KeyChange::Disabled(is_disabled) => key.is_disabled = is_disabled,
                    KeyChange::Policy(policy) => key.policy = Some(policy),
                    KeyChange::Rotate(secret, until_ms) => {
                        key.former = Some((std::mem::replace(&mut key.secret, secret), until_ms));
                    }
                }
            }
            AccessCommand::SetPolicy { table: name, stream_ms, policy, expected } => {
                let table = stream_ms.map_or(self.usable_table(&name), |ms| self.table_of_stream(&name, ms));
                let table = table.map(|table| table.id).and_then(|id| self.tables.get_mut(&id));
                let table = table.ok_or(Refusal::NoTable(name))?;
                let policies = &mut table.options.policies;
                let before = policies.remove(&stream_ms).map_or(0, |before| before.revision);
                if expected.is_some_and(|expected| expected != before) {
                    return Err(Refusal::NoPolicy);
                }
                policies.extend(policy.map(|policy| (stream_ms, policy)));
                policies
                    .retain(|of, _| of.is_none_or(|ms| table.streams.iter().any(|it| it.stream_ms == ms)));
            }
            AccessCommand::Record { events, used_ms } => self.record(events, used_ms),
            AccessCommand::Rotate(_) if !self.nodes_pending_rotation().is_empty() => {
                let why = "the last rotation has not ended: `cluster status` shows which nodes it waits for";
                return Err(Refusal::Invalid(why.to_owned()));
            }
            AccessCommand::Rotate(secret) => {
                let step = self.rotation.as_ref().map_or(0, |rotation| rotation.step) + 1;
                self.rotation = Some(Rotation { secret, step, done: BTreeSet::new() });
            }
            AccessCommand::Rotated(node, step) => {
                if let Some(rotation) = self.rotation.as_mut().filter(|rotation| rotation.step == step) {
                    rotation.done.insert(node);
                }
            }
            AccessCommand::Authority(authority) => self.authority = self.authority.take().or(Some(authority)),
            AccessCommand::RestoreKeys(keys) => self.restore_access_keys(keys),
        }
        Ok(Outcome::Done)
    }

    fn record(&mut self, events: Vec<AuditEvent>, used_ms: BTreeMap<String, u64>) {
        for event in events {
            let number = self.audit.keys().next_back().map_or(0, |number| number + 1);
            self.audit.insert(number, event);
            if self.audit.len() > AUDIT_EVENTS_MAX {
                // Failures go first while they are most of it: a key without rights must not push out what was done.
                let mut failed = self.audit.iter().filter(|(_, event)| event.outcome != AuditOutcome::Done);
                let oldest = failed.next().filter(|_| failed.count() >= AUDIT_EVENTS_MAX / 2);
                let oldest = oldest.or(self.audit.iter().next()).map(|(number, _)| *number);
                if let Some(oldest) = oldest {
                    self.audit.remove(&oldest);
                }
            }
        }
        for (id, at_ms) in used_ms.into_iter().filter(|(id, _)| self.access_keys.contains_key(id)) {
            let known = self.used_ms.get(&id).copied().unwrap_or(0);
            self.used_ms.insert(id, at_ms.max(known));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::Command;

    #[test]
    fn each_step_of_a_rotation_waits_for_all_nodes() {
        let mut catalog = Catalog { cluster_id: "c".to_owned(), ..Catalog::default() };
        for nonce in [1, 2] {
            catalog.apply(Command::Join { address: String::new(), zone: String::new(), nonce, format: 7 });
        }
        let mut apply = |command| {
            let outcome = catalog.apply(Command::Access(command));
            (outcome == Outcome::Done).then(|| catalog.rotation.as_ref().unwrap().step)
        };
        let rotate = || AccessCommand::Rotate(SecretText::default());
        assert_eq!(apply(rotate()), Some(1));
        for (step, next) in [(1, 2), (2, 3), (3, 3)] {
            assert_eq!(apply(AccessCommand::Rotated(NodeId(1), step)), Some(step));
            assert_eq!(apply(AccessCommand::Rotated(NodeId(2), step - 1)), Some(step), "a late report");
            assert_eq!(apply(rotate()), None, "one at a time");
            assert_eq!(apply(AccessCommand::Rotated(NodeId(2), step)), Some(next));
        }
        assert_eq!(apply(rotate()), Some(4));
    }

    #[test]
    fn failures_do_not_push_out_what_was_done() {
        let event = |outcome| {
            let [user, source, operation, resource] = Default::default();
            AuditEvent { at_ms: 0, node: NodeId(1), user, source, operation, resource, outcome }
        };
        let mut catalog = Catalog::default();
        catalog.record(vec![event(AuditOutcome::Done)], BTreeMap::new());
        catalog.record(vec![event(AuditOutcome::Rejected); 2 * AUDIT_EVENTS_MAX], BTreeMap::new());
        assert_eq!((catalog.audit.len(), catalog.audit[&0].outcome), (AUDIT_EVENTS_MAX, AuditOutcome::Done));
    }
}
