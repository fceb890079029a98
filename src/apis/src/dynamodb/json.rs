//! Parses JSON of the DynamoDB protocol, in one pass from the bytes of a request to its type.
//!
//! A request can have three sorts of faults, which are answered differently:
//! - *Syntax*: it is not a JSON object (`Fault::Syntax`, a SerializationException without a message).
//! - *Kind*: a member has another JSON type than its definition says (`Fault::Kind`, a SerializationException with
//!   DynamoDB's text, which comes from the Java behind it).
//! - *Value*: an attribute value is invalid (`model::Error`, a ValidationException). `value` keeps the first such fault
//!   in a `Result` and reads on: a later fault of kind has priority, and some operations check other things first.
//!
//! In a structure, unknown members are skipped, null counts as absent, and of several members with the same name the
//! last counts. In lists and maps, null is an empty attribute value where such are expected, else a fault of kind.
//!
//! Recursion is bounded: unknown members, and attribute values nested deeper than `NESTING_MAX`, are skipped without
//! recursion. Everything else nests only as deep as the request types do.
//!
//! Memory is bounded, too: attribute values are written in their stored form, and all that is kept counts against one
//! budget (`charge`).
//!
//! `FromJson` is not serde's `Deserialize`, because DynamoDB's texts depend on where a value is (`Place`), and so that
//! there is one parser for all types (`slot`).

pub(super) mod kind;
mod slot;
pub(super) mod value;

use std::borrow::Cow;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt::{self, Display};

use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::error::Category;
use watertable_core::model::limits::REQUEST_ENCODED_BYTES_MAX;

use self::kind::{Found, Numeral, Place, Wanted, wrong_kind};

pub(super) use self::{
    slot::{FromJson, Member, Members, Slot},
    value::{Attributes, Value},
};

/// Why a body cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Not JSON, or not an object.
    Syntax,
    /// A value has another kind than expected. The text is for the client.
    Kind(String),
}

thread_local! {
    /// The bytes that the request which this thread is parsing may still take. serde has no place for such a context, and
    /// parsing never waits.
    static BUDGET: Cell<usize> = const { Cell::new(REQUEST_ENCODED_BYTES_MAX) };
}

/// Counts memory that the request takes besides its texts. Fails once that is too much.
pub(super) fn charge<E: serde::de::Error>(bytes: usize) -> Result<(), E> {
    let left = BUDGET.get().checked_sub(bytes);
    let left =
        left.ok_or_else(|| E::custom("The request has too many parts: send it as several smaller ones"))?;
    BUDGET.set(left);
    Ok(())
}

/// Parses a whole body. Reports a fault of syntax anywhere before any fault of kind.
pub(super) fn parse<T: FromJson>(body: &[u8]) -> Result<T, Fault> {
    let mut request = T::default();
    parse_into(body, request.slot())?;
    Ok(request)
}

fn parse_into(body: &[u8], slot: Slot<'_>) -> Result<(), Fault> {
    // Check UTF-8 once for the whole body. Then no string is checked again, and skipped strings are checked, too.
    let text = std::str::from_utf8(body).map_err(|_| Fault::Syntax)?;
    if !text.trim_ascii_start().starts_with('{') {
        return Err(Fault::Syntax);
    }
    BUDGET.set(REQUEST_ENCODED_BYTES_MAX + body.len());
    let mut deserializer = serde_json::Deserializer::from_str(text);
    let read = slot.read(&mut deserializer, Place::FIELD).and_then(|()| deserializer.end());
    read.map_err(|error| match error.classify() {
        Category::Data if serde_json::from_str::<IgnoredAny>(text).is_ok() => {
            let position = format!(" at line {} column {}", error.line(), error.column());
            let text = error.to_string();
            Fault::Kind(text.strip_suffix(&position).unwrap_or(&text).to_owned())
        }
        Category::Data | Category::Syntax | Category::Eof | Category::Io => Fault::Syntax,
    })
}

/// Skips the value of an unknown member.
pub(super) fn skip<'de, A: MapAccess<'de>>(map: &mut A) -> Result<(), A::Error> {
    map.next_value::<IgnoredAny>().map(|_| ())
}

/// With `arbitrary_precision`, serde_json represents numbers that are not 64-bit integers as a map with this single
/// key. A client's map may have the same key; but then its value is not a string, or the request is invalid anyway.
pub(super) const NUMBER: &str = "$serde_json::private::Number";

/// How to read one type. Each method handles one kind of JSON value; by default it returns a fault.
pub(super) trait Form<'de>: Sized {
    /// The result of reading.
    type Output;

    fn wanted(&self) -> Wanted;

    /// Where the value is, for the text of a fault. Scalars need it only for null, and only in lists and maps.
    fn place(&self) -> Place {
        Place::ELEMENT
    }

    fn refuse<E: serde::de::Error>(&self, found: Found) -> E {
        wrong_kind(found, &self.wanted(), self.place())
    }

    fn null<E: serde::de::Error>(self) -> Result<Self::Output, E> {
        Err(self.refuse(Found::Null))
    }

    fn boolean<E: serde::de::Error>(self, value: bool) -> Result<Self::Output, E> {
        Err(self.refuse(Found::Boolean(value)))
    }

    fn numeral<E: serde::de::Error>(self, value: Numeral) -> Result<Self::Output, E> {
        Err(self.refuse(Found::Numeral(value)))
    }

    fn text<E: serde::de::Error>(self, _text: &str) -> Result<Self::Output, E> {
        Err(self.refuse(Found::Text))
    }

    fn list<A: SeqAccess<'de>>(self, _list: A) -> Result<Self::Output, A::Error> {
        Err(self.refuse(Found::List))
    }

    fn map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Output, A::Error> {
        match map.next_key_seed(Name)? {
            Some(name) if name == NUMBER => {
                let numeral = map.next_value_seed(Visit(Characters(Numeral::of)))?;
                self.numeral(numeral)
            }
            _ => Err(self.refuse(Found::Map)),
        }
    }
}

