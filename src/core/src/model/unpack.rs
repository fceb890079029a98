//! Decodes MessagePack as [`format`](super::format) writes it: structs as maps, enums by variant name.
//!
//! `rmp_serde` could decode it, too. But it asks of every value what it is, and so makes code for each kind of value for
//! each type that is stored: a tenth more for this program (`docs/decisions.md`). It also does not limit how deep enums
//! nest. This decoder reads only what the type expects. Errors say what was expected, not where.

use std::fmt::Display;

use rmp::{Marker, decode};
use serde::de::{self, DeserializeSeed, Deserializer, IntoDeserializer, Visitor};

/// Why a value does not decode.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Wrong(String);

type Result<T> = std::result::Result<T, Wrong>;

impl de::Error for Wrong {
    fn custom<T: Display>(why: T) -> Self {
        Self(why.to_string())
    }
}

fn expected(what: &str) -> Wrong {
    Wrong(format!("expected {what}"))
}

/// Reads one value after another.
pub(super) struct Decoder<'de> {
    rest: &'de [u8],
    /// How many arrays and maps may still begin inside each other.
    depth_left: usize,
}

impl<'de> Decoder<'de> {
    pub(super) fn new(bytes: &'de [u8], depth_max: usize) -> Self {
        Self { rest: bytes, depth_left: depth_max }
    }

    fn next(&self) -> Option<Marker> {
        self.rest.first().map(|first| Marker::from_u8(*first))
    }

    fn take(&mut self, count: u32) -> Result<&'de [u8]> {
        let (taken, rest) =
            self.rest.split_at_checked(count as usize).ok_or_else(|| expected("more bytes"))?;
        self.rest = rest;
        Ok(taken)
    }

    fn unsigned(&mut self) -> Result<u64> {
        decode::read_int(&mut self.rest).map_err(|_| expected("a number that is not negative"))
    }

    fn signed(&mut self) -> Result<i64> {
        decode::read_int(&mut self.rest).map_err(|_| expected("a whole number"))
    }

    fn text(&mut self) -> Result<&'de str> {
        let length = decode::read_str_len(&mut self.rest).map_err(|_| expected("a text"))?;
        std::str::from_utf8(self.take(length)?).map_err(de::Error::custom)
    }

    fn bytes(&mut self) -> Result<&'de [u8]> {
        let length = decode::read_bin_len(&mut self.rest).map_err(|_| expected("bytes"))?;
        self.take(length)
    }

    /// Begins an array or a map with so many members.
    fn enter(&mut self, members: u32) -> Result<Members<'_, 'de>> {
        self.depth_left = self.depth_left.checked_sub(1).ok_or_else(|| expected("less depth"))?;
        Ok(Members { decoder: self, left: members })
    }

    /// Passes over the length of what follows.
    fn length(&mut self, bytes: u32) -> Result<u32> {
        Ok(self.take(bytes)?.iter().fold(0, |length, byte| length << 8 | u32::from(*byte)))
    }

    /// Passes over a value, which a newer version has added.
    fn skip(&mut self) -> Result<()> {
        let mut left: u64 = 1;
        while left > 0 {
            let marker = self.next().ok_or_else(|| expected("a value"))?;
            self.take(1)?;
            let (bytes, members) = match marker {
                Marker::FixPos(_) | Marker::FixNeg(_) | Marker::Null | Marker::True | Marker::False => (0, 0),
                Marker::U8 | Marker::I8 => (1, 0),
                Marker::U16 | Marker::I16 => (2, 0),
                Marker::U32 | Marker::I32 | Marker::F32 => (4, 0),
                Marker::U64 | Marker::I64 | Marker::F64 => (8, 0),
                Marker::FixStr(length) => (length.into(), 0),
                Marker::Str8 | Marker::Bin8 => (self.length(1)?, 0),
                Marker::Str16 | Marker::Bin16 => (self.length(2)?, 0),
                Marker::Str32 | Marker::Bin32 => (self.length(4)?, 0),
                Marker::FixArray(members) => (0, members.into()),
                Marker::Array16 => (0, self.length(2)?.into()),
                Marker::Array32 => (0, self.length(4)?.into()),
                Marker::FixMap(pairs) => (0, 2 * u64::from(pairs)),
                Marker::Map16 => (0, 2 * u64::from(self.length(2)?)),
                Marker::Map32 => (0, 2 * u64::from(self.length(4)?)),
                Marker::FixExt1
                | Marker::FixExt2
                | Marker::FixExt4
                | Marker::FixExt8
                | Marker::FixExt16
                | Marker::Ext8
                | Marker::Ext16
                | Marker::Ext32
                | Marker::Reserved => return Err(expected("a value of a known kind")),
            };
            self.take(bytes)?;
            left += members;
            left -= 1;
        }
        Ok(())
    }
}

