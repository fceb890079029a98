//! The state machine of the catalog's Raft group.

use std::{collections::BTreeMap, io, sync::Arc};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use watertable_core::{
    catalog::{Catalog, Command, Outcome},
    model::{
        format, format1,
        id::{GroupId, Position},
    },
};
use watertable_log::Log;
use watertable_raft::{
    Group, Header, LogPoint, LoggedMembers, Payload, Proposal, SnapshotSender, Spool, StateMachine,
};
use watertable_storage::CatalogStore;

use super::Error;

/// What is stored for the catalog.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct PersistedCatalog {
    applied: Option<Position>,
    membership: LoggedMembers,
    catalog: Catalog,
}

/// The state machine of the catalog. The catalog is in memory and is stored under many keys: a change writes only the
/// keys that it affects.
pub(crate) struct CatalogMachine {
    store: CatalogStore,
    persisted: PersistedCatalog,
    /// Whether nothing is stored by key yet.
    is_fresh: bool,
    /// Whether the store held a catalog of version 0.1 when it was opened.
    is_format_1: bool,
    /// The catalog as last stored.
    published: watch::Sender<Arc<Catalog>>,
}

/// The key under which version 0.1 stored the whole catalog. It now holds `BY_KEY`, which version 0.1 refuses.
const WHOLE: &[u8] = b"catalog";
const BY_KEY: &[u8] = &[3];
/// The last entry applied, and the members of the group.
const APPLIED: &[u8] = b"applied";
const KIND_COMMAND: u8 = 5;
/// Commands of version 0.1.
const KIND_OLD_COMMAND: u8 = 3;

impl CatalogMachine {
    /// Opens the machine on the stored catalog.
    pub(crate) fn open(store: CatalogStore) -> io::Result<(Self, watch::Receiver<Arc<Catalog>>)> {
        let stored: BTreeMap<Bytes, Bytes> = store.scan(b"").map_err(io::Error::other)?.into_iter().collect();
        let whole = stored.get(WHOLE);
        let is_fresh = whole.is_none_or(|whole| whole != BY_KEY);
        let is_format_1 = whole.is_some_and(|whole| format1::is_format_1(whole));
        let persisted = match whole.filter(|_| is_fresh) {
            Some(whole) if is_format_1 => format1::catalog(whole)?,
            Some(whole) => format::decode(whole)?,
            None => {
                let applied = stored.get(APPLIED).map(|applied| format::decode(applied)).transpose()?;
                let (applied, membership) = applied.unwrap_or_default();
                PersistedCatalog { applied, membership, catalog: Catalog::from_stored(&stored)? }
            }
        };
        let (published, receiver) = watch::channel(Arc::new(persisted.catalog.clone()));
        Ok((Self { store, persisted, is_fresh, is_format_1, published }, receiver))
    }

    /// Encodes a command as a proposal.
    pub(crate) fn encode(command: &Command) -> Proposal {
        let mut bytes = vec![KIND_COMMAND];
        bytes.extend(format::encode(command));
        Proposal(bytes.into())
    }

    /// Proposes a command to the catalog's group, which this node must lead. Returns its outcome and its log index.
    pub(crate) async fn propose(group: &Group, command: &Command) -> Result<(Outcome, u64), Error> {
        let (at, response) = group.propose_unfenced(Self::encode(command)).await?;
        let outcome = format::decode(&response)
            .map_err(|error| Error::internal("could not decode the outcome of a catalog command", &error))?;
        Ok((outcome, at.index))
    }

    /// The catalog as last stored.
    pub(crate) fn stored(&self) -> Arc<Catalog> {
        self.published.borrow().clone()
    }

    /// The catalog as it will be if everything in this node's log commits. It is only a hint, but nodes need it to find
    /// each other before they can commit anything.
    pub(crate) fn with_log_applied(&self, log: &Log) -> io::Result<Catalog> {
        let mut catalog = self.persisted.catalog.clone();
        for (at, proposal) in self.unapplied(log)? {
            catalog.apply(decode_command(at, &proposal)?);
        }
        Ok(catalog)
    }

    /// Whether all that this node has of the catalog, in its store and in its log, was written by version 0.1.
    pub(crate) fn is_of_version_0_1(&self, log: &Log) -> io::Result<bool> {
        let unapplied = self.unapplied(log)?;
        let is_old = |(_, bytes): &(Position, Bytes)| bytes.first() == Some(&KIND_OLD_COMMAND);
        let has_old_state = self.is_format_1 || (self.persisted.applied.is_none() && !unapplied.is_empty());
        Ok(has_old_state && unapplied.iter().all(is_old))
    }

