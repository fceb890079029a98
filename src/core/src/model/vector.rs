//! Vector indexes: their definitions, and the entries that they have for items.
//!
//! An index has one entry for each item that has a fitting vector, and the index's partition key if there is one:
//!
//! | part | bytes |
//! |---|---|
//! | the packed vector | 4 for each dimension: 32-bit floats, little-endian. For the cosine, the vector is scaled to length 1 |
//! | the attributes of the search schema | the rest, encoded as an item. The numbers of inline filters are rounded to 64-bit floats |
//!
//! Source: Amazon DynamoDB Developer Guide, "Working with vector indexes".

use std::ops::RangeInclusive;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    AttributeName, AttributeValue, Corrupt, Item, KeyAttribute, KeySchema, Projected, codec,
    index::Unfit,
    key::{PartFault, put_part},
    limits::PARTITION_KEY_BYTES_MAX,
    lookup::{self, Entries, Stored},
    outline_of_item,
};

/// The most dimensions of a vector. Source of this and the next: Amazon DynamoDB Developer Guide, "Quotas in Amazon DynamoDB".
pub const DIMENSIONS_MAX: u32 = 4096;
/// The most inline filters of an index.
pub const FILTERS_MAX: usize = 18;
/// The numbers of the key spaces that hold the entries of vector indexes. A table can have one index in each.
#[doc(hidden)]
pub const SPACES: RangeInclusive<u8> = 10..=14;
const COMPONENT_BYTES: usize = size_of::<f32>();

/// How two vectors are compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DistanceFunction {
    /// 1 minus the cosine of their angle: from 0 to 2, and lower is nearer. It is 1 if either vector is zero.
    #[default]
    Cosine,
    /// The length of their difference. Lower is nearer.
    Euclidean,
    /// Their dot product. Higher is nearer.
    DotProduct,
}

impl DistanceFunction {
    /// Its name in DynamoDB.
    pub fn name(self) -> &'static str {
        match self {
            Self::Cosine => "COSINE",
            Self::Euclidean => "EUCLIDEAN",
            Self::DotProduct => "DOT_PRODUCT",
        }
    }

    /// The function with this name in DynamoDB.
    pub fn named(name: &str) -> Option<Self> {
        [Self::Cosine, Self::Euclidean, Self::DotProduct].into_iter().find(|function| function.name() == name)
    }

    /// Compares two packed vectors. Lower is nearer, whatever the function.
    pub(crate) fn distance(self, left: &[u8], right: &[u8]) -> f64 {
        match self {
            Self::Cosine => (1.0 - watertable_distance::dot_product(left, right)).clamp(0.0, 2.0),
            Self::Euclidean => watertable_distance::euclidean(left, right),
            Self::DotProduct => 0.0 - watertable_distance::dot_product(left, right),
        }
    }

    /// The score that clients get for a distance.
    #[doc(hidden)]
    pub fn score(self, distance: f64) -> f64 {
        match self {
            Self::Cosine | Self::Euclidean => distance,
            Self::DotProduct => 0.0 - distance,
        }
    }

    /// Packs a vector for comparisons by this function.
    #[doc(hidden)]
    pub fn pack(self, components: &[f32]) -> Vec<u8> {
        let divisor = match self {
            Self::Cosine => length_of(components),
            Self::Euclidean | Self::DotProduct => 1.0,
        };
        let mut packed = Vec::with_capacity(COMPONENT_BYTES * components.len());
        for component in components {
            let scaled = if divisor == 0.0 { 0.0 } else { f64::from(*component) / divisor };
            packed.extend_from_slice(&(scaled as f32).to_le_bytes());
        }
        packed
    }
}

fn length_of(components: &[f32]) -> f64 {
    let squares = components.iter().map(|component| f64::from(*component) * f64::from(*component));
    squares.sum::<f64>().sqrt()
}

/// The definition of a vector index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct VectorSchema {
    /// The key of its table.
    pub table: KeySchema,
    /// The attribute that holds the vector, as a list of numbers.
    pub attribute: AttributeName,
    /// The length of the vectors.
    pub dimensions: u32,
    /// How the vectors are compared.
    pub function: DistanceFunction,
    /// The partition key of the index (`HASH`). Each search is limited to one value of this attribute.
    pub partition: Option<KeyAttribute>,
    /// The inline filters: the attributes on which a search may have conditions.
    pub filters: Vec<KeyAttribute>,
    /// Which other attributes a search can return.
    pub projected: Projected,
}

/// A vector index, as the partitions of its table know it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct VectorIndex {
    /// The key space of its entries: one of [`SPACES`].
    pub space: u8,
    /// The revision of the table's indexes that created it. This distinguishes it from earlier indexes in the same space.
    pub revision: u64,
    /// Its definition.
    pub schema: VectorSchema,
}

/// Why a value is not a vector of an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VectorFault {
    /// The value is not a list.
    NotAList,
    /// The element at this position has this type, or is a number beyond the range of 32-bit floats.
    Element(usize, &'static str),
    /// The list has this length.
    Length(usize),
}

