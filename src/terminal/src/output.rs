//! Answers on standard output: tables for people, JSON for programs.

use std::io::{self, BufWriter, IsTerminal, StdoutLock, Write};

use comfy_table::Table;
use comfy_table::presets::NOTHING;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::Value;

use super::{
    Error,
    escape::{Escaping, escape},
};

/// The output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Output {
    /// Text for people.
    #[default]
    Table,
    /// JSON for programs.
    Json,
}

impl Output {
    /// Prints an answer: the document for programs, or the line for people.
    pub fn print(self, document: Value, line: &str) -> Result<(), Error> {
        Ok(if self == Self::Json { print_json(&document) } else { print_line(line) }?)
    }
}

/// Prints one document.
pub fn print_json(value: &Value) -> io::Result<()> {
    let mut out = lines();
    serde_json::to_writer_pretty(&mut out, value)?;
    writeln!(out)?;
    out.flush()
}

/// Prints a table, with its heading in upper case.
pub fn print_table<const N: usize>(
    heading: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> io::Result<()> {
    print_columns(heading.map(str::to_uppercase).into(), rows.into_iter().map(Vec::from))
}

/// Prints a table, with its heading unchanged.
pub fn print_columns(heading: Vec<String>, rows: impl IntoIterator<Item = Vec<String>>) -> io::Result<()> {
    let mut table = Table::new();
    table.load_style(NOTHING);
    table.set_header(heading.iter().map(|name| escape(name)));
    for row in rows {
        table.add_row(row.iter().map(|cell| escape(cell)));
    }
    // Without borders the first column would begin with its padding.
    if let Some(first) = table.column_mut(0) {
        first.set_padding((0, 1));
    }
    let mut out = io::stdout().lock();
    for line in table.lines() {
        writeln!(out, "{}", line.trim_end())?;
    }
    out.flush()
}

/// Prints names and values, one pair a line.
pub fn print_pairs(pairs: &[(&str, String)]) -> io::Result<()> {
    let width = pairs.iter().map(|(name, _)| name.len()).max().unwrap_or(0) + 1;
    let mut out = io::stdout().lock();
    for (name, value) in pairs {
        writeln!(out, "{:width$} {}", format!("{name}:"), escape(value))?;
    }
    out.flush()
}

/// A number with its noun, as in "1 item" and "2 items".
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Prints one line. A line break in it is escaped.
pub fn print_line(line: &str) -> io::Result<()> {
    print_lines(&escape(line))
}

/// Prints text whose line breaks are not a user's.
pub fn print_lines(text: &str) -> io::Result<()> {
    let mut out = lines();
    writeln!(out, "{text}")?;
    out.flush()
}

/// Buffered standard output for many lines; flush it before waiting.
pub fn lines() -> Escaping<BufWriter<StdoutLock<'static>>> {
    Escaping(BufWriter::new(io::stdout().lock()))
}

/// A progress display on standard error. Hidden if that is not a terminal, or if the output is JSON. `length` 0:
/// unknown.
pub fn progress(output: Output, length: u64, template: &str) -> ProgressBar {
    if output == Output::Json || !io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let bar = if length == 0 { ProgressBar::new_spinner() } else { ProgressBar::new(length) };
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    bar.set_style(style);
    bar
}
