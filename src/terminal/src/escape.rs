//! Keeps users' text from steering a terminal: control characters are printed as escapes.
//!
//! The escapes are JSON's. JSON has such characters only in its strings, apart from the line breaks between its parts, so
//! escaped JSON is valid and means the same.

use std::{
    borrow::Cow,
    io::{self, Write},
};

/// Takes the place of the standard macro in all commands, so that none can forget to escape what it says.
#[macro_export]
macro_rules! eprintln {
    ($($text:tt)*) => {
        $crate::escape::print_to_stderr(&$crate::escape::escape(&format!($($text)*)))
    };
}

/// Prints a line that is escaped already. Unlike the standard macro, this does not panic if the reader has gone.
pub fn print_to_stderr(line: &str) {
    // There is no place left to report that error.
    let _ = writeln!(io::stderr(), "{line}");
}

/// Whether a terminal acts on a character: C0, DEL, C1, and those that break lines or change the direction of text.
fn is_control(letter: char) -> bool {
    letter.is_control()
        || matches!(letter, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// The text in one line, without control characters.
pub fn escape(text: &str) -> Cow<'_, str> {
    escape_if(text, is_control)
}

/// The same, but line breaks stay. Only for text in which they are not a user's.
pub(crate) fn escape_lines(text: &str) -> Cow<'_, str> {
    escape_if(text, |letter| letter != '\n' && is_control(letter))
}

fn escape_if(text: &str, is_escaped: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&is_escaped) {
        return text.into();
    }
    let mut escaped = String::with_capacity(text.len());
    for letter in text.chars() {
        match letter {
            _ if !is_escaped(letter) => escaped.push(letter),
            '\n' => escaped.push_str("\\n"),
            '\r' => escaped.push_str("\\r"),
            '\t' => escaped.push_str("\\t"),
            _ => escaped.push_str(&format!("\\u{:04x}", u32::from(letter))),
        }
    }
    escaped.into()
}

/// A writer that applies `escape_lines`. Each write must consist of whole characters, as those of `write!` do.
pub struct Escaping<W>(pub W);

impl<W: Write> Write for Escaping<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write_all(escape_lines(&String::from_utf8_lossy(bytes)).as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn only_control_characters_change() {
        assert_eq!(escape("a\x1b[2J\x7f\u{9b}\u{202e}\r\n"), r"a\u001b[2J\u007f\u009b\u202e\r\n");
        assert_eq!(escape_lines("a\tb\nc"), "a\\tb\nc");
        let ordinary = "Zürich \\ 東京 שלום 👩\u{200d}🚀";
        assert_eq!(escape(ordinary), ordinary);
    }

    #[test]
    fn escaped_json_means_the_same() {
        let all: String = ('\0'..='\u{2100}').flat_map(|letter| ['\\', letter]).collect();
        let value = json!({ &all: [&all] });
        let mut out = Escaping(Vec::new());
        serde_json::to_writer_pretty(&mut out, &value).unwrap();
        for text in [String::from_utf8(out.0).unwrap(), escape(&value.to_string()).into_owned()] {
            assert!(!text.contains(|letter| letter != '\n' && is_control(letter)));
            assert_eq!(serde_json::from_str::<Value>(&text).unwrap(), value);
        }
    }
}
