//! Evaluates writes: the only place where their conditions run.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::stored::{split, stored, stored_item};
use super::{
    Change, Error, Indexes, ReturnImage, Units, View, Write, WriteAction, check_put, check_vectors, item_key,
};
use crate::expression::{Refused, Subject, ast::Update};
use crate::model::{Corrupt, lookup, lookup::Entries, outline_of_item};

/// The result of evaluating a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Evaluation {
    /// It changes the item.
    Changed {
        /// The change to log.
        change: Change,
        /// What the client gets.
        output: ItemWriteOutput,
    },
    /// It succeeds and changes nothing: no log entry, no record.
    Unchanged {
        /// What the client gets.
        output: ItemWriteOutput,
    },
    /// It is rejected.
    Rejected(WriteRejection),
}

/// What a successful write returns.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemWriteOutput {
    /// The attributes that were asked for, encoded as an item; absent if there are none.
    pub image: Option<Bytes>,
    /// The size of the item before or after, whichever is larger, by DynamoDB's rules: write units are computed from
    /// it. 0 if there was and is no item, or the write does not ask for the size.
    pub bytes: usize,
    /// The cost of the write in each index that it changes, by name, if the write asks for the size.
    #[serde(default)]
    pub index_units: BTreeMap<String, Units>,
}

/// Why a write is rejected. Deterministic; a result, not an error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteRejection {
    /// The condition did not hold.
    Condition {
        /// The item as it is, encoded, if there is one and the write asked for it.
        item: Option<Bytes>,
    },
    /// The item cannot be updated that way, or would exceed a limit: DynamoDB's message.
    Invalid(String),
    /// The item's collection would exceed its limit. Since format 7.
    CollectionFull,
}

/// Decides what `write` does to the items of `view`. `wants_old`: whether the stream shows old images; `indexes`: those of
/// the table.
///
/// Errors: `View` if the item cannot be read; `Corrupt` if the stored item, or one in the write, does not decode. Only
/// the parts that are needed are checked.
pub fn evaluate<V: View + ?Sized>(
    view: &V,
    write: &Write,
    wants_old: bool,
    indexes: &Indexes,
) -> Result<Evaluation, Error<V::Error>> {
    let current = view.get(&write.key).map_err(Error::View)?;
    Ok(decide(current.as_ref(), write, wants_old || indexes.want_old(), indexes)?)
}

fn decide(
    current: Option<&Bytes>,
    write: &Write,
    wants_old: bool,
    indexes: &Indexes,
) -> Result<Evaluation, Corrupt> {
    let version_before = current.map(|current| split(current)).transpose()?.map(|(version, _)| version);
    let old = current.map(stored_item);
    let old = old.as_ref();
    if let Some(condition) = &write.condition
        && !condition.holds(old.map_or(Subject::Nothing, |item| Subject::Encoded(item)))?
    {
        // DynamoDB checks the keys of indexes before the condition.
        if let WriteAction::Update { key, update, .. } = &write.action
            && update.targets().any(|path| indexes.have_key_attribute(&path.name))
            && let Err(UpdateError::Index(text)) = apply_update(old, key, update, write, indexes)?
        {
            return Ok(Evaluation::Rejected(WriteRejection::Invalid(text)));
        }
        let item = old.filter(|_| write.returns_item_on_failure).cloned();
        return Ok(Evaluation::Rejected(WriteRejection::Condition { item }));
    }
    let NewItem { new, touched } = match &write.action {
        WriteAction::Put { item } => NewItem { new: Some(item.clone()), touched: None },
        WriteAction::Delete | WriteAction::Expire => NewItem::default(),
        WriteAction::Check | WriteAction::Acknowledge(..) | WriteAction::AcknowledgeNext { .. } => {
            NewItem { new: old.cloned(), touched: None }
        }
        WriteAction::Update { key, update, legacy } => {
            match apply_update(old, key, update, write, indexes)? {
                Ok(item) => item,
                Err(refused) => return Ok(Evaluation::Rejected(refused.into_rejection(*legacy))),
            }
        }
    };
    let image = match write.returns {
        ReturnImage::Nothing => None,
        ReturnImage::AllOld => old.cloned(),
        ReturnImage::AllNew => new.clone(),
        ReturnImage::UpdatedOld | ReturnImage::UpdatedNew => touched,
    };
    let mut output = ItemWriteOutput { image, ..ItemWriteOutput::default() };
    if write.reports_size {
        for item in old.into_iter().chain(&new) {
            output.bytes = output.bytes.max(lookup::item_size(item)?);
        }
        output.index_units = indexes.units(&write.key, old.map(|old| &old[..]), new.as_deref())?;
    }
    if old == new.as_ref() {
        return Ok(Evaluation::Unchanged { output });
    }
    let size = |item: Option<&Bytes>| item.map_or(Ok(0), |item| lookup::item_size(item));
    let growth = size(new.as_ref())? as i64 - size(old)? as i64;
    let change = Change {
        key: write.key.clone(),
        growth: i32::try_from(growth).expect("item sizes are limited by model::limits"),
        version_before,
        call: write.call.map(|call| call.id),
        old: old.filter(|_| wants_old || (write.call.is_some() && write.returns.shows_old())).cloned(),
        stored: new.map(|item| stored(version_before.unwrap_or(0) + 1, &item)),
        is_expiry: matches!(write.action, WriteAction::Expire),
        writer: write.writer.clone(),
    };
    Ok(Evaluation::Changed { change, output })
}

