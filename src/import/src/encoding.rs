//! Decodes a text to UTF-8: by its byte order mark, or else by `--encoding`, or else as UTF-8. Nothing is guessed, because the
//! wrong letters of a wrong guess look like data.

use std::io::{self, Read};

use encoding_rs::{DecoderResult, Encoding, UTF_8};

use super::{Place, entry::refuse};

const CHUNK_BYTES: u64 = 64 * 1024;
const ADVICE: &str =
    "save it as UTF-8, or name its encoding with --encoding, such as windows-1252, windows-1250 or utf-16le";

pub(super) struct Decoder<'a> {
    input: Box<dyn Read + 'a>,
    decoder: encoding_rs::Decoder,
    chunk: Vec<u8>,
    /// The end of what is decoded.
    place: Place,
    /// Whether that ends with a carriage return, which a line feed may complete.
    ends_with_return: bool,
}

impl<'a> Decoder<'a> {
    pub(crate) fn new(input: Box<dyn Read + 'a>, encoding: Option<&'static Encoding>) -> Self {
        let decoder = encoding.unwrap_or(UTF_8).new_decoder();
        Self { input, decoder, chunk: Vec::new(), place: Place::START, ends_with_return: false }
    }

    /// Appends the next piece of the text; returns `false` at its end.
    pub(crate) fn decode(&mut self, out: &mut Vec<u8>) -> io::Result<bool> {
        self.chunk.clear();
        let is_last = self.input.by_ref().take(CHUNK_BYTES).read_to_end(&mut self.chunk)? == 0;
        let room = self.decoder.max_utf8_buffer_length_without_replacement(self.chunk.len());
        let mut text = String::with_capacity(room.expect("a chunk is small"));
        let (result, _) = self.decoder.decode_to_string_without_replacement(&self.chunk, &mut text, is_last);
        if self.place == Place::START && is_binary(text.as_bytes()) {
            return refuse(format!(
                "this is neither JSON, Ion, CSV nor xlsx, nor compressed with gzip or zstd. If it is text, {ADVICE}"
            ));
        }
        let counted = text.strip_prefix('\n').filter(|_| self.ends_with_return).unwrap_or(&text);
        self.place = self.place.after(counted.as_bytes());
        self.ends_with_return = text.ends_with('\r');
        if result != DecoderResult::InputEmpty {
            let (Place { line, column }, name) = (self.place, self.decoder.encoding().name());
            return refuse(format!(
                "line {line}, column {column}: this is not {name}, or it is cut off: {ADVICE}"
            ));
        }
        out.extend_from_slice(text.as_bytes());
        Ok(!is_last)
    }
}

/// Text may have a stray control character, but not many.
fn is_binary(head: &[u8]) -> bool {
    let head = &head[..head.len().min(4096)];
    head.iter().filter(|byte| **byte < b'\t').count() * 50 > head.len().max(100)
}
