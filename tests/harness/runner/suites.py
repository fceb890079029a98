"""The list of suites. A suite is a folder below tests/; a long one has parts, which are named after their files.

A `Unit` is a suite without parts, or one part. To add a test file to a suite that has parts, add its name to the
suite's list here: `check_complete` fails until then.
"""

import dataclasses
import json
import pathlib
from collections.abc import Callable

from harness.load.programs import build_release
from harness.nodes import ROOT
from harness.runner import tools
from harness.runner.tools import TESTS

# The unit mostly waits for leases, timeouts and quiet periods, so it can run beside others.
WAITS = "waits"
# The unit needs a large download or a long build.
EXTRA = "extra"
# The unit needs the Rust examples `agent` and `orders`.
EXAMPLES = "examples"

COMMON_INPUTS = ("tests/run", "tests/harness", "tests/pytest.ini")
# It names the versions of the programs that come from conda-forge.
CONDA_VERSIONS = ".ci/tools.sh"
PYTHON_CLIENT_INPUTS = ("tests/clients/session.py", "tests/clients/ledger.py")
PACKAGE_INPUTS = ("deploy/package", "deploy/wheel", "deploy/npm", "Cargo.toml", "LICENSE")

# A command is a list of words and paths. A function that returns one prepares it, and may raise `tools.Missing`.
# Its argument is the folder with the Rust examples.
Prepare = Callable[[pathlib.Path], list]


@dataclasses.dataclass(frozen=True)
class Unit:
    name: str
    prepare: Prepare
    # Paths that the verdict depends on, besides the program and COMMON_INPUTS. Relative to the repository's root.
    inputs: tuple[str, ...]
    tags: tuple[str, ...] = ()
    # Programs of the machine. Without one of them, the unit is skipped.
    programs: tuple[str, ...] = ()
    # Whether it uses the runner's three nodes. The others start their own.
    uses_cluster: bool = False
    # Whether it must also pass while those nodes are killed.
    survives_kills: bool = False

    def all_inputs(self):
        return list(dict.fromkeys([*self.inputs, *COMMON_INPUTS]))


# Commands


def pytest(path, *arguments, requirements=None):
    """Runs a file or a folder below tests/, by default with the requirements of its suite."""
    suite = requirements or path.split("/")[0]
    return lambda _: [tools.python(suite), "-m", "pytest", "-q", TESTS / path, *arguments]


def with_variables(prepare, variables):
    """`variables` is a function like `prepare` that returns a dictionary."""

    def prepare_both(examples):
        assignments = [f"{name}={value}" for name, value in variables(examples).items()]
        return ["env", *assignments, *prepare(examples)]

    return prepare_both


def script(interpreter, path, *arguments):
    """A script imports `harness`, and those of the clients also import tests/clients/session.py."""
    return ["env", f"PYTHONPATH={TESTS}:{TESTS / 'clients'}", interpreter, TESTS / path, *arguments]


def to_json(value):
    return json.dumps(value, default=str)


def parts(suite, names, inputs=(), **options):
    """A unit for each of the suite's files test_NAME.py."""
    return [
        Unit(f"{suite}/{name}", pytest(f"{suite}/test_{name}.py"), (f"tests/{suite}", *inputs), **options)
        for name in names
    ]


def whole(suite, inputs=(), **options):
    return Unit(suite, pytest(suite), (f"tests/{suite}", *inputs), **options)


# Other people's clients


def client(name, prepare, inputs=(), **options):
    folder = f"tests/clients/{name.split('/')[0]}"
    return Unit(f"clients/{name}", prepare, (folder, *inputs), uses_cluster=True, survives_kills=True, **options)


def python_client(folder, file):
    return lambda _: script(tools.python(f"clients/{folder}"), f"clients/{folder}/{file}.py")


def javascript_client(file):
    return lambda _: ["node", tools.javascript_clients() / f"{file}.mjs"]


def aws_cli_1(_):
    interpreter = tools.python("clients/aws-cli")
    return script(interpreter, "clients/aws-cli/story.py", interpreter.with_name("aws"))


def aws_cli_2(_):
    program = tools.aws_cli_2()
    return script(tools.python(), "clients/aws-cli/story.py", program)


def lambda_function(_):
    emulator = tools.lambda_emulator()
    return script(tools.python("clients/lambda"), "clients/lambda/function.py", emulator)


