//! The members that the properties of a table can have, at every depth. All others are left out, with a warning.

use serde_json::Value;

use crate::{Fault, document::Node, evaluate::Scope, unknown};

pub(crate) const OF_INDEX: [&str; 6] =
    ["IndexName", "KeySchema", "Projection", "ProvisionedThroughput", "OnDemandThroughput", "WarmThroughput"];
pub(crate) const OF_VECTOR_INDEX: [&str; 6] =
    ["IndexName", "VectorAttribute", "Dimensions", "DistanceFunction", "SearchSchema", "Projection"];

/// The members of a property, or of each of its elements. `None`: it has none, or they are not checked.
fn known_members(property: &str) -> Option<&'static [&'static str]> {
    Some(match property {
        "AttributeDefinitions" => &["AttributeName", "AttributeType"],
        "GlobalSecondaryIndexes" => &OF_INDEX,
        "KeySchema" => &["AttributeName", "KeyType"],
        "LocalSecondaryIndexes" => &["IndexName", "KeySchema", "Projection"],
        "OnDemandThroughput" => &["MaxReadRequestUnits", "MaxWriteRequestUnits"],
        "PointInTimeRecoverySpecification" => &["PointInTimeRecoveryEnabled", "RecoveryPeriodInDays"],
        "Projection" => &["ProjectionType", "NonKeyAttributes"],
        "ProvisionedThroughput" => &["ReadCapacityUnits", "WriteCapacityUnits"],
        "Replicas" => {
            &["Region", "Tags", "TableClass", "DeletionProtectionEnabled", "PointInTimeRecoverySpecification"]
        }
        "SearchSchema" => &["AttributeName", "SearchSchemaElementType"],
        "SSESpecification" => &["SSEEnabled", "SSEType", "KMSMasterKeyId"],
        "StreamSpecification" => &["StreamViewType"],
        "TimeToLiveSpecification" => &["AttributeName", "Enabled"],
        "VectorAttribute" => &["AttributeName"],
        "VectorIndexes" => &OF_VECTOR_INDEX,
        "WarmThroughput" => &["ReadUnitsPerSecond", "WriteUnitsPerSecond"],
        _ => return None,
    })
}

/// A member that is left out.
pub(crate) struct LeftOut {
    pub name: String,
    pub warning: Fault,
}

/// Finds the unknown members of a property. Errors: one of them resembles a known member.
pub(crate) fn left_out(
    scope: &Scope<'_>,
    id: &str,
    property: &str,
    node: &Node,
) -> Result<Vec<LeftOut>, Fault> {
    let Some(known) = known_members(property) else { return Ok(Vec::new()) };
    let parts = match scope.branch(node)?.elements() {
        [] => std::slice::from_ref(node),
        [first, ..] if property == "Replicas" => std::slice::from_ref(first),
        elements => elements,
    };
    let mut found = Vec::new();
    for part in parts {
        for (name, member) in scope.branch(part)?.members() {
            if known.contains(&name.as_str()) {
                found.extend(left_out(scope, id, name, member)?);
            } else if name != "Ref" && !name.starts_with("Fn::") {
                unknown::check_spelling(id, property, name, member, known.iter())?;
                let warning = member.fault(format!("{id}: {name} in {property} is left out"));
                found.push(LeftOut { name: name.clone(), warning });
            }
        }
    }
    Ok(found)
}

/// Removes the unknown members from the value of a property.
pub(crate) fn remove_unknown(property: &str, value: &mut Value) {
    let Some(known) = known_members(property) else { return };
    match value {
        Value::Array(elements) => elements.iter_mut().for_each(|element| remove_unknown(property, element)),
        Value::Object(members) => {
            members.retain(|name, _| known.contains(&name.as_str()));
            members.iter_mut().for_each(|(name, member)| remove_unknown(name, member));
        }
        _ => {}
    }
}
