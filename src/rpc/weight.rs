//! The memory that a request takes once it is decoded, estimated before it is.
//!
//! An empty message is two bytes on the wire and may be hundreds in memory. A request of the largest size could be a list of
//! eight million, and the limits of its operation are checked only after it is decoded.

use std::sync::LazyLock;

use bytes::Buf;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_reflect::{DescriptorPool, Kind, MessageDescriptor};
use tonic::Status;

use super::wire::DESCRIPTORS;

/// All messages and services of `proto/`.
pub static DESCRIBED: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(DESCRIPTORS).expect("the build makes sound descriptors"));

/// The package that clients speak. Other nodes are trusted.
const PUBLIC: &str = "watertable.v1";
/// Most memory of a decoded request, besides its bytes. Room for a million values: five items of the largest size have no more.
const WEIGHT_MAX: usize = 32 << 20;
/// About the memory of a string or an attribute value, and of any other message.
const VALUE_BYTES: usize = 32;
const MESSAGE_BYTES: usize = 256;
/// prost refuses deeper messages.
const DEPTH_MAX: usize = 100;

/// Errors: `InvalidArgument` if the message has too many parts. Whether it is malformed is left to its decoder.
pub(super) fn check(package: &str, name: &str, bytes: &[u8]) -> Result<(), Status> {
    if package != PUBLIC || bytes.len() / 2 * MESSAGE_BYTES <= WEIGHT_MAX {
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
    while bytes.has_remaining() {
        let (number, wire_type) = decode_key(&mut bytes).ok()?;
        let field = (wire_type == WireType::LengthDelimited).then(|| message.get_field(number)).flatten();
        let Some(field) = field else {
            skip_field(wire_type, number, &mut bytes, DecodeContext::default()).ok()?;
            continue;
        };
        let length = usize::try_from(decode_varint(&mut bytes).ok()?).ok()?;
        let contents = bytes.split_off(..length)?;
        match field.kind() {
            // An item stays encoded.
            Kind::Message(inner) if inner.name() != "Item" => {
                let is_value = inner.full_name().starts_with("watertable.v1.AttributeValue.")
                    || inner.name() == "AttributeValue";
                *weight += if is_value { VALUE_BYTES } else { MESSAGE_BYTES };
                weigh(&inner, contents, depth.checked_sub(1)?, weight)?;
            }
            _ => *weight += VALUE_BYTES,
        }
        if *weight > WEIGHT_MAX {
            return None;
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use prost::{Message, Name};

    use super::*;
    use crate::{
        model::{AttributeValue, Item as ModelItem},
        rpc::{
            item::{Item, value_to_wire},
            wire::v1,
        },
    };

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
    fn the_largest_values_and_items_are_taken() {
        let values = [(":v".to_owned(), value_to_wire(&nulls(204_800)))].into();
        assert!(is_taken(&v1::UpdateItemRequest {
            expression_attribute_values: values,
            ..Default::default()
        }));
        let name = crate::model::AttributeName::parse("v").expect("a name");
        let item =
            Item::encode(&ModelItem::from(std::collections::BTreeMap::from([(name, nulls(2_000_000))])));
        assert!(
            is_taken(&v1::PutItemRequest { item: Some(item), ..Default::default() }),
            "it is not decoded"
        );
    }
}
