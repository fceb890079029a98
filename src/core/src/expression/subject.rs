//! The item on which an expression is evaluated, and the lookup of paths in it.
//!
//! A filter looks at a few attributes of every item on a page. So items are used in their stored form, and only the
//! values that paths find are decoded. A decoded item gives the same results; tests compare both.

use crate::model::lookup::{Entries, Stored};
use crate::model::{AttributeName, AttributeValue, Corrupt, Item, SharedValue, codec};

use super::ast::{Path, Step};

/// The item on which an expression is evaluated.
#[derive(Clone, Copy, Debug)]
pub enum Subject<'a> {
    /// No item: every path is missing.
    Nothing,
    /// A decoded item.
    Item(&'a Item),
    /// An item in its stored form.
    Encoded(&'a [u8]),
}

impl<'a> From<Option<&'a Item>> for Subject<'a> {
    fn from(item: Option<&'a Item>) -> Self {
        item.map_or(Self::Nothing, Self::Item)
    }
}

impl<'a> Subject<'a> {
    /// Whether the whole item has this encoding; `None`: whether there is no item.
    pub(super) fn is(self, expected: Option<&[u8]>) -> bool {
        match self {
            Self::Nothing => expected.is_none(),
            Self::Item(item) => expected == Some(&codec::encoded(item)),
            Self::Encoded(item) => expected == Some(item),
        }
    }

    /// The value at the path; `None` if the item has no such path.
    pub(super) fn resolve(self, path: &Path) -> Result<Option<ValueRef<'a>>, Corrupt> {
        match self {
            Self::Nothing => Ok(None),
            Self::Item(item) => Ok(find(item, &path.name, &path.steps).map(ValueRef::Built)),
            Self::Encoded(bytes) => {
                let mut value = Entries::of_item(bytes).find(path.name.as_str())?;
                for step in &path.steps {
                    let Some(found) = value else { break };
                    value = step_stored(found, step)?;
                }
                Ok(value.map(ValueRef::Stored))
            }
        }
    }
}

/// The value at a path in a decoded item.
fn find<'a>(item: &'a Item, name: &AttributeName, steps: &[Step]) -> Option<&'a AttributeValue> {
    steps.iter().try_fold(item.get(name)?, |value, step| match (value, step) {
        (AttributeValue::M(map), Step::Member(name)) => map.get(name),
        (AttributeValue::L(list), Step::Index(index)) => list.get(*index as usize),
        _ => None,
    })
}

fn step_stored<'a>(value: &'a [u8], step: &Step) -> Result<Option<&'a [u8]>, Corrupt> {
    match (Stored::read(value)?, step) {
        (Stored::M(entries), Step::Member(name)) => entries.find(name.as_str()),
        (Stored::L(elements), Step::Index(index)) => {
            for (place, element) in (0..).zip(elements) {
                let element = element?;
                if place == *index {
                    return Ok(Some(element));
                }
            }
            Ok(None)
        }
        _ => Ok(None),
    }
}

/// A reference to a value: decoded or in its stored form.
#[derive(Clone, Copy, Debug)]
pub(super) enum ValueRef<'a> {
    Built(&'a AttributeValue),
    Stored(&'a [u8]),
}

impl<'a> From<&'a SharedValue> for ValueRef<'a> {
    #[inline]
    fn from(value: &'a SharedValue) -> Self {
        value.encoded().map_or(Self::Built(value.outline()), Self::Stored)
    }
}
