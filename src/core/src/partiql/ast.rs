//! Statements, after parsing.

use crate::expression::ast::Comparator;
use crate::model::SharedValue;

/// A statement.
#[derive(Clone, Debug, PartialEq)]
pub enum Statement {
    /// `SELECT`
    Select(Select),
    /// `EXISTS(SELECT ..)`, in transactions.
    Exists(Select),
    /// `INSERT INTO table VALUE {..}`
    Insert {
        /// The table.
        table: String,
        /// The item.
        item: SharedValue,
    },
    /// `UPDATE table SET .. REMOVE .. WHERE ..`
    Update {
        /// The table.
        source: Source,
        /// The changes, in order.
        changes: Vec<Change>,
        /// The condition.
        condition: Option<Condition>,
        /// What to return.
        returning: Option<Returning>,
    },
    /// `DELETE FROM table WHERE ..`
    Delete {
        /// The table.
        source: Source,
        /// The condition.
        condition: Option<Condition>,
        /// Whether to return the deleted item.
        returning: Option<Returning>,
    },
}

impl Statement {
    /// The index behind the name of its table, if there is one.
    pub fn index(&self) -> Option<&str> {
        match self {
            Self::Select(select) | Self::Exists(select) => select.source.index.as_deref(),
            Self::Insert { .. } => None,
            Self::Update { source, .. } | Self::Delete { source, .. } => source.index.as_deref(),
        }
    }

    /// Its table.
    pub fn table(&self) -> &str {
        match self {
            Self::Select(select) | Self::Exists(select) => &select.source.table,
            Self::Insert { table, .. } => table,
            Self::Update { source, .. } | Self::Delete { source, .. } => &source.table,
        }
    }
}

/// A table, or an index of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// The table.
    pub table: String,
    /// The index.
    pub index: Option<String>,
}

/// A query.
#[derive(Clone, Debug, PartialEq)]
pub struct Select {
    /// What to return; empty: everything.
    pub columns: Vec<Path>,
    /// Where from.
    pub source: Source,
    /// Which items.
    pub condition: Option<Condition>,
    /// In which order: attributes, and whether it is descending.
    pub order: Vec<(Path, bool)>,
}

/// What a write returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Returning {
    /// The whole item, not only what was modified.
    pub is_all: bool,
    /// As it was before.
    pub is_old: bool,
}

/// One change of an update.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// `SET path = value`
    Set(Path, Operand),
    /// `SET path = set_add(path, set)`
    AddTo(Path, SharedValue),
    /// `SET path = set_delete(path, set)`
    DeleteFrom(Path, SharedValue),
    /// `REMOVE path`
    Remove(Path),
}

/// A document path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Path(pub Vec<Step>);

impl Path {
    /// The last name in it, with the indexes behind that: what it is called in a result.
    pub fn last_part(&self) -> String {
        let mut last = String::new();
        for step in &self.0 {
            match step {
                Step::Name(name) => last.clone_from(name),
                Step::Index(index) => last += &format!("[{index}]"),
            }
        }
        last
    }
}

/// A step of a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// An attribute or a member of a map.
    Name(String),
    /// An element of a list.
    Index(u64),
}

/// A value, or how to get one.
#[derive(Clone, Debug, PartialEq)]
pub enum Operand {
    /// What is there.
    Path(Path),
    /// A literal or a parameter.
    Value(SharedValue),
    /// `size(path)`, `list_append(a, b)`
    Call(&'static str, Vec<Operand>),
    /// `a + b`, `a - b`
    Sum(Box<Operand>, char, Box<Operand>),
}

/// A condition.
#[derive(Clone, Debug, PartialEq)]
pub enum Condition {
    /// All of them; at least two.
    And(Vec<Condition>),
    /// One of them; at least two.
    Or(Vec<Condition>),
    /// Not.
    Not(Box<Condition>),
    /// `a < b`
    Compare(Operand, Comparator, Operand),
    /// `a BETWEEN b AND c`
    Between(Operand, Operand, Operand),
    /// `a IN [b, c]`
    In(Operand, Vec<Operand>),
    /// `begins_with(path, text)` and other functions that are true or false.
    Call(&'static str, Vec<Operand>),
}
