//! The resource policies of tables and streams. Leaving out a Deny would give rights that the template withholds.

use serde_json::Value;

use crate::{Fault, document::Node, evaluate::Scope};

/// The document in the property `ResourcePolicy`, which may be given as JSON in a string.
pub(crate) fn document(property: &Value) -> Value {
    let document = &property["PolicyDocument"];
    document.as_str().and_then(|text| text.parse().ok()).unwrap_or_else(|| document.clone())
}

/// The statements of a policy that deny something.
pub fn denials(policy: &Value) -> Vec<&Value> {
    let statements = &policy["Statement"];
    let statements = statements.as_array().map_or(std::slice::from_ref(statements), Vec::as_slice);
    statements.iter().filter(|statement| statement["Effect"] == "Deny").collect()
}

/// A stream's policy is not applied, because it must name an ARN that each new stream changes. Errors: it may deny something.
pub(crate) fn check_of_stream(scope: &Scope<'_>, specification: &Node) -> Result<(), Fault> {
    let Some(node) = scope.branch(specification)?.get("ResourcePolicy") else { return Ok(()) };
    if !denials(&document(&scope.value(node)?)).is_empty() {
        return Err(node.fault(
            "the policy of a stream cannot be applied, and this one has a Deny. Remove it from the template, and set it with \
             PutResourcePolicy, or deny the stream in the policies of the keys",
        ));
    }
    Ok(())
}
