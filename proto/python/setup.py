"""Generates the messages and stubs while the package is built, unless `proto/generate` has done that."""

import pathlib
import subprocess
import sys

from setuptools import setup
from setuptools.command.build_py import build_py

HERE = pathlib.Path(__file__).resolve().parent


class BuildWithStubs(build_py):
    def run(self) -> None:
        super().run()
        if (HERE / "watertable" / "v1").exists():
            return
        out = pathlib.Path(self.build_lib).resolve()
        files = [str(file.relative_to(HERE.parent)) for file in HERE.parent.glob("watertable/v1/*.proto")]
        flags = [
            f"--python_out={out}",
            f"--grpc_python_out={out}",
            f"--mypy_out=quiet:{out}",
            f"--mypy_grpc_out=quiet:{out}",
        ]
        subprocess.run([sys.executable, "-m", "grpc_tools.protoc", "-I.", *flags, *files], cwd=HERE.parent, check=True)
        for marker in ("py.typed", "v1/__init__.py"):
            (out / "watertable" / marker).touch()


setup(cmdclass={"build_py": BuildWithStubs})
