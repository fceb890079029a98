//! Finds where a broken value ends, so that reading can go on after it.

/// The length of a broken element of an array, which begins in `column`; `None` if it does not end in this text.
pub(super) fn element_length(text: &[u8], column: u64) -> Option<usize> {
    End { is_element: true, column, ..End::default() }.find(text)
}

/// As [`element_length`], for a value outside of arrays.
pub(super) fn value_length(text: &[u8], column: u64) -> Option<usize> {
    let length = if text.starts_with(b"{") { End { column, ..End::default() }.find(text)? } else { 0 };
    let rest = &text[length..];
    if length > 0 && b"{\n".contains(rest.iter().find(|byte| !b" \t\r".contains(byte))?) {
        return Some(length);
    }
    // After a stray brace, neither the first part of an item nor what is nested in the rest may pass for an item.
    Some(length + memchr::memmem::find(rest, b"\n{")? + 1)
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
