//! The tables and triggers in a template of CloudFormation or SAM, as requests of AWS's APIs.
//!
//! `yaml` and `json` read a `document`, `loops` unrolls it, `evaluate` has the intrinsic functions, and `tables`, `functions`, `triggers` and `pipes` know the resources. Only
//! what these need is evaluated, so the rest of a template may use anything.

#![cfg_attr(not(test), warn(unreachable_pub))]

mod document;
mod evaluate;
mod functions;
mod json;
mod loops;
mod members;
mod pipes;
mod policies;
mod tables;
mod triggers;
mod unknown;
mod yaml;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use self::{document::Node, evaluate::Scope};
pub use self::{
    functions::{Code, Function, Location},
    policies::denials,
    tables::Table,
    triggers::Trigger,
};

/// What is wrong with a template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// Where, from 1.
    pub line: usize,
    /// What.
    pub message: String,
}

/// What a template does not say.
#[derive(Debug, Default)]
pub struct Inputs {
    /// Parameters, and the values that other stacks export.
    pub parameters: BTreeMap<String, String>,
    /// Begins the names of tables that have none.
    pub stack: Option<String>,
    /// The pipes, by their ids, and the properties, as `ID.Property`, that the user does without.
    pub skipped: BTreeSet<String>,
}

/// What a template asks for.
#[derive(Debug, Default)]
pub struct Wanted {
    /// Its tables, and those that stand in for queues.
    pub tables: Vec<Table>,
    /// Its triggers.
    pub triggers: Vec<Trigger>,
    /// Its functions.
    pub functions: Vec<Function>,
    /// The ids and types of the other resources.
    pub left_alone: Vec<(String, String)>,
    /// What is left out, or read otherwise than it is written.
    pub warnings: Vec<Fault>,
}

const MAPPING: &str = "AWS::Lambda::EventSourceMapping";
const PIPE: &str = "AWS::Pipes::Pipe";

fn type_of(resource: &Node) -> Option<&str> {
    resource.get("Type").and_then(Node::text)
}

/// Whether a resource may become a table or a trigger.
fn is_of_interest(resource: &Node) -> bool {
    match type_of(resource) {
        Some(MAPPING) => triggers::may_read_table(resource),
        Some(PIPE) => pipes::reads_table(resource),
        Some(kind) => evaluate::TABLES.contains(&kind) || triggers::events_of(resource).next().is_some(),
        None => false,
    }
}

/// Reads a template in YAML or JSON.
pub fn read(text: &str, inputs: &Inputs) -> Result<Wanted, Fault> {
    let (written, warnings) = document::parse(text)?;
    let before_loops = Scope::new(&written, inputs);
    let unrolled = loops::has_loops(&written).then(|| loops::unroll_template(&before_loops)).transpose()?;
    let root = unrolled.as_ref().unwrap_or(&written);
    let resources = root.get("Resources").ok_or_else(|| match root.get("service").and(root.get("provider")) {
        Some(_) => root.fault("this is for the Serverless Framework: run `serverless package`, and give .serverless/cloudformation-template-update-stack.json"),
        None => root.fault("this is no template: it has no Resources"),
    })?;
    let scope = Scope::new(root, inputs);
    let mut wanted = Wanted { warnings, ..Wanted::default() };
    for (id, resource) in resources.members() {
        read_resource(&scope, id, resource, &mut wanted)?;
    }
    triggers::add_limits(&scope, resources, &mut wanted);
    triggers::add_failure_tables(&mut wanted);
    let mut names = BTreeSet::new();
    if let Some(table) = wanted.tables.iter().find(|table| !names.insert(&table.name)) {
        return Err(Fault {
            line: table.line,
            message: format!("another table is named {}, too", table.name),
        });
    }
    let unused_by_loops = before_loops.unused();
    for name in scope.unused().into_iter().filter(|name| unused_by_loops.contains(name)) {
        let parameters = root.get("Parameters").unwrap_or(root);
        let similar = root
            .get("Parameters")
            .into_iter()
            .flat_map(Node::members)
            .find(|(known, _)| known.eq_ignore_ascii_case(name));
        if let Some((known, parameter)) = similar.filter(|(known, _)| !inputs.parameters.contains_key(known))
        {
            return Err(parameter.fault(format!("--parameter {name}: the parameter is spelt {known}")));
        }
        wanted.warnings.push(parameters.fault(format!(
            "--parameter {name} is no parameter of the template, and no table or trigger imports it"
        )));
    }
    Ok(wanted)
}

fn read_resource(scope: &Scope<'_>, id: &str, resource: &Node, wanted: &mut Wanted) -> Result<(), Fault> {
    let kind = match type_of(resource) {
        _ if loops::is_loop(id) => "Fn::ForEach",
        _ if id.starts_with("Fn::") => return Err(resource.fault(format!("{id} is not supported"))),
        kind => kind.ok_or_else(|| resource.fault(format!("{id} has no Type")))?,
    };
    let count = |wanted: &Wanted| wanted.tables.len() + wanted.triggers.len();
    let before = count(wanted);
    let exists = || {
        scope.exists(resource).or_else(|fault| if is_of_interest(resource) { Err(fault) } else { Ok(true) })
    };
    if evaluate::TABLES.contains(&kind) && exists()? {
        tables::read(scope, id, kind, resource, wanted)?;
    } else if evaluate::FUNCTIONS.contains(&kind) && exists()? {
        wanted.functions.push(functions::read(scope, id, resource));
        triggers::of_function(scope, id, resource, wanted)?;
    } else if kind == MAPPING && exists()? {
        triggers::of_mapping(scope, id, resource, wanted)?;
    } else if kind == PIPE && pipes::reads_table(resource) && exists()? {
        pipes::read(scope, id, resource, wanted)?;
    }
    if count(wanted) == before {
        wanted.left_alone.push((id.to_owned(), kind.to_owned()));
    }
    // What goes on after a fault must not hide that the budget is spent.
    scope.spend(resource, 0)
}

/// Gives the texts of a template the types that the APIs want, which the names of their members tell.
fn typed(name: &str, value: Value) -> Value {
    const NUMBERS: [&str; 9] = [
        "Units",
        "UnitsPerSecond",
        "InSeconds",
        "InDays",
        "BatchSize",
        "Factor",
        "Attempts",
        "Concurrency",
        "Dimensions",
    ];
    match value {
        Value::Object(members) => {
            members.into_iter().map(|(name, value)| (name.clone(), typed(&name, value))).collect()
        }
        Value::Array(elements) => elements.into_iter().map(|value| typed(name, value)).collect(),
        Value::String(text) if NUMBERS.iter().any(|end| name.ends_with(end)) => {
            text.parse::<i64>().map_or(text.into(), Value::from)
        }
        Value::String(text) if name.ends_with("Enabled") || name.starts_with("Bisect") => {
            match text.to_ascii_lowercase().as_str() {
                "true" | "yes" | "on" => true.into(),
                "false" | "no" | "off" => false.into(),
                _ => text.into(),
            }
        }
        other => other,
    }
}

#[cfg(test)]
mod tests;
