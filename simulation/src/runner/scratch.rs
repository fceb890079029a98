//! A copy of the workspace that can be changed and built without disturbing the original.

use std::{
    collections::BTreeMap,
    fs::{self, File, TryLockError},
    io,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, bail};
use serde::Deserialize;

use crate::runner::{
    mutant::{Sources, UnitTest},
    switches,
};

/// The simulator's own profile: one build runs thousands of seeds.
const PROFILE: &str = "simulation";
/// Lines kept of a program's output if none reports an error.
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
    /// Reads all files that git does not ignore, in their current state. [`write`](Self::write) copies them.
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
        Ok(Self { tree, build, files, _lock: lock })
    }

    /// Makes the copy equal to the workspace, but for the changed files. Files that are already right are not written, so
    /// that only what differs is rebuilt.
    pub fn write(&self, changed: &BTreeMap<PathBuf, String>) -> anyhow::Result<()> {
        fs::create_dir_all(&self.tree)?;
        self.remove_strangers(Path::new(""))?;
        for (name, bytes) in &self.files {
            let bytes = changed.get(name).map_or(bytes.as_slice(), String::as_bytes);
            let file = self.tree.join(name);
            if fs::read(&file).is_ok_and(|found| found == bytes) {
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

    /// Builds the simulator of the copy. Returns the program.
    pub fn build(&self, jobs: usize) -> anyhow::Result<PathBuf> {
        let mut cargo = self.cargo("build", jobs);
        cargo.args(["--package", "simulation", "--bin", "simulation", "--profile", PROFILE]);
        output(&mut cargo)?;
        Ok(self.build.join(PROFILE).join("simulation"))
    }

    /// Runs a unit test of the copy, with a mutant, or with none if that is empty. Returns whether it passed.
    pub fn test(&self, test: &UnitTest, mutant: &str, jobs: usize) -> anyhow::Result<bool> {
        let mut cargo = self.cargo("test", jobs);
        cargo.args(["--package", &test.package, "--lib", "--", "--exact", &test.name]);
        cargo.env(switches::VARIABLE, mutant);
        let ended = cargo.stdin(Stdio::null()).output().context("starting cargo")?;
        has_passed(&String::from_utf8_lossy(&ended.stdout)).with_context(|| {
            format!(
                "there is no test {}, or it does not build: {}",
                test.name,
                errors(&String::from_utf8_lossy(&ended.stderr))
            )
        })
    }

    fn cargo(&self, command: &str, jobs: usize) -> Command {
        let mut cargo = Command::new("cargo");
        cargo.args([
            command,
            "--quiet",
            "--locked",
            "--message-format",
            "short",
            "--jobs",
            &jobs.to_string(),
        ]);
        cargo.env("CARGO_TARGET_DIR", &self.build).current_dir(&self.tree);
        cargo
    }
}

/// The verdict in the output of one test; `None`: none has run.
fn has_passed(said: &str) -> Option<bool> {
    let passed = said.contains("test result: ok. 1 passed;");
    (passed || said.contains("test result: FAILED. 0 passed; 1 failed;")).then_some(passed)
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
    let errors: Vec<&str> = lines.iter().copied().filter(is_error).collect();
    match errors.is_empty() {
        true => lines[lines.len().saturating_sub(LINES)..].join("\n"),
        false => errors.join("\n"),
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;
    use crate::runner::{mutant, switches::Switches};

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
            Switches::default().add(&mutant, &sources).unwrap_or_else(|error| panic!("{error:#}"));
        }
    }

    #[test]
    fn what_is_right_is_left_alone_and_what_does_not_belong_is_removed() {
        let directory = tempfile::tempdir().expect("a directory");
        let scratch = Scratch::open(directory.path(), files()).expect("a copy");
        let changed = [(PathBuf::from("b.txt"), "mutated".to_owned())].into();
        scratch.write(&changed).expect("it is written");
        let b = File::open(scratch.tree.join("b.txt")).expect("it is there");
        b.set_modified(UNIX_EPOCH).expect("it is dated");
        fs::write(scratch.tree.join("src/a.txt"), "changed").expect("writing");
        fs::write(scratch.tree.join("src/c.txt"), "left behind").expect("writing");
        scratch.write(&changed).expect("all is put right");
        assert_eq!([read(&scratch, "src/a.txt"), read(&scratch, "b.txt")], ["one\ntwo\n", "mutated"]);
        assert!(!scratch.tree.join("src/c.txt").exists());
        assert_eq!(b.metadata().and_then(|it| it.modified()).ok(), Some(UNIX_EPOCH));
    }

    #[test]
    fn a_test_that_has_not_run_has_no_verdict() {
        assert_eq!(has_passed("test result: ok. 1 passed; 0 failed; 0 ignored"), Some(true));
        assert_eq!(has_passed("test result: FAILED. 0 passed; 1 failed; 0 ignored"), Some(false));
        assert_eq!(has_passed("test result: ok. 0 passed; 0 failed; 1 ignored"), None);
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
