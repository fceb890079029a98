//! AWS's exports to S3: which of them to apply, in which order, and whether their files are whole.
//!
//! Source: Amazon DynamoDB Developer Guide, "DynamoDB table export output format".

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, BufRead, BufReader, Read},
    path::{Path, PathBuf},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use chrono::{DateTime, FixedOffset};
use digest_io::IoWrapper;
use md5::{Digest, Md5};
use serde_json::Value;
use watertable_core::model::TableName;

use super::{
    Error, Limits,
    compression::{reporting, unpack},
    entry::{list, refuse},
    schema::{read_description, select_table},
};

const FILES: &str = "manifest-files.json";
const SUMMARY: &str = "manifest-summary.json";
/// Written first, and the manifests last.
const STARTED: &str = "_started";

type Time = DateTime<FixedOffset>;

/// A file of an export, with what the manifest says of it.
pub(super) struct DataFile {
    pub path: PathBuf,
    items: Option<u64>,
    /// In base64.
    md5: Option<String>,
}

struct Export {
    folder: PathBuf,
    table_arn: String,
    /// A table that was deleted and created again keeps its ARN, but not this.
    table_id: String,
    items: Option<u64>,
    /// Where the period of an incremental export begins.
    from: Option<Time>,
    /// The moment whose state it has; `None` without a summary.
    to: Option<Time>,
}

/// The folder to search for manifests, if the user has named a part of an export; otherwise the path itself.
pub(super) fn root(path: &Path) -> io::Result<PathBuf> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let is_data = path.ends_with("data") && path.is_dir();
    if (is_data || path.ends_with(FILES) || path.ends_with(SUMMARY)) && parent.join(FILES).is_file() {
        return Ok(parent.to_owned());
    }
    if is_data && fs::read_dir(parent)?.flatten().any(|entry| entry.path().join(FILES).is_file()) {
        return refuse(
            "incremental exports share this folder, and only their manifests give the order: load the one above",
        );
    }
    Ok(path.to_owned())
}

/// The data files to apply, in order; `None` if the folder has no export.
pub(super) fn plan(
    root: &Path,
    files: &[PathBuf],
    table: &TableName,
    notices: &mut Vec<String>,
) -> Result<Option<Vec<DataFile>>, Error> {
    let marks = files.iter().filter(|file| [FILES, SUMMARY, STARTED].iter().any(|name| file.ends_with(name)));
    let folders: BTreeSet<_> = marks.filter_map(|file| file.parent()).collect();
    if folders.is_empty() {
        return Ok(None);
    }
    let exports = folders.into_iter().map(Export::read).collect::<Result<Vec<_>, _>>()?;
    let mut notice = |text: String| notices.push(format!("{}: {text}", root.display()));
    let exports = of_table(exports, table).and_then(|exports| order(exports, &mut notice));
    let mut data = Vec::new();
    for export in exports.map_err(Error::of(root))? {
        data.extend(export.data_files().map_err(Error::of(&export.folder.join(FILES)))?);
    }
    Ok(Some(data))
}

fn of_table(mut exports: Vec<Export>, table: &TableName) -> io::Result<Vec<Export>> {
    let names: Vec<_> =
        exports.iter().map(|it| it.table_name().to_owned()).collect::<BTreeSet<_>>().into_iter().collect();
    let name = &names[select_table(&names, table)?];
    exports.retain(|export| export.table_name() == name);
    let first = &exports[0];
    match exports
        .iter()
        .find(|other| (&other.table_arn, &other.table_id) != (&first.table_arn, &first.table_id))
    {
        Some(other) => refuse(format!(
            "the exports {} and {} are of two tables that are both named {name}: keep only those of one",
            first.name(),
            other.name()
        )),
        None => Ok(exports),
    }
}

/// The newest full export, then the incremental ones that follow it without a gap.
fn order(mut exports: Vec<Export>, notice: &mut dyn FnMut(String)) -> io::Result<Vec<Export>> {
    if exports.iter().any(|export| export.to.is_none()) {
        if exports.len() > 1 {
            notice(format!(
                "without the times in {SUMMARY}, the exports are applied in the order of their names"
            ));
        }
        return Ok(exports);
    }
    exports.sort_by_key(|export| (export.from, export.to));
    let newest_full = exports.iter().rposition(|export| export.from.is_none());
    let mut chain = vec![exports.remove(newest_full.unwrap_or(0))];
    loop {
        let last = &chain[chain.len() - 1];
        let later = || exports.iter().enumerate().filter(|(_, export)| export.to > last.to);
        let fitting = later().filter(|(_, export)| export.from <= last.to);
        let Some((at, next)) = fitting.max_by_key(|(_, export)| (export.from == last.to, export.to)) else {
            let Some((_, next)) = later().next() else { break };
            return refuse(format!(
                "there is a gap between the exports {}, which ends at {}, and {}, which begins at {}",
                last.name(),
                show(last.to),
                next.name(),
                show(next.from)
            ));
        };
        if next.from < last.to {
            notice(format!(
                "the export {} begins before {} ends: an item that was created in that time and deleted later may remain",
                next.name(),
                last.name()
            ));
        }
        chain.push(exports.remove(at));
    }
    if !exports.is_empty() {
        notice(format!(
            "newer exports cover these, which are left out: {}",
            list(exports.iter().map(Export::name))
        ));
    }
    Ok(chain)
}

