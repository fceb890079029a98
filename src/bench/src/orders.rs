//! Items that look like real ones: many attributes, whose values are ids, times, amounts and words.
//!
//! Each kind of field has a length of its own. So a run of marks in an encoded request tells what belongs there.

use std::collections::BTreeMap;

use watertable_core::model::{AttributeName, AttributeValue};

const MARK: u8 = b'`';
/// About the size of an order without lines, and of a line.
const BASE_BYTES: usize = 300;
const LINE_BYTES: usize = 90;

/// In a pattern, `#` is a digit, `%` a hexadecimal one, and a run of `*` is words.
const ID: &str = "%%%%%%%%-%%%%-4%%%-a%%%-%%%%%%%%%%%%";
const TIME: &str = "2026-10-1#T1#:3#:4#.###Z";
const EMAIL: &str = "%%%%%%%%%%@example.com";
const PLACE: &str = "****************";
const POSTCODE: &str = "#####";
const SKU: &str = "SKU-######";
const TITLE: &str = "********************************";
const AMOUNT: &str = "###.##";
const PATTERNS: [&str; 8] = [ID, TIME, EMAIL, PLACE, POSTCODE, SKU, TITLE, AMOUNT];

const WORDS: [&str; 32] = [
    "small", "large", "black", "white", "green", "wooden", "steel", "cotton", "leather", "folding",
    "wireless", "classic", "garden", "kitchen", "office", "travel", "chair", "table", "lamp", "kettle",
    "jacket", "blanket", "charger", "bottle", "north", "harbour", "mill", "bridge", "market", "station",
    "valley", "lane",
];

/// An order of about this size, with marks for its fields.
pub(super) fn order(bytes: usize) -> BTreeMap<AttributeName, AttributeValue> {
    let field = |pattern: &str| AttributeValue::S(char::from(MARK).to_string().repeat(pattern.len()));
    let one = AttributeValue::N("1".parse().expect("a number"));
    let line = map([
        ("sku", field(SKU)),
        ("title", field(TITLE)),
        ("unitPrice", field(AMOUNT)),
        ("quantity", one),
        ("isGift", AttributeValue::Bool(false)),
    ]);
    let address = map([("street", field(PLACE)), ("city", field(PLACE)), ("postcode", field(POSTCODE))]);
    let lines = (bytes.saturating_sub(BASE_BYTES) + LINE_BYTES / 2) / LINE_BYTES;
    map([
        ("customerId", field(ID)),
        ("paymentId", field(ID)),
        ("email", field(EMAIL)),
        ("createdAt", field(TIME)),
        ("status", AttributeValue::S("CONFIRMED".to_owned())),
        ("total", field(AMOUNT)),
        ("shippingAddress", AttributeValue::M(address)),
        ("lines", AttributeValue::L(vec![AttributeValue::M(line); lines])),
    ])
}

fn map<const N: usize>(attributes: [(&str, AttributeValue); N]) -> BTreeMap<AttributeName, AttributeValue> {
    let name = |name| AttributeName::parse(name).expect("a short name");
    attributes.into_iter().map(|(text, value)| (name(text), value)).collect()
}

/// A field in an encoded request.
#[derive(Clone)]
pub(super) struct Field {
    at: usize,
    pattern: &'static str,
}

impl Field {
    /// Finds the marks of all fields.
    pub(super) fn find_all(request: &[u8]) -> Vec<Self> {
        let mut fields = Vec::new();
        let mut at = 0;
        for run in request.chunk_by(|left, right| left == right) {
            let pattern = PATTERNS.into_iter().find(|pattern| run[0] == MARK && pattern.len() == run.len());
            fields.extend(pattern.map(|pattern| Self { at, pattern }));
            at += run.len();
        }
        fields
    }

    /// Writes a value into a copy of the request. `below` returns a random number below its argument.
    pub(super) fn fill(&self, request: &mut [u8], mut below: impl FnMut(usize) -> usize) {
        let mut word = WORDS[below(WORDS.len())].bytes();
        for (byte, symbol) in request[self.at..].iter_mut().zip(self.pattern.bytes()) {
            *byte = match symbol {
                b'#' => b"0123456789"[below(10)],
                b'%' => b"0123456789abcdef"[below(16)],
                b'*' => word.next().unwrap_or_else(|| {
                    word = WORDS[below(WORDS.len())].bytes();
                    b' '
                }),
                literal => literal,
            };
        }
    }
}
