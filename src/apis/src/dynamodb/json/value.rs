//! Parses attribute values of the DynamoDB protocol (see `json`) into their stored form.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess};
use watertable_core::model::{
    Builder, EncodedItem, Error, Item, KeyType, Number, SharedValue,
    limits::{COMPARED_NESTING_MAX, NESTING_MAX},
};

use super::{
    Characters, Form, FromJson, Maybe, NUMBER, Name, Truth, Visit, charge, java_map,
    kind::{Numeral, Place, Wanted},
    skip,
};

/// About what a value or an item takes besides its own bytes.
const OVERHEAD_BYTES: usize = 96;

/// An attribute value outside an item, or its first fault. It may be nested deeper than what is stored.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Value(pub Result<SharedValue, Error>);

impl Default for Value {
    fn default() -> Self {
        Self(Err(Error::ValueEmpty))
    }
}

impl Value {
    pub(super) fn read<'de, D: Deserializer<'de>>(deserializer: D, place: Place) -> Result<Self, D::Error> {
        let mut out = Builder::default();
        Visit(AnyValue { place, levels: COMPARED_NESTING_MAX, out: &mut out }).deserialize(deserializer)?;
        let value = out.into_value();
        charge(OVERHEAD_BYTES + value.as_ref().map_or(0, SharedValue::weight))?;
        let unreadable =
            |error| if error == Error::NestingTooDeep { Error::NestingUnreadable } else { error };
        Ok(Self(value.map_err(unreadable)))
    }
}

/// Attribute values by name (an item or a key), or their first fault. Its size is checked only roughly.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Attributes(pub Result<EncodedItem, Error>);

impl Default for Attributes {
    fn default() -> Self {
        Self(Err(Error::ValueEmpty))
    }
}

impl Attributes {
    /// See [`EncodedItem::key`].
    pub(crate) fn key(self) -> Result<Item, Error> {
        self.0.map(|key| key.key())
    }

    pub(super) fn read<'de, D: Deserializer<'de>>(deserializer: D, place: Place) -> Result<Self, D::Error> {
        let mut out = Builder::default();
        Visit(Entries { place, levels: NESTING_MAX, is_item: true, out: &mut out })
            .deserialize(deserializer)?;
        let item = out.into_item();
        charge(OVERHEAD_BYTES + item.as_ref().map_or(0, |item| item.bytes().len()))?;
        Ok(Self(item))
    }
}

/// Reads attribute values by name.
struct Entries<'a> {
    place: Place,
    /// How many levels may be nested, counting the values themselves.
    levels: usize,
    /// Whether they are an item, not a map in one.
    is_item: bool,
    out: &'a mut Builder,
}

impl<'de> Form<'de> for Entries<'_> {
    type Output = ();

    fn wanted(&self) -> Wanted {
        Wanted::Map(java_map::<Value>())
    }

    fn place(&self) -> Place {
        self.place
    }

    fn map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let Self { place, levels, is_item, out } = self;
        let mut entries = |out: &mut Builder| {
            while let Some(name) = map.next_key_seed(Name)? {
                out.entry(&name, |out| {
                    if name == NUMBER {
                        return map.next_value_seed(Visit(AnyValue { place: place.of_map(), levels, out }));
                    }
                    if read(&mut map, AnyValue { place: Place::ELEMENT, levels, out })?.is_none() {
                        out.fail(Error::ValueNull { name: Some(name.to_string()) });
                    }
                    Ok(())
                })?;
            }
            Ok(())
        };
        if is_item { entries(out) } else { out.map(entries) }
    }
}

/// Reads one attribute value.
struct AnyValue<'a> {
    place: Place,
    /// How many levels may be nested, counting the value itself.
    levels: usize,
    out: &'a mut Builder,
}

impl<'de> Form<'de> for AnyValue<'_> {
    type Output = ();

    fn wanted(&self) -> Wanted {
        Wanted::Structure(Value::class())
    }

    fn place(&self) -> Place {
        self.place
    }

    fn null<E: serde::de::Error>(self) -> Result<(), E> {
        self.out.fail(Error::ValueNull { name: None });
        Ok(())
    }

    fn map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let Some(inner) = self.levels.checked_sub(1) else {
            while map.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {}
            self.out.fail(Error::NestingTooDeep);
            return Ok(());
        };
        let (start, mut held, mut several) = (self.out.position(), None, false);
        while let Some(datatype) = map.next_key_seed(Name)? {
            if datatype == NUMBER {
                return self.numeral(map.next_value_seed(Visit(Characters(Numeral::of)))?);
            }
            let earlier_end = self.out.position();
            if read_typed(&datatype, inner, &mut map, self.out)?.is_some() {
                several |= held.as_ref().is_some_and(|earlier| *earlier != datatype);
                held = Some(datatype);
            } else if held.take_if(|earlier| *earlier == datatype).is_none() {
                continue;
            }
            self.out.discard(start, earlier_end);
        }
        match held {
            Some(_) if several => self.out.fail(Error::ValueAmbiguous),
            Some(_) => {}
            None => self.out.fail(Error::ValueEmpty),
        }
        Ok(())
    }
}

