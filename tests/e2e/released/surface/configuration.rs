//! The keys of the configuration file, with the values of the release's sample, which lists them all.

use std::fs;
use std::path::Path;

use watertable::config::Config;

use super::{Lines, assert_all_kept};
use crate::released::golden::read;

pub fn describe(checkout: &Path) -> Lines {
    let sample = read(&checkout.join("deploy/watertable.toml"));
    let settings = sample.lines().filter_map(|line| line.strip_prefix('#'));
    settings
        .filter(|line| line.starts_with(|first: char| first.is_ascii_lowercase()))
        .map(str::to_owned)
        .collect()
}

#[test]
fn released_configuration_keys_are_accepted() {
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    let is_accepted = |line: &str| {
        fs::write(&file, line).expect("the file can be written");
        Config::read(file.path()).is_ok()
    };
    assert!(!is_accepted("removed = 1"), "this test relies on unknown keys being refused");
    assert_all_kept("configuration.txt", is_accepted);
}
