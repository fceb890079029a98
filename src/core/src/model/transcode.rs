//! Serializes a [`SharedValue`] exactly like the [`AttributeValue`](super::AttributeValue) that it stands for, without
//! building that. Nodes of every version send each other values in this form.

use std::fmt;

use serde::de::{self, DeserializeSeed, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor};
use serde::ser::{self, SerializeMap, SerializeSeq};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::lookup::{Elements, Entries, Stored};
use super::{Builder, KeyType, Number, SharedValue};

const NAME: &str = "AttributeValue";
const VARIANTS: &[&str] = &["S", "N", "B", "Bool", "Null", "M", "L", "Ss", "Ns", "Bs"];

/// In the order of [`VARIANTS`].
#[derive(Clone, Copy, Deserialize)]
#[serde(variant_identifier)]
enum Variant {
    S,
    N,
    B,
    Bool,
    Null,
    M,
    L,
    Ss,
    Ns,
    Bs,
}

impl Variant {
    fn write<S: Serializer>(self, serializer: S, value: &impl Serialize) -> Result<S::Ok, S::Error> {
        serializer.serialize_newtype_variant(NAME, self as u32, VARIANTS[self as usize], value)
    }
}

impl Serialize for SharedValue {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.encoded() {
            Some(bytes) => Part::Value(bytes).serialize(serializer),
            None => self.outline().serialize(serializer),
        }
    }
}

/// A part of a stored value.
enum Part<'a> {
    Value(&'a [u8]),
    Text(&'a [u8]),
    Number(&'a [u8]),
    Binary(&'a [u8]),
    Map(Entries<'a>),
    /// Elements or members, and what each is.
    List(Elements<'a>, fn(&'a [u8]) -> Part<'a>),
}

impl Serialize for Part<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let text = |bytes| std::str::from_utf8(bytes).map_err(<S::Error as ser::Error>::custom);
        match self {
            Self::Value(bytes) => match Stored::read(bytes).map_err(ser::Error::custom)? {
                Stored::S(text) => Variant::S.write(serializer, &text),
                Stored::N(number) => Variant::N.write(serializer, &number),
                Stored::B(bytes) => Variant::B.write(serializer, &Part::Binary(bytes)),
                Stored::Bool(value) => Variant::Bool.write(serializer, &value),
                Stored::Null => serializer.serialize_unit_variant(NAME, Variant::Null as u32, "Null"),
                Stored::M(entries) => Variant::M.write(serializer, &Part::Map(entries)),
                Stored::L(list) => Variant::L.write(serializer, &Part::List(list, Part::Value)),
                Stored::Ss(set) => Variant::Ss.write(serializer, &Part::List(set, Part::Text)),
                Stored::Ns(set) => Variant::Ns.write(serializer, &Part::List(set, Part::Number)),
                Stored::Bs(set) => Variant::Bs.write(serializer, &Part::List(set, Part::Binary)),
            },
            Self::Text(bytes) => serializer.serialize_str(text(bytes)?),
            Self::Number(bytes) => {
                Number::parse(text(bytes)?).map_err(ser::Error::custom)?.serialize(serializer)
            }
            Self::Binary(bytes) => serializer.serialize_bytes(bytes),
            Self::Map(entries) => {
                let mut map = serializer.serialize_map(Some(entries.clone().count()))?;
                for entry in entries.clone() {
                    let entry = entry.map_err(ser::Error::custom)?;
                    map.serialize_entry(&Part::Text(entry.name), &Part::Value(entry.value))?;
                }
                map.end()
            }
            Self::List(elements, part) => {
                let mut list = serializer.serialize_seq(Some(elements.clone().count()))?;
                for element in elements.clone() {
                    list.serialize_element(&part(element.map_err(ser::Error::custom)?))?;
                }
                list.end()
            }
        }
    }
}

impl<'de> Deserialize<'de> for SharedValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut builder = Builder::default();
        ReadValue(&mut builder).deserialize(deserializer)?;
        builder.into_value().map_err(de::Error::custom)
    }
}

struct ReadValue<'a>(&'a mut Builder);

impl<'de> DeserializeSeed<'de> for ReadValue<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_enum(NAME, VARIANTS, self)
    }
}

impl<'de> Visitor<'de> for ReadValue<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an attribute value")
    }

    fn visit_enum<A: EnumAccess<'de>>(self, data: A) -> Result<(), A::Error> {
        let (variant, value) = data.variant()?;
        let contents = |builder: &mut Builder, value: A::Variant| {
            value.newtype_variant_seed(ReadContents(builder, variant))
        };
        match variant {
            Variant::S => self.0.string(value.newtype_variant()?),
            Variant::N => self.0.number(Ok(value.newtype_variant()?)),
            Variant::B => self.0.binary(value.newtype_variant()?),
            Variant::Bool => self.0.boolean(value.newtype_variant()?),
            Variant::Null => self.0.null(value.unit_variant().map(|()| true)?),
            Variant::M => self.0.map(|builder| contents(builder, value))?,
            Variant::L => self.0.list(|builder| contents(builder, value))?,
            Variant::Ss => self.0.set(KeyType::S, |builder| contents(builder, value))?,
            Variant::Ns => self.0.set(KeyType::N, |builder| contents(builder, value))?,
            Variant::Bs => self.0.set(KeyType::B, |builder| contents(builder, value))?,
        }
        Ok(())
    }
}

/// Reads what is in a map, a list or a set.
struct ReadContents<'a>(&'a mut Builder, Variant);

impl<'de> DeserializeSeed<'de> for ReadContents<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        if let Variant::M = self.1 {
            deserializer.deserialize_map(self)
        } else {
            deserializer.deserialize_seq(self)
        }
    }
}

impl<'de> Visitor<'de> for ReadContents<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map, a list or a set")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(name) = map.next_key()? {
            self.0.entry(name, |builder| map.next_value_seed(ReadValue(builder)))?;
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        while list.next_element_seed(ReadElement(self.0, self.1))?.is_some() {}
        Ok(())
    }
}

/// Reads an element of a list, or a member of a set.
struct ReadElement<'a>(&'a mut Builder, Variant);

impl<'de> DeserializeSeed<'de> for ReadElement<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        match self.1 {
            Variant::Ss | Variant::S => self.0.member(<&str>::deserialize(deserializer)?.as_bytes()),
            Variant::Ns | Variant::N => self.0.number_member(Ok(Number::deserialize(deserializer)?)),
            Variant::Bs | Variant::B => self.0.member(<&[u8]>::deserialize(deserializer)?),
            Variant::L | Variant::M | Variant::Bool | Variant::Null => {
                self.0.element(|builder| ReadValue(builder).deserialize(deserializer))?;
            }
        }
        Ok(())
    }
}
