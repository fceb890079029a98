//! The writes of an undo: puts and deletions of its caller, on the condition that the whole item is as it was left. An
//! item that is put back by attribute gets an update, on the condition that those attributes are as they were left.

use std::{collections::BTreeSet, sync::OnceLock};

use bytes::Bytes;
use futures::future::try_join_all;
use watertable_core::{
    expression::{
        Subject,
        ast::{Comparator, Condition, Operand, Path, SetOperand, SetValue, Update},
    },
    model::{
        Corrupt, EncodedItem, SharedValue,
        codec::{decode_item, decode_value},
    },
    partition::{CancelReason, ReturnImage, Write, WriteRejection},
    undo::{AlteredAttribute, Conflict, Outcome, Reversal, Unit, are_back_in, put_back},
};

use super::Retries;
use crate::{
    guard::{Guarded, Verb},
    node::Error,
    operations::{
        coordinator::{Transaction, commit},
        parameters::Expressions,
        search::corrupt,
        target::Target,
    },
};

/// A unit, with a write for each item that is to be put back.
pub(super) type Prepared = Vec<(Reversal, Option<Write>)>;

pub(super) struct Writer {
    pub caller: Guarded,
    /// The same as the caller of a transaction, which policies can tell apart.
    pub transacting: OnceLock<Guarded>,
    pub target: Target,
    pub allows_partial: bool,
    pub by_attribute: bool,
    pub kept_attributes: BTreeSet<String>,
}

impl Writer {
    /// Errors: `Denied`, if it `authorizes`.
    pub(super) fn prepare(&self, unit: Unit, authorizes: bool) -> Result<Prepared, Error> {
        if authorizes && unit.len() > 1 && self.transacting.get().is_none() {
            let _ = self.transacting.set(self.caller.for_operation("TransactWriteItems")?);
        }
        let caller =
            authorizes.then(|| self.transacting.get().filter(|_| unit.len() > 1).unwrap_or(&self.caller));
        let mut prepared = Prepared::new();
        for mut item in unit {
            let is_wanted = item.outcome == Outcome::Restored;
            let write = if is_wanted { self.write_of(&item, caller)? } else { None };
            if is_wanted && write.is_none() {
                item.outcome = Outcome::Refused;
            }
            prepared.push((item, write));
        }
        self.hold_back_parts(&mut prepared);
        Ok(prepared)
    }

    /// `None`: the table refuses the item.
    fn write_of(&self, item: &Reversal, caller: Option<&Guarded>) -> Result<Option<Write>, Error> {
        if let Some(conflict) = &item.conflict {
            return self.update_of(item, conflict, caller);
        }
        let (verb, written, write) = match &item.before {
            Some(before) => {
                (Verb::Put, before, self.target.put(&EncodedItem::parse(before.clone()).map_err(corrupt)?))
            }
            None => (Verb::Delete, &item.key, self.target.delete(&decode_item(&item.key).map_err(corrupt)?)),
        };
        if let Some(caller) = caller {
            let (written, none) = (Subject::Encoded(written), Expressions::default());
            self.target.authorize_write(caller, verb, written, &none, ReturnImage::Nothing, false)?;
        }
        let condition = Some(Condition::Is(item.after.clone()));
        Ok(write.ok().map(|write| Write { condition, returns_item_on_failure: true, ..write }))
    }

    /// The write that puts back some attributes. `None`: the table refuses the result.
    fn update_of(
        &self,
        item: &Reversal,
        conflict: &Conflict,
        caller: Option<&Guarded>,
    ) -> Result<Option<Write>, Error> {
        let key = decode_item(&item.key).map_err(corrupt)?;
        let partition_key = Path { name: self.target.schema().partition.name.clone(), steps: Vec::new() };
        let (update, condition) = reversal_of(&conflict.attributes, partition_key).map_err(corrupt)?;
        if let Some(caller) = caller {
            let expressions = Expressions {
                update: Some(update.clone()),
                condition: Some(condition.clone()),
                ..Expressions::default()
            };
            let key = Subject::Item(&key);
            self.target.authorize_write(
                caller,
                Verb::Update,
                key,
                &expressions,
                ReturnImage::Nothing,
                false,
            )?;
        }
        let current = conflict.current.as_ref().expect("only an item that exists is put back by attribute");
        let result = put_back(&conflict.attributes, current).and_then(EncodedItem::parse).map_err(corrupt)?;
        if self.target.put(&result).is_err() {
            return Ok(None);
        }
        let write = self.target.update(self.target.stored_key(&key)?, &key, update, false)?;
        Ok(Some(Write { condition: Some(condition), returns_item_on_failure: true, ..write }))
    }

    /// If an item of a unit is not written, nor are the others, unless the user allows that.
    fn hold_back_parts(&self, unit: &mut Prepared) {
        if self.allows_partial || unit.iter().all(|(_, write)| write.is_some()) {
            return;
        }
        for (item, write) in unit {
            if write.take().is_some() {
                item.outcome = Outcome::PartialTransaction;
            }
        }
    }

