//! Tells a property that has no effect here, or that AWS has added since this version, from a misspelt one.

use crate::{Fault, document::Node};

/// A name that so few edits turn into a known one is taken for a mistake.
const EDITS_MAX: usize = 2;

/// Returns the warning that a property is left out. Errors: the property resembles one of those that are `known`.
pub(crate) fn leave_out(
    id: &str,
    kind: &str,
    property: &str,
    node: &Node,
    known: impl Iterator<Item: AsRef<str>>,
) -> Result<Fault, Fault> {
    check_spelling(id, kind, property, node, known)?;
    Ok(node.fault(format!("{id}: {property} is left out")))
}

/// Errors: an unknown property resembles one of those that are `known`.
pub(crate) fn check_spelling(
    id: &str,
    kind: &str,
    property: &str,
    node: &Node,
    mut known: impl Iterator<Item: AsRef<str>>,
) -> Result<(), Fault> {
    let folded = property.to_lowercase();
    let similar =
        known.find(|name| strsim::osa_distance(&folded, &name.as_ref().to_lowercase()) <= EDITS_MAX);
    match similar {
        Some(name) => {
            Err(node.fault(format!("{id}: {kind} has no property {property}, but {}", name.as_ref())))
        }
        None => Ok(()),
    }
}
