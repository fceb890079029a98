//! Writes DynamoDB's JSON straight into a byte buffer; items are written from their stored form without decoding them.
//! Used for the protocol's answers and for the events passed to functions.
//!
//! Stored bytes are checked only as far as `model::lookup` checks them. Bytes that cannot be written as JSON give
//! `Corrupt`; the output so far is then invalid and must be discarded. The order of attributes and duplicates are not
//! checked.

use std::io::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use crate::model::Corrupt;
use crate::model::limits::NESTING_MAX;
use crate::model::lookup::{self, Elements, Entries, Stored};

/// A JSON object being written. Members appear in the order of the calls; duplicate names are not detected.
#[derive(Debug)]
#[must_use = "an object that is not ended is no JSON"]
pub struct Object<'a> {
    out: &'a mut Vec<u8>,
    empty: bool,
}

impl<'a> Object<'a> {
    /// Starts an object at the end of `out`.
    pub fn begin(out: &'a mut Vec<u8>) -> Self {
        out.push(b'{');
        Self { out, empty: true }
    }

    /// Ends the object.
    pub fn end(self) {
        self.out.push(b'}');
    }

    /// A string.
    pub fn text(&mut self, name: &str, text: &str) {
        string(text, self.name(name));
    }

    /// A list of strings.
    pub fn texts<T: AsRef<str>>(&mut self, name: &str, texts: impl IntoIterator<Item = T>) {
        let out = self.name(name);
        let written: Result<(), Corrupt> = list(texts, out, |text, out| {
            string(text.as_ref(), out);
            Ok(())
        });
        written.expect("no text is stored bytes");
    }

    /// A signed integer.
    pub fn integer(&mut self, name: &str, value: i64) {
        plain(format_args!("{value}"), self.name(name));
    }

    /// An unsigned integer.
    pub fn unsigned(&mut self, name: &str, value: u64) {
        plain(format_args!("{value}"), self.name(name));
    }

    /// A floating point number, always with a decimal point or exponent; null if it is infinite or not a number.
    pub fn double(&mut self, name: &str, value: f64) {
        let out = self.name(name);
        if value.is_finite() { plain(format_args!("{value:?}"), out) } else { out.extend_from_slice(b"null") }
    }

    /// A boolean.
    pub fn boolean(&mut self, name: &str, value: bool) {
        plain(format_args!("{value}"), self.name(name));
    }

    /// A time, given in milliseconds since the epoch, written in seconds with up to three decimals.
    pub fn time(&mut self, name: &str, ms: u64) {
        let (seconds, fraction) = (ms / 1000, ms % 1000);
        let out = self.name(name);
        match fraction {
            0 => plain(format_args!("{seconds}"), out),
            _ if fraction % 100 == 0 => plain(format_args!("{seconds}.{}", fraction / 100), out),
            _ if fraction % 10 == 0 => plain(format_args!("{seconds}.{:02}", fraction / 10), out),
            _ => plain(format_args!("{seconds}.{fraction:03}"), out),
        }
    }

    /// A stored item. Errors: `Corrupt`.
    pub fn item(&mut self, name: &str, stored: &[u8]) -> Result<(), Corrupt> {
        write_item(stored, self.name(name))
    }

    /// A stored item in plain JSON, or null. Errors: `Corrupt`.
    pub fn plain_item(&mut self, name: &str, stored: Option<&[u8]>) -> Result<(), Corrupt> {
        let out = self.name(name);
        match stored {
            Some(stored) => write_plain_item(stored, out)?,
            None => out.extend_from_slice(b"null"),
        }
        Ok(())
    }

    /// A list of stored items. Errors: `Corrupt`.
    pub fn items<T: AsRef<[u8]>>(
        &mut self,
        name: &str,
        stored: impl IntoIterator<Item = T>,
    ) -> Result<(), Corrupt> {
        list(stored, self.name(name), |stored, out| write_item(stored.as_ref(), out))
    }

    /// A member whose value `write` appends; it must append exactly one JSON value.
    pub fn raw(&mut self, name: &str, write: impl FnOnce(&mut Vec<u8>)) {
        write(self.name(name));
    }

