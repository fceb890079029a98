//! `sql`: PartiQL statements as an argument, from standard input, or at a prompt.

use std::fs;
use std::io::{IsTerminal, Read};
use std::path::PathBuf;

use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::FileHistory;
use rustyline::validate::{ValidationContext, ValidationResult, Validator};
use rustyline::{Config, Context, Editor, Helper};
use watertable_bulk::statements::Session;
use watertable_core::partiql;

use super::{
    Error, Global,
    flags::FormFlag,
    output::{print_line, print_lines},
};

/// How many items a SELECT prints at the prompt, unless `--limit` says otherwise.
const SHOWN_MAX: usize = 100;
const WORDS: [&str; 21] = [
    "AND",
    "BEGINS_WITH(",
    "BETWEEN",
    "CONTAINS(",
    "DELETE FROM",
    "EXISTS(",
    "FROM",
    "IN",
    "INSERT INTO",
    "IS MISSING",
    "IS NOT MISSING",
    "NOT",
    "OR",
    "ORDER BY",
    "REMOVE",
    "RETURNING ALL OLD *",
    "SELECT * FROM",
    "SET",
    "UPDATE",
    "VALUE",
    "WHERE",
];
const HELP: &str = "\
SELECT * FROM airports WHERE iata = 'TXL'
INSERT INTO airports VALUE {'iata': 'TXL', 'name': 'Tegel'}
UPDATE airports SET open = false WHERE iata = 'TXL'
DELETE FROM airports WHERE iata = 'TXL'
Names with other characters than letters, digits and _ are in double quotes; texts are in single ones.
tables  lists the tables;  exit  ends";

/// The arguments.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  watertable sql                                    a prompt\n  \
    watertable sql \"SELECT * FROM airports WHERE iata = ?\" '\"TXL\"'\n  watertable sql --output json < statements.sql")]
pub(super) struct Arguments {
    /// The statement. Without one, statements are read from standard input, each ending with a semicolon, or at a prompt.
    statement: Option<String>,
    /// The values of the question marks in the statement, as JSON, in order.
    #[arg(value_name = "VALUE")]
    parameters: Vec<String>,
    /// Maximum number of items to print of each SELECT [default: all; 100 at the prompt].
    #[arg(long)]
    limit: Option<usize>,
    /// Send the default read of AWS's SDKs. If the table has local reads, any replica serves it.
    #[arg(long)]
    eventual: bool,
    #[command(flatten)]
    form: FormFlag,
}

pub(super) async fn run(global: &Global, arguments: Arguments) -> Result<(), Error> {
    let form = arguments.form.form();
    let (client, output) = (global.client()?, global.output);
    let mut session =
        Session { client, output, form, limit: arguments.limit, consistent: !arguments.eventual };
    if let Some(statement) = &arguments.statement {
        let parameters = arguments
            .parameters
            .iter()
            .map(|text| form.value(text).map_err(|error| Error::Invalid(format!("{text}: {error}"))));
        return session.execute(statement, parameters.collect::<Result<_, _>>()?).await.map(drop);
    }
    if std::io::stdin().is_terminal() {
        session.limit.get_or_insert(SHOWN_MAX);
        return prompt(&session).await;
    }
    let mut text = String::new();
    std::io::stdin().read_to_string(&mut text)?;
    for statement in partiql::statements(&text) {
        if let Err(error) = session.execute(statement, Vec::new()).await {
            eprintln!("in: {}", statement.lines().next().unwrap_or_default());
            return Err(error);
        }
    }
    Ok(())
}

