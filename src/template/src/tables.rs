//! The three types of tables in templates.

use serde_json::{Map, Value, json};

use crate::{
    Fault, Wanted,
    document::Node,
    evaluate::Scope,
    members::{self, OF_INDEX, OF_VECTOR_INDEX},
    policies, typed, unknown,
};

/// Properties that `CreateTable` takes as they are.
const SAME: [&str; 10] = [
    "KeySchema",
    "AttributeDefinitions",
    "BillingMode",
    "ProvisionedThroughput",
    "OnDemandThroughput",
    "WarmThroughput",
    "LocalSecondaryIndexes",
    "VectorIndexes",
    "TableClass",
    "DeletionProtectionEnabled",
];
/// Properties that have another form in the API.
const CONVERTED: [&str; 8] = [
    "ResourcePolicy",
    "TableName",
    "TimeToLiveSpecification",
    "PointInTimeRecoverySpecification",
    "StreamSpecification",
    "SSESpecification",
    "GlobalSecondaryIndexes",
    "Tags",
];

/// What the first replica of a global table gives to the table.
const OF_REPLICA: [&str; 5] =
    ["Tags", "ResourcePolicy", "TableClass", "DeletionProtectionEnabled", "PointInTimeRecoverySpecification"];

/// Properties of AWS that are left out, and are known to define no index.
const WITHOUT_EFFECT: [&str; 9] = [
    "ContributorInsightsSpecification",
    "GlobalTableWitnesses",
    "ImportSourceSpecification",
    "KinesisStreamSpecification",
    "MultiRegionConsistency",
    "ReadOnDemandThroughputSettings",
    "ReadProvisionedThroughputSettings",
    "WriteOnDemandThroughputSettings",
    "WriteProvisionedThroughputSettings",
];

/// A table that a template asks for.
#[derive(Clone, Debug, Default)]
pub struct Table {
    /// Its id in the template.
    pub id: String,
    /// Where it begins.
    pub line: usize,
    /// Its name.
    pub name: String,
    /// The request of `CreateTable`.
    pub create: Value,
    /// The specification of `UpdateTimeToLive`.
    pub expiry: Option<Value>,
    /// That of `UpdateContinuousBackups`.
    pub recovery: Option<Value>,
    /// The document of its resource policy.
    pub policy: Option<Value>,
    /// The lines of its properties.
    pub lines: Vec<(String, usize)>,
    /// The names that are left out although they may be meant to define an index, each with its line.
    pub unknown: Vec<(String, usize)>,
}

impl Table {
    /// A table with keys of these names and types.
    pub fn with_keys(name: &str, line: usize, keys: &[(&str, &str)]) -> Self {
        let schema = keys
            .iter()
            .zip(["HASH", "RANGE"])
            .map(|((name, _), role)| json!({ "AttributeName": name, "KeyType": role }));
        let types = keys.iter().map(|(name, kind)| json!({ "AttributeName": name, "AttributeType": kind }));
        let create = json!({
            "TableName": name, "BillingMode": "PAY_PER_REQUEST",
            "KeySchema": schema.collect::<Value>(), "AttributeDefinitions": types.collect::<Value>(),
        });
        Self { id: name.to_owned(), line, name: name.to_owned(), create, ..Self::default() }
    }

    /// The line of the property that a message names first, or else of the table.
    pub fn line_of(&self, message: &str) -> usize {
        let message = message.to_ascii_lowercase();
        let named = self
            .lines
            .iter()
            .filter_map(|(name, line)| Some((message.find(&name.to_ascii_lowercase())?, *line)));
        named.min().map_or(self.line, |(_, line)| line)
    }

