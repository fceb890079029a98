//! A copy of the workspace that can be changed, built and restored without disturbing the original.

use std::{
    collections::BTreeMap,
    fs::{self, File, TryLockError},
    io,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, bail};
use serde::Deserialize;

use crate::runner::mutant::Sources;

/// The simulator's own profile: one build runs thousands of seeds.
const PROFILE: &str = "simulation";
/// Lines kept of a compiler's output.
const LINES: usize = 12;

/// The directories that cargo reports.
#[derive(Debug, Deserialize)]
pub struct Workspace {
    #[serde(rename = "workspace_root")]
    pub root: PathBuf,
    #[serde(rename = "target_directory")]
    pub target: PathBuf,
}

impl Workspace {
    /// The workspace that this process was started in.
    pub fn here() -> anyhow::Result<Self> {
        let mut cargo = Command::new("cargo");
        cargo.args(["metadata", "--no-deps", "--format-version", "1"]);
        let said = output(&mut cargo)?;
        serde_json::from_slice(&said).context("reading what `cargo metadata` says")
    }
}

/// The copy and its build directory. A lock keeps other processes out.
pub struct Scratch {
    tree: PathBuf,
    build: PathBuf,
    /// The files when the copy was made. Later changes in the workspace do not matter.
    files: BTreeMap<PathBuf, Vec<u8>>,
    _lock: File,
}

impl Scratch {
    /// Copies all files that git does not ignore, in their current state. Files that are already equal are not written,
    /// so that only what differs is rebuilt.
    pub fn make(workspace: &Path, directory: &Path) -> anyhow::Result<Self> {
        Self::open(directory, read_files(workspace)?)
    }

    fn open(directory: &Path, files: BTreeMap<PathBuf, Vec<u8>>) -> anyhow::Result<Self> {
        fs::create_dir_all(directory).with_context(|| format!("making {}", directory.display()))?;
        let directory = directory.canonicalize()?;
        let lock = File::create(directory.join("lock")).context("making a lock file")?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => bail!("another process works in {}", directory.display()),
            Err(TryLockError::Error(error)) => return Err(error).context("taking the lock"),
        }
        let (tree, build) = (directory.join("tree"), directory.join("build"));
        let scratch = Self { tree, build, files, _lock: lock };
        scratch.restore()?;
        Ok(scratch)
    }

    /// Restores all files to their state when the copy was made.
    pub fn restore(&self) -> anyhow::Result<()> {
        fs::create_dir_all(&self.tree)?;
        self.remove_strangers(Path::new(""))?;
        for (name, bytes) in &self.files {
            let file = self.tree.join(name);
            if fs::read(&file).is_ok_and(|found| found == *bytes) {
                continue;
            }
            if let Some(parent) = file.parent() {
                fs::create_dir_all(parent).with_context(|| format!("making {}", parent.display()))?;
            }
            fs::write(&file, bytes).with_context(|| format!("writing {}", file.display()))?;
        }
        Ok(())
    }

    fn remove_strangers(&self, within: &Path) -> anyhow::Result<()> {
        for entry in fs::read_dir(self.tree.join(within))? {
            let entry = entry?;
            let name = within.join(entry.file_name());
            if entry.file_type()?.is_dir() {
                self.remove_strangers(&name)?;
            } else if !self.files.contains_key(&name) {
                fs::remove_file(entry.path()).with_context(|| format!("removing {}", name.display()))?;
            }
        }
        Ok(())
    }

    /// The product's Rust files as they were when the copy was made.
    pub fn sources(&self) -> Sources {
        let rust = self
            .files
            .iter()
            .filter(|(name, _)| name.starts_with("src") && name.extension().is_some_and(|it| it == "rs"));
        Sources::new(rust.map(|(name, bytes)| (name.clone(), String::from_utf8_lossy(bytes).into_owned())))
    }

    /// Changes files of the copy, all others being as they were when it was made.
    pub fn write(&self, files: &BTreeMap<PathBuf, String>) -> anyhow::Result<()> {
        self.restore()?;
        for (name, text) in files {
            fs::write(self.tree.join(name), text).with_context(|| format!("writing {}", name.display()))?;
        }
        Ok(())
    }

    /// Builds the simulator of the copy. Returns the program, which the next build replaces.
    pub fn build(&self, jobs: usize) -> anyhow::Result<PathBuf> {
        let mut cargo = Command::new("cargo");
        cargo.args(["build", "--quiet", "--locked", "--package", "simulation", "--bin", "simulation"]);
        cargo.args(["--message-format", "short", "--profile", PROFILE]);
        cargo.args(["--jobs", &jobs.to_string()]);
        cargo.env("CARGO_TARGET_DIR", &self.build).current_dir(&self.tree);
        output(&mut cargo)?;
        Ok(self.build.join(PROFILE).join("simulation"))
    }
}

