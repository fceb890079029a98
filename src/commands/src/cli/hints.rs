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
    let bare = texts("set").into_iter().find(|clause| {
        clause.split_once('=').is_some_and(|(_, value)| {
            value.starts_with(char::is_alphabetic) && !value.contains(['(', '+', ':'])
        })
    });
    if let Some((path, value)) = bare.as_deref().and_then(|clause| clause.split_once('='))
        && (says("attribute that does not exist") || says("Invalid UpdateExpression"))
    {
        let clause = format!("{path}={}", serde_json::Value::from(value));
        return Some(format!("Text needs quotation marks: --set {}", shell_word(&clause)));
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
