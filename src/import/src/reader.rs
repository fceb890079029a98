//! Reads one file after another: finds its format, and checks what the format's reader makes of it.

use std::{
    collections::BTreeMap,
    io::{self, Cursor, Read, Seek},
    path::Path,
    sync::Arc,
};

use watertable_core::model::{AttributeValue, Item, KeySchema, KeyType};

use super::{
    Change, Column, Decimal, Entry, Error, Event, Options, Origin, Schema,
    buffer::Buffer,
    compression::{self, reporting},
    encoding::Decoder,
    entry::{list, refuse},
    json,
    sheet::{Guess, Spellings, csv, xlsx},
};

const ZIP: &[u8] = b"PK\x03\x04";
/// Formats that are not read, by their first bytes.
const FOREIGN: [(&[u8], &str); 6] = [
    (
        b"\xd0\xcf\x11\xe0",
        "this is an .xls workbook, or one with a password: save it as .xlsx without a password",
    ),
    (b"\xe0\x01\x00\xea", "this is binary Ion: convert it to Ion's text form, which exports have"),
    (b"BZh9", "this is compressed with bzip2: unpack it first"),
    (b"\xfd7zXZ", "this is compressed with xz: unpack it first"),
    (b"PAR1\x15", "this is Parquet: convert it to JSON or CSV"),
    (b"```", "it begins with a Markdown code fence (```): remove the first line and the last"),
];

/// What a format's reader has found in a piece of a file.
pub(super) enum Request {
    Put(Item),
    /// Deletes the item with this key.
    Delete(Item),
}

/// The state that lasts over all files, and the way to the caller.
pub(super) struct Reader<'a> {
    pub options: &'a Options,
    /// The table's key, from the options or from a file.
    pub key: Option<KeySchema>,
    pub index_keys: BTreeMap<String, KeyType>,
    /// What is guessed for a column of one file holds for the next.
    pub guessed: BTreeMap<String, Guess>,
    pub spellings: Spellings,
    /// So does its decimal mark.
    pub decimals: BTreeMap<String, Decimal>,
    has_schema: bool,
    /// The file being read.
    pub file: Arc<Path>,
    /// Entries of this file that have the key, and those that lack it.
    with_key: u64,
    without_key: u64,
    columns: Vec<Column>,
    /// Whether manifests give the order of the files.
    is_ordered: bool,
    /// The first file with records of an incremental export.
    first_increment: Option<Arc<Path>>,
    /// A file that says that more items follow, and whether another one does not.
    partial_file: Option<Arc<Path>>,
    has_last_page: bool,
    progress: &'a dyn Fn(u64),
    sink: &'a mut dyn FnMut(Event) -> io::Result<()>,
}

impl<'a> Reader<'a> {
    pub(crate) fn new(
        options: &'a Options,
        is_ordered: bool,
        progress: &'a dyn Fn(u64),
        sink: &'a mut dyn FnMut(Event) -> io::Result<()>,
    ) -> Self {
        Self {
            options,
            key: options.key.clone(),
            index_keys: options.index_keys.clone(),
            guessed: BTreeMap::new(),
            spellings: Spellings::default(),
            decimals: BTreeMap::new(),
            has_schema: false,
            file: Path::new("").into(),
            with_key: 0,
            without_key: 0,
            columns: Vec::new(),
            is_ordered,
            first_increment: None,
            partial_file: None,
            has_last_page: false,
            progress,
            sink,
        }
    }

    /// Reads a file that can be read more than once.
    pub(crate) fn read_file(&mut self, name: &Path, mut file: impl Read + Seek) -> io::Result<()> {
        let mut magic = Vec::new();
        file.by_ref().take(ZIP.len() as u64).read_to_end(&mut magic)?;
        file.rewind()?;
        if magic == ZIP {
            let progress = self.progress;
            return self.within(name, |reader| xlsx::read(reader, file, progress));
        }
        compression::probe(&mut file, self.options.limits)?;
        file.rewind()?;
        self.read_stream(name, file)
    }

    pub(crate) fn read_stream(&mut self, name: &Path, file: impl Read) -> io::Result<()> {
        let (progress, limits) = (self.progress, self.options.limits);
        let file = reporting(file, progress);
        let compression::Unpacked { magic, content, .. } = compression::unpack(file, limits)?;
        if let Some((_, why)) = FOREIGN.iter().find(|(start, _)| magic.starts_with(start)) {
            return refuse(*why);
        }
        if !magic.starts_with(ZIP) {
            let buffer = Buffer::new(Decoder::new(content, self.options.encoding), limits.entry_bytes);
            return self.within(name, |reader| reader.read_text(buffer));
        }
        // A zip file has its table of contents at its end.
        let mut workbook = Vec::new();
        if content.take(limits.entry_bytes as u64 + 1).read_to_end(&mut workbook)? > limits.entry_bytes {
            let limit = limits.entry_bytes >> 20;
            return refuse(format!(
                "a workbook of more than {limit} MiB must be a file, and not compressed again"
            ));
        }
        self.within(name, |reader| xlsx::read(reader, Cursor::new(workbook), &|_| ()))
    }

    fn within(&mut self, name: &Path, read: impl FnOnce(&mut Self) -> io::Result<()>) -> io::Result<()> {
        (self.file, self.with_key, self.without_key) = (name.into(), 0, 0);
        read(self)?;
        match &self.key {
            Some(key) if self.with_key == 0 && self.without_key > 0 => refuse(format!(
                "none of its items has the key {}",
                list(key.names().map(|name| name.as_str()))
            )),
            _ => Ok(()),
        }
    }

