//! Decides what the tables of a copy are like, and says what a copy lacks. It does no IO.

use watertable_sdk::table::{
    AttributeDefinition, Capacities, Definition, Index, KeyElement, ON_DEMAND, VectorIndex,
};

/// The table with a copy's progress.
pub(super) fn of_progress() -> Definition {
    let keys = [("kind", "HASH"), ("id", "RANGE")];
    let element = |(name, role): (&str, &str)| KeyElement {
        attribute_name: name.to_owned(),
        key_type: role.to_owned(),
    };
    let text = |(name, _): (&str, &str)| AttributeDefinition {
        attribute_name: name.to_owned(),
        attribute_type: "S".to_owned(),
    };
    Definition {
        key_schema: keys.map(element).into(),
        attribute_definitions: keys.map(text).into(),
        billing_mode: Some(ON_DEMAND.to_owned()),
        ..Definition::default()
    }
}

/// A copy has the key, the indexes and the stream of its source. It is billed on demand, so that no capacity slows the follower down.
pub(super) fn of_copy(source: &Definition) -> Definition {
    let on_demand = |index: &Index| Index { capacities: Capacities::default(), ..index.clone() };
    // The attributes of an unknown kind of index must not be defined without that index.
    let of_table = source.key_schema.iter().map(|key| &key.attribute_name);
    let of_indexes = source.indexes().flat_map(Index::attribute_names);
    let of_vector_indexes = source.vector_indexes.iter().flat_map(VectorIndex::attribute_names);
    Definition {
        key_schema: source.key_schema.clone(),
        attribute_definitions: source.definitions_of(of_table.chain(of_indexes).chain(of_vector_indexes)),
        billing_mode: Some(ON_DEMAND.to_owned()),
        stream_specification: source.stream_specification.clone(),
        global_secondary_indexes: source.global_secondary_indexes.iter().map(on_demand).collect(),
        local_secondary_indexes: source.local_secondary_indexes.clone(),
        vector_indexes: source.vector_indexes.clone(),
        ..Definition::default()
    }
}

/// What a source has and its copy lacks, in words.
pub(super) fn left_out(source: &Definition, copy: &Definition) -> Vec<String> {
    let missing = source.indexes().filter(|index| copy.index_like(source, index).is_none());
    let mut left_out: Vec<String> = missing.map(|index| format!("the index {}", index.index_name)).collect();
    let missing = source.vector_indexes.iter().filter(|index| !copy.has_vector_index_like(source, index));
    left_out.extend(missing.map(|index| format!("the vector index {}", index.index_name)));
    let is_protected = |table: &Definition| table.deletion_protection_enabled == Some(true);
    let maximum = source.capacities.on_demand_throughput.as_ref();
    let settings = [
        ("deletion protection", is_protected(source) && !is_protected(copy)),
        ("the key of KMS", source.encryption.is_some() && copy.encryption.is_none()),
        ("the table class", source.table_class.is_some() && source.class() != copy.class()),
        ("provisioned throughput", source.billing() != ON_DEMAND && copy.billing() == ON_DEMAND),
        (
            "the maximum throughput",
            maximum.is_some_and(|units| units.differ_from(copy.capacities.on_demand_throughput.as_ref())),
        ),
    ];
    left_out
        .extend(settings.into_iter().filter(|(_, is_missing)| *is_missing).map(|(name, _)| name.to_owned()));
    let of_copy = copy.unknown_members();
    left_out.extend(source.unknown_members().into_iter().filter(|member| !of_copy.contains(member)));
    left_out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn whatever_a_copy_does_not_get_is_named() {
        let key = |name| json!([{ "AttributeName": name, "KeyType": "HASH" }]);
        let types =
            ["id", "city", "tenant"].map(|name| json!({ "AttributeName": name, "AttributeType": "S" }));
        let source = json!({
            "KeySchema": key("id"), "AttributeDefinitions": types, "DeletionProtectionEnabled": true,
            "GlobalSecondaryIndexes": [{ "IndexName": "by-city", "KeySchema": key("city"), "Projection": { "ProjectionType": "ALL" } }],
            "TextIndexes": [{ "IndexName": "by-words", "Tenant": "tenant" }],
        });
        let source: Definition = serde_json::from_str(&source.to_string()).unwrap();
        let mut copy = of_copy(&source);
        assert_eq!(copy.attribute_definitions, source.attribute_definitions[..2]);
        let settings = ["deletion protection", "provisioned throughput", "TextIndexes (by-words)"];
        assert_eq!(left_out(&source, &copy), settings);

        copy.global_secondary_indexes[0].projection.projection_type = "KEYS_ONLY".to_owned();
        assert_eq!(left_out(&source, &copy)[0], "the index by-city");
        assert_eq!(left_out(&source, &source), [""; 0]);
    }
}
