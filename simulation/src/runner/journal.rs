//! The results of a long command in a file, so that it can be stopped, and goes on where it was.
//!
//! Each line names the build of the simulator that it came from, with the mutant that was on. Another build's results prove nothing about this one.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{Read, Write},
    path::Path,
};

use anyhow::Context;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::runner::child::Program;

/// Results by name.
pub struct Journal<T> {
    /// `None`: nothing is kept.
    file: Option<File>,
    build: u64,
    earlier: BTreeMap<String, T>,
}

#[derive(Serialize, Deserialize)]
struct Line<T> {
    build: u64,
    name: String,
    result: T,
}

impl<T: Serialize + DeserializeOwned> Journal<T> {
    /// Opens or creates the journal of a program's runs. Without a path, it keeps nothing.
    pub fn open(path: Option<&Path>, program: &Program) -> anyhow::Result<Self> {
        let Some(path) = path else { return Ok(Self { file: None, build: 0, earlier: BTreeMap::new() }) };
        let code = fs::read(&program.path).context("reading the simulator")?;
        let build = xxh3_64_with_seed(program.mutant.as_bytes(), xxh3_64(&code));
        Self::of_build(path, build).with_context(|| path.display().to_string())
    }

    fn of_build(path: &Path, build: u64) -> anyhow::Result<Self> {
        let mut file = File::options().read(true).append(true).create(true).open(path)?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        anyhow::ensure!(bytes.iter().zip(b"{\"build\"").all(|(a, b)| a == b), "it is not a journal");
        // A kill may have torn the last line.
        let whole = bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        file.set_len(whole as u64)?;
        let earlier = bytes[..whole]
            .split(|byte| *byte == b'\n')
            .filter_map(|line| serde_json::from_slice::<Line<T>>(line).ok())
            .filter(|line| line.build == build)
            .map(|line| (line.name, line.result))
            .collect();
        Ok(Self { file: Some(file), build, earlier })
    }

    /// The result that an earlier command has noted under this name.
    pub fn earlier(&self, name: &str) -> Option<&T> {
        self.earlier.get(name)
    }

    /// Notes a result for later commands.
    pub fn note(&self, name: &str, result: &T) -> anyhow::Result<()> {
        let Some(mut file) = self.file.as_ref() else { return Ok(()) };
        let mut line = serde_json::to_vec(&Line { build: self.build, name: name.to_owned(), result })?;
        line.push(b'\n');
        file.write_all(&line).context("writing the journal")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(path: &Path, build: u64) -> Journal<u32> {
        Journal::of_build(path, build).expect("it opens")
    }

    #[test]
    fn only_the_same_build_goes_on() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        open(file.path(), 1).note("short 7", &3).expect("it is written");
        assert_eq!(open(file.path(), 1).earlier("short 7"), Some(&3));
        assert_eq!(open(file.path(), 1).earlier("short 8"), None);
        assert_eq!(open(file.path(), 2).earlier("short 7"), None);
    }

    #[test]
    fn a_torn_line_does_not_spoil_the_next() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        fs::write(&file, r#"{"build":1,"name":"short 7","resu"#).expect("it is written");
        open(file.path(), 1).note("short 8", &4).expect("it is written");
        let journal = open(file.path(), 1);
        assert_eq!([journal.earlier("short 7"), journal.earlier("short 8")], [None, Some(&4)]);
    }

    #[test]
    fn another_file_is_left_alone() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        fs::write(&file, "notes").expect("it is written");
        assert!(Journal::<u32>::of_build(file.path(), 1).is_err());
        assert_eq!(fs::read(&file).expect("it is there"), b"notes");
    }
}
