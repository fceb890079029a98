//! Decides what an undo puts back.
//!
//! A [`Ledger`] takes all changes from the beginning of the range until now, those of each key in their order. It keeps the
//! *trail* of each item that has a selected change. Transactions tie items into *groups*: the connected components, found by
//! union-find. A group is put back in one transaction or not at all, so an undo that is killed leaves no part of one.
//!
//! All of that is in a [`Scratch`] store, and each call does a bounded amount of work.
//!
//! | key | value |
//! |---|---|
//! | `g`, a transaction | its parent, or its group if it is the root |
//! | `i`, an item's key | its trail |
//! | `m`, the root of a group, an item's key | nothing: the item is a member |

use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    model::{
        Corrupt,
        index::Expiry,
        limits::{TRANSACTION_BYTES_MAX, TRANSACTION_ITEMS_MAX},
    },
    stream::Record,
};

const GROUP: &[u8] = b"g";
const ITEM: &[u8] = b"i";
const MEMBER: &[u8] = b"m";

/// A step ends after this many items, or bytes of them.
const STEP_ITEMS: usize = 512;
const STEP_BYTES: usize = 2 << 20;

/// An ordered map that may be larger than memory.
pub trait Scratch: Send {
    /// The value of a key.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error>;
    /// Sets the value of a key.
    fn put(&mut self, key: Vec<u8>, value: Bytes) -> Result<(), Error>;
    /// The smallest key above this one.
    fn key_after(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Error>;
}

/// Why a ledger cannot go on.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Its store has failed, or has no room.
    #[error("the node cannot keep the plan of the undo: {0}")]
    Scratch(String),
    /// An item or a note does not decode.
    #[error(transparent)]
    Corrupt(#[from] Corrupt),
}

/// What becomes of an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// It is put back.
    Restored,
    /// It is as it was before the selected changes.
    Unchanged,
    /// Another change has followed a selected one.
    Conflict,
    /// It would expire again at once.
    Expired,
    /// To put it back would undo only a part of a transaction.
    PartialTransaction,
    /// Its group does not fit into one transaction.
    LargeGroup,
    /// The table no longer accepts the item as it was.
    Refused,
}

/// What the user allows.
#[derive(Clone, Debug, Default)]
pub struct Rules {
    /// Whether parts of transactions may be undone.
    pub allows_partial: bool,
    /// Items that have expired by this setting at this time, seconds since 1970, are left alone.
    pub expiry: Option<(Expiry, u64)>,
}

/// An item with selected changes. Items are encoded, and absent where they do not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reversal {
    /// Its key attributes.
    pub key: Bytes,
    /// The item before the first selected change.
    pub before: Option<Bytes>,
    /// The item after the last one.
    pub after: Option<Bytes>,
    /// How many they are.
    pub changes: u64,
    /// What becomes of it.
    pub outcome: Outcome,
}

impl Reversal {
    fn bytes(&self) -> usize {
        [&self.key].into_iter().chain(&self.before).chain(&self.after).map(Bytes::len).sum()
    }
}

/// A single item, or several that are put back together.
pub type Unit = Vec<Reversal>;

/// A transaction's id and time: a client may use a token again.
type TransactionKey = [u8; 24];

#[derive(Serialize, Deserialize)]
struct Trail {
    before: Option<Bytes>,
    after: Option<Bytes>,
    changes: u64,
    /// Whether a change that is not selected has followed the first selected one.
    is_overwritten: bool,
    /// Whether a selected one has followed that.
    is_interleaved: bool,
    /// Whether the last change of all has left the item as it was before.
    is_back: bool,
    /// One of its selected transactions.
    transaction: Option<TransactionKey>,
}

impl Trail {
    fn cancels_out(&self) -> bool {
        self.before == self.after && !self.is_interleaved
    }
}

