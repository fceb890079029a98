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

# As in an application. It is never called, because without the plugin it would lead to AWS.
AT_IMPORT = boto3.client("dynamodb", region_name="us-east-1")

def test_a_client_that_is_made_at_import_leads_to_the_node(watertable):
    assert AT_IMPORT.meta.endpoint_url == watertable.endpoint

def test_waiting_ends_a_batching_window(watertable):
    calls = []
    watertable.trigger("Orders", lambda event, context: calls.append(len(event["Records"])))
    mappings = boto3.client("lambda", endpoint_url=watertable.endpoint)
    [mapping] = mappings.list_event_source_mappings()["EventSourceMappings"]
    mappings.update_event_source_mapping(UUID=mapping["UUID"], MaximumBatchingWindowInSeconds=300)
    for id in "ab":
        boto3.client("dynamodb", endpoint_url=watertable.endpoint).put_item(TableName="Orders", Item={"id": {"S": id}})
    watertable.wait_idle()
    assert calls == [2]
    assert mappings.get_event_source_mapping(UUID=mapping["UUID"])["MaximumBatchingWindowInSeconds"] == 300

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
AT_IMPORT = """
require("watertable-server/setup.js");
const atImport = process.env.AWS_ENDPOINT_URL_DYNAMODB;
const client = new (require("@aws-sdk/client-dynamodb").DynamoDB)({});
const node = require("watertable-server").useNode({ template: `${__dirname}/template.yaml` });
test("a client that is made at import leads to the node", async () => {
    expect(atImport).toBe(node.endpoint);
    expect(await client.config.credentials()).toMatchObject({ accessKeyId: "test" });
    expect((await client.listTables({})).TableNames).toEqual(["Orders"]);
});
"""


def test_pytest(tmp_path, tmp_path_factory):
    python = install_wheel(tmp_path_factory.mktemp("python"))
    (tmp_path / "test_harder.py").write_text(HARDER)
    assert "5 passed" in follow_guide("in-tests.md", "pytest", tmp_path, {"\npytest\n": f"\n{python} -m pytest\n"})


def test_jest_and_the_runner_of_node(tmp_path, tmp_path_factory):
    install_npm_package(tmp_path, tmp_path_factory.mktemp("dist"))
    for module in pathlib.Path(os.environ["WATERTABLE_MODULES"]).glob("[!.]*"):
        (tmp_path / "node_modules" / module.name).symlink_to(module)
    (tmp_path / "node_modules" / ".bin" / "jest").symlink_to("../jest/bin/jest.js")
    guide = (ROOT / "docs" / "in-tests.md").read_text()
    (tmp_path / "template.yaml").write_text(re.search(r"```yaml\n(.*?)```", guide, re.DOTALL)[1])
    offline = {"npm_config_offline": "true", "npm_config_update_notifier": "false"}
    (tmp_path / "import.test.js").write_text(AT_IMPORT)
    assert "3 passed" in follow_guide("in-tests.md", "Jest", tmp_path, **offline)
    head = 'const { test } = require("node:test");\nconst { expect } = require("expect");\n'
    text = (tmp_path / "orders.test.js").read_text().replace("yaml` }", 'yaml` }, require("node:test")')
    (tmp_path / "own.js").write_text(head + text)
    assert "pass 2" in call(shutil.which("node"), "--test", "own.js", cwd=tmp_path)
