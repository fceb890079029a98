//! `load`, `export` and the console's import. The formats themselves are tested in `import`.

use std::fs;

use base64::{Engine, engine::general_purpose::STANDARD};
use proptest::{prelude::*, strategy::ValueTree, test_runner::TestRunner};
use serde_json::{Value, json};
use watertable::{
    client::Scan,
    model::{AttributeValue, Item, Number},
};

use crate::support::{
    cluster::Cluster,
    program::{Output, patient, run},
    sample::{name, s, table, table_name},
};

fn watertable(cluster: &Cluster, line: &str) -> Output {
    let node = &cluster.nodes[0];
    let mut command = patient();
    run(command.current_dir(cluster.root()).args(line.split(' ')).args(["--endpoint", &node.address]), "")
}

fn succeeds(cluster: &Cluster, line: &str) -> Output {
    let output = watertable(cluster, line);
    assert!(output.status.success(), "{line}: {output:?}");
    output
}

async fn items_of(cluster: &Cluster, table: &str) -> Vec<Item> {
    let scan = Scan { consistent: true, ..Scan::default() };
    let mut page = cluster.client().scan(&table_name(table), scan).await.expect("a page");
    assert_eq!(page.next, None);
    page.items.sort_by_key(|item| format!("{:?}", item.get("id")));
    page.items
}

/// Items of all types, whose names and texts are often those of wrappers and of types.
fn any_item() -> impl Strategy<Value = Item> {
    let words = vec![
        "S",
        "n",
        "M",
        "Item",
        "Items",
        "Keys",
        "$oid",
        "$date",
        "$serde_json::private::Number",
        "//",
        "\"\\\n\0",
    ];
    let text = prop_oneof![prop::sample::select(words).prop_map(str::to_owned), "(?s).{1,6}"];
    let names = text.clone().prop_map(|text| name(&text));
    let number = "-?[1-9][0-9]{0,37}e-?[0-8]?[0-7]".prop_map(|text| Number::parse(&text).expect("in range"));
    let binary = any::<Vec<u8>>().prop_map(bytes::Bytes::from);
    let scalar = prop_oneof![
        text.clone().prop_map(AttributeValue::S),
        Just(s("")),
        number.clone().prop_map(AttributeValue::N),
        binary.clone().prop_map(AttributeValue::B),
        any::<bool>().prop_map(AttributeValue::Bool),
        Just(AttributeValue::Null),
        prop::collection::btree_set(text, 1..4).prop_map(AttributeValue::Ss),
        prop::collection::btree_set(number, 1..4).prop_map(AttributeValue::Ns),
        prop::collection::btree_set(binary, 1..4).prop_map(AttributeValue::Bs),
    ];
    let inner_names = names.clone();
    let value = scalar.prop_recursive(4, 20, 3, move |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..3).prop_map(AttributeValue::L),
            prop::collection::btree_map(inner_names.clone(), inner, 0..3).prop_map(AttributeValue::M),
        ]
    });
    prop::collection::btree_map(names, value, 0..5).prop_map(Item::from)
}

#[tokio::test]
async fn any_items_are_the_same_after_export_and_load() {
    let cluster = Cluster::start(1).await;
    let (client, mut runner, strategy) = (cluster.client(), TestRunner::deterministic(), any_item());
    succeeds(&cluster, "table create source --key id:S --partitions 1");
    let mut written = Vec::new();
    for number in 0..500 {
        let mut item = strategy.new_tree(&mut runner).expect("an item").current();
        item.insert(name("id"), s(format!("{number:03}")));
        client.put_item(&table_name("source"), &item, Default::default()).await.expect("it is valid");
        written.push(item);
    }
    succeeds(&cluster, "export all.json.gz --table source");
    succeeds(&cluster, "load all.json.gz --table copy --key id:S --partitions 1");
    assert_eq!(items_of(&cluster, "copy").await, written);
}