#[derive(Serialize, Deserialize)]
enum Link {
    Parent(TransactionKey),
    Root(Group),
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Group {
    transactions: u64,
    /// The changes of its transactions that are not selected, or are in other tables.
    missing: u64,
    /// Whether one of its items cannot be put back.
    is_blocked: bool,
    /// The items that can, and their bytes.
    items: usize,
    bytes: usize,
}

impl Group {
    /// Why it cannot be put back in one transaction.
    fn obstacle(self) -> Option<Outcome> {
        if self.missing > 0 || self.is_blocked {
            return Some(Outcome::PartialTransaction);
        }
        (self.items > TRANSACTION_ITEMS_MAX || self.bytes > TRANSACTION_BYTES_MAX)
            .then_some(Outcome::LargeGroup)
    }
}

/// The plan of an undo. First [`add`](Self::add) all changes, then [`settle`](Self::settle), then take the
/// [`units`](Self::units).
pub struct Ledger {
    scratch: Box<dyn Scratch>,
    rules: Rules,
    has_transactions: bool,
    /// The last key of the pass that is under way.
    position: Vec<u8>,
}

impl Ledger {
    /// `scratch`: an empty store.
    pub fn new(scratch: Box<dyn Scratch>, rules: Rules) -> Self {
        Self { scratch, rules, has_transactions: false, position: ITEM.to_vec() }
    }

    /// Takes a change, with both images.
    pub fn add(&mut self, record: Record, is_selected: bool) -> Result<(), Error> {
        let key = [ITEM, &record.keys].concat();
        let mut trail = match self.load(&key)? {
            Some(trail) => trail,
            None if !is_selected => return Ok(()),
            None => Trail {
                before: record.old_image.clone(),
                after: None,
                changes: 0,
                is_overwritten: false,
                is_interleaved: false,
                is_back: false,
                transaction: None,
            },
        };
        trail.is_back = record.new_image == trail.before;
        if is_selected {
            trail.is_interleaved = trail.is_overwritten;
            trail.transaction = self.tie(&record, trail.transaction)?;
            trail.changes += 1;
            trail.after = record.new_image;
        } else {
            trail.is_overwritten = true;
        }
        self.store(key, &trail)
    }

    /// Counts a change for its transaction, and joins that with an earlier one of the item. Returns one of the group.
    fn tie(
        &mut self,
        record: &Record,
        earlier: Option<TransactionKey>,
    ) -> Result<Option<TransactionKey>, Error> {
        let Some(info) = record.transaction else { return Ok(earlier) };
        self.has_transactions = true;
        let mut own = [0; 24];
        own[..8].copy_from_slice(&record.committed_ms.to_be_bytes());
        own[8..].copy_from_slice(&info.transaction.0.to_be_bytes());
        let (mut root, mut group) = self.find(own)?;
        if group.transactions == 0 {
            (group.transactions, group.missing) = (1, info.changes.into());
        }
        group.missing = group.missing.saturating_sub(1);
        if let Some((mut child, other)) = earlier.map(|it| self.find(it)).transpose()?
            && child != root
        {
            if other.transactions > group.transactions {
                std::mem::swap(&mut root, &mut child);
            }
            group.transactions += other.transactions;
            group.missing += other.missing;
            self.store([GROUP, &child].concat(), &Link::Parent(root))?;
        }
        self.store([GROUP, &root].concat(), &Link::Root(group))?;
        Ok(Some(root))
    }

    /// The root and the group of a transaction. That of an unknown one is empty.
    fn find(&self, mut transaction: TransactionKey) -> Result<(TransactionKey, Group), Error> {
        loop {
            match self.load(&[GROUP, &transaction].concat())? {
                Some(Link::Parent(parent)) => transaction = parent,
                Some(Link::Root(group)) => return Ok((transaction, group)),
                None => return Ok((transaction, Group::default())),
            }
        }
    }

    /// Takes a step towards knowing the members of each group. Returns whether that is finished.
    pub fn settle(&mut self) -> Result<bool, Error> {
        for _ in 0..STEP_ITEMS {
            let next = self.scratch.key_after(&self.position)?;
            let Some(key) = next.filter(|key| self.has_transactions && key.starts_with(ITEM)) else {
                self.position = ITEM.to_vec();
                return Ok(true);
            };
            let (trail, reversal) = self.judge(&key[ITEM.len()..])?;
            self.position = key;
            let Some(transaction) = trail.transaction.filter(|_| !trail.cancels_out()) else { continue };
            let (root, mut group) = self.find(transaction)?;
            if reversal.outcome == Outcome::Restored {
                group.items += 1;
                group.bytes +=
                    reversal.before.iter().chain(&reversal.after).map(Bytes::len).max().unwrap_or(0);
                self.scratch.put([MEMBER, &root, &reversal.key].concat(), Bytes::new())?;
            } else {
                // Also if a later change has brought the item back: that may have been half of another transaction.
                group.is_blocked = true;
            }
            self.store([GROUP, &root].concat(), &Link::Root(group))?;
        }
        Ok(false)
    }