/// Adapts a form to serde.
pub(super) struct Visit<S>(pub S);

impl<'de, S: Form<'de>> DeserializeSeed<'de> for Visit<S> {
    type Value = S::Output;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<S::Output, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de, S: Form<'de>> Visitor<'de> for Visit<S> {
    type Value = S::Output;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.wanted().fmt(f)
    }

    fn visit_unit<E: serde::de::Error>(self) -> Result<S::Output, E> {
        self.0.null()
    }

    fn visit_bool<E: serde::de::Error>(self, value: bool) -> Result<S::Output, E> {
        self.0.boolean(value)
    }

    fn visit_i64<E: serde::de::Error>(self, value: i64) -> Result<S::Output, E> {
        self.0.numeral(Numeral::Integer(value.into()))
    }

    fn visit_u64<E: serde::de::Error>(self, value: u64) -> Result<S::Output, E> {
        self.0.numeral(Numeral::Integer(value.into()))
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<S::Output, E> {
        self.0.text(text)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<S::Output, A::Error> {
        self.0.list(list)
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<S::Output, A::Error> {
        self.0.map(map)
    }
}

/// Reads null as `None`, and everything else with another seed.
pub(super) struct Maybe<S>(pub S);

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Maybe<S> {
    type Value = Option<S::Value>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_option(self)
    }
}

impl<'de, S: DeserializeSeed<'de>> Visitor<'de> for Maybe<S> {
    type Value = Option<S::Value>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("anything")
    }

    fn visit_none<E: serde::de::Error>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        self.0.deserialize(deserializer).map(Some)
    }
}

/// Reads the name of a member; copies it only if it has escapes.
pub(super) struct Name;

impl<'de> DeserializeSeed<'de> for Name {
    type Value = Cow<'de, str>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl<'de> Visitor<'de> for Name {
    type Value = Cow<'de, str>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_borrowed_str<E: serde::de::Error>(self, text: &'de str) -> Result<Self::Value, E> {
        Ok(Cow::Borrowed(text))
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Self::Value, E> {
        Ok(Cow::Owned(text.to_owned()))
    }
}

/// A string.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Text(pub String);

/// A `Long` of DynamoDB's service model; a fraction is cut off.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Long(pub i64);

/// A boolean, or a string that AWS accepts as one.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Boolean(pub bool);

/// A time in milliseconds since 1970. In JSON: seconds, with a fraction. Times before 1970 are rejected.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Timestamp(pub u64);

/// An `Integer` of DynamoDB's service model, and whether it was written as one: a fraction is cut off, and a number
/// outside 32 bits becomes the nearest one inside.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Integer(pub i64, pub bool);

impl Integer {
    fn nearest(value: Numeral) -> Self {
        let nearest = value.integer().clamp(i32::MIN.into(), i32::MAX.into());
        let is_exact = matches!(value, Numeral::Integer(value) if value == i128::from(nearest));
        Self(nearest, is_exact)
    }
}

pub(super) fn java_class(name: &str) -> String {
    format!("com.amazonaws.dynamodb.v20120810.{name}")
}

pub(super) fn java_map<T: FromJson>() -> String {
    format!("java.util.Map<java.lang.String, {}>", T::class())
}

/// A list without nulls.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct List<T>(pub Vec<T>);

/// A map without nulls.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Map<T>(pub BTreeMap<String, T>);

/// A string and the function that converts it.
pub(super) struct Characters<F>(pub F);

impl<'de, O, F: FnOnce(&str) -> O> Form<'de> for Characters<F> {
    type Output = O;

    fn wanted(&self) -> Wanted {
        Wanted::Scalar("String")
    }

    fn text<E: serde::de::Error>(self, text: &str) -> Result<O, E> {
        Ok(self.0(text))
    }
}

/// A number: the name of its type, and the function that converts it or returns `None` if it is invalid.
struct Amount<O>(&'static str, fn(Numeral) -> Option<O>);

impl<'de, O> Form<'de> for Amount<O> {
    type Output = O;

    fn wanted(&self) -> Wanted {
        Wanted::Scalar(self.0)
    }

    fn numeral<E: serde::de::Error>(self, value: Numeral) -> Result<O, E> {
        self.1(value).ok_or_else(|| self.refuse(Found::Numeral(value)))
    }
}

pub(super) struct Truth;

impl<'de> Form<'de> for Truth {
    type Output = bool;

    fn wanted(&self) -> Wanted {
        Wanted::Scalar("Boolean")
    }

    fn boolean<E: serde::de::Error>(self, value: bool) -> Result<bool, E> {
        Ok(value)
    }

    fn text<E: serde::de::Error>(self, text: &str) -> Result<bool, E> {
        let is = |word: &&str| text.eq_ignore_ascii_case(word);
        if ["true", "1", "yes"].iter().any(is) {
            Ok(true)
        } else if ["false", "0", "no"].iter().any(is) {
            Ok(false)
        } else {
            Err(self.refuse(Found::Text))
        }
    }
}

#[cfg(test)]
#[path = "json_test.rs"]
mod tests;
