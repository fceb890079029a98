//! A program that uses the value types of `model` as released from 0.2 to 0.4. Only add to it: see [`rust_client`](super::rust_client).

use std::collections::{BTreeMap, BTreeSet, HashSet};

use bytes::Bytes;
use watertable::model::id::{GroupId, NodeId};
use watertable::model::{
    AttributeName, AttributeValue, Corrupt, Error, HashRange, Item, ItemKey, KeyAttribute, KeySchema,
    KeyType, Number, Projected, StreamViewType, TableName,
};

type Outcome = Result<(), Box<dyn std::error::Error + Send + Sync>>;

#[test]
fn names() -> Outcome {
    let table = TableName::parse("orders")?;
    assert_eq!(
        [table.clone(), "orders".parse()?],
        [TableName::try_from("orders".to_owned())?, table.clone()]
    );
    assert!(table == "orders");
    assert_eq!([table.to_string(), String::from(table.clone())], [table.as_str(), table.as_ref()]);
    assert_eq!(TableName::faults("a!", 2).count(), 2);
    let name = AttributeName::parse("id")?;
    assert_eq!([name.clone(), "id".parse()?], [AttributeName::try_from("id".to_owned())?, name.clone()]);
    assert!(name == "id");
    assert_eq!([name.to_string(), String::from(name.clone())], [name.as_str(), name.as_ref()]);
    assert_eq!(serde_json::from_value::<TableName>(serde_json::to_value(&table)?)?, table);
    Ok(())
}

#[test]
fn numbers() -> Outcome {
    let (half, two): (Number, Number) = ("0.50".parse()?, Number::from(2_u64));
    assert_eq!(half.checked_add(&two)?.to_string(), "2.5");
    assert_eq!(half.checked_sub(&two)?, Number::parse("-15E-1")?);
    assert_eq!((two.negated(), two.to_i64(), half.to_i64()), (Number::from(-2_i64), Some(2), None));
    assert!(Number::ZERO.is_zero() && two.negated().is_negative() && half < two);
    assert_eq!(two.size(), 2);
    let mut encoded = Vec::new();
    half.encode_ordered(&mut encoded);
    assert_eq!(Number::decode_ordered(&encoded), Some((half, encoded.len())));
    Ok(())
}

#[test]
fn values() -> Outcome {
    let (text, number, bytes) = ("a".to_owned(), Number::from(1_u64), Bytes::from_static(b"a"));
    let values = [
        AttributeValue::S(text.clone()),
        AttributeValue::N(number),
        AttributeValue::B(bytes.clone()),
        AttributeValue::Bool(true),
        AttributeValue::Null,
        AttributeValue::M(BTreeMap::from([(AttributeName::parse("a")?, AttributeValue::Null)])),
        AttributeValue::L(vec![AttributeValue::Null]),
        AttributeValue::Ss(BTreeSet::from([text.clone()])),
        AttributeValue::Ns(BTreeSet::from([number])),
        AttributeValue::Bs(BTreeSet::from([bytes.clone()])),
    ];
    for value in &values {
        // DynamoDB has these ten types, so programs match them without a wildcard.
        let name = match value {
            AttributeValue::S(_) => "S",
            AttributeValue::N(_) => "N",
            AttributeValue::B(_) => "B",
            AttributeValue::Bool(_) => "BOOL",
            AttributeValue::Null => "NULL",
            AttributeValue::M(_) => "M",
            AttributeValue::L(_) => "L",
            AttributeValue::Ss(_) => "SS",
            AttributeValue::Ns(_) => "NS",
            AttributeValue::Bs(_) => "BS",
        };
        assert_eq!(value.type_name(), name);
        assert!(value.size() > 0 && value.nests_within(2));
        value.check_nesting()?;
    }
    assert_eq!(AttributeValue::string_set(vec![text])?, values[7]);
    assert_eq!(AttributeValue::number_set(vec![number])?, values[8]);
    assert_eq!(AttributeValue::binary_set(vec![bytes])?, values[9]);
    assert_eq!(HashSet::from(values).len(), 10);
    Ok(())
}

#[test]
fn items() -> Outcome {
    let (id, value) = (AttributeName::parse("id")?, AttributeValue::S("abc".into()));
    let mut item = Item::new();
    assert!(item.is_empty() && item == Item::default());
    assert_eq!(item.insert(id.clone(), AttributeValue::Null), None);
    *item.get_mut("id").ok_or("no id")? = value.clone();
    assert_eq!((item.get("id"), item.contains(&id), item.len(), item.size()), (Some(&value), true, 1, 5));
    item.validate()?;
    let map = BTreeMap::from([(id.clone(), value.clone())]);
    assert_eq!((item.as_map(), &item.clone().into_map()), (&map, &map));
    assert!(item.iter().eq(&item));
    assert_eq!(item.clone().into_iter().collect::<Item>(), Item::from(map));
    assert_eq!(serde_json::from_value::<Item>(serde_json::to_value(&item)?)?, item);
    assert_eq!(item.remove(&id), Some(value));
    Ok(())
}