/// The 32-bit float that is nearest to a number, given as text. `None`: the number is too large.
#[doc(hidden)]
pub fn component(text: &str) -> Option<f32> {
    text.parse::<f32>().ok().filter(|component| component.is_finite())
}

/// Rounds a number to the nearest 64-bit float, as entries have the numbers of inline filters. Other values stay as they are.
pub(crate) fn rounded(value: AttributeValue) -> AttributeValue {
    let AttributeValue::N(number) = &value else { return value };
    let float = number.to_string().parse::<f64>().ok();
    let nearest = float.and_then(|float| format!("{float:e}").parse().ok());
    // The largest numbers would round to one that is out of range.
    nearest.map_or(value, AttributeValue::N)
}

impl VectorSchema {
    /// The attributes of its search schema: the partition key, then the inline filters.
    pub fn search_attributes(&self) -> impl Iterator<Item = &KeyAttribute> {
        self.partition.iter().chain(&self.filters)
    }

    /// The names of the attributes from which entries are made.
    pub(crate) fn source_names(&self) -> impl Iterator<Item = &AttributeName> {
        self.search_attributes().map(|attribute| &attribute.name).chain([&self.attribute])
    }

    /// The length of a packed vector.
    pub(crate) fn vector_bytes(&self) -> usize {
        COMPONENT_BYTES * self.dimensions as usize
    }

    /// Whether a search can return an attribute.
    pub(crate) fn holds(&self, name: &[u8]) -> bool {
        let is_name = |known: &AttributeName| known.as_str().as_bytes() == name;
        let is_always_held = || self.table.names().any(is_name) || self.source_names().any(is_name);
        match &self.projected {
            Projected::All => true,
            Projected::KeysOnly => is_always_held(),
            Projected::Include(names) => names.iter().any(is_name) || is_always_held(),
        }
    }

    /// Reads the vector in a value, which is in its stored form.
    pub(crate) fn components(&self, value: &[u8]) -> Result<Result<Vec<f32>, VectorFault>, Corrupt> {
        let Stored::L(elements) = Stored::read(value)? else { return Ok(Err(VectorFault::NotAList)) };
        let mut components = Vec::with_capacity(self.dimensions as usize);
        for (position, element) in elements.enumerate() {
            let element = element?;
            let text = lookup::number_text(element)?.and_then(|text| std::str::from_utf8(text).ok());
            match text.and_then(component) {
                Some(component) => components.push(component),
                None => {
                    let type_name = codec::decode_value(element)?.type_name();
                    return Ok(Err(VectorFault::Element(position, type_name)));
                }
            }
        }
        if components.len() != self.dimensions as usize {
            return Ok(Err(VectorFault::Length(components.len())));
        }
        Ok(Ok(components))
    }

    /// Checks the value of an attribute of the search schema.
    pub(crate) fn check_attribute(
        &self,
        attribute: &KeyAttribute,
        value: &AttributeValue,
    ) -> Result<(), Unfit> {
        let name = || attribute.name.clone();
        let is_partition_key = self.partition.as_ref() == Some(attribute);
        match put_part(attribute.kind, value, PARTITION_KEY_BYTES_MAX, &mut Vec::new()) {
            Err(PartFault::Type) => Err(Unfit::Type(name(), attribute.kind.type_name(), value.type_name())),
            Err(PartFault::Empty(kind)) if is_partition_key => Err(Unfit::Empty(name(), kind)),
            Err(PartFault::TooLong(bytes)) if is_partition_key => {
                Err(Unfit::TooLong(name(), bytes, PARTITION_KEY_BYTES_MAX))
            }
            Ok(()) | Err(PartFault::Empty(_) | PartFault::TooLong(_)) => Ok(()),
        }
    }

    /// The entry of an encoded item, in the layout above. `None`: the index has none for the item.
    ///
    /// An item that is older than the index may not fit it. An inline filter of another type then counts as missing.
    pub fn entry(&self, item: &[u8]) -> Result<Option<Bytes>, Corrupt> {
        let Some(value) = Entries::of_item(item).find(self.attribute.as_str())? else { return Ok(None) };
        let Ok(components) = self.components(value)? else { return Ok(None) };
        let values = outline_of_item(item, self.search_attributes().map(|attribute| &attribute.name))?;
        let fitting_value = |attribute: &KeyAttribute| {
            let value = values.get(&attribute.name)?;
            self.check_attribute(attribute, value).is_ok().then(|| value.clone())
        };
        let mut attributes = Item::new();
        if let Some(partition) = &self.partition {
            let Some(value) = fitting_value(partition) else { return Ok(None) };
            attributes.insert(partition.name.clone(), value);
        }
        for filter in &self.filters {
            if let Some(value) = fitting_value(filter) {
                attributes.insert(filter.name.clone(), rounded(value));
            }
        }
        let mut entry = self.function.pack(&components);
        codec::encode_item(&attributes, &mut entry);
        Ok(Some(entry.into()))
    }
}
