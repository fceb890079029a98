//! The files in `golden`, and the releases that they are from.

use std::fs;
use std::path::{Path, PathBuf};

use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use crate::support::program::{self, run};

pub const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/golden");

/// A JSON value that is longer than this is spread over several lines.
const LINE_MAX: usize = 500;

/// A build of Watertable.
#[derive(Clone)]
pub struct Program {
    pub path: PathBuf,
    /// Major and minor.
    pub version: (u32, u32),
}

impl Program {
    pub fn at(path: impl Into<PathBuf>) -> Self {
        let path = path.into();
        let printed = run(program::command(&path).arg("--version"), "").stdout;
        Self { path, version: parse_version(printed.trim_start_matches("watertable ")) }
    }

    /// The program under test.
    pub fn present() -> Self {
        Self { path: program::path(), version: parse_version(env!("CARGO_PKG_VERSION")) }
    }

    /// Like `0.2`.
    pub fn name(&self) -> String {
        format!("{}.{}", self.version.0, self.version.1)
    }
}

pub fn parse_version(text: &str) -> (u32, u32) {
    let mut parts = text.split('.').map(|part| part.parse().unwrap_or_else(|_| panic!("no version: {text}")));
    (parts.next().expect("a major version"), parts.next().expect("a minor version"))
}

/// The entries of a folder, sorted.
pub fn entries(folder: impl AsRef<Path>) -> Vec<PathBuf> {
    let listed = fs::read_dir(folder).expect("a folder");
    let mut entries: Vec<_> = listed.map(|entry| entry.expect("an entry").path()).collect();
    entries.sort();
    entries
}

pub fn file_name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).expect("a file name")
}

/// The folders of the releases since a version.
pub fn releases_since(version: (u32, u32)) -> Vec<PathBuf> {
    let mut folders = entries(GOLDEN);
    folders.retain(|path| path.is_dir() && parse_version(file_name(path)) >= version);
    assert!(!folders.is_empty(), "no release since {version:?} is recorded");
    folders
}

pub fn releases() -> Vec<PathBuf> {
    releases_since((0, 1))
}

pub fn newest_release() -> PathBuf {
    let newest = releases().into_iter().max_by_key(|folder| parse_version(file_name(folder)));
    newest.expect("at least one release is recorded")
}

/// The folders of the releases since a version, without the newest release.
pub fn older_releases_since(version: (u32, u32)) -> Vec<PathBuf> {
    let newest = newest_release();
    let mut folders = releases_since(version);
    folders.retain(|folder| *folder != newest);
    assert!(!folders.is_empty(), "no older release since {version:?} is recorded");
    folders
}

pub fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

pub fn read_json<T: DeserializeOwned>(path: &Path) -> T {
    serde_json::from_str(&read(path)).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Writes JSON with about one item or record a line.
pub fn write_json(path: &Path, value: &impl Serialize) {
    let value = serde_json::to_value(value).expect("it serializes");
    fs::write(path, layout(&value, "") + "\n").expect("the file can be written");
}

fn layout(value: &Value, indent: &str) -> String {
    let (compact, inner) = (value.to_string(), format!("{indent} "));
    let block = |open, lines: Vec<String>, close| {
        format!("{open}\n{inner}{}\n{indent}{close}", lines.join(&format!(",\n{inner}")))
    };
    match value {
        Value::Array(elements) if compact.len() > LINE_MAX => {
            block('[', elements.iter().map(|element| layout(element, &inner)).collect(), ']')
        }
        Value::Object(members) if compact.len() > LINE_MAX => {
            let line = |(name, member): (&String, _)| {
                format!("{}: {}", Value::from(&**name), layout(member, &inner))
            };
            block('{', members.iter().map(line).collect(), '}')
        }
        _ => compact,
    }
}

#[test]
fn every_earlier_version_is_recorded() {
    let (major, minor) = Program::present().version;
    let recorded: Vec<_> = releases().iter().map(|folder| parse_version(file_name(folder))).collect();
    for earlier in (0..minor).map(|minor| (major, minor)).filter(|version| *version != (0, 0)) {
        assert!(
            recorded.contains(&earlier),
            "{earlier:?} is not recorded: see tests/e2e/released/recorder.rs"
        );
    }
}
