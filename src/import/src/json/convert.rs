//! Converts parsed values to attribute values.

use std::collections::BTreeMap;

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use chrono::{DateTime, SecondsFormat};
use watertable_core::model::{
    self, AttributeName, AttributeValue, Item, KeyType, Number, limits::ITEM_BYTES_MAX,
};

use super::tape::{Kind, Value};
use crate::{Limits, entry::excerpt};

/// About the memory that a small map takes.
const MAP_BYTES: usize = 1024;

/// How values are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Dialect {
    /// JSON or Ion, with their own types.
    Plain,
    /// Plain, with the types that MongoDB's Extended JSON adds: `{"$oid": "…"}`.
    Extended,
    /// With DynamoDB's types: `{"S": "…"}`. Data Pipeline writes their names in other letter cases.
    Typed,
    /// Typed, as NoSQL Workbench accepts it: values in maps and lists may be plain, and a map may be wrapped twice.
    Model,
}

/// Converts one item, or its values one by one. An item of tiny maps takes 150 times its size in memory, so converting
/// stops at the limits.
pub(crate) struct Converter {
    dialect: Dialect,
    pub(super) limits: Limits,
    /// At most the item's size so far.
    size: usize,
    maps: usize,
    /// Whether a type of MongoDB was converted.
    pub(super) has_extended: bool,
    /// Whether a value of a model was not typed as DynamoDB demands.
    pub(super) has_loose: bool,
    /// Whether an object had a member twice.
    pub(super) has_repeated: bool,
}

impl Converter {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            dialect: Dialect::Plain,
            limits,
            size: 0,
            maps: 0,
            has_extended: false,
            has_loose: false,
            has_repeated: false,
        }
    }

    pub(super) fn with(&mut self, dialect: Dialect) -> &mut Self {
        self.dialect = dialect;
        self
    }

    pub(super) fn item(&mut self, object: Value<'_>) -> Result<Item, String> {
        if object.kind() != Kind::Object {
            return Err("an item is a JSON object".to_owned());
        }
        let attribute = |(name, value): (Value<'_>, Value<'_>)| {
            let name = self.name(name)?;
            self.count(name.as_str().len())?;
            let value =
                self.value(value).map_err(|why| format!("attribute {}: {why}", excerpt(name.as_str())))?;
            Ok((name, value))
        };
        let item: Item = object.members().map(attribute).collect::<Result<_, String>>()?;
        self.has_repeated |= item.len() < object.members().count();
        Ok(item)
    }

    pub(super) fn value(&mut self, value: Value<'_>) -> Result<AttributeValue, String> {
        if self.dialect == Dialect::Typed {
            return self.typed(value);
        }
        if self.dialect == Dialect::Model {
            if has_type(value) {
                return self.typed(value);
            }
            self.has_loose = true;
        }
        if let Some(converted) = (self.dialect == Dialect::Extended).then(|| extended(value)).flatten() {
            self.has_extended = true;
            return converted;
        }
        Ok(match value.kind() {
            Kind::Null => AttributeValue::Null,
            Kind::True | Kind::False => AttributeValue::Bool(value.kind() == Kind::True),
            Kind::Number => AttributeValue::N(number(value)?),
            Kind::String | Kind::Symbol => AttributeValue::S(value.string()?.into_owned()),
            Kind::Blob => AttributeValue::B(binary(value)?),
            Kind::Array => self.list(value)?,
            Kind::Object => self.map(value)?,
            Kind::StringSet | Kind::NumberSet | Kind::BinarySet => self.set(value.kind(), value)?,
        })
    }

    fn typed(&mut self, value: Value<'_>) -> Result<AttributeValue, String> {
        let (name, inner) =
            tag(value).ok_or("a typed value is an object with one member, named after its type")?;
        Ok(match (name, inner.kind()) {
            ("S", Kind::String) => AttributeValue::S(inner.string()?.into_owned()),
            ("N", Kind::String) => AttributeValue::N(number(inner)?),
            ("B", Kind::String) => AttributeValue::B(binary(inner)?),
            ("BOOL", Kind::True | Kind::False) => AttributeValue::Bool(inner.kind() == Kind::True),
            ("NULL" | "NULLVALUE", Kind::True) => AttributeValue::Null,
            ("M", Kind::Object) if self.dialect == Dialect::Model && is_wrapped_map(inner) => {
                self.has_loose = true;
                self.typed(inner)?
            }
            ("M", Kind::Object) => self.map(inner)?,
            ("L", Kind::Array) => self.list(inner)?,
            ("SS", Kind::Array) => self.set(Kind::StringSet, inner)?,
            ("NS", Kind::Array) => self.set(Kind::NumberSet, inner)?,
            ("BS", Kind::Array) => self.set(Kind::BinarySet, inner)?,
            _ => return Err(format!("not a value of type {name}")),
        })
    }

    fn count(&mut self, bytes: usize) -> Result<(), String> {
        self.size += bytes;
        if self.size > ITEM_BYTES_MAX { Err(model::Error::ItemTooLarge.to_string()) } else { Ok(()) }
    }

    fn name(&mut self, name: Value<'_>) -> Result<AttributeName, String> {
        AttributeName::parse(&name.string()?).map_err(|error| error.to_string())
    }

    fn list(&mut self, array: Value<'_>) -> Result<AttributeValue, String> {
        self.count(3 + array.children().count())?;
        array.children().map(|element| self.value(element)).collect::<Result<_, _>>().map(AttributeValue::L)
    }

    fn map(&mut self, object: Value<'_>) -> Result<AttributeValue, String> {
        self.count(3)?;
        self.maps += 1;
        if self.maps * MAP_BYTES > self.limits.resident_bytes {
            return Err(format!("an item in this file may have at most {} maps", self.maps - 1));
        }
        let member = |(name, value)| {
            let name = self.name(name)?;
            self.count(1 + name.as_str().len())?;
            Ok((name, self.value(value)?))
        };
        let map: BTreeMap<_, _> = object.members().map(member).collect::<Result<_, String>>()?;
        self.has_repeated |= map.len() < object.members().count();
        Ok(AttributeValue::M(map))
    }

    /// A set with the members in an array.
    pub(super) fn set_of(&mut self, kind: KeyType, array: Value<'_>) -> Result<AttributeValue, String> {
        let kind = match kind {
            KeyType::S => Kind::StringSet,
            KeyType::N => Kind::NumberSet,
            KeyType::B => Kind::BinarySet,
        };
        self.set(kind, array)
    }

    fn set(&mut self, kind: Kind, array: Value<'_>) -> Result<AttributeValue, String> {
        self.count(array.children().count().saturating_sub(1))?;
        let members = array.children();
        let set = match kind {
            Kind::NumberSet => AttributeValue::number_set(members.map(number).collect::<Result<_, _>>()?),
            Kind::BinarySet => AttributeValue::binary_set(members.map(binary).collect::<Result<_, _>>()?),
            _ => AttributeValue::string_set(
                members.map(|it| it.string().map(String::from)).collect::<Result<_, _>>()?,
            ),
        };
        set.map_err(|error| error.to_string())
    }
}

