"""A folder that loses what a process has not synced, as a disk does when the power fails.

Killing a process loses nothing, because the kernel still has its writes. So the process runs with syncs.c, which
records what each sync has made durable. When the process is dead, the folder is rebuilt from that record. This needs
Linux and a C compiler, but no privileges.
"""

import enum
import pathlib
import random
import shutil
import subprocess

# A disk writes a sector whole, or not at all.
SECTOR_BYTES = 512


class Loss(enum.Enum):
    """What a power loss takes of the changes that were not synced. A program must survive each of these."""

    # A file has the bytes of its last sync, and a folder has the names of its last sync. POSIX promises no more.
    EVERYTHING = "everything"
    # New names stay, so a file that was never synced is there, but empty. This is common on ext4 and XFS.
    CONTENTS = "contents"
    # New names stay. Each changed sector, and each file's length, is old or new by chance: writes are torn.
    SECTORS = "sectors"


def compile_library(folder):
    library = folder / "syncs.so"
    source = pathlib.Path(__file__).with_name("syncs.c")
    subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-pthread", source, "-o", library], check=True)
    return library


class Disk:
    """The files below `path`. One process uses them between `power_on` and `lose`."""

    def __init__(self, library, folder):
        self.library = library
        # The library compares paths with those that the kernel reports, which contain no symbolic links.
        self.path = folder.resolve() / "disk"
        self.record = folder.resolve() / "record"
        self.path.mkdir(parents=True)

    def power_on(self, ignored_syncs=None):
        """Returns the variables for the next process. Syncs of paths that contain `ignored_syncs` will do nothing."""
        if self.record.exists():
            shutil.rmtree(self.record)
        self.record.mkdir()
        variables = {"LD_PRELOAD": str(self.library), "POWER_DISK": str(self.path), "POWER_RECORD": str(self.record)}
        if ignored_syncs:
            variables["POWER_IGNORE"] = ignored_syncs
        return variables

    def cut_before_sync(self, number, paths_with="/", others=()):
        """Kills the process in place of a sync, and the processes `others` with it.

        `number` counts from 1, from now on, and only the syncs of paths that contain `paths_with`.
        """
        draft = self.record / "order.new"
        draft.write_text(" ".join([str(number), paths_with, *(str(process.pid) for process in others)]))
        # The process must never read half an order.
        draft.rename(self.record / "order")

    def prevented_sync(self):
        """The path that the process was about to sync when `cut_before_sync` killed it, or else None."""
        report = self.record / "cut"
        return report.read_text() if report.exists() else None

    def lose(self, loss, seed=0):
        """Leaves the files as the next start finds them. The process must be dead."""
        rebuilt = self.path.with_name("rebuilt")
        if loss is Loss.EVERYTHING:
            self.rebuild_with_synced_names(self.path.stat().st_ino, rebuilt)
        else:
            self.rebuild_with_current_names(self.path, rebuilt, loss, random.Random(seed))
        shutil.rmtree(self.path)
        rebuilt.rename(self.path)

    def rebuild_with_synced_names(self, folder_inode, target):
        target.mkdir()
        for line in (self.record / f"{folder_inode}.names").read_text().splitlines():
            kind, inode, name = line.split(" ", 2)
            if kind == "folder":
                self.rebuild_with_synced_names(inode, target / name)
            else:
                (target / name).write_bytes(self.synced_bytes(inode))

    def rebuild_with_current_names(self, folder, target, loss, chance):
        target.mkdir()
        for path in sorted(folder.iterdir()):
            if path.is_dir():
                self.rebuild_with_current_names(path, target / path.name, loss, chance)
                continue
            content = self.synced_bytes(path.stat().st_ino)
            if loss is Loss.SECTORS:
                content = tear(content, path.read_bytes(), chance)
            (target / path.name).write_bytes(content)

    def synced_bytes(self, inode):
        copy = self.record / f"{inode}.bytes"
        return copy.read_bytes() if copy.exists() else b""


def tear(synced, current, chance):
    """Mixes two versions of a file, sector by sector. Where the file has grown, a lost sector holds zeros."""
    if synced == current:
        return synced
    length = chance.choice([len(synced), len(current)])
    torn = bytearray(synced[:length].ljust(length, b"\0"))
    current = current[:length]
    for offset in range(0, len(current), SECTOR_BYTES):
        sector = current[offset : offset + SECTOR_BYTES]
        if chance.random() < 0.5:
            torn[offset : offset + len(sector)] = sector
    return bytes(torn)
