"""Builds the program's packages for pip and npm, and installs them in empty folders."""

import os
import subprocess
import sys
import sysconfig

from harness.nodes import ROOT
from harness.served import PROGRAM


def call(*words, **options):
    done = subprocess.run(list(map(str, words)), capture_output=True, text=True, timeout=600, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def build_package(kind, folder):
    call(ROOT / "deploy" / "package", kind, env=os.environ | {"PROGRAM": PROGRAM, "DIST": str(folder)})


def install_wheel(folder):
    """Returns the interpreter of a new environment with the wheel. It sees this environment's packages, too."""
    dist = folder / "dist"
    build_package("wheel", dist)
    call(sys.executable, "-m", "venv", "--without-pip", folder)
    (next(folder.glob("lib/*/site-packages")) / "outer.pth").write_text(sysconfig.get_path("purelib"))
    python = folder / "bin" / "python"
    call(python, "-m", "pip", "install", "--no-index", *dist.glob("*.whl"))
    return python


def install_npm_package(project, dist):
    """Makes `project` a project of npm that has our package. The package is built in `dist`."""
    build_package("npm", dist)
    (project / "package.json").write_text("{}")
    call("npm", "install", "--offline", "--no-audit", "--no-update-notifier", *dist.glob("*.tgz"), cwd=project)
