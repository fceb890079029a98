//! Parses JSON, and the text form of Amazon Ion as exports have it, into a flat list of tokens.
//!
//! This is not left to serde_json because a value need not be complete: the start of a huge response must show where its
//! items are. The list also has a bounded size, keeps the place of each value, and costs no allocation per value. Ion's
//! text is JSON with a few more tokens, which is far less to build than a library for all of Ion.
//!
//! Comments (`//`, `/* */`, `#`) and a comma before a closing bracket are accepted.

use std::{borrow::Cow, ops::Range};

/// More than DynamoDB's 32 levels take in typed JSON inside a wrapper.
const DEPTH_MAX: usize = 128;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Syntax {
    Json,
    Ion,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Object,
    Array,
    /// With its quotation marks.
    String,
    Number,
    True,
    False,
    Null,
    /// Ion: a field's name without quotation marks.
    Symbol,
    /// Ion: `{{ base64 }}`.
    Blob,
    /// Ion: a list annotated `$dynamodb_SS::`.
    StringSet,
    NumberSet,
    BinarySet,
}

/// A value or a member's name. The tokens of a container's contents follow it.
#[derive(Clone, Copy)]
pub(super) struct Token {
    kind: Kind,
    start: u32,
    /// 0 while a container is not closed.
    end: u32,
    /// The index after the contents; `u32::MAX` while a container is not closed.
    next: u32,
}

/// Why a value was not parsed to its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// The text ends first.
    Incomplete,
    /// There are too many tokens.
    Full,
    /// The syntax is wrong at this offset.
    Broken(usize, &'static str),
}

/// Parses the value at the start of `text` into `tape`, and returns its length. After a stop, `tape` has the value's start.
pub(super) fn parse(
    text: &[u8],
    syntax: Syntax,
    tape: &mut Vec<Token>,
    tokens_max: usize,
) -> Result<usize, Stop> {
    tape.clear();
    let mut parser = Parser { text, at: 0, syntax, tape, tokens_max };
    parser.value(0).map(|()| parser.at)
}

/// The length of the white space and comments at the start of a text; `None` if nothing follows them.
pub(super) fn blank_length(text: &[u8]) -> Option<usize> {
    let mut at = 0;
    loop {
        at += match &text[at..] {
            [] | [b'/'] => return None,
            [b' ' | b'\t' | b'\r' | b'\n' | 0x1a, ..] => 1,
            // Files that were joined keep their byte order marks.
            [0xef, 0xbb, 0xbf, ..] => 3,
            [b'/', b'/', ..] | [b'#', ..] => memchr::memchr2(b'\n', b'\r', &text[at..])?,
            [b'/', b'*', rest @ ..] => memchr::memmem::find(rest, b"*/")? + 4,
            _ => return Some(at),
        };
    }
}

struct Parser<'a> {
    text: &'a [u8],
    at: usize,
    syntax: Syntax,
    tape: &'a mut Vec<Token>,
    tokens_max: usize,
}