/// The original output of `write`, rebuilt from its `change`.
pub fn rebuild_output(write: &Write, change: &Change) -> Result<ItemWriteOutput, Corrupt> {
    let (old, new) = (change.old.clone(), change.new_image());
    let image = match (write.returns, &write.action) {
        (ReturnImage::AllOld, _) => old,
        (ReturnImage::AllNew, _) => new.clone(),
        (ReturnImage::UpdatedOld, WriteAction::Update { update, .. }) => touched(update, old.as_ref())?,
        (ReturnImage::UpdatedNew, WriteAction::Update { update, .. }) => touched(update, new.as_ref())?,
        (ReturnImage::Nothing | ReturnImage::UpdatedOld | ReturnImage::UpdatedNew, _) => None,
    };
    let after = new.as_ref().map_or(Ok(0), |item| lookup::item_size(item))?;
    let before = after.saturating_add_signed(-(change.growth as isize));
    // What it cost in indexes is not known any more.
    let bytes = if write.reports_size { after.max(before) } else { 0 };
    Ok(ItemWriteOutput { image, bytes, ..ItemWriteOutput::default() })
}

/// The result of an action.
#[derive(Default)]
struct NewItem {
    /// The item after, encoded; absent if there is none.
    new: Option<Bytes>,
    /// The attributes that an update touched, encoded, if there are any and the write asks for them.
    touched: Option<Bytes>,
}

/// Why an update is rejected.
enum UpdateError {
    /// It cannot be done on the item as it is.
    Update(Refused),
    /// An index cannot take the updated item: DynamoDB's text.
    Index(String),
}

impl UpdateError {
    fn into_rejection(self, legacy: bool) -> WriteRejection {
        WriteRejection::Invalid(match self {
            Self::Update(refused) if legacy => refused.legacy_message(),
            Self::Update(refused) => refused.to_string(),
            Self::Index(text) => text,
        })
    }
}

/// Applies an update to the item; returns the result, or why it is rejected.
fn apply_update(
    old: Option<&Bytes>,
    key: &[u8],
    update: &Update,
    write: &Write,
    indexes: &Indexes,
) -> Result<Result<NewItem, UpdateError>, Corrupt> {
    let new = match update.apply_encoded(key, old.map(|old| &old[..]))? {
        Ok(Some(new)) => new,
        Ok(None) => return Ok(Ok(NewItem::default())),
        Err(refused) => return Ok(Err(UpdateError::Update(refused))),
    };
    let mut changed_keys = Vec::new();
    for name in update.targets().map(|path| &path.name).filter(|name| indexes.have_key_attribute(name)) {
        let [before, after] =
            [old.map_or(&[][..], |old| old), &new].map(|item| Entries::of_item(item).find(name.as_str()));
        changed_keys.extend((before? != after?).then_some(name));
    }
    let schemas = indexes.all.iter().map(|(name, index)| (name, &index.schema));
    if let Err(text) = check_put(schemas, &outline_of_item(&new, changed_keys)?, true) {
        return Ok(Err(UpdateError::Index(text)));
    }
    let vectors = indexes.vectors.iter().map(|(name, index)| (name, &index.schema));
    if let Err(text) = check_vectors(vectors, &new, Some(old.map_or(&[][..], |old| old)))? {
        return Ok(Err(UpdateError::Index(text)));
    }
    if indexes.are_too_large(item_key(&write.key), &new)? {
        return Ok(Err(UpdateError::Update(Refused::TooLarge)));
    }
    let touched = match write.returns {
        ReturnImage::UpdatedOld => touched(update, old)?,
        ReturnImage::UpdatedNew => touched(update, Some(&new))?,
        ReturnImage::Nothing | ReturnImage::AllOld | ReturnImage::AllNew => None,
    };
    Ok(Ok(NewItem { new: Some(new), touched }))
}

/// The attributes of an item that an update touches, if there are any.
fn touched(update: &Update, item: Option<&Bytes>) -> Result<Option<Bytes>, Corrupt> {
    Ok(item.map(|item| update.touched(item)).transpose()?.filter(|touched| !touched.is_empty()))
}
