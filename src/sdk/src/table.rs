//! A table as DynamoDB's API defines and describes it. `apply` and `follow` both use these types.
//!
//! A member that this version does not know is kept by its name, so that a command can say that it leaves the member out.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Members of descriptions that tell the state of a table or an index, and define nothing.
const STATE_MEMBERS: [&str; 10] = [
    "TableName",
    "CreationDateTime",
    "LatestStreamLabel",
    "RestoreSummary",
    "ArchivalSummary",
    "IndexStatus",
    "IndexArn",
    "IndexSizeBytes",
    "ItemCount",
    "Backfilling",
];
/// The billing mode that needs no provisioned throughput.
pub const ON_DEMAND: &str = "PAY_PER_REQUEST";
const PROVISIONED: &str = "PROVISIONED";
const STANDARD_CLASS: &str = "STANDARD";

/// Defines structs whose members have their names in Pascal case, and may be absent.
macro_rules! structures {
    ($($(#[$attribute:meta])* $name:ident { $($(#[$own:meta])* $member:ident: $kind:ty,)* })*) => {$(
        $(#[$attribute])*
        #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
        #[serde(rename_all = "PascalCase", default)]
        #[expect(missing_docs, reason = "the members are those of DynamoDB's API")]
        pub struct $name { $($(#[$own])* pub $member: $kind,)* }
    )*};
}

structures! {
    /// What defines a table: the request of `CreateTable`, without the name. An absent setting has its default.
    Definition {
        key_schema: Vec<KeyElement>,
        attribute_definitions: Vec<AttributeDefinition>,
        #[serde(skip_serializing_if = "Option::is_none")] billing_mode: Option<String>,
        #[serde(flatten)] capacities: Capacities,
        #[serde(skip_serializing_if = "Option::is_none")] table_class: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")] deletion_protection_enabled: Option<bool>,
        #[serde(rename = "SSESpecification", skip_serializing_if = "Option::is_none")] encryption: Option<Encryption>,
        #[serde(skip_serializing_if = "Option::is_none")] stream_specification: Option<StreamSpecification>,
        #[serde(skip_serializing_if = "Vec::is_empty")] global_secondary_indexes: Vec<Index>,
        #[serde(skip_serializing_if = "Vec::is_empty")] local_secondary_indexes: Vec<Index>,
        #[serde(skip_serializing_if = "Vec::is_empty")] vector_indexes: Vec<VectorIndex>,
        #[serde(skip_serializing_if = "Vec::is_empty")] tags: Vec<Tag>,
        #[serde(flatten, skip_serializing)] others: BTreeMap<String, Value>,
    }
    /// An attribute of a key, and whether it is the partition key.
    KeyElement { attribute_name: String, key_type: String, #[serde(flatten, skip_serializing)] others: Others, }
    /// The type of a key attribute.
    AttributeDefinition { attribute_name: String, attribute_type: String, }
    /// The capacities of a table or a global index.
    Capacities {
        #[serde(skip_serializing_if = "Option::is_none")] provisioned_throughput: Option<Units>,
        #[serde(skip_serializing_if = "Option::is_none")] on_demand_throughput: Option<Units>,
        #[serde(skip_serializing_if = "Option::is_none")] warm_throughput: Option<Units>,
    }
    /// Which key encrypts a table.
    Encryption {
        enabled: bool,
        #[serde(rename = "SSEType", skip_serializing_if = "Option::is_none")] kind: Option<String>,
        #[serde(rename = "KMSMasterKeyId", alias = "KMSMasterKeyArn", skip_serializing_if = "Option::is_none")] key: Option<String>,
    }
    /// Whether a table has a stream, and what its records have.
    StreamSpecification {
        stream_enabled: bool,
        #[serde(skip_serializing_if = "Option::is_none")] stream_view_type: Option<String>,
        #[serde(flatten, skip_serializing)] others: Others,
    }
    /// A global or a local index.
    Index {
        index_name: String,
        key_schema: Vec<KeyElement>,
        projection: Projection,
        #[serde(flatten)] capacities: Capacities,
        #[serde(flatten, skip_serializing)] others: BTreeMap<String, Value>,
    }
    /// A vector index.
    VectorIndex {
        index_name: String,
        vector_attribute: VectorAttribute,
        dimensions: u64,
        distance_function: String,
        #[serde(skip_serializing_if = "Vec::is_empty")] search_schema: Vec<SearchElement>,
        projection: Projection,
        #[serde(flatten, skip_serializing)] others: BTreeMap<String, Value>,
    }
    /// The attribute that holds a vector.
    VectorAttribute { attribute_name: String, #[serde(flatten, skip_serializing)] others: Others, }
    /// An attribute on which a vector search can have a condition.
    SearchElement { attribute_name: String, search_schema_element_type: String, #[serde(flatten, skip_serializing)] others: Others, }
    /// The attributes that an index holds.
    Projection {
        projection_type: String,
        #[serde(skip_serializing_if = "BTreeSet::is_empty")] non_key_attributes: BTreeSet<String>,
        #[serde(flatten, skip_serializing)] others: Others,
    }
    /// A tag.
    Tag { key: String, value: String, }
}

/// The unknown members of a part of a definition. They are never sent, so they take no part in comparing two definitions.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Others(BTreeMap<String, Value>);

impl PartialEq for Others {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

/// A capacity for reads and one for writes, by the names of their members. A description has further members.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Units(BTreeMap<String, Value>);

impl Units {
    /// Whether the `present` units differ from these in a member that these have.
    pub fn differ_from(&self, present: Option<&Self>) -> bool {
        let differs = |(name, units): (&String, &Value)| {
            // DynamoDB leaves a maximum out that is turned off.
            let present = present.and_then(|present| present.0.get(name));
            present.map_or(*units != -1, |present| present != units)
        };
        self.0.iter().any(differs)
    }

    /// The number in a member, if there is one.
    pub fn get(&self, member: &str) -> Option<u64> {
        self.0.get(member)?.as_u64()
    }
}

/// The response of `DescribeTable`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(from = "RawDescription")]
pub struct Description {
    /// The table's ARN.
    pub arn: String,
    /// Tells the table from others of its name.
    pub id: Option<String>,
    /// Such as `ACTIVE`.
    pub status: String,
    /// About how many items it has.
    pub item_count: u64,
    /// About how large they are.
    pub size_bytes: u64,
    /// The ARN of its newest stream, which may be off.
    pub latest_stream_arn: Option<String>,
    /// Its keys, indexes and settings. A description has no tags.
    pub definition: Definition,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct RawDescription {
    table_arn: String,
    table_id: Option<String>,
    table_status: String,
    #[serde(default)]
    item_count: u64,
    #[serde(default)]
    table_size_bytes: u64,
    latest_stream_arn: Option<String>,
    #[serde(default)]
    billing_mode_summary: Summary,
    #[serde(default)]
    table_class_summary: Summary,
    #[serde(rename = "SSEDescription")]
    encryption: Option<Encryption>,
    #[serde(flatten)]
    definition: Definition,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Summary {
    billing_mode: Option<String>,
    table_class: Option<String>,
}

impl From<RawDescription> for Description {
    fn from(raw: RawDescription) -> Self {
        let definition = Definition {
            billing_mode: raw.billing_mode_summary.billing_mode,
            table_class: raw.table_class_summary.table_class,
            encryption: raw.encryption.map(|encryption| Encryption { enabled: true, ..encryption }),
            ..raw.definition
        };
        Self {
            arn: raw.table_arn,
            id: raw.table_id,
            status: raw.table_status,
            item_count: raw.item_count,
            size_bytes: raw.table_size_bytes,
            latest_stream_arn: raw.latest_stream_arn,
            definition,
        }
    }
}

impl Description {
    /// Whether all indexes can be read.
    pub fn are_indexes_built(&self) -> bool {
        let mut indexes = self.definition.other_index_members();
        indexes.all(|(_, members)| members.get("IndexStatus").is_none_or(|status| status == "ACTIVE"))
    }
}

impl Index {
    /// The names of its key attributes.
    pub fn attribute_names(&self) -> impl Iterator<Item = &String> {
        self.key_schema.iter().map(|key| &key.attribute_name)
    }
}

impl VectorIndex {
    /// The names of the attributes of its search schema.
    pub fn attribute_names(&self) -> impl Iterator<Item = &String> {
        self.search_schema.iter().map(|element| &element.attribute_name)
    }
}

/// The attributes of a key, each with its type.
type TypedKey<'a> = Vec<(&'a KeyElement, Option<&'a str>)>;

/// What of an index can never be changed.
#[derive(Debug, PartialEq)]
pub struct IndexShape<'a> {
    name: &'a str,
    key: TypedKey<'a>,
    projection: &'a Projection,
}

impl Definition {
    /// The billing mode.
    pub fn billing(&self) -> &str {
        self.billing_mode.as_deref().unwrap_or(PROVISIONED)
    }

    /// The table class.
    pub fn class(&self) -> &str {
        self.table_class.as_deref().unwrap_or(STANDARD_CLASS)
    }

    /// The view type of the stream. `None`: the stream is off.
    pub fn view_type(&self) -> Option<&str> {
        let stream = self.stream_specification.as_ref().filter(|stream| stream.stream_enabled)?;
        stream.stream_view_type.as_deref()
    }

    /// The names of the key attributes.
    pub fn key_names(&self) -> Vec<String> {
        self.key_schema.iter().map(|key| key.attribute_name.clone()).collect()
    }

    /// The type of an attribute of a key or a search schema.
    pub fn type_of(&self, name: &str) -> Option<&str> {
        let defined = self.attribute_definitions.iter().find(|defined| defined.attribute_name == name)?;
        Some(&defined.attribute_type)
    }

    fn typed<'a>(&'a self, key: &'a [KeyElement]) -> TypedKey<'a> {
        key.iter().map(|element| (element, self.type_of(&element.attribute_name))).collect()
    }

    /// Whether another table has the same key attributes, with the same types.
    pub fn has_key_of(&self, other: &Self) -> bool {
        self.typed(&self.key_schema) == other.typed(&other.key_schema)
    }

    /// The shape of one of this table's indexes.
    pub fn shape_of<'a>(&'a self, index: &'a Index) -> IndexShape<'a> {
        IndexShape {
            name: &index.index_name,
            key: self.typed(&index.key_schema),
            projection: &index.projection,
        }
    }

    /// The local and the global indexes.
    pub fn indexes(&self) -> impl Iterator<Item = &Index> {
        self.local_secondary_indexes.iter().chain(&self.global_secondary_indexes)
    }

    /// This table's index that has the name, the key and the projection of an index of another table.
    pub fn index_like(&self, other: &Self, index: &Index) -> Option<&Index> {
        self.indexes().find(|own| self.shape_of(own) == other.shape_of(index))
    }

    /// Whether this table has a vector index that is defined like one of another table.
    pub fn has_vector_index_like(&self, other: &Self, index: &VectorIndex) -> bool {
        let comparable = |index: &VectorIndex| {
            let mut index = VectorIndex { others: BTreeMap::new(), ..index.clone() };
            index.search_schema.sort_by(|left, right| left.attribute_name.cmp(&right.attribute_name));
            index
        };
        let has_same_types = index.attribute_names().all(|name| self.type_of(name) == other.type_of(name));
        has_same_types && self.vector_indexes.iter().any(|own| comparable(own) == comparable(index))
    }

    /// The name of each index of any kind, with the members that its type has no field for.
    fn other_index_members(&self) -> impl Iterator<Item = (&String, &BTreeMap<String, Value>)> {
        let of_vector_indexes = self.vector_indexes.iter().map(|index| (&index.index_name, &index.others));
        self.indexes().map(|index| (&index.index_name, &index.others)).chain(of_vector_indexes)
    }

    /// Whether the table has an index of any kind with this name.
    pub fn has_index_named(&self, name: &str) -> bool {
        self.other_index_members().any(|(own, _)| own == name)
    }

    /// The definitions of the attributes with these names.
    pub fn definitions_of<'a>(&self, names: impl Iterator<Item = &'a String>) -> Vec<AttributeDefinition> {
        let used: BTreeSet<&String> = names.collect();
        let definitions = self.attribute_definitions.iter();
        definitions.filter(|defined| used.contains(&defined.attribute_name)).cloned().collect()
    }

    /// The members of the table and of its indexes that this version does not know, in words.
    pub fn unknown_members(&self) -> Vec<String> {
        let mut unknown = unknown_among(&self.others);
        for key in &self.key_schema {
            unknown.extend(
                unknown_among(&key.others.0).into_iter().map(|member| format!("{member} of the key")),
            );
        }
        if let Some(stream) = &self.stream_specification {
            unknown.extend(
                unknown_among(&stream.others.0).into_iter().map(|member| format!("{member} of the stream")),
            );
        }
        let mut of_parts = Vec::new();
        for index in self.indexes() {
            let parts = index.key_schema.iter().map(|key| &key.others).chain([&index.projection.others]);
            of_parts.extend(parts.map(|others| (&index.index_name, &others.0)));
        }
        for index in &self.vector_indexes {
            let of_schema = index.search_schema.iter().map(|element| &element.others);
            let parts =
                [&index.projection.others, &index.vector_attribute.others].into_iter().chain(of_schema);
            of_parts.extend(parts.map(|others| (&index.index_name, &others.0)));
        }
        for (index, members) in self.other_index_members().chain(of_parts) {
            unknown.extend(
                unknown_among(members).into_iter().map(|member| format!("{member} of index {index}")),
            );
        }
        unknown
    }
}

/// Leaves out members that are off or empty. The elements of a list are named, too.
fn unknown_among(members: &BTreeMap<String, Value>) -> Vec<String> {
    let mut unknown = Vec::new();
    for (name, value) in members.iter().filter(|(name, _)| !STATE_MEMBERS.contains(&name.as_str())) {
        let elements = value.as_array().map_or(&[][..], Vec::as_slice);
        let element_names: Vec<&str> = elements
            .iter()
            .filter_map(|element| element.get("IndexName").or(element.get("RegionName"))?.as_str())
            .collect();
        let is_off = value.is_null() || *value == false || (value.is_array() && elements.is_empty());
        if !element_names.is_empty() {
            unknown.push(format!("{name} ({})", element_names.join(", ")));
        } else if !is_off {
            unknown.push(name.clone());
        }
    }
    unknown
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_description_keeps_the_names_of_unknown_members_and_sends_none_of_them() {
        let index = json!({
            "IndexName": "by-n", "KeySchema": [], "Projection": { "ProjectionType": "ALL", "Depth": 2 }, "IndexStatus": "CREATING",
            "ItemCount": 7, "Sharding": { "Factor": 1.5 },
        });
        let text = json!({
            "TableName": "t", "TableArn": "arn", "TableStatus": "ACTIVE", "CreationDateTime": 1.5e9, "ItemCount": 3,
            "BillingModeSummary": { "BillingMode": "PAY_PER_REQUEST" }, "GlobalSecondaryIndexes": [index],
            "OnDemandThroughput": { "MaxReadRequestUnits": 5 }, "SSEDescription": { "Status": "ENABLED", "KMSMasterKeyArn": "key" },
            "Replicas": [{ "RegionName": "eu-west-1" }], "Witnesses": [], "NextFeatureEnabled": false,
        });
        let described: Description = serde_json::from_str(&text.to_string()).unwrap();
        assert_eq!((described.item_count, described.are_indexes_built()), (3, false));
        assert_eq!(
            described.definition.unknown_members(),
            ["Replicas (eu-west-1)", "Sharding of index by-n", "Depth of index by-n"]
        );
        let request = json!({
            "KeySchema": [], "AttributeDefinitions": [], "BillingMode": "PAY_PER_REQUEST",
            "OnDemandThroughput": { "MaxReadRequestUnits": 5 }, "SSESpecification": { "Enabled": true, "KMSMasterKeyId": "key" },
            "GlobalSecondaryIndexes": [{ "IndexName": "by-n", "KeySchema": [], "Projection": { "ProjectionType": "ALL" } }],
        });
        assert_eq!(json!(described.definition), request);
    }
}
