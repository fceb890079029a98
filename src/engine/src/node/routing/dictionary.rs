//! Encodes requests for other nodes. Since format 8, large names and values that expressions repeat are sent only once.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use watertable_core::{
    expression::sharing::{Dictionary, Leaf, Leaves},
    model::format::Unreadable,
    partition::{Write, WriteAction},
};

use super::{
    request::{GetItems, WriteItems, decode, encode},
    wire::AnyRequest,
};

/// With fewer repeated bytes, a dictionary is not worth its time.
const REPEATED_BYTES_MIN: usize = 16 * 1024;

/// Takes the place of an [`AnyRequest`], which has no variant of this name.
#[derive(Serialize, Deserialize)]
enum Message {
    WithDictionary(Dictionary, AnyRequest),
}

impl Leaves for AnyRequest {
    fn visit(&mut self, visit: &mut dyn FnMut(Leaf<'_>)) {
        match self {
            Self::Write(WriteItems(writes)) => writes.visit(visit),
            Self::Step(step) => step.visit(visit),
            Self::Get(GetItems { projection, .. }) => projection.visit(visit),
            Self::Read(read) => read.select.visit(visit),
            Self::SearchVectors(page) => page.search.visit(visit),
            _ => {}
        }
    }
}

impl AnyRequest {
    /// Encodes it for another node.
    pub(crate) fn to_message(&self) -> Bytes {
        if self.may_have_expressions() {
            let mut request = self.clone();
            if request.repeated_bytes() >= REPEATED_BYTES_MIN {
                return encode(&Message::WithDictionary(Dictionary::extract(&mut request), request));
            }
        }
        encode(self)
    }

    /// Decodes the message of a node of any version.
    pub(crate) fn from_message(bytes: &[u8]) -> Result<Self, Unreadable> {
        decode(bytes).or_else(|error| {
            let Ok(Message::WithDictionary(dictionary, mut request)) = decode(bytes) else {
                return Err(error);
            };
            let incomplete = || Unreadable::Unknown("its dictionary is incomplete".to_owned());
            dictionary.restore(&mut request).map(|()| request).ok_or_else(incomplete)
        })
    }

    fn may_have_expressions(&self) -> bool {
        let has_any =
            |write: &Write| write.condition.is_some() || matches!(write.action, WriteAction::Update { .. });
        match self {
            Self::Write(WriteItems(writes)) => writes.iter().any(has_any),
            Self::Get(GetItems { projection, .. }) => projection.is_some(),
            Self::Step(_) | Self::Read(_) | Self::SearchVectors(_) => true,
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use watertable_core::{
        expression::{Kind, Placeholders, parse},
        model::AttributeValue,
        partition::ReturnImage,
    };

    /// A write that uses a name and a value of 10 KB, each a hundred times.
    fn write() -> Write {
        let names = [("#n".to_owned(), "n".repeat(10_000))];
        let large = AttributeValue::L(vec![AttributeValue::S("v".repeat(10_000))]);
        let values = [(":v".to_owned(), large), (":w".to_owned(), AttributeValue::Null)];
        let mut placeholders = Placeholders::new(Some(names.into()), Some(values.into())).unwrap();
        let condition = parse(Kind::Condition, &["a.#n = :v"; 99].join(" OR ")).unwrap();
        let update = parse(Kind::Update, "SET #n = if_not_exists(b, :v), c = :w REMOVE d[1]").unwrap();
        Write {
            key: Bytes::new(),
            action: WriteAction::Update {
                key: Bytes::new(),
                update: placeholders.update(&update).unwrap(),
                legacy: false,
            },
            condition: Some(placeholders.condition(&condition).unwrap()),
            returns: ReturnImage::Nothing,
            returns_item_on_failure: false,
            reports_size: false,
            call: None,
            writer: None,
        }
    }

    #[test]
    fn a_message_has_each_name_and_value_once_and_its_receiver_shares_them() {
        let message = AnyRequest::from(WriteItems(vec![write()])).to_message();
        assert!(message.len() < 40_000, "{} bytes", message.len());
        let Ok(AnyRequest::Write(WriteItems(mut writes))) = AnyRequest::from_message(&message) else {
            panic!("no write")
        };
        assert_eq!(writes, [write()]);
        assert_eq!(writes.repeated_bytes(), write().repeated_bytes());
    }
}
