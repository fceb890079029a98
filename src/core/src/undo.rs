//! Decides what an undo puts back.
//!
//! A [`Ledger`] takes all changes from the beginning of the range until now, those of each key in their order. It keeps the
//! *trail* of each item that has a selected change. Transactions tie items into *groups*: the connected components, found by
//! union-find. A group is put back in one transaction or not at all, so an undo that is killed leaves no part of one.
//!
//! An item with a later change that is not selected is a conflict. An undo *by attribute* still puts back the attributes that the
//! selected changes have altered, if each has the value that those changes left (`attributes`).
//!
//! All of that is in a [`Scratch`] store, and each call does a bounded amount of work.
//!
//! | key | value |
//! |---|---|
//! | `g`, a transaction | its parent, or its group if it is the root |
//! | `i`, an item's key | its trail |
//! | `m`, the root of a group, an item's key | nothing: the item is a member |

mod attributes;

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use self::attributes::Alterations;
pub use self::attributes::{AlteredAttribute, are_back_in, put_back};
use crate::{
    model::{
        Corrupt, Writer,
        index::Expiry,
        limits::{TRANSACTION_BYTES_MAX, TRANSACTION_ITEMS_MAX},
        lookup::Entries,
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
    /// The first selected change of an item is a write of an undo, so the item would get back what that took away.
    #[error("the range has a write of an earlier undo")]
    RevertsUndo {
        /// When it was written, ms since 1970.
        at_ms: u64,
    },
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
    /// Whether the writes of an earlier undo may be taken back.
    pub reverts_undos: bool,
    /// Whether conflicts are put back by attribute, where that is possible.
    pub by_attribute: bool,
    /// The attributes that keep their present values in an item that is put back by attribute, and in the other
    /// items of its group.
    pub kept_attributes: BTreeSet<String>,
    /// Items that have expired by this setting at this time, seconds since 1970, are left alone.
    pub expiry: Option<(Expiry, u64)>,
}

/// An item with selected changes. Items are encoded, and absent where they do not exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reversal {
    /// Its key attributes.
    pub key: Bytes,
    /// The item before the first selected change. If another item of its group has a conflict, the
    /// [kept attributes](Rules::kept_attributes) have their present values.
    pub before: Option<Bytes>,
    /// The item after the last one.
    pub after: Option<Bytes>,
    /// How many they are.
    pub changes: u64,
    /// What becomes of it.
    pub outcome: Outcome,
    /// Present if the item cannot be put back as a whole, because of a change that is not selected.
    pub conflict: Option<Conflict>,
}

/// What is known of an item that a change has altered after a selected one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Conflict {
    /// The item as it is now.
    pub current: Option<Bytes>,
    /// The attributes that the selected changes have altered. Empty if the item was created or deleted since the first of them.
    pub attributes: Vec<AlteredAttribute>,
    /// Whether an undo by attribute puts these attributes back, or finds them put back.
    pub is_resolvable: bool,
}

impl Reversal {
    /// The conflict of an item that had none in the plan, but has been changed to `current` since. `kept`: see [`Rules::kept_attributes`].
    pub fn late_conflict(
        &self,
        current: Option<Bytes>,
        kept: &BTreeSet<String>,
    ) -> Result<Conflict, Corrupt> {
        let (Some(before), Some(after), Some(present)) = (&self.before, &self.after, &current) else {
            return Ok(Conflict { current, ..Conflict::default() });
        };
        let mut alterations = Alterations::default();
        alterations.add(before, after)?;
        let attributes = alterations.remaining(kept);
        let mut is_overwritten = false;
        for attribute in &attributes {
            is_overwritten |= attribute.is_overwritten_in(present)?;
        }
        let is_resolvable = !is_overwritten || are_back_in(&attributes, present)?;
        Ok(Conflict { current, attributes, is_resolvable })
    }

