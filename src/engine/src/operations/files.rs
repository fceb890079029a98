//! Reads an uploaded file for the console, with the readers of `load`. Nothing is written or stored: the console sends the
//! file again for each page, and writes the items itself.

use std::io;

use bytes::Bytes;
use watertable_core::model::codec;
use watertable_import::{Column, Duplicates, Entry, Event, Limits, Options, Source};

use super::{invalid, tables};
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

/// A part of a file's changes. Only the first page covers the whole file with its other members.
#[derive(Default)]
pub struct FilePage {
    pub columns: Vec<Column>,
    pub notices: Vec<String>,
    pub changes: Vec<FileChange>,
    /// Where the next page starts.
    pub next: Option<u64>,
    pub items: u64,
    pub deletions: u64,
    pub duplicates: Duplicates,
    /// Bytes of the page, and of all items so far.
    page_bytes: usize,
    bytes: usize,
}

/// Reads the changes from number `start` on. For the first page the whole file is checked. The key, the indexes and the
/// limits in `options` are replaced.
pub async fn read(caller: &Guarded, file: Source, options: Options, start: u64) -> Result<FilePage, Error> {
    caller.authorize_items(Verb::Put, &options.table, None, &|| None)?;
    let table = tables::look_up(caller, &options.table).await?;
    let index_keys = table.key_attributes().map(|key| (key.name.to_string(), key.kind)).collect();
    let schemas = table.vector_indexes.values().map(|known| &known.index.schema);
    let vectors = schemas.map(|schema| (schema.attribute.to_string(), schema.dimensions)).collect();
    let options =
        Options { key: Some(table.key_schema), index_keys, vectors, limits: Limits::UPLOAD, ..options };
    caller
        .aside(async move {
            let (mut page, mut fault) = (FilePage::default(), None);
            let outcome = file.read(&options, &|_| (), &mut |event| {
                fault = page.add(event, start).err();
                let is_done = fault.is_some() || (start > 0 && page.next.is_some());
                if is_done { Err(io::ErrorKind::ConnectionAborted.into()) } else { Ok(()) }
            });
            match (fault, outcome) {
                (Some(message), _) => Err(invalid(message)),
                (None, Err(error)) if start == 0 || page.next.is_none() => Err(invalid(error.to_string())),
                (None, _) => Ok(page),
            }
        })
        .await?
}

impl FilePage {
    fn add(&mut self, event: Event, start: u64) -> Result<(), String> {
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
