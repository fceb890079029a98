//! YAML or JSON as a tree that knows its lines. As in CloudFormation, all scalars are text, and `!Ref x` is `{Ref: x}`.

use std::collections::BTreeMap;

use crate::{Fault, json, yaml};

pub(crate) const DEPTH_MAX: usize = 100;

#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub line: usize,
    pub kind: Kind,
}

#[derive(Clone, Debug)]
pub(crate) enum Kind {
    Null,
    Text(String),
    /// A Boolean or a number. It counts as text, except in `Fn::ToJsonString`.
    Literal(String),
    List(Vec<Node>),
    Map(Vec<(String, Node)>),
}

impl Node {
    pub(crate) fn fault(&self, message: impl Into<String>) -> Fault {
        Fault { line: self.line, message: message.into() }
    }

    pub(crate) fn members(&self) -> &[(String, Node)] {
        if let Kind::Map(members) = &self.kind { members } else { &[] }
    }

    pub(crate) fn elements(&self) -> &[Node] {
        if let Kind::List(elements) = &self.kind { elements } else { &[] }
    }

    pub(crate) fn text(&self) -> Option<&str> {
        if let Kind::Text(text) | Kind::Literal(text) = &self.kind { Some(text) } else { None }
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Node> {
        self.members().iter().find(|(key, _)| key == name).map(|(_, value)| value)
    }

    pub(crate) fn at(&self, path: &[&str]) -> Option<&Node> {
        path.iter().try_fold(self, |node, name| node.get(name))
    }

    /// About its bytes, and how deep it is.
    pub(crate) fn measure(&self) -> (usize, usize) {
        let named = self.members().iter().map(|(name, value)| (name.len(), value));
        let children = named.chain(self.elements().iter().map(|value| (0, value)));
        children.fold((64 + self.text().map_or(0, str::len), 1), |(bytes, depth), (name, child)| {
            let (more, below) = child.measure();
            (bytes + name + more, depth.max(below + 1))
        })
    }
}

/// The members of a map that is being read.
#[derive(Default)]
pub(crate) struct Members {
    members: Vec<(String, Node)>,
    positions: BTreeMap<String, usize>,
}

impl Members {
    /// Of two members with one name the last counts, as in CloudFormation.
    pub(crate) fn insert(&mut self, name: String, value: Node, warnings: &mut Vec<Fault>) {
        match self.positions.get(&name) {
            Some(at) => {
                warnings.push(value.fault(format!("{name} occurs twice: the last one counts")));
                self.members[*at].1 = value;
            }
            None => {
                self.positions.insert(name.clone(), self.members.len());
                self.members.push((name, value));
            }
        }
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.positions.contains_key(name)
    }

    pub(crate) fn into_kind(self) -> Kind {
        Kind::Map(self.members)
    }
}

/// The text of a Boolean of YAML 1.1, which CloudFormation reads. As there, `y` and `n` are none.
pub(crate) fn boolean(text: &str) -> Option<&'static str> {
    match text {
        "true" | "True" | "TRUE" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" => Some("true"),
        "false" | "False" | "FALSE" | "no" | "No" | "NO" | "off" | "Off" | "OFF" => Some("false"),
        _ => None,
    }
}

/// Also returns warnings.
pub(crate) fn parse(text: &str) -> Result<(Node, Vec<Fault>), Fault> {
    let text = text.trim_start_matches('\u{feff}');
    if !text.trim_start().starts_with('{') {
        return yaml::parse(text);
    }
    // With comments, or without quotation marks, it is still YAML.
    json::parse(text).or_else(|fault| yaml::parse(text).map_err(|_| fault))
}
