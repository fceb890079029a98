//! Compares recorded JSON with today's: objects may have gained members, and nothing else may differ.

use serde_json::{Value, json};

/// Members that depend on elections or on the time of the request. They must exist, with any value.
pub const VOLATILE: [&str; 5] = ["lagMillis", "lastUsedMs", "leader", "leaderAddress", "nodeId"];

/// Members that hold a user's data, to which nothing may be added.
const USER_DATA: [&str; 5] = ["Items", "Keys", "NewImage", "OldImage", "Tags"];

#[track_caller]
pub fn assert_kept(what: &str, recorded: &Value, present: &Value) {
    let found = differences(recorded, present);
    assert!(
        found.is_empty(),
        "{what}: {} differences\n{}",
        found.len(),
        found[..found.len().min(30)].join("\n")
    );
}

fn differences(recorded: &Value, present: &Value) -> Vec<String> {
    let mut found = Vec::new();
    collect(recorded, present, "", false, &mut found);
    found
}

fn collect(recorded: &Value, present: &Value, path: &str, is_user_data: bool, found: &mut Vec<String>) {
    match (recorded, present) {
        (Value::Object(old), Value::Object(new)) if !is_user_data => {
            for (name, value) in old {
                let path = format!("{path}/{name}");
                match new.get(name) {
                    None => found.push(format!("{path} is missing")),
                    Some(_) if VOLATILE.contains(&name.as_str()) => {}
                    Some(now) => collect(value, now, &path, USER_DATA.contains(&name.as_str()), found),
                }
            }
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            for (at, (value, now)) in old.iter().zip(new).enumerate() {
                collect(value, now, &format!("{path}/{at}"), is_user_data, found);
            }
        }
        _ if recorded == present => {}
        _ => found.push(format!("{path}: {:.400} became {:.400}", recorded.to_string(), present.to_string())),
    }
}

#[test]
fn only_new_members_and_volatile_values_may_differ() {
    let recorded = json!({ "leader": 1, "Items": [{ "a": { "N": "1" } }], "Shards": [{ "Id": "x" }] });
    let with = |name: &str, value| {
        let mut changed = recorded.clone();
        changed[name] = value;
        differences(&recorded, &changed).len()
    };
    assert_eq!(with("leader", json!(2)), 0);
    assert_eq!(with("Shards", json!([{ "Id": "x", "Parent": "w" }])), 0);
    assert_eq!(with("Shards", json!([{ "Id": "y" }])), 1);
    assert_eq!(with("Shards", json!([{}])), 1);
    assert_eq!(with("Shards", json!([{ "Id": "x" }, { "Id": "y" }])), 1);
    assert_eq!(with("Items", json!([{ "a": { "N": "1" }, "b": { "N": "1" } }])), 1);
    assert_eq!(differences(&recorded, &json!({})).len(), 3);
}
