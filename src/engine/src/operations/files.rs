//! Reads an uploaded file for the console, with the readers of `load`. Nothing is written or stored: the console sends the
//! file again for each page, and writes the items itself.

use std::{collections::BTreeMap, io};

use bytes::Bytes;
use watertable_core::model::{TableName, codec};
use watertable_import::{self as import, Column, Duplicates, Entry, Event, Limits, Options, Repeats, Source};

use super::{
    invalid,
    query::{self, PageOptions},
    search::corrupt,
    tables,
};
use crate::{
    guard::{Guarded, Verb},
    node::Error,
};

/// A page ends once its items take this many bytes, counting [`ITEM_OVERHEAD_BYTES`] for each.
const PAGE_BYTES: usize = 2 * 1024 * 1024;
const ITEM_OVERHEAD_BYTES: usize = 32;
/// Most bytes of all items. A header with long names makes them far larger than the file.
const ITEMS_BYTES_MAX: usize = 128 * 1024 * 1024;
const NOTICES_MAX: usize = 100;

/// An item to put, or a key to delete, as it is stored.
pub struct FileChange {
    pub item: Bytes,
    pub is_deletion: bool,
}

/// What the user allows although it may be a mistake, as with the flags of `load`.
#[derive(Clone, Copy)]
pub struct Allowances {
    pub last_wins: bool,
    pub mixed_types: bool,
}

/// A part of a file's changes. Only the first page covers the whole file with its other members.
#[derive(Default)]
pub struct FilePage {
    pub columns: Vec<Column>,
    /// The columns that are text in the table's items. The import changes those items, so the later pages must be told.
    pub text_columns: Vec<String>,
    pub notices: Vec<String>,
    pub changes: Vec<FileChange>,
    /// Where the next page starts.
    pub next: Option<u64>,
    pub items: u64,
    pub deletions: u64,
    pub duplicates: Duplicates,
    /// Present while the file is checked for keys that come twice.
    repeats: Option<Repeats>,
    /// Bytes of the page, and of all items so far.
    page_bytes: usize,
    bytes: usize,
}

/// Reads the changes from number `start` on. For the first page the whole file is checked. The key, the indexes and the
/// limits in `options` are replaced, and for the first page the present types.
pub async fn read(
    caller: &Guarded,
    file: Source,
    mut options: Options,
    allows: Allowances,
    start: u64,
) -> Result<FilePage, Error> {
    caller.authorize_items(Verb::Put, &options.table, None, &|| None)?;
    let table = tables::look_up(caller, &options.table).await?;
    if start == 0 && !allows.mixed_types {
        options.present_types = present_types(caller, &options.table).await?;
    }
    let index_keys = table.key_attributes().map(|key| (key.name.to_string(), key.kind)).collect();
    let schemas = table.vector_indexes.values().map(|known| &known.index.schema);
    let vectors = schemas.map(|schema| (schema.attribute.to_string(), schema.dimensions)).collect();
    let options =
        Options { key: Some(table.key_schema), index_keys, vectors, limits: Limits::UPLOAD, ..options };
    caller
        .aside(async move {
            let repeats = (start == 0 && !allows.last_wins).then(Repeats::default);
            let mut page = FilePage { repeats, ..FilePage::default() };
            let mut fault = None;
            let outcome = file.read(&options, &|_| (), &mut |event| {
                fault = page.add(event, start).err();
                let is_done = fault.is_some() || (start > 0 && page.next.is_some());
                if is_done { Err(io::ErrorKind::ConnectionAborted.into()) } else { Ok(()) }
            });
            match (fault, outcome) {
                (Some(message), _) => Err(invalid(message)),
                (None, Err(error)) if start == 0 || page.next.is_none() => Err(invalid(error.to_string())),
                (None, _) => page.finish(&options).map_err(invalid),
            }
        })
        .await?
}

async fn present_types(caller: &Guarded, table: &TableName) -> Result<BTreeMap<String, &'static str>, Error> {
    let scan = async {
        let options = PageOptions { limit: Some(import::TYPE_SAMPLE_ITEMS), ..PageOptions::default() };
        // As a part of this operation, the scan would pass with the right to write.
        query::scan(&caller.for_operation("Scan")?, table.as_str(), None, None, options).await
    };
    let page = match scan.await {
        Err(Error::Denied(_)) => return Err(invalid(import::sample_denied(table))),
        page => page?,
    };
    let items: Result<Vec<_>, _> = page.items.iter().map(|item| codec::decode_item(item)).collect();
    Ok(import::uniform_types(&items.map_err(corrupt)?))
}

fn unchecked(error: io::Error) -> String {
    format!("the node cannot check so many keys for repeats, because a temporary file has failed: {error}")
}

impl FilePage {
    fn finish(mut self, options: &Options) -> Result<Self, String> {
        if let Some(repeats) = self.repeats.take()
            && let Some(repeat) = repeats.finish().map_err(unchecked)?
        {
            return Err(repeat);
        }
        let names = self.columns.iter().map(|column| column.name.clone());
        self.text_columns = names.filter(|name| options.is_text_in_table(name)).collect();
        Ok(self)
    }

    fn add(&mut self, mut event: Event, start: u64) -> Result<(), String> {
        if let Event::Entry(entry) = &mut event
            && let Some(repeats) = &mut self.repeats
        {
            repeats.check(entry).map_err(unchecked)?;
        }
        let change = match event {
            Event::Entry(Entry { origin, change }) => change.map_err(|message| origin.describe(&message))?,
            Event::Columns(columns) => {
                self.columns = columns;
                return Ok(());
            }
            Event::Notice(notice) => {
                self.notices.extend((self.notices.len() < NOTICES_MAX).then_some(notice));
                return Ok(());
            }
            Event::Schema(_) => return Ok(()),
        };
        let number = self.items + self.deletions;
        let key = change.key.expect("the table's key is known");
        if change.is_deletion {
            self.deletions += 1;
            self.duplicates.delete(&key);
        } else {
            self.items += 1;
            self.duplicates.put(&key);
        }
        self.bytes += change.item.size() + ITEM_OVERHEAD_BYTES;
        if self.bytes > ITEMS_BYTES_MAX {
            return Err(format!("the file has more than {} MiB of items", ITEMS_BYTES_MAX >> 20));
        }
        if self.page_bytes >= PAGE_BYTES {
            self.next.get_or_insert(number);
        } else if number >= start {
            let item = codec::encoded(&change.item);
            self.page_bytes += item.len() + ITEM_OVERHEAD_BYTES;
            self.changes.push(FileChange { item, is_deletion: change.is_deletion });
        }
        Ok(())
    }
}
