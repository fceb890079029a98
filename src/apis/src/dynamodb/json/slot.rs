//! Where the values of a request go.
//!
//! serde compiles a parser for each type, and the protocol has hundreds. Here a type only names the [`Slot`] that it is, and
//! one parser fills all slots.

use std::collections::BTreeMap;

use serde::{
    Deserialize,
    de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess},
};

use super::{
    Amount, Attributes, Boolean, Characters, Form, Integer, List, Long, Map, Maybe, NUMBER, Name, Text,
    Timestamp, Truth, Value, Visit, charge, java_class, java_map,
    kind::{Numeral, Place, Wanted},
    skip,
};

/// Maximum members of a list or map outside attribute values, because structures take more memory than their text. Far
/// above every limit of DynamoDB, and far below what fits into a body.
pub(super) const MEMBERS_MAX: usize = 20_000;

/// A value that is to be read, by its kind.
pub(in crate::dynamodb) enum Slot<'a> {
    Text(&'a mut Text),
    Integer(&'a mut Integer),
    Long(&'a mut Long),
    Boolean(&'a mut Boolean),
    Timestamp(&'a mut Timestamp),
    Value(&'a mut Value),
    Attributes(&'a mut Attributes),
    List(&'a mut dyn Elements),
    Map(&'a mut dyn Pairs),
    Structure(&'a mut dyn Members),
    /// Any value, which is skipped.
    Unread,
}

/// A type of the protocol. A value starts as the default, and is then read into.
pub(in crate::dynamodb) trait FromJson: Default {
    /// The name of its Java class, for the texts of faults.
    fn class() -> String;

    fn slot(&mut self) -> Slot<'_>;
}

/// A structure of the protocol.
pub(in crate::dynamodb) trait Members {
    /// Its name in the service's model.
    fn name(&self) -> &'static str;

    /// The member with this name, if the structure has one.
    fn member(&mut self, name: &str) -> Option<&mut dyn Member>;
}

impl<T: Members + Default> FromJson for T {
    fn class() -> String {
        java_class(T::default().name())
    }

    fn slot(&mut self) -> Slot<'_> {
        Slot::Structure(self)
    }
}

/// A member of a structure.
pub(in crate::dynamodb) trait Member {
    /// Makes it absent.
    fn clear(&mut self);

    /// Gives it a new value, to be read into.
    fn renew(&mut self) -> Slot<'_>;
}

impl<T: FromJson> Member for Option<T> {
    fn clear(&mut self) {
        *self = None;
    }

    fn renew(&mut self) -> Slot<'_> {
        self.insert(T::default()).slot()
    }
}

/// The elements of a list.
pub(in crate::dynamodb) trait Elements {
    /// The memory of one element.
    fn element_bytes(&self) -> usize;

    /// Appends an element, to be read into.
    fn append(&mut self) -> Slot<'_>;
}

impl<T: FromJson> Elements for Vec<T> {
    fn element_bytes(&self) -> usize {
        size_of::<T>()
    }

    fn append(&mut self) -> Slot<'_> {
        self.push_mut(T::default()).slot()
    }
}

impl<T: FromJson> FromJson for List<T> {
    fn class() -> String {
        format!("java.util.List<{}>", T::class())
    }

    fn slot(&mut self) -> Slot<'_> {
        Slot::List(&mut self.0)
    }
}

/// The keys and values of a map.
pub(in crate::dynamodb) trait Pairs {
    /// The Java class of the map.
    fn class(&self) -> String;

    fn count(&self) -> usize;

    /// The memory of one pair.
    fn pair_bytes(&self) -> usize;

    /// Gives a key a new value, to be read into.
    fn renew(&mut self, key: String) -> Slot<'_>;
}

impl<T: FromJson> Pairs for BTreeMap<String, T> {
    fn class(&self) -> String {
        java_map::<T>()
    }

    fn count(&self) -> usize {
        self.len()
    }

    fn pair_bytes(&self) -> usize {
        size_of::<(String, T)>()
    }

    fn renew(&mut self, key: String) -> Slot<'_> {
        self.entry(key).insert_entry(T::default()).into_mut().slot()
    }
}

impl<T: FromJson> FromJson for Map<T> {
    fn class() -> String {
        java_map::<T>()
    }

    fn slot(&mut self) -> Slot<'_> {
        Slot::Map(&mut self.0)
    }
}

/// Implements `FromJson` for types that have a slot of their name.
macro_rules! scalars {
    ($($name:ident: $class:expr;)*) => {$(
        impl FromJson for $name {
            fn class() -> String {
                $class
            }

            fn slot(&mut self) -> Slot<'_> {
                Slot::$name(self)
            }
        }
    )*};
}

scalars! {
    Text: "java.lang.String".to_owned();
    Integer: "java.lang.Integer".to_owned();
    Long: "java.lang.Long".to_owned();
    Boolean: "java.lang.Boolean".to_owned();
    Timestamp: "java.util.Date".to_owned();
    Value: java_class("AttributeValue");
    Attributes: java_map::<Value>();
}

impl Slot<'_> {
    /// Reads a value that is present.
    pub(super) fn read<'de, D: Deserializer<'de>>(self, from: D, place: Place) -> Result<(), D::Error> {
        match self {
            Self::Text(text) => text.0 = Visit(Characters(str::to_owned)).deserialize(from)?,
            Self::Integer(integer) => {
                *integer = Visit(Amount("Integer", |it| Some(Integer::nearest(it)))).deserialize(from)?;
            }
            Self::Long(long) => long.0 = Visit(Amount("Long", |it| Some(it.integer()))).deserialize(from)?,
            Self::Boolean(boolean) => boolean.0 = Visit(Truth).deserialize(from)?,
            Self::Timestamp(time) => {
                time.0 = Visit(Amount("Date", Numeral::milliseconds)).deserialize(from)?
            }
            Self::Value(value) => *value = Value::read(from, place)?,
            Self::Attributes(attributes) => *attributes = Attributes::read(from, place)?,
            Self::List(elements) => Visit(ListForm { elements, place }).deserialize(from)?,
            Self::Map(pairs) => Visit(MapForm { pairs, place }).deserialize(from)?,
            Self::Structure(members) => Visit(StructureForm { members, place }).deserialize(from)?,
            Self::Unread => _ = IgnoredAny::deserialize(from)?,
        }
        Ok(())
    }
}

/// Reads into a slot that is made only if there is a value.
struct Seed<F> {
    slot: F,
    place: Place,
}

impl<'a, F: FnOnce() -> Slot<'a>> Seed<F> {
    fn new(slot: F, place: Place) -> Self {
        Self { slot, place }
    }
}

impl<'de, 'a, F: FnOnce() -> Slot<'a>> DeserializeSeed<'de> for Seed<F> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        (self.slot)().read(deserializer, self.place)
    }
}

