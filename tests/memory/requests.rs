//! Requests that would take much more memory than their size if they were decoded to trees, or copied for each use.

use base64::{Engine, engine::general_purpose::STANDARD};
use prost::encoding::encode_varint;

use crate::{Random, texts::fill};

pub struct Request {
    /// An operation of DynamoDB, another target, or a path.
    pub target: &'static str,
    pub body: Vec<u8>,
}

/// Enough to take more than the bound as trees.
const BYTES: usize = 1_500_000;
/// Of values that an item may have.
const ITEM_BYTES: usize = 400_000;

/// One value in both encodings.
struct Value {
    json: String,
    protobuf: Vec<u8>,
}

fn field(number: u8, bytes: impl AsRef<[u8]>) -> Vec<u8> {
    let mut field = vec![number << 3 | 2];
    encode_varint(bytes.as_ref().len() as u64, &mut field);
    field.extend_from_slice(bytes.as_ref());
    field
}

fn entry(number: u8, name: &str, value: &[u8]) -> Vec<u8> {
    field(number, [field(1, name), field(2, value)].concat())
}

/// A list of about so many bytes of JSON, of a small value in random maps and lists.
fn value(random: &mut Random, bytes: usize) -> Value {
    let (mut json, mut protobuf) = match random.below(4) {
        0 => (r#"{"S":""}"#.to_owned(), field(1, "")),
        1 => (r#"{"N":"1e125"}"#.to_owned(), field(2, "1e125")),
        2 => (r#"{"SS":[""]}"#.to_owned(), field(8, field(1, ""))),
        _ => (r#"{"NULL":true}"#.to_owned(), vec![5 << 3, 1]),
    };
    for _ in 0..random.pick(&[1, 4, 28]) {
        (json, protobuf) = match random.below(8) {
            0 => (format!(r#"{{"L":[{json}]}}"#), field(7, field(1, protobuf))),
            _ => (format!(r#"{{"M":{{"a":{json}}}}}"#), field(6, entry(1, "a", &protobuf))),
        };
    }
    let count = bytes / json.len();
    Value {
        json: format!(r#"{{"L":[{}]}}"#, times(&json, count, ",")),
        protobuf: field(7, field(1, protobuf).repeat(count)),
    }
}

fn times(text: &str, count: usize, between: &str) -> String {
    vec![text; count].join(between)
}

fn json(target: &'static str, members: &str) -> Request {
    Request { target, body: format!(r#"{{"TableName":"tab",{members}}}"#).into() }
}

fn file(content: &str) -> Request {
    json("WatertableConsole.ReadFile", &format!(r#""FileName":"f","Content":"{}""#, STANDARD.encode(content)))
}

fn key(name: usize) -> String {
    format!(r#"{{"k":{{"S":"{name}"}}}}"#)
}

fn update(random: &mut Random, expression: &str) -> Request {
    let (key, value) = (key(random.below(100)), value(random, ITEM_BYTES).json);
    json(
        "UpdateItem",
        &format!(
            r#""Key":{key},"UpdateExpression":"{expression}","ExpressionAttributeValues":{{":v":{value}}}"#
        ),
    )
}

fn statement(text: &str, parameter: &str) -> Request {
    json("ExecuteStatement", &format!(r#""Statement":"{text}","Parameters":[{parameter}]"#))
}

/// A table, and an item with this value.
fn item(value: &[u8]) -> Vec<u8> {
    [field(1, "tab"), field(2, [entry(1, "k", &field(1, "a")), entry(1, "v", value)].concat())].concat()
}

fn grpc_scan(value: &[u8]) -> Request {
    let body = [field(1, "tab"), field(2, times("a=:v", 150, " OR ")), entry(5, ":v", value)].concat();
    Request { target: "/watertable.v1.Items/Scan", body }
}

fn long_name() -> String {
    format!(r##""ExpressionAttributeNames":{{"#a":"{}"}}"##, "n".repeat(60_000))
}

type Make = fn(&mut Random) -> Request;

pub const ALL: &[(&str, Make)] = &[
    ("an item", |it| {
        json("PutItem", &format!(r#""Item":{{"k":{{"S":"a"}},"v":{}}}"#, value(it, BYTES).json))
    }),
    ("a file of JSON", |it| file(&format!(r#"{{"k":{{"S":"a"}},"v":{}}}"#, value(it, 2 * BYTES).json))),
    ("a file with cells of JSON", |it| {
        let cell = format!(",\"{}\"", value(it, BYTES / 2).json.replace('"', "\"\""));
        file(&format!("k,a,b,c\na{}", cell.repeat(3)))
    }),
    ("a file with many columns", |_| {
        let header: String = (0..15_000).map(|at| format!(",{at}")).collect();
        file(&format!("k{header}{}", format!("\na{}", ",1".repeat(15_000)).repeat(20)))
    }),
    ("a key", |it| json("GetItem", &format!(r#""Key":{{"k":{}}}"#, value(it, BYTES).json))),
    ("a batch of valid items", |it| {
        let value = value(it, BYTES / 8).json;
        let put = |at| format!(r#"{{"PutRequest":{{"Item":{{"k":{{"S":"{at}"}},"v":{value}}}}}}}"#);
        json("BatchWriteItem", &format!(r#""RequestItems":{{"tab":[{}]}}"#, fill(BYTES, ",", put)))
    }),
    ("lists of empty structures", |_| {
        let tables = fill(2 * BYTES, ",", |at| format!(r#""tab{at}":[{}]"#, times("{}", 15_000, ",")));
        json("BatchWriteItem", &format!(r#""RequestItems":{{{tables}}}"#))
    }),
    ("violations below a long key", |_| {
        let writes = times(r#"{"PutRequest":{}}"#, 20, ",");
        json("BatchWriteItem", &format!(r#""RequestItems":{{"{}":[{writes}]}}"#, "t".repeat(2 * BYTES)))
    }),
    ("a set of duplicates", |_| {
        json("PutItem", &format!(r#""Item":{{"v":{{"SS":[{}]}}}}"#, times(r#""""#, BYTES / 3, ",")))
    }),
    ("one value in a whole filter", |it| {
        let (filter, value) = (times("a=:v", 150, " OR "), value(it, BYTES / 2).json);
        json(
            "Scan",
            &format!(r#""FilterExpression":"{filter}","ExpressionAttributeValues":{{":v":{value}}}"#),
        )
    }),
    ("one text in a whole key condition", |_| {
        let (condition, text) = (fill(1500, " AND ", |at| format!("a{at}=:v")), "v".repeat(BYTES));
        json(
            "Query",
            &format!(
                r#""KeyConditionExpression":"{condition}","ExpressionAttributeValues":{{":v":{{"S":"{text}"}}}}"#
            ),
        )
    }),
    ("one value set many times", |it| {
        update(it, &format!("SET {}", fill(2400, ",", |at| format!("a{at}=:v"))))
    }),
    ("one value copied in the item", |it| update(it, "SET a=:v, b=if_not_exists(c, a)")),
    ("one name in all paths of a batch", |_| {
        let paths = fill(4000, ",", |at| format!("a{at}.{}", times("#a", 30, ".")));
        let keys = (0..100).map(key).collect::<Vec<_>>().join(",");
        let asked = format!(r#""Keys":[{keys}],"ProjectionExpression":"{paths}",{}"#, long_name());
        json("BatchGetItem", &format!(r#""RequestItems":{{"tab":{{{asked}}}}}"#))
    }),
    ("one name and value in all conditions of a transaction", |it| {
        let (condition, value) = (times("#a=:v", 150, " OR "), value(it, BYTES / 20).json);
        let rest = format!(
            r#""ConditionExpression":"{condition}","ExpressionAttributeValues":{{":v":{value}}},{}"#,
            long_name()
        );
        let check = |at| format!(r#"{{"ConditionCheck":{{"TableName":"tab","Key":{},{rest}}}}}"#, key(at));
        json("TransactWriteItems", &format!(r#""TransactItems":[{}]"#, fill(BYTES, ",", check)))
    }),
    ("a legacy filter", |it| {
        let condition =
            format!(r#"{{"ComparisonOperator":"EQ","AttributeValueList":[{}]}}"#, value(it, 400).json);
        json(
            "Scan",
            &format!(r#""ScanFilter":{{{}}}"#, fill(BYTES, ",", |at| format!(r#""a{at}":{condition}"#))),
        )
    }),
    ("a parameter in a literal", |it| {
        statement("INSERT INTO tab VALUE {'k': 'a', 'v': [?]}", &value(it, BYTES).json)
    }),
    ("a parameter beside many keys", |it| {
        let keys = (0..50).map(|at| format!("'{at}'")).collect::<Vec<_>>().join(",");
        statement(&format!("SELECT * FROM tab WHERE k IN [{keys}] AND v = ?"), &value(it, BYTES / 8).json)
    }),
    ("gRPC: an item", |it| Request {
        target: "/watertable.v1.Items/PutItem",
        body: item(&value(it, BYTES).protobuf),
    }),
    ("gRPC: a batch of long numbers", |_| {
        let numbers = field(7, field(1, field(2, "1e125")).repeat(20_000));
        Request { target: "/watertable.v1.Items/BatchWriteItem", body: field(1, item(&numbers)).repeat(25) }
    }),
    ("gRPC: many keys", |_| {
        let keys = field(2, entry(1, "k", &field(1, ""))).repeat(100_000);
        Request {
            target: "/watertable.v1.Items/BatchGetItem",
            body: field(1, [field(1, "tab"), keys].concat()),
        }
    }),
    ("gRPC: one value in a whole filter", |it| grpc_scan(&value(it, ITEM_BYTES).protobuf)),
    ("gRPC: a value of too many parts", |it| grpc_scan(&value(it, 2 * BYTES).protobuf)),
    ("gRPC in JSON", |_| {
        let body = format!(r#"{{"indexes":[{}]}}"#, times(r#"{"sortKey":[{}]}"#, 7_000, ",")).into();
        Request { target: "watertable.v1.Tables.CreateTable", body }
    }),
    ("Lambda's JSON", |_| {
        let body =
            format!(r#"{{"Other":[{}]}}"#, times(r#"{"a":{"a":{"a":{"a":1}}}}"#, BYTES / 26, ",")).into();
        Request { target: "/2015-03-31/event-source-mappings", body }
    }),
];
