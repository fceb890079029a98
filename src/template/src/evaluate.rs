//! Parameters, conditions and intrinsic functions. Source: AWS CloudFormation Template Reference, "Intrinsic function
//! reference".

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use serde_json::Value;

use crate::{
    Fault, Inputs,
    document::{Kind, Node, boolean},
};

pub(crate) const TABLES: [&str; 3] =
    ["AWS::DynamoDB::Table", "AWS::DynamoDB::GlobalTable", "AWS::Serverless::SimpleTable"];
pub(crate) const FUNCTIONS: [&str; 2] = ["AWS::Serverless::Function", "AWS::Lambda::Function"];
const QUALIFIERS: [&str; 2] = ["AWS::Lambda::Alias", "AWS::Lambda::Version"];
/// A function has one address, so each version that a template publishes is this one.
pub(crate) const LATEST: &str = "$LATEST";
const REGION: &str = "us-east-1";
const ACCOUNT: &str = "000000000000";
/// References deeper than this are taken for a circle.
const DEPTH_MAX: usize = 150;
/// The most that all evaluations produce together, in about its bytes: references can multiply it.
const WORK_MAX: usize = 64 << 20;
/// About the memory that a small map takes.
const MAP_BYTES: usize = 640;

/// What references refer to.
pub(crate) struct Scope<'a> {
    pub root: &'a Node,
    inputs: &'a Inputs,
    depth: Cell<usize>,
    work: Cell<usize>,
    /// The members of the sections that are looked up by name, which may be many.
    named: BTreeMap<(&'a str, &'a str), &'a Node>,
    /// The names of the given values that were used.
    used: RefCell<BTreeSet<String>>,
}

fn arguments<'a, const N: usize>(name: &str, node: &'a Node) -> Result<&'a [Node; N], Fault> {
    node.elements().try_into().map_err(|_| node.fault(format!("{name} takes a list of {N}")))
}

/// The ARN of an alias or a version, from the name or the ARN of its function. CDK takes it apart.
fn qualified_arn(function: &str, alias: Option<String>) -> String {
    let name = function.split_once(":function:").map_or(function, |(_, name)| name);
    format!("arn:aws:lambda:{REGION}:{ACCOUNT}:function:{name}:{}", alias.as_deref().unwrap_or(LATEST))
}

