//! Finds the files behind a path, and unpacks them.

use std::{
    fs::{self, File},
    io::{self, BufRead, BufReader, Cursor, Read},
    path::{Path, PathBuf},
};

use flate2::read::MultiGzDecoder;
use indicatif::ProgressBar;
use ruzstd::decoding::{FrameDecoder, StreamingDecoder};
use serde_json::Value;

use super::{Wanted, entry::Sink, rows, shapes::Shapes, values::Values};
use crate::terminal::Error;

/// Lists the files of an export. Source: Amazon DynamoDB Developer Guide, "DynamoDB table export output format".
const MANIFEST: &str = "manifest-files.json";
/// How much of a text is looked at to find its format.
const HEAD_BYTES: u64 = 4096;
const BUFFER_BYTES: usize = 32 * 1024;

/// Files to be read, in order.
pub struct Source(Vec<PathBuf>);

impl Source {
    /// A file; standard input for `-`; of a folder, the files that its manifests list, or else all.
    pub fn find(path: &Path) -> Result<Self, Error> {
        let mut files = Vec::new();
        walk(path, &mut files).map_err(Error::of_file(path))?;
        let manifests = files.iter().filter(|file| file.ends_with(MANIFEST));
        let lists = manifests
            .map(|file| listed(file).map_err(Error::of_file(file)))
            .collect::<Result<Vec<_>, _>>()?;
        Ok(Self(if lists.is_empty() { files } else { lists.concat() }))
    }

    /// The size of all files; 0 if it is unknown.
    pub fn bytes(&self) -> u64 {
        self.0.iter().filter_map(|file| file.metadata().ok()).map(|known| known.len()).sum()
    }

    /// Passes all entries to `sink`, and counts the bytes in `bar`. Blocks.
    pub fn read(&self, wanted: &mut Wanted, bar: &ProgressBar, sink: &mut Sink<'_>) -> Result<(), Error> {
        self.0.iter().try_for_each(|path| {
            let (name, file): (_, Box<dyn Read>) = match path == Path::new("-") {
                true => (Path::new("standard input"), Box::new(io::stdin())),
                false => (path, Box::new(File::open(path).map_err(Error::of_file(path))?)),
            };
            read(name, Box::new(bar.wrap_read(file)), wanted, sink).map_err(Error::of_file(name))
        })
    }
}

/// Collects files in the order of their names, without hidden ones. The names of exports begin with their time.
fn walk(path: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    if path == Path::new("-") || !path.metadata()?.is_dir() {
        files.push(path.to_owned());
        return Ok(());
    }
    let mut names =
        fs::read_dir(path)?.map(|entry| Ok(entry?.file_name())).collect::<io::Result<Vec<_>>>()?;
    names.retain(|name| !name.as_encoded_bytes().starts_with(b"."));
    names.sort_unstable();
    names.iter().try_for_each(|name| walk(&path.join(name), files))
}

/// The files that a manifest lists. A full export has them below itself; incremental ones share a folder.
fn listed(manifest: &Path) -> io::Result<Vec<PathBuf>> {
    let text = fs::read(manifest)?;
    let files = serde_json::Deserializer::from_slice(&text).into_iter::<Value>().map(|line| {
        let line = line?;
        let key =
            line["dataFileS3Key"].as_str().ok_or_else(|| io::Error::other("a line has no dataFileS3Key"))?;
        let name = key.rsplit('/').next().unwrap_or(key);
        let places = ["data", "../data"].map(|folder| manifest.with_file_name(folder).join(name));
        let missing = || io::Error::other(format!("the export is incomplete: data/{name} is missing"));
        places.into_iter().find(|file| file.is_file()).ok_or_else(missing)
    });
    files.collect()
}

fn read(name: &Path, mut file: Box<dyn Read>, wanted: &mut Wanted, sink: &mut Sink<'_>) -> io::Result<()> {
    let mut head = Vec::new();
    file.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
    let head = head.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&head);
    let whole = BufReader::with_capacity(BUFFER_BYTES, Cursor::new(head.to_vec()).chain(file));
    let refused = |why| Err(io::Error::other(why));
    match head.trim_ascii_start() {
        [0x1f, 0x8b, ..] => read(name, Box::new(MultiGzDecoder::new(whole)), wanted, sink),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => read(name, Box::new(Zstd::new(whole)?), wanted, sink),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => {
            refused("this is UTF-16: convert it with `iconv -f UTF-16 -t UTF-8`")
        }
        [b'$', b'i', b'o', b'n', ..] => refused("this is Amazon Ion: export the table as DynamoDB JSON"),
        [b'{' | b'[', ..] | [] => {
            let mut shapes = Shapes { file: name.into(), wanted, sink };
            Values::new(whole).each(&mut |place, text| shapes.read(place, text))
        }
        _ if head.contains(&0) => refused("this is neither JSON nor CSV, nor packed with gzip or zstd"),
        head => rows::read(name.into(), (head, whole), wanted, sink),
    }
}

/// Unpacks all frames of zstd, and compares their checksums.
struct Zstd<R: Read>(Option<StreamingDecoder<R, FrameDecoder>>);

impl<R: BufRead> Zstd<R> {
    fn new(mut packed: R) -> io::Result<Self> {
        let has_more = !packed.fill_buf()?.is_empty();
        has_more.then(|| StreamingDecoder::new(packed)).transpose().map(Self).map_err(io::Error::other)
    }
}

impl<R: BufRead> Read for Zstd<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while let Some(mut frame) = self.0.take() {
            let count = frame.read(into)?;
            if count > 0 || into.is_empty() {
                self.0 = Some(frame);
                return Ok(count);
            }
            let (rest, frame) = frame.into_parts();
            if frame.get_checksum_from_data().is_some_and(|sum| Some(sum) != frame.get_calculated_checksum())
            {
                return Err(io::Error::other("the checksum does not match: the file is damaged"));
            }
            *self = Self::new(rest)?;
        }
        Ok(0)
    }
}
