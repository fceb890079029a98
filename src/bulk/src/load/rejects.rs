//! The file of `--skip-bad`.

use std::{fs::File, io::Write, path::PathBuf, sync::Arc};

use indicatif::ProgressBar;
use watertable_import::Origin;

use crate::Error;

/// Bad entries. Their file is created for the first.
pub(super) struct Rejects {
    path: Option<PathBuf>,
    is_dry_run: bool,
    file: Option<File>,
    /// The lines above the entries, if they need any.
    header: Option<Arc<[u8]>>,
    bar: ProgressBar,
    pub count: u64,
}

impl Rejects {
    pub(crate) fn new(path: Option<PathBuf>, is_dry_run: bool, bar: ProgressBar) -> Self {
        Self { path, is_dry_run, file: None, header: None, bar, count: 0 }
    }

    /// Sets a bad entry aside. Without `--skip-bad`, it is an error.
    pub(crate) fn add(&mut self, origin: &Origin, why: &str) -> Result<(), Error> {
        let Some(path) = &self.path else { return Err(Error::Invalid(origin.describe(why))) };
        if self.count > 0 && self.header != origin.header {
            let why = format!("{why}; {} has other columns, so load this file by itself", path.display());
            return Err(Error::Invalid(origin.describe(&why)));
        }
        self.header.clone_from(&origin.header);
        self.bar.suspend(|| eprintln!("skipped {}", origin.describe(why)));
        self.count += 1;
        if self.is_dry_run {
            return Ok(());
        }
        let header = origin.header.as_deref().filter(|_| self.file.is_none());
        let file = match &mut self.file {
            Some(file) => file,
            None => self.file.insert(File::create(path).map_err(Error::of_file(path))?),
        };
        let mut lines = header.into_iter().chain([&origin.text[..]]);
        lines.try_for_each(|line| file.write_all(&[line, b"\n"].concat())).map_err(Error::of_file(path))
    }
}