#[test]
fn keys() -> Outcome {
    let schema = KeySchema {
        partition: KeyAttribute { name: "id".parse()?, kind: KeyType::S },
        sort: Some(KeyAttribute { name: "at".parse()?, kind: KeyType::N }),
    };
    let (id, at) = (AttributeValue::S("a".into()), AttributeValue::N(1_u64.into()));
    let key: Item = schema.names().cloned().zip([id.clone(), at.clone()]).collect();
    let encoded: ItemKey = schema.key_of_item(&key)?;
    assert_eq!(schema.key_of_key(&key)?, ItemKey::from_bytes(encoded.clone().into_bytes())?);
    assert_eq!([schema.partition_prefix(&id)?, schema.sort_suffix(&at)?].concat(), encoded.as_bytes());
    assert_eq!(schema.decode_key(encoded.as_bytes())?, key);
    assert!(schema.is_key("at") && !schema.encoded_key(encoded.as_bytes())?.is_empty());
    assert_eq!([KeyType::S, KeyType::N, KeyType::B].map(KeyType::type_name), ["S", "N", "B"]);
    let Corrupt { what, offset, .. } = schema.decode_key(b"").expect_err("it is too short");
    assert!(!what.is_empty() && offset == 0);

    let all = HashRange { first: 0, last: u64::MAX };
    assert!(all == HashRange::FULL && all.contains(encoded.hash()));
    assert_eq!(all.halves().map(|(low, high)| vec![low, high]), Some(HashRange::split_even(2)));
    assert_eq!((all.first_key(), all.end_key()), ([0; 8], None));
    assert_eq!((GroupId::CATALOG, NodeId(1).to_string()), (GroupId(0), "1".to_owned()));
    Ok(())
}

/// Since 0.3.
#[test]
fn cuts_of_hash_ranges() -> Outcome {
    let range = HashRange { first: 10, last: 19 };
    let cuts: Vec<u64> = range.even_cuts(2).ok_or("too narrow")?;
    let parts: Vec<HashRange> = range.cut(&cuts).ok_or("invalid cuts")?;
    assert_eq!(parts.iter().map(HashRange::width).collect::<Vec<u128>>(), [5, 5]);
    assert!(range.overlaps(parts[0]) && !parts[0].overlaps(parts[1]));
    Ok(())
}

#[test]
fn views_and_projections() -> Outcome {
    use StreamViewType::{KeysOnly, NewAndOldImages, NewImage, OldImage};
    assert_eq!(StreamViewType::ALL, [KeysOnly, NewImage, OldImage, NewAndOldImages]);
    assert_eq!(
        (StreamViewType::parse(NewImage.name()), NewImage.to_string()),
        (Some(NewImage), "NEW_IMAGE".into())
    );
    assert!(NewImage.shows_new() && !NewImage.shows_old());
    let included = Projected::Include(BTreeSet::from([AttributeName::parse("total")?]));
    assert!(![Projected::All, Projected::KeysOnly].contains(&included));
    Ok(())
}

/// Names every variant of 0.2 with its fields.
fn subject(error: &Error) -> &'static str {
    #[allow(unreachable_patterns, reason = "errors may get more variants")]
    match error {
        Error::TableName { text: _, demand: _ } | Error::AttributeNameEmpty | Error::AttributeNameTooLong => {
            "name"
        }
        Error::NotANumber { text: _ } | Error::NumberExponent { text: _ } => "number",
        Error::NumberTooPrecise | Error::NumberOverflow | Error::NumberUnderflow => "number",
        Error::SetEmpty { type_name: _ } | Error::SetDuplicates { type_name: _, ordered: _, sent: _ } => {
            "set"
        }
        Error::NullFalse | Error::ValueNull { name: _ } | Error::ValueEmpty | Error::ValueAmbiguous => {
            "value"
        }
        Error::Malformed { what: _ } | Error::NestingTooDeep | Error::NestingUnreadable => "value",
        Error::ItemTooLarge | Error::Index(_) => "item",
        Error::KeyMissing { name: _ } | Error::KeyType { name: _, expected: _, actual: _ } => "key",
        Error::KeyEmpty { name: _, kind: _ } | Error::KeyMismatch => "key",
        Error::PartitionKeyTooLong | Error::SortKeyTooLong => "key",
        _ => "other",
    }
}

#[test]
fn errors() {
    let errors =
        [TableName::parse("a").err(), Number::parse("a").err(), AttributeValue::string_set(vec![]).err()];
    let errors = errors.map(|error| error.expect("it is invalid"));
    assert_eq!(errors.each_ref().map(subject), ["name", "number", "set"]);
    assert!(!errors[0].is_unreadable() && !errors[0].older_text().is_empty());
}
