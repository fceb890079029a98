//! Reads JSON and Ion: values one after another, in arrays, or in wrappers of any size.

mod convert;
mod recovery;
mod shapes;
mod tape;

use std::io;

pub(super) use convert::Converter;
use convert::{Dialect, tag};
use shapes::{Shapes, Wrapper, is_partial};
use tape::{Kind, Stop, Syntax, Token, Value, blank_length};
use watertable_core::model::{AttributeValue, Item, KeyType};

use super::{
    Limits, Origin, Place,
    buffer::Buffer,
    entry::refuse,
    reader::{Reader, Request},
};

const ION_MARKER: &[u8] = b"$ion_1_0";

/// The tape of an entry may take as much memory as its text, and a third more. The largest items need that.
fn tokens_max(limits: Limits) -> usize {
    limits.entry_bytes / 12
}

/// Parses an item from JSON, plain or with DynamoDB's types.
pub fn parse_item(text: &str, is_typed: bool) -> Result<Item, String> {
    parse_whole(text, Limits::COMMAND, |value| {
        Converter::new(Limits::COMMAND).with(dialect(is_typed)).item(value)
    })
}

/// Parses an attribute value from JSON, plain or with DynamoDB's types.
pub fn parse_value(text: &str, is_typed: bool) -> Result<AttributeValue, String> {
    parse_whole(text, Limits::COMMAND, |value| {
        Converter::new(Limits::COMMAND).with(dialect(is_typed)).value(value)
    })
}

/// The value of a cell that has plain JSON.
pub(super) fn parse_plain_cell(text: &str, converter: &mut Converter) -> Result<AttributeValue, String> {
    parse_whole(text, converter.limits, |value| converter.with(Dialect::Plain).value(value))
}

/// The value of a cell that has a set: `{ "a", "b" }`, as AWS's older console writes it, or a list in JSON.
pub(super) fn parse_set_cell(
    text: &str,
    kind: KeyType,
    converter: &mut Converter,
) -> Result<AttributeValue, String> {
    let members = text
        .strip_prefix(['{', '['])
        .and_then(|rest| rest.strip_suffix(['}', ']']))
        .ok_or("it has no brackets")?;
    parse_whole(&format!("[{members}]"), converter.limits, |array| converter.set_of(kind, array))
}

/// The value of a cell that has typed JSON: a list or map of typed values, or one typed value. `None` if it has not.
pub(super) fn parse_typed_cell(
    text: &str,
    converter: &mut Converter,
) -> Option<Result<AttributeValue, String>> {
    let kind = match text.as_bytes() {
        [b'[', .., b']'] => "L",
        [b'{', .., b'}'] => "M",
        _ => return None,
    };
    // AWS's console writes types in capitals, and `{"n": "1"}` is more likely plain JSON.
    let has_type = |value: Value<'_>| tag(value).is_some_and(|(name, _)| value.get(name).is_some());
    let limits = converter.limits;
    let mut convert = |value: Value<'_>| {
        let is_typed = tag(value).filter(|_| has_type(value)).is_some_and(|(name, inner)| match name {
            "L" => inner.children().all(has_type),
            _ => inner.members().all(|(_, member)| has_type(member)),
        });
        Ok(is_typed.then(|| converter.with(Dialect::Typed).value(value)))
    };
    let wrapped = format!("{{\"{kind}\":{text}}}");
    [&wrapped, text].into_iter().find_map(|text| parse_whole(text, limits, &mut convert).unwrap_or(None))
}

fn dialect(is_typed: bool) -> Dialect {
    if is_typed { Dialect::Typed } else { Dialect::Plain }
}

