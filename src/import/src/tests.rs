//! Each kind of file, written here, with the items that it must give.

mod exports;
mod json;
mod limits;
mod sheets;
mod workbooks;

use std::io::Write;

use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use watertable_core::model::{AttributeName, Item, KeyAttribute, KeySchema, KeyType, TableName};

use super::*;

/// All that reading has yielded.
#[derive(Debug, Default)]
struct Outcome {
    items: Vec<Item>,
    deleted: Vec<Item>,
    bad: Vec<(Origin, String)>,
    columns: Vec<Column>,
    notices: Vec<String>,
    schema: Option<Schema>,
    error: Option<String>,
}

/// For the table `shop` with the key `id`, a string.
fn options() -> Options {
    let partition = KeyAttribute { name: AttributeName::parse("id").unwrap(), kind: KeyType::S };
    Options::new(TableName::parse("shop").unwrap(), Some(KeySchema { partition, sort: None }))
}

fn read_source(source: &Source, options: &Options) -> Outcome {
    let mut outcome = Outcome::default();
    let mut sink = |event| {
        match event {
            Event::Schema(schema) => outcome.schema = Some(schema),
            Event::Columns(columns) => outcome.columns = columns,
            Event::Notice(notice) => outcome.notices.push(notice),
            Event::Entry(Entry { origin, change: Err(why) }) => outcome.bad.push((origin, why)),
            Event::Entry(Entry { change: Ok(change), .. }) if change.is_deletion => {
                outcome.deleted.push(change.item)
            }
            Event::Entry(Entry { change: Ok(change), .. }) => outcome.items.push(change.item),
        }
        Ok(())
    };
    let result = source.verify(options, &|_| ()).and_then(|()| source.read(options, &|_| (), &mut sink));
    Outcome { error: result.err().map(|error| error.to_string()), ..outcome }
}

fn read_with(content: impl AsRef<[u8]>, options: &Options) -> Outcome {
    read_source(&Source::of_bytes("file", Bytes::copy_from_slice(content.as_ref())), options)
}

fn read(content: impl AsRef<[u8]>) -> Outcome {
    read_with(content, &options())
}

fn gzip(content: impl AsRef<[u8]>) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(content.as_ref()).unwrap();
    encoder.finish().unwrap()
}

/// Items from lines of JSON, with DynamoDB's types if the key has one.
fn items(lines: &str) -> Vec<Item> {
    lines.lines().map(|line| parse_item(line, line.contains(r#""id":{"#)).unwrap()).collect()
}

impl Outcome {
    /// The first error or bad entry.
    fn fault(&self) -> Option<String> {
        self.bad.first().map(|(origin, why)| origin.describe(why)).or(self.error.clone())
    }

    #[track_caller]
    fn has(&self, lines: &str) -> &Self {
        assert_eq!((self.fault(), &self.items), (None, &items(lines)));
        self
    }

    /// The user is told this, in a notice or about a column.
    #[track_caller]
    fn says(&self, text: &str) -> &Self {
        let reasons =
            self.columns.iter().map(|it| format!("{} {}", it.reason, it.otherwise.as_deref().unwrap_or("")));
        let all: Vec<_> = self.notices.iter().cloned().chain(reasons).collect();
        assert!(all.iter().any(|said| said.contains(text)), "{text:?} is not in {all:?}");
        self
    }

    #[track_caller]
    fn fails_with(&self, text: &str) -> &Self {
        assert!(self.fault().is_some_and(|fault| fault.contains(text)), "{text:?} is not in {self:?}");
        self
    }

    /// The file fails before it has given an item.
    #[track_caller]
    fn is_refused(&self, text: &str) -> &Self {
        assert_eq!(self.items, []);
        self.fails_with(text)
    }
}
