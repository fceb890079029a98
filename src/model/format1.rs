//! Reads format 1, that of version 0.1: postcard, where the members of a struct follow each other without names or
//! count. So the reader has to know how many a struct had then (`GROWN`). Newer members are taken as absent, like in
//! later formats, and need `#[serde(default)]`.

use postcard::{Deserializer as Plain, Error, Result, de_flavors::Slice};
use serde::{
    Deserialize, Deserializer,
    de::{DeserializeOwned, DeserializeSeed, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor},
};

/// Structs and enum variants (`Enum::Variant`) that have got members since then: how many they had.
const GROWN: [(&str, usize); 13] = [
    ("AccessKey", 2),
    ("Catalog", 14),
    ("Command::Join", 3),
    ("ConsumedReport", 5),
    ("Consumer", 5),
    ("Join", 8),
    ("NewTrigger", 10),
    ("Options", 10),
    ("OptionsChange", 5),
    ("Persisted", 2),
    ("Table", 9),
    ("Trigger", 12),
    ("TriggerCommand::Update", 5),
];

/// Decodes a value of format 1.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    T::deserialize(&mut Reader(Plain::from_bytes(bytes)))
}

/// How many of its present members a struct had.
fn members(name: &str, now: usize) -> usize {
    GROWN.iter().find(|(grown, _)| *grown == name).map_or(now, |(_, then)| *then)
}

/// Reads plain values as postcard does, and what contains others by itself.
struct Reader<'de>(Plain<'de, Slice<'de>>);

impl Reader<'_> {
    fn count(&mut self) -> Result<usize> {
        usize::deserialize(&mut self.0)
    }
}

macro_rules! plain {
    ($($method:ident)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            self.0.$method(visitor)
        })*
    };
}

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = Error;

    plain! {
        deserialize_any deserialize_ignored_any deserialize_identifier deserialize_unit
        deserialize_bool deserialize_char deserialize_str deserialize_string deserialize_bytes deserialize_byte_buf
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128
        deserialize_f32 deserialize_f64
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match u8::deserialize(&mut self.0)? {
            0 => visitor.visit_none(),
            1 => visitor.visit_some(self),
            _ => Err(Error::DeserializeBadOption),
        }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let left = self.count()?;
        visitor.visit_seq(Parts { reader: self, left })
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let left = self.count()?;
        visitor.visit_map(Parts { reader: self, left })
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, left: usize, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(Parts { reader: self, left })
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        left: usize,
        visitor: V,
    ) -> Result<V::Value> {
        visitor.visit_seq(Parts { reader: self, left })
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        visitor.visit_seq(Parts { reader: self, left: members(name, fields.len()) })
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        visitor.visit_enum(Variant { reader: self, name, variants, variant: "" })
    }
}

/// The next values, as many as are left.
struct Parts<'a, 'de> {
    reader: &'a mut Reader<'de>,
    left: usize,
}

impl<'de> SeqAccess<'de> for Parts<'_, 'de> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        self.left = left;
        seed.deserialize(&mut *self.reader).map(Some)
    }
}

impl<'de> MapAccess<'de> for Parts<'_, 'de> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value> {
        seed.deserialize(&mut *self.reader)
    }
}

struct Variant<'a, 'de> {
    reader: &'a mut Reader<'de>,
    name: &'static str,
    variants: &'static [&'static str],
    variant: &'static str,
}

impl<'de> EnumAccess<'de> for Variant<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(mut self, seed: V) -> Result<(V::Value, Self)> {
        let number = u32::deserialize(&mut self.reader.0)?;
        self.variant = self.variants.get(number as usize).ok_or(Error::DeserializeBadEnum)?;
        let value = seed.deserialize(serde::de::value::U32Deserializer::<Error>::new(number))?;
        Ok((value, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<()> {
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value> {
        seed.deserialize(self.reader)
    }

    fn tuple_variant<V: Visitor<'de>>(self, left: usize, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(Parts { reader: self.reader, left })
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        let left = members(&format!("{}::{}", self.name, self.variant), fields.len());
        visitor.visit_seq(Parts { reader: self.reader, left })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Serialize;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Shape {
        Dot,
        Line(u8, i64),
        Box { wide: u64, name: Option<String> },
        Many(Vec<(bool, f64)>),
    }

    #[test]
    fn all_kinds_of_values_are_read_as_postcard_wrote_them() {
        let shapes = vec![
            Shape::Dot,
            Shape::Line(7, -300),
            Shape::Box { wide: 1 << 40, name: Some("ä".to_owned()) },
            Shape::Many(vec![(true, 1.5), (false, -2.0)]),
        ];
        let stored = (Some([1_u8; 32]), BTreeMap::from([("k".to_owned(), shapes)]), u128::MAX, 'x', ());
        let bytes = postcard::to_allocvec(&stored).expect("it encodes");
        assert_eq!(decode(&bytes), Ok(stored));
    }

    #[test]
    fn members_that_a_struct_has_got_since_are_absent() {
        #[derive(Serialize)]
        #[serde(rename = "OptionsChange")]
        struct Then(u8, u8, u8, u8, u8);
        #[derive(Debug, PartialEq, Deserialize)]
        struct OptionsChange {
            first: u8,
            second: u8,
            third: u8,
            fourth: u8,
            fifth: u8,
            #[serde(default)]
            sixth: Option<u8>,
        }
        let bytes = postcard::to_allocvec(&(Then(1, 2, 3, 4, 5), 9_u8)).expect("it encodes");
        let read = OptionsChange { first: 1, second: 2, third: 3, fourth: 4, fifth: 5, sixth: None };
        assert_eq!(decode(&bytes), Ok((read, 9_u8)));
    }
}