fn parse_whole<T>(
    text: &str,
    limits: Limits,
    convert: impl FnOnce(Value<'_>) -> Result<T, String>,
) -> Result<T, String> {
    // A number ends with the byte after it.
    let (text, mut tape) = ([text.as_bytes(), b"\n"].concat(), Vec::new());
    match tape::parse(&text, Syntax::Json, &mut tape, tokens_max(limits)) {
        Ok(length) if blank_length(&text[length..]).is_none() => {
            convert(Value::root(&text, &tape).expect("a value was parsed"))
        }
        Ok(length) => Err(format!("not JSON: there is more after the value, at column {}", length + 1)),
        Err(Stop::Broken(at, why)) => Err(format!("not JSON: {why} at column {}", at + 1)),
        Err(Stop::Incomplete) => Err("not JSON: the value does not end".to_owned()),
        Err(Stop::Full) => Err(watertable_core::model::Error::ItemTooLarge.to_string()),
    }
}

/// Reads `{"Item": …}` one after another, and nothing else. Errors: the syntax is broken, or `sink` has failed.
pub(super) fn read_items(
    mut content: impl io::Read,
    is_ion: bool,
    sink: &mut dyn FnMut(Result<Item, String>) -> io::Result<()>,
) -> io::Result<()> {
    let (limits, syntax) = (Limits::COMMAND, if is_ion { Syntax::Ion } else { Syntax::Json });
    let (mut buffer, mut at, mut tape) = (Vec::new(), 0, Vec::new());
    loop {
        at += buffer[at..].iter().take_while(|byte: &&u8| byte.is_ascii_whitespace()).count();
        let text = &buffer[at..];
        match text {
            // Ion's items may stand in a list.
            [b'[' | b']' | b',', ..] if is_ion => at += 1,
            _ if is_ion && text.starts_with(ION_MARKER) => at += ION_MARKER.len(),
            _ => match Some(text)
                .filter(|it| !ION_MARKER.starts_with(it))
                .map(|it| tape::parse(it, syntax, &mut tape, tokens_max(limits)))
            {
                Some(Ok(length)) => {
                    let item = Value::root(text, &tape).and_then(|value| value.get("Item"));
                    let convert = |item| Converter::new(limits).with(dialect(!is_ion)).item(item);
                    sink(item.ok_or_else(|| "it has no member Item".to_owned()).and_then(convert))?;
                    at += length;
                }
                Some(Err(Stop::Broken(_, why))) => return refuse(why),
                Some(Err(Stop::Full)) => return refuse("an item is too large"),
                _ if text.len() > limits.entry_bytes => return refuse("an item is too large"),
                Some(Err(Stop::Incomplete)) | None => {
                    buffer.drain(..std::mem::take(&mut at));
                    let wanted = buffer.len().max(1 << 20) as u64;
                    if io::Read::read_to_end(&mut io::Read::take(&mut content, wanted), &mut buffer)? == 0 {
                        return if buffer.is_empty() { Ok(()) } else { refuse("the last item does not end") };
                    }
                }
            },
        }
    }
}

/// The syntax of the text, unless it is a table's.
pub(super) fn detect(buffer: &mut Buffer<'_>) -> io::Result<Option<Syntax>> {
    let start = buffer.measure(blank_length)?;
    let (blank, text) = buffer.text().split_at(start);
    Ok(match text {
        // The header of a table may begin with `#`.
        [] => (!blank.trim_ascii_start().starts_with(b"#")).then_some(Syntax::Json),
        [b'{', ..] => Some(Syntax::Json),
        [b'[', rest @ ..] => {
            blank_length(rest).is_none_or(|at| b"{[]".contains(&rest[at])).then_some(Syntax::Json)
        }
        _ => text.starts_with(ION_MARKER).then_some(Syntax::Ion),
    })
}

pub(super) fn read(reader: &mut Reader<'_>, buffer: &mut Buffer<'_>, syntax: Syntax) -> io::Result<()> {
    Stream {
        reader,
        buffer,
        syntax,
        tape: Vec::new(),
        has_extended: false,
        is_model: false,
        has_loose: false,
        has_repeated: false,
        is_partial: false,
    }
    .run()
}

struct Stream<'a, 'r, 'b> {
    reader: &'a mut Reader<'r>,
    buffer: &'a mut Buffer<'b>,
    syntax: Syntax,
    /// Of the value at the start of the buffer.
    tape: Vec<Token>,
    has_extended: bool,
    /// Whether the items are those of a model from NoSQL Workbench.
    is_model: bool,
    has_loose: bool,
    has_repeated: bool,
    /// Whether the last response said that more items follow.
    is_partial: bool,
}

