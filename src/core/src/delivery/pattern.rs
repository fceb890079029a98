//! Filters and patterns: parsed, and arranged so that each can be matched in one walk over an event.

use std::sync::Arc;

use serde_json::{Map, Value};

use super::operator::{OPERATORS, Test};
use crate::model::AttributeName;

/// Most patterns of one filter. Source: AWS Lambda Developer Guide, "Filter criteria" (5, and 10 by quota).
pub(crate) const FILTERS_MAX: usize = 10;

/// Longest pattern, in characters. Source: AWS Lambda API Reference, "Filter".
pub(crate) const PATTERN_CHARS_MAX: usize = 4096;

/// Most names on the path to a leaf, `$or` included. Our limit: bounds the stack. No leaf of an event is as deep.
const DEPTH_MAX: usize = 100;

/// The depth from which a name with dots stays one name, so that dots do not make a pattern too deep. No event has
/// names as deep.
const SPLIT_DEPTH_MAX: usize = 80;

/// Most fields of a pattern after its `$or` are multiplied out where necessary. Our limit: bounds memory and time.
const FIELDS_MAX: usize = 4096;

const OR: &str = "$or";
const CHANGED: &str = "changed";
/// The name that an event gives to an array of objects: the type of a list attribute.
const LIST: &str = "L";

/// Which records are delivered: those that one of its patterns matches, or all if it has none.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Filter {
    pub(super) patterns: Vec<Object>,
}

/// An invalid filter. Kind: *invalid*. `Display` is AWS's message, complete and exact.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("Invalid filter pattern definition.")]
pub struct PatternError {
    /// The index of the invalid pattern, from 0; absent if there are too many patterns.
    pub index: Option<usize>,
    /// What is wrong, and where in the pattern; for people.
    pub reason: String,
}

