"""The two programs of an upgrade: that of a released commit, and that of the working tree."""

import json
import os
import pathlib
import shutil
import subprocess

from harness.nodes import ROOT

# The commit of each release, oldest first.
RELEASES = {"0.3": "a373449", "0.4": "b4cc58f5", "0.5": "48fddbbc"}
LATEST_RELEASE = list(RELEASES)[-1]


class UsageError(Exception):
    """The test cannot be run as it was asked for."""


class Program:
    def __init__(self, path):
        self.path = pathlib.Path(path).resolve()
        try:
            words = subprocess.run([self.path, "--version"], capture_output=True, text=True).stdout.split()
        except OSError as error:
            raise UsageError(f"cannot run {path}: {error.strerror}") from error
        if len(words) < 2 or words[0] != "watertable":
            raise UsageError(f"{path} is not a watertable program")
        self.version = words[1]


def git(*arguments):
    return subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, check=True).stdout


def build_release(release):
    """Builds a release or a commit in target/upgrade, where only its program is kept for the next time."""
    commit = RELEASES.get(release, release)
    try:
        name = git("rev-parse", "--verify", "--end-of-options", f"{commit}^{{commit}}").decode().strip()
    except subprocess.CalledProcessError as error:
        raise UsageError(f"this clone has no commit {commit}; if it is shallow, run `git fetch --unshallow`") from error
    folder = ROOT / "target" / "upgrade" / name[:12]
    source, target, kept = folder / "source", folder / "target", folder / "watertable"
    if kept.exists():
        return Program(kept)
    shutil.rmtree(source, ignore_errors=True)
    source.mkdir(parents=True)
    # The files get the time of the commit, so cargo finds them unchanged.
    subprocess.run(["tar", "--extract", "--directory", source], input=git("archive", name), check=True)
    build(source, {"CARGO_TARGET_DIR": str(target)}).path.rename(kept)
    shutil.rmtree(source)
    shutil.rmtree(target)
    return Program(kept)


def build_working_tree(profile="dev"):
    return build(ROOT, {}, profile)


def build(source, variables, profile="dev"):
    command = "cargo build --locked -p watertable --bin watertable --message-format json-render-diagnostics"
    arguments = [*command.split(), "--profile", profile]
    done = subprocess.run(arguments, cwd=source, env=os.environ | variables, stdout=subprocess.PIPE, text=True)
    if done.returncode != 0:
        raise UsageError(f"the program in {source} does not build")
    messages = map(json.loads, done.stdout.splitlines())
    return Program(next(message["executable"] for message in messages if message.get("executable")))