macro_rules! read {
    ($($method:ident: $read:ident $visit:ident,)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            visitor.$visit(self.$read()?)
        })*
    };
}

impl<'de> Deserializer<'de> for &mut Decoder<'de> {
    type Error = Wrong;

    read! {
        deserialize_u8: unsigned visit_u64,
        deserialize_u16: unsigned visit_u64,
        deserialize_u32: unsigned visit_u64,
        deserialize_u64: unsigned visit_u64,
        deserialize_i8: signed visit_i64,
        deserialize_i16: signed visit_i64,
        deserialize_i32: signed visit_i64,
        deserialize_i64: signed visit_i64,
        deserialize_char: text visit_borrowed_str,
        deserialize_str: text visit_borrowed_str,
        deserialize_string: text visit_borrowed_str,
        deserialize_identifier: text visit_borrowed_str,
        deserialize_bytes: bytes visit_borrowed_bytes,
        deserialize_byte_buf: bytes visit_borrowed_bytes,
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value> {
        Err(expected("a type that says what it is"))
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.skip()?;
        visitor.visit_unit()
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_bool(decode::read_bool(&mut self.rest).map_err(|_| expected("true or false"))?)
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let bytes = self.bytes()?.try_into().map_err(|_| expected("16 bytes"))?;
        visitor.visit_u128(u128::from_be_bytes(bytes))
    }

    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_f32(decode::read_f32(&mut self.rest).map_err(|_| expected("a float of 4 bytes"))?)
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_f64(decode::read_f64(&mut self.rest).map_err(|_| expected("a float of 8 bytes"))?)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.next() != Some(Marker::Null) {
            return visitor.visit_some(self);
        }
        self.take(1)?;
        visitor.visit_none()
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        decode::read_nil(&mut self.rest).map_err(|_| expected("nothing"))?;
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value> {
        let length = decode::read_array_len(&mut self.rest).map_err(|_| expected("an array"))?;
        if length > 0 {
            return Err(expected("an empty array"));
        }
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let length = decode::read_array_len(&mut self.rest).map_err(|_| expected("an array"))?;
        let mut members = self.enter(length)?;
        let value = visitor.visit_seq(&mut members)?;
        members.leave()?;
        Ok(value)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: usize,
        visitor: V,
    ) -> Result<V::Value> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let length = decode::read_map_len(&mut self.rest).map_err(|_| expected("a map"))?;
        let mut members = self.enter(length)?;
        let value = visitor.visit_map(&mut members)?;
        members.leave()?;
        Ok(value)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        self.deserialize_map(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        if self.next() != Some(Marker::FixMap(1)) {
            return visitor.visit_enum(self.text()?.into_deserializer());
        }
        self.take(1)?;
        let mut variant = self.enter(1)?;
        let value = visitor.visit_enum(&mut variant)?;
        variant.leave()?;
        Ok(value)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

/// The members of an array or a map, or a variant with its value.
struct Members<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    left: u32,
}

impl Members<'_, '_> {
    fn leave(self) -> Result<()> {
        self.decoder.depth_left += 1;
        if self.left == 0 { Ok(()) } else { Err(expected("fewer members")) }
    }
}

impl<'de> de::SeqAccess<'de> for &mut Members<'_, 'de> {
    type Error = Wrong;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        self.left = left;
        seed.deserialize(&mut *self.decoder).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.left as usize)
    }
}

impl<'de> de::MapAccess<'de> for &mut Members<'_, 'de> {
    type Error = Wrong;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value> {
        seed.deserialize(&mut *self.decoder)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.left as usize)
    }
}

impl<'de> de::EnumAccess<'de> for &mut Members<'_, 'de> {
    type Error = Wrong;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self)> {
        self.left = 0;
        Ok((seed.deserialize(&mut *self.decoder)?, self))
    }
}

