"""Finds, installs and builds what the suites need. Everything that is made here is cached."""

import functools
import glob
import os
import pathlib
import platform
import shutil
import subprocess
import sys
import zipfile

from harness.nodes import ROOT
from harness.runner.cache import CACHE, cached

TESTS = ROOT / "tests"
BASE_REQUIREMENTS = TESTS / "harness" / "requirements.txt"


class Missing(Exception):
    """This machine lacks something that a suite needs, and that the runner does not install. The suite is skipped."""


def call(*command, **options):
    """Runs a command silently. If it fails, shows its output and exits."""
    words = list(map(str, command))
    streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    try:
        done = subprocess.run(words, text=True, **streams, **options)
    except FileNotFoundError:
        sys.exit(f"error: the program {words[0]} is missing")
    if done.returncode != 0:
        sys.exit(f"error: `{' '.join(words)}` failed:\n{done.stdout}")


def require_program(name):
    # Debian keeps servers off a user's PATH.
    folders = [os.environ.get("PATH", os.defpath), "/usr/sbin", *glob.glob("/usr/lib/postgresql/*/bin")]
    if not shutil.which(name, path=os.pathsep.join(folders)):
        raise Missing(f"{name} is missing")


# Python


def pip(interpreter, command, *arguments):
    call(interpreter, "-m", "pip", command, "--disable-pip-version-check", *arguments)


def site_packages(environment):
    [folder] = environment.glob("lib/*/site-packages")
    return folder


@functools.cache
def base_environment():
    def make(folder):
        call(sys.executable, "-m", "venv", folder)
        pip(folder / "bin" / "python", "install", "--requirement", BASE_REQUIREMENTS)

    # A virtual environment works only with the Python that made it, and only at the path where it was made.
    return cached("python", [sys.version, str(CACHE), BASE_REQUIREMENTS], make)


def extended_environment(kind, suites, packages=()):
    """An environment that sees the base environment's packages, and adds the suites' requirements and `packages`."""
    base = base_environment()
    files = [TESTS / suite / "requirements.txt" for suite in suites]

    def make(folder):
        call(sys.executable, "-m", "venv", "--without-pip", folder)
        (site_packages(folder) / "base.pth").write_text(str(site_packages(base)))
        # With the base's requirements, pip refuses a package that needs another version of boto3.
        requirements = [f"--requirement={file}" for file in [BASE_REQUIREMENTS, *files]]
        # pip builds a package inside its folder, so it gets a copy.
        copies = [shutil.copytree(package, folder / "sources" / package.name) for package in packages]
        pip(folder / "bin" / "python", "install", *requirements, *copies)

    name = "-".join([kind, *suites]).replace("/", "-")
    return cached(name, [base.name, *files, *map(str, packages)], make)


@functools.cache
def python(suite=None):
    """An interpreter with the harness's requirements, and with those in the folder of `suite` if it has any."""
    if suite and (TESTS / suite / "requirements.txt").exists():
        return extended_environment("python", [suite]) / "bin" / "python"
    return base_environment() / "bin" / "python"


@functools.cache
def python_with_client(*suites):
    """An interpreter with our gRPC client, and with the requirements of `suites`."""
    return extended_environment("python", ["grpc", *suites], [client_packages() / "python"]) / "bin" / "python"


@functools.cache
def separate_python(requirements):
    """An interpreter with only the packages of a file below tests/, for those that conflict with the harness's."""
    file = TESTS / requirements

    def make(folder):
        call(sys.executable, "-m", "venv", folder)
        pip(folder / "bin" / "python", "install", "--requirement", file)

    kind = f"python-{file.parent.name}-{file.stem}"
    return cached(kind, [sys.version, str(CACHE), file], make) / "bin" / "python"


def restart_in(interpreter):
    """Starts this script again with `interpreter`, unless that is the one that runs it."""
    if pathlib.Path(sys.prefix) != interpreter.parents[1]:
        os.execv(interpreter, [interpreter, "-B", *sys.argv])


# JavaScript


def node_modules(suite):
    """The packages of the suite's package-lock.json."""
    files = [TESTS / suite / name for name in ("package.json", "package-lock.json")]

    def make(folder):
        for file in files:
            shutil.copy(file, folder)
        call("npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund", cwd=folder)

    return cached(f"npm-{suite.replace('/', '-')}", files, make) / "node_modules"


def beside_node_modules(suite, *imported):
    """A copy of the suite's folder, and of the folders that it imports. Node.js looks for packages above a script."""
    modules = node_modules(suite)
    sources = [TESTS / suite, *(ROOT / path for path in imported)]

    def make(folder):
        (folder / "node_modules").symlink_to(modules)
        # The console's modules end in .js, which Node.js takes for CommonJS without this.
        (folder / "package.json").write_text('{"type": "module"}')
        for source in sources:
            shutil.copytree(source, folder / source.relative_to(ROOT))

    return cached(f"scripts-{suite.replace('/', '-')}", [str(modules), *sources], make) / "tests" / suite