/// What must hold for an object of the event, or for one element of an array of objects.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Object {
    /// All of these must match. Sorted by name, except that `dynamodb` comes last at the top; a name may occur more
    /// than once.
    pub fields: Vec<Field>,
    /// In each of these, at least one attribute must have changed; only at the top.
    pub changed: Vec<Vec<AttributeName>>,
    /// In each of these, at least one object must match.
    pub choices: Vec<Vec<Object>>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Field {
    pub name: Box<str>,
    pub node: Node,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Node {
    Object(Object),
    /// At least one of these must hold. Shared by the copies that multiplying makes.
    Leaf(Arc<[Test]>),
}

impl Filter {
    /// Parses patterns; without any, every record passes. Errors: the first invalid pattern, and why it is invalid.
    pub fn parse(patterns: &[String]) -> Result<Self, PatternError> {
        if patterns.len() > FILTERS_MAX {
            let reason = format!("there are {} patterns, and {FILTERS_MAX} are allowed", patterns.len());
            return Err(PatternError { index: None, reason });
        }
        let parsed = patterns
            .iter()
            .enumerate()
            .map(|(index, text)| parse(text).map_err(|reason| PatternError { index: Some(index), reason }));
        Ok(Self { patterns: parsed.collect::<Result<_, _>>()? })
    }

    /// Whether every record passes.
    pub fn is_empty(&self) -> bool {
        self.patterns.is_empty()
    }

    /// Whether a pattern tests what has changed, which needs records that show both images.
    pub fn needs_both_images(&self) -> bool {
        self.patterns.iter().any(Object::asks_what_changed)
    }

    /// Whether a pattern tests the member of a record that has this name, such as `writer`.
    pub fn tests_member(&self, name: &str) -> bool {
        self.patterns.iter().any(|pattern| pattern.has_field(name))
    }
}

fn parse(text: &str) -> Result<Object, String> {
    let chars = text.chars().count();
    if chars > PATTERN_CHARS_MAX {
        return Err(format!("it has {chars} characters, and {PATTERN_CHARS_MAX} are allowed"));
    }
    let value: Value = serde_json::from_str(text).map_err(|error| format!("it is not JSON: {error}"))?;
    let Value::Object(map) = &value else { return Err("it is not a JSON object".to_owned()) };
    let mut parser = Parser { path: Vec::new(), fields: 0 };
    let mut object = parser.object(map, true)?;
    // Fields that cost nothing to read come first.
    object.fields.sort_by_key(|field| &*field.name == "dynamodb");
    Ok(object)
}

struct Parser {
    path: Vec<String>,
    fields: usize,
}

impl Parser {
    fn wrong<T>(&self, what: impl AsRef<str>) -> Result<T, String> {
        let what = what.as_ref();
        Err(match &self.path[..] {
            [] => what.to_owned(),
            path => format!("at {}: {what}", path.join(".")),
        })
    }

    fn below<T>(
        &mut self,
        name: String,
        parse: impl FnOnce(&mut Self) -> Result<T, String>,
    ) -> Result<T, String> {
        self.path.push(name);
        let parsed = parse(self)?;
        self.path.pop();
        Ok(parsed)
    }

    /// `top`: whether the object describes the event itself.
    fn object(&mut self, map: &Map<String, Value>, top: bool) -> Result<Object, String> {
        if map.is_empty() {
            return self.wrong("an object without fields says nothing");
        }
        if self.path.len() >= DEPTH_MAX {
            return self.wrong(format!("more than {DEPTH_MAX} names lie on the way"));
        }
        let (mut object, mut choices, mut dotted) = (Object::default(), Vec::new(), Vec::new());
        for (name, value) in map {
            if name == OR
                && let Some(branches) = branches(value)
            {
                let branches = branches.into_iter().enumerate();
                let parse =
                    |(at, branch)| self.below(format!("{OR}[{at}]"), |parser| parser.object(branch, top));
                choices.push(branches.map(parse).collect::<Result<_, _>>()?);
                continue;
            }
            if let Some((first, rest)) = name.split_once('.').filter(|_| self.path.len() < SPLIT_DEPTH_MAX) {
                // The nested form. It is merged below, because other names may begin the same.
                let inner = Value::Object(Map::from_iter([(rest.to_owned(), value.clone())]));
                dotted.push(self.object(&Map::from_iter([(first.to_owned(), inner)]), top)?);
                continue;
            }
            self.below(name.clone(), |parser| {
                match value.as_array() {
                    Some(names) if name == CHANGED && top => object.changed.push(parser.changed(names)?),
                    _ => object.fields.push(Field { name: name.as_str().into(), node: parser.node(value)? }),
                }
                Ok(())
            })?;
        }
        // What must be absent from a list must be absent from all its elements by the same branch. So the branch is
        // chosen before the elements are read.
        if let Some(at) = object.fields.iter().position(|field| &*field.name == LIST)
            && let Node::Object(elements) = &object.fields[at].node
        {
            let elements = self.multiplied(&elements.clone())?;
            object.fields.remove(at);
            let list = |element| Field { name: LIST.into(), node: Node::Object(element) };
            let lists = elements.into_iter().map(|it| Object { fields: vec![list(it)], ..Object::default() });
            choices.push(lists.collect());
        }
        object.fields.sort_by(|a, b| a.name.cmp(&b.name));
        let settled = self.settle(object, choices)?;
        dotted.iter().try_fold(settled, |all, nested| self.merge(&all, nested))
    }

    /// Expands an object into objects without choices: it matches where any of them does.
    fn multiplied(&mut self, object: &Object) -> Result<Vec<Object>, String> {
        let mut all = vec![Object { changed: object.changed.clone(), ..Object::default() }];
        let fields = object.fields.iter().map(|field| {
            let nodes = match &field.node {
                Node::Object(inner) => self.multiplied(inner)?.into_iter().map(Node::Object).collect(),
                Node::Leaf(_) => vec![field.node.clone()],
            };
            let alone = |node| Field { name: field.name.clone(), node };
            Ok(nodes
                .into_iter()
                .map(|node| Object { fields: vec![alone(node)], ..Object::default() })
                .collect())
        });
        let mut parts: Vec<Vec<Object>> = fields.collect::<Result<_, String>>()?;
        for choice in &object.choices {
            let branches =
                choice.iter().map(|branch| self.multiplied(branch)).collect::<Result<Vec<_>, _>>()?;
            parts.push(branches.into_iter().flatten().collect());
        }
        for part in parts {
            if all.len() > 1 || part.len() > 1 {
                self.count(product_fields(&all, &part))?;
            }
            all = self.product(&all, &part)?;
        }
        Ok(all)
    }

    fn node(&mut self, value: &Value) -> Result<Node, String> {
        self.count(1)?;
        let alternatives = match value {
            Value::Object(map) => return self.object(map, false).map(Node::Object),
            Value::Array(alternatives) => alternatives,
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
                return self.wrong("a field takes an object of fields or an array of alternatives");
            }
        };
        if alternatives.is_empty() {
            return self.wrong("an array without alternatives allows nothing");
        }
        let tests = alternatives.iter().map(|test| Test::parse(test).or_else(|what| self.wrong(what)));
        tests.collect::<Result<_, _>>().map(Node::Leaf)
    }

    fn changed(&self, names: &[Value]) -> Result<Vec<AttributeName>, String> {
        let name = |name: &Value| AttributeName::parse(name.as_str()?).ok();
        match names.iter().map(name).collect::<Option<Vec<_>>>() {
            Some(names) if !names.is_empty() => Ok(names),
            _ => self.wrong(format!("\"{CHANGED}\" takes names of attributes")),
        }
    }

    fn count(&mut self, fields: usize) -> Result<(), String> {
        self.fields = self.fields.saturating_add(fields);
        if self.fields <= FIELDS_MAX {
            return Ok(());
        }
        let what = format!("the pattern has more than {FIELDS_MAX} fields once its {OR} are multiplied out");
        self.wrong(what)
    }

    /// Combines fields and choices into one object. Parts that concern the same list are multiplied out, so that
    /// everything required of the list is in one place and can be tested on one element.
    fn settle(&mut self, object: Object, choices: Vec<Vec<Object>>) -> Result<Object, String> {
        let mut parts = vec![vec![object]];
        parts.extend(choices);
        while let Some((first, second)) = sharing(&parts) {
            let (right, left) = (parts.remove(second), parts.remove(first));
            self.count(product_fields(&left, &right))?;
            parts.insert(0, self.product(&left, &right)?);
        }
        let mut settled = Object::default();
        for mut part in parts {
            match part.len() {
                1 => {
                    let mut only = part.remove(0);
                    settled.fields.append(&mut only.fields);
                    settled.changed.append(&mut only.changed);
                    settled.choices.append(&mut only.choices);
                }
                _ => settled.choices.push(part),
            }
        }
        settled.fields.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(settled)
    }

    /// Merges each object on the left with each on the right.
    fn product(&mut self, left: &[Object], right: &[Object]) -> Result<Vec<Object>, String> {
        let pairs = left.iter().flat_map(|left| right.iter().map(move |right| (left, right)));
        pairs.map(|(left, right)| self.merge(left, right)).collect()
    }

    /// An object that matches where both match. Their objects of the same name are merged.
    fn merge(&mut self, left: &Object, right: &Object) -> Result<Object, String> {
        let mut merged = Object { choices: Vec::new(), ..left.clone() };
        merged.changed.extend_from_slice(&right.changed);
        for field in &right.fields {
            let same = merged.fields.iter_mut().find(|other| {
                other.name == field.name
                    && matches!((&other.node, &field.node), (Node::Object(_), Node::Object(_)))
            });
            match (same.map(|same| &mut same.node), &field.node) {
                (Some(Node::Object(left)), Node::Object(right)) => *left = self.merge(left, right)?,
                _ => merged.fields.push(field.clone()),
            }
        }
        self.settle(merged, left.choices.iter().chain(&right.choices).cloned().collect())
    }
}

