//! Other spellings of arguments, which are rewritten before they are parsed: a table as a flag in place of the first argument, and the
//! flags of DynamoDB Local.

use std::ffi::OsString;

use clap::Command;

const TABLE_FLAG: &str = "--table";
/// Source: Amazon DynamoDB Developer Guide, "DynamoDB local usage notes".
const OF_DYNAMODB_LOCAL: [(&str, &str); 4] =
    [("-port", "--port"), ("-inMemory", "--memory"), ("-dbPath", "--data"), ("-cors", "--cors")];
const WITHOUT_EFFECT: [(&str, &str); 4] = [
    ("-sharedDb", "all clients see the same tables"),
    ("-optimizeDbBeforeStartup", "the store compacts itself"),
    ("-delayTransientStatuses", "a status lasts as long as its work"),
    ("-disableTelemetry", "none is sent"),
];

/// The command that the words name, and where its own arguments begin.
fn leaf<'a>(mut command: &'a Command, words: &[OsString]) -> (&'a Command, usize) {
    let (mut at, mut begin) = (1, 1);
    while let Some(word) = words.get(at).and_then(|word| word.to_str()) {
        if let Some(below) = command.find_subcommand(word) {
            (command, begin) = (below, at + 1);
        } else if let Some(flag) = word.strip_prefix("--") {
            let takes_value = |it: &clap::Arg| it.get_long() == Some(flag) && it.get_action().takes_values();
            at += usize::from(command.get_arguments().any(takes_value));
        } else {
            break;
        }
        at += 1;
    }
    (command, begin)
}

/// Returns what to tell the user. `root`: must be built.
pub(super) fn rewrite(root: &Command, words: &mut Vec<OsString>) -> Vec<String> {
    let (command, begin) = leaf(root, words);
    let end = words.iter().position(|word| word == "--").unwrap_or(words.len()).max(begin);
    if command.get_name() == "serve" {
        return rewrite_dynamodb_local(words, begin);
    }
    let own = || words[begin..end].iter().map(|word| word.to_string_lossy());
    let flag_at = own().position(|word| word.split('=').next() == Some(TABLE_FLAG)).map(|at| begin + at);
    let Some(table) = command.get_arguments().find(|it| it.get_id() == "table") else { return Vec::new() };
    if let Some(at) =
        flag_at.filter(|at| table.get_index() == Some(1) && (words[*at] != TABLE_FLAG || at + 1 < end))
    {
        let flag = words.remove(at);
        let joined = flag.to_str().and_then(|flag| flag.split_once('=')).map(|(_, name)| name.into());
        let name = joined.unwrap_or_else(|| words.remove(at));
        words.insert(begin, name);
    }
    Vec::new()
}

fn rewrite_dynamodb_local(words: &mut Vec<OsString>, begin: usize) -> Vec<String> {
    let mut notes = Vec::new();
    for word in words.split_off(begin) {
        if let Some((flag, why)) = WITHOUT_EFFECT.iter().find(|(flag, _)| word == *flag) {
            notes.push(format!("{flag} has no effect: {why}"));
        } else {
            words.push(
                OF_DYNAMODB_LOCAL
                    .iter()
                    .find(|(flag, _)| word == *flag)
                    .map_or(word, |(_, ours)| ours.into()),
            );
        }
    }
    notes
}