impl Parser<'_> {
    /// Skips what is blank, and returns the next byte.
    fn peek(&mut self) -> Result<u8, Stop> {
        self.at += blank_length(&self.text[self.at..]).ok_or(Stop::Incomplete)?;
        Ok(self.text[self.at])
    }

    fn broken<T>(&self, why: &'static str) -> Result<T, Stop> {
        Err(Stop::Broken(self.at, why))
    }

    fn push(&mut self, kind: Kind, length: usize) -> Result<(), Stop> {
        if self.tape.len() >= self.tokens_max {
            return Err(Stop::Full);
        }
        let (start, next) = (self.at as u32, self.tape.len() as u32 + 1);
        self.at += length;
        self.tape.push(Token { kind, start, end: self.at as u32, next });
        Ok(())
    }

    fn value(&mut self, depth: usize) -> Result<(), Stop> {
        let is_ion = self.syntax == Syntax::Ion;
        match (self.peek()?, &self.text[self.at + 1..]) {
            (b'{', []) => Err(Stop::Incomplete),
            (b'{', [b'{', rest @ ..]) if is_ion => {
                self.push(Kind::Blob, memchr::memmem::find(rest, b"}}").ok_or(Stop::Incomplete)? + 4)
            }
            (b'{', _) => self.container(Kind::Object, depth),
            (b'[', _) => self.container(Kind::Array, depth),
            (b'"', _) => self.string(),
            (b'\'', _) if !is_ion => self.broken("a string needs double quotation marks"),
            _ => self.word(depth),
        }
    }

    fn container(&mut self, kind: Kind, depth: usize) -> Result<(), Stop> {
        if depth == DEPTH_MAX {
            return self.broken("it is nested too deeply");
        }
        let index = self.tape.len();
        self.push(kind, 1)?;
        (self.tape[index].end, self.tape[index].next) = (0, u32::MAX);
        let close = if kind == Kind::Object { b'}' } else { b']' };
        while self.peek()? != close {
            if kind == Kind::Object {
                self.name()?;
            }
            self.value(depth + 1)?;
            match self.peek()? {
                b',' => self.at += 1,
                byte if byte == close => {}
                _ if kind == Kind::Object => return self.broken("expected `,` or `}`"),
                _ => return self.broken("expected `,` or `]`"),
            }
        }
        self.at += 1;
        (self.tape[index].end, self.tape[index].next) = (self.at as u32, self.tape.len() as u32);
        Ok(())
    }

    fn name(&mut self) -> Result<(), Stop> {
        match (self.text[self.at], self.syntax) {
            (b'"', _) | (b'\'', Syntax::Ion) => self.string()?,
            (_, Syntax::Ion) if self.word_length()? > 0 => self.push(Kind::Symbol, self.word_length()?)?,
            _ => return self.broken("expected a name in double quotation marks"),
        }
        if self.peek()? != b':' {
            return self.broken("expected `:`");
        }
        self.at += 1;
        Ok(())
    }

    fn string(&mut self) -> Result<(), Stop> {
        let (quote, mut at) = (self.text[self.at], self.at + 1);
        loop {
            let rest = self.text.get(at..).ok_or(Stop::Incomplete)?;
            at += memchr::memchr3(quote, b'\\', b'\n', rest).ok_or(Stop::Incomplete)?;
            match self.text[at] {
                b'\\' => {
                    let escape = self.text.get(at + 1).ok_or(Stop::Incomplete)?;
                    if self.syntax == Syntax::Json && !br#""'\/bfnrtu"#.contains(escape) {
                        return Err(Stop::Broken(at, "invalid escape; a backslash is written twice"));
                    }
                    at += 2;
                }
                b'\n' => return self.broken("the string does not end in its line"),
                _ => return self.push(Kind::String, at + 1 - self.at),
            }
        }
    }

    fn word_length(&self) -> Result<usize, Stop> {
        let is_part = |byte: &u8| byte.is_ascii_alphanumeric() || b"+-._$".contains(byte);
        self.text[self.at..].iter().position(|byte| !is_part(byte)).ok_or(Stop::Incomplete)
    }

    /// A number, a keyword, or a set in Ion.
    fn word(&mut self, depth: usize) -> Result<(), Stop> {
        let (length, is_ion) = (self.word_length()?, self.syntax == Syntax::Ion);
        let set = match &self.text[self.at..][..length] {
            b"true" => return self.push(Kind::True, length),
            b"false" => return self.push(Kind::False, length),
            b"null" => return self.push(Kind::Null, length),
            word if is_ion && word.starts_with(b"null.") => return self.push(Kind::Null, length),
            b"NaN" | b"Infinity" | b"-Infinity" => {
                return self.broken("NaN and Infinity are not numbers of DynamoDB");
            }
            [b'0', b'0'..=b'9', ..] => {
                return self.broken("a number does not begin with 0; a code needs quotation marks");
            }
            [b'0'..=b'9' | b'-', ..] => return self.push(Kind::Number, length),
            b"$dynamodb_SS" if is_ion => Kind::StringSet,
            b"$dynamodb_NS" if is_ion => Kind::NumberSet,
            b"$dynamodb_BS" if is_ion => Kind::BinarySet,
            _ => return self.broken("expected a value"),
        };
        self.at += length;
        for expected in *b"::" {
            if self.peek()? != expected {
                return self.broken("expected `::`");
            }
            self.at += 1;
        }
        if self.peek()? == b'[' { self.container(set, depth) } else { self.broken("a set is a list") }
    }
}