    /// An object. Errors: those of `write`.
    pub fn object(
        &mut self,
        name: &str,
        write: impl FnOnce(&mut Object<'_>) -> Result<(), Corrupt>,
    ) -> Result<(), Corrupt> {
        object(self.name(name), write)
    }

    /// A list of objects, one for each of `each`. Errors: the first of `write`.
    pub fn objects<T>(
        &mut self,
        name: &str,
        each: impl IntoIterator<Item = T>,
        mut write: impl FnMut(&mut Object<'_>, T) -> Result<(), Corrupt>,
    ) -> Result<(), Corrupt> {
        list(each, self.name(name), |each, out| object(out, |object| write(object, each)))
    }

    /// Writes the member's name and colon; the caller appends the value.
    fn name(&mut self, name: &str) -> &mut Vec<u8> {
        if !self.empty {
            self.out.push(b',');
        }
        self.empty = false;
        string(name, self.out);
        self.out.push(b':');
        self.out
    }
}

/// Appends a stored item. Errors: `Corrupt`.
pub fn write_item(stored: &[u8], out: &mut Vec<u8>) -> Result<(), Corrupt> {
    entries::<true>(Entries::of_item(stored), NESTING_MAX, out)
}

/// The same in plain JSON: without types, with binary data in base64, and sets as arrays.
pub fn write_plain_item(stored: &[u8], out: &mut Vec<u8>) -> Result<(), Corrupt> {
    entries::<false>(Entries::of_item(stored), NESTING_MAX, out)
}

/// Appends what only DynamoDB's JSON has.
fn typed<const TYPED: bool>(text: &[u8], out: &mut Vec<u8>) {
    if TYPED {
        out.extend_from_slice(text);
    }
}

fn entries<const TYPED: bool>(entries: Entries<'_>, levels: usize, out: &mut Vec<u8>) -> Result<(), Corrupt> {
    let mut opening = b'{';
    for entry in entries {
        let entry = entry?;
        out.push(opening);
        opening = b',';
        string(utf8(entry.name)?, out);
        out.push(b':');
        nested::<TYPED>(entry.value, levels, out)?;
    }
    if opening == b'{' {
        out.push(opening);
    }
    out.push(b'}');
    Ok(())
}

/// Writes a value that may nest `levels` deep, the value itself being the first level.
fn nested<const TYPED: bool>(stored: &[u8], levels: usize, out: &mut Vec<u8>) -> Result<(), Corrupt> {
    let Some(inner) = levels.checked_sub(1) else {
        return Err(Corrupt { what: "values nested too deep", offset: 0 });
    };
    if let Some(text) = lookup::number_text(stored)? {
        typed::<TYPED>(b"{\"N\":", out);
        number::<TYPED>(text, out)?;
        typed::<TYPED>(b"}", out);
        return Ok(());
    }
    match Stored::read(stored)? {
        Stored::S(text) => {
            typed::<TYPED>(b"{\"S\":", out);
            string(text, out);
        }
        Stored::N(_) => unreachable!("every number is written above"),
        Stored::B(bytes) => {
            typed::<TYPED>(b"{\"B\":", out);
            base64(bytes, out);
        }
        Stored::Bool(value) => {
            typed::<TYPED>(b"{\"BOOL\":", out);
            out.extend_from_slice(if value { b"true" } else { b"false" });
        }
        Stored::Null => out.extend_from_slice(if TYPED { b"{\"NULL\":true" } else { b"null" }),
        Stored::M(map) => {
            typed::<TYPED>(b"{\"M\":", out);
            entries::<TYPED>(map, inner, out)?;
        }
        Stored::L(elements) => {
            typed::<TYPED>(b"{\"L\":", out);
            parts(elements, out, |element, out| nested::<TYPED>(element, inner, out))?;
        }
        Stored::Ss(members) => {
            typed::<TYPED>(b"{\"SS\":", out);
            parts(members, out, |member, out| utf8(member).map(|text| string(text, out)))?;
        }
        Stored::Ns(members) => {
            typed::<TYPED>(b"{\"NS\":", out);
            parts(members, out, number::<TYPED>)?;
        }
        Stored::Bs(members) => {
            typed::<TYPED>(b"{\"BS\":", out);
            parts(members, out, |member, out| {
                base64(member, out);
                Ok(())
            })?;
        }
    }
    typed::<TYPED>(b"}", out);
    Ok(())
}

fn parts(
    elements: Elements<'_>,
    out: &mut Vec<u8>,
    write: impl Fn(&[u8], &mut Vec<u8>) -> Result<(), Corrupt>,
) -> Result<(), Corrupt> {
    list(elements, out, |part, out| write(part?, out))
}

fn list<T>(
    each: impl IntoIterator<Item = T>,
    out: &mut Vec<u8>,
    mut write: impl FnMut(T, &mut Vec<u8>) -> Result<(), Corrupt>,
) -> Result<(), Corrupt> {
    out.push(b'[');
    for (index, each) in each.into_iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        write(each, out)?;
    }
    out.push(b']');
    Ok(())
}

fn object(
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut Object<'_>) -> Result<(), Corrupt>,
) -> Result<(), Corrupt> {
    let mut object = Object::begin(out);
    write(&mut object)?;
    object.end();
    Ok(())
}

fn plain(text: std::fmt::Arguments<'_>, out: &mut Vec<u8>) {
    out.write_fmt(text).expect("writing to memory does not fail");
}

/// Writes the canonical text of a number.
fn number<const TYPED: bool>(text: &[u8], out: &mut Vec<u8>) -> Result<(), Corrupt> {
    // `lookup` does not check the text, and other characters could end the string.
    if !text.iter().all(|byte| byte.is_ascii_digit() || matches!(byte, b'-' | b'.')) {
        return Err(Corrupt { what: "a malformed number", offset: 0 });
    }
    typed::<TYPED>(b"\"", out);
    out.extend_from_slice(text);
    typed::<TYPED>(b"\"", out);
    Ok(())
}

fn utf8(bytes: &[u8]) -> Result<&str, Corrupt> {
    std::str::from_utf8(bytes).map_err(|_| Corrupt { what: "text that is not UTF-8", offset: 0 })
}

/// Writes bytes as base64, in quotes.
fn base64(bytes: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    let start = out.len();
    out.resize(start + bytes.len().div_ceil(3) * 4, 0);
    STANDARD.encode_slice(bytes, &mut out[start..]).expect("there is room for four digits of three bytes");
    out.push(b'"');
}

/// For each byte, the character that follows the backslash in its escape: 0 if the byte needs no escape, `u` if it is
/// written as `\u` with its code.
const ESCAPES: [u8; 256] = {
    let mut escapes = [0; 256];
    let mut control = 0;
    while control < 0x20 {
        escapes[control] = b'u';
        control += 1;
    }
    escapes[0x08] = b'b';
    escapes[0x09] = b't';
    escapes[0x0A] = b'n';
    escapes[0x0C] = b'f';
    escapes[0x0D] = b'r';
    escapes[b'"' as usize] = b'"';
    escapes[b'\\' as usize] = b'\\';
    escapes
};

/// The position of the first byte that needs an escape.
fn escape_in(bytes: &[u8]) -> Option<usize> {
    // No table and no early exit inside a block, so that the compiler can vectorize the loop.
    const BLOCK: usize = 32;
    let special = |found: bool, byte: &u8| found | (*byte < 0x20) | (*byte == b'"') | (*byte == b'\\');
    let (blocks, _) = bytes.as_chunks::<BLOCK>();
    let plain = blocks.iter().take_while(|block| !block.iter().fold(false, special)).count() * BLOCK;
    let rest = &bytes[plain..];
    rest.iter().position(|byte| ESCAPES[usize::from(*byte)] != 0).map(|at| plain + at)
}

/// Writes a string in quotes. Runs of characters that need no escape are copied at once.
fn string(text: &str, out: &mut Vec<u8>) {
    out.reserve(text.len() + 2);
    out.push(b'"');
    let mut rest = text.as_bytes();
    while let Some(at) = escape_in(rest) {
        out.extend_from_slice(&rest[..at]);
        match ESCAPES[usize::from(rest[at])] {
            b'u' => plain(format_args!("\\u{:04x}", rest[at]), out),
            escape => out.extend_from_slice(&[b'\\', escape]),
        }
        rest = &rest[at + 1..];
    }
    out.extend_from_slice(rest);
    out.push(b'"');
}

#[cfg(test)]
#[path = "json_test.rs"]
mod tests;