def rust_sdk(_):
    return [tools.rust_program("clients/rust", "watertable-clients")]


def clients():
    javascript = ["sdk", "bank", "electrodb", "electrodb_shop", "onetable", "toolbox", "dynamoose"]
    pynamodb = ["orm", "shop", "bank"]
    return [
        client("boto3", python_client("boto3", "sdk"), PYTHON_CLIENT_INPUTS),
        *(client(f"pynamodb/{file}", python_client("pynamodb", file), PYTHON_CLIENT_INPUTS) for file in pynamodb),
        client("kcl", python_client("kcl", "kcl"), PYTHON_CLIENT_INPUTS),
        client("lambda", lambda_function, PYTHON_CLIENT_INPUTS),
        client("aws-cli/v1", aws_cli_1),
        client("aws-cli/v2", aws_cli_2),
        *(client(f"javascript/{file}", javascript_client(file)) for file in javascript),
        client("rust", rust_sdk, ["rust-toolchain.toml"], tags=(EXTRA,)),
    ]


# Our gRPC clients


def agents(examples):
    folder = TESTS / "grpc" / "agents"
    commands = {
        "rust": [examples / "agent"],
        "python": [tools.python_with_client(), folder / "agent.py", "blocking"],
        "asyncio": [tools.python_with_client(), folder / "agent.py", "asyncio"],
        "typescript": tools.node_program(folder / "agent.mjs"),
    }
    if tools.has_go():
        commands["go"] = tools.go_program(folder / "agent.go")
    return {"WATERTABLE_AGENTS": to_json(commands)}


def applications(examples):
    folder = ROOT / "docs" / "examples"
    commands = {
        "rust": [examples / "orders"],
        "python": [tools.python_with_client(), folder / "orders.py"],
        "typescript": tools.node_program(folder / "orders.ts"),
    }
    if tools.has_go():
        commands["go"] = tools.go_program(folder / "orders.go")
    # conftest.py reads the agents, though these tests start none.
    return {"WATERTABLE_EXAMPLES": to_json(commands), "WATERTABLE_AGENTS": "{}"}


def handlers(_):
    command = tools.node_program(TESTS / "grpc" / "agents" / "handlers.mjs")
    return {"WATERTABLE_HANDLERS": to_json(command), "WATERTABLE_AGENTS": "{}"}


def stubs(_):
    folder = TESTS / "grpc" / "stubs"
    commands = {
        "python": [tools.python_with_client(), folder / "tables.py"],
        "typescript": tools.node_program(folder / "tables.mjs"),
    }
    if tools.has_go():
        commands["go"] = tools.go_program(folder / "tables.go")
    return {"WATERTABLE_STUBS": to_json(commands), "WATERTABLE_AGENTS": "{}"}


def grpc_pytest(name, variables, *inputs, requirements=()):
    """`requirements`: suites whose packages the tests need, too. The agents run without them."""

    def prepare(_):
        return [tools.python_with_client(*requirements), "-m", "pytest", "-q", TESTS / "grpc" / f"test_{name}.py"]

    all_inputs = ("tests/grpc", "proto", *inputs)
    return Unit(f"grpc/{name}", with_variables(prepare, variables), all_inputs, tags=(WAITS, EXAMPLES))


def grpc():
    return [
        grpc_pytest("scenarios", agents),
        grpc_pytest("process", agents),
        grpc_pytest("handlers", handlers),
        grpc_pytest("pages", agents),
        grpc_pytest("own_loop", agents),
        grpc_pytest("addresses", agents, "docs/cluster.md"),
        grpc_pytest("faults", agents),
        grpc_pytest("writers", agents),
        grpc_pytest("vectors", agents, "tests/vectors/requirements.txt", requirements=["vectors"]),
        grpc_pytest("recovery", agents),
        grpc_pytest("examples", applications, "docs/examples"),
        grpc_pytest("stubs", stubs),
    ]


# Features