/// A value in a tape.
#[derive(Clone, Copy)]
pub(super) struct Value<'a> {
    text: &'a [u8],
    tape: &'a [Token],
    index: usize,
}

impl<'a> Value<'a> {
    /// The value that was parsed; `None` if it has not even begun.
    pub(crate) fn root(text: &'a [u8], tape: &'a [Token]) -> Option<Self> {
        (!tape.is_empty()).then_some(Self { text, tape, index: 0 })
    }

    pub(crate) fn kind(self) -> Kind {
        self.tape[self.index].kind
    }

    /// Whether its end was parsed.
    pub(crate) fn is_complete(self) -> bool {
        self.tape[self.index].end > 0
    }

    /// Where it is in the text. Empty if it is not complete.
    pub(crate) fn span(self) -> Range<usize> {
        let Token { start, end, .. } = self.tape[self.index];
        start as usize..end.max(start) as usize
    }

    pub(crate) fn raw(self) -> &'a [u8] {
        &self.text[self.span()]
    }

    /// The elements of an array; of an object, names and values in turn.
    pub(crate) fn children(self) -> impl Iterator<Item = Self> {
        let end = self.tape.len().min(self.tape[self.index].next as usize);
        let within = move |index: usize| (index < end).then_some(Self { index, ..self });
        std::iter::successors(within(self.index + 1), move |child| {
            within(self.tape[child.index].next as usize)
        })
    }

    /// The names and values of an object; none of any other value.
    pub(crate) fn members(self) -> impl Iterator<Item = (Self, Self)> {
        let mut children = self.children().take_while(move |_| self.kind() == Kind::Object);
        std::iter::from_fn(move || children.next().zip(children.next()))
    }

    /// The value of an object's member.
    pub(crate) fn get(self, name: &str) -> Option<Self> {
        self.members()
            .find(|(found, _)| found.string().is_ok_and(|found| found == name))
            .map(|(_, value)| value)
    }

    /// The text of a string or a name.
    pub(crate) fn string(self) -> Result<Cow<'a, str>, String> {
        let raw = match self.kind() {
            Kind::String => &self.raw()[1..self.raw().len() - 1],
            Kind::Symbol => self.raw(),
            _ => return Err("expected a string".to_owned()),
        };
        let text = str::from_utf8(raw).map_err(|_| "this is not UTF-8; --encoding names another encoding")?;
        if !text.contains('\\') {
            return Ok(text.into());
        }
        unescape(text)
            .map(Cow::Owned)
            .ok_or_else(|| "a string has an invalid escape after a backslash".to_owned())
    }

    /// As [`string`](Self::string), but empty if it is none.
    pub(crate) fn name(self) -> Cow<'a, str> {
        self.string().unwrap_or_default()
    }
}

/// Resolves the escapes of JSON and those that Ion adds.
fn unescape(mut text: &str) -> Option<String> {
    fn hex(text: &mut &str, digits: usize) -> Option<u32> {
        let (code, rest) = text.split_at_checked(digits).filter(|(code, _)| !code.starts_with('+'))?;
        *text = rest;
        u32::from_str_radix(code, 16).ok()
    }
    let mut plain = String::with_capacity(text.len());
    while let Some((before, after)) = text.split_once('\\') {
        plain.push_str(before);
        let escape;
        (escape, text) = after.split_at_checked(1)?;
        let code = match escape.as_bytes()[0] {
            byte @ (b'"' | b'\\' | b'/' | b'\'' | b'?') => byte.into(),
            b'0' => 0,
            b'a' => 7,
            b'b' => 8,
            b't' => 9,
            b'n' => 10,
            b'v' => 11,
            b'f' => 12,
            b'r' => 13,
            b'x' => hex(&mut text, 2)?,
            b'U' => hex(&mut text, 8)?,
            b'u' => match hex(&mut text, 4)? {
                high @ 0xd800..0xdc00 => {
                    text = text.strip_prefix("\\u")?;
                    let low = hex(&mut text, 4).filter(|low| (0xdc00..0xe000).contains(low))?;
                    0x10000 + ((high - 0xd800) << 10) + (low - 0xdc00)
                }
                code => code,
            },
            _ => return None,
        };
        plain.push(char::from_u32(code)?);
    }
    Some(plain + text)
}
