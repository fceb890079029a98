//! Reads JSON as a document.

use std::fmt;

use serde::{
    Deserialize, Deserializer,
    de::{MapAccess, Visitor},
};
use serde_json::value::RawValue;

use crate::{
    Fault,
    document::{DEPTH_MAX, Kind, Members, Node},
};

/// The members of an object in their order, with those that occur twice.
struct Object<'a>(Vec<(String, &'a RawValue)>);

impl<'a> Deserialize<'a> for Object<'a> {
    fn deserialize<D: Deserializer<'a>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Object(Vec::new()))
    }
}

impl<'a> Visitor<'a> for Object<'a> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}

/// A raw value is a part of the text, and so tells its line.
struct Reader<'a> {
    text: &'a str,
    line_ends: Vec<usize>,
    warnings: Vec<Fault>,
}

pub(crate) fn parse(text: &str) -> Result<(Node, Vec<Fault>), Fault> {
    let root = serde_json::from_str(text)
        .map_err(|error| Fault { line: error.line(), message: format!("this is not JSON: {error}") })?;
    let mut reader = Reader {
        text,
        line_ends: text.match_indices('\n').map(|(at, _)| at).collect(),
        warnings: Vec::new(),
    };
    Ok((reader.node(root, 0)?, reader.warnings))
}

impl<'a> Reader<'a> {
    fn node(&mut self, value: &'a RawValue, depth: usize) -> Result<Node, Fault> {
        let json = value.get();
        let offset = json.as_ptr().addr() - self.text.as_ptr().addr();
        let line = 1 + self.line_ends.partition_point(|end| *end < offset);
        let wrong = |error: serde_json::Error| Fault { line, message: error.to_string() };
        let kind = match json.as_bytes().first() {
            _ if depth > DEPTH_MAX => {
                return Err(Fault { line, message: "this is nested too deeply".to_owned() });
            }
            Some(b'{') => {
                let mut members = Members::default();
                for (name, value) in serde_json::from_str::<Object<'a>>(json).map_err(wrong)?.0 {
                    let node = self.node(value, depth + 1)?;
                    members.insert(name, node, &mut self.warnings);
                }
                members.into_kind()
            }
            Some(b'[') => {
                let elements: Vec<&RawValue> = serde_json::from_str(json).map_err(wrong)?;
                Kind::List(
                    elements
                        .into_iter()
                        .map(|element| self.node(element, depth + 1))
                        .collect::<Result<_, _>>()?,
                )
            }
            Some(b'"') => Kind::Text(serde_json::from_str(json).map_err(wrong)?),
            Some(b'n') => Kind::Null,
            _ => Kind::Literal(json.to_owned()),
        };
        Ok(Node { line, kind })
    }
}