def security():
    def stories(examples):
        """These clients run against a cluster with TLS and keys, too."""
        chosen = [python_client("boto3", "sdk"), javascript_client("sdk"), aws_cli_1]
        return {"WATERTABLE_STORIES": to_json([prepare(examples) for prepare in chosen])}

    story_inputs = ("tests/clients/boto3", "tests/clients/javascript", "tests/clients/aws-cli", *PYTHON_CLIENT_INPUTS)
    return [
        *parts("security", ["certificates", "disks", "nodes", "strangers"]),
        Unit(
            "security/permissions",
            with_variables(pytest("security/test_permissions.py"), stories),
            ("tests/security", *story_inputs),
        ),
        Unit(
            "security/keys",
            lambda _: script(tools.python(), "security/keys.py"),
            ("tests/security", "tests/conformance"),
            uses_cluster=True,
        ),
    ]


def functions():
    def rust_handler(_):
        return {"WATERTABLE_RUST_HANDLER": tools.rust_program("functions/rust", "watertable-handler")}

    faults = with_variables(pytest("functions/test_faults.py"), rust_handler)
    return [
        *parts("functions", ["handlers", "projects"], programs=("node",)),
        Unit("functions/faults", faults, ("tests/functions",), programs=("node",)),
    ]


def sinks():
    def part(name, *programs):
        prepare = pytest(f"sinks/test_{name}.py", "-k", "not opensearch")
        return Unit(f"sinks/{name}", prepare, ("tests/sinks",), tags=(WAITS,), programs=programs)

    def with_old_program(prepare):
        return with_variables(prepare, lambda _: {"WATERTABLE_OLD_PROGRAM": build_release("0.4").path})

    return [
        part("connections", "postgres", "openssl"),
        part("copies", "postgres"),
        part("faults", "postgres", "nats-server"),
        part("mirrors", "postgres"),
        part("monitoring", "postgres"),
        part("nats", "nats-server"),
        part("outages", "postgres"),
        part("postgres", "postgres"),
        part("progress", "postgres", "nats-server"),
        part("refusals", "postgres", "nats-server"),
        part("references", "postgres"),
        part("shapes", "postgres", "nats-server"),
        Unit(
            "sinks/upgrade",
            with_old_program(pytest("sinks/test_upgrade.py", "-k", "not opensearch")),
            ("tests/sinks",),
            tags=(EXTRA,),
            programs=("postgres", "nats-server"),
        ),
        Unit(
            "sinks/opensearch",
            with_old_program(pytest("sinks", "-k", "opensearch")),
            ("tests/sinks", CONDA_VERSIONS),
            tags=(EXTRA,),
            programs=("opensearch",),
        ),
    ]


def console():
    def part(file):
        def prepare(_):
            variables = [f"CHROMIUM={tools.chromium()}", f"SCREENSHOTS={ROOT / 'target' / 'console'}"]
            return ["env", *variables, "node", "--test", "--test-reporter=spec", tools.console_tests() / file.name]

        name = file.name.removesuffix(".test.mjs")
        return Unit(f"console/{name}", prepare, ("tests/console", "src/apis/src/console/assets"))

    return [part(file) for file in sorted((TESTS / "console").glob("*.test.mjs"))]


def manual():
    """Only these, `opentofu` and `vectors/manual` read pages, so that a changed page repeats no other suite."""

    def part(name, page, *, file=None, arguments=(), requirements=None, variables=None, inputs=(), **options):
        path = f"manual/test_{file or name}.py"
        prepare = pytest(path, *arguments, requirements=requirements)
        if variables:
            prepare = with_variables(prepare, variables)
        if requirements:
            inputs = (*inputs, f"tests/{requirements}/requirements.txt")
        return Unit(f"manual/{name}", prepare, ("tests/manual", page, *inputs), **options)

    return [
        part("readme", "README.md", uses_cluster=True),
        part("backups", "docs/backups.md", inputs=[CONDA_VERSIONS], programs=("weed",)),
        part("follow", "docs/follow.md", requirements="follow", tags=(WAITS,)),
        part(
            "in_tests",
            "docs/in-tests.md",
            variables=lambda _: {"WATERTABLE_MODULES": tools.node_modules("clients/javascript")},
            inputs=[*PACKAGE_INPUTS, "tests/clients/javascript/package-lock.json"],
            tags=(WAITS,),
        ),
        part(
            "sinks",
            "docs/sinks.md",
            arguments=["-k", "not opensearch"],
            requirements="sinks",
            tags=(WAITS,),
            programs=("postgres",),
        ),
        part(
            "opensearch",
            "docs/sinks.md",
            file="sinks",
            arguments=["-k", "opensearch"],
            requirements="sinks",
            inputs=[CONDA_VERSIONS],
            tags=(EXTRA,),
            programs=("opensearch",),
        ),
        part("functions", "docs/functions.md", programs=("node",)),
        part("undo", "docs/undo.md"),
    ]


