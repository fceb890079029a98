//! What must hold of any file that a user gives: for the fuzz targets, and for their corpus as an ordinary test.

use bytes::Bytes;
use serde_json::Value;
use watertable::model::{AttributeName, AttributeValue, KeyAttribute, KeySchema, KeyType, TableName};
use watertable_import::{Entry, Event, Limits, Options, Source, parse_value};
use watertable_template::Inputs;

/// Any file gives items that have the key, or errors.
fn load(bytes: &[u8]) {
    let id = AttributeName::parse("id").expect("a name");
    let key = KeySchema { partition: KeyAttribute { name: id.clone(), kind: KeyType::S }, sort: None };
    let table = TableName::parse("shop").expect("a name");
    let options = Options { limits: Limits::UPLOAD, ..Options::new(table, Some(key)) };
    let _ = Source::of_bytes("file", Bytes::copy_from_slice(bytes)).read(&options, &|_| (), &mut |event| {
        if let Event::Entry(Entry { change: Ok(change), .. }) = event {
            assert!(matches!(change.item.get(&id), Some(AttributeValue::S(_))), "{:?}", change.item);
        }
        Ok(())
    });
}

fn is_same(ours: &AttributeValue, theirs: &Value) -> bool {
    match (ours, theirs) {
        (AttributeValue::Null, Value::Null) => true,
        (AttributeValue::Bool(ours), Value::Bool(theirs)) => ours == theirs,
        (AttributeValue::S(ours), Value::String(theirs)) => ours == theirs,
        // Theirs are rounded.
        (AttributeValue::N(ours), Value::Number(theirs)) => {
            let both = ours.to_string().parse::<f64>().ok().zip(theirs.as_f64());
            both.is_some_and(|(ours, theirs)| (ours - theirs).abs() <= ours.abs() * 1e-12)
        }
        (AttributeValue::L(ours), Value::Array(theirs)) => {
            ours.len() == theirs.len() && ours.iter().zip(theirs).all(|(ours, theirs)| is_same(ours, theirs))
        }
        (AttributeValue::M(ours), Value::Object(theirs)) => {
            let has = |(name, ours): (&AttributeName, _)| {
                theirs.get(name.as_str()).is_some_and(|it| is_same(ours, it))
            };
            ours.len() == theirs.len() && ours.iter().all(has)
        }
        _ => false,
    }
}

/// What our parser and serde's both accept, they read alike.
pub fn json(bytes: &[u8]) {
    load(bytes);
    let Ok(text) = str::from_utf8(bytes) else { return };
    let _ = parse_value(text, true);
    if let (Ok(ours), Ok(theirs)) = (parse_value(text, false), serde_json::from_str::<Value>(text)) {
        assert!(is_same(&ours, &theirs), "{text}");
    }
}

/// The bytes follow the marker of Ion's version.
pub fn ion(bytes: &[u8]) {
    load(&[b"$ion_1_0 ", bytes].concat());
}

/// Any text is a template or a fault, and faults name a line that it has.
pub fn template(text: &str) {
    let faults = match watertable_template::read(text, &Inputs::default()) {
        Ok(wanted) => wanted.warnings,
        Err(fault) => vec![fault],
    };
    let lines = text.split(['\n', '\r']).count() + 1;
    assert!(faults.iter().all(|fault| (1..=lines).contains(&fault.line)), "{faults:?}");
}
