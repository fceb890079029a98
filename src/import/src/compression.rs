//! Unpacks gzip and zstd, within a limit.

use std::{
    cell::Cell,
    io::{self, BufRead, BufReader, Cursor, Read},
    rc::Rc,
};

use flate2::read::MultiGzDecoder;
use ruzstd::decoding::{
    BlockDecodingStrategy, FrameDecoder,
    errors::{FrameDecoderError, ReadFrameHeaderError},
};

use super::{Limits, entry::refuse};

/// A file that was compressed twice is an accident; one that contains itself would never end.
const LAYERS_MAX: usize = 2;
/// How many bytes tell the format of a file.
const MAGIC_BYTES: u64 = 8;

/// A file's content, after unpacking.
pub(super) struct Unpacked<'a> {
    /// The first bytes. `content` yields them, too.
    pub magic: Vec<u8>,
    pub content: Box<dyn Read + 'a>,
    /// How many bytes of the file are read, if it is compressed.
    pub packed: Option<Rc<Cell<u64>>>,
}

/// Calls a function with the number of bytes of each read.
pub(super) struct Counting<R, F>(R, F);

/// As [`Counting`], for a function that cannot fail.
pub(super) fn reporting<R>(
    file: R,
    progress: impl Fn(u64),
) -> Counting<R, impl FnMut(u64) -> io::Result<()>> {
    Counting(file, move |bytes| {
        progress(bytes);
        Ok(())
    })
}

impl<R: Read, F: FnMut(u64) -> io::Result<()>> Read for Counting<R, F> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(into)?;
        (self.1)(count as u64).map(|()| count)
    }
}

impl<R: io::Seek, F> io::Seek for Counting<R, F> {
    fn seek(&mut self, to: io::SeekFrom) -> io::Result<u64> {
        self.0.seek(to)
    }
}

pub(super) fn unpack<'a>(file: impl Read + 'a, limits: Limits) -> io::Result<Unpacked<'a>> {
    let packed = Rc::new(Cell::new(0));
    let counter = packed.clone();
    let count = move |bytes| counter.set(counter.get() + bytes);
    let mut content: Box<dyn Read + 'a> = Box::new(reporting(file, count));
    for layer in 0..=LAYERS_MAX {
        let mut magic = Vec::new();
        content.by_ref().take(MAGIC_BYTES).read_to_end(&mut magic)?;
        content = Box::new(Cursor::new(magic.clone()).chain(content));
        content = match magic[..] {
            [0x1f, 0x8b, ..] => Box::new(MultiGzDecoder::new(content)),
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
                Box::new(Zstd::new(BufReader::new(content), limits.resident_bytes as u64 / 3))
            }
            _ => return Ok(Unpacked { magic, content, packed: (layer > 0).then_some(packed) }),
        };
        let (packed, mut unpacked) = (packed.clone(), 0);
        content = Box::new(Counting(content, move |bytes| {
            unpacked += bytes;
            check_expansion(packed.get(), unpacked, limits)
        }));
    }
    refuse(format!("it is compressed more than {LAYERS_MAX} times"))
}

pub(super) fn check_expansion(packed: u64, unpacked: u64, limits: Limits) -> io::Result<()> {
    let Limits { unpacked_bytes, unpacked_ratio, .. } = limits;
    if unpacked <= unpacked_bytes as u64 + unpacked_ratio * packed {
        return Ok(());
    }
    let limit = unpacked_bytes >> 20;
    refuse(match unpacked_ratio {
        0 => format!("it unpacks to more than the limit of {limit} MiB"),
        _ => format!(
            "it unpacks to more than the limit of {limit} MiB plus {unpacked_ratio} times its size; if that is \
             intended, unpack it first"
        ),
    })
}

/// Unpacks a file for as long as it expands faster than the limit allows, so that a compression bomb is refused before its
/// first item is written. For an ordinary file that ends after 16 MiB.
pub(super) fn probe(file: impl Read, limits: Limits) -> io::Result<()> {
    const STEP_BYTES: u64 = 256 * 1024;
    let Unpacked { mut content, packed: Some(packed), .. } = unpack(file, limits)? else { return Ok(()) };
    let mut unpacked = 0;
    loop {
        let count = io::copy(&mut content.by_ref().take(STEP_BYTES), &mut io::sink())?;
        unpacked += count;
        // Decoders read ahead, which makes the first steps look harmless.
        let is_harmless = unpacked >= 64 * STEP_BYTES && unpacked < limits.unpacked_ratio * packed.get();
        if count == 0 || is_harmless {
            return Ok(());
        }
    }
}

/// Unpacks all frames of zstd, and compares their checksums.
struct Zstd<R> {
    packed: R,
    decoder: FrameDecoder,
    is_in_frame: bool,
}

impl<R: BufRead> Zstd<R> {
    fn new(packed: R, window_max: u64) -> Self {
        let mut decoder = FrameDecoder::new();
        decoder.set_max_window_size(window_max);
        Self { packed, decoder, is_in_frame: false }
    }

    /// Begins the next frame that has content. Returns `false` at the end of the file.
    fn next_frame(&mut self) -> io::Result<bool> {
        while !self.packed.fill_buf()?.is_empty() {
            match self.decoder.reset(&mut self.packed) {
                Ok(()) => return Ok(true),
                Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame {
                    length,
                    ..
                })) => {
                    if io::copy(&mut self.packed.by_ref().take(length.into()), &mut io::sink())?
                        < length.into()
                    {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                }
                Err(FrameDecoderError::WindowSizeTooBig { requested, max }) => {
                    let (requested, max) = (requested >> 20, max >> 20);
                    return refuse(format!(
                        "unpacking it takes {requested} MiB, and the limit is {max} MiB: unpack it with `zstd -d --long=31`"
                    ));
                }
                Err(error) => return Err(io::Error::other(error)),
            }
        }
        Ok(false)
    }
}

impl<R: BufRead> Read for Zstd<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.is_in_frame || self.next_frame()? {
            self.is_in_frame = true;
            let decoder = &mut self.decoder;
            while decoder.can_collect() == 0 && !decoder.is_finished() {
                let one_block = BlockDecodingStrategy::UptoBlocks(1);
                decoder.decode_blocks(&mut self.packed, one_block).map_err(io::Error::other)?;
            }
            let count = decoder.read(into)?;
            if count > 0 || into.is_empty() {
                return Ok(count);
            }
            if decoder
                .get_checksum_from_data()
                .is_some_and(|sum| Some(sum) != decoder.get_calculated_checksum())
            {
                return refuse("the checksum does not match: the file is damaged");
            }
            self.is_in_frame = false;
        }
        Ok(0)
    }
}