    /// The size of its items.
    pub fn bytes(&self) -> usize {
        let current = self.conflict.iter().flat_map(|conflict| &conflict.current);
        [&self.key].into_iter().chain(&self.before).chain(&self.after).chain(current).map(Bytes::len).sum()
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
    /// Once it is overwritten: the item after the last change of all.
    current: Option<Bytes>,
    /// Once it is overwritten: what the selected changes have altered. Absent if the item did not exist all the time.
    alterations: Option<Alterations>,
}

impl Trail {
    fn cancels_out(&self) -> bool {
        self.before == self.after && !self.is_interleaved
    }

    /// Follows the attributes through a change that is not selected, or that comes after such a change.
    fn follow_attributes(&mut self, record: &Record, is_selected: bool) -> Result<(), Corrupt> {
        if let (false, Some(before), Some(after)) = (self.is_overwritten, &self.before, &self.after) {
            self.alterations.insert(Alterations::default()).add(before, after)?;
        }
        self.current.clone_from(&record.new_image);
        match (&mut self.alterations, &record.old_image, &record.new_image) {
            (Some(alterations), Some(old), Some(new)) if is_selected => alterations.add(old, new)?,
            (_, Some(_), Some(_)) => {}
            _ => self.alterations = None,
        }
        Ok(())
    }

    /// Makes an undo of the whole item leave the `kept` attributes as they are.
    fn exclude_attributes(&mut self, kept: &BTreeSet<String>) -> Result<(), Corrupt> {
        let (Some(before), Some(after)) = (&self.before, &self.after) else { return Ok(()) };
        let mut alterations = Alterations::default();
        alterations.add(before, after)?;
        let attributes = alterations.remaining(kept);
        self.before = Some(if attributes.is_empty() { after.clone() } else { put_back(&attributes, after)? });
        Ok(())
    }

