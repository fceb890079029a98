//! Event source mappings, and the events of SAM's functions.

use serde_json::{Value, json};

use crate::{Fault, Table, Wanted, document::Node, evaluate::Scope, typed, unknown};

/// The properties that name a trigger's stream and its function.
const ENDS: [&str; 3] = ["Stream", "EventSourceArn", "FunctionName"];

/// A trigger that a template asks for.
#[derive(Clone, Debug)]
pub struct Trigger {
    /// Its id in the template.
    pub id: String,
    /// Where it begins.
    pub line: usize,
    /// The name of its table.
    pub table: String,
    /// The name of its function.
    pub function: String,
    /// Its `StartingPosition`.
    pub start: Value,
    /// The request of `UpdateEventSourceMapping`, without the function. It has all parameters, so one that is removed is reset.
    pub settings: Value,
    /// The table that stands in for a queue or a topic.
    pub failures: Option<String>,
}

/// The events of a function that come from tables.
pub(crate) fn events_of(function: &Node) -> impl Iterator<Item = &(String, Node)> {
    let events = function.at(&["Properties", "Events"]).into_iter().flat_map(Node::members);
    events.filter(|(_, event)| event.get("Type").and_then(Node::text) == Some("DynamoDB"))
}

/// Whether a mapping may be that of a table, by what needs no evaluation. Queues have no position, and Kafka has topics.
pub(crate) fn may_read_table(mapping: &Node) -> bool {
    let has = |name| mapping.at(&["Properties", name]).is_some();
    has("StartingPosition") && !has("Topics") && !has("DocumentDBEventSourceConfig")
}

pub(crate) fn of_function(
    scope: &Scope<'_>,
    id: &str,
    function: &Node,
    wanted: &mut Wanted,
) -> Result<(), Fault> {
    for (name, event) in events_of(function) {
        let source = event
            .at(&["Properties", "Stream"])
            .ok_or_else(|| event.fault(format!("{name} has no Stream")))?;
        let table =
            table_of(&scope.text(source)?).ok_or_else(|| source.fault("this is no stream of a table"))?;
        read(scope, format!("{id}{name}"), event, table, scope.name_of(id, function)?, wanted)?;
    }
    Ok(())
}

pub(crate) fn of_mapping(
    scope: &Scope<'_>,
    id: &str,
    mapping: &Node,
    wanted: &mut Wanted,
) -> Result<(), Fault> {
    let source = mapping.at(&["Properties", "EventSourceArn"]).map(|arn| scope.text(arn)).transpose();
    let source = if may_read_table(mapping) { source? } else { source.unwrap_or_default() };
    let Some(table) = source.as_deref().and_then(table_of) else { return Ok(()) };
    let function = mapping
        .at(&["Properties", "FunctionName"])
        .ok_or_else(|| mapping.fault(format!("{id} has no FunctionName")))?;
    let function = scope.text(function)?;
    let qualified = function.split_once(":function:").map_or(&*function, |(_, name)| name);
    let name =
        if qualified.contains("://") { qualified } else { qualified.split(':').next().unwrap_or_default() };
    read(scope, id.to_owned(), mapping, table, name.to_owned(), wanted)
}

fn table_of(stream_arn: &str) -> Option<String> {
    let (table, _) = stream_arn.split_once(":table/")?.1.split_once("/stream/")?;
    Some(table.to_owned())
}

fn read(
    scope: &Scope<'_>,
    id: String,
    node: &Node,
    table: String,
    function: String,
    wanted: &mut Wanted,
) -> Result<(), Fault> {
    let settings = json!({
        "Enabled": true, "BatchSize": 100, "MaximumBatchingWindowInSeconds": 0, "ParallelizationFactor": 1,
        "MaximumRecordAgeInSeconds": -1, "MaximumRetryAttempts": -1, "BisectBatchOnFunctionError": false,
        "TumblingWindowInSeconds": 0, "FunctionResponseTypes": [], "FilterCriteria": {}, "DestinationConfig": {},
    });
    let mut trigger =
        Trigger { id, line: node.line, table, function, start: Value::Null, settings, failures: None };
    for (name, node) in node.get("Properties").into_iter().flat_map(Node::members) {
        if ENDS.contains(&&**name) {
            continue;
        }
        if name != "StartingPosition" && trigger.settings.get(name).is_none() {
            let settings = trigger.settings.as_object().into_iter().flat_map(|settings| settings.keys());
            let known = settings.map(String::as_str).chain(ENDS).chain(["StartingPosition"]);
            wanted.warnings.push(unknown::leave_out(&trigger.id, "a trigger of a table", name, node, known)?);
            continue;
        }
        let value = match scope.value(node) {
            // The name of a queue only names the table that stands in for it.
            Err(_) if name == "DestinationConfig" && scope.branch(node)?.get("OnFailure").is_some() => {
                json!({ "OnFailure": {} })
            }
            value => typed(name, value?),
        };
        match (name.as_str(), value) {
            (_, Value::Null) => {}
            ("StartingPosition", value) => trigger.start = value,
            ("DestinationConfig", value) if value["OnFailure"].is_object() => {
                let mut destination =
                    value["OnFailure"]["Destination"].as_str().unwrap_or(&trigger.id).to_owned();
                if !destination.starts_with("table:")
                    && !destination.contains("://")
                    && !destination.contains(":table/")
                {
                    let table =
                        format!("{}-failures", destination.rsplit([':', '/']).next().unwrap_or_default());
                    let warning = format!(
                        "{}: records that are given up go to the table {table}, not to a queue or a topic",
                        trigger.id
                    );
                    wanted.warnings.push(node.fault(warning));
                    destination = format!("table:{table}");
                    trigger.failures = Some(table);
                }
                trigger.settings[name] = json!({ "OnFailure": { "Destination": destination } });
            }
            (_, value) => trigger.settings[name] = value,
        }
    }
    wanted.triggers.push(trigger);
    Ok(())
}

pub(crate) fn add_failure_tables(Wanted { tables, triggers, .. }: &mut Wanted) {
    for trigger in triggers {
        if let Some(name) =
            trigger.failures.as_ref().filter(|name| tables.iter().all(|table| table.name != **name))
        {
            tables.push(Table::with_keys(name, trigger.line, &[("TriggerId", "S"), ("FailureId", "S")]));
        }
    }
}