    /// Writes a unit, and returns what has become of its items. An attempt whose outcome is unknown can be repeated: if it has
    /// happened, the next one finds the items unchanged.
    pub(super) async fn apply(&self, mut unit: Prepared) -> Result<Unit, Error> {
        let retries = Retries::new();
        loop {
            let writes = unit.iter().filter_map(|(_, write)| write.clone()).collect();
            let rejections = match self.attempt(writes).await {
                Ok(rejections) if rejections.is_empty() => {
                    return Ok(unit.into_iter().map(|(item, _)| item).collect());
                }
                Ok(rejections) => rejections,
                Err(error) => {
                    retries.on_failure(error).await?;
                    continue;
                }
            };
            let is_transaction = unit.len() > 1;
            let tried = unit.iter_mut().filter(|(_, write)| write.is_some());
            for ((item, write), rejection) in tried.zip(rejections) {
                item.outcome = match rejection {
                    None => continue,
                    Some(WriteRejection::Condition { item: now }) if is_back(item, now.as_ref())? => {
                        Outcome::Unchanged
                    }
                    Some(WriteRejection::Condition { item: current }) if item.conflict.is_none() => {
                        *write = self.on_late_conflict(item, current, is_transaction)?;
                        continue;
                    }
                    Some(WriteRejection::Condition { item: current }) => {
                        let attributes = item.conflict.take().unwrap_or_default().attributes;
                        item.conflict = Some(Conflict { current, attributes, is_resolvable: false });
                        Outcome::Conflict
                    }
                    Some(WriteRejection::Invalid(_) | WriteRejection::CollectionFull) => Outcome::Refused,
                };
                *write = None;
            }
            try_join_all(unit.iter_mut().map(|(item, write)| self.skip_if_back(item, write))).await?;
            self.hold_back_parts(&mut unit);
        }
    }

    /// For an item whose first later change has come after the plan. Sets its outcome, and returns the write that is tried instead.
    fn on_late_conflict(
        &self,
        item: &mut Reversal,
        current: Option<Bytes>,
        is_transaction: bool,
    ) -> Result<Option<Write>, Error> {
        let conflict = item.late_conflict(current, &self.kept_attributes).map_err(corrupt)?;
        let mut write = None;
        item.outcome = Outcome::Conflict;
        let is_resolved = self.by_attribute && conflict.is_resolvable;
        if is_resolved && conflict.attributes.is_empty() {
            // The selected changes have altered only attributes that are kept.
            item.outcome = Outcome::Unchanged;
        } else if is_resolved {
            let caller = self.transacting.get().filter(|_| is_transaction).unwrap_or(&self.caller);
            match self.update_of(item, &conflict, Some(caller)) {
                Ok(update) => {
                    item.outcome = if update.is_some() { Outcome::Restored } else { Outcome::Refused };
                    write = update;
                }
                // The plan has authorized only a put. The undo has begun to write, and must not stop here.
                Err(Error::Denied(_)) => {}
                Err(error) => return Err(error),
            }
        }
        item.conflict = Some(conflict);
        Ok(write)
    }

    /// A cancelled transaction need not have evaluated all its conditions.
    async fn skip_if_back(&self, item: &mut Reversal, write: &mut Option<Write>) -> Result<(), Error> {
        let Some(Write { key, .. }) = write else { return Ok(()) };
        let current = self.caller.node().get(key.clone(), None, true).await?.map(|found| found.item);
        if is_back(item, current.as_ref())? {
            (item.outcome, *write) = (Outcome::Unchanged, None);
        }
        Ok(())
    }

    /// Does all writes and returns nothing, or does none and returns why for at least one of them.
    async fn attempt(&self, mut writes: Vec<Write>) -> Result<Vec<Option<WriteRejection>>, Error> {
        let node = self.caller.node();
        let result = match writes.len() {
            0 => Ok(()),
            1 => node.write(writes.remove(0)).await.map(drop),
            _ => Box::pin(commit(node, Transaction { writes, token: None, digest: 0, attempt: None }))
                .await
                .map(drop),
        };
        let rejection =
            |reason| if let Some(CancelReason::Rejected(why)) = reason { Some(why) } else { None };
        match result {
            Ok(()) => Ok(Vec::new()),
            Err(Error::ConditionFailed { item }) => Ok(vec![Some(WriteRejection::Condition { item })]),
            Err(Error::CollectionFull) => Ok(vec![Some(WriteRejection::CollectionFull)]),
            Err(Error::Cancelled(reasons)) => {
                let rejections: Vec<_> = reasons.into_iter().map(rejection).collect();
                if rejections.iter().any(Option::is_some) { Ok(rejections) } else { Err(Error::Conflict) }
            }
            Err(error) => Err(error),
        }
    }
}

/// Whether the present version of an item has all that the undo would put back.
fn is_back(item: &Reversal, current: Option<&Bytes>) -> Result<bool, Error> {
    match (&item.conflict, current) {
        (None, _) => Ok(current == item.before.as_ref()),
        (Some(conflict), Some(current)) => are_back_in(&conflict.attributes, current).map_err(corrupt),
        (Some(_), None) => Ok(false),
    }
}

/// The update that puts attributes back, and the condition that the item exists and has each as the selected changes left it.
fn reversal_of(attributes: &[AlteredAttribute], partition_key: Path) -> Result<(Update, Condition), Corrupt> {
    let value = |encoded: &Bytes| decode_value(encoded).map(SharedValue::from);
    let mut update = Update::default();
    let mut conditions = vec![Condition::Exists(partition_key)];
    for attribute in attributes {
        let path = Path { name: attribute.attribute_name()?, steps: Vec::new() };
        conditions.push(match &attribute.after {
            Some(after) => Condition::Compare(
                Operand::Path(path.clone()),
                Comparator::Equal,
                Operand::Value(value(after)?),
            ),
            None => Condition::NotExists(path.clone()),
        });
        match &attribute.before {
            Some(before) => update.set.push((path, SetValue::Operand(SetOperand::Value(value(before)?)))),
            None => update.remove.push(path),
        }
    }
    Ok((update, Condition::And(conditions)))
}
