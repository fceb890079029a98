//! Tests of the words for violated constraints. The expected texts are answers of DynamoDB, recorded in eu-west-2 and
//! us-east-1 in October and November 2026.

use super::*;
use crate::dynamodb::json::{self, FromJson};
use crate::dynamodb::requests::{CreateTable, DeleteItem, PutItem, Query, Scan, UpdateItem, UpdateTable};
use crate::dynamodb::shape::Checked;

fn message<T: FromJson + Checked>(body: &str, wording: Wording) -> String {
    let request: T = json::parse(body.as_bytes()).expect("it is of the right kinds");
    let mut violations = Violations::default();
    request.check(&At::REQUEST, &mut violations);
    violations.message(wording).unwrap_or_default()
}

const LIMIT: &str =
    "Value at 'Limit' failed to satisfy constraint: Member must have value greater than or equal to 1";
const CAPACITY: &str = "Value 'X' at 'returnConsumedCapacity' failed to satisfy constraint: Member must satisfy enum value \
                        set: [INDEXES, TOTAL, NONE]";
const SELECT: &str = "Value 'X' at 'select' failed to satisfy constraint: Member must satisfy enum value set: \
                      [SPECIFIC_ATTRIBUTES, COUNT, ALL_ATTRIBUTES, ALL_PROJECTED_ATTRIBUTES]";
const NO_TABLE: &str = "Value null at 'tableName' failed to satisfy constraint: Member must not be null";
const OPERATOR: &str = "Value 'X' at 'conditionalOperator' failed to satisfy constraint: Member must satisfy enum value set: [OR, AND]";

fn one(fault: &str) -> String {
    format!("1 validation error detected: {fault}")
}

fn two(first: &str, second: &str) -> String {
    format!("2 validation errors detected: {first}; {second}")
}

