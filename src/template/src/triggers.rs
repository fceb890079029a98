//! Event source mappings, and the events of SAM's functions.

use serde_json::{Value, json};

use crate::{
    Fault, Table, Wanted,
    document::Node,
    evaluate::{LATEST, Scope},
    functions, typed, unknown,
};

/// The properties that name a trigger's stream and its function.
const ENDS: [&str; 3] = ["Stream", "EventSourceArn", "FunctionName"];
/// The properties of a mapping that decide which records come, or how many calls there are, and that a trigger lacks.
const UNSUPPORTED: [&str; 3] = ["ProvisionedPollerConfig", "ScalingConfig", "StartingPositionTimestamp"];

/// Lambda starts a function within this time, seconds, which its `Timeout` does not include.
const START_SECS: u32 = 10;
/// The limits of a trigger's settings.
const CALL_SECS_MAX: u32 = 900;
const CALLS_MAX: u32 = 1000;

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
    /// The alias or the version by which it is called.
    pub qualifier: Option<String>,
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
        let alias = functions::published_alias(scope, id, function).unwrap_or_else(|fault| {
            wanted.warnings.push(functions::left_out(id, "AutoPublishAlias", &fault));
            None
        });
        let target = (scope.name_of(id, function)?, alias);
        read(scope, format!("{id}{name}"), event, table, target, wanted)?;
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
    read(scope, id.to_owned(), mapping, table, target_of(&scope.text(function)?), wanted)
}

/// The name or the address in a `FunctionName`, and its qualifier.
pub(crate) fn target_of(function: &str) -> (String, Option<String>) {
    let qualified = function.split_once(":function:").map_or(function, |(_, name)| name);
    match qualified.split_once(':').filter(|_| !qualified.contains("://")) {
        Some((name, qualifier)) => (name.to_owned(), (qualifier != LATEST).then(|| qualifier.to_owned())),
        None => (qualified.to_owned(), None),
    }
}

pub(crate) fn table_of(stream_arn: &str) -> Option<String> {
    let (table, _) = stream_arn.split_once(":table/")?.1.split_once("/stream/")?;
    Some(table.to_owned())
}

impl Trigger {
    /// One with Lambda's defaults.
    pub(crate) fn new(
        id: String,
        node: &Node,
        table: String,
        (function, qualifier): (String, Option<String>),
    ) -> Self {
        let settings = json!({
            "Enabled": true, "BatchSize": 100, "MaximumBatchingWindowInSeconds": 0, "ParallelizationFactor": 1,
            "MaximumRecordAgeInSeconds": -1, "MaximumRetryAttempts": -1, "BisectBatchOnFunctionError": false,
            "TumblingWindowInSeconds": 0, "FunctionResponseTypes": [], "FilterCriteria": {}, "DestinationConfig": {},
        });
        Self { id, line: node.line, table, function, qualifier, start: Value::Null, settings, failures: None }
    }

    /// A table stands in for a queue or a topic. `None`: the name of that is not known.
    pub(crate) fn send_failures_to(&mut self, destination: Option<&str>, at: &Node, wanted: &mut Wanted) {
        let mut destination = destination.unwrap_or(&self.id).to_owned();
        if !destination.starts_with("table:")
            && !destination.contains("://")
            && !destination.contains(":table/")
        {
            let table = format!("{}-failures", destination.rsplit([':', '/']).next().unwrap_or_default());
            let warning = format!(
                "{}: records that are given up go to the table {table}, not to a queue or a topic",
                self.id
            );
            wanted.warnings.push(at.fault(warning));
            destination = format!("table:{table}");
            self.failures = Some(table);
        }
        self.settings["DestinationConfig"] = json!({ "OnFailure": { "Destination": destination } });
    }
}

/// For a property that would change the delivery, and that cannot be honoured. Errors: the user has not skipped it.
pub(crate) fn require_skipped(scope: &Scope<'_>, id: &str, property: &str, at: &Node) -> Result<(), Fault> {
    if scope.skips(&format!("{id}.{property}")) {
        return Ok(());
    }
    Err(at.fault(format!(
        "{id}: {property} would change the delivery, and is not supported. To do without it, give --skip {id}.{property}"
    )))
}

fn read(
    scope: &Scope<'_>,
    id: String,
    node: &Node,
    table: String,
    target: (String, Option<String>),
    wanted: &mut Wanted,
) -> Result<(), Fault> {
    let mut trigger = Trigger::new(id, node, table, target);
    for (name, node) in node.get("Properties").into_iter().flat_map(Node::members) {
        if ENDS.contains(&&**name) {
            continue;
        }
        if UNSUPPORTED.contains(&&**name) && !scope.is_absent(node) {
            require_skipped(scope, &trigger.id, name, node)?;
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
                trigger.send_failures_to(value["OnFailure"]["Destination"].as_str(), node, wanted);
            }
            (_, value) => trigger.settings[name] = value,
        }
    }
    wanted.triggers.push(trigger);
    Ok(())
}

/// Has the triggers keep the limits of their functions.
pub(crate) fn add_limits(scope: &Scope<'_>, resources: &Node, wanted: &mut Wanted) {
    let Wanted { triggers, functions, warnings, .. } = wanted;
    for function in functions {
        let mut own: Vec<_> =
            triggers.iter_mut().filter(|trigger| trigger.function == function.name).collect();
        if own.is_empty() {
            continue;
        }
        let resource = resources.get(&function.id).expect("the function was read from it");
        warnings.extend(functions::read_limits(scope, resource, function));
        for Trigger { settings, .. } in &mut own {
            if let Some(secs) = function.timeout_secs {
                settings["WatertableTimeoutInSeconds"] = CALL_SECS_MAX.min(secs + START_SECS).into();
            }
            match function.concurrency {
                // That is how Lambda's users stop a function.
                Some(0) => settings["Enabled"] = false.into(),
                Some(calls) => settings["WatertableConcurrency"] = calls.min(CALLS_MAX).into(),
                None => {}
            }
        }
    }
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
