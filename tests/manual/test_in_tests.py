"""The guides of docs/in-tests.md, with the packages for pip and npm installed in empty folders."""

import os
import pathlib
import re
import shutil

from harness.guides import follow_guide
from harness.installed import call, install_npm_package, install_wheel
from harness.nodes import ROOT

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


def test_pytest(tmp_path, tmp_path_factory):
    python = install_wheel(tmp_path_factory.mktemp("python"))
    (tmp_path / "test_harder.py").write_text(HARDER)
    assert "3 passed" in follow_guide("in-tests.md", "pytest", tmp_path, {"\npytest\n": f"\n{python} -m pytest\n"})


def test_jest_and_the_runner_of_node(tmp_path, tmp_path_factory):
    install_npm_package(tmp_path, tmp_path_factory.mktemp("dist"))
    for module in pathlib.Path(os.environ["WATERTABLE_MODULES"]).glob("[!.]*"):
        (tmp_path / "node_modules" / module.name).symlink_to(module)
    (tmp_path / "node_modules" / ".bin" / "jest").symlink_to("../jest/bin/jest.js")
    guide = (ROOT / "docs" / "in-tests.md").read_text()
    (tmp_path / "template.yaml").write_text(re.search(r"```yaml\n(.*?)```", guide, re.DOTALL)[1])
    offline = {"npm_config_offline": "true", "npm_config_update_notifier": "false"}
    assert "2 passed" in follow_guide("in-tests.md", "Jest", tmp_path, **offline)
    head = 'const { test } = require("node:test");\nconst { expect } = require("expect");\n'
    text = (tmp_path / "orders.test.js").read_text().replace("yaml` }", 'yaml` }, require("node:test")')
    (tmp_path / "own.js").write_text(head + text)
    assert "pass 2" in call(shutil.which("node"), "--test", "own.js", cwd=tmp_path)
