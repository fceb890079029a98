//! The three types of tables in templates.

use serde_json::{Map, Value, json};

use crate::{Fault, Wanted, document::Node, evaluate::Scope, typed};

/// Properties that `CreateTable` takes as they are.
const SAME: [&str; 9] = [
    "KeySchema",
    "AttributeDefinitions",
    "BillingMode",
    "ProvisionedThroughput",
    "OnDemandThroughput",
    "WarmThroughput",
    "LocalSecondaryIndexes",
    "TableClass",
    "DeletionProtectionEnabled",
];
const OF_INDEX: [&str; 6] =
    ["IndexName", "KeySchema", "Projection", "ProvisionedThroughput", "OnDemandThroughput", "WarmThroughput"];
/// Properties that are left out, with a warning. A policy would name AWS's roles.
const IGNORED: [&str; 4] = [
    "ContributorInsightsSpecification",
    "KinesisStreamSpecification",
    "ImportSourceSpecification",
    "ResourcePolicy",
];
/// What a global table has for its replicas' capacity and consistency.
const OF_REPLICAS: [&str; 6] = [
    "WriteProvisionedThroughputSettings",
    "WriteOnDemandThroughputSettings",
    "ReadProvisionedThroughputSettings",
    "ReadOnDemandThroughputSettings",
    "MultiRegionConsistency",
    "GlobalTableWitnesses",
];

/// What the first replica of a global table gives to the table.
const OF_REPLICA: [&str; 4] =
    ["Tags", "TableClass", "DeletionProtectionEnabled", "PointInTimeRecoverySpecification"];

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
    /// The lines of its properties.
    pub lines: Vec<(String, usize)>,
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

    /// Takes a property. Returns whether it is known.
    fn set(&mut self, name: &str, value: Value) -> bool {
        match name {
            "TableName" => {}
            "TimeToLiveSpecification" => self.expiry = Some(value),
            "PointInTimeRecoverySpecification" => self.recovery = Some(value),
            "StreamSpecification" => {
                self.create[name] =
                    json!({ "StreamEnabled": true, "StreamViewType": value["StreamViewType"] })
            }
            "SSESpecification" if value["SSEEnabled"] == true => {
                self.create[name] = json!({ "Enabled": true, "SSEType": value["SSEType"], "KMSMasterKeyId": value["KMSMasterKeyId"] });
            }
            "SSESpecification" => {}
            "GlobalSecondaryIndexes" => {
                let known = |index: &Value| {
                    OF_INDEX.iter().filter_map(|it| Some((*it, index.get(it)?.clone()))).collect::<Value>()
                };
                self.create[name] =
                    value.as_array().map_or(value.clone(), |indexes| indexes.iter().map(known).collect());
            }
            "Tags" => {
                let of_map = |tags: &Map<String, Value>| {
                    tags.iter().map(|(key, value)| json!({ "Key": key, "Value": value })).collect()
                };
                self.create[name] = value.as_object().map_or(value.clone(), of_map);
            }
            _ if SAME.contains(&name) => self.create[name] = value,
            _ => return false,
        }
        true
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
        if IGNORED.contains(&&**property) {
            wanted.warnings.push(node.fault(format!("{id}: {property} is left out")));
            continue;
        }
        if is_global && OF_REPLICAS.contains(&&**property) {
            continue;
        }
        let value = typed(property, evaluate(scope, property, node, wanted)?);
        table.lines.push((property.clone(), node.line));
        if is_global && property == "Replicas" {
            if value.get(1).is_some() {
                wanted.warnings.push(
                    node.fault(format!("{id} gets no replicas in other regions: see `watertable follow`")),
                );
            }
            for own in OF_REPLICA {
                value[0].get(own).map(|value| table.set(own, value.clone()));
            }
        } else if !value.is_null() && value != json!([]) && !table.set(property, value) {
            return Err(node.fault(format!("{id}: {kind} has no property {property}")));
        }
    }
    if is_global {
        table.create["BillingMode"] = "PAY_PER_REQUEST".into(); // otherwise it would scale automatically
    }
    table.drop_zero_throughput();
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
        "StreamSpecification" => scope.part(node, &["StreamViewType"]),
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
        "Replicas" if !list.is_empty() => {
            let part = |(at, replica)| scope.part(replica, if at == 0 { &OF_REPLICA } else { &[] });
            list.iter().enumerate().map(part).filter(is_there).collect()
        }
        _ => scope.value(node),
    }
}
