//! Finds the files behind a path.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Cursor},
    path::{Path, PathBuf},
};

use bytes::Bytes;
use watertable_core::model::TableName;

use super::schema::{read_description, select_table};
use super::{
    Error, Event, Options, Schema,
    entry::refuse,
    export::{self, DataFile},
    reader::Reader,
};

/// Operating systems and archivers leave these in folders.
const LITTER: [&str; 3] = ["Thumbs.db", "desktop.ini", "__MACOSX"];

/// Files to be read, in order.
#[derive(Default)]
pub struct Source {
    inputs: Vec<Input>,
    /// What the manifests of exports say about those files.
    manifested: Vec<DataFile>,
    schema: Option<Schema>,
    notices: Vec<String>,
}

enum Input {
    Path(PathBuf),
    Stdin,
    Memory(PathBuf, Bytes),
}

impl Source {
    /// A file, or standard input for `-`. Of a folder: the files of the export or dump in it, or else all.
    pub fn find(path: &Path, table: &TableName) -> Result<Self, Error> {
        if path == Path::new("-") {
            return Ok(Self { inputs: vec![Input::Stdin], ..Self::default() });
        }
        let path = export::root(path).map_err(Error::of(path))?;
        let mut files = Vec::new();
        walk(&path, &mut files).map_err(Error::of(&path))?;
        let mut source = Self::default();
        if path.is_dir() {
            files = match export::plan(&path, &files, table, &mut source.notices)? {
                Some(manifested) => {
                    source.manifested = manifested;
                    source.manifested.iter().map(|file| file.path.clone()).collect()
                }
                None => source.of_dump(files, table).and_then(of_pipeline).map_err(Error::of(&path))?,
            };
        }
        Ok(Self { inputs: files.into_iter().map(Input::Path).collect(), ..source })
    }

    /// A file in memory.
    pub fn of_bytes(name: &str, content: Bytes) -> Self {
        Self { inputs: vec![Input::Memory(name.into(), content)], ..Self::default() }
    }

    /// Of a folder from dynamodump, the data files of one table; of any other, all files.
    fn of_dump(&mut self, mut files: Vec<PathBuf>, table: &TableName) -> io::Result<Vec<PathBuf>> {
        let mut tables = BTreeMap::<String, Vec<_>>::new();
        for path in files.iter().filter(|path| path.ends_with("schema.json")) {
            let Ok(description) = read_description(path) else { continue };
            if let Some(schema) = Schema::of(&description["Table"]) {
                let name = description["Table"]["TableName"].as_str().unwrap_or_default();
                tables.entry(name.to_owned()).or_default().push((path.clone(), schema));
            }
        }
        if tables.is_empty() {
            return Ok(files);
        }
        let names: Vec<_> = tables.keys().cloned().collect();
        let name = &names[select_table(&names, table)?];
        let [(path, schema)] = &tables[name][..] else {
            return refuse(format!("it has several dumps of the table {name}: load the folder of one"));
        };
        files.retain(|file| file != path && file.starts_with(path.with_file_name("")));
        self.schema = Some(schema.clone());
        Ok(files)
    }

    /// The size of all files; 0 if it is unknown.
    pub fn bytes(&self) -> u64 {
        let size = |input: &Input| match input {
            Input::Path(path) => path.metadata().map_or(0, |metadata| metadata.len()),
            Input::Stdin => 0,
            Input::Memory(_, content) => content.len() as u64,
        };
        self.inputs.iter().map(size).sum()
    }

    /// Whether it has files that [`verify`](Self::verify) reads.
    pub fn has_manifests(&self) -> bool {
        !self.manifested.is_empty()
    }

    /// Compares the files of exports with their manifests. `progress` gets the size of each piece that is read.
    pub fn verify(&self, options: &Options, progress: &dyn Fn(u64)) -> Result<(), Error> {
        let verify = |file: &DataFile| file.verify(options.limits, progress).map_err(Error::of(&file.path));
        self.manifested.iter().try_for_each(verify)
    }

    /// Passes everything to `sink`, until that fails. `progress` gets the size of each piece that is read.
    pub fn read(
        &self,
        options: &Options,
        progress: &dyn Fn(u64),
        sink: &mut dyn FnMut(Event) -> io::Result<()>,
    ) -> Result<(), Error> {
        let start = Path::new("");
        self.notices
            .iter()
            .try_for_each(|notice| sink(Event::Notice(notice.clone())))
            .map_err(Error::of(start))?;
        let mut reader = Reader::new(options, self.has_manifests(), progress, sink);
        if let Some(schema) = &self.schema {
            reader.schema(schema.clone()).map_err(Error::of(start))?;
        }
        self.inputs.iter().try_for_each(|input| match input {
            Input::Path(path) => {
                let read = File::open(path).and_then(|file| match file.metadata()?.is_file() {
                    true => reader.read_file(path, file),
                    false => reader.read_stream(path, file),
                });
                read.map_err(Error::of(path))
            }
            Input::Stdin => {
                let name = Path::new("standard input");
                reader.read_stream(name, io::stdin()).map_err(Error::of(name))
            }
            Input::Memory(name, content) => {
                reader.read_file(name, Cursor::new(content)).map_err(Error::of(name))
            }
        })?;
        reader.finish()
    }
}

/// Collects files in the order of their names, without hidden ones.
fn walk(path: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    if !path.metadata()?.is_dir() {
        files.push(path.to_owned());
        return Ok(());
    }
    let mut names =
        fs::read_dir(path)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
    // Excel's lock files begin with `~$`.
    names.retain(|name| {
        !matches!(name.as_encoded_bytes(), [b'.', ..] | [b'~', b'$', ..])
            && !LITTER.iter().any(|it| name == it)
    });
    names.sort_unstable();
    names.iter().try_for_each(|name| walk(&path.join(name), files))
}

/// Of a folder from AWS Data Pipeline, the files that its manifest lists; of any other, all files.
fn of_pipeline(files: Vec<PathBuf>) -> io::Result<Vec<PathBuf>> {
    let manifests = files.iter().filter(|path| path.ends_with("manifest"));
    let manifests = manifests.filter_map(|path| Some((path, read_description(path).ok()?)));
    let manifests: Vec<_> = manifests.filter(|(_, manifest)| manifest["name"] == "DynamoDB-export").collect();
    let (path, manifest) = match &manifests[..] {
        [] => return Ok(files),
        [only] => only,
        _ => return refuse("it has several exports of Data Pipeline: load the folder of one"),
    };
    let listed = manifest["entries"].as_array().into_iter().flatten().map(|entry| {
        let name = entry["url"].as_str().and_then(|url| url.rsplit('/').next()).unwrap_or_default();
        match path.with_file_name(name) {
            file if file.is_file() => Ok(file),
            _ => refuse(format!("the export is incomplete: {name} is missing")),
        }
    });
    listed.collect()
}
