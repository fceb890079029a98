//! Functions: their limits, which their triggers keep, and what it takes to run them.
//!
//! Only `run` needs the code and all variables. So a fault in those is kept, and does not end the reading.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::{Fault, document::Node, evaluate::Scope, triggers};

/// Source: AWS Lambda Developer Guide, "Lambda quotas".
const TIMEOUT_SECS_MAX: u32 = 900;
/// The properties with which Lambda calls a handler in another way.
const UNSUPPORTED: [&str; 2] = ["DurableConfig", "TenancyConfig"];

/// A function of a template.
#[derive(Clone, Debug)]
pub struct Function {
    /// Its id in the template.
    pub id: String,
    /// Where it begins.
    pub line: usize,
    /// Its name.
    pub name: String,
    /// Those of its variables that can be evaluated.
    pub environment: BTreeMap<String, String>,
    /// Why the others cannot.
    pub unresolved: BTreeMap<String, Fault>,
    /// Its `Timeout`, seconds.
    pub timeout_secs: Option<u32>,
    /// Its `ReservedConcurrentExecutions`.
    pub concurrency: Option<u32>,
    /// Its `MemorySize`, MiB.
    pub memory_mib: Option<u32>,
    /// How to run it, or why that is not known.
    pub code: Result<Code, Fault>,
}

/// How to run a function.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Code {
    /// Its `Runtime`, such as `python3.13`.
    pub runtime: String,
    /// Its `Handler`.
    pub handler: String,
    /// Where its files are.
    pub location: Location,
    /// The folders of its layers, as the template names them.
    pub layers: Vec<String>,
}

/// Where the files of a function are.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// In this folder, as the template names it.
    Folder(String),
    /// The template has the one file, `index`.
    Inline(String),
    /// In an archive at AWS. The Serverless Framework makes that of the project's folder.
    Uploaded,
}

/// The properties of one function.
struct Properties<'a, 's> {
    scope: &'a Scope<'s>,
    id: &'a str,
    resource: &'a Node,
}

pub(crate) fn read(scope: &Scope<'_>, id: &str, resource: &Node) -> Function {
    let properties = Properties { scope, id, resource };
    let mut environment = BTreeMap::new();
    let mut unresolved = BTreeMap::new();
    let variables = properties.all(&["Environment", "Variables"]);
    // The function's own come last, and count.
    for (name, node) in variables.iter().flatten().flat_map(|node| node.members()) {
        environment.remove(name);
        unresolved.remove(name);
        match scope.value(node) {
            Ok(Value::String(value)) => drop(environment.insert(name.clone(), value)),
            Ok(Value::Null) => {}
            Ok(_) => {
                drop(unresolved.insert(name.clone(), node.fault(format!("{id}: {name} must be a text"))))
            }
            Err(fault) => drop(unresolved.insert(name.clone(), fault)),
        }
    }
    Function {
        id: id.to_owned(),
        line: resource.line,
        name: scope.name_of(id, resource).unwrap_or_else(|_| id.to_owned()),
        environment,
        unresolved,
        timeout_secs: None,
        concurrency: None,
        memory_mib: properties.number("MemorySize", 1..=u32::MAX).unwrap_or_default(),
        code: variables.and_then(|_| properties.code()),
    }
}

/// Reads the limits of a function that a trigger calls. Returns why some cannot be read: then the function cannot be run.
pub(crate) fn read_limits(scope: &Scope<'_>, resource: &Node, function: &mut Function) -> Vec<Fault> {
    let id = function.id.clone();
    let properties = Properties { scope, id: &id, resource };
    let mut warnings = Vec::new();
    let mut read = |name, range| {
        properties.number(name, range).unwrap_or_else(|fault| {
            warnings.push(left_out(&id, name, &fault));
            function.code = Err(fault);
            None
        })
    };
    function.timeout_secs = read("Timeout", 1..=TIMEOUT_SECS_MAX);
    function.concurrency = read("ReservedConcurrentExecutions", 0..=u32::MAX);
    warnings
}

/// The warning that a function's triggers do without one of its properties.
pub(crate) fn left_out(id: &str, property: &str, why: &Fault) -> Fault {
    Fault { line: why.line, message: format!("{id}: {property} is left out: {}", why.message) }
}

/// The alias to which SAM sends a function's events.
pub(crate) fn published_alias(scope: &Scope<'_>, id: &str, resource: &Node) -> Result<Option<String>, Fault> {
    Properties { scope, id, resource }.text("AutoPublishAlias")
}

