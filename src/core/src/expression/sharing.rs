//! Names and values that expressions use many times.
//!
//! An expression of 4 KB may use a value of 2 MB a thousand times. In memory all uses share it, but serializing writes each.
//! So a message can carry a [`Dictionary`] that has each once, beside expressions that refer to it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::ast::{Condition, Operand, Path, Projection, SetOperand, SetValue, Step, Update};
use crate::model::{AttributeName, AttributeValue, Number, SharedValue};

/// Most [repeated bytes](Leaves::repeated_bytes) of a transaction whose digest is taken without a dictionary. Digests are stored.
pub const REPEATED_BYTES_MAX: usize = 4 << 20;
/// About what a name or a value takes besides its own bytes. To repeat a shorter one does not count.
const LEAF_BYTES: usize = 64;

/// One use of a name or a value.
pub enum Leaf<'a> {
    /// A part of a path.
    Name(&'a mut AttributeName),
    /// An operand.
    Value(&'a mut SharedValue),
}

impl Leaf<'_> {
    /// The same for all uses of one placeholder.
    fn address(&self) -> usize {
        match self {
            Self::Name(name) => name.as_str().as_ptr().addr(),
            Self::Value(value) => value.address(),
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Name(name) => name.as_str().len(),
            Self::Value(value) => value.weight(),
        }
    }
}

/// An expression, or something that has expressions.
pub trait Leaves {
    /// Visits each use of a name or a value, always in the same order.
    fn visit(&mut self, visit: &mut dyn FnMut(Leaf<'_>));

    /// About the bytes of the expressions in a message without a dictionary.
    fn message_bytes(&mut self) -> usize {
        let mut bytes = 0;
        self.visit(&mut |leaf| bytes += LEAF_BYTES + leaf.bytes());
        bytes
    }

    /// The bytes of names and values, counted for each use but the first.
    fn repeated_bytes(&mut self) -> usize {
        let (mut seen, mut bytes) = (BTreeSet::new(), 0);
        self.visit(&mut |leaf| {
            if leaf.bytes() > LEAF_BYTES && !seen.insert(leaf.address()) {
                bytes += leaf.bytes();
            }
        });
        bytes
    }
}

/// The names and values that were taken out of expressions. In their places are their positions here, in decimal.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Dictionary {
    names: Vec<AttributeName>,
    values: Vec<SharedValue>,
}

impl Dictionary {
    /// Takes all names and values out of expressions, which mean nothing until they are restored.
    pub fn extract(expressions: &mut impl Leaves) -> Self {
        let mut dictionary = Self::default();
        // The dictionary keeps each original, so its address is not used again.
        let (mut names, mut values) = (BTreeMap::new(), BTreeMap::new());
        expressions.visit(&mut |leaf| match (leaf.address(), leaf) {
            (address, Leaf::Name(name)) => {
                let reference = names.entry(address).or_insert_with(|| {
                    dictionary.names.push(name.clone());
                    AttributeName::parse(&(dictionary.names.len() - 1).to_string())
                        .expect("digits are a name")
                });
                *name = reference.clone();
            }
            (address, Leaf::Value(value)) => {
                let reference = values.entry(address).or_insert_with(|| {
                    dictionary.values.push(value.clone());
                    SharedValue::from(AttributeValue::N(Number::from(dictionary.values.len() as u64 - 1)))
                });
                *value = reference.clone();
            }
        });
        dictionary
    }

    /// Puts the names and values back. `None`: they were not taken from these expressions.
    pub fn restore(&self, expressions: &mut impl Leaves) -> Option<()> {
        let mut is_whole = true;
        expressions.visit(&mut |leaf| is_whole &= self.restore_leaf(leaf).is_some());
        is_whole.then_some(())
    }

    fn restore_leaf(&self, leaf: Leaf<'_>) -> Option<()> {
        match leaf {
            Leaf::Name(name) => *name = self.names.get(name.as_str().parse::<usize>().ok()?)?.clone(),
            Leaf::Value(value) => {
                let AttributeValue::N(position) = value.outline() else { return None };
                *value = self.values.get(position.to_string().parse::<usize>().ok()?)?.clone();
            }
        }
        Some(())
    }
}

impl<T: Leaves> Leaves for Option<T> {
    fn visit(&mut self, visit: &mut dyn FnMut(Leaf<'_>)) {
        self.iter_mut().for_each(|part| part.visit(visit));
    }
}

impl<T: Leaves> Leaves for Vec<T> {
    fn visit(&mut self, visit: &mut dyn FnMut(Leaf<'_>)) {
        self.iter_mut().for_each(|part| part.visit(visit));
    }
}

impl Leaves for Path {
    fn visit(&mut self, visit: &mut dyn FnMut(Leaf<'_>)) {
        visit(Leaf::Name(&mut self.name));
        for step in &mut self.steps {
            if let Step::Member(name) = step {
                visit(Leaf::Name(name));
            }
        }
    }
}

impl Leaves for Operand {
    fn visit(&mut self, visit: &mut dyn FnMut(Leaf<'_>)) {
        match self {
            Self::Path(path) => path.visit(visit),
            Self::Value(value) => visit(Leaf::Value(value)),
            Self::Size(operand) => operand.visit(visit),
        }
    }
}

impl Leaves for Condition {
    fn visit(&mut self, visit: &mut dyn FnMut(Leaf<'_>)) {
        match self {
            Self::And(parts) | Self::Or(parts) => parts.visit(visit),
            Self::Not(part) => part.visit(visit),
            Self::Is(_) => {}
            Self::Compare(left, _, right) | Self::BeginsWith(left, right) | Self::Contains(left, right) => {
                left.visit(visit);
                right.visit(visit);
            }
            Self::Between(operand, low, high) => {
                [operand, low, high].into_iter().for_each(|it| it.visit(visit))
            }
            Self::In(operand, candidates) => {
                operand.visit(visit);
                candidates.visit(visit);
            }
            Self::Exists(path) | Self::NotExists(path) => path.visit(visit),
            Self::Type(operand, _) => operand.visit(visit),
        }
    }
}

impl Leaves for SetOperand {
    fn visit(&mut self, visit: &mut dyn FnMut(Leaf<'_>)) {
        match self {
            Self::Path(path) => path.visit(visit),
            Self::Value(value) => visit(Leaf::Value(value)),
            Self::IfNotExists(path, otherwise) => {
                path.visit(visit);
                otherwise.visit(visit);
            }
            Self::ListAppend(first, second) => {
                first.visit(visit);
                second.visit(visit);
            }
        }
    }
}

impl Leaves for Update {
    fn visit(&mut self, visit: &mut dyn FnMut(Leaf<'_>)) {
        for (path, value) in &mut self.set {
            path.visit(visit);
            match value {
                SetValue::Operand(operand) => operand.visit(visit),
                SetValue::Plus(left, right) | SetValue::Minus(left, right) => {
                    left.visit(visit);
                    right.visit(visit);
                }
            }
        }
        self.remove.visit(visit);
        for (path, value) in self.add.iter_mut().chain(&mut self.delete) {
            path.visit(visit);
            visit(Leaf::Value(value));
        }
    }
}

impl Leaves for Projection {
    fn visit(&mut self, visit: &mut dyn FnMut(Leaf<'_>)) {
        self.paths.visit(visit);
    }
}
