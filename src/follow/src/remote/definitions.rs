//! Decides what the tables of a copy are like, and says what a copy lacks. It does no IO.

use watertable_core::model::vector::{self, DistanceFunction};
use watertable_sdk::table::{
    AttributeDefinition, Capacities, Definition, Encryption, Index, KeyElement, ON_DEMAND, VectorIndex,
};

/// What DynamoDB describes for every new table that is billed on demand.
const DEFAULT_WARM_THROUGHPUT: [(&str, u64); 2] =
    [("ReadUnitsPerSecond", 12_000), ("WriteUnitsPerSecond", 4_000)];

/// The table with a copy's progress.
pub(super) fn of_progress() -> Definition {
    let keys = [("kind", "HASH"), ("id", "RANGE")];
    let element = |(name, role): (&str, &str)| KeyElement {
        attribute_name: name.to_owned(),
        key_type: role.to_owned(),
        ..KeyElement::default()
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

/// Whether a vector index is meant to stay, and has nothing that AWS has added since this version.
fn can_be_made(index: &VectorIndex) -> bool {
    let count_of = |kind: &str| {
        index.search_schema.iter().filter(|element| element.search_schema_element_type == kind).count()
    };
    let partition_keys = count_of("HASH");
    let filters = count_of("INLINE_FILTER");
    let is_deleted = index.others.get("IndexStatus").is_some_and(|status| status == "DELETING");
    !is_deleted
        && DistanceFunction::named(&index.distance_function).is_some()
        && index.dimensions <= vector::DIMENSIONS_MAX.into()
        && partition_keys <= 1
        && filters <= vector::FILTERS_MAX
        && partition_keys + filters == index.search_schema.len()
}

/// A copy has the key, the indexes, the encryption and the stream of its source. It is billed on demand, so that no capacity slows the follower down.
pub(super) fn of_copy(source: &Definition) -> Definition {
    let on_demand = |index: &Index| Index { capacities: Capacities::default(), ..index.clone() };
    let vector_indexes = source.vector_indexes.iter().filter(|index| can_be_made(index));
    let vector_indexes: Vec<VectorIndex> = vector_indexes.take(vector::SPACES.len()).cloned().collect();
    // The attributes of an unknown kind of index must not be defined without that index.
    let of_table = source.key_schema.iter().map(|key| &key.attribute_name);
    let of_indexes = source.indexes().flat_map(Index::attribute_names);
    let of_vector_indexes = vector_indexes.iter().flat_map(VectorIndex::attribute_names);
    Definition {
        key_schema: source.key_schema.clone(),
        attribute_definitions: source.definitions_of(of_table.chain(of_indexes).chain(of_vector_indexes)),
        billing_mode: Some(ON_DEMAND.to_owned()),
        stream_specification: source.stream_specification.clone(),
        // The source's key of KMS may be unknown at the destination.
        encryption: source.encryption.as_ref().map(|_| Encryption { enabled: true, kind: None, key: None }),
        global_secondary_indexes: source.global_secondary_indexes.iter().map(on_demand).collect(),
        local_secondary_indexes: source.local_secondary_indexes.clone(),
        vector_indexes,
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
    let key_of = |table: &Definition| table.encryption.as_ref().map(|encryption| encryption.key.clone());
    let settings = [
        ("deletion protection", is_protected(source) && !is_protected(copy)),
        ("the stream", source.view_type().is_some() && copy.view_type().is_none()),
        (
            "the view type of the stream",
            source.view_type().zip(copy.view_type()).is_some_and(|(own, other)| own != other),
        ),
        ("the key of KMS", source.encryption.is_some() && key_of(source) != key_of(copy)),
        ("the table class", source.table_class.is_some() && source.class() != copy.class()),
        ("provisioned throughput", source.billing() != ON_DEMAND && copy.billing() == ON_DEMAND),
    ];
    left_out
        .extend(settings.into_iter().filter(|(_, is_missing)| *is_missing).map(|(name, _)| name.to_owned()));
    left_out.extend(lacking_capacities(&source.capacities, &copy.capacities).map(str::to_owned));
    for index in &source.global_secondary_indexes {
        let Some(copied) = copy.index_like(source, index) else { continue };
        let lacking = lacking_capacities(&index.capacities, &copied.capacities);
        left_out.extend(lacking.map(|name| format!("{name} of index {}", index.index_name)));
    }
    let of_copy = copy.unknown_members();
    left_out.extend(source.unknown_members().into_iter().filter(|member| !of_copy.contains(member)));
    left_out
}

/// The capacities that a table or an index has and its copy lacks, in words.
fn lacking_capacities(source: &Capacities, copy: &Capacities) -> impl Iterator<Item = &'static str> {
    let maximum = source.on_demand_throughput.as_ref();
    let lacks_maximum = maximum.is_some_and(|units| units.differ_from(copy.on_demand_throughput.as_ref()));
    let is_warmer = |(member, default): (&str, u64)| {
        let warm = |capacities: &Capacities| capacities.warm_throughput.as_ref()?.get(member);
        warm(source) > warm(copy).max(Some(default))
    };
    let lacks_warmth = DEFAULT_WARM_THROUGHPUT.into_iter().any(is_warmer);
    let maximum = lacks_maximum.then_some("the maximum throughput");
    maximum.into_iter().chain(lacks_warmth.then_some("the warm throughput"))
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

    #[test]
    fn a_vector_index_that_this_version_cannot_make_is_left_out_and_named() {
        let index = |name: &str, function: &str| json!({ "IndexName": name, "Dimensions": 2, "DistanceFunction": function });
        let source = json!({
            "BillingMode": ON_DEMAND, "VectorIndexes": [index("known", "COSINE"), index("new", "HAMMING")],
        });
        let source: Definition = serde_json::from_str(&source.to_string()).unwrap();
        assert_eq!(left_out(&source, &of_copy(&source)), ["the vector index new"]);
    }

    #[test]
    fn the_settings_of_a_table_that_was_made_beforehand_are_compared() {
        let table =
            |members: serde_json::Value| serde_json::from_str::<Definition>(&members.to_string()).unwrap();
        let source = table(json!({
            "StreamSpecification": { "StreamEnabled": true, "StreamViewType": "NEW_IMAGE" },
            "SSESpecification": { "Enabled": true, "KMSMasterKeyId": "one" },
            "WarmThroughput": { "ReadUnitsPerSecond": 13_000, "WriteUnitsPerSecond": 4_000 },
            "GlobalSecondaryIndexes": [{
                "IndexName": "by-n", "OnDemandThroughput": { "MaxReadRequestUnits": 5 },
                "WarmThroughput": { "ReadUnitsPerSecond": 12_000, "WriteUnitsPerSecond": 4_000 },
            }],
        }));
        let copy = table(json!({
            "SSESpecification": { "Enabled": true, "KMSMasterKeyId": "other" }, "GlobalSecondaryIndexes": [{ "IndexName": "by-n" }],
        }));
        let expected =
            ["the stream", "the key of KMS", "the warm throughput", "the maximum throughput of index by-n"];
        assert_eq!(left_out(&source, &copy), expected);
    }
}
