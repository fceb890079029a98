//! Finds the mistakes in patterns of records that triggers must accept, because AWS does.

use serde_json::Value;

const MEMBERS: [&str; 11] = [
    "awsRegion",
    "changed",
    "copied",
    "dynamodb",
    "eventID",
    "eventName",
    "eventSource",
    "eventSourceARN",
    "eventVersion",
    "userIdentity",
    "writer",
];
const OF_CHANGE: [&str; 4] = ["ApproximateCreationDateTime", "SequenceNumber", "SizeBytes", "StreamViewType"];
const IMAGES: [&str; 3] = ["Keys", "NewImage", "OldImage"];
const EVENTS: [&str; 3] = ["INSERT", "MODIFY", "REMOVE"];
const TYPES: [&str; 8] = ["S", "N", "B", "BOOL", "NULL", "SS", "NS", "BS"];

/// Says why a valid pattern cannot mean what its author wants: no record matches, or a condition holds for every record.
pub fn mistake_in(pattern: &str) -> Option<String> {
    let value = serde_json::from_str(pattern).ok()?;
    if let Some(why) = why_never(&mut Vec::new(), &value) {
        return Some(format!("the filter {pattern} can never match: {why}"));
    }
    let why = why_always(&[], &value)?;
    Some(format!("the filter {pattern} has a condition that every record meets: {why}"))
}

/// `"exists": false` holds for all records at a place where none has a plain value.
fn why_always(path: &[&str], part: &Value) -> Option<String> {
    if let Value::Object(members) = part {
        return members.iter().find_map(|(name, member)| match member.as_array().filter(|_| name == "$or") {
            Some(alternatives) => alternatives.iter().find_map(|it| why_always(path, it)),
            None => why_always(&[path, &name.split('.').collect::<Vec<_>>()].concat(), member),
        });
    }
    part.as_array()?.iter().find(|value| value["exists"] == false)?;
    match path {
        ["dynamodb" | "userIdentity" | "writer"] | ["dynamodb", "Keys" | "NewImage" | "OldImage"] => {
            Some(format!("only a value within {} can exist", path.join(".")))
        }
        _ => why_no_value(path, &[Value::Null]),
    }
}

/// `path`: the names that lead to this part of a pattern.
fn why_never<'a>(path: &mut Vec<&'a str>, part: &'a Value) -> Option<String> {
    let Value::Object(members) = part else { return why_no_value(path, part.as_array()?) };
    members.iter().find_map(|(name, member)| {
        if name == "$or" {
            let reasons: Option<Vec<_>> = member.as_array()?.iter().map(|it| why_never(path, it)).collect();
            return reasons?.pop();
        }
        let depth = path.len();
        path.extend(name.split('.'));
        let why = why_never(path, member);
        path.truncate(depth);
        why
    })
}

fn why_no_value(path: &[&str], values: &[Value]) -> Option<String> {
    let is_event = |value: &Value| value.as_str().is_none_or(|name| EVENTS.contains(&name));
    let is_numeric = |value: &Value| value.is_number() || value.get("numeric").is_some();
    let name = path.join(".");
    match path {
        _ if values.iter().any(|value| value["exists"] == false) => None,
        [member, ..] if !MEMBERS.contains(member) => {
            Some(format!("a record has no {member}; an attribute is written as dynamodb.NewImage.{member}.S"))
        }
        ["writer", rest @ ..] if !matches!(rest, ["name" | "traceparent"]) => {
            Some("writer has the members name and traceparent".to_owned())
        }
        ["eventName"] if !values.iter().any(is_event) => {
            Some("eventName is INSERT, MODIFY or REMOVE".to_owned())
        }
        ["dynamodb", image, .., last]
            if IMAGES.contains(image) && (path.len() == 3 || !TYPES.contains(last)) =>
        {
            Some(format!("{name} does not end in the type of a value, such as S or N"))
        }
        ["dynamodb", _, .., "N"] if values.iter().all(is_numeric) => {
            Some(format!("{name} is text; compare numbers with {{\"decimal\": [\">\", \"1\"]}}"))
        }
        ["dynamodb", member, ..] if !IMAGES.contains(member) && !OF_CHANGE.contains(member) => {
            Some(format!("dynamodb has no {member}, but Keys, NewImage and OldImage"))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_never_exists_is_named() {
        let is_named = |path| {
            mistake_in(&format!(r#"{{"$or":[{{"changed":["a"]}},{{"{path}":[{{"exists":false}}]}}]}}"#))
                .is_some()
        };
        assert_eq!(["price", "dynamodb.NewImage.price", "dynamodb.OldImage"].map(is_named), [true; 3]);
        assert_eq!(["dynamodb.NewImage.price.N", "userIdentity.type"].map(is_named), [false; 2]);
    }

    #[test]
    fn only_what_cannot_match_is_named() {
        let why = |pattern: &str| why_never(&mut Vec::new(), &serde_json::from_str(pattern).unwrap());
        for (pattern, words) in [
            (r#"{"eventName":["insert","DELETE"]}"#, "INSERT, MODIFY or REMOVE"),
            (r#"{"city":["Ulm"]}"#, "dynamodb.NewImage.city.S"),
            (r#"{"dynamodb":{"NewImage.city":["Ulm"]}}"#, "type of a value"),
            (r#"{"dynamodb.NewImage.n.N":[{"numeric":[">",1]}]}"#, "decimal"),
            (r#"{"dynamodb.newImage.n.N":["1"]}"#, "has no newImage"),
            (r#"{"$or":[{"a":["1"]},{"b":["1"]}]}"#, "a record has no b"),
        ] {
            assert!(why(pattern).is_some_and(|why| why.contains(words)), "{pattern}");
        }
        for pattern in [
            r#"{"eventName":["DELETE","REMOVE"]}"#,
            r#"{"eventName":[{"prefix":"IN"}]}"#,
            r#"{"dynamodb.NewImage.a.M.b.N":[1,"1"],"changed":["a"]}"#,
            r#"{"dynamodb.OldImage.city":[{"exists":false}]}"#,
            r#"{"dynamodb.SizeBytes":[{"numeric":[">",1]}]}"#,
            r#"{"$or":[{"a":["1"]},{"eventName":["INSERT"]}]}"#,
        ] {
            assert_eq!(why(pattern), None, "{pattern}");
        }
    }
}
