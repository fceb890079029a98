//! Reads a file as `ImportTable` does: format and compression are given, and nothing is guessed or repaired.
//!
//! An entry that breaks the table's rules is left out. One whose syntax is broken ends its file.

use std::io::{self, BufRead, BufReader, Read};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::{Buf, Bytes};
use csv_core::{ReadRecordResult, ReaderBuilder};
use tokio::sync::mpsc::{Receiver, Sender};
use watertable_core::{
    catalog::archive::{Compression, FileFormat, Import},
    model::{AttributeName, AttributeValue, Item, KeyType, Number, codec},
    partition::{check_put, check_vectors},
};

use super::{Limits, compression::unpack, entry::refuse, json};

/// A batch ends once its items have this many bytes, or it has this many errors.
const BATCH_BYTES: usize = 2 << 20;
const BATCH_ERRORS: usize = 1000;
/// The most columns of CSV.
const COLUMNS_MAX: usize = 65_536;

/// What a part of a file has.
#[derive(Default)]
pub struct Batch {
    /// Item keys and encoded items.
    pub items: Vec<(Bytes, Bytes)>,
    /// The numbers of bad entries, from 1, and what is wrong with them.
    pub errors: Vec<(u64, String)>,
}

/// Reads one file.
pub struct StrictReader {
    import: Import,
    output: Sender<Batch>,
    batch: Batch,
    bytes: usize,
    entries: u64,
}

/// The pieces of a file, as they arrive.
struct Pieces(Receiver<Bytes>, Bytes);

impl Read for Pieces {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.1.is_empty() {
            self.1 = self.0.blocking_recv().unwrap_or_default();
        }
        (&mut self.1).reader().read(into)
    }
}

impl StrictReader {
    /// A reader that sends its batches to `output`.
    pub fn new(import: Import, output: Sender<Batch>) -> Self {
        Self { import, output, batch: Batch::default(), bytes: 0, entries: 0 }
    }

    /// Reads until the file ends, or nobody takes the batches any more. Blocks.
    pub fn read(mut self, pieces: Receiver<Bytes>) {
        if let Err(error) = self.read_file(Pieces(pieces, Bytes::new())) {
            self.batch.errors.push((self.entries + 1, error.to_string()));
        }
        let _ = self.output.blocking_send(self.batch); // the job may have ended
    }

    fn read_file(&mut self, file: impl Read) -> io::Result<()> {
        let mut file = BufReader::new(file);
        let found = match file.fill_buf()? {
            [0x1f, 0x8b, ..] => Compression::Gzip,
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Compression::Zstd,
            _ => Compression::None,
        };
        if found != self.import.compression {
            return refuse("it is not compressed as InputCompressionType says");
        }
        let mut content = BufReader::new(unpack(file, Limits::COMMAND)?.content);
        if content.fill_buf()?.starts_with(b"\xef\xbb\xbf") {
            content.consume(3);
        }
        match self.import.format.clone() {
            FileFormat::Csv { delimiter, header } => self.read_csv(content, delimiter, header),
            format => json::read_items(content, format == FileFormat::Ion, &mut |item| self.add(item)),
        }
    }

    fn add(&mut self, item: Result<Item, String>) -> io::Result<()> {
        self.entries += 1;
        let definition = &self.import.target.definition;
        let checked = item.and_then(|item| {
            let key = item
                .validate()
                .and_then(|()| definition.key_schema.key_of_item(&item))
                .map_err(|it| it.to_string())?;
            check_put(definition.indexes.iter().map(|index| (&index.name, &index.schema)), &item, false)?;
            let encoded = codec::encoded(&item);
            let vector_indexes = definition.vector_indexes.iter().map(|index| (&index.name, &index.schema));
            check_vectors(vector_indexes, &encoded, None).map_err(|corrupt| corrupt.to_string())??;
            Ok((Bytes::copy_from_slice(key.as_bytes()), encoded))
        });
        match checked {
            Ok((key, item)) => {
                self.bytes += key.len() + item.len();
                self.batch.items.push((key, item));
            }
            Err(why) => self.batch.errors.push((self.entries, why)),
        }
        if self.bytes >= BATCH_BYTES || self.batch.errors.len() >= BATCH_ERRORS {
            self.bytes = 0;
            self.output
                .blocking_send(std::mem::take(&mut self.batch))
                .or_else(|_| refuse("the job has ended"))?;
        }
        Ok(())
    }

