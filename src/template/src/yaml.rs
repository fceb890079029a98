//! Reads YAML as CloudFormation does: with the Booleans of version 1.1, and with brackets and quoted texts that go on at any indentation.

use std::collections::BTreeMap;

use yaml_rust2::{
    parser::{Event, Parser, Tag},
    scanner::TScalarStyle,
};

use crate::{
    Fault,
    document::{DEPTH_MAX, Kind, Members, Node, boolean},
};

/// The most that anchors and aliases may copy, in about the bytes that it takes.
const COPIED_BYTES_MAX: usize = 32 << 20;
/// The most spaces that are added to a line.
const INDENT_MAX: usize = 40;
/// A value that begins with one of these can go on in later lines until it is closed.
const OPENING: [char; 4] = ['[', '{', '\'', '"'];

struct Reader<'a> {
    parser: Parser<std::str::Chars<'a>>,
    anchors: BTreeMap<usize, Node>,
    copied_bytes: usize,
    warnings: Vec<Fault>,
}

pub(crate) fn parse(text: &str) -> Result<(Node, Vec<Fault>), Fault> {
    // Of two faults, the later one is not due to the indentation.
    parse_strictly(text).or_else(|first| {
        parse_strictly(&indent_continuations(text))
            .map_err(|second| if second.line > first.line { second } else { first })
    })
}

fn parse_strictly(text: &str) -> Result<(Node, Vec<Fault>), Fault> {
    let mut reader = Reader {
        parser: Parser::new_from_str(text),
        anchors: BTreeMap::new(),
        copied_bytes: 0,
        warnings: Vec::new(),
    };
    let root =
        reader.next(0, false)?.ok_or_else(|| Fault { line: 1, message: "the file is empty".to_owned() })?;
    Ok((root, reader.warnings))
}

/// Indents the lines within brackets or quotation marks further than the key before these, as YAML 1.2 demands.
fn indent_continuations(text: &str) -> String {
    let mut result = String::with_capacity(text.len());
    // The column of the last value outside of brackets, and whether that value is a text of several lines.
    let mut column = 0;
    let mut is_in_block = false;
    let mut open = Open::default();
    for line in text.split_inclusive('\n') {
        let content = line.trim();
        let indent = line.len() - line.trim_start().len();
        if open != Open::default() {
            result.extend(std::iter::repeat_n(' ', (column + 1).min(INDENT_MAX)));
            open = open.after(content);
        } else if !(content.is_empty() || content.starts_with('#') || (is_in_block && indent > column)) {
            let entry = content.trim_start_matches(['-', ' ']);
            let value = if entry.starts_with(OPENING) {
                entry
            } else {
                entry.split_once(": ").map_or(entry, |(_, value)| value.trim())
            };
            let value = if value.starts_with(['!', '&']) {
                value.split_once(' ').map_or("", |(_, rest)| rest.trim())
            } else {
                value
            };
            column = if entry.contains(": ") { indent + content.len() - entry.len() } else { indent };
            let is_plain = entry.contains(": ") && value.starts_with(char::is_alphanumeric);
            is_in_block = is_plain || value.starts_with(['|', '>']);
            if value.starts_with(OPENING) {
                open = open.after(value);
            }
        }
        result.push_str(line);
    }
    result
}

/// What is open at the end of a line.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Open {
    brackets: usize,
    quote: Option<char>,
}

impl Open {
    fn after(mut self, line: &str) -> Self {
        let mut last = ' ';
        let mut characters = line.chars();
        while let Some(character) = characters.next() {
            match (self.quote, character) {
                (Some('"'), '\\') => _ = characters.next(),
                (Some(quote), _) if quote == character => self.quote = None,
                (Some(_), _) => {}
                (None, '\'' | '"') if !last.is_alphanumeric() => self.quote = Some(character),
                (None, '#') if last == ' ' => break,
                (None, '[' | '{') => self.brackets += 1,
                (None, ']' | '}') => self.brackets = self.brackets.saturating_sub(1),
                (None, _) => {}
            }
            last = character;
        }
        self
    }
}

/// A scalar without quotation marks or a tag.
fn plain(text: String) -> Kind {
    match boolean(&text) {
        Some(boolean) => Kind::Literal(boolean.to_owned()),
        None if ["", "~", "null", "Null", "NULL"].contains(&&*text) => Kind::Null,
        None if text.parse::<serde_json::Number>().is_ok() => Kind::Literal(text),
        None => Kind::Text(text),
    }
}

impl Reader<'_> {
    /// The next value; `None` at the end of a list, a map or the file. A key stays as it is written.
    fn next(&mut self, depth: usize, is_key: bool) -> Result<Option<Node>, Fault> {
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
            Event::Nothing | Event::StreamStart | Event::DocumentStart => return self.next(depth, is_key),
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
            Event::Scalar(text, TScalarStyle::Plain, anchor, None) if !is_key => (plain(text), anchor, None),
            Event::Scalar(text, _, anchor, tag) => (Kind::Text(text), anchor, tag),
            Event::SequenceStart(anchor, tag) => {
                let elements = std::iter::from_fn(|| self.next(depth + 1, false).transpose());
                (Kind::List(elements.collect::<Result<_, _>>()?), anchor, tag)
            }
            Event::MappingStart(anchor, tag) => (self.members(depth + 1)?, anchor, tag),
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

    fn members(&mut self, depth: usize) -> Result<Kind, Fault> {
        let mut members = Members::default();
        let mut merged = Vec::new();
        while let Some(key) = self.next(depth, true)? {
            let name = key.text().ok_or_else(|| key.fault("a key must be a text"))?.to_owned();
            // A value counts as in the line of its key.
            let kind = self.next(depth, false)?.map_or(Kind::Null, |value| value.kind);
            let value = Node { line: key.line, kind };
            if name == "<<" {
                merged.extend(
                    value.members().iter().chain(value.elements().iter().flat_map(Node::members)).cloned(),
                );
            } else {
                members.insert(name, value, &mut self.warnings);
            }
        }
        for (name, value) in merged {
            if !members.has(&name) {
                members.insert(name, value, &mut self.warnings);
            }
        }
        Ok(members.into_kind())
    }
}