    /// The next units; there may be none. `None`: all items have come once, and the next call begins again.
    pub fn units(&mut self) -> Result<Option<Vec<Unit>>, Error> {
        let (mut units, mut items, mut bytes) = (Vec::new(), 0, 0);
        while items < STEP_ITEMS && bytes < STEP_BYTES && self.advance()? {
            let unit = if self.position.starts_with(ITEM) { self.single()? } else { self.members()? };
            items += unit.len().max(1);
            bytes += unit.iter().map(Reversal::bytes).sum::<usize>();
            units.extend(Some(unit).filter(|unit| !unit.is_empty()));
        }
        if items == 0 {
            self.position = ITEM.to_vec();
        }
        Ok((items > 0).then_some(units))
    }

    fn advance(&mut self) -> Result<bool, Error> {
        Ok(self.scratch.key_after(&self.position)?.map(|next| self.position = next).is_some())
    }

    /// The item at the position, unless it comes with its group.
    fn single(&self) -> Result<Unit, Error> {
        let (trail, reversal) = self.judge(&self.position[ITEM.len()..])?;
        let is_member = trail.transaction.is_some() && reversal.outcome == Outcome::Restored;
        Ok(if is_member { Vec::new() } else { vec![reversal] })
    }

    /// The member at the position, with the rest of its group if that is put back together.
    fn members(&mut self) -> Result<Unit, Error> {
        let prefix = MEMBER.len() + size_of::<TransactionKey>();
        let (trail, mut first) = self.judge(&self.position[prefix..])?;
        let (_, group) = self.find(trail.transaction.ok_or(DAMAGED)?)?;
        if let Some(obstacle) = group.obstacle() {
            first.outcome = if self.rules.allows_partial { Outcome::Restored } else { obstacle };
            return Ok(vec![first]);
        }
        let mut unit = vec![first];
        while unit.len() < group.items && self.advance()? {
            unit.push(self.judge(&self.position[prefix..])?.1);
        }
        Ok(unit)
    }

    /// What would become of an item that is in no group.
    fn judge(&self, key: &[u8]) -> Result<(Trail, Reversal), Error> {
        let trail: Trail = self.load(&[ITEM, key].concat())?.ok_or(DAMAGED)?;
        let outcome = match (&self.rules.expiry, &trail.before) {
            _ if trail.is_interleaved => Outcome::Conflict,
            _ if trail.is_back || trail.cancels_out() => Outcome::Unchanged,
            _ if trail.is_overwritten => Outcome::Conflict,
            (Some((expiry, now_secs)), Some(item)) if expiry.has_expired(item, *now_secs)? => {
                Outcome::Expired
            }
            _ => Outcome::Restored,
        };
        let (before, after, changes) = (trail.before.clone(), trail.after.clone(), trail.changes);
        Ok((trail, Reversal { key: Bytes::copy_from_slice(key), before, after, changes, outcome }))
    }

    fn load<T: DeserializeOwned>(&self, key: &[u8]) -> Result<Option<T>, Error> {
        Ok(self
            .scratch
            .get(key)?
            .map(|value| postcard::from_bytes(&value).map_err(|_| DAMAGED))
            .transpose()?)
    }

    fn store(&mut self, key: Vec<u8>, value: &impl Serialize) -> Result<(), Error> {
        let value = postcard::to_allocvec(value).expect("plain values serialize");
        self.scratch.put(key, value.into_boxed_slice().into())
    }
}

const DAMAGED: Corrupt = Corrupt { what: "a note of an undo", offset: 0 };

#[cfg(test)]
#[path = "undo_test.rs"]
mod tests;
