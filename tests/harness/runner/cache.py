"""Folders below target/tests that are made once for their inputs, and shared by runs at the same time.

A folder's name is its kind and a hash of its inputs, so a complete folder never changes. Two file locks protect it:

- `KIND.lock` is held exclusively while a process looks for a folder of that kind, makes one, or removes one.
- The folder's file `complete` is held shared by each process that uses the folder, until that process ends.
"""

import fcntl
import hashlib
import pathlib
import shutil

from harness.nodes import ROOT

CACHE = ROOT / "target" / "tests"

# The open files that hold this process's shared locks.
_in_use = []


def cached(kind, inputs, make):
    """Returns the folder for these inputs, and calls `make` with the empty folder first if nobody has made it yet.

    An input is a string, or the path of a file or a folder, whose content counts. `make` must not call `cached`: pass
    the name of another cached folder as an input instead. So a process holds one exclusive lock at most.
    """
    folder = CACHE / kind / digest(inputs)
    folder.parent.mkdir(parents=True, exist_ok=True)
    with open(CACHE / f"{kind}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (folder / "complete").exists():
            remove_unused(folder.parent)
            folder.mkdir()
            make(folder)
            (folder / "complete").touch()
        marker = (folder / "complete").open()
        fcntl.flock(marker, fcntl.LOCK_SH)
        _in_use.append(marker)
    return folder


def digest(inputs):
    state = hashlib.sha256()
    for source in inputs:
        if isinstance(source, pathlib.Path):
            for file in files_in(source):
                state.update(f"{file.relative_to(ROOT)}\0".encode())
                state.update(hashlib.sha256(file.read_bytes()).digest())
        else:
            state.update(f"{source}\0".encode())
    return state.hexdigest()[:12]


def files_in(path):
    if not path.is_dir():
        return [path]
    return sorted(file for file in path.rglob("*") if file.is_file() and "__pycache__" not in file.parts)


def remove_unused(parent):
    """Removes the folders of earlier inputs that no process uses, and those that were never completed."""
    for folder in parent.iterdir():
        if not is_in_use(folder):
            # The marker goes first, so that an interrupted removal leaves nothing that looks complete.
            (folder / "complete").unlink(missing_ok=True)
            shutil.rmtree(folder)


def is_in_use(folder):
    try:
        with (folder / "complete").open() as marker:
            fcntl.flock(marker, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    except FileNotFoundError:
        pass
    return False