    fn read_text(&mut self, mut buffer: Buffer<'_>) -> io::Result<()> {
        buffer.grow()?;
        match json::detect(&mut buffer)? {
            Some(syntax) => json::read(self, &mut buffer, syntax),
            None => csv::read(self, &mut buffer),
        }
    }

    /// Notes whether a file's last response says that more items follow.
    pub(crate) fn on_json_read(&mut self, is_partial: bool) {
        if is_partial {
            self.partial_file = Some(self.file.clone());
        } else {
            self.has_last_page = true;
        }
    }

    /// Errors: all files are pages of a scan or a query, and none is its last one.
    pub(crate) fn finish(self) -> Result<(), Error> {
        let Some(file) = self.partial_file.filter(|_| !self.has_last_page && !self.options.allows_partial)
        else {
            return Ok(());
        };
        let why = "the response says that more items follow (by LastEvaluatedKey, NextToken, has_more or the like), and no file has them. \
                   Fetch all pages, or give --partial";
        refuse(why).map_err(Error::of(&file))
    }

    pub(crate) fn notice(&mut self, text: &str) -> io::Result<()> {
        (self.sink)(Event::Notice(format!("{}: {text}", self.file.display())))
    }

    /// Takes the file's definition of the table, unless the table has another key.
    pub(crate) fn schema(&mut self, schema: Schema) -> io::Result<()> {
        if std::mem::replace(&mut self.has_schema, true) {
            return Ok(());
        }
        for name in &schema.vector_indexes {
            let advice = "`watertable table index add-vector` adds one";
            (self.sink)(Event::Notice(format!("the file's vector index {name} is left out; {advice}")))?;
        }
        if self.key.as_ref().is_some_and(|key| *key != schema.key) {
            let indexes =
                schema.indexes.iter().map(|index| format!("; its index {} is left out", index.name));
            let notice = format!("the file defines a table with another key{}", indexes.collect::<String>());
            return (self.sink)(Event::Notice(notice));
        }
        self.key = Some(schema.key.clone());
        let keys = schema.indexes.iter().flat_map(|index| index.partition.iter().chain(&index.sort));
        keys.for_each(|key| _ = self.index_keys.entry(key.name.to_string()).or_insert(key.kind));
        (self.sink)(Event::Schema(schema))
    }

    /// Reports columns, unless the file before had the same.
    pub(crate) fn columns(&mut self, columns: Vec<Column>) -> io::Result<()> {
        let outline =
            |columns: &[Column]| columns.iter().map(|it| (it.name.clone(), it.kind)).collect::<Vec<_>>();
        if outline(&columns) == outline(&self.columns) {
            return Ok(());
        }
        self.columns.clone_from(&columns);
        (self.sink)(Event::Columns(columns))
    }

    /// Notes that this file has a record of an incremental export.
    pub(crate) fn increment(&mut self) -> io::Result<()> {
        if self.is_ordered || *self.first_increment.get_or_insert_with(|| self.file.clone()) == self.file {
            return Ok(());
        }
        self.is_ordered = true; // once is enough
        self.notice(
            "without their manifests, incremental exports are applied in the order of their files' names",
        )
    }

    pub(crate) fn entry(&mut self, origin: Origin, request: Result<Request, String>) -> io::Result<()> {
        let change = request.and_then(|request| self.check(request));
        (self.sink)(Event::Entry(Entry { origin, change }))
    }

    fn check(&mut self, request: Request) -> Result<Change, String> {
        let is_deletion = matches!(request, Request::Delete(_));
        let (Request::Put(item) | Request::Delete(item)) = request;
        if let Some(missing) = self.key.iter().flat_map(KeySchema::names).find(|name| !item.contains(*name)) {
            self.without_key += 1;
            let names = list(item.iter().map(|(name, _)| name.as_str()));
            return Err(format!("the key {missing} is missing; the item has {names}"));
        }
        self.with_key += 1;
        if !is_deletion {
            check_vectors(&item, &self.options.vectors)?;
        }
        // An export is what its table had.
        let is_exported = self.is_ordered || self.first_increment.is_some();
        if !is_exported {
            check_types(&item, self.options)?;
        }
        let key_of = if is_deletion { KeySchema::key_of_key } else { KeySchema::key_of_item };
        let key = item.validate().and_then(|()| self.key.as_ref().map(|key| key_of(key, &item)).transpose());
        Ok(Change { key: key.map_err(|error| error.to_string())?, item, is_deletion, is_exported })
    }
}

/// Errors: the item would give an attribute a second type. A condition on that attribute then finds only some items.
fn check_types(item: &Item, options: &Options) -> Result<(), String> {
    for (name, value) in item.iter().filter(|(_, value)| **value != AttributeValue::Null) {
        let kind = value.type_name();
        if let Some(present) = options.present_types.get(name.as_str()).filter(|present| **present != kind) {
            return Err(format!(
                "{name} is {kind}, but {present} in the table's items; --mixed-types allows that, and --type converts a column"
            ));
        }
    }
    Ok(())
}

/// Errors: a vector index would refuse the item. `vectors`: see [`Options::vectors`].
fn check_vectors(item: &Item, vectors: &BTreeMap<String, u32>) -> Result<(), String> {
    let is_number = |element: &AttributeValue| matches!(element, AttributeValue::N(_));
    for (name, value) in item.iter() {
        let Some(&dimensions) = vectors.get(name.as_str()) else { continue };
        let fits = matches!(value, AttributeValue::L(list) if list.len() == dimensions as usize && list.iter().all(is_number));
        if !fits {
            return Err(format!(
                "{name} is the vector of an index, and must be a list of {dimensions} numbers"
            ));
        }
    }
    Ok(())
}
