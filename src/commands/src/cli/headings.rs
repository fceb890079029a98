//! Lists the commands under headings in the program's help. clap has only one heading for all of them.

use std::fmt::Write;

use clap::Command;

const GROUPS: [(&str, &[&str]); 6] = [
    ("Commands that run nodes", &["serve", "dev", "demo", "proxy"]),
    ("Commands for tables and items", &["table", "apply", "item", "sql", "load", "export"]),
    ("Commands for changes", &["run", "stream", "trigger", "consumer", "sink", "verify"]),
    ("Commands for copies and mistakes", &["backup", "restore", "undo", "follow"]),
    ("Commands for operators", &["cluster", "key", "recover", "bench"]),
    ("Commands for the shell", &["completions"]),
];
/// The longest name of a command.
const NAME_WIDTH: usize = 11;

pub(super) fn group_commands(program: Command) -> Command {
    let heading = *program.get_styles().get_header();
    let literal = *program.get_styles().get_literal();
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in GROUPS {
        let _ = writeln!(template, "\n{heading}{title}:{heading:#}");
        for name in names {
            let about = program
                .find_subcommand(name)
                .and_then(Command::get_about)
                .expect("each command has a summary");
            let _ = writeln!(template, "  {literal}{name:NAME_WIDTH$}{literal:#}  {about}");
        }
    }
    let _ = write!(template, "\n{heading}Options:{heading:#}\n{{options}}{{after-help}}");
    program.help_template(template)
}
