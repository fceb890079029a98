//! Evaluates updates: computes the new item and the parts of it that the update touched.
//!
//! Source: Amazon DynamoDB Developer Guide, "Using update expressions", and API Reference, "UpdateItem".

use bytes::Bytes;

use crate::model::limits::{ITEM_BYTES_MAX, NESTING_MAX};
use crate::model::{self, Corrupt, Item, SharedValue, codec, lookup};

use super::ast::{Path, SetOperand, SetValue, Update};
use super::effects::{Effects, Failure, LEVELS_MAX};
use super::projection;

/// An update that is not possible on the current item. Kind: *invalid*. `Display` is DynamoDB's message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// A right-hand side uses an attribute that the item does not have.
    #[error("The provided expression refers to an attribute that does not exist in the item")]
    AttributeMissing,
    /// The value that contains a path's last step is missing, or is not a map or list as the path requires.
    #[error("The document path provided in the update expression is invalid for update")]
    PathInvalid,
    /// A value does not have the type that the action or function needs.
    #[error("An operand in the update expression has an incorrect data type")]
    OperandType,
    /// Overflow or underflow in arithmetic, or values that would nest too deep.
    #[error(transparent)]
    Number(#[from] model::Error),
    /// The new item is larger than an item may be.
    #[error("Item size to update has exceeded the maximum allowed size")]
    TooLarge,
}

impl Refused {
    /// The message for an update given as legacy `AttributeUpdates`.
    pub(crate) fn legacy_message(&self) -> String {
        match self {
            Self::OperandType => "Type mismatch for attribute to update".to_owned(),
            Self::AttributeMissing | Self::PathInvalid | Self::Number(_) | Self::TooLarge => self.to_string(),
        }
    }
}

impl Update {
    /// Applies the update to the stored item `old`, or to a new item with this key, and checks the limits of the result.
    /// `None` if there was no item and none is created: an update that only removes creates nothing, but one without
    /// actions creates an item.
    ///
    /// The caller must check that key attributes do not change. If several reasons to refuse apply, any is returned.
    pub(crate) fn apply_encoded(
        &self,
        key: &[u8],
        old: Option<&[u8]>,
    ) -> Result<Result<Option<Bytes>, Refused>, Corrupt> {
        codec::item_size_encoded(old.unwrap_or(key))?; // damage must not be copied into a new version
        let new = match self.unchecked(key, old) {
            Ok(Some(new)) => new,
            Ok(None) => return Ok(Ok(None)),
            Err(Failure::Refused(refused)) => return Ok(Err(refused)),
            Err(Failure::Corrupt(corrupt)) => return Err(corrupt),
        };
        match lookup::item_size(&new) {
            Ok(size) if size > ITEM_BYTES_MAX => Ok(Err(Refused::TooLarge)),
            Ok(_) => Ok(Ok(Some(new.into_boxed_slice().into()))),
            Err(_) => {
                lookup::item_size_within(&new, LEVELS_MAX).map(|_| Err(model::Error::NestingTooDeep.into()))
            }
        }
    }

    /// As `apply_encoded`, for valid decoded items. The limits of the result are not checked.
    pub fn apply(&self, key: &Item, old: Option<Item>) -> Result<Option<Item>, Refused> {
        let decoded =
            |new: Vec<u8>| codec::decode_item_within(&new, LEVELS_MAX).expect("it was just encoded");
        match self.unchecked(&codec::encoded(key), old.map(|old| codec::encoded(&old)).as_deref()) {
            Ok(new) => Ok(new.map(decoded)),
            Err(Failure::Refused(refused)) => Err(refused),
            Err(Failure::Corrupt(corrupt)) => unreachable!("it was just encoded: {corrupt}"),
        }
    }

    fn unchecked(&self, key: &[u8], old: Option<&[u8]>) -> Result<Option<Vec<u8>>, Failure> {
        let effects = Effects::of(self, key, old)?;
        (old.is_some() || self.creates()).then(|| effects.apply(old.unwrap_or(key))).transpose()
    }

    /// The bytes that the `SET` clauses write if each value lands: for each, the name of its attribute and the values
    /// given to it. DynamoDB limits them like an item, whatever the update leaves of them.
    pub fn set_bytes(&self) -> usize {
        let sizes = self.set.iter().map(|(path, value)| {
            let values = value.operands().map(SetOperand::given_bytes);
            path.name.as_str().len() + values.sum::<usize>()
        });
        sizes.sum()
    }

    /// The attributes that it sets to values of the request, each as its outline.
    pub fn given(&self) -> Item {
        let whole = self.set.iter().filter(|(path, _)| path.steps.is_empty());
        let given = whole.filter_map(|(path, value)| {
            let SetValue::Operand(SetOperand::Value(value)) = value else { return None };
            Some((path.name.clone(), value.outline().clone()))
        });
        given.collect()
    }

    /// Checks that the values it writes nest no deeper than items may. Errors: `NestingTooDeep`.
    pub fn check_nesting(&self) -> Result<(), model::Error> {
        let set = self.set.iter().flat_map(|(_, value)| value.operands());
        let mut values = set.flat_map(SetOperand::given).chain(self.add.iter().map(|(_, value)| value));
        if values.all(|value| value.nests_within(NESTING_MAX)) {
            Ok(())
        } else {
            Err(model::Error::NestingTooDeep)
        }
    }

    /// For `UPDATED_OLD` and `UPDATED_NEW`: the values of the touched paths in the stored item before or after the update.
    /// Empty if there are none.
    ///
    /// Paths are taken literally, as DynamoDB does. So an element set past the end of a list is shown only if it got
    /// the index in the path, and in place of a removed element the one that moved to its index is shown.
    pub(crate) fn touched(&self, item: &[u8]) -> Result<Bytes, Corrupt> {
        projection::project(item, self.targets().collect())
    }

    fn creates(&self) -> bool {
        let writes = !self.set.is_empty() || !self.add.is_empty();
        let removes = !self.remove.is_empty() || !self.delete.is_empty();
        writes || !removes
    }
}

impl SetValue {
    /// Its operands, in the order of the text.
    pub(super) fn operands(&self) -> impl Iterator<Item = &SetOperand> {
        let (first, second) = match self {
            Self::Operand(operand) => (operand, None),
            Self::Plus(left, right) | Self::Minus(left, right) => (left, Some(right)),
        };
        std::iter::once(first).chain(second)
    }
}

impl SetOperand {
    /// The values of the request in it.
    fn given(&self) -> Vec<&SharedValue> {
        match self {
            Self::Path(_) => Vec::new(),
            Self::Value(value) => vec![value],
            Self::IfNotExists(_, otherwise) => otherwise.given(),
            Self::ListAppend(first, second) => [first.given(), second.given()].concat(),
        }
    }

    fn given_bytes(&self) -> usize {
        self.given().into_iter().map(SharedValue::size).sum()
    }

    /// The paths it reads.
    pub(super) fn paths(&self) -> Vec<&Path> {
        match self {
            Self::Path(path) => vec![path],
            Self::Value(_) => Vec::new(),
            Self::IfNotExists(path, otherwise) => [vec![path], otherwise.paths()].concat(),
            Self::ListAppend(first, second) => [first.paths(), second.paths()].concat(),
        }
    }
}
