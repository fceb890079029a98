"""The control of the rig: a disk keeps what a small program has synced, and loses the rest."""

import os
import signal
import subprocess
import sys
import textwrap

import pytest
from disk import SECTOR_BYTES, Disk, Loss

PRELUDE = """
import os

def write(path, text, mode="w"):
    with open(path, mode) as file:
        file.write(text)

def sync(path):
    os.fsync(os.open(path, os.O_RDONLY))
"""


@pytest.fixture
def disk(library, tmp_path):
    return Disk(library, tmp_path)


def run(disk, variables, program):
    """Runs Python code in the disk's folder, and returns its exit code."""
    command = [sys.executable, "-c", PRELUDE + textwrap.dedent(program)]
    return subprocess.run(command, cwd=disk.path, env=os.environ | variables).returncode


def files_after(loss, disk, program, ignored_syncs=None):
    assert run(disk, disk.power_on(ignored_syncs), program) == 0
    disk.lose(loss)
    return files(disk)


def files(disk):
    return {str(path.relative_to(disk.path)): path.read_text() for path in disk.path.rglob("*") if path.is_file()}


@pytest.mark.parametrize("loss", Loss)
def test_what_was_synced_stays(disk, loss):
    (disk.path / "untouched").write_text("from before")
    (disk.path / "shortened").write_text("from before")
    (disk.path / "deleted").write_text("from before")
    program = """
        os.mkdir("folder")
        write("folder/large", "x" * 200_000)
        os.fdatasync(os.open("folder/large", os.O_WRONLY))
        sync("folder")
        os.truncate("shortened", 4)
        sync("shortened")
        os.remove("deleted")
        sync(".")
    """
    expected = {"untouched": "from before", "shortened": "from", "folder/large": "x" * 200_000}
    assert files_after(loss, disk, program) == expected


@pytest.mark.parametrize("loss", [Loss.EVERYTHING, Loss.CONTENTS])
def test_bytes_that_were_not_synced_are_lost(disk, loss):
    program = """
        for name in "appended", "overwritten", "truncated":
            write(name, "synced")
            sync(name)
        write("never synced", "lost")
        sync(".")
        write("appended", "lost", "a")
        write("overwritten", "lost", "r+")
        os.truncate("truncated", 0)
    """
    expected = {"appended": "synced", "overwritten": "synced", "truncated": "synced", "never synced": ""}
    assert files_after(loss, disk, program) == expected


@pytest.mark.parametrize(
    ("loss", "expected"),
    [
        (Loss.EVERYTHING, {"deleted": "old", "replaced": "old"}),
        (Loss.CONTENTS, {"created": "new", "replaced": "new"}),
    ],
)
def test_names_that_were_not_synced_are_lost_or_stay(disk, loss, expected):
    (disk.path / "deleted").write_text("old")
    (disk.path / "replaced").write_text("old")
    # The deletion comes first, so that a new file could get the deleted file's inode number.
    program = """
        os.remove("deleted")
        for name in "created", "draft":
            write(name, "new")
            sync(name)
        os.rename("draft", "replaced")
    """
    assert files_after(loss, disk, program) == expected


def test_a_write_that_was_not_synced_is_torn_between_sectors(disk):
    length = 64 * SECTOR_BYTES
    (disk.path / "file").write_text("o" * length)
    torn = files_after(Loss.SECTORS, disk, f"write('file', 'n' * {length}, 'r+')")["file"]
    sectors = {torn[offset : offset + SECTOR_BYTES] for offset in range(0, length, SECTOR_BYTES)}
    assert sectors == {"o" * SECTOR_BYTES, "n" * SECTOR_BYTES}


def test_ignored_syncs_save_nothing(disk):
    program = """
        for name in "honoured", "ignored":
            write(name, "synced")
            sync(name)
    """
    assert files_after(Loss.CONTENTS, disk, program, ignored_syncs="/ignored") == {"honoured": "synced", "ignored": ""}


def test_a_cut_comes_just_before_the_chosen_sync_and_ends_the_other_processes(disk):
    program = """
        for name in "log-1", "other", "log-2", "log-3":
            write(name, "synced")
            sync(name)
    """
    # `cat` runs until it is killed, or until the end of this block closes its input.
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as other:
        variables = disk.power_on()
        disk.cut_before_sync(2, paths_with="/log", others=[other])
        assert run(disk, variables, program) == -signal.SIGKILL
    assert other.returncode == -signal.SIGKILL
    assert disk.prevented_sync() == "/log-2"
    disk.lose(Loss.CONTENTS)
    assert files(disk) == {"log-1": "synced", "other": "synced", "log-2": ""}
