//! Writes conditions and changes as DynamoDB's expressions.

use std::collections::BTreeMap;

use super::ast::{Change, Condition, Operand, Path, Step};
use crate::model::SharedValue;

/// The placeholders of the expressions written so far.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Text {
    /// Names of attributes by placeholder.
    pub names: BTreeMap<String, String>,
    /// Values by placeholder.
    pub values: BTreeMap<String, SharedValue>,
}

impl Text {
    /// A path.
    pub fn path(&mut self, Path(steps): &Path) -> String {
        let mut text = String::new();
        for step in steps {
            match step {
                Step::Index(index) => text += &format!("[{index}]"),
                Step::Name(name) => {
                    text += if text.is_empty() { "" } else { "." };
                    text += &self.name(name);
                }
            }
        }
        text
    }

    /// The placeholder of a name.
    pub(crate) fn name(&mut self, name: &str) -> String {
        let known = self.names.iter().find(|(_, known)| *known == name).map(|(key, _)| key.clone());
        known.unwrap_or_else(|| {
            let key = format!("#n{}", self.names.len());
            self.names.insert(key.clone(), name.to_owned());
            key
        })
    }

    fn value(&mut self, value: &SharedValue) -> String {
        let key = format!(":v{}", self.values.len());
        self.values.insert(key.clone(), value.clone());
        key
    }

    fn operand(&mut self, operand: &Operand) -> String {
        match operand {
            Operand::Path(path) => self.path(path),
            Operand::Value(value) => self.value(value),
            Operand::Call(name, operands) => format!("{name}({})", self.operands(operands)),
            Operand::Sum(left, sign, right) => {
                format!("{} {sign} {}", self.operand(left), self.operand(right))
            }
        }
    }

    fn operands(&mut self, operands: &[Operand]) -> String {
        operands.iter().map(|operand| self.operand(operand)).collect::<Vec<_>>().join(", ")
    }

    /// A condition.
    pub fn condition(&mut self, condition: &Condition) -> String {
        let mut joined = |parts: &[Condition], word: &str| {
            let parts = parts.iter().map(|part| self.condition(part)).collect::<Vec<_>>();
            format!("({})", parts.join(word))
        };
        match condition {
            Condition::And(parts) => joined(parts, " AND "),
            Condition::Or(parts) => joined(parts, " OR "),
            Condition::Not(part) => format!("(NOT {})", self.condition(part)),
            Condition::Compare(left, comparison, right) => {
                format!("{} {} {}", self.operand(left), comparison.symbol(), self.operand(right))
            }
            Condition::Between(operand, low, high) => {
                format!("{} BETWEEN {} AND {}", self.operand(operand), self.operand(low), self.operand(high))
            }
            Condition::In(operand, list) => format!("{} IN ({})", self.operand(operand), self.operands(list)),
            Condition::Call(name, operands) => format!("{name}({})", self.operands(operands)),
        }
    }

    /// An update.
    pub fn update(&mut self, changes: &[Change]) -> String {
        let (mut set, mut remove, mut add, mut delete) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        for change in changes {
            match change {
                Change::Set(path, value) => {
                    set.push(format!("{} = {}", self.path(path), self.operand(value)))
                }
                Change::Remove(path) => remove.push(self.path(path)),
                Change::AddTo(path, values) => {
                    add.push(format!("{} {}", self.path(path), self.value(values)))
                }
                Change::DeleteFrom(path, values) => {
                    delete.push(format!("{} {}", self.path(path), self.value(values)))
                }
            }
        }
        let clauses = [("SET", set), ("REMOVE", remove), ("ADD", add), ("DELETE", delete)];
        let clauses = clauses.iter().filter(|(_, parts)| !parts.is_empty());
        clauses.map(|(word, parts)| format!("{word} {}", parts.join(", "))).collect::<Vec<_>>().join(" ")
    }
}
