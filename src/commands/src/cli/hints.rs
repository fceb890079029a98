//! What a command says after an error whose message is DynamoDB's, and so cannot speak of the command line.

use clap::ArgMatches;

use super::{Error, search::shell_word};

/// `arguments`: those of the command.
pub(super) fn of(error: &Error, mut arguments: &ArgMatches) -> Option<String> {
    let Error::Client(error) = error else { return None };
    while let Some((_, below)) = arguments.subcommand() {
        arguments = below;
    }
    let texts = |id: &str| {
        let values = arguments.try_get_raw(id).ok().flatten().into_iter().flatten();
        values.map(|value| value.to_string_lossy().into_owned()).collect::<Vec<_>>()
    };
    let says = |words: &str| error.message().contains(words);
    let statement = texts("statement").concat().to_uppercase();
    if let [table] = &texts("table")[..]
        && error.is_not_found()
        && !says(table)
    {
        return Some(format!("Is there a table {table}? `watertable table list` shows the names."));
    }
    if (says("attribute that does not exist") || says("Invalid UpdateExpression"))
        && !says("Two document paths")
        && let Some(clause) = quoted_clause(&texts("set"))
    {
        return Some(format!("If you mean text, it needs quotation marks: --set {}", shell_word(&clause)));
    }
    let hint = if says("Syntax error") && !says("UpdateExpression") {
        "An expression has no literals. Write them as placeholders: 'runways > :n' --value :n=2"
    } else if says("actual: M") && !texts("item").is_empty() {
        "If the item has DynamoDB's types, such as {\"S\": \"text\"}, give --dynamodb-json."
    } else if says("reserved keyword") && arguments.try_get_raw("names").is_ok() {
        "Write that name as a placeholder: '#n' --name '#n=NAME'"
    } else if statement.contains("COUNT(") {
        "DynamoDB's PartiQL has no COUNT: use `watertable item scan TABLE --select count`."
    } else if statement.split_whitespace().any(|word| word == "LIMIT") {
        "DynamoDB's PartiQL has no LIMIT: use `watertable item scan TABLE --limit N`."
    } else {
        return None;
    };
    Some(hint.to_owned())
}

/// The clause of `--set` whose value looks like bare text, with that text quoted. Of several values that are not JSON, any
/// may be an expression on purpose, and the error does not say which failed: then it is only a pattern.
fn quoted_clause(clauses: &[String]) -> Option<String> {
    let expressions: Vec<_> = clauses
        .iter()
        .filter_map(|clause| clause.split_once('='))
        .filter(|(_, value)| serde_json::from_str::<serde_json::Value>(value).is_err())
        .collect();
    let bare = *expressions.iter().find(|(path, value)| looks_like_text(path, value))?;
    let (path, value) = if expressions.len() == 1 { bare } else { ("PATH", "TEXT") };
    Some(format!("{path}={}", serde_json::Value::from(value)))
}

fn looks_like_text(path: &str, value: &str) -> bool {
    let is_subtraction = value.contains(" - ")
        || value.strip_prefix(path).is_some_and(|rest| rest.trim_start().starts_with('-'));
    value.starts_with(char::is_alphabetic) && !value.contains(['(', '+', ':']) && !is_subtraction
}
