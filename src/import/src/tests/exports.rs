//! Folders: AWS's exports, dynamodump, Data Pipeline.

use std::{fs, path::Path};

use base64::{Engine, engine::general_purpose::STANDARD};
use md5::{Digest, Md5};
use serde_json::json;
use tempfile::TempDir;

use super::*;

fn write(path: &Path, content: impl AsRef<[u8]>) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, content).unwrap();
}

fn read_path(path: &Path, options: &Options) -> Outcome {
    match Source::find(path, &options.table) {
        Ok(source) => read_source(&source, options),
        Err(error) => Outcome { error: Some(error.to_string()), ..Outcome::default() },
    }
}

/// Writes an export whose one item has the export's name. `days`: its time, or the period of an incremental one.
fn export(root: &Path, name: &str, table: &str, days: &[u32]) {
    let time = |day| format!("2026-01-{day:02}T00:00:00.000Z");
    let item = json!({ "id": { "S": name } });
    let (mut summary, line, key) = match *days {
        [from, to] => (
            json!({ "exportFromTime": time(from), "exportToTime": time(to) }),
            json!({ "Keys": item, "NewImage": item }),
            format!("data/{name}.json.gz"),
        ),
        _ => (
            json!({ "exportTime": time(days[0]) }),
            json!({ "Item": item }),
            format!("{name}/data/{name}.json.gz"),
        ),
    };
    summary["tableArn"] = format!("arn:aws:dynamodb:us-east-1:000000000000:table/{table}").into();
    summary["itemCount"] = 1.into();
    let data = gzip(format!("{line}\n"));
    let listed =
        json!({ "itemCount": 1, "md5Checksum": STANDARD.encode(Md5::digest(&data)), "dataFileS3Key": key });
    write(&root.join(key), data);
    write(&root.join(name).join("manifest-files.json"), listed.to_string());
    write(&root.join(name).join("manifest-summary.json"), summary.to_string());
}

fn exports(all: &[(&str, &str, &[u32])]) -> TempDir {
    let root = TempDir::new().unwrap();
    all.iter().for_each(|(name, table, days)| export(root.path(), name, table, days));
    root
}

fn ids(names: &str) -> String {
    names.chars().map(|name| format!("{{\"id\":\"{name}\"}}\n")).collect()
}

#[test]
fn the_newest_full_export_comes_first_and_increments_follow_by_period() {
    let root = exports(&[
        ("a", "t", &[4, 5]),
        ("b", "t", &[3]),
        ("c", "t", &[1]),
        ("d", "t", &[3, 4]),
        ("e", "t", &[1, 2]),
    ]);
    read_path(root.path(), &options()).has(&ids("bda")).says("left out: c, e");
    read_path(&root.path().join("c/manifest-summary.json"), &options()).has(&ids("c"));
    read_path(&root.path().join("c/data"), &options()).has(&ids("c"));
    read_path(&root.path().join("data"), &options()).is_refused("only their manifests give the order");
    read_path(exports(&[("a", "t", &[2, 3]), ("b", "t", &[1, 2])]).path(), &options()).has(&ids("ba"));
    read_path(exports(&[("a", "t", &[2]), ("b", "t", &[1, 3])]).path(), &options())
        .has(&ids("ab"))
        .says("b begins before a ends");
}

#[test]
fn gaps_and_other_tables_are_refused_by_name() {
    let gap = exports(&[("a", "t", &[1]), ("b", "t", &[1, 2]), ("c", "t", &[3, 4])]);
    read_path(gap.path(), &options())
        .is_refused("gap between the exports b, which ends at 2026-01-02T00:00:00+00:00, and c");
    read_path(exports(&[("a", "users", &[1]), ("b", "orders", &[2])]).path(), &options())
        .is_refused("one of orders, users");
    read_path(exports(&[("a", "shop", &[1]), ("b", "orders", &[2])]).path(), &options()).has(&ids("a"));
    read_path(exports(&[("a", "shop", &[1]), ("b", "x/shop", &[2])]).path(), &options())
        .is_refused("a and b are of two tables");
}

#[test]
fn damage_is_found_before_the_first_item() {
    let other_md5 = STANDARD.encode([0; 16]);
    for (file, content, fault) in [
        ("data/b.json.gz", Some(""), "b.json.gz: its MD5 checksum"),
        ("data/b.json.gz", None, "data/b.json.gz is missing"),
        ("b/manifest-files.json", Some(""), "it lists 0 items, but manifest-summary.json says 1"),
        ("b/manifest-files.json", None, "manifest-files.json is missing"),
        ("b/manifest-files.checksum", Some(other_md5.as_str()), "manifest-files.json: its MD5 checksum"),
    ] {
        let root = exports(&[("a", "t", &[1]), ("b", "t", &[1, 2])]);
        let path = root.path().join(file);
        content.map_or_else(|| fs::remove_file(&path).unwrap(), |content| write(&path, content));
        read_path(root.path(), &options()).is_refused(fault);
    }
    let root = exports(&[("a", "t", &[1])]);
    write(&root.path().join("a/manifest-files.json"), r#"{"itemCount":1,"dataFileS3Key":"a.json.gz"}"#);
    write(&root.path().join("a/data/a.json.gz"), gzip(""));
    read_path(root.path(), &options()).is_refused("it has 0 items, but its manifest says 1");
}

#[test]
fn a_dump_has_its_schema() {
    let root = TempDir::new().unwrap();
    let dump = |name: &str| {
        let key = json!([{ "AttributeName": "id", "KeyType": "HASH" }]);
        let definitions = json!([{ "AttributeName": "id", "AttributeType": "S" }]);
        let table =
            json!({ "Table": { "TableName": name, "KeySchema": key, "AttributeDefinitions": definitions } });
        write(&root.path().join(name).join("schema.json"), table.to_string());
        write(
            &root.path().join(name).join("data/0001.json"),
            json!({ "Items": [{ "id": { "S": &name[..1] } }] }).to_string(),
        );
        read_path(root.path(), &Options { key: None, ..options() })
    };
    assert_eq!(dump("teas").has(&ids("t")).schema.as_ref().map(|schema| &schema.key), options().key.as_ref());
    dump("cups").is_refused("one of cups, teas");
    dump("shop").has(&ids("s"));
}

#[test]
fn an_export_of_data_pipeline_is_read_by_its_manifest() {
    let root = TempDir::new().unwrap();
    write(
        &root.path().join("manifest"),
        r#"{"name":"DynamoDB-export","version":3,"entries":[{"url":"s3://bucket/x/part"}]}"#,
    );
    read_path(root.path(), &options()).is_refused("part is missing");
    write(&root.path().join("part"), r#"{"id":{"s":"a"}}"#);
    read_path(root.path(), &options()).has(&ids("a"));
}

#[test]
fn a_guess_holds_for_the_next_file_of_a_folder() {
    let root = TempDir::new().unwrap();
    for (name, content) in
        [("1.csv", "id,zip\na,01067"), ("2.csv", "id,zip\nb,10115"), ("Thumbs.db", "x"), ("~$1.xlsx", "x")]
    {
        write(&root.path().join(name), content);
    }
    read_path(root.path(), &options())
        .has("{\"id\":\"a\",\"zip\":\"01067\"}\n{\"id\":\"b\",\"zip\":\"10115\"}");
}