impl<'a> Properties<'a, '_> {
    /// A property in SAM's `Globals`, and then in the function.
    fn all(&self, path: &[&str]) -> Result<Vec<&'a Node>, Fault> {
        let is_of_sam = crate::type_of(self.resource) == Some("AWS::Serverless::Function");
        let globals = self.scope.root.at(&["Globals", "Function"]).filter(|_| is_of_sam);
        let sections = globals.into_iter().chain(self.resource.get("Properties"));
        sections.filter_map(|section| self.find(section, path).transpose()).collect()
    }

    /// Follows a path, through the conditions on it.
    fn find(&self, node: &'a Node, path: &[&str]) -> Result<Option<&'a Node>, Fault> {
        let node = self.scope.branch(node)?;
        let [name, rest @ ..] = path else {
            return Ok(Some(node).filter(|node| node.get("Ref").and_then(Node::text) != Some("AWS::NoValue")));
        };
        match (node.get(name), node.members()) {
            (Some(member), _) => self.find(member, rest),
            (None, [(function, _)]) if function.starts_with("Fn::") => {
                Err(node.fault(format!("{}: {function} is not supported around {name}", self.id)))
            }
            (None, _) => Ok(None),
        }
    }

    fn last(&self, path: &[&str]) -> Result<Option<&'a Node>, Fault> {
        Ok(self.all(path)?.pop())
    }

    fn text(&self, name: &str) -> Result<Option<String>, Fault> {
        let Some(node) = self.last(&[name])? else { return Ok(None) };
        match self.scope.value(node)? {
            Value::String(text) => Ok(Some(text)),
            Value::Null => Ok(None),
            _ => Err(node.fault(format!("{}: {name} must be a text", self.id))),
        }
    }

    fn number(&self, name: &str, range: std::ops::RangeInclusive<u32>) -> Result<Option<u32>, Fault> {
        let Some(text) = self.text(name)? else { return Ok(None) };
        let number = text.parse().ok().filter(|number| range.contains(number));
        number.map(Some).ok_or_else(|| self.fault(&format!("{name} cannot be {text}")))
    }

    fn code(&self) -> Result<Code, Fault> {
        if self.text("PackageType")?.is_some_and(|kind| kind == "Image") {
            return Err(self.fault("PackageType is Image, and only code in files can be run"));
        }
        for property in UNSUPPORTED {
            if let Some(node) = self.last(&[property])? {
                triggers::require_skipped(self.scope, self.id, property, node)?;
            }
        }
        Ok(Code {
            runtime: self.text("Runtime")?.ok_or_else(|| self.fault("it has no Runtime"))?,
            handler: self.text("Handler")?.unwrap_or_default(),
            location: self.location()?,
            layers: self.layers()?,
        })
    }

    fn location(&self) -> Result<Location, Fault> {
        if let Some(text) = self.last(&["InlineCode"])?.or(self.last(&["Code", "ZipFile"])?) {
            return Ok(Location::Inline(self.scope.text(text)?));
        }
        let given = self.last(&["CodeUri"])?.or(self.last(&["Code"])?);
        if given.is_none() {
            return Ok(Location::Folder(".".to_owned()));
        }
        Ok(folder_of(self.scope, self.resource, given).map_or(Location::Uploaded, Location::Folder))
    }

    /// A layer of AWS's or of another stack is left out: what it has must be installed.
    fn layers(&self) -> Result<Vec<String>, Fault> {
        let mut folders = Vec::new();
        for layer in self.all(&["Layers"])?.into_iter().flat_map(Node::elements) {
            let id = self.scope.branch(layer)?.get("Ref").and_then(Node::text);
            let Some(resource) = id.and_then(|id| self.scope.root.at(&["Resources", id])) else { continue };
            let given = ["ContentUri", "Content"].iter().find_map(|name| resource.at(&["Properties", name]));
            folders.extend(folder_of(self.scope, resource, given));
        }
        Ok(folders)
    }

    fn fault(&self, message: &str) -> Fault {
        self.resource.fault(format!("{}: {message}", self.id))
    }
}

/// The folder with a resource's files. `given`: the property that names them. CDK names an upload there, and the folder beside it.
fn folder_of(scope: &Scope<'_>, resource: &Node, given: Option<&Node>) -> Option<String> {
    let path = resource.at(&["Metadata", "aws:asset:path"]).or(given)?;
    scope.text(path).ok().filter(|path| !path.contains("://"))
}
