//! What statements mean, and what is said of wrong ones.

use super::*;
use crate::model::{AttributeValue, Number};

fn filter(condition: &str) -> String {
    let statement = format!("SELECT * FROM t WHERE {condition}");
    let parsed = parse(&statement, Vec::<AttributeValue>::new())
        .unwrap_or_else(|error| panic!("{condition}: {error}"));
    let Statement::Select(select) = parsed else { panic!("it is a SELECT") };
    let mut text = Text::default();
    let written = text.condition(&select.condition.expect("a condition"));
    let names = text.names.iter().fold(written, |written, (key, name)| written.replace(key, name));
    text.values.iter().fold(names, |written, (key, value)| match value.outline() {
        AttributeValue::N(number) => written.replace(key, &number.to_string()),
        AttributeValue::S(value) => written.replace(key, &format!("'{value}'")),
        other => written.replace(key, &format!("{other:?}")),
    })
}

#[test]
fn conditions_become_expressions() {
    for (partiql, expression) in [
        ("a = 1 or b = 2 and not c < 3", "(a = 1 OR (b = 2 AND (NOT c < 3)))"),
        ("(a = 1 OR b = 2) AND c != -3.5e2", "((a = 1 OR b = 2) AND c <> -350)"),
        ("a BETWEEN 1 AND 2 AND b = 'it''s'", "(a BETWEEN 1 AND 2 AND b = 'it's')"),
        ("a IN [1, 2]", "a IN (1, 2)"),
        ("a NOT IN (1)", "(NOT a IN (1))"),
        ("a IS MISSING AND b IS NOT MISSING", "(attribute_not_exists(a) AND attribute_exists(b))"),
        ("a IS NULL", "attribute_type(a, 'NULL')"),
        ("BEGINS_WITH(\"select\".b[3], 'x') = true", "begins_with(select.b[3], 'x')"),
        ("size(a) > 2 -- a comment", "size(a) > 2"),
    ] {
        assert_eq!(filter(partiql), expression, "{partiql}");
    }
}

#[test]
fn updates_become_expressions() {
    let statement = "UPDATE \"t\" SET a = a + 1 SET s = set_add(s, <<'x'>>), l = list_append(l, ['y']) REMOVE b.c, d[1] \
                     WHERE id = ? RETURNING MODIFIED NEW *";
    let parameters = vec![AttributeValue::N(Number::parse("7").expect("a number"))];
    let parsed = parse(statement, parameters).expect("it is good");
    let Statement::Update { changes, returning, condition, .. } = parsed else { panic!("it is an UPDATE") };
    assert_eq!(
        Text::default().update(&changes),
        "SET #n0 = #n0 + :v0, #n2 = list_append(#n2, :v2) REMOVE #n3.#n4, #n5[1] ADD #n1 :v1"
    );
    assert_eq!(returning, Some(Returning { is_all: false, is_old: false }));
    assert!(matches!(condition, Some(Condition::Compare(..))));
}

#[test]
fn what_is_wrong_is_told_in_dynamodbs_words() {
    const MALFORMED: &str = "Statement wasn't well formed, can't be processed: ";
    for (statement, why) in [
        ("SELCT * FROM t", "Expected data manipulation"),
        ("SELECT *", "Expected FROM after SELECT list"),
        ("SELECT * FROM t WHERE", "Unexpected term"),
        ("SELECT * FROM t WHERE a = 1 AND", "Missing right-hand side expression of infix operator"),
        ("SELECT * FROM t; SELECT", "Unexpected token after semicolon. (Only one query is allowed.)"),
        ("SELECT * FROM t WHERE a = 1)", "Unexpected token after expression"),
        ("SELECT * FROM t WHERE a IS FOO", "Expected type name"),
        ("DELETE FROM", "Expected identifier for simple path"),
        ("DELETE FROM WHERE a = 1", "Expected identifier for simple path"),
        ("SELECT * FROM t WHERE a = 0.5e-2147483647", ""),
        ("SELECT * FROM t WHERE IS NULL", "Unexpected operator"),
        ("SELECT * FROM t WHERE a = LIKE", "Unexpected operator"),
        ("SELECT * FROM t WHERE ORDER BY a", "Unexpected keyword"),
        ("SELECT * FROM t WHERE a.inner = 1", "Invalid path dot component"),
        ("SELECT * FROM t WHERE a = 1e99999999999", ""),
        ("INSERT INTO 't' VALUE {}", "Expected identifier for simple path"),
        ("SELECT * FROM t WHERE a = 'open", ""),
    ] {
        let told = parse(statement, Vec::<AttributeValue>::new()).expect_err(statement);
        assert_eq!(told, format!("{MALFORMED}{why}"), "{statement}");
    }
    for (statement, why) in [
        ("SELECT * FROM t x", "Aliasing is not supported"),
        ("DROP TABLE t", "Unsupported operation: DropTable"),
        (
            "INSERT INTO t VALUE {'x': [1, 1e200]}",
            "Number overflow. Attempting to store a number with magnitude larger than supported range under root[1]",
        ),
        (
            "UPDATE t SET a = 1e200 WHERE b = 1",
            "Number overflow. Attempting to store a number with magnitude larger than supported range under root",
        ),
        ("a.b IS INT8", "Unsupported operation: IsType"),
        ("SELECT * FROM t WHERE UPPER(a) = 'A'", "Unrecognized function: upper at 1:23:5"),
        ("INSERT INTO t VALUE {'a': size(b)}", "Unsupported data type: size under key root at 1:27:4"),
        (
            "UPDATE t SET ab = set_delete(ab, 1)",
            "The second argument to SET_DELETE must be a value with type SET at 1:30:2",
        ),
        ("SELECT a.b, b FROM t", "Duplicate identifiers in select clause: b"),
        (
            "SELECT * FROM t WHERE attribute_type(a, 'X')",
            "Invalid attribute type name found; type: X, valid types: {N,BS,L,B,NULL,M,S,SS,NS,BOOL}",
        ),
        ("SELECT COUNT(*) FROM t", "Unexpected path component at 1:8:5"),
        ("SELECT * FROM t WHERE a = ?", "Number of parameters in request and statement don't match."),
        ("INSERT INTO t VALUE {'a': <<>>}", "Empty bags are not supported"),
    ] {
        assert_eq!(parse(statement, Vec::<AttributeValue>::new()).expect_err(statement), why, "{statement}");
    }
}

#[test]
fn deep_nesting_is_refused() {
    let deep = format!("SELECT * FROM t WHERE {}a = 1", "(".repeat(100_000));
    assert!(parse(&deep, Vec::<AttributeValue>::new()).is_err());
}