    /// CloudFormation takes a throughput of 0 for none, if the table is billed by request.
    fn drop_zero_throughput(&mut self) {
        let drop_from = |value: &mut Value| {
            let is_zero = ["ReadCapacityUnits", "WriteCapacityUnits"]
                .iter()
                .all(|name| value["ProvisionedThroughput"][name] == 0);
            value.as_object_mut().filter(|_| is_zero).map(|members| members.remove("ProvisionedThroughput"));
        };
        if self.create["BillingMode"] == "PAY_PER_REQUEST" {
            drop_from(&mut self.create);
            self.create
                .get_mut("GlobalSecondaryIndexes")
                .and_then(Value::as_array_mut)
                .into_iter()
                .flatten()
                .for_each(drop_from);
        }
    }

    /// An index of an unknown kind is left out, and `CreateTable` refuses the definitions of its attributes without it.
    fn drop_unused_attributes(&mut self) {
        let elements = |list: &Value| list.as_array().cloned().unwrap_or_default();
        let mut keys = elements(&self.create["KeySchema"]);
        for property in ["GlobalSecondaryIndexes", "LocalSecondaryIndexes", "VectorIndexes"] {
            for index in elements(&self.create[property]) {
                keys.extend(elements(&index["KeySchema"]));
                keys.extend(elements(&index["SearchSchema"]));
            }
        }
        if let Some(Value::Array(definitions)) = self.create.get_mut("AttributeDefinitions") {
            definitions
                .retain(|defined| keys.iter().any(|key| key["AttributeName"] == defined["AttributeName"]));
        }
    }

    fn note_unknown(&mut self, name: &str, line: usize) {
        if !WITHOUT_EFFECT.contains(&name) {
            self.unknown.push((name.to_owned(), line));
        }
    }

    /// Takes a property that is known.
    fn set(&mut self, name: &str, value: Value) {
        match name {
            "TableName" => {}
            "ResourcePolicy" => self.policy = Some(policies::document(&value)),
            "TimeToLiveSpecification" => self.expiry = Some(value),
            "PointInTimeRecoverySpecification" => self.recovery = Some(value),
            "StreamSpecification" => {
                self.create[name] =
                    json!({ "StreamEnabled": true, "StreamViewType": value["StreamViewType"] })
            }
            "SSESpecification" if value["SSEEnabled"] == true => {
                self.create[name] = json!({ "Enabled": true, "SSEType": value["SSEType"], "KMSMasterKeyId": value["KMSMasterKeyId"] });
            }
            "SSESpecification" => self.create[name] = json!({ "Enabled": false }),
            "Tags" => {
                let of_map = |tags: &Map<String, Value>| {
                    tags.iter().map(|(key, value)| json!({ "Key": key, "Value": value })).collect()
                };
                self.create[name] = value.as_object().map_or(value.clone(), of_map);
            }
            _ => self.create[name] = value,
        }
    }
}

