"""The packages for pip and npm, installed in empty folders and used as the guide says."""

import os
import pathlib
import re
import shutil
import subprocess
import sys
import sysconfig
import urllib.error
import urllib.request

import pytest
from served import PROGRAM, ROOT, follow_guide, until

HARDER = """
import boto3, pytest, watertable_server

def test_functions_that_write_are_awaited_and_their_errors_are_raised(watertable):
    db = boto3.client("dynamodb")
    async def again(event, context):
        assert context.aws_request_id
        for record in event["Records"]:
            if len(id := record["dynamodb"]["Keys"]["id"]["S"]) < 20:
                db.put_item(TableName="Orders", Item={"id": {"S": id + "x"}})
    watertable.trigger("Orders", again)
    db.put_item(TableName="Orders", Item={"id": {"S": "x"}})
    watertable.wait_idle()
    assert db.scan(TableName="Orders")["Count"] == 20
    watertable.trigger("Orders", lambda event, context: 1 / 0)
    db.put_item(TableName="Orders", Item={"id": {"S": "y" * 20}})
    with pytest.raises(ZeroDivisionError):
        watertable.wait_idle()
    with pytest.raises(watertable_server.NodeError):
        watertable.trigger("Missing", again)
    with pytest.raises(watertable_server.NodeError):
        watertable.function("Misspelt", again)
    db.update_table(TableName="Orders", DeletionProtectionEnabled=True)
    watertable.reset()
    assert db.scan(TableName="Orders")["Count"] == 0
"""


def call(*words, **options):
    done = subprocess.run(list(map(str, words)), capture_output=True, text=True, timeout=120, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


@pytest.fixture(scope="module")
def dist(tmp_path_factory):
    folder = tmp_path_factory.mktemp("dist")
    call(ROOT / "deploy" / "package", "wheel", "npm", env=os.environ | {"PROGRAM": PROGRAM, "DIST": str(folder)})
    return folder


@pytest.fixture(scope="module")
def python(dist, tmp_path_factory):
    """An environment with the wheel. It sees the packages of this one, too."""
    folder = tmp_path_factory.mktemp("python")
    call(sys.executable, "-m", "venv", "--without-pip", folder)
    (next(folder.glob("lib/*/site-packages")) / "outer.pth").write_text(sysconfig.get_path("purelib"))
    call(folder / "bin" / "python", "-m", "pip", "install", "--no-index", *dist.glob("*.whl"))
    return folder / "bin" / "python"


def test_pytest(python, tmp_path):
    assert "watertable 0." in call(python.with_name("watertable"), "--version")
    (tmp_path / "test_harder.py").write_text(HARDER)
    assert "3 passed" in follow_guide("in-tests.md", "pytest", tmp_path, {"\npytest\n": f"\n{python} -m pytest\n"})


def test_a_node_ends_with_its_parent(python):
    script = "import os, watertable_server\nprint(watertable_server.Node().endpoint, flush=True)\nos._exit(0)"
    url = call(python, "-c", script).strip()

    def is_gone():
        try:
            urllib.request.urlopen(f"{url}/ready").close()
        except OSError:
            return True

    until("the node has ended", is_gone)


def test_jest_and_the_runner_of_node(dist, tmp_path):
    (tmp_path / "package.json").write_text("{}")
    call("npm", "install", "--offline", "--no-audit", "--no-update-notifier", *dist.glob("*.tgz"), cwd=tmp_path)
    for module in pathlib.Path(os.environ["WATERTABLE_MODULES"]).glob("[!.]*"):
        (tmp_path / "node_modules" / module.name).symlink_to(module)
    (tmp_path / "node_modules" / ".bin" / "jest").symlink_to("../jest/bin/jest.js")
    assert "watertable 0." in call(tmp_path / "node_modules" / ".bin" / "watertable", "--version")
    guide = (ROOT / "docs" / "in-tests.md").read_text()
    (tmp_path / "template.yaml").write_text(re.search(r"```yaml\n(.*?)```", guide, re.DOTALL)[1])
    offline = {"npm_config_offline": "true", "npm_config_update_notifier": "false"}
    assert "2 passed" in follow_guide("in-tests.md", "Jest", tmp_path, **offline)
    head = 'const { test } = require("node:test");\nconst { expect } = require("expect");\n'
    text = (tmp_path / "orders.test.js").read_text().replace("yaml` }", 'yaml` }, require("node:test")')
    (tmp_path / "own.js").write_text(head + text)
    assert "pass 2" in call(shutil.which("node"), "--test", "own.js", cwd=tmp_path)
