//! Which queries conditions stand for.

use super::*;
use crate::{
    model::{AttributeName, KeyType},
    partiql::{Statement, parse},
};

fn planned(rest: &str) -> Result<Vec<String>, String> {
    let key = |name, kind| KeyAttribute { name: AttributeName::parse(name).expect("a name"), kind };
    let (partition, sort) = (key("p", KeyType::S), key("s", KeyType::N));
    let parsed = parse(&format!("SELECT * FROM t {rest}"), Vec::<AttributeValue>::new()).expect("it is good");
    let Statement::Select(select) = parsed else { panic!("it is a SELECT") };
    let plan = plan(&select, (&partition, Some(&sort)))?;
    let written = plan.branches.iter().map(|Branch { key, filter, text, .. }| {
        let written = [key.as_deref().unwrap_or("scan"), filter.as_deref().unwrap_or_default()].join(" | ");
        let written = text.names.iter().fold(written, |written, (key, name)| written.replace(key, name));
        text.values.iter().fold(written, |written, (key, value)| match value.outline() {
            AttributeValue::N(number) => written.replace(key, &number.to_string()),
            AttributeValue::S(value) => written.replace(key, value),
            other => written.replace(key, &format!("{other:?}")),
        })
    });
    let direction = if plan.forward { "" } else { "backward " };
    Ok(written.map(|written| format!("{direction}{}", written.trim_end_matches(" | "))).collect())
}

#[test]
fn conditions_become_queries() {
    for (condition, queries) in [
        ("", &["scan"][..]),
        ("WHERE x = 1", &["scan | x = 1"]),
        ("WHERE p = 'a' AND 3 > s AND x = 1", &["p = a AND s < 3 | x = 1"]),
        ("WHERE p = 'a' AND s >= 1 AND s <= 3", &["p = a AND s BETWEEN 1 AND 3"]),
        ("WHERE p = 'a' AND (s < 3 AND s > 1)", &["p = a AND s BETWEEN 1 AND 3 | s < 3 AND s > 1"]),
        ("WHERE p = 'a' AND s > 3 AND s < 1", &["p = a AND s > 3 | s < 1"]),
        ("WHERE p = 'a' AND (s = 1 OR s = 3)", &["p = a AND s = 1", "p = a AND s = 3"]),
        ("WHERE p = 'a' AND (s < 1 OR s > 3)", &["p = a AND s < 1", "p = a AND s > 3"]),
        ("WHERE p = 'a' AND (s < 2 OR s > 2)", &["p = a AND s < 2", "p = a AND s > 2"]),
        ("WHERE p = 'a' AND (s > 2 OR s = 2) ORDER BY s", &["p = a AND s = 2", "p = a AND s > 2"]),
        (
            "WHERE p = 'a' AND s <> 1 OR p = 'a' AND s = 2",
            &["p = a | ((p = a AND s <> 1) OR (p = a AND s = 2))"],
        ),
        ("WHERE p IN ['b', 'a', 'b'] AND s IN [1, 1]", &["p = b AND s = 1", "p = a AND s = 1"]),
        ("WHERE (p = 'a' AND s = 1) OR (p = 'b' AND x = 2)", &["p = a AND s = 1", "p = b | x = 2"]),
        ("WHERE p = 'a' OR x = 1", &["scan | (p = a OR x = 1)"]),
        ("WHERE p = 'a' AND s <> 1", &["p = a | s <> 1"]),
        ("WHERE p IN ['b', 'a'] ORDER BY p", &["p = a", "p = b"]),
        ("WHERE p IN ['a', 'b'] ORDER BY p DESC, s DESC", &["backward p = b", "backward p = a"]),
        (
            "WHERE p = 'a' AND s IN [1, 2] ORDER BY s DESC, p",
            &["backward p = a AND s = 2", "backward p = a AND s = 1"],
        ),
    ] {
        assert_eq!(
            planned(condition).as_deref(),
            Ok(&queries.iter().map(ToString::to_string).collect::<Vec<_>>()[..]),
            "{condition}"
        );
    }
}

#[test]
fn what_cannot_be_read_is_refused() {
    for (condition, why) in [
        ("WHERE p = 'a' AND (s < 2 OR s < 3)", OVERLAPPING),
        ("WHERE p = 'a' AND (s = 2 OR s < 3)", OVERLAPPING),
        ("WHERE p = 'a' AND (s <= 2 OR s >= 2)", OVERLAPPING),
        ("WHERE p IN ['a', 'b', 'c', 'd', 'e', 'f'] AND s IN [1, 2, 3, 4, 5, 6, 7, 8, 9]", TOO_MANY),
        ("ORDER BY p", ORDER_WITHOUT_WHERE),
        ("WHERE x = 1 ORDER BY p", ORDER_WITHOUT_KEY),
        ("WHERE p IN ['a', 'b'] ORDER BY s", ORDER_OF_SEVERAL),
        (
            "WHERE p = 'a' ORDER BY x",
            "Variable reference x in ORDER BY clause must be part of the primary key",
        ),
        ("WHERE p = 1", "Key attribute's data type should match its data type in table's schema: Key p"),
        ("WHERE p = 'a' AND s = true", "Key value must be of type S, N, or B. Key name: s, Key type: BOOL"),
    ] {
        assert_eq!(planned(condition), Err(why.to_owned()), "{condition}");
    }
}
