//! The meaning of expressions, after placeholders are replaced and everything is checked that does not need the item.
//!
//! Expressions and legacy parameters both become this form, and only this form is evaluated. It is sent between nodes
//! as part of writes and reads, so every node evaluates what the first node parsed.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::{AttributeName, AttributeValue, SharedValue};

/// A document path: an attribute, and the steps into its value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Path {
    /// The top-level attribute.
    pub name: AttributeName,
    /// The steps from there, outermost first.
    pub steps: Vec<Step>,
}

/// A step into a map or a list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// `.name`
    Member(AttributeName),
    /// `[index]`
    Index(u32),
}

/// A condition or a filter.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// True if all conditions hold; not empty.
    And(Vec<Condition>),
    /// True if at least one condition holds; not empty.
    Or(Vec<Condition>),
    /// True if the condition does not hold.
    Not(Box<Condition>),
    /// `left comparator right`
    Compare(Operand, Comparator, Operand),
    /// `operand BETWEEN low AND high`, both included.
    Between(Operand, Operand, Operand),
    /// `operand IN (...)`
    In(Operand, Vec<Operand>),
    /// `attribute_exists(path)`
    Exists(Path),
    /// `attribute_not_exists(path)`
    NotExists(Path),
    /// `attribute_type(operand, :type)`
    Type(Operand, Type),
    /// `begins_with(operand, prefix)`
    BeginsWith(Operand, Operand),
    /// `contains(container, member)`
    Contains(Operand, Operand),
    /// The whole item has this encoding; `None`: there is no item. No expression says this. Since format 15.
    Is(Option<Bytes>),
}

/// An operand of a condition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operand {
    /// The item's value at this path.
    Path(Path),
    /// A value from the request.
    Value(SharedValue),
    /// `size(operand)`; the operand is never itself a `size`.
    Size(Box<Operand>),
}

/// How two operands are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Comparator {
    /// `=`
    Equal,
    /// `<>`
    NotEqual,
    /// `<`
    Less,
    /// `<=`
    LessOrEqual,
    /// `>`
    Greater,
    /// `>=`
    GreaterOrEqual,
}

impl Comparator {
    /// The comparator that is true when this one is, with the operands exchanged.
    pub(crate) fn exchanged(self) -> Self {
        match self {
            Self::Equal | Self::NotEqual => self,
            Self::Less => Self::Greater,
            Self::LessOrEqual => Self::GreaterOrEqual,
            Self::Greater => Self::Less,
            Self::GreaterOrEqual => Self::LessOrEqual,
        }
    }
}

/// A type of attribute value, as `attribute_type` names them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Type {
    /// String.
    S,
    /// Number.
    N,
    /// Binary.
    B,
    /// Boolean.
    Bool,
    /// Null.
    Null,
    /// Map.
    M,
    /// List.
    L,
    /// Set of strings.
    Ss,
    /// Set of numbers.
    Ns,
    /// Set of binaries.
    Bs,
}

/// An update: its actions, those of each kind in the order of the request. No two of its paths overlap or conflict.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Update {
    /// `SET path = value`
    pub set: Vec<(Path, SetValue)>,
    /// `REMOVE path`
    pub remove: Vec<Path>,
    /// `ADD path :value`: a number or a set; from legacy parameters also a list, whose elements are appended.
    pub add: Vec<(Path, SharedValue)>,
    /// `DELETE path :value`: a set.
    pub delete: Vec<(Path, SharedValue)>,
}

/// The right-hand side of a `SET`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetValue {
    /// `operand`
    Operand(SetOperand),
    /// `operand + operand`
    Plus(SetOperand, SetOperand),
    /// `operand - operand`
    Minus(SetOperand, SetOperand),
}

/// An operand of a `SET`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetOperand {
    /// The item's value at this path.
    Path(Path),
    /// A value from the request.
    Value(SharedValue),
    /// `if_not_exists(path, operand)`
    IfNotExists(Path, Box<SetOperand>),
    /// `list_append(operand, operand)`
    ListAppend(Box<SetOperand>, Box<SetOperand>),
}

/// Which parts of an item are returned. No two of its paths overlap or conflict.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Projection {
    /// The paths to return; not empty.
    pub paths: Vec<Path>,
}

/// Which items of a table a query reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyCondition {
    /// The value of the partition key, of the schema's type.
    pub partition: AttributeValue,
    /// The condition on the sort key.
    pub sort: Option<SortCondition>,
}

/// Which entries of an index a query reads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexCondition {
    /// The values of the first key attributes, at least of all in the partition key.
    pub equal: Vec<AttributeValue>,
    /// The condition on the key attribute after them.
    pub last: Option<SortCondition>,
}

/// A condition on the sort key; its values have the schema's type.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SortCondition<V = AttributeValue> {
    /// Equal to the value.
    Equal(V),
    /// Less than the value.
    Less(V),
    /// Less than or equal to the value.
    LessOrEqual(V),
    /// Greater than the value.
    Greater(V),
    /// Greater than or equal to the value.
    GreaterOrEqual(V),
    /// Between the two values, both included.
    Between(V, V),
    /// Begins with the value; only for strings and binaries.
    BeginsWith(V),
}
