//! Cuts a text into JSON values without parsing them: one after another, or the elements of arrays. A parser could not go
//! on after a broken one.

use std::io::{self, BufRead};

use super::entry::Place;

/// Longest value. The output of `aws dynamodb scan` is a single one.
const VALUE_BYTES_MAX: usize = 2 << 30;

/// Takes the text of a value, and where it begins.
type Found<'a> = dyn FnMut(Place, Vec<u8>) -> io::Result<()> + 'a;

/// A text that is being read.
pub(super) struct Values<R> {
    text: R,
    place: Place,
}

impl<R: BufRead> Values<R> {
    pub fn new(text: R) -> Self {
        Self { text, place: Place { line: 1, column: 1 } }
    }

    /// Reads to the end.
    pub fn each(mut self, found: &mut Found<'_>) -> io::Result<()> {
        while let Some(first) = self.skip(b" \t\r\n")? {
            if first == b'[' {
                self.elements(found)?;
                continue;
            }
            let (place, mut end) = (self.place, End { column: self.place.column, ..End::default() });
            let mut value = if first == b'{' { self.take(|bytes| end.find(bytes))? } else { Vec::new() };
            // After a stray brace, neither the first part of an item nor what is nested in the rest may pass for an item.
            if !matches!(self.skip(b" \t\r")?, Some(b'{' | b'\n')) {
                let mut previous = 0;
                let mut begins_value =
                    |byte: &u8| (std::mem::replace(&mut previous, *byte), *byte) == (b'\n', b'{');
                value.extend(self.take(|bytes| bytes.iter().position(&mut begins_value))?);
            }
            found(place, value)?;
        }
        Ok(())
    }

    fn elements(&mut self, found: &mut Found<'_>) -> io::Result<()> {
        let line = self.place.line;
        self.take(|_| Some(1))?;
        while let Some(first) = self.skip(b" \t\r\n,")? {
            if first == b']' {
                return self.take(|_| Some(1)).map(drop);
            }
            let mut end = End { is_element: true, column: self.place.column, ..End::default() };
            found(self.place, self.take(|bytes| end.find(bytes))?)?;
        }
        Err(io::Error::other(format!("the array that begins in line {line} does not end")))
    }

    /// Skips these bytes, and returns the next one without taking it.
    fn skip(&mut self, skipped: &[u8]) -> io::Result<Option<u8>> {
        self.take(|bytes| bytes.iter().position(|byte| !skipped.contains(byte)))?;
        Ok(self.text.fill_buf()?.first().copied())
    }

    /// Takes bytes until `end` finds their end in a piece of the text, or that ends.
    fn take(&mut self, mut end: impl FnMut(&[u8]) -> Option<usize>) -> io::Result<Vec<u8>> {
        let mut taken = Vec::new();
        while taken.len() <= VALUE_BYTES_MAX {
            let piece = self.text.fill_buf()?;
            let found = if piece.is_empty() { Some(0) } else { end(piece) };
            let count = found.unwrap_or(piece.len());
            taken.extend_from_slice(&piece[..count]);
            self.text.consume(count);
            if found.is_some() {
                self.place = self.place.after(&taken);
                return Ok(taken);
            }
        }
        let line = self.place.line;
        Err(io::Error::other(format!("the value in line {line} is larger than 2 GiB: write one item a line")))
    }
}

/// Finds the end of one value. A broken one ends before a line that begins with a brace which cannot be part of it.
#[derive(Default)]
struct End {
    /// Whether the value is in an array. Then it ends before a comma or the bracket.
    is_element: bool,
    /// The column in which it begins. Lines that are indented further belong to it.
    column: u64,
    /// The braces and brackets that are open.
    open: Vec<u8>,
    in_string: bool,
    is_escaped: bool,
    /// The last byte outside strings that is not white space.
    token: u8,
    /// The column, while the line has only white space.
    indent: Option<u64>,
}

impl End {
    fn find(&mut self, bytes: &[u8]) -> Option<usize> {
        let mut at = 0;
        loop {
            if self.in_string && !self.is_escaped {
                at += memchr::memchr3(b'"', b'\\', b'\n', &bytes[at..])?;
            }
            let byte = *bytes.get(at)?;
            match byte {
                b'\n' => (self.in_string, self.is_escaped, self.indent) = (false, false, Some(0)),
                _ if self.is_escaped => self.is_escaped = false,
                b'\\' if self.in_string => self.is_escaped = true,
                b'"' => self.in_string = !self.in_string,
                b'{' if self.indent.is_some_and(|column| column <= self.column) && !self.expects_value() => {
                    return Some(at);
                }
                b'{' | b'[' => self.open.push(byte),
                b',' | b']' if self.is_element && self.open.is_empty() => return Some(at),
                b'}' if !self.is_element && self.open.len() == 1 => return Some(at + 1),
                b'}' | b']' => drop(self.open.pop()),
                _ => {}
            }
            match byte.is_ascii_whitespace() {
                true => self.indent = self.indent.map(|column| column + 1),
                false => (self.token, self.indent) = (byte, None),
            }
            at += 1;
        }
    }

    fn expects_value(&self) -> bool {
        matches!((self.open.last(), self.token), (Some(b'{'), b':') | (Some(b'['), b'[' | b','))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_found_however_the_text_arrives() {
        for (text, expected) in [
            (r#"{"a":"}\"\\"} {}"#, r#"1:1 {"a":"}\"\\"}|1:15 {}"#),
            ("[\n  {\"a\":[1,2]},\n  7\n]\n[]", "2:3 {\"a\":[1,2]}|3:3 7"),
            ("{\"a\":1,\n{\"b\n{\"c\":\nno\n{}", "1:1 {\"a\":1,|2:1 {\"b|3:1 {\"c\":\nno|5:1 {}"),
            ("{\"a\":1},\"b\":2}\r\n}\n{}", "1:1 {\"a\":1},\"b\":2}\r\n}|3:1 {}"),
            ("{\"a\":\n{}\n}", "1:1 {\"a\":\n{}\n}"),
            ("{\"a\":\"x,\n \"b\":[\n  {}\n ]\n}\n{}", "1:1 {\"a\":\"x,\n \"b\":[\n  {}\n ]\n}|6:1 {}"),
            ("{},\"b\":[\n  {}\n]}\n{}", "1:1 {},\"b\":[\n  {}\n]}|4:1 {}"),
            ("{\"Items\":[\n{},\n{}\n]}", "1:1 {\"Items\":[\n{},\n{}\n]}"),
        ] {
            for piece in 1..=text.len() {
                let mut found = Vec::new();
                let mut note = |Place { line, column }, value: Vec<u8>| {
                    found.push(format!("{line}:{column} {}", String::from_utf8_lossy(&value).trim_end()));
                    Ok(())
                };
                Values::new(io::BufReader::with_capacity(piece, text.as_bytes()))
                    .each(&mut note)
                    .expect("the text is valid");
                assert_eq!(found.join("|"), expected);
            }
        }
    }
}
