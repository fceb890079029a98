//! The memory that a request takes once it is decoded, estimated before it is.
//!
//! An empty message is two bytes on the wire and may be hundreds in memory. A request of the largest size could be a list of
//! eight million, and the limits of its operation are checked only after it is decoded.

use std::sync::LazyLock;

use bytes::Buf;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MessageDescriptor};
use tonic::Status;

use super::wire::DESCRIPTORS;

/// All messages and services of `proto/`.
pub static DESCRIBED: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(DESCRIPTORS).expect("the build makes sound descriptors"));

/// The package that clients speak. Other nodes are trusted.
const PUBLIC: &str = "watertable.v1";
/// Most memory of a decoded request, besides its bytes. Room for values of 60,000 maps, or 500,000 elements of lists.
const WEIGHT_MAX: usize = 52 << 20;
/// The most that [`weight_of`] returns.
const FIELD_BYTES_MAX: usize = 2560;
/// What a number with an exponent may take as stored.
const NUMBER_BYTES: usize = 176;
/// prost refuses deeper messages.
const DEPTH_MAX: usize = 100;

/// Errors: `InvalidArgument` if the message has too many parts. Whether it is malformed is left to its decoder.
pub(super) fn check(package: &str, name: &str, bytes: &[u8]) -> Result<(), Status> {
    if package != PUBLIC || bytes.len() / 2 * FIELD_BYTES_MAX <= WEIGHT_MAX || !name.ends_with("Request") {
        return Ok(());
    }
    let Some(message) = DESCRIBED.get_message_by_name(&format!("{package}.{name}")) else { return Ok(()) };
    let mut weight = 0;
    weigh(&message, bytes, DEPTH_MAX, &mut weight);
    if weight > WEIGHT_MAX {
        return Err(Status::invalid_argument(
            "the request has too many parts: send it as several smaller ones",
        ));
    }
    Ok(())
}

/// Adds the fields of a message to `weight`. Stops with `None` once that is too much, or where decoding would fail.
fn weigh(message: &MessageDescriptor, mut bytes: &[u8], depth: usize, weight: &mut usize) -> Option<()> {
    let is_value = message.name() == "AttributeValue"
        || message.full_name().starts_with("watertable.v1.AttributeValue.");
    let mut previous = 0;
    while bytes.has_remaining() {
        let (number, wire_type) = decode_key(&mut bytes).ok()?;
        let field = (wire_type == WireType::LengthDelimited).then(|| message.get_field(number)).flatten();
        let Some(field) = field else {
            skip_field(wire_type, number, &mut bytes, DecodeContext::default()).ok()?;
            continue;
        };
        let length = usize::try_from(decode_varint(&mut bytes).ok()?).ok()?;
        let contents = bytes.split_off(..length)?;
        *weight += weight_of(&field, is_value, std::mem::replace(&mut previous, number) != number);
        match field.kind() {
            // An item stays encoded.
            Kind::Message(inner) if inner.name() != "Item" => {
                weigh(&inner, contents, depth.checked_sub(1)?, weight)?
            }
            Kind::String if is_value && (field.name() == "n" || message.name() == "NumberSet") => {
                *weight +=
                    NUMBER_BYTES * usize::from(contents.iter().any(|byte| matches!(byte, b'e' | b'E')));
            }
            _ => {}
        }
        if *weight > WEIGHT_MAX {
            return None;
        }
    }
    Some(())
}

/// About the memory of one occurrence of a field, and of what the operation makes of it. Lists and maps double their
/// capacity; the first element of a list allocates room for four, the first entry of a map for eleven.
fn weight_of(field: &FieldDescriptor, is_in_value: bool, is_first: bool) -> usize {
    match (is_in_value, is_first) {
        (true, true) if field.is_map() => 720,
        (true, false) if field.is_map() => 144,
        (true, true) if field.is_list() => 176,
        (true, false) if field.is_list() => 80,
        (true, _) => 8,
        (false, true) if field.is_map() || field.is_list() => FIELD_BYTES_MAX,
        (false, _) if field.is_list() => 512,
        (false, _) => 256,
    }
}

#[cfg(test)]
mod tests {
    use prost::{Message, Name};

    use super::*;
    use crate::rpc::{
        item::{Item, value_to_wire},
        wire::v1,
    };
    use watertable_core::model::{AttributeValue, Item as ModelItem};

    fn is_taken<M: Message + Name>(message: &M) -> bool {
        check(M::PACKAGE, M::NAME, &message.encode_to_vec()).is_ok()
    }

    fn nulls(count: usize) -> AttributeValue {
        AttributeValue::L(vec![AttributeValue::Null; count])
    }

    #[test]
    fn long_lists_of_empty_messages_are_refused_at_any_depth() {
        assert!(!is_taken(&v1::BundleRequest { calls: vec![v1::BundledCall::default(); 200_000] }));
        let keys =
            v1::KeysOfTable { attributes_to_get: vec![String::new(); 1_100_000], ..Default::default() };
        assert!(!is_taken(&v1::BatchGetItemRequest { requests: vec![keys], ..Default::default() }));
    }

    #[test]
    fn maps_weigh_more_than_their_entries() {
        let update = |count| {
            let map = AttributeValue::M([("a".parse().expect("a name"), AttributeValue::Null)].into());
            let values = [(":v".to_owned(), value_to_wire(&AttributeValue::L(vec![map; count])))].into();
            v1::UpdateItemRequest { expression_attribute_values: values, ..Default::default() }
        };
        assert!(is_taken(&update(60_000)));
        assert!(!is_taken(&update(70_000)));
    }

    #[test]
    fn the_largest_values_and_items_are_taken() {
        let values = [(":v".to_owned(), value_to_wire(&nulls(204_800)))].into();
        assert!(is_taken(&v1::UpdateItemRequest {
            expression_attribute_values: values,
            ..Default::default()
        }));
        let name = watertable_core::model::AttributeName::parse("v").expect("a name");
        let item =
            Item::encode(&ModelItem::from(std::collections::BTreeMap::from([(name, nulls(2_000_000))])));
        assert!(
            is_taken(&v1::PutItemRequest { item: Some(item), ..Default::default() }),
            "it is not decoded"
        );
    }
}