fn show(time: Option<Time>) -> String {
    time.map(|time| time.to_rfc3339()).unwrap_or_default()
}

impl Export {
    fn read(folder: &Path) -> Result<Self, Error> {
        if !folder.join(FILES).is_file() {
            return refuse(format!("the export is incomplete: {FILES} is missing"))
                .map_err(Error::of(folder));
        }
        for manifest in [FILES, SUMMARY].map(|name| folder.join(name)) {
            verify_manifest(&manifest).map_err(Error::of(&manifest))?;
        }
        let path = folder.join(SUMMARY);
        let summary =
            if path.is_file() { read_description(&path).map_err(Error::of(&path))? } else { Value::Null };
        let text = |name: &str| summary[name].as_str().unwrap_or_default().to_owned();
        let time = |name: &str| {
            let time = summary[name].as_str().map(DateTime::parse_from_rfc3339).transpose();
            time.or_else(|_| refuse(format!("{name} is not a time"))).map_err(Error::of(&path))
        };
        Ok(Self {
            folder: folder.to_owned(),
            table_arn: text("tableArn"),
            table_id: text("tableId"),
            items: summary["itemCount"].as_u64(),
            from: time("exportFromTime")?,
            to: time("exportToTime")?.or(time("exportTime")?),
        })
    }

    fn name(&self) -> String {
        self.folder.file_name().unwrap_or(self.folder.as_os_str()).to_string_lossy().into_owned()
    }

    fn table_name(&self) -> &str {
        self.table_arn.rsplit('/').next().unwrap_or_default()
    }

    /// A full export has its files below itself; incremental ones share a folder.
    fn data_files(&self) -> io::Result<Vec<DataFile>> {
        let manifest = BufReader::new(File::open(self.folder.join(FILES))?);
        let mut files = Vec::new();
        for line in serde_json::Deserializer::from_reader(manifest).into_iter::<Value>() {
            let line = line?;
            let Some(key) = line["dataFileS3Key"].as_str() else {
                return refuse("a line has no dataFileS3Key");
            };
            let name = key.rsplit('/').next().unwrap_or(key);
            let places = ["data", "../data"].map(|folder| self.folder.join(folder).join(name));
            let Some(path) = places.into_iter().find(|file| file.is_file()) else {
                return refuse(format!("the export is incomplete: data/{name} is missing"));
            };
            let md5 = line["md5Checksum"].as_str().map(str::to_owned);
            files.push(DataFile { path, items: line["itemCount"].as_u64(), md5 });
        }
        match (files.iter().map(|file| file.items).sum::<Option<u64>>(), self.items) {
            (Some(listed), Some(total)) if listed != total => refuse(format!(
                "it lists {listed} items, but {SUMMARY} says {total}: the export is incomplete"
            )),
            _ => Ok(files),
        }
    }
}

/// Compares a manifest with the checksum beside it, if there is one.
fn verify_manifest(path: &Path) -> io::Result<()> {
    for beside in ["checksum", "md5"].map(|extension| path.with_extension(extension)) {
        let Ok(text) = fs::read_to_string(&beside) else { continue };
        if STANDARD.decode(text.trim()).is_ok_and(|sum| sum.len() == 16) {
            verify_md5(File::open(path)?, text.trim())?;
        }
    }
    Ok(())
}

fn verify_md5(mut content: impl Read, expected: &str) -> io::Result<()> {
    let mut md5 = IoWrapper(Md5::new());
    io::copy(&mut content, &mut md5)?;
    if STANDARD.encode(md5.0.finalize()) != expected {
        return refuse(
            "its MD5 checksum is not the one that the export gives: the file is damaged or was changed",
        );
    }
    Ok(())
}

impl DataFile {
    pub(crate) fn verify(&self, limits: Limits, progress: &dyn Fn(u64)) -> io::Result<()> {
        if let Some(expected) = &self.md5 {
            verify_md5(File::open(&self.path)?, expected)?;
        }
        let file = reporting(File::open(&self.path)?, progress);
        let found = count_items(BufReader::new(unpack(file, limits)?.content))?;
        match self.items {
            Some(listed) if listed != found => {
                refuse(format!("it has {found} items, but its manifest says {listed}"))
            }
            _ => Ok(()),
        }
    }
}

/// In both formats an item is a line with a brace.
fn count_items(mut content: impl BufRead) -> io::Result<u64> {
    let (mut count, mut is_in_item) = (0, false);
    loop {
        let piece = content.fill_buf()?;
        if piece.is_empty() {
            return Ok(count);
        }
        let found = memchr::memchr(if is_in_item { b'\n' } else { b'{' }, piece);
        let length = found.map_or(piece.len(), |at| at + 1);
        is_in_item ^= found.is_some();
        count += u64::from(found.is_some() && is_in_item);
        content.consume(length);
    }
}
