//! Finds the encoding of a text, and decodes it to UTF-8.
//!
//! A byte order mark decides, then `--encoding`. Without both, the decision waits for the first byte that is not ASCII,
//! however late it comes.

use std::io::{self, Read};

use encoding_rs::{DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};

use super::entry::{excerpt, refuse};

const CHUNK_BYTES: u64 = 64 * 1024;

enum State {
    /// Nothing is read yet.
    Start(Option<&'static Encoding>),
    /// All was ASCII so far.
    Undecided,
    /// Passed on unchecked: a bad byte makes only its own entry bad.
    Utf8,
    Other(encoding_rs::Decoder),
}

pub(super) struct Decoder<'a> {
    input: Box<dyn Read + 'a>,
    state: State,
    chunk: Vec<u8>,
    /// Says that the encoding was guessed.
    pub notice: Option<String>,
}

impl<'a> Decoder<'a> {
    pub(crate) fn new(input: Box<dyn Read + 'a>, encoding: Option<&'static Encoding>) -> Self {
        Self { input, state: State::Start(encoding), chunk: Vec::new(), notice: None }
    }

    /// Appends the next piece of the text; returns `false` at its end.
    pub(crate) fn decode(&mut self, out: &mut Vec<u8>) -> io::Result<bool> {
        self.chunk.clear();
        let is_last = self.read_chunk()? == 0;
        if let State::Start(given) = self.state {
            let (marked, length) = Encoding::for_bom(&self.chunk).unzip();
            if self.chunk.starts_with(b"\xff\xfe\0\0") || self.chunk.starts_with(b"\0\0\xfe\xff") {
                return refuse("this is UTF-32: save it as UTF-8");
            }
            self.chunk.drain(..length.unwrap_or(0));
            self.state =
                marked.or(given).or_else(|| unmarked_utf16(&self.chunk)).map_or(State::Undecided, state_of);
            if !matches!(self.state, State::Other(_)) && is_binary(&self.chunk) {
                return refuse("this is neither JSON, Ion, CSV nor xlsx, nor compressed with gzip or zstd");
            }
        }
        if matches!(self.state, State::Undecided) && !self.chunk.is_ascii() {
            self.read_chunk()?; // the first such byte may be the chunk's last
            self.state = state_of(self.guess()?);
        }
        let State::Other(decoder) = &mut self.state else {
            out.extend_from_slice(&self.chunk);
            return Ok(!is_last);
        };
        let room = decoder.max_utf8_buffer_length_without_replacement(self.chunk.len());
        let mut text = String::with_capacity(room.expect("a chunk is small"));
        let (result, _) = decoder.decode_to_string_without_replacement(&self.chunk, &mut text, is_last);
        if result != DecoderResult::InputEmpty {
            let name = decoder.encoding().name();
            return refuse(format!(
                "this is not {name}, or it is cut off; --encoding names another encoding"
            ));
        }
        out.extend_from_slice(text.as_bytes());
        Ok(!is_last)
    }

    fn read_chunk(&mut self) -> io::Result<usize> {
        self.input.by_ref().take(CHUNK_BYTES).read_to_end(&mut self.chunk)
    }

    fn guess(&mut self) -> io::Result<&'static Encoding> {
        let (mut valid, mut invalid) = (0, 0);
        for piece in self.chunk.utf8_chunks() {
            valid += piece.valid().chars().filter(|character| !character.is_ascii()).count();
            invalid += usize::from(!piece.invalid().is_empty());
        }
        // Other encodings form valid UTF-8 only now and then.
        if valid >= invalid {
            return Ok(UTF_8);
        }
        let (text, _) = WINDOWS_1252.decode_without_bom_handling(&self.chunk);
        let is_break = |character: char| character.is_ascii() && !character.is_ascii_alphabetic();
        let words: Vec<_> = text.split(is_break).filter(|word| !word.is_ascii()).collect();
        let odd: Vec<_> = words.iter().filter(|word| !is_western(word)).collect();
        if odd.len() * 10 > words.len() {
            return refuse(format!(
                "this is not UTF-8, and \"{}\" does not look like Windows-1252: name its encoding with --encoding, such as \
                 windows-1250, windows-1251, macintosh, gbk or shift_jis",
                excerpt(odd[0])
            ));
        }
        let example = excerpt(words[0]);
        self.notice =
            Some(format!("read as Windows-1252, as in \"{example}\"; --encoding names another encoding"));
        Ok(WINDOWS_1252)
    }
}

fn state_of(encoding: &'static Encoding) -> State {
    if encoding == UTF_8 { State::Utf8 } else { State::Other(encoding.new_decoder_without_bom_handling()) }
}

/// Names and separators are mostly ASCII, so in UTF-16 every other byte of the start is zero.
fn unmarked_utf16(head: &[u8]) -> Option<&'static Encoding> {
    let (pairs, _) = head.as_chunks::<2>();
    let pairs = &pairs[..pairs.len().min(32)];
    let is_mostly = |zero: usize| {
        2 * pairs.iter().filter(|pair| pair[zero] == 0 && pair[1 - zero] >= b'\t').count() > pairs.len()
    };
    [(1, UTF_16LE), (0, UTF_16BE)]
        .into_iter()
        .find(|(zero, _)| is_mostly(*zero))
        .map(|(_, encoding)| encoding)
}

/// Text may have a stray control character, but not many.
fn is_binary(head: &[u8]) -> bool {
    let head = &head[..head.len().min(4096)];
    head.iter().filter(|byte| **byte < b'\t').count() * 50 > head.len().max(100)
}

/// Whether a capital that is not ASCII stands among small letters. The small letters of Mac OS Roman decode so.
fn has_inner_capital(word: &str) -> bool {
    let letters: Vec<char> = word.chars().collect();
    (1..letters.len()).any(|at| {
        let before_small = letters.get(at + 1).is_some_and(|next| next.is_ascii_lowercase());
        let is_inner = letters[at - 1].is_lowercase() || (letters[at - 1].is_alphabetic() && before_small);
        !letters[at].is_ascii() && letters[at].is_uppercase() && is_inner
    })
}

/// Whether a word is plausible in a Western European language. Other scripts decode to runs of accented letters, and
/// other Latin code pages to symbols inside words.
fn is_western(word: &str) -> bool {
    let length = word.chars().count();
    // The first are Polish letters in Windows-1250.
    if (word.starts_with(['£', '¥']) && length > 1)
        || (length > 2 && !word.bytes().any(|byte| byte.is_ascii()))
    {
        return false;
    }
    let word = word.trim_matches(|character| "€£¥¢°§µ©®™±×²³¼½¾…•“”„‘’«»¡¿".contains(character));
    let is_letter = |character: char| character.is_alphabetic() || "’´–—·\u{a0}\u{ad}".contains(character);
    let longest_run = word.split(|character: char| character.is_ascii()).map(|run| run.chars().count()).max();
    let run_max = if word.contains(|character: char| character.is_ascii()) { 3 } else { 1 };
    word.chars().all(is_letter) && !has_inner_capital(word) && longest_run.unwrap_or(0) <= run_max
}