async fn prompt(session: &Session) -> Result<(), Error> {
    let config = Config::builder().max_history_size(1000).map_err(failed)?.auto_add_history(true).build();
    let mut editor = Editor::<Words, FileHistory>::with_config(config).map_err(failed)?;
    let history = history_file();
    if let Some(file) = &history {
        let _ = editor.load_history(file); // there is none yet
    }
    eprintln!("PartiQL on {}. Tab completes, help shows examples.", session.client.addresses().join(", "));
    loop {
        let tables = session.client.list_tables().await.unwrap_or_default();
        editor.set_helper(Some(Words { tables: tables.iter().map(ToString::to_string).collect() }));
        // Nothing else runs meanwhile. A connection that has broken by then is opened again.
        let line = editor.readline("watertable> ");
        let line = match line {
            Ok(line) => line,
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => break,
            Err(error) => return Err(failed(error)),
        };
        match line.trim().trim_end_matches(';') {
            "exit" | "quit" => break,
            "help" => print_lines(HELP)?,
            "tables" => tables.iter().try_for_each(|table| print_line(table.as_str()))?,
            _ => {
                for statement in partiql::statements(&line) {
                    match session.execute(statement, Vec::new()).await {
                        Ok(0) => eprintln!("Done, no items."),
                        Ok(_) => {}
                        Err(error) => eprintln!("{error}"),
                    }
                }
            }
        }
    }
    if let Some(file) = &history {
        let saved = file.parent().map_or(Ok(()), fs::create_dir_all).map_err(ReadlineError::from);
        if let Err(error) = saved.and_then(|()| editor.save_history(file)) {
            eprintln!("the history was not saved: {error}");
        }
    }
    Ok(())
}

fn failed(error: ReadlineError) -> Error {
    Error::Invalid(format!("no prompt on this terminal: {error}"))
}

/// Where the history of the prompt is kept.
#[expect(clippy::disallowed_methods, reason = "where users have their files is said by the environment")]
fn history_file() -> Option<PathBuf> {
    let given = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let folder = given("XDG_STATE_HOME").or_else(|| Some(given("HOME")?.join(".local/state")))?;
    Some(folder.join("watertable").join("sql_history"))
}

/// What Tab completes: tables and the words of the language.
struct Words {
    tables: Vec<String>,
}

impl Words {
    /// The completions of the word that ends here, and where it begins.
    fn of(&self, line: &str) -> (usize, Vec<String>) {
        let is_part = |letter: char| letter.is_alphanumeric() || "_-.\"".contains(letter);
        let begin = line
            .rfind(|letter| !is_part(letter))
            .map_or(0, |at| at + line[at..].chars().next().map_or(1, char::len_utf8));
        let typed = line[begin..].trim_start_matches('"');
        let fits =
            |word: &str| word.get(..typed.len()).is_some_and(|start| start.eq_ignore_ascii_case(typed));
        let is_plain =
            |name: &str| name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_');
        let tables = self.tables.iter().filter(|table| fits(table)).map(|table| match is_plain(table) {
            true => table.clone(),
            false => format!("\"{table}\""),
        });
        let words = WORDS.iter().filter(|word| !typed.is_empty() && fits(word)).map(ToString::to_string);
        (begin, tables.chain(words).collect())
    }
}

impl Completer for Words {
    type Candidate = String;

    fn complete(&self, line: &str, at: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<String>)> {
        Ok(self.of(&line[..at]))
    }
}

impl Validator for Words {
    /// A statement goes on in the next line while a quote or a bracket is open.
    fn validate(&self, context: &mut ValidationContext<'_>) -> rustyline::Result<ValidationResult> {
        let is_open = partiql::is_unfinished(context.input());
        Ok(if is_open { ValidationResult::Incomplete } else { ValidationResult::Valid(None) })
    }
}

impl Hinter for Words {
    type Hint = String;
}

impl Highlighter for Words {}

impl Helper for Words {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_completed() {
        let words = Words { tables: vec!["airports".to_owned(), "air-lines".to_owned()] };
        let of = |line: &str| words.of(line).1;
        assert_eq!(of("SELECT * FROM air"), ["airports", "\"air-lines\""]);
        assert_eq!(of("SELECT * FROM \"air-"), ["\"air-lines\""]);
        assert_eq!(words.of("SELECT * FROM \"air-").0, "SELECT * FROM ".len());
        assert_eq!(of("sel"), ["SELECT * FROM"]);
        assert_eq!(of("x = 'ä"), [""; 0]);
    }
}
