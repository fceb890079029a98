//! Finds the keys in a condition.

use super::ast::{Condition, Operand, Path, Step};
use crate::expression::ast::Comparator;
use crate::model::{AttributeValue, KeyAttribute};

/// Whether an operand is this attribute.
pub(crate) fn is_attribute(operand: &Operand, name: &str) -> bool {
    matches!(operand, Operand::Path(Path(steps)) if matches!(&steps[..], [Step::Name(only)] if only == name))
}

/// The parts of a condition that must all hold.
pub fn parts(condition: Option<Condition>) -> Vec<Condition> {
    match condition {
        None => Vec::new(),
        Some(Condition::And(all)) => all.into_iter().flat_map(|part| parts(Some(part))).collect(),
        Some(other) => vec![other],
    }
}

/// Whether a condition says that an attribute has a certain value.
pub fn is_equality(condition: &Condition, name: &str) -> bool {
    matches!(condition, Condition::Compare(left, Comparator::Equal, Operand::Value(_)) if is_attribute(left, name))
}

/// Checks the type of a key's value. Errors: DynamoDB's text.
pub fn check_key(key: &KeyAttribute, value: &AttributeValue) -> Result<(), String> {
    let (name, given) = (&key.name, value.type_name());
    match given {
        _ if given == key.kind.type_name() => Ok(()),
        "S" | "N" | "B" => {
            Err(format!("Key attribute's data type should match its data type in table's schema: Key {name}"))
        }
        _ => Err(format!("Key value must be of type S, N, or B. Key name: {name}, Key type: {given}")),
    }
}
