//! The tables and triggers in a template of CloudFormation or SAM, as requests of AWS's APIs.
//!
//! `document` reads YAML or JSON, `evaluate` has the intrinsic functions, and `tables` and `triggers` know the resources. Only
//! what these need is evaluated, so the rest of a template may use anything.

mod document;
mod evaluate;
mod tables;
mod triggers;

use std::collections::BTreeMap;

use serde_json::Value;

use self::{document::Node, evaluate::Scope};
pub(crate) use self::{tables::Table, triggers::Trigger};

/// What is wrong with a template.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    pub line: usize,
    pub message: String,
}

/// What a template does not say.
#[derive(Debug, Default)]
pub(crate) struct Inputs {
    /// Parameters, and the values that other stacks export.
    pub parameters: BTreeMap<String, String>,
    /// Begins the names of tables that have none.
    pub stack: Option<String>,
}

/// A function of a template.
#[derive(Debug)]
pub(crate) struct Function {
    pub id: String,
    pub name: String,
    /// Those of its variables that can be evaluated.
    pub environment: BTreeMap<String, String>,
}

/// What a template asks for.
#[derive(Debug, Default)]
pub(crate) struct Wanted {
    pub tables: Vec<Table>,
    pub triggers: Vec<Trigger>,
    pub functions: Vec<Function>,
    /// The ids and types of the other resources.
    pub left_alone: Vec<(String, String)>,
    pub warnings: Vec<Fault>,
}

pub(crate) fn read(text: &str, inputs: &Inputs) -> Result<Wanted, Fault> {
    let root = document::parse(text)?;
    let resources =
        root.get("Resources").ok_or_else(|| root.fault("this is no template: it has no Resources"))?;
    let (scope, mut wanted) = (Scope::new(&root, inputs), Wanted::default());
    for (id, resource) in resources.members() {
        if id.starts_with("Fn::") {
            return Err(resource.fault(format!("{id} is not supported")));
        }
        let kind = resource
            .get("Type")
            .and_then(Node::text)
            .ok_or_else(|| resource.fault(format!("{id} has no Type")))?;
        let count = |wanted: &Wanted| wanted.tables.len() + wanted.triggers.len();
        let (before, is_function) = (count(&wanted), evaluate::FUNCTIONS.contains(&kind));
        let is_ours =
            is_function || evaluate::TABLES.contains(&kind) || kind == "AWS::Lambda::EventSourceMapping";
        if is_ours && scope.exists(resource)? {
            if evaluate::TABLES.contains(&kind) {
                tables::read(&scope, id, kind, resource, &mut wanted)?;
            } else if is_function {
                wanted.functions.push(function(&scope, id, resource));
                triggers::of_function(&scope, id, resource, &mut wanted)?;
            } else {
                triggers::of_mapping(&scope, id, resource, &mut wanted)?;
            }
        }
        if count(&wanted) == before {
            wanted.left_alone.push((id.clone(), kind.to_owned()));
        }
    }
    triggers::add_failure_tables(&mut wanted);
    for (at, table) in wanted.tables.iter().enumerate() {
        if wanted.tables[..at].iter().any(|other| other.name == table.name) {
            return Err(Fault {
                line: table.line,
                message: format!("another table is named {}, too", table.name),
            });
        }
    }
    Ok(wanted)
}

fn function(scope: &Scope<'_>, id: &str, resource: &Node) -> Function {
    let globals = scope.root.at(&["Globals", "Function", "Environment", "Variables"]);
    let variables = globals.into_iter().chain(resource.at(&["Properties", "Environment", "Variables"]));
    let values = variables
        .flat_map(Node::members)
        .filter_map(|(name, value)| Some((name.clone(), scope.text(value).ok()?)));
    let name = scope.name_of(id, resource).unwrap_or_else(|_| id.to_owned());
    Function { id: id.to_owned(), name, environment: values.collect() }
}

/// Gives the texts of a template the types that the APIs want, which the names of their members tell.
fn typed(name: &str, value: Value) -> Value {
    const NUMBERS: [&str; 8] =
        ["Units", "UnitsPerSecond", "InSeconds", "InDays", "BatchSize", "Factor", "Attempts", "Concurrency"];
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
#[path = "template_test.rs"]
mod tests;