fn too_many<E: serde::de::Error>() -> E {
    E::custom(format_args!("A list or map of a request has at most {MEMBERS_MAX} members"))
}

struct ListForm<'a> {
    elements: &'a mut dyn Elements,
    place: Place,
}

impl<'de> Form<'de> for ListForm<'_> {
    type Output = ();

    fn wanted(&self) -> Wanted {
        Wanted::List
    }

    fn place(&self) -> Place {
        self.place
    }

    fn list<A: SeqAccess<'de>>(self, mut list: A) -> Result<(), A::Error> {
        let mut count = 0;
        while list.next_element_seed(Seed::new(|| self.elements.append(), Place::ELEMENT))?.is_some() {
            if count == MEMBERS_MAX {
                return Err(too_many());
            }
            // A list begins with room for four, and doubles.
            charge(self.elements.element_bytes() * if count == 0 { 4 } else { 2 })?;
            count += 1;
        }
        Ok(())
    }
}

struct MapForm<'a> {
    pairs: &'a mut dyn Pairs,
    place: Place,
}

impl<'de> Form<'de> for MapForm<'_> {
    type Output = ();

    fn wanted(&self) -> Wanted {
        Wanted::Map(self.pairs.class())
    }

    fn place(&self) -> Place {
        self.place
    }

    fn map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(name) = map.next_key_seed(Name)? {
            let number = name == NUMBER;
            if number && self.pairs.class() == java_map::<Text>() {
                return self.numeral(map.next_value_seed(Visit(Characters(Numeral::of)))?);
            }
            let count = self.pairs.count();
            if count == MEMBERS_MAX {
                return Err(too_many());
            }
            // A map begins with room for eleven, and is half full.
            charge(self.pairs.pair_bytes() * if count == 0 { 11 } else { 2 })?;
            let place = if number { self.place.of_map() } else { Place::ELEMENT };
            map.next_value_seed(Seed::new(|| self.pairs.renew(name.into_owned()), place))?;
        }
        Ok(())
    }
}

struct StructureForm<'a> {
    members: &'a mut dyn Members,
    place: Place,
}

impl<'de> Form<'de> for StructureForm<'_> {
    type Output = ();

    fn wanted(&self) -> Wanted {
        Wanted::Structure(java_class(self.members.name()))
    }

    fn place(&self) -> Place {
        self.place
    }

    fn map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        while let Some(name) = map.next_key_seed(Name)? {
            if name == NUMBER {
                return self.numeral(map.next_value_seed(Visit(Characters(Numeral::of)))?);
            }
            let Some(member) = self.members.member(&name) else {
                skip(&mut map)?;
                continue;
            };
            if map.next_value_seed(Maybe(Seed::new(|| member.renew(), Place::FIELD)))?.is_none() {
                member.clear();
            }
        }
        Ok(())
    }
}