@functools.cache
def javascript_clients():
    return beside_node_modules("clients/javascript")


@functools.cache
def console_tests():
    return beside_node_modules("console", "src/apis/src/console/assets")


def chromium():
    path = os.environ.get("CHROMIUM") or shutil.which("chromium") or shutil.which("chromium-browser")
    if not path:
        raise Missing("Chromium is missing (the variable CHROMIUM may name it)")
    return path


# AWS's programs


def aws_cli_2():
    """Version 2 is not on PyPI, so this is the machine's."""
    program = shutil.which("aws", path="/usr/local/bin:/usr/bin")
    version = program and subprocess.run([program, "--version"], capture_output=True, text=True).stdout
    if not version or not version.startswith("aws-cli/2."):
        raise Missing("version 2 of the AWS CLI is missing")
    return program


@functools.cache
def lambda_emulator():
    machine = {"x86_64": "x86_64", "aarch64": "arm64"}.get(platform.machine())
    if sys.platform != "linux" or not machine:
        raise Missing("AWS builds its Lambda emulator only for Linux on x86-64 and ARM")
    requirement = TESTS / "clients" / "lambda" / "emulator.txt"
    interpreter = python()

    def make(folder):
        pip(interpreter, "download", "--no-deps", "--only-binary=:all:", "--dest", folder, "--requirement", requirement)
        [wheel] = folder.glob("*.whl")
        with zipfile.ZipFile(wheel) as files:
            (folder / "aws-lambda-rie").write_bytes(files.read(f"samcli/local/rapid/aws-lambda-rie-{machine}"))
        (folder / "aws-lambda-rie").chmod(0o755)
        wheel.unlink()

    return cached("emulator", [requirement], make) / "aws-lambda-rie"


def rust_program(folder, name):
    """The program of a package below tests/ that is not in the workspace."""
    source = TESTS / folder
    # Outside of the cached folder, so that a changed test does not compile its libraries again.
    target = CACHE / "rust-target"

    def make(folder):
        call("cargo", "build", "--locked", "--manifest-path", source / "Cargo.toml", "--target-dir", target, cwd=ROOT)
        shutil.copy(target / "debug" / name, folder)

    inputs = [source / "Cargo.toml", source / "Cargo.lock", source / "src", ROOT / "rust-toolchain.toml"]
    return cached(name, inputs, make) / name


# Our gRPC clients


@functools.cache
def has_go():
    if all(map(shutil.which, ["go", "protoc-gen-go", "protoc-gen-go-grpc"])):
        return True
    print("NOT TESTED: the package for Go, because go or its plugins for protoc are missing", flush=True)
    return False


def go(packages, *arguments):
    """Go's libraries are Debian's: golang-google-grpc-dev and golang-github-golang-protobuf-1-5-dev."""
    variables = {"GO111MODULE": "off", "GOPATH": f"{packages}/gopath:/usr/share/gocode", "GOCACHE": f"{CACHE}/go-cache"}
    call("go", *arguments, env=os.environ | variables)


@functools.cache
def client_packages():
    """The folder with the generated packages `python`, `typescript` and, if the machine has Go, `go`."""
    languages = ["python", "typescript", *(["go"] if has_go() else [])]

    def make(folder):
        # proto/generate replaces target/packages beside its own folder. A copy leaves the repository's to .ci/lint.
        shutil.copytree(ROOT / "proto", folder / "proto")
        call(folder / "proto" / "generate", *languages)
        packages = folder / "target" / "packages"
        if has_go():
            shutil.copytree(packages / "go", packages / "gopath" / "src" / "watertable")
            go(packages, "vet", "watertable/...")

    return cached("client-packages", [ROOT / "proto", *languages], make) / "target" / "packages"


@functools.cache
def node_program(file):
    """The command for a file of JavaScript or TypeScript that imports our client."""
    package = client_packages() / "typescript"
    is_typescript = file.suffix == ".ts"

    def make(folder):
        (folder / "package.json").write_text('{"type": "module"}')
        (folder / "node_modules").mkdir()
        (folder / "node_modules" / "watertable").symlink_to(package)
        (folder / "node_modules" / "@types").symlink_to(package / "node_modules" / "@types")
        shutil.copy(file, folder)
        if is_typescript:
            options = ["--strict", "--skipLibCheck", "--target", "es2025", "--module", "nodenext", "--types", "node"]
            call(package / "node_modules" / ".bin" / "tsc", *options, file.name, cwd=folder)

    folder = cached(f"node-{file.stem}", [str(package), file], make)
    return ["node", folder / (f"{file.stem}.js" if is_typescript else file.name)]


@functools.cache
def go_program(file):
    """The command for a file of Go that imports our client."""
    packages = client_packages()

    def make(folder):
        go(packages, "vet", file)
        go(packages, "build", "-o", folder / file.stem, file)

    return [cached(f"go-{file.stem}", [str(packages), file], make) / file.stem]