/// How many fields a [product](Parser::product) has.
fn product_fields(left: &[Object], right: &[Object]) -> usize {
    let fields = |part: &[Object]| part.iter().map(Object::fields_below).sum::<usize>();
    fields(left).saturating_mul(right.len()).saturating_add(fields(right).saturating_mul(left.len()))
}

/// The objects of a `$or`; `None` if it is an ordinary name.
fn branches(value: &Value) -> Option<Vec<&Map<String, Value>>> {
    let branches: Vec<_> = value.as_array()?.iter().map(Value::as_object).collect::<Option<_>>()?;
    let operator = |branch: &Map<String, Value>| OPERATORS.iter().any(|name| branch.contains_key(*name));
    (branches.len() >= 2 && !branches.iter().any(|branch| operator(branch))).then_some(branches)
}

/// The first two parts that concern the same list.
fn sharing(parts: &[Vec<Object>]) -> Option<(usize, usize)> {
    let share = |a: &[Object], b: &[Object]| a.iter().any(|a| b.iter().any(|b| a.shares_list(b)));
    let pairs =
        (0..parts.len()).flat_map(|first| (first + 1..parts.len()).map(move |second| (first, second)));
    pairs.into_iter().find(|(first, second)| share(&parts[*first], &parts[*second]))
}

impl Object {
    /// Its fields that are objects.
    fn objects(&self) -> impl Iterator<Item = (&str, &Self)> {
        self.fields.iter().filter_map(|field| match &field.node {
            Node::Object(object) => Some((&*field.name, object)),
            Node::Leaf(_) => None,
        })
    }

    fn shares_list(&self, other: &Self) -> bool {
        let fields = self.objects().any(|(name, object)| {
            let same = other.objects().filter(|(other, _)| *other == name);
            same.into_iter().any(|(_, other)| name == LIST || object.shares_list(other))
        });
        fields
            || self.choices.iter().flatten().any(|branch| branch.shares_list(other))
            || other.choices.iter().flatten().any(|branch| self.shares_list(branch))
    }

    fn fields_below(&self) -> usize {
        let inner: usize = self.objects().map(|(_, object)| object.fields_below()).sum();
        let choices: usize = self.choices.iter().flatten().map(Self::fields_below).sum();
        1 + self.fields.len() + inner + choices
    }

    fn has_field(&self, name: &str) -> bool {
        self.fields.iter().any(|field| *field.name == *name)
            || self.choices.iter().flatten().any(|choice| choice.has_field(name))
    }

    fn asks_what_changed(&self) -> bool {
        !self.changed.is_empty() || self.choices.iter().flatten().any(Self::asks_what_changed)
    }
}

/// Whether `patterns` certainly let every record through that `others` do. No pattern lets all records through.
pub fn covers(patterns: &[String], others: &[String]) -> bool {
    patterns.is_empty() || (!others.is_empty() && others.iter().all(|other| patterns.contains(other)))
}

#[cfg(test)]
#[path = "pattern_test.rs"]
mod tests;
