//! Policies: AWS's rules as tables of cases, and random policies against a small model.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::{pattern::Pattern, policy::Denial, *};

const ORDERS: &str = "arn:aws:dynamodb:us-east-1:000000000000:table/orders";
const ANNA: User<'_> = User { id: "WT1", name: "anna" };

fn request(detail: Detail<'_>) -> Request<'_> {
    let source = "10.1.2.3".parse().ok();
    Request { user: ANNA, action: "dynamodb:GetItem", resource: ORDERS, source, is_secure: true, detail }
}

fn policy(statements: Value) -> Policy {
    json!({ "Version": "2012-10-17", "Statement": statements }).to_string().parse().unwrap()
}

#[test]
fn a_deny_anywhere_wins_and_an_allow_anywhere_is_enough() {
    let own = |effect, action| policy(json!({ "Effect": effect, "Action": action, "Resource": "*" }));
    let table = |effect, who| {
        policy(json!({ "Effect": effect, "Principal": { "AWS": who }, "Action": "*", "Resource": "*" }))
    };
    let (allows, denies, silent) =
        (own("Allow", "DynamoDB:get*"), own("Deny", "*"), own("Allow", "dynamodb:PutItem"));
    let (anna, ben, root) =
        ("arn:aws:iam::123:user/anna", "arn:aws:iam::123:user/ben", "arn:aws:iam::123:root");
    let (by_key, by_table) =
        (Err(Denial::Explicit(PolicyKind::Identity)), Err(Denial::Explicit(PolicyKind::Resource)));
    for (of_key, of_table, expected) in [
        (None, None, Ok(())),
        (None, Some(table("Deny", "*")), by_table),
        (Some(&allows), None, Ok(())),
        (Some(&silent), None, Err(Denial::Implicit)),
        (Some(&denies), None, by_key),
        (Some(&silent), Some(table("Allow", anna)), Ok(())),
        (Some(&silent), Some(table("Allow", "*")), Ok(())),
        (Some(&silent), Some(table("Allow", ben)), Err(Denial::Implicit)),
        (Some(&silent), Some(table("Allow", root)), Err(Denial::Implicit)),
        (Some(&denies), Some(table("Allow", anna)), by_key),
        (Some(&allows), Some(table("Deny", anna)), by_table),
        (Some(&allows), Some(table("Deny", root)), by_table),
        (Some(&allows), Some(table("Deny", ben)), Ok(())),
    ] {
        assert_eq!(
            decide(of_key, of_table.as_ref(), &request(Detail::Nothing)),
            expected,
            "{of_key:?} {of_table:?}"
        );
    }
}

#[test]
fn region_and_account_of_a_resource_do_not_count() {
    for (resource, expected) in [
        ("arn:aws:dynamodb:eu-west-1:123456789012:table/orders", true),
        ("arn:aws:dynamodb:*:*:table/ord?r*", true),
        ("arn:aws:dynamodb:*", true),
        ("arn:aws:dynamodb:*:*:table/orders/*", false),
        ("arn:aws:dynamodb:*:*:table/Orders", false),
        ("arn:aws:s3:::*", false),
    ] {
        assert_eq!(Pattern::of_arn(resource).unwrap().matches(ORDERS, ANNA), expected, "{resource}");
    }
}

#[test]
fn conditions_hold_as_in_aws() {
    let items = ItemAccess {
        leading_keys: vec!["anna#1".into()],
        attributes: vec!["id".into(), "total".into()],
        select: Some("ALL_ATTRIBUTES"),
        ..ItemAccess::default()
    };
    let absent = "dynamodb:ReturnValues";
    for (operator, key, values, expected) in [
        ("ForAllValues:StringLike", "dynamodb:LeadingKeys", json!("${aws:username}#*"), true),
        ("ForAllValues:StringEquals", "dynamodb:LeadingKeys", json!("anna*"), false),
        ("ForAllValues:StringEquals", "dynamodb:Attributes", json!(["id", "total", "x"]), true),
        ("ForAllValues:StringEquals", "dynamodb:Attributes", json!(["id"]), false),
        ("ForAnyValue:StringEquals", "dynamodb:attributes", json!(["id"]), true),
        ("ForAllValues:StringNotLike", "dynamodb:Attributes", json!(["tot*"]), false),
        ("ForAnyValue:StringNotLike", "dynamodb:Attributes", json!(["tot*"]), true),
        ("StringEqualsIfExists", "dynamodb:Select", json!("SPECIFIC_ATTRIBUTES"), false),
        ("StringEqualsIfExists", absent, json!("NONE"), true),
        ("StringEquals", absent, json!("NONE"), false),
        ("StringNotEquals", absent, json!("NONE"), true),
        ("ForAllValues:StringEquals", absent, json!("NONE"), true),
        ("ForAnyValue:StringNotEquals", absent, json!("NONE"), false),
        ("Null", absent, json!("true"), true),
        ("Null", "dynamodb:Select", json!(true), false),
        ("Null", "dynamodb:Select", json!(false), true),
        ("IpAddress", "aws:SourceIp", json!(["192.168.0.1", "10.0.0.0/8"]), true),
        ("NotIpAddress", "aws:SourceIp", json!(["192.168.0.1", "10.0.0.0/8"]), false),
        ("IpAddress", "aws:SourceIp", json!("10.1.3.0/24"), false),
        ("Bool", "aws:SecureTransport", json!(false), false),
        ("ArnLike", "aws:PrincipalArn", json!("arn:aws:iam::1:user/an*"), true),
    ] {
        let condition = json!({ operator: { key: values } });
        let with =
            |effect| json!({ "Effect": effect, "Action": "*", "Resource": "*", "Condition": condition });
        let (allows, denies) = (policy(with("Allow")), policy(with("Deny")));
        let known = request(Detail::Items(&items));
        assert_eq!(decide(Some(&allows), None, &known).is_ok(), expected, "{condition}");
        assert_eq!(decide(None, Some(&denies), &known).is_err(), expected, "{condition}");
        if key.starts_with("dynamodb:") {
            assert_eq!(
                decide(Some(&allows), Some(&denies), &request(Detail::Pending)),
                Ok(()),
                "{condition}"
            );
        }
    }
}

#[test]
fn variables_need_the_version_that_has_them() {
    let allows = |version: Option<&str>, key: &str| {
        let condition = json!({ "StringEquals": { "dynamodb:LeadingKeys": "${aws:username}" } });
        let mut document = json!({ "Statement": { "Effect": "Allow", "Action": "*", "Resource": "*", "Condition": condition } });
        if let Some(version) = version {
            document["Version"] = version.into();
        }
        let items = ItemAccess { leading_keys: vec![key.to_owned()], ..ItemAccess::default() };
        decide(Some(&document.to_string().parse().unwrap()), None, &request(Detail::Items(&items))).is_ok()
    };
    for (version, has_variables) in [(Some("2012-10-17"), true), (Some("2008-10-17"), false), (None, false)] {
        assert_eq!(allows(version, "anna"), has_variables, "{version:?}");
        assert_eq!(allows(version, "${aws:username}"), !has_variables, "{version:?}");
    }
}

#[test]
fn what_is_not_understood_is_refused() {
    for (more, expected) in [
        (r#""Conditions": {}"#, "statement 1: Conditions is not supported"),
        (r#""NotAction": "*""#, "either Action or NotAction"),
        (r#""Effect": "Deny""#, "Effect occurs twice"),
        (r#""Principal": "*""#, "has no Principal"),
        (r#""Condition": {"DateLessThan": {"aws:userid": "1"}}"#, "operator DateLessThan is not supported"),
        (r#""Condition": {"StringLike": {"aws:SourceVpc": "1"}}"#, "key aws:SourceVpc is not supported"),
        (r#""Condition": {"StringLike": {"aws:userid": "${saml:sub}"}}"#, "variable ${saml:sub}"),
        (r#""Condition": {"StringLike": {"aws:userid": []}}"#, "one or more strings"),
        (r#""Condition": {"IpAddress": {"aws:SourceIp": "10/8"}}"#, "neither an IP address"),
    ] {
        let text =
            format!(r#"{{"Statement": {{"Effect": "Allow", "Action": "*", "Resource": "*", {more}}}}}"#);
        let error = Policy::parse(&text, PolicyKind::Identity).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

/// The model of wildcards: tries everything.
fn like(pattern: &str, text: &str) -> bool {
    let (mut wanted, mut given) = (pattern.chars(), text.chars());
    match (wanted.next(), given.next()) {
        (None, first) => first.is_none(),
        (Some('*'), first) => {
            like(wanted.as_str(), text) || (first.is_some() && like(pattern, given.as_str()))
        }
        (Some(sign), first) => {
            first.is_some_and(|first| sign == '?' || sign == first) && like(wanted.as_str(), given.as_str())
        }
    }
}

proptest! {
    #[test]
    fn wildcards_agree_with_the_model(pattern in "[aé*?]{0,7}", text in "[aé]{0,7}") {
        prop_assert_eq!(Pattern::parse(&pattern, true).unwrap().matches(&text, ANNA), like(&pattern, &text));
    }

    #[test]
    fn random_policies_agree_with_the_model(
        statements in prop::collection::vec((any::<[bool; 4]>(), ["[ab*?]{1,2}"; 3]), 1..6),
        [action, table, one, two] in ["[ab]{1,2}"; 4],
    ) {
        let (mut written, mut effects) = (Vec::new(), Vec::new());
        for ([allows, not_action, not_resource, for_all], [actions, tables, keys]) in statements {
            let pick = |is, yes, no| if is { yes } else { no };
            written.push(json!({
                "Effect": pick(allows, "Allow", "Deny"),
                pick(not_action, "NotAction", "Action"): format!("s:{actions}"),
                pick(not_resource, "NotResource", "Resource"): format!("{ORDERS}{tables}"),
                "Condition": {
                    pick(for_all, "ForAllValues:StringLike", "ForAnyValue:StringLike"): { "dynamodb:LeadingKeys": keys }
                },
            }));
            let (one, two) = (like(&keys, &one), like(&keys, &two));
            let holds = if for_all { one && two } else { one || two };
            if holds && like(&actions, &action) != not_action && like(&tables, &table) != not_resource {
                effects.push(allows);
            }
        }
        let items = ItemAccess { leading_keys: vec![one, two], ..ItemAccess::default() };
        let (action, resource) = (&format!("s:{action}"), &format!("{ORDERS}{table}"));
        let decided = decide(Some(&policy(written.into())), None, &Request { action, resource, ..request(Detail::Items(&items)) });
        prop_assert_eq!(decided.is_ok(), effects.contains(&true) && !effects.contains(&false));
    }
}

#[test]
fn only_a_policy_that_names_s3_limits_buckets() {
    let request =
        Request { action: "s3:GetObject", resource: "arn:aws:s3:::lake/a", ..request(Detail::Nothing) };
    for (effect, action, resource, is_allowed) in [
        ("Allow", "dynamodb:*", "*", true),
        ("Allow", "s3:*", "arn:aws:s3:::lake/*", true),
        ("Allow", "s3:*", "arn:aws:s3:::other/*", false),
        ("Deny", "s3:*", "arn:aws:s3:::other/*", true),
        ("Deny", "*", "arn:aws:s3:::lake/*", false),
    ] {
        let policy = policy(json!({ "Effect": effect, "Action": action, "Resource": resource }));
        assert_eq!(
            decide_for_bucket(Some(&policy), &request).is_ok(),
            is_allowed,
            "{effect} {action} {resource}"
        );
    }
}

#[test]
fn a_policy_is_public_if_it_allows_callers_that_it_does_not_name() {
    let is_public = |effect: &str, principal: &str, condition: &str| {
        let statement = format!(
            r#"{{"Effect": "{effect}", "Principal": {principal}, "Action": "*", "Resource": "*", "Condition": {{{condition}}}}}"#
        );
        Policy::parse(&format!(r#"{{"Statement": [{statement}]}}"#), PolicyKind::Resource)
            .unwrap()
            .is_public()
    };
    let everyone = r#""*""#;
    for principal in [everyone, r#"{"AWS": "*"}"#, r#"{"AWS": "arn:aws:iam::000000000000:user/*"}"#] {
        assert!(is_public("Allow", principal, "") && !is_public("Deny", principal, ""), "{principal}");
    }
    assert!(!is_public("Allow", r#"{"AWS": "arn:aws:iam::000000000000:user/anna"}"#, ""));
    for open in [
        r#""Bool": {"aws:SecureTransport": "true"}"#,
        r#""IpAddress": {"aws:SourceIp": "0.0.0.0/0"}"#,
        r#""StringNotEquals": {"aws:username": "eve"}"#,
        r#""StringLike": {"aws:username": "*"}"#,
        r#""ArnLike": {"aws:PrincipalArn": "arn:aws:iam::000000000000:user/*"}"#,
        r#""IpAddress": {"aws:SourceIp": ["0.0.0.0/1", "128.0.0.0/1"]}"#,
    ] {
        assert!(is_public("Allow", everyone, open), "{open}");
    }
    for limit in
        [r#""IpAddress": {"aws:SourceIp": "10.0.0.0/8"}"#, r#""StringLike": {"aws:username": "shop-*"}"#]
    {
        assert!(!is_public("Allow", everyone, limit), "{limit}");
    }
}