#[tokio::test]
async fn load_tells_what_it_does() {
    let cluster = Cluster::start(1).await;
    let write = |name: &str, text: &str| fs::write(cluster.root().join(name), text).expect("a file");
    write("days.csv", "id;zip;price\na;01067;7,25\na;01067;8\n;10115;12.000\n");

    let dry = succeeds(&cluster, "load days.csv --table days --key id:S --dry-run --skip-bad bad.csv");
    assert!(
        dry.stderr.contains("zip     S      \"01067\" in line 2 begins with a zero; otherwise --type zip:N"),
        "{dry:?}"
    );
    assert!(
        dry.stdout.starts_with(r#"{"id":{"S":"a"},"price":{"N":"7.25"},"zip":{"S":"01067"}}"#),
        "{dry:?}"
    );
    assert!(
        !succeeds(&cluster, "table list").stdout.contains("days") && !cluster.root().join("bad.csv").exists()
    );

    let loaded =
        succeeds(&cluster, "load days.csv --table days --key id:S --skip-bad bad.csv --last-wins").stdout;
    assert!(loaded.starts_with("1 item into days"), "{loaded}");
    assert!(loaded.contains("1 skipped; 1 of 2 rows replaced an earlier one with the same key"), "{loaded}");
    write(
        "mended.csv",
        &fs::read_to_string(cluster.root().join("bad.csv")).expect("it is there").replace("\n;", "\nb;"),
    );
    let summary: Value =
        serde_json::from_str(&succeeds(&cluster, "load mended.csv --table days --output json").stdout)
            .expect("JSON");
    assert_eq!(
        (&summary["items"], &summary["replaced"], &summary["columns"][1]["type"]),
        (&json!(1), &json!(0), &json!("S"))
    );
    let got = succeeds(&cluster, r#"item get days {"id":"b"} --output json"#).stdout;
    assert!(got.contains("\"10115\"") && got.contains("12000"), "{got}");

    write("other.jsonl", "{\"name\":\"x\"}\n");
    assert_eq!(watertable(&cluster, "load other.jsonl --table days --skip-bad none").status.code(), Some(2));
    assert_eq!(watertable(&cluster, "load other.jsonl --table missing").status.code(), Some(1));

    let key = |name: &str| json!({ "PartitionKey": { "AttributeName": name, "AttributeType": "N" } });
    let index = json!({ "IndexName": "by-age", "KeyAttributes": key("age") });
    let model = json!({ "KeyAttributes": key("no"), "GlobalSecondaryIndexes": [index], "TableData": [{ "no": { "N": "1" } }] });
    write("model.json", &json!({ "ModelName": "m", "DataModel": [model] }).to_string());
    succeeds(&cluster, "load model.json --table modelled");
    let described = succeeds(&cluster, "table describe modelled").stdout;
    assert!(described.contains("no:N") && described.contains("by-age"), "{described}");
}

#[tokio::test]
async fn the_console_gets_the_items_of_a_file_in_pages() {
    let cluster = Cluster::start(1).await;
    cluster.client().create_table(&table("teas", None)).await.expect("a table");
    let read = |content: &str, more: Value| {
        let mut request =
            json!({ "TableName": "teas", "FileName": "f.csv", "Content": STANDARD.encode(content) });
        request.as_object_mut().expect("an object").extend(more.as_object().cloned().expect("an object"));
        cluster.nodes[0].dynamodb("ReadFile", &request.to_string())
    };
    let (status, refusal) = read("id;n\na;1.234", json!({}));
    assert!(
        status == 400 && refusal["message"].as_str().expect("a message").contains("--decimal"),
        "{refusal}"
    );
    let (_, page) = read("id;n\na;1.234", json!({ "Decimal": "comma" }));
    assert_eq!(
        page["Requests"],
        json!([{ "PutRequest": { "Item": { "id": { "S": "a" }, "n": { "N": "1234" } } } }])
    );
    assert_eq!(page["Columns"][1]["Type"], "N");

    let rows: String = (0..10).map(|number| format!("{number},{}\n", "x".repeat(300_000))).collect();
    let (mut ids, mut start, mut pages) = (String::new(), json!(0), 0);
    while !start.is_null() {
        let (_, page) = read(&format!("id,text\n{rows}"), json!({ "Start": start }));
        let requests = page["Requests"].as_array().expect("a page");
        ids.extend(requests.iter().filter_map(|request| request["PutRequest"]["Item"]["id"]["S"].as_str()));
        (start, pages) = (page["Next"].clone(), pages + 1);
    }
    assert_eq!((ids.as_str(), pages), ("0123456789", 2));
    assert_eq!(
        read(&format!("id,text\n{rows}bad"), json!({})).0,
        400,
        "the first page checks all of the file"
    );
}

#[tokio::test]
async fn the_console_refuses_what_load_refuses() {
    let cluster = Cluster::start(1).await;
    cluster.client().create_table(&table("teas", None)).await.expect("a table");
    succeeds(&cluster, r#"item put teas {"id":"a","zip":"01067","price":7}"#);
    let read = |content: &str, setting: &str, value: Value| {
        let mut request =
            json!({ "TableName": "teas", "FileName": "f.csv", "Content": STANDARD.encode(content) });
        request[setting] = value;
        cluster.nodes[0].dynamodb("ReadFile", &request.to_string())
    };
    for (content, setting, flag) in [
        ("id,price\nb,1\nb,2\n", "LastWins", "--last-wins"),
        ("id,price,zip\nb,1,x\nc,2", "Partial", "--partial"),
        ("id,price\nb,free\n", "MixedTypes", "--mixed-types"),
    ] {
        let (status, refusal) = read(content, setting, json!(false));
        assert!(status == 400 && refusal["message"].as_str().expect("a message").contains(flag), "{refusal}");
        assert_eq!(read(content, setting, json!(true)).0, 200, "{flag}");
    }

    let zips = "id,zip\nb,10115\nc,20095\n";
    let (_, first) = read(zips, "Start", json!(0));
    assert_eq!(first["Requests"][1]["PutRequest"]["Item"]["zip"], json!({ "S": "20095" }));
    let request = json!({
        "TableName": "teas", "FileName": "f.csv", "Content": STANDARD.encode(zips),
        "Start": 1, "TextColumns": first["TextColumns"],
    });
    let (_, later) = cluster.nodes[0].dynamodb("ReadFile", &request.to_string());
    assert_eq!(later["Requests"][0], first["Requests"][1], "all pages have the same types");
}
