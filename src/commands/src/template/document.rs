//! YAML or JSON as a tree that knows its lines. As in CloudFormation, all scalars are text, and `!Ref x` is `{Ref: x}`.

use std::collections::BTreeMap;

use yaml_rust2::{
    parser::{Event, Parser, Tag},
    scanner::TScalarStyle,
};

use super::Fault;

const DEPTH_MAX: usize = 100;
/// The most that anchors and aliases may copy, in about the bytes that it takes.
const COPIED_BYTES_MAX: usize = 32 << 20;

#[derive(Clone, Debug)]
pub(super) struct Node {
    pub line: usize,
    pub kind: Kind,
}

#[derive(Clone, Debug)]
pub(super) enum Kind {
    Null,
    Text(String),
    List(Vec<Node>),
    Map(Vec<(String, Node)>),
}

impl Node {
    pub(super) fn fault(&self, message: impl Into<String>) -> Fault {
        Fault { line: self.line, message: message.into() }
    }

    pub(super) fn members(&self) -> &[(String, Node)] {
        if let Kind::Map(members) = &self.kind { members } else { &[] }
    }

    pub(super) fn elements(&self) -> &[Node] {
        if let Kind::List(elements) = &self.kind { elements } else { &[] }
    }

    pub(super) fn text(&self) -> Option<&str> {
        if let Kind::Text(text) = &self.kind { Some(text) } else { None }
    }

    pub(super) fn get(&self, name: &str) -> Option<&Node> {
        self.members().iter().find(|(key, _)| key == name).map(|(_, value)| value)
    }

    pub(super) fn at(&self, path: &[&str]) -> Option<&Node> {
        path.iter().try_fold(self, |node, name| node.get(name))
    }

    /// About its bytes, and how deep it is.
    fn measure(&self) -> (usize, usize) {
        let named = self.members().iter().map(|(name, value)| (name.len(), value));
        let children = named.chain(self.elements().iter().map(|value| (0, value)));
        children.fold((64 + self.text().map_or(0, str::len), 1), |(bytes, depth), (name, child)| {
            let (more, below) = child.measure();
            (bytes + name + more, depth.max(below + 1))
        })
    }
}

struct Reader<'a> {
    parser: Parser<std::str::Chars<'a>>,
    anchors: BTreeMap<usize, Node>,
    copied_bytes: usize,
}

pub(super) fn parse(text: &str) -> Result<Node, Fault> {
    let parser = Parser::new_from_str(text.trim_start_matches('\u{feff}'));
    let mut reader = Reader { parser, anchors: BTreeMap::new(), copied_bytes: 0 };
    reader.next(0)?.ok_or_else(|| Fault { line: 1, message: "the file is empty".to_owned() })
}

impl Reader<'_> {
    /// The next value; `None` at the end of a list, a map or the file.
    fn next(&mut self, depth: usize) -> Result<Option<Node>, Fault> {
        let wrong = |error: yaml_rust2::ScanError| Fault {
            line: error.marker().line(),
            message: error.info().to_owned(),
        };
        let (event, marker) = self.parser.next_token().map_err(wrong)?;
        let fault = |message: &str| Fault { line: marker.line(), message: message.to_owned() };
        if depth > DEPTH_MAX {
            return Err(fault("this is nested too deeply"));
        }
        let (kind, anchor, tag) = match event {
            Event::Nothing | Event::StreamStart | Event::DocumentStart => return self.next(depth),
            Event::SequenceEnd | Event::MappingEnd | Event::DocumentEnd | Event::StreamEnd => {
                return Ok(None);
            }
            Event::Alias(anchor) => {
                let node = self
                    .anchors
                    .get(&anchor)
                    .cloned()
                    .ok_or_else(|| fault("an alias is within its anchor"))?;
                return self.count_copy(&node, depth).map(|()| Some(node));
            }
            Event::Scalar(text, TScalarStyle::Plain, anchor, None) if ["", "~", "null"].contains(&&*text) => {
                (Kind::Null, anchor, None)
            }
            Event::Scalar(text, _, anchor, tag) => (Kind::Text(text), anchor, tag),
            Event::SequenceStart(anchor, tag) => {
                let elements = std::iter::from_fn(|| self.next(depth + 1).transpose());
                (Kind::List(elements.collect::<Result<_, _>>()?), anchor, tag)
            }
            Event::MappingStart(anchor, tag) => (Kind::Map(self.members(depth + 1)?), anchor, tag),
        };
        let mut node = Node { line: marker.line(), kind };
        if let Some(Tag { suffix, .. }) = tag.filter(|tag| tag.handle == "!") {
            let name =
                if ["Ref", "Condition"].contains(&&*suffix) { suffix } else { format!("Fn::{suffix}") };
            node = Node { line: node.line, kind: Kind::Map(vec![(name, node)]) };
        }
        if anchor > 0 {
            self.count_copy(&node, depth)?;
            self.anchors.insert(anchor, node.clone());
        }
        Ok(Some(node))
    }

    fn count_copy(&mut self, node: &Node, depth: usize) -> Result<(), Fault> {
        let (bytes, below) = node.measure();
        self.copied_bytes += bytes;
        let fits = self.copied_bytes <= COPIED_BYTES_MAX && depth + below <= DEPTH_MAX;
        fits.then_some(()).ok_or_else(|| node.fault("aliases make the template too large"))
    }

    fn members(&mut self, depth: usize) -> Result<Vec<(String, Node)>, Fault> {
        let (mut members, mut merged, mut names) =
            (Vec::new(), Vec::new(), std::collections::BTreeSet::new());
        while let Some(key) = self.next(depth)? {
            let name = key.text().ok_or_else(|| key.fault("a key must be a text"))?.to_owned();
            // A value counts as in the line of its key.
            let kind = self.next(depth)?.map_or(Kind::Null, |value| value.kind);
            let value = Node { line: key.line, kind };
            if name == "<<" {
                merged.extend(
                    value.members().iter().chain(value.elements().iter().flat_map(Node::members)).cloned(),
                );
            } else if names.insert(name.clone()) {
                members.push((name, value));
            } else {
                return Err(key.fault(format!("{name} occurs twice")));
            }
        }
        members.extend(merged.into_iter().filter(|(name, _)| names.insert(name.clone())));
        Ok(members)
    }
}