pub(crate) fn read(
    scope: &Scope<'_>,
    id: &str,
    kind: &str,
    resource: &Node,
    wanted: &mut Wanted,
) -> Result<(), Fault> {
    let (name, line) = (scope.name_of(id, resource)?, resource.line);
    let mut table =
        Table { name: name.clone(), line, create: json!({ "TableName": name }), ..Table::default() };
    let mut properties: Vec<&(String, Node)> =
        resource.get("Properties").into_iter().flat_map(Node::members).collect();
    if kind == "AWS::Serverless::SimpleTable" {
        let key = properties.extract_if(.., |(name, _)| name == "PrimaryKey").next();
        let key = key.map(|(_, key)| scope.value(key)).transpose()?.unwrap_or_default();
        if !key.is_null() && (key["Name"].is_null() || key["Type"].is_null()) {
            return Err(resource.fault(format!("{id}: its PrimaryKey needs a Name and a Type")));
        }
        let kind = key["Type"].as_str().unwrap_or("String");
        let letter = if ["String", "Number", "Binary"].contains(&kind) { &kind[..1] } else { kind };
        table = Table::with_keys(&name, line, &[(key["Name"].as_str().unwrap_or("id"), letter)]);
        if properties.iter().any(|(name, _)| name == "ProvisionedThroughput") {
            table.create["BillingMode"] = "PROVISIONED".into();
        }
        properties
            .splice(..0, scope.root.at(&["Globals", "SimpleTable"]).into_iter().flat_map(Node::members));
    }
    let is_global = kind == "AWS::DynamoDB::GlobalTable";
    for (property, node) in properties {
        let known = SAME.iter().chain(&CONVERTED).chain(is_global.then_some(&"Replicas"));
        if !known.clone().any(|name| name == property) {
            wanted.warnings.push(unknown::leave_out(id, kind, property, node, known)?);
            table.note_unknown(property, node.line);
            continue;
        }
        for member in members::left_out(scope, id, property, node)? {
            if property.ends_with("Indexes") {
                table.note_unknown(&member.name, member.warning.line);
            }
            wanted.warnings.push(member.warning);
        }
        let mut value = typed(property, evaluate(scope, property, node, wanted)?);
        members::remove_unknown(property, &mut value);
        table.lines.push((property.clone(), node.line));
        if is_global && property == "Replicas" {
            if value.get(1).is_some() {
                wanted.warnings.push(
                    node.fault(format!("{id} gets no replicas in other regions: see `watertable follow`")),
                );
            }
            for own in OF_REPLICA.into_iter().filter(|own| value[0].get(own).is_some()) {
                table.set(own, value[0][own].clone());
            }
        } else if !value.is_null() && value != json!([]) {
            table.set(property, value);
        }
    }
    if is_global {
        table.create["BillingMode"] = "PAY_PER_REQUEST".into(); // otherwise it would scale automatically
    }
    table.drop_zero_throughput();
    if !table.unknown.is_empty() {
        table.drop_unused_attributes();
    }
    wanted.tables.push(Table { id: id.to_owned(), ..table });
    Ok(())
}

/// As much of a property as has an effect here.
fn evaluate(scope: &Scope<'_>, property: &str, node: &Node, wanted: &mut Wanted) -> Result<Value, Fault> {
    let list = scope.branch(node)?.elements();
    let mut unless_unknown = |value: Result<Value, Fault>, what: &str| {
        value.unwrap_or_else(|fault| {
            wanted
                .warnings
                .push(Fault { message: format!("{what} is left out: {}", fault.message), ..fault });
            Value::Null
        })
    };
    let is_there = |value: &Result<Value, Fault>| !matches!(value, Ok(Value::Null));
    match property {
        "StreamSpecification" => {
            policies::check_of_stream(scope, node)?;
            scope.part(node, &["StreamViewType"])
        }
        "SSESpecification" => {
            let mut value = scope.part(node, &["SSEEnabled", "SSEType"])?;
            if value.is_object() {
                value["KMSMasterKeyId"] = unless_unknown(
                    scope.part(node, &["KMSMasterKeyId"]),
                    "the name of the key",
                )["KMSMasterKeyId"]
                    .clone();
            }
            Ok(value)
        }
        "Tags" if !list.is_empty() => {
            list.iter().map(|tag| Ok(unless_unknown(scope.value(tag), "a tag"))).filter(is_there).collect()
        }
        "Tags" => Ok(unless_unknown(scope.value(node), "Tags")),
        "GlobalSecondaryIndexes" if !list.is_empty() => {
            list.iter().map(|index| scope.part(index, &OF_INDEX)).filter(is_there).collect()
        }
        "VectorIndexes" if !list.is_empty() => {
            list.iter().map(|index| scope.part(index, &OF_VECTOR_INDEX)).filter(is_there).collect()
        }
        "Replicas" if !list.is_empty() => {
            if let Some(stream) = scope.branch(&list[0])?.get("ReplicaStreamSpecification") {
                policies::check_of_stream(scope, stream)?;
            }
            let part = |(at, replica)| scope.part(replica, if at == 0 { &OF_REPLICA } else { &[] });
            list.iter().enumerate().map(part).filter(is_there).collect()
        }
        _ => scope.value(node),
    }
}