#[test]
fn reads_report_the_first_step_with_a_violation() {
    let short = "Value 'ab' at 'tableName' failed to satisfy constraint: Member must have length greater than or equal to 3";
    let empty = "Value at 'TableName' failed to satisfy constraint: Member must have length greater than or equal to 1";
    let segment =
        "Value at 'Segment' failed to satisfy constraint: Member must have value greater than or equal to 0";
    for (body, text) in [
        (r#"{"TableName": "abc"}"#, String::new()),
        (r#"{"TableName": "abc", "Limit": 0, "Select": "X"}"#, one(LIMIT)),
        (r#"{"TableName": "abc", "Limit": 0, "Segment": -1}"#, two(LIMIT, segment)),
        (r#"{"TableName": "", "Limit": 0}"#, two(LIMIT, empty)),
        (r#"{"TableName": "ab", "Limit": 0}"#, one(LIMIT)),
        (r#"{"TableName": "ab", "ReturnConsumedCapacity": "X"}"#, two(short, CAPACITY)),
        (r#"{"TableName": "abc", "ReturnConsumedCapacity": "X", "Select": "X"}"#, one(CAPACITY)),
        // Expressions are checked before these.
        (r#"{"TableName": "abc", "Select": "X", "ConditionalOperator": "X"}"#, String::new()),
    ] {
        assert_eq!(message::<Scan>(body, Wording::Item), text, "{body}");
    }
}

#[test]
fn what_the_newer_layer_cannot_read_gets_all_its_violations() {
    let limit = "Value '0' at 'limit' failed to satisfy constraint: Member must have value greater than or equal to 1";
    let table = "Value '' at 'tableName' failed to satisfy constraint: Member must have length greater than or equal to 1";
    assert_eq!(message::<Scan>(r#"{"Limit": 0}"#, Wording::Item), two(NO_TABLE, limit));
    assert_eq!(message::<Scan>(r#"{"TableName": "abc", "Limit": 0.5}"#, Wording::Item), one(limit));
    assert_eq!(message::<Scan>(r#"{"TableName": "", "Limit": 4294967296}"#, Wording::Item), one(table));
    let all = format!("3 validation errors detected: {SELECT}; {NO_TABLE}; {OPERATOR}");
    assert_eq!(message::<Query>(r#"{"ConditionalOperator": "X", "Select": "X"}"#, Wording::Item), all);
    let returns = "Value 'X' at 'returnValues' failed to satisfy constraint: Member must satisfy enum value set: [ALL_NEW, \
                   UPDATED_OLD, ALL_OLD, NONE, UPDATED_NEW]";
    let body = r#"{"TableName": "abc", "Item": {"p": {}}, "ReturnValues": "X"}"#;
    assert_eq!(message::<PutItem>(body, Wording::Write), one(returns));
    let key = "Value null at 'key' failed to satisfy constraint: Member must not be null";
    let body = r#"{"TableName": "abc", "ConditionalOperator": "X", "ReturnConsumedCapacity": "X"}"#;
    assert_eq!(
        message::<UpdateItem>(body, Wording::UpdateItem),
        format!("3 validation errors detected: {CAPACITY}; {OPERATOR}; {key}")
    );
}

#[test]
fn writes_check_what_they_return_by_themselves() {
    let body = r#"{"TableName": "abc", "Key": {"p": {"S": "a"}}, "ReturnValues": "X"}"#;
    assert_eq!(message::<DeleteItem>(body, Wording::Write), one(RETURN_VALUES));
    assert_eq!(message::<UpdateItem>(body, Wording::UpdateItem), one(RETURN_VALUES));
    let body = r#"{"TableName": "abc", "Key": {}, "ReturnValues": "X", "ReturnConsumedCapacity": "X"}"#;
    assert_eq!(message::<DeleteItem>(body, Wording::Write), two(CAPACITY, RETURN_VALUES));
    assert_eq!(message::<UpdateItem>(body, Wording::UpdateItem), one(RETURN_VALUES));
    let body = r#"{"TableName": "abc", "Key": {}, "ReturnConsumedCapacity": "X"}"#;
    assert_eq!(message::<UpdateItem>(body, Wording::UpdateItem), CAPACITY, "this one has no envelope");
}

#[test]
fn names_of_tables_are_measured_in_characters_or_in_utf_16() {
    let fault = |name: &str, demand| {
        format!("Value '{name}' at 'tableName' failed to satisfy constraint: Member must {demand}")
    };
    let (short, long) = ("have length greater than or equal to 3", "have length less than or equal to 255");
    let pattern = "satisfy regular expression pattern: [a-zA-Z0-9_.-]+";
    let (few, many) = ("🎂🎂", &"🎂".repeat(128));
    let body = |name: &str| format!(r#"{{"TableName": "{name}", "Key": {{}}}}"#);
    assert_eq!(message::<DeleteItem>(&body(few), Wording::Write), one(&fault(few, short)));
    assert_eq!(message::<DeleteItem>(&body(many), Wording::Write), one(&fault(many, pattern)));
    let both = two(&fault(few, pattern), &fault(few, short));
    assert_eq!(message::<UpdateItem>(&body(few), Wording::UpdateItem), both);
    assert_eq!(message::<CreateTable>(&body(few), Wording::CreateTable), one(&fault(few, pattern)));
    let both = two(&fault(many, long), &fault(many, pattern));
    assert_eq!(message::<CreateTable>(&body(many), Wording::CreateTable), both);
}

#[test]
fn a_missing_table_is_all_that_operations_on_tables_report() {
    let body = r#"{"BillingMode": "X"}"#;
    assert_eq!(message::<UpdateTable>(body, Wording::Table), one(NO_TABLE));
    let required = "The parameter 'TableName' is required but was not present in the request";
    assert_eq!(message::<CreateTable>(body, Wording::CreateTable), required);
}

#[test]
fn the_arn_of_a_table_is_a_name() {
    let fault = |arn: &str| {
        let body = format!(r#"{{"TableName": "{arn}", "Key": {{}}}}"#);
        let message = message::<DeleteItem>(&body, Wording::Write);
        message.split_once("constraint: ").map(|(_, why)| why.to_owned()).unwrap_or_default()
    };
    let arn = watertable_core::stream::table_arn(&TableName::parse("abc").expect("a name"));
    assert_eq!(fault(&arn), "");
    assert_eq!(fault(&arn.replace("us-east-1", "eu-west-1")), "");
    assert_eq!(fault(&format!("{arn}/stream/2026")), "Invalid resource type");
    assert_eq!(fault(&arn.replace("abc", "a!")), ARN_FORMAT);
}

#[test]
fn faults_of_writes_get_an_envelope_unless_they_cannot_be_read() {
    let message = |fault| enveloped(fault).exception().message;
    assert_eq!(message(Error::Invalid("x".to_owned()).into()), Some(one("x")));
    assert_eq!(
        message(Fault::Value(watertable_core::model::Error::NullFalse)),
        Some(one(&watertable_core::model::Error::NullFalse.to_string()))
    );
    let empty = watertable_core::model::Error::ValueEmpty;
    assert_eq!(message(Fault::Value(empty.clone())), Some(empty.to_string()));
    assert_eq!(message(Error::no_table().into()), Some("Requested resource not found".to_owned()));
}