    /// Whether the selected changes have created or deleted the item, and the item has one of these attributes.
    fn is_created_or_deleted_with(&self, names: &BTreeSet<String>) -> Result<bool, Corrupt> {
        let ((Some(item), None) | (None, Some(item))) = (&self.before, &self.after) else { return Ok(false) };
        for name in names {
            if Entries::of_item(item).find(name)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The bytes that the write takes which puts the item back.
    fn write_bytes(&self) -> usize {
        self.before.iter().chain(&self.after).chain(&self.current).map(Bytes::len).max().unwrap_or(0)
    }
}

/// What would become of an item that is in no group.
struct Judgement {
    trail: Trail,
    /// If only whole items are put back.
    whole: Outcome,
    by_attribute: Outcome,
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
    /// Whether one of its items keeps the [kept attributes](Rules::kept_attributes), so that all must.
    keeps_attributes: bool,
    /// Its items, if only whole ones are put back.
    whole: Members,
    /// Its items in an undo by attribute.
    by_attribute: Members,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Members {
    /// Whether one of the items cannot be put back.
    is_blocked: bool,
    /// The items that can, and their bytes.
    items: usize,
    bytes: usize,
}

impl Members {
    fn add(&mut self, outcome: Outcome, bytes: usize) {
        if outcome == Outcome::Restored {
            self.items += 1;
            self.bytes += bytes;
        } else {
            // Also if a later change has brought the item back: that may have been half of another transaction.
            self.is_blocked = true;
        }
    }
}

impl Group {
    fn members(self, by_attribute: bool) -> Members {
        if by_attribute { self.by_attribute } else { self.whole }
    }

    /// Why it cannot be put back in one transaction.
    fn obstacle(self, by_attribute: bool) -> Option<Outcome> {
        let Members { is_blocked, items, bytes } = self.members(by_attribute);
        if self.missing > 0 || is_blocked {
            return Some(Outcome::PartialTransaction);
        }
        (items > TRANSACTION_ITEMS_MAX || bytes > TRANSACTION_BYTES_MAX).then_some(Outcome::LargeGroup)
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
            None if !self.rules.reverts_undos && record.writer.as_deref().is_some_and(Writer::is_undo) => {
                return Err(Error::RevertsUndo { at_ms: record.committed_ms });
            }
            None => Trail {
                before: record.old_image.clone(),
                after: None,
                changes: 0,
                is_overwritten: false,
                is_interleaved: false,
                is_back: false,
                transaction: None,
                current: None,
                alterations: None,
            },
        };
        if trail.is_overwritten || !is_selected {
            trail.follow_attributes(&record, is_selected)?;
        }
        trail.is_back = record.new_image == trail.before;
        if is_selected {
            trail.is_interleaved = trail.is_overwritten;
            trail.transaction = self.tie(&record, trail.transaction)?;
            trail.changes += 1;
            trail.after = record.new_image;
        } else {
            trail.is_overwritten = true;
        }
        if let Some(transaction) = trail.transaction
            && trail.is_overwritten
            && self.rules.by_attribute
            && !self.rules.kept_attributes.is_empty()
        {
            let (root, group) = self.find(transaction)?;
            self.store([GROUP, &root].concat(), &Link::Root(Group { keeps_attributes: true, ..group }))?;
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
            group.keeps_attributes |= other.keeps_attributes;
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
            let judgement = self.judge(&key[ITEM.len()..])?;
            self.position = key;
            let trail = &judgement.trail;
            let Some(transaction) = trail.transaction.filter(|_| !trail.cancels_out()) else { continue };
            let (root, mut group) = self.find(transaction)?;
            group.whole.add(judgement.whole, trail.write_bytes());
            if !self.has_nothing_to_put_back(trail) {
                group.by_attribute.add(judgement.by_attribute, trail.write_bytes());
            }
            if group.keeps_attributes && trail.is_created_or_deleted_with(&self.rules.kept_attributes)? {
                // This item cannot keep the attribute, although another item does.
                group.by_attribute.is_blocked = true;
            }
            if self.outcome(&judgement) == Outcome::Restored {
                self.scratch.put([MEMBER, &root, &self.position[ITEM.len()..]].concat(), Bytes::new())?;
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
        let (transaction, reversal) = self.reversal(&self.position[ITEM.len()..])?;
        let is_member = transaction.is_some() && reversal.outcome == Outcome::Restored;
        Ok(if is_member { Vec::new() } else { vec![reversal] })
    }

    /// The member at the position, with the rest of its group if that is put back together.
    fn members(&mut self) -> Result<Unit, Error> {
        let prefix = MEMBER.len() + size_of::<TransactionKey>();
        let (transaction, mut first) = self.reversal(&self.position[prefix..])?;
        let (_, group) = self.find(transaction.ok_or(DAMAGED)?)?;
        if let Some(obstacle) = group.obstacle(self.rules.by_attribute) {
            first.outcome = if self.rules.allows_partial { Outcome::Restored } else { obstacle };
            return Ok(vec![first]);
        }
        let mut unit = vec![first];
        while unit.len() < group.members(self.rules.by_attribute).items && self.advance()? {
            unit.push(self.reversal(&self.position[prefix..])?.1);
        }
        Ok(unit)
    }

    fn judge(&self, key: &[u8]) -> Result<Judgement, Error> {
        let mut trail: Trail = self.load(&[ITEM, key].concat())?.ok_or(DAMAGED)?;
        // Another item of the group keeps these attributes. Putting them back here would undo one half of a transfer.
        if let Some(transaction) = trail.transaction
            && !trail.is_overwritten
            && self.find(transaction)?.1.keeps_attributes
        {
            trail.exclude_attributes(&self.rules.kept_attributes)?;
        }
        let whole = match &trail.before {
            _ if trail.is_interleaved => Outcome::Conflict,
            _ if trail.is_back || trail.cancels_out() => Outcome::Unchanged,
            _ if trail.is_overwritten => Outcome::Conflict,
            Some(item) if self.has_expired(item)? => Outcome::Expired,
            _ => Outcome::Restored,
        };
        let by_attribute = if whole == Outcome::Conflict { self.judge_attributes(&trail)? } else { whole };
        Ok(Judgement { trail, whole, by_attribute })
    }

    /// What an undo by attribute makes of a conflict.
    fn judge_attributes(&self, trail: &Trail) -> Result<Outcome, Corrupt> {
        let (Some(alterations), Some(current)) = (&trail.alterations, &trail.current) else {
            return Ok(Outcome::Conflict);
        };
        let attributes = alterations.remaining(&self.rules.kept_attributes);
        if attributes.iter().any(|attribute| attribute.is_interleaved) {
            return Ok(Outcome::Conflict);
        }
        if are_back_in(&attributes, current)? {
            return Ok(Outcome::Unchanged);
        }
        for attribute in &attributes {
            if attribute.is_overwritten_in(current)? {
                return Ok(Outcome::Conflict);
            }
        }
        let would_expire =
            self.rules.expiry.is_some() && self.has_expired(&put_back(&attributes, current)?)?;
        Ok(if would_expire { Outcome::Expired } else { Outcome::Restored })
    }

    /// Whether the selected changes of a conflict have altered only attributes that are kept.
    fn has_nothing_to_put_back(&self, trail: &Trail) -> bool {
        let kept = &self.rules.kept_attributes;
        !kept.is_empty()
            && trail.alterations.as_ref().is_some_and(|altered| altered.remaining(kept).is_empty())
    }

    fn has_expired(&self, item: &Bytes) -> Result<bool, Corrupt> {
        self.rules.expiry.as_ref().map_or(Ok(false), |(expiry, now_secs)| expiry.has_expired(item, *now_secs))
    }

    fn outcome(&self, judgement: &Judgement) -> Outcome {
        if self.rules.by_attribute { judgement.by_attribute } else { judgement.whole }
    }

    /// An item as if it were in no group, and one of its selected transactions.
    fn reversal(&self, key: &[u8]) -> Result<(Option<TransactionKey>, Reversal), Error> {
        let judgement = self.judge(key)?;
        let outcome = self.outcome(&judgement);
        let is_conflict = judgement.whole == Outcome::Conflict;
        let is_resolvable = is_conflict && self.is_resolvable(&judgement)?;
        let Trail { before, after, changes, transaction, current, alterations, .. } = judgement.trail;
        let attributes = || alterations.unwrap_or_default().remaining(&self.rules.kept_attributes);
        let conflict = is_conflict.then(|| Conflict { current, attributes: attributes(), is_resolvable });
        Ok((
            transaction,
            Reversal { key: Bytes::copy_from_slice(key), before, after, changes, outcome, conflict },
        ))
    }

    fn is_resolvable(&self, Judgement { trail, by_attribute, .. }: &Judgement) -> Result<bool, Error> {
        Ok(match (by_attribute, trail.transaction) {
            (Outcome::Restored, Some(transaction)) => {
                self.rules.allows_partial || self.find(transaction)?.1.obstacle(true).is_none()
            }
            (Outcome::Restored | Outcome::Unchanged, _) => true,
            _ => false,
        })
    }

    fn load<T: DeserializeOwned>(&self, key: &[u8]) -> Result<Option<T>, Error> {
        Ok(self
            .scratch
            .get(key)?
            .map(|value| postcard::from_bytes(&value).map_err(|_| DAMAGED))
            .transpose()?)
    }

    fn store(&mut self, key: Vec<u8>, value: &impl Serialize) -> Result<(), Error> {
        let value = postcard::to_vec(value).expect("plain values serialize");
        self.scratch.put(key, value.into_boxed_slice().into())
    }
}

const DAMAGED: Corrupt = Corrupt { what: "a note of an undo", offset: 0 };

#[cfg(test)]
#[path = "undo_test.rs"]
mod tests;