    /// The commands in this node's log that are not applied yet.
    fn unapplied(&self, log: &Log) -> io::Result<Vec<(Position, Bytes)>> {
        let mut proposals = Vec::new();
        let floor = log.state(GroupId::CATALOG).and_then(|state| state.floor);
        if self.persisted.applied < floor {
            return Err(io::Error::other("its store lacks entries that are cut from its log"));
        }
        let next = self.persisted.applied.map_or(0, |at| at.index + 1);
        for (at, bytes) in log.read(GroupId::CATALOG, next, u64::MAX, usize::MAX).map_err(io::Error::other)? {
            if let Payload::Proposal(proposal) = Payload::decode(at, bytes)? {
                proposals.push((at, proposal));
            }
        }
        Ok(proposals)
    }

    /// Applies everything in this node's log, committed or not, and stores the result durably. Only for a node that is
    /// stopped and is the only voter.
    pub(crate) fn apply_all(&mut self, log: &Log) -> io::Result<()> {
        let next = self.persisted.applied.map_or(0, |at| at.index + 1);
        for (at, bytes) in log.read(GroupId::CATALOG, next, u64::MAX, usize::MAX).map_err(io::Error::other)? {
            self.apply(at, Payload::decode(at, bytes)?)?;
        }
        self.store(true)
    }

    fn store(&mut self, flush: bool) -> io::Result<()> {
        let before = if self.is_fresh { Arc::default() } else { self.published.borrow().clone() };
        let mut writes = self.persisted.catalog.changes_since(&before);
        let applied = format::encode(&(self.persisted.applied, &self.persisted.membership));
        writes.push((Bytes::from_static(APPLIED), Some(applied.into())));
        if self.is_fresh {
            writes.push((Bytes::from_static(WHOLE), Some(Bytes::from_static(BY_KEY))));
        }
        self.store.apply(writes).map_err(io::Error::other)?;
        self.is_fresh = false;
        if flush {
            self.store.flush().map_err(io::Error::other)?;
        }
        self.published.send_replace(Arc::new(self.persisted.catalog.clone()));
        Ok(())
    }
}

impl StateMachine for CatalogMachine {
    fn applied(&self) -> LogPoint {
        LogPoint { at: self.persisted.applied, membership: self.persisted.membership.clone() }
    }

    fn apply(&mut self, at: Position, payload: Payload) -> io::Result<Bytes> {
        self.persisted.applied = Some(at);
        match payload {
            Payload::Blank => {}
            Payload::Membership(members) => self.persisted.membership = (Some(at), members),
            Payload::Proposal(proposal) => {
                let outcome = self.persisted.catalog.apply(decode_command(at, &proposal)?);
                return Ok(format::encode(&outcome).into());
            }
        }
        Ok(Bytes::new())
    }

    fn commit(&mut self) -> io::Result<()> {
        self.store(false)
    }

    fn snapshot_point(&self) -> LogPoint {
        self.applied()
    }

    fn prepare_snapshot(&mut self) -> bool {
        let flushed = self.store(true);
        flushed
            .inspect_err(
                |error| tracing::warn!(%error, "could not flush the catalog; its log is not trimmed"),
            )
            .is_ok()
    }

    fn export(&self) -> io::Result<SnapshotSender> {
        let LogPoint { at, membership } = self.applied();
        let header =
            Header { group: GroupId::CATALOG, at, membership, state: format::encode(&self.persisted).into() };
        Ok(SnapshotSender::new(header, None, Vec::new()))
    }

    fn import(&mut self, spool: &Spool) -> io::Result<()> {
        self.persisted = format::decode(&spool.header.state)?;
        self.store(true)
    }
}

fn decode_command(at: Position, proposal: &[u8]) -> io::Result<Command> {
    let command = match proposal.split_first() {
        Some((&KIND_COMMAND, command)) => format::decode(command).map_err(|error| error.to_string()),
        Some((&KIND_OLD_COMMAND, command)) => format1::command(command).map_err(|error| error.to_string()),
        _ => Err("unknown kind of command".to_owned()),
    };
    command.map_err(|cause| io::Error::other(format!("entry {at} of the catalog cannot be applied: {cause}")))
}