def vectors():
    def libraries(_):
        interpreter = tools.separate_python("vectors/libraries.txt")
        return [interpreter, "-m", "pytest", "-q", TESTS / "vectors" / "test_libraries.py"]

    return [
        *parts("vectors", ["exact", "backups", "rights", "moving"]),
        Unit("vectors/libraries", libraries, ("tests/vectors",), tags=(WAITS,)),
        *parts("vectors", ["manual"], ["docs/vectors.md"]),
    ]


# test_model.py reads the names of the errors from these files.
ERROR_TABLES = ("src/apis/src/aws/error.rs", "src/core/src/access/signature.rs", "src/core/src/catalog/archive.rs")

UNITS = [
    *clients(),
    whole("conformance", ERROR_TABLES, uses_cluster=True),
    *security(),
    *grpc(),
    whole("commands"),
    *parts("backups", ["backups", "exports", "audits", "triggers", "keys", "omissions", "positions", "sources"]),
    Unit(
        "backups/consumers",
        lambda _: [tools.python_with_client(), "-m", "pytest", "-q", TESTS / "backups" / "test_consumers.py"],
        ("tests/backups", "proto"),
    ),
    *parts("backups", ["holes"], tags=(WAITS,)),
    *parts("backups", ["s3", "disaster", "gateways"], [CONDA_VERSIONS], programs=("weed",)),
    *parts("templates", ["services", "apply"]),
    *parts("templates", ["owners"], tags=(WAITS,)),
    *parts("follow", ["follow", "cutover", "credentials", "recovery"], tags=(WAITS,)),
    whole("packages", (*PACKAGE_INPUTS, "proto"), tags=(WAITS,)),
    *parts("deploy", ["files", "upgrades"], ["deploy", CONDA_VERSIONS], programs=("helm",)),
    *parts("deploy", ["pods"]),
    *parts("triggers", ["snapshot", "addresses", "failures", "templates"]),
    *parts("triggers", ["health"], ["deploy/alerts.yaml"]),
    *parts("triggers", ["certificates"], programs=("openssl",)),
    *parts("triggers", ["webhooks", "memory", "slow_readers", "slow_writers"], tags=(WAITS,)),
    *parts("undo", ["cases", "attributes", "histories", "writers"]),
    *parts("undo", ["clocks"], tags=(WAITS,), programs=("cc",)),
    *parts("history", ["ids", "recovery", "deposed_leader", "snapshots", "writers", "deletions"]),
    Unit(
        "history/sinks",
        pytest("history/test_sinks.py", requirements="sinks"),
        ("tests/history", "tests/sinks/requirements.txt"),
        programs=("postgres",),
    ),
    *parts(
        "storage",
        [
            "storage",
            "damage",
            "starts",
            "repairs",
            "scrubs",
            "overlaps",
            "no_good_copy",
            "early_switch",
            "damaged_indexes",
            "lost_entries",
            "last_resorts",
            "locks",
        ],
        tags=(WAITS,),
    ),
    *parts("power", ["disk", "writes"], programs=("cc",)),
    *parts("power", ["first_start", "restart"], tags=(WAITS,), programs=("cc",)),
    *vectors(),
    *functions(),
    *sinks(),
    *console(),
    *manual(),
    whole("opentofu", ["docs/terraform.md", CONDA_VERSIONS], tags=(EXTRA,), programs=("tofu",)),
    whole("kms", tags=(EXTRA,)),
]


def select(name):
    """The unit with this name, or all units below it."""
    return [unit for unit in UNITS if unit.name == name or unit.name.startswith(f"{name}/")]


def check_complete():
    """Raises if no unit runs a test file, or if a unit names an input that does not exist."""
    names = {unit.name for unit in UNITS}
    assert len(names) == len(UNITS), "two units have the same name"
    for file in TESTS.glob("*/test_*.py"):
        suite = file.parent.name
        part = f"{suite}/{file.stem.removeprefix('test_')}"
        assert suite in names or part in names, f"no suite runs {file}: add it to {__file__}"
    for unit in UNITS:
        for path in unit.all_inputs():
            assert (ROOT / path).exists(), f"{unit.name} names the input {path}, which does not exist"