impl Stream<'_, '_, '_> {
    fn run(mut self) -> io::Result<()> {
        let mut is_first = true;
        while let Some(first) = self.peek()? {
            if self.syntax == Syntax::Ion && first == ION_MARKER[0] {
                self.buffer.measure(|text| (text.len() >= ION_MARKER.len()).then_some(0))?;
                if self.buffer.text().starts_with(ION_MARKER) {
                    self.buffer.consume(ION_MARKER.len());
                    continue;
                }
            }
            if first == b'[' {
                self.array()?
            } else {
                self.value(is_first)?
            }
            is_first = false;
            // Lines that were cut out of an array keep their commas.
            if self.peek()? == Some(b',') {
                self.buffer.consume(1);
            }
        }
        self.reader.on_json_read(self.is_partial);
        Ok(())
    }

    /// Skips what is blank, and returns the next byte.
    fn peek(&mut self) -> io::Result<Option<u8>> {
        let length = self.buffer.measure(blank_length)?;
        let text = self.buffer.text();
        if length == text.len() && blank_length(&[text, b"\n."].concat()) != Some(length + 1) {
            return refuse("a comment at its end is not closed");
        }
        self.buffer.consume(length);
        Ok(self.buffer.text().first().copied())
    }

    /// Parses the next value as far as it fits the buffer.
    fn parse(&mut self) -> io::Result<Result<usize, Stop>> {
        let tokens_max = tokens_max(self.reader.options.limits);
        loop {
            let parsed = tape::parse(self.buffer.text(), self.syntax, &mut self.tape, tokens_max);
            if parsed != Err(Stop::Incomplete) || !self.buffer.grow()? {
                return Ok(parsed);
            }
        }
    }

    /// The first byte after the value of this length that is not blank, whether it is in the same line, and its offset.
    fn following(&mut self, length: usize) -> io::Result<(Option<u8>, bool, usize)> {
        let at = self.buffer.measure(|text| Some(length + blank_length(&text[length..])?))?;
        let text = self.buffer.text();
        Ok((text.get(at).copied(), memchr::memchr2(b'\n', b'\r', &text[length..at]).is_none(), at))
    }

    fn shapes(&self) -> Shapes<'_> {
        let partition_key = self.reader.key.as_ref().map(|key| key.partition.name.as_str());
        Shapes { table: &self.reader.options.table, partition_key }
    }

    fn root(&self) -> Option<Value<'_>> {
        Value::root(self.buffer.text(), &self.tape)
    }

    /// Reads a value outside of arrays.
    fn value(&mut self, is_first: bool) -> io::Result<()> {
        let (length, is_alone) = match self.parse()? {
            Ok(length) => match self.following(length)? {
                (None, ..) => (Some(length), is_first),
                (Some(b','), _, at) if matches!(self.following(at + 1)?.0, None | Some(b'{')) => {
                    (Some(length), false)
                }
                (Some(b'{' | b'[' | b'$'), ..) => (Some(length), false),
                (Some(byte), false, _) if byte != b',' => (Some(length), false),
                (Some(_), _, at) => {
                    return self.broken(&Stop::Broken(at, "there is more after the item"), false);
                }
            },
            Err(Stop::Incomplete) if !self.buffer.is_ended() => (None, is_first),
            Err(Stop::Full) => (None, is_first),
            Err(stop) => return self.broken(&stop, false),
        };
        let wrapper = self.root().map_or(Ok(None), |root| self.shapes().wrapper(root, is_alone))?;
        let Some(Wrapper { arrays, depth, schema, path }) = wrapper else {
            return match length {
                Some(length) => self.item(length),
                None => self.broken(&Stop::Full, false),
            };
        };
        let starts: Vec<_> = arrays.iter().map(|array| array.span().start).collect();
        let ends = arrays.iter().map(|array| array.span().end).collect::<Vec<_>>();
        self.is_partial = self.root().is_some_and(is_partial);
        self.is_model = schema.is_some();
        schema.map_or(Ok(()), |schema| self.reader.schema(schema))?;
        path.map_or(Ok(()), |path| self.reader.notice(&format!("the items are those in \"{path}\"")))?;
        let mut consumed = 0;
        for (start, end) in starts.into_iter().zip(ends) {
            self.buffer.consume(start - consumed);
            self.array()?;
            consumed = end;
        }
        match length {
            Some(length) => self.buffer.consume(length - consumed),
            None => self.rest_of_wrapper(depth)?,
        }
        Ok(())
    }

    /// Reads what follows the array of a wrapper that did not fit the buffer, as an object of its own.
    fn rest_of_wrapper(&mut self, depth: usize) -> io::Result<()> {
        let line = self.buffer.place.line;
        self.buffer.prepend(("{\"\":".repeat(depth) + "[]").as_bytes());
        let parsed = self.parse()?.ok().zip(self.root().filter(|root| root.kind() == Kind::Object));
        let Some((length, rest)) = parsed.filter(|(_, rest)| !self.shapes().contradicts(*rest)) else {
            return refuse(format!(
                "line {line}: the items are followed by more than the end of their wrapper, or it is cut off"
            ));
        };
        self.is_partial |= is_partial(rest);
        self.buffer.consume(length);
        Ok(())
    }

    /// Reads the elements of the array at the start of the buffer.
    fn array(&mut self) -> io::Result<()> {
        let line = self.buffer.place.line;
        self.buffer.consume(1);
        loop {
            match self.peek()? {
                None => return refuse(format!("the array that begins in line {line} does not end")),
                Some(b',') => self.buffer.consume(1),
                Some(b']') => break,
                Some(_) => match self.parse()? {
                    Ok(length) => match self.following(length)? {
                        (None | Some(b',' | b']' | b'{'), ..) => self.element(length)?,
                        (.., at) => self.broken(&Stop::Broken(at, "expected `,` or `]`"), true)?,
                    },
                    Err(stop) => self.broken(&stop, true)?,
                },
            }
        }
        self.buffer.consume(1);
        Ok(())
    }

    /// Reads an element of an array: an item, or one of several pages.
    fn element(&mut self, length: usize) -> io::Result<()> {
        let root = self.root().expect("a value was parsed");
        let page = root.get("Items").and_then(|_| self.shapes().wrapper(root, false).ok().flatten());
        let Some(items) = page.and_then(|page| page.arrays.first().map(|items| items.span())) else {
            return self.item(length);
        };
        self.is_partial = is_partial(root);
        self.buffer.consume(items.start);
        self.array()?;
        self.buffer.consume(length - items.end);
        Ok(())
    }

    /// Reports the parsed value as an entry.
    fn item(&mut self, length: usize) -> io::Result<()> {
        let shapes = self.shapes();
        let envelope = shapes.envelope(self.root().expect("a value was parsed"));
        let mut converter = Converter::new(self.reader.options.limits);
        converter.with(match self.syntax {
            Syntax::Ion => Dialect::Plain,
            Syntax::Json
                if self.is_model && !self.reader.options.is_typed && shapes.is_typed(envelope.item) =>
            {
                Dialect::Model
            }
            Syntax::Json if self.reader.options.is_typed || shapes.is_typed(envelope.item) => Dialect::Typed,
            Syntax::Json => Dialect::Extended,
        });
        let request = converter.item(envelope.item).map(if envelope.is_deletion {
            Request::Delete
        } else {
            Request::Put
        });
        if envelope.is_increment {
            self.reader.increment()?;
        }
        if converter.has_extended && !std::mem::replace(&mut self.has_extended, true) {
            self.reader.notice(
                "MongoDB's $oid and $date become strings, $number… numbers, and $binary binary data",
            )?;
        }
        if converter.has_repeated && !std::mem::replace(&mut self.has_repeated, true) {
            let line = self.buffer.place.line;
            self.reader.notice(&format!(
                "line {line} has a name twice in one object; of such members the last one counts"
            ))?;
        }
        if converter.has_loose && !std::mem::replace(&mut self.has_loose, true) {
            let line = self.buffer.place.line;
            self.reader.notice(&format!(
                "line {line} has a value without a type, or an M directly within an M; such values are read as plain JSON, or as one map"
            ))?;
        }
        self.entry(length, self.buffer.place, request)
    }

    /// Reports the value at the start of the buffer as a bad entry.
    fn broken(&mut self, stop: &Stop, is_element: bool) -> io::Result<()> {
        let (place, syntax) = (self.buffer.place, self.syntax);
        let length = self.buffer.measure(|text| match (syntax, is_element) {
            (_, true) => recovery::element_length(text, place.column),
            (Syntax::Json, _) => recovery::value_length(text, place.column),
            (Syntax::Ion, _) => Some(memchr::memmem::find(text, b"\n$")? + 1),
        });
        let length = length.or_else(|error| match *stop {
            Stop::Broken(at, why) => {
                let Place { line, column } = place.after(&self.buffer.text()[..at]);
                refuse(format!("line {line}, column {column}: {why}"))
            }
            Stop::Incomplete | Stop::Full => Err(error),
        })?;
        let text = self.buffer.text()[..length].trim_ascii_end();
        let format = if syntax == Syntax::Ion { "Ion" } else { "JSON" };
        let (at, why) = match *stop {
            Stop::Broken(at, why) if at < text.len() => (at, format!("not {format}: {why}")),
            Stop::Full => (0, watertable_core::model::Error::ItemTooLarge.to_string()),
            _ => (text.len().saturating_sub(1), format!("not {format}: the value does not end")),
        };
        self.entry(length.max(1), place.after(&text[..at]), Err(why))
    }

    fn entry(&mut self, length: usize, place: Place, request: Result<Request, String>) -> io::Result<()> {
        let text = self.buffer.text()[..length].trim_ascii_end().to_vec();
        self.buffer.consume(length);
        let header = (self.syntax == Syntax::Ion).then(|| ION_MARKER.into());
        self.reader.entry(Origin { file: self.reader.file.clone(), place, text, header }, request)
    }
}
