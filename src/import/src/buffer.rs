//! A window on a text of any length.

use std::io;

use super::{Place, encoding::Decoder, entry::refuse};

/// The least that is read at a time.
const STEP_BYTES: usize = 64 * 1024;

/// The part of a text that is read but not consumed yet, in UTF-8.
pub(super) struct Buffer<'a> {
    decoder: Decoder<'a>,
    bytes: Vec<u8>,
    start: usize,
    is_ended: bool,
    /// Where the window begins.
    pub place: Place,
    /// The window does not grow beyond this.
    limit: usize,
}

impl<'a> Buffer<'a> {
    pub(crate) fn new(decoder: Decoder<'a>, limit: usize) -> Self {
        Self { decoder, bytes: Vec::new(), start: 0, is_ended: false, place: Place::START, limit }
    }

    pub(crate) fn text(&self) -> &[u8] {
        &self.bytes[self.start..]
    }

    /// Whether the window reaches the end of the text.
    pub(crate) fn is_ended(&self) -> bool {
        self.is_ended
    }

    /// Doubles the window, so that a parser that starts again each time takes linear time. Returns `false` if nothing
    /// has changed: the text had ended, or the window is at its limit.
    pub(crate) fn grow(&mut self) -> io::Result<bool> {
        let length = self.text().len();
        if self.is_ended || length >= self.limit {
            return Ok(false);
        }
        self.bytes.drain(..std::mem::take(&mut self.start));
        let wanted = (2 * length).clamp(STEP_BYTES, self.limit);
        self.bytes.shrink_to(wanted + 4 * STEP_BYTES);
        self.bytes.reserve_exact(wanted + 4 * STEP_BYTES - length);
        while self.bytes.len() < wanted && !self.is_ended {
            self.is_ended = !self.decoder.decode(&mut self.bytes)?;
        }
        Ok(true)
    }

    /// Grows the window until `find` returns a length; at the end of the text, that is all of it.
    pub(crate) fn measure(&mut self, mut find: impl FnMut(&[u8]) -> Option<usize>) -> io::Result<usize> {
        loop {
            match find(self.text()) {
                Some(length) => return Ok(length),
                None if self.is_ended => return Ok(self.text().len()),
                None if self.grow()? => {}
                None => return self.too_long(),
            }
        }
    }

    /// Refuses the text because what begins here does not fit the window.
    pub(crate) fn too_long<T>(&self) -> io::Result<T> {
        let (line, limit) = (self.place.line, self.limit >> 20);
        refuse(format!(
            "line {line}: no item ends within {limit} MiB, which is the most that one may take in a file"
        ))
    }

    pub(crate) fn consume(&mut self, length: usize) {
        self.place = self.place.after(&self.text()[..length]);
        self.start += length;
    }

    /// Puts text of one line before the window.
    pub(crate) fn prepend(&mut self, text: &[u8]) {
        self.bytes.splice(..std::mem::take(&mut self.start), text.iter().copied());
        self.place.column = self.place.column.saturating_sub(text.len() as u64);
    }
}