impl<'de> de::VariantAccess<'de> for &mut Members<'_, 'de> {
    type Error = Wrong;

    fn unit_variant(self) -> Result<()> {
        Err(expected("a variant without a value"))
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value> {
        seed.deserialize(&mut *self.decoder)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        self.decoder.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &'static [&'static str], visitor: V) -> Result<V::Value> {
        self.decoder.deserialize_map(visitor)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Id(u64);

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Nothing;

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    enum Kind {
        Plain,
        One(Id),
        Two(i8, String),
        Named { inner: Option<Box<Whole>>, letter: char },
    }

    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Whole {
        signed: (i8, i16, i32, i64),
        unsigned: (u8, u16, u32, u64, u128),
        float: (f32, f64),
        flag: bool,
        map: BTreeMap<u32, Vec<Kind>>,
        bytes: bytes::Bytes,
        hash: [u8; 3],
        nothing: (Nothing, ()),
    }

    /// The same without most members: what an older version knows.
    #[derive(Debug, PartialEq, Deserialize)]
    struct Part {
        flag: bool,
        nothing: (Nothing, ()),
    }

    fn kind() -> impl Strategy<Value = Kind> {
        let leaf = prop_oneof![
            Just(Kind::Plain),
            any::<u64>().prop_map(|id| Kind::One(Id(id))),
            (any::<i8>(), ".{0,40}").prop_map(|(number, text)| Kind::Two(number, text)),
        ];
        leaf.prop_recursive(3, 20, 4, |inner| {
            let whole = whole(inner).prop_map(Box::new);
            (proptest::option::of(whole), any::<char>())
                .prop_map(|(inner, letter)| Kind::Named { inner, letter })
        })
    }

    fn whole(kinds: impl Strategy<Value = Kind>) -> impl Strategy<Value = Whole> {
        let map = proptest::collection::btree_map(any::<u32>(), proptest::collection::vec(kinds, 0..4), 0..4);
        let bytes = proptest::collection::vec(any::<u8>(), 0..300);
        let (signed, unsigned) = (any::<(i8, i16, i32, i64)>(), any::<(u8, u16, u32, u64, u128)>());
        (signed, unsigned, any::<(i16, i32)>(), any::<bool>(), map, bytes, any::<[u8; 3]>()).prop_map(
            |(signed, unsigned, (small, large), flag, map, bytes, hash)| Whole {
                signed,
                unsigned,
                float: (small.into(), large.into()),
                flag,
                map,
                bytes: bytes.into(),
                hash,
                nothing: (Nothing, ()),
            },
        )
    }

    fn read<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T> {
        T::deserialize(&mut Decoder::new(bytes, 64))
    }

    proptest! {
        #[test]
        fn what_was_written_is_read(whole in whole(kind()), cut in any::<prop::sample::Index>()) {
            let bytes = rmp_serde::to_vec_named(&whole).expect("it serializes");
            let part = Part { flag: whole.flag, nothing: (Nothing, ()) };
            prop_assert_eq!(read::<Part>(&bytes).expect("the others are passed over"), part);
            prop_assert_eq!(read::<Whole>(&bytes).expect("sound"), whole);
            prop_assert!(read::<Whole>(&bytes[..cut.index(bytes.len())]).is_err(), "the end is missing");
        }

        #[test]
        fn any_bytes_have_an_answer(bytes in proptest::collection::vec(any::<u8>(), 0..60)) {
            let _ = (read::<Whole>(&bytes), read::<Kind>(&bytes), read::<Part>(&bytes));
            let _ = Decoder::new(&bytes, 64).skip();
        }
    }

    #[test]
    fn depth_is_limited() {
        let deep = (0..70).fold(Kind::Plain, |inner, _| {
            let nothing = Whole {
                signed: (0, 0, 0, 0),
                unsigned: (0, 0, 0, 0, 0),
                float: (0.0, 0.0),
                flag: false,
                map: [(0, vec![inner])].into(),
                bytes: bytes::Bytes::new(),
                hash: [0; 3],
                nothing: (Nothing, ()),
            };
            Kind::Named { inner: Some(Box::new(nothing)), letter: 'x' }
        });
        let bytes = rmp_serde::to_vec_named(&deep).expect("it serializes");
        assert!(read::<Kind>(&bytes).is_err());
    }
}