/// The type and the content of a typed value. The SDKs for Java and Go write all other types as `null`.
pub(super) fn tag(value: Value<'_>) -> Option<(&'static str, Value<'_>)> {
    const TAGS: [&str; 11] = ["S", "N", "B", "BOOL", "NULL", "NULLVALUE", "M", "L", "SS", "NS", "BS"];
    let mut members = value.members().filter(|(_, inner)| inner.kind() != Kind::Null);
    let ((name, inner), None) = (members.next()?, members.next()) else { return None };
    let name = name.name();
    Some((TAGS.into_iter().find(|tag| tag.eq_ignore_ascii_case(&name))?, inner))
}

/// Whether a value of a model is typed, and not a plain map with one member such as `n`.
fn has_type(value: Value<'_>) -> bool {
    tag(value).is_some_and(|(name, inner)| value.get(name).is_some() || inner.kind() == Kind::String)
}

/// Whether the content of an `M` is a typed map again, and cannot be a map with a member that is named `M`.
fn is_wrapped_map(content: Value<'_>) -> bool {
    content.members().count() == 1
        && content.get("M").is_some_and(|inner| inner.kind() == Kind::Object && !has_type(inner))
}

fn number(value: Value<'_>) -> Result<Number, String> {
    let text = match value.kind() {
        // Ion writes the exponent of a decimal with `d`.
        Kind::Number if value.raw().iter().any(|byte| b"dD".contains(byte)) => {
            String::from_utf8_lossy(value.raw()).replace(['d', 'D'], "e").into()
        }
        Kind::Number => String::from_utf8_lossy(value.raw()),
        _ => value.string()?,
    };
    Number::parse(&text).map_err(|error| format!("{}: {}", excerpt(&text), describe(&error)))
}

fn describe(error: &model::Error) -> String {
    if matches!(error, model::Error::NotANumber { .. }) {
        "not a number".to_owned()
    } else {
        error.to_string()
    }
}

fn binary(value: Value<'_>) -> Result<Bytes, String> {
    let decoded = match value.kind() {
        Kind::Blob => STANDARD.decode(value.raw()[2..value.raw().len() - 2].trim_ascii()),
        _ => STANDARD.decode(&*value.string()?),
    };
    decoded.map(Bytes::from).map_err(|_| "binary data is written in base64".to_owned())
}

/// The value of a type of MongoDB that DynamoDB has an equivalent for. Source: MongoDB Extended JSON (v2 and v1).
fn extended(value: Value<'_>) -> Option<Result<AttributeValue, String>> {
    let (name, inner) = value.members().next().filter(|(name, _)| name.raw().starts_with(b"\"$"))?;
    Some(match (&*name.name(), inner.kind(), value.members().count()) {
        ("$oid" | "$uuid" | "$date" | "$symbol", Kind::String, 1) => {
            inner.string().map(|text| AttributeValue::S(text.into_owned()))
        }
        (
            "$numberInt" | "$numberLong" | "$numberDouble" | "$numberDecimal",
            Kind::String | Kind::Number,
            1,
        ) => number(inner).map(AttributeValue::N),
        ("$date", Kind::Object | Kind::Number, 1) => {
            let millis = number(inner.get("$numberLong").unwrap_or(inner)).ok()?.to_i64()?;
            let time = DateTime::from_timestamp_millis(millis)?;
            Ok(AttributeValue::S(time.to_rfc3339_opts(SecondsFormat::AutoSi, true)))
        }
        ("$binary", Kind::Object, 1) => binary(inner.get("base64")?).map(AttributeValue::B),
        ("$binary", Kind::String, 2) => value.get("$type").and(Some(binary(inner).map(AttributeValue::B)))?,
        _ => return None,
    })
}