/// Reads the value of a datatype; `None` if it is null, or if there is no such datatype. `levels`: how many levels may be
/// nested inside.
fn read_typed<'de, A: MapAccess<'de>>(
    datatype: &str,
    levels: usize,
    map: &mut A,
    out: &mut Builder,
) -> Result<Option<()>, A::Error> {
    Ok(match datatype {
        "S" => read(map, Characters(|text: &str| out.string(text)))?,
        "N" => read(map, Characters(Number::parse))?.map(|number| out.number(number)),
        "B" => read(map, Binary)?.map(|bytes| out.binary(&bytes)),
        "BOOL" => read(map, Truth)?.map(|value| out.boolean(value)),
        "NULL" => read(map, Truth)?.map(|flag| out.null(flag)),
        "M" => read(map, Entries { place: Place::FIELD, levels, is_item: false, out })?,
        "L" => read(map, Elements { set: None, levels, out })?,
        "SS" => read(map, Elements { set: Some(KeyType::S), levels, out })?,
        "NS" => read(map, Elements { set: Some(KeyType::N), levels, out })?,
        "BS" => read(map, Elements { set: Some(KeyType::B), levels, out })?,
        _ => skip(map).map(|()| None)?,
    })
}

/// Reads a member of an attribute value; `None` if it is null.
fn read<'de, S: Form<'de>, A: MapAccess<'de>>(map: &mut A, form: S) -> Result<Option<S::Output>, A::Error> {
    map.next_value_seed(Maybe(Visit(form)))
}

/// Reads a list, or a set of this type.
struct Elements<'a> {
    set: Option<KeyType>,
    /// How many levels may be nested, counting the elements themselves.
    levels: usize,
    out: &'a mut Builder,
}

impl<'de> Form<'de> for Elements<'_> {
    type Output = ();

    fn wanted(&self) -> Wanted {
        Wanted::List
    }

    fn place(&self) -> Place {
        Place::FIELD
    }

    fn list<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        let Self { set, levels, out } = self;
        let elements = |out: &mut Builder| {
            while list.next_element_seed(Element(Elements { set, levels, out }))?.is_some() {}
            Ok(())
        };
        match set {
            Some(kind) => out.set(kind, elements),
            None => out.list(elements),
        }
    }
}

/// Reads one of the elements.
struct Element<'a>(Elements<'a>);

impl<'de> DeserializeSeed<'de> for Element<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        let Elements { set, levels, out } = self.0;
        match set {
            None => out.element(|out| {
                Visit(AnyValue { place: Place::ELEMENT, levels, out }).deserialize(deserializer)
            }),
            Some(KeyType::S) => {
                Visit(Characters(|text: &str| out.member(text.as_bytes()))).deserialize(deserializer)
            }
            Some(KeyType::N) => {
                Visit(Characters(Number::parse)).deserialize(deserializer).map(|it| out.number_member(it))
            }
            Some(KeyType::B) => Visit(Binary).deserialize(deserializer).map(|bytes| out.member(&bytes)),
        }
    }
}

struct Binary;

impl<'de> Form<'de> for Binary {
    type Output = Vec<u8>;

    fn wanted(&self) -> Wanted {
        Wanted::Bytes
    }

    fn text<E: serde::de::Error>(self, text: &str) -> Result<Vec<u8>, E> {
        let padding = text.bytes().rev().take(2).take_while(|byte| *byte == b'=').count();
        let mut bytes = vec![0; (text.len() / 4 * 3).saturating_sub(padding)];
        match STANDARD.decode_slice(text, &mut bytes) {
            Ok(len) if len == bytes.len() => Ok(bytes),
            Ok(_) | Err(_) => Err(E::custom(base64_fault(text))),
        }
    }
}

/// DynamoDB's text for a string that is not base64.
fn base64_fault(text: &str) -> String {
    if !text.len().is_multiple_of(4) {
        let len = text.len();
        return format!("Base64 encoded length is expected a multiple of 4 bytes but found: {len}");
    }
    let digit = |char: char| base64::alphabet::STANDARD.as_str().find(char);
    let unpadded = text.strip_suffix('=').map_or(text, |rest| rest.strip_suffix('=').unwrap_or(rest));
    let spare_bits = 2 * (text.len() - unpadded.len());
    // Other invalid characters are checked below.
    if unpadded.chars().next_back().and_then(digit).is_some_and(|last| last % (1 << spare_bits) != 0) {
        return "Invalid last non-pad Base64 character dectected".to_owned();
    }
    let char = unpadded.chars().find(|char| digit(*char).is_none()).unwrap_or('=');
    format!("Invalid Base64 character: '{char}'")
}

#[cfg(test)]
#[path = "value_test.rs"]
mod tests;