/// The files below a folder that git does not ignore. A link to a folder counts as a copy of it.
fn read_files(folder: &Path) -> anyhow::Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut git = Command::new("git");
    git.args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]).current_dir(folder);
    let names = String::from_utf8(output(&mut git)?).context("a file has a name that is not text")?;
    let mut files = BTreeMap::new();
    for name in names.split_terminator('\0').map(Path::new) {
        match fs::read(folder.join(name)) {
            Ok(bytes) => drop(files.insert(name.to_owned(), bytes)),
            // Deleted, but still in git's index.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) if error.kind() == io::ErrorKind::IsADirectory => {
                let linked = read_files(&folder.join(name))?;
                files.extend(linked.into_iter().map(|(file, bytes)| (name.join(file), bytes)));
            }
            Err(error) => return Err(error).with_context(|| format!("reading {}", name.display())),
        }
    }
    Ok(files)
}

/// Runs a program and returns its standard output. Errors: it failed, with the errors that it printed.
fn output(command: &mut Command) -> anyhow::Result<Vec<u8>> {
    let name = command.get_program().to_string_lossy().into_owned();
    let ended = command.stdin(Stdio::null()).output().with_context(|| format!("starting {name}"))?;
    if !ended.status.success() {
        bail!("{name}: {}: {}", ended.status, errors(&String::from_utf8_lossy(&ended.stderr)));
    }
    Ok(ended.stdout)
}

/// The lines that report errors, or the last lines if none does.
fn errors(said: &str) -> String {
    let lines: Vec<&str> = said.lines().collect();
    let is_error = |line: &&str| line.starts_with("error") || line.contains(": error");
    let errors: Vec<&str> = lines.iter().copied().filter(is_error).take(LINES).collect();
    match errors.is_empty() {
        true => lines[lines.len().saturating_sub(LINES)..].join("\n"),
        false => errors.join("\n"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runner::mutant;

    fn files() -> BTreeMap<PathBuf, Vec<u8>> {
        [("src/a.txt", "one\ntwo\n"), ("b.txt", "b\n")]
            .map(|(name, text)| (PathBuf::from(name), text.as_bytes().to_vec()))
            .into()
    }

    fn read(scratch: &Scratch, name: &str) -> String {
        fs::read_to_string(scratch.tree.join(name)).expect("it is there")
    }

    /// If this fails, the product has changed where a mutant does: update the mutant.
    #[test]
    fn all_mutants_fit() {
        let here = Path::new(env!("CARGO_MANIFEST_DIR"));
        let directory = tempfile::tempdir().expect("a directory");
        let workspace = here.parent().expect("it is a member");
        let sources = Scratch::make(workspace, directory.path()).expect("a copy").sources();
        for mutant in mutant::read_all(&here.join("mutants"), &[]).expect("they are well formed") {
            mutant.locate(&sources).unwrap_or_else(|error| panic!("{error}"));
        }
    }

    #[test]
    fn what_is_right_is_left_alone_and_what_does_not_belong_is_removed() {
        let directory = tempfile::tempdir().expect("a directory");
        let scratch = Scratch::open(directory.path(), files()).expect("a copy");
        let written = |name| fs::metadata(scratch.tree.join(name)).and_then(|file| file.modified()).ok();
        let before = written("b.txt");
        fs::write(scratch.tree.join("src/a.txt"), "changed").expect("writing");
        fs::write(scratch.tree.join("src/c.txt"), "left behind").expect("writing");
        scratch.restore().expect("all is put right");
        assert_eq!(read(&scratch, "src/a.txt"), "one\ntwo\n");
        assert_eq!(written("src/c.txt"), None);
        assert!(before.is_some() && written("b.txt") == before);
    }

    #[test]
    fn two_do_not_work_in_one_place() {
        let directory = tempfile::tempdir().expect("a directory");
        let scratch = Scratch::open(directory.path(), files()).expect("a copy");
        let error = Scratch::open(directory.path(), files()).err().expect("it is taken").to_string();
        assert!(error.starts_with("another process works in "), "{error}");
        drop(scratch);
        Scratch::open(directory.path(), files()).expect("it is free again");
    }

    #[test]
    fn of_what_a_compiler_says_errors_are_shown() {
        let said =
            "a.rs:1:2: warning: unused variable: `error`\na.rs:3:4: error[E0425]: not found\nnote: more\n";
        assert_eq!(errors(said), "a.rs:3:4: error[E0425]: not found");
        assert_eq!(errors("killed\nby somebody"), "killed\nby somebody");
    }
}