    fn read_csv(
        &mut self,
        mut content: impl BufRead,
        delimiter: u8,
        header: Option<Vec<String>>,
    ) -> io::Result<()> {
        let mut reader = ReaderBuilder::new().delimiter(delimiter).build();
        let mut columns = header.map(|names| self.columns(names.iter().map(String::as_bytes))).transpose()?;
        let (mut text, mut ends) = (vec![0; 2 << 20], vec![0; COLUMNS_MAX]);
        let (mut written, mut count) = (0, 0);
        loop {
            let (result, read, more, ended) =
                reader.read_record(content.fill_buf()?, &mut text[written..], &mut ends[count..]);
            content.consume(read);
            (written, count) = (written + more, count + ended);
            match result {
                ReadRecordResult::InputEmpty => continue,
                ReadRecordResult::End => return Ok(()),
                ReadRecordResult::OutputFull | ReadRecordResult::OutputEndsFull => {
                    return refuse("a row is too long");
                }
                ReadRecordResult::Record => {}
            }
            let starts = [0].into_iter().chain(ends[..count].iter().copied());
            let cells = starts.zip(&ends[..count]).map(|(start, end)| &text[start..*end]);
            match &columns {
                Some(columns) if count > columns.len() => {
                    self.add(Err("the row has more cells than the header".to_owned()))?
                }
                Some(columns) => self.add(row(columns, cells))?,
                None => columns = Some(self.columns(cells)?),
            }
            (written, count) = (0, 0);
        }
    }

    /// Key attributes of the table and its indexes have their types, and all others are strings.
    fn columns<'a>(
        &self,
        names: impl Iterator<Item = &'a [u8]>,
    ) -> io::Result<Vec<(AttributeName, KeyType)>> {
        let definition = &self.import.target.definition;
        let of_indexes =
            definition.indexes.iter().flat_map(|it| it.schema.partition.iter().chain(&it.schema.sort));
        let searched = definition.vector_indexes.iter().flat_map(|index| index.schema.search_attributes());
        let keys: Vec<_> = of_indexes
            .chain(searched)
            .chain([&definition.key_schema.partition])
            .chain(&definition.key_schema.sort)
            .collect();
        let column = |name: &[u8]| {
            let name = AttributeName::parse(std::str::from_utf8(name).ok()?).ok()?;
            let kind = keys.iter().find(|key| key.name == name).map_or(KeyType::S, |key| key.kind);
            Some((name, kind))
        };
        let columns: Option<Vec<_>> = names.map(column).collect();
        let are_distinct = |all: &Vec<(AttributeName, _)>| {
            all.iter().map(|it| &it.0).collect::<std::collections::BTreeSet<_>>().len() == all.len()
        };
        columns
            .filter(are_distinct)
            .map_or_else(|| refuse("a name in the header is empty, repeated or not UTF-8"), Ok)
    }
}

fn row<'a>(
    columns: &[(AttributeName, KeyType)],
    cells: impl Iterator<Item = &'a [u8]>,
) -> Result<Item, String> {
    let attribute = |((name, kind), cell): (&(AttributeName, KeyType), &[u8])| {
        let text = std::str::from_utf8(cell).map_err(|_| format!("{name} is not UTF-8"))?;
        let value = match kind {
            KeyType::S => AttributeValue::S(text.to_owned()),
            KeyType::N => {
                AttributeValue::N(text.parse::<Number>().map_err(|error| format!("{name}: {error}"))?)
            }
            KeyType::B => {
                AttributeValue::B(STANDARD.decode(text).map_err(|_| format!("{name} is not base64"))?.into())
            }
        };
        Ok((name.clone(), value))
    };
    columns.iter().zip(cells).filter(|(_, cell)| !cell.is_empty()).map(attribute).collect()
}
