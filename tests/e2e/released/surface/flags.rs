//! Commands and their arguments, read from `--help`.

use super::{Lines, assert_all_kept};
use crate::released::golden::Program;
use crate::support::program::{self, run};

pub fn describe(program: &Program) -> Lines {
    let mut lines = Lines::new();
    let mut commands = vec!["watertable".to_owned()];
    while let Some(command) = commands.pop() {
        let output = run(program::command(&program.path).args(command.split(' ').skip(1)).arg("--help"), "");
        assert!(output.status.success(), "{command}: {output:?}");
        let names = section(&output.stdout, |heading| heading.starts_with("Commands")).filter_map(entry);
        let names = names.filter_map(|line| line.split(' ').next()).filter(|name| *name != "help");
        commands.extend(names.map(|name| format!("{command} {name}")));
        let positionals = section(&output.stdout, |heading| heading == "Arguments:").filter_map(entry);
        lines.extend((1..=positionals.count()).map(|at| format!("{command} takes argument {at}")));
        lines.extend(options(&output.stdout).into_iter().map(|option| format!("{command} {option}")));
        lines.insert(command);
    }
    lines
}

/// The indented lines below the selected headings.
fn section(help: &str, selects: fn(&str) -> bool) -> impl Iterator<Item = &str> {
    let mut is_selected = false;
    help.lines().filter(|line| !line.is_empty()).filter(move |line| {
        let is_heading = !line.starts_with(' ');
        if is_heading {
            is_selected = selects(line);
        }
        is_selected && !is_heading
    })
}

/// The line without its indentation, unless it continues a description.
fn entry(line: &str) -> Option<&str> {
    (!line.starts_with("       ")).then(|| line.trim_start())
}

fn options(help: &str) -> Vec<String> {
    let (mut found, mut flag) = (Vec::new(), "");
    for line in section(help, |heading| heading.ends_with(':') && !heading.starts_with("Example")) {
        // Like `-y, --yes`, `--key <NAME>` or `--wait[=<DURATION>]`.
        if let Some(usage) = entry(line).and_then(|entry| entry.split("  ").next()) {
            let (short, long) =
                usage.split_once(", ").map_or((None, usage), |(short, long)| (Some(short), long));
            flag =
                long.split([' ', '[', '.']).next().filter(|name| name.starts_with("--")).unwrap_or_default();
            if flag.is_empty() {
                continue;
            }
            found.extend(short.map(|short| format!("{flag} is also {short}")));
            if long.contains('<') {
                found.push(format!("{flag} takes a value"));
            }
            if long.contains('[') || !long.contains('<') {
                found.push(format!("{flag} needs no value"));
            }
        }
        if !flag.is_empty() {
            found.extend(details(line).into_iter().map(|detail| format!("{flag} {detail}")));
        }
    }
    found
}

/// The environment variable and the possible values in a line of an option's description.
fn details(line: &str) -> Vec<String> {
    let after = |mark: &str| line.split_once(mark).and_then(|(_, rest)| rest.split(['=', ']']).next());
    let listed = line.trim_start().strip_prefix("- ").and_then(|rest| rest.split(':').next());
    let values = after("[possible values: ").or(listed).into_iter().flat_map(|values| values.split(", "));
    let variable = after("[env: ").map(|name| format!("is read from {name}"));
    values.map(|value| format!("accepts {value}")).chain(variable).collect()
}

#[test]
fn released_commands_flags_and_variables_exist() {
    let present = describe(&Program::present());
    assert_all_kept("flags.txt", |line| present.contains(line));
}
