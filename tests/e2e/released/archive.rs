//! Archives of data directories: one top-level folder for each node.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use super::golden::{entries, file_name};
use crate::support::{cluster::Node, program::run};

const BLOCK: usize = 4096;

pub fn pack(nodes: &[Node], archive: &Path) {
    let staging = tempfile::tempdir().expect("a temporary folder");
    let mut tar = Command::new("tar");
    tar.args(["--sparse", "--owner=0", "--group=0", "--use-compress-program=gzip -9", "-cf"]).arg(archive);
    tar.arg("-C").arg(staging.path());
    for node in nodes {
        copy_with_holes(&node.data, &staging.path().join(file_name(&node.data)));
        tar.arg(file_name(&node.data));
    }
    let output = run(&mut tar, "");
    assert!(output.status.success(), "{output:?}");
}

/// Gives the nodes their data directories.
pub fn unpack(archive: &Path, nodes: &[Node]) {
    let staging =
        tempfile::tempdir_in(nodes[0].data.parent().expect("a folder")).expect("a temporary folder");
    let output = run(Command::new("tar").arg("-xzf").arg(archive).arg("-C").arg(staging.path()), "");
    assert!(output.status.success(), "{output:?}");
    let directories = entries(staging.path());
    assert_eq!(directories.len(), nodes.len(), "{directories:?}");
    for (directory, node) in directories.iter().zip(nodes) {
        fs::rename(directory, &node.data).expect("a rename");
    }
}

/// Segments and journals are preallocated. As holes, their zeros take neither space nor time to unpack.
fn copy_with_holes(from: &Path, to: &Path) {
    if from.is_dir() {
        fs::create_dir(to).expect("a folder");
        for entry in entries(from) {
            copy_with_holes(&entry, &to.join(file_name(&entry)));
        }
    } else {
        let (bytes, file) = (fs::read(from).expect("a file"), File::create(to).expect("a file"));
        file.set_len(bytes.len() as u64).expect("a length");
        for (at, block) in bytes.chunks(BLOCK).enumerate().filter(|(_, block)| **block != [0; BLOCK]) {
            file.write_all_at(block, (at * BLOCK) as u64).expect("a write");
        }
    }
    fs::set_permissions(to, fs::metadata(from).expect("it exists").permissions()).expect("permissions");
}
