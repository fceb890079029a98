"""The packages for pip and npm, installed in empty folders. tests/manual/test_in_tests.py follows their guide."""

import json
import shutil
import urllib.request

import pytest
from harness.installed import call, install_npm_package, install_wheel
from harness.nodes import until

TEMPLATE = """
Globals:
  Function: {Runtime: RUNTIME, Handler: app.verify, Timeout: 30}
Resources:
  Users:
    Type: AWS::DynamoDB::Table
    Properties:
      BillingMode: PAY_PER_REQUEST
      AttributeDefinitions: [{AttributeName: id, AttributeType: S}]
      KeySchema: [{AttributeName: id, KeyType: HASH}]
      StreamSpecification: {StreamViewType: NEW_IMAGE}
  Real: &function
    Type: AWS::Serverless::Function
    Properties:
      Events:
        Changes:
          Type: DynamoDB
          Properties: {Stream: !GetAtt Users.StreamArn, StartingPosition: LATEST, MaximumRetryAttempts: 2}
  Replaced: *function
  Queued:
    Type: AWS::Pipes::Pipe
    Properties: {SourceParameters: {DynamoDBStreamParameters: {}}}
"""
# Each prints the function's name, the name of its batch, and the members of its context. Then the real one fails.
PYTHON_HANDLER = """
import json
def note(event, context):
    members = [name for name in dir(context) if not name.startswith("_")]
    with open("seen", "a") as seen:
        print(json.dumps([context.function_name, context.client_context.custom["batch"], members]), file=seen)
def verify(event, context):
    note(event, context)
    raise ValueError
"""
PYTHON_TEST = """
import subprocess, app, watertable_server
with watertable_server.Node("template.yaml", skip=["Queued"]) as node:
    node.function("Replaced", app.note)
    node.run_handlers()
    for _ in "before", "after the reset":
        subprocess.run([watertable_server.program(), "item", "put", "Users", '{"id":"a"}', "--endpoint", node.endpoint])
        node.wait_idle(100)
        node.reset()
"""
NODE_HANDLER = """
exports.note = (event, context) => {
    const members = Object.keys(context).filter((name) => !/^(callback.*|done|succeed|fail)$/.test(name));
    const line = JSON.stringify([context.functionName, context.clientContext.custom.batch, members.sort()]);
    require("node:fs").appendFileSync("seen", `${line}\\n`);
};
exports.verify = async (event, context) => { exports.note(event, context); throw new Error(); };
"""
NODE_TEST = """
import { execFileSync } from "node:child_process";
import server from "watertable-server";
import app from "./app.js";
const node = await new server.Node({ template: "template.yaml", skip: ["Queued"] }).start();
node.function("Replaced", app.note);
await node.runHandlers();
for (const _ of ["before", "after the reset"]) {
    execFileSync(server.program, ["item", "put", "Users", '{"id":"a"}', "--endpoint", node.endpoint]);
    await node.waitIdle(100_000);
    await node.reset();
}
await node.stop();
"""


@pytest.fixture(scope="module")
def python(tmp_path_factory):
    return install_wheel(tmp_path_factory.mktemp("python"))


def test_the_wheel_installs_the_program(python):
    assert "watertable 0." in call(python.with_name("watertable"), "--version")


def test_the_npm_package_installs_the_program(tmp_path, tmp_path_factory):
    install_npm_package(tmp_path, tmp_path_factory.mktemp("dist"))
    assert "watertable 0." in call(tmp_path / "node_modules" / ".bin" / "watertable", "--version")


def test_a_node_ends_with_its_parent(python):
    script = "import os, watertable_server\nprint(watertable_server.Node().endpoint, flush=True)\nos._exit(0)"
    url = call(python, "-c", script).strip()

    def is_gone():
        try:
            urllib.request.urlopen(f"{url}/ready").close()
        except OSError:
            return True

    until("the node has ended", is_gone)


@pytest.mark.parametrize("runtime", ["python3.14", "nodejs26.x"])
def test_real_handlers_are_retried_and_stand_ins_get_the_same_context(python, tmp_path, tmp_path_factory, runtime):
    (tmp_path / "template.yaml").write_text(TEMPLATE.replace("RUNTIME", runtime))
    if runtime.startswith("python"):
        (tmp_path / "app.py").write_text(PYTHON_HANDLER)
        call(python, "-c", PYTHON_TEST, cwd=tmp_path)
    else:
        install_npm_package(tmp_path, tmp_path_factory.mktemp("dist"))
        (tmp_path / "app.js").write_text(NODE_HANDLER)
        (tmp_path / "test.mjs").write_text(NODE_TEST)
        call(shutil.which("node"), "test.mjs", cwd=tmp_path)
    names, batches, members = zip(*sorted(map(json.loads, (tmp_path / "seen").read_text().splitlines())), strict=True)
    assert names == ("Real", "Real", "Real", "Replaced")
    assert {len(batch) for batch in batches} == {32}
    assert members[0] == members[-1]