impl<'a> Scope<'a> {
    pub(crate) fn new(root: &'a Node, inputs: &'a Inputs) -> Self {
        let members = |(section, node): &'a (String, Node)| {
            node.members().iter().map(move |(name, value)| ((&**section, &**name), value))
        };
        let named = root.members().iter().flat_map(members).collect();
        Self { root, inputs, depth: Cell::new(0), work: Cell::new(0), named, used: RefCell::default() }
    }

    fn find(&self, section: &str, name: &str) -> Option<&'a Node> {
        self.named.get(&(section, name)).copied()
    }

    /// The given values that are no parameters of the template, and that nothing has asked for.
    pub(crate) fn unused(&self) -> Vec<&'a String> {
        let is_unused = |name: &&String| {
            self.find("Parameters", name).is_none()
                && !name.starts_with("AWS::")
                && !self.used.borrow().contains(*name)
        };
        self.inputs.parameters.keys().filter(is_unused).collect()
    }

    /// The node that counts of those in `Fn::If`, so that its members can be evaluated one by one. Any other is itself.
    pub(crate) fn branch<'n>(&self, mut node: &'n Node) -> Result<&'n Node, Fault> {
        while let Some(list) = node.get("Fn::If") {
            let [condition, then, otherwise] = arguments("Fn::If", list)?;
            node = if self.condition(condition)? { then } else { otherwise };
        }
        Ok(node)
    }

    /// The value of a map, with only some of its members.
    pub(crate) fn part(&self, node: &Node, names: &[&str]) -> Result<Value, Fault> {
        let node = self.branch(node)?;
        if node.members().iter().all(|(name, _)| name == "Ref" || name.starts_with("Fn::")) {
            return self.value(node);
        }
        let members = node.members().iter().filter(|(name, _)| names.contains(&&**name));
        let values = members.map(|(name, value)| Ok((name.clone(), self.value(value)?)));
        values.filter(|it| !matches!(it, Ok((_, Value::Null)))).collect()
    }

    /// Counts memory that is about to be taken.
    pub(crate) fn spend(&self, at: &Node, bytes: usize) -> Result<(), Fault> {
        self.work.set(self.work.get().saturating_add(bytes));
        if self.work.get() > WORK_MAX { Err(at.fault("the template evaluates to too much")) } else { Ok(()) }
    }

    /// The value of a node. `AWS::NoValue` is null, and is left out of lists and maps.
    pub(crate) fn value(&self, node: &Node) -> Result<Value, Fault> {
        if self.depth.get() > DEPTH_MAX {
            return Err(node.fault("this refers to itself"));
        }
        self.depth.set(self.depth.get() + 1);
        let value = self.evaluate(node);
        self.depth.set(self.depth.get() - 1);
        self.spend(node, 64 + value.as_ref().map_or(0, |value| value.as_str().map_or(0, str::len)))?;
        value
    }

    fn evaluate(&self, node: &Node) -> Result<Value, Fault> {
        match &node.kind {
            Kind::Null => Ok(Value::Null),
            Kind::Text(text) => self.resolve(text, node).map(Value::from),
            Kind::Literal(text) => Ok(text.as_str().into()),
            Kind::List(elements) => {
                elements.iter().map(|it| self.value(it)).filter(|it| !matches!(it, Ok(Value::Null))).collect()
            }
            Kind::Map(members) => match &members[..] {
                [(name, argument)]
                    if name == "Ref"
                        || name.starts_with("Fn::")
                        || name == "Condition" && argument.text().is_some() =>
                {
                    self.function(name, argument)
                }
                _ => {
                    self.spend(
                        node,
                        members.iter().map(|(name, _)| name.len() + MAP_BYTES / members.len()).sum(),
                    )?;
                    let values = members.iter().map(|(name, value)| Ok((name.clone(), self.value(value)?)));
                    values.filter(|it| !matches!(it, Ok((_, Value::Null)))).collect()
                }
            },
        }
    }

    /// Replaces dynamic references. The user gives the value of `{{resolve:ssm:/key}}` by the name `ssm:/key`.
    fn resolve(&self, text: &str, at: &Node) -> Result<String, Fault> {
        let mut rest = text;
        let mut result = String::new();
        while let Some((before, (name, after))) =
            rest.split_once("{{resolve:").and_then(|(before, after)| Some((before, after.split_once("}}")?)))
        {
            result.extend([before, &self.given(name, at)?]);
            rest = after;
        }
        Ok(result + rest)
    }

    /// The value of a node in which Booleans and numbers keep their types.
    fn json(&self, node: &Node) -> Result<Value, Fault> {
        self.spend(node, 64)?;
        let node = self.branch(node)?;
        match &node.kind {
            Kind::Literal(text) => Ok(text.parse().unwrap_or_else(|_| text.as_str().into())),
            Kind::List(elements) => {
                let is_left_out = |it: &Node, value: &Result<Value, _>| {
                    matches!(value, Ok(Value::Null)) && !matches!(it.kind, Kind::Null)
                };
                elements
                    .iter()
                    .map(|it| (it, self.json(it)))
                    .filter(|(it, value)| !is_left_out(it, value))
                    .map(|(_, value)| value)
                    .collect()
            }
            Kind::Map(members) if !matches!(&members[..], [(name, _)] if name == "Ref" || name.starts_with("Fn::")) =>
            {
                self.spend(node, members.iter().map(|(name, _)| name.len()).sum::<usize>() + MAP_BYTES)?;
                let values = members.iter().map(|(name, value)| Ok((name.clone(), self.json(value)?)));
                values.filter(|it| !matches!(it, Ok((_, Value::Null)))).collect()
            }
            _ => self.value(node),
        }
    }

    pub(crate) fn text(&self, node: &Node) -> Result<String, Fault> {
        if let Value::String(text) = self.value(node)? {
            Ok(text)
        } else {
            Err(node.fault("this must be a text"))
        }
    }

    pub(crate) fn list(&self, node: &Node) -> Result<Vec<Value>, Fault> {
        if let Value::Array(list) = self.value(node)? {
            Ok(list)
        } else {
            Err(node.fault("this must be a list"))
        }
    }

    fn holds(&self, node: &Node) -> Result<bool, Fault> {
        self.text(node)?.to_ascii_lowercase().parse().map_err(|_| node.fault("this must be a condition"))
    }

    fn condition(&self, name: &Node) -> Result<bool, Fault> {
        let text = self.text(name)?;
        self.holds(
            self.find("Conditions", &text)
                .ok_or_else(|| name.fault(format!("there is no condition {text}")))?,
        )
    }

    /// Whether the condition of a resource holds.
    pub(crate) fn exists(&self, resource: &Node) -> Result<bool, Fault> {
        resource.get("Condition").map_or(Ok(true), |name| self.condition(name))
    }

    fn function(&self, name: &str, node: &Node) -> Result<Value, Fault> {
        let all = || node.elements().iter().map(|it| self.holds(it)).collect::<Result<Vec<_>, _>>();
        Ok(match name {
            "Ref" => self.reference(&self.text(node)?, node)?,
            "Fn::GetAtt" => match node.text() {
                Some(text) => self.attribute(text, node)?,
                None => self.attribute(
                    &node.elements().iter().map(|it| self.text(it)).collect::<Result<Vec<_>, _>>()?.join("."),
                    node,
                )?,
            },
            "Fn::Sub" => self.substitute(node)?.into(),
            "Fn::Join" => {
                let [glue, list] = arguments(name, node)?;
                let (glue, parts) = (self.text(glue)?, self.list(list)?);
                self.spend(node, glue.len().saturating_mul(parts.len()))?;
                let parts: Option<Vec<&str>> = parts.iter().map(Value::as_str).collect();
                parts.ok_or_else(|| list.fault("only texts can be joined"))?.join(&glue).into()
            }
            "Fn::Split" => {
                let [glue, text] = arguments(name, node)?;
                let text = self.text(text)?;
                self.spend(node, text.len().saturating_mul(64))?;
                text.split(&self.text(glue)?).collect()
            }
            "Fn::Select" => {
                let [index, list] = arguments(name, node)?;
                let (at, list) = (self.text(index)?.parse::<usize>().ok(), self.list(list)?);
                at.and_then(|at| list.get(at).cloned())
                    .ok_or_else(|| index.fault("the list has no such element"))?
            }
            "Fn::FindInMap" => self.look_up(node)?,
            "Fn::If" => {
                let [condition, then, otherwise] = arguments(name, node)?;
                self.value(if self.condition(condition)? { then } else { otherwise })?
            }
            "Fn::Equals" => {
                let [one, other] = arguments(name, node)?;
                (self.value(one)? == self.value(other)?).to_string().into()
            }
            "Fn::And" => (!all()?.contains(&false)).to_string().into(),
            "Fn::Or" => all()?.contains(&true).to_string().into(),
            "Fn::Not" => (!self.holds(&arguments::<1>(name, node)?[0])?).to_string().into(),
            "Condition" => self.condition(node)?.to_string().into(),
            "Fn::Base64" => STANDARD.encode(self.text(node)?).into(),
            "Fn::Length" => self.list(node)?.len().to_string().into(),
            "Fn::ToJsonString" => self.json(node)?.to_string().into(),
            "Fn::ImportValue" => self.given(&self.text(node)?, node)?.into(),
            _ => return Err(node.fault(format!("{name} is not supported"))),
        })
    }

    fn look_up(&self, node: &Node) -> Result<Value, Fault> {
        let [map, first, second, more @ ..] = node.elements() else {
            return Err(node.fault("Fn::FindInMap takes a list of 3"));
        };
        let (map, first, second) = (self.text(map)?, self.text(first)?, self.text(second)?);
        let member = |node: &'a Node, key: &str| {
            let as_boolean =
                || node.members().iter().find(|(name, _)| boolean(name) == Some(key)).map(|(_, value)| value);
            node.get(key).or_else(as_boolean)
        };
        let found = self.find("Mappings", &map).and_then(|map| member(member(map, &first)?, &second));
        let found = found.or_else(|| more.first()?.get("DefaultValue"));
        self.value(found.ok_or_else(|| node.fault(format!("the mapping {map} has no {first}.{second}")))?)
    }

    fn substitute(&self, node: &Node) -> Result<String, Fault> {
        let (text, variables) =
            if let [text, variables] = node.elements() { (text, Some(variables)) } else { (node, None) };
        // A dynamic reference may have variables in its name.
        let text = text
            .text()
            .map_or_else(|| self.text(text), |text| self.spend(node, text.len()).map(|()| text.to_owned()))?;
        let (mut rest, mut result) = (text.as_str(), String::new());
        while let Some((before, after)) = rest.split_once("${") {
            let (name, after) = after.split_once('}').ok_or_else(|| node.fault("a ${ has no }"))?;
            let value = match (name.strip_prefix('!'), variables.and_then(|it| it.get(name))) {
                (Some(literal), _) => format!("${{{literal}}}").into(),
                (None, Some(variable)) => self.value(variable)?,
                (None, None) if name.contains('.') => self.attribute(name, node)?,
                (None, None) => self.reference(name, node)?,
            };
            let value = value.as_str().ok_or_else(|| node.fault(format!("{name} is not a text")))?;
            self.spend(node, value.len())?;
            result.extend([before, value]);
            rest = after;
        }
        self.resolve(&(result + rest), node)
    }

    fn given(&self, name: &str, at: &Node) -> Result<String, Fault> {
        let missing = || at.fault(format!("{name} has no value: give --parameter {name}=VALUE"));
        let value = self.inputs.parameters.get(name).ok_or_else(missing)?;
        self.spend(at, value.len())?;
        self.used.borrow_mut().insert(name.to_owned());
        Ok(value.clone())
    }

    fn parameter(&self, name: &str, parameter: &Node) -> Result<Value, Fault> {
        let kind = parameter.get("Type").and_then(Node::text).unwrap_or_default();
        // The default of such a parameter is where AWS keeps its value.
        let default = parameter
            .get("Default")
            .and_then(Node::text)
            .filter(|_| !kind.starts_with("AWS::SSM::Parameter::Value"));
        let value = self.given(name, parameter).or_else(|fault| default.map(str::to_owned).ok_or(fault))?;
        let is_list = kind.contains("List");
        let mut values: Vec<&str> =
            if is_list { value.split(',').map(str::trim).collect() } else { vec![&value] };
        self.spend(parameter, value.len() + 64 * values.len())?;
        if let Some(list) = parameter.get("AllowedValues") {
            self.spend(list, list.elements().len())?;
            let allowed: BTreeSet<&str> = list.elements().iter().filter_map(Node::text).collect();
            for value in values.iter_mut().filter(|value| !allowed.contains(**value)) {
                // In the template, `yes` has become `true`.
                let as_boolean = boolean(value).filter(|boolean| allowed.contains(boolean));
                *value = as_boolean.ok_or_else(|| list.fault(format!("{name} cannot be {value}")))?;
            }
        }
        Ok(if is_list { values.into() } else { values[0].into() })
    }

    fn reference(&self, name: &str, at: &Node) -> Result<Value, Fault> {
        let stack = self.inputs.stack.as_deref().unwrap_or("local");
        if let Some(parameter) = self.find("Parameters", name) {
            return self.parameter(name, parameter);
        }
        let usual = match name {
            "AWS::NoValue" => return Ok(Value::Null),
            "AWS::Region" => REGION.to_owned(),
            "AWS::AccountId" => ACCOUNT.to_owned(),
            "AWS::Partition" => "aws".to_owned(),
            "AWS::URLSuffix" => "amazonaws.com".to_owned(),
            "AWS::StackName" => stack.to_owned(),
            "AWS::StackId" => format!(
                "arn:aws:cloudformation:{REGION}:{ACCOUNT}:stack/{stack}/00000000-0000-0000-0000-000000000000"
            ),
            _ => {
                // SAM calls the alias and the version of a function `ID.Alias` and `ID.Version`.
                let (id, part) = name.split_once('.').unwrap_or((name, ""));
                let (name, kind) = self.named(id, at)?;
                if part.is_empty() && !QUALIFIERS.contains(&kind) {
                    return Ok(name.into());
                }
                let alias = if part == "Version" { None } else { self.alias_of(id) };
                return Ok(qualified_arn(&name, alias).into());
            }
        };
        Ok(self.given(name, at).unwrap_or(usual).into())
    }

    /// Whether the user does without a pipe, by its id, or without a property, as `ID.Property`.
    pub(crate) fn skips(&self, name: &str) -> bool {
        self.inputs.skipped.contains(name)
    }

    /// Whether a property stands for no value, as `AWS::NoValue` does.
    pub(crate) fn is_absent(&self, property: &Node) -> bool {
        self.value(property).is_ok_and(|value| value.is_null())
    }

    /// The name of an alias, or of the one that SAM publishes for a function. A version has none, nor has an alias
    /// whose name cannot be evaluated: all run the same code.
    fn alias_of(&self, id: &str) -> Option<String> {
        let resource = self.find("Resources", id)?;
        match resource.at(&["Properties", "Name"]) {
            Some(name) => self.text(name).ok(),
            None => crate::functions::published_alias(self, id, resource).ok()?,
        }
    }

    /// The name and the type of a resource.
    fn named(&self, id: &str, at: &Node) -> Result<(String, &'a str), Fault> {
        let resource = self
            .find("Resources", id)
            .ok_or_else(|| at.fault(format!("there is no parameter or resource {id}")))?;
        if !self.exists(resource)? {
            return Err(at.fault(format!("{id} does not exist, because of its condition")));
        }
        Ok((self.name_of(id, resource)?, resource.get("Type").and_then(Node::text).unwrap_or_default()))
    }

    /// A resource without a name has its id, as in `sam local`. An alias or a version stands for its function.
    pub(crate) fn name_of(&self, id: &str, resource: &Node) -> Result<String, Fault> {
        let given =
            ["TableName", "FunctionName"].iter().find_map(|member| resource.at(&["Properties", member]));
        if let Some(Value::String(name)) = given.map(|name| self.value(name)).transpose()? {
            return Ok(name);
        }
        let is_table = resource.get("Type").and_then(Node::text).is_some_and(|kind| TABLES.contains(&kind));
        Ok(match &self.inputs.stack {
            Some(stack) if is_table => format!("{stack}-{id}"),
            None if is_table && id.len() < 3 => format!("{id}-table"),
            _ => id.to_owned(),
        })
    }

    fn attribute(&self, path: &str, at: &Node) -> Result<Value, Fault> {
        let (id, attribute) =
            path.split_once('.').ok_or_else(|| at.fault("Fn::GetAtt takes a resource and an attribute"))?;
        let (name, kind) = self.named(id, at)?;
        // What another stack or a program returns cannot be made up.
        let is_foreign = attribute.starts_with("Outputs.")
            || kind.starts_with("Custom::")
            || kind == "AWS::CloudFormation::CustomResource";
        if is_foreign || self.inputs.parameters.contains_key(path) {
            return self.given(path, at).map(Value::from);
        }
        let service = kind.split("::").nth(1).unwrap_or_default().to_ascii_lowercase();
        let arn = |service: &str, rest: String| format!("arn:aws:{service}:{REGION}:{ACCOUNT}:{rest}").into();
        Ok(match attribute {
            "Arn" if TABLES.contains(&kind) => arn("dynamodb", format!("table/{name}")),
            "StreamArn" if TABLES.contains(&kind) => arn("dynamodb", format!("table/{name}/stream/latest")),
            "Arn" if FUNCTIONS.contains(&kind) => arn("lambda", format!("function:{name}")),
            "AliasArn" | "FunctionArn" if QUALIFIERS.contains(&kind) => {
                qualified_arn(&name, self.alias_of(id)).into()
            }
            "Version" if QUALIFIERS.contains(&kind) => LATEST.into(),
            _ if attribute.ends_with("Arn") && !TABLES.contains(&kind) => arn(&service, name),
            _ => self.given(path, at)?.into(),
        })
    }
}
