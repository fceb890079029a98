"""`run TEMPLATE` and `dev`: what the template decides, pipes, and reloading."""

import json
import re
import socket
import subprocess

import boto3
from harness.nodes import ROOT, reserve_port
from harness.served import KEY, PROGRAM, STREAM, new_name
from hosts import NOTING, Host, put

STREAM_ARN = {"Fn::GetAtt": ["Users", "StreamArn"]}
IN_NODE = """
const { appendFileSync } = require("node:fs");
exports.handler = async (event, context) => {
    const words = ["node", process.env.GREETING, context.invokedFunctionArn, context.getRemainingTimeInMillis()];
    appendFileSync("../seen", `${words.join(" ")}\\n`);
};
"""
VERSIONED = """
import os
from shared import VERSION
def verify(event, context):
    with open("../seen", "a") as seen:
        print(event["Records"][0]["dynamodb"]["Keys"]["id"]["S"], VERSION, os.environ["STAGE"], file=seen)
"""


def write_template(folder, table, **resources):
    properties = KEY | {"TableName": table, "BillingMode": "PAY_PER_REQUEST"}
    properties["StreamSpecification"] = {"StreamViewType": "NEW_IMAGE"}
    users = {"Type": "AWS::DynamoDB::Table", "Properties": properties}
    (folder / "template.json").write_text(json.dumps({"Resources": {"Users": users} | resources}))


def function(event=None, **properties):
    properties = {"Runtime": "python3.14", "Handler": "app.verify"} | properties
    if event is not None:
        settings = {"Stream": STREAM_ARN, "StartingPosition": "TRIM_HORIZON"} | event
        properties["Events"] = {"Changes": {"Type": "DynamoDB", "Properties": settings}}
    return {"Type": "AWS::Serverless::Function", "Properties": properties}


def pipe(stream=None, **properties):
    parameters = {"DynamoDBStreamParameters": {"StartingPosition": "TRIM_HORIZON"} | (stream or {})}
    ends = {"Source": STREAM_ARN, "Target": {"Fn::GetAtt": ["Verify", "Arn"]}, "SourceParameters": parameters}
    return {"Type": "AWS::Pipes::Pipe", "Properties": ends | properties}


def run(node, folder, *words):
    return Host(folder, "run", "template.json", "--endpoint", node.url, "--timeout", "30s", *words)


def test_the_template_decides_what_runs_and_how(node, tmp_path):
    table = new_name()
    (tmp_path / "app.py").write_text(NOTING)
    for name in "greet", "own":
        (tmp_path / name).mkdir()
    (tmp_path / "greet" / "index.js").write_text(IN_NODE)
    (tmp_path / "own" / "app.py").write_text("def verify(event, context): open('../seen', 'a').write('own\\n')")
    (tmp_path / "own" / "bootstrap").write_text('#!/bin/sh\nexec python3 -m awslambdaric "$_HANDLER"\n')
    (tmp_path / "own" / "bootstrap").chmod(0o755)
    greet = {"Runtime": "nodejs26.x", "Handler": "index.handler", "CodeUri": "greet/", "Timeout": 40}
    write_template(
        tmp_path,
        table,
        Verify=function({"ParallelizationFactor": 4}, ReservedConcurrentExecutions=1, Timeout=30),
        Greet=function({}, **greet, AutoPublishAlias="live", Environment={"Variables": {"GREETING": {"Ref": "Users"}}}),
        Own=function({}, Runtime="provided.al2023", CodeUri="own", Timeout=30),
        Uncalled=function(PackageType="Image"),
    )
    with run(node, tmp_path) as host:
        keys = {f"k{number}" for number in range(20)}
        for key in keys:
            put(node, table, key)
        host.wait("all functions are called", lambda: set(host.seen_keys()) == keys | {"node", "own"})
    assert len({words[2] for words in host.seen() if words[0] in keys}) == 1, "one process is reserved"
    _, greeting, arn, remaining_ms = next(words for words in host.seen() if words[0] == "node")
    assert (greeting, arn.split(":function:")[1], 3000 < int(remaining_ms) <= 40_000) == (table, "Greet:live", True)
    names = {trigger["name"] for trigger in node.json("trigger", "list")}
    assert names == {"VerifyChanges", "GreetChanges", "OwnChanges"}


def test_a_pipe_gives_its_function_a_list_and_takes_failures_by_their_event_ids(node, tmp_path):
    code = """
def verify(event, context):
    for record in event:
        id = record["dynamodb"]["Keys"]["id"]["S"]
        if id == "poison":
            return {"batchItemFailures": [{"itemIdentifier": record["eventID"]}]}
        open("seen", "a").write(id + "\\n")
"""
    (tmp_path / "app.py").write_text(code)
    table = new_name()
    stream = {"BatchSize": 2, "MaximumBatchingWindowInSeconds": 300, "MaximumRetryAttempts": 1}
    stream["DeadLetterConfig"] = {"Arn": f"arn:aws:sqs:us-east-1:000000000000:{table}"}
    write_template(tmp_path, table, Verify=function(Timeout=30), Feed=pipe(stream, RoleArn={"Ref": "Unknown"}))
    with run(node, tmp_path) as host:
        for id in "first", "poison":
            put(node, table, id)
        host.wait("the poison is discarded", lambda: node.json("trigger", "failures", "Feed"))
        assert host.seen_keys() == ["first"]
    [failed] = node.json("trigger", "failures", "Feed")
    assert "poison" in str(failed)


def test_what_cannot_be_honoured_is_refused_by_name_until_it_is_skipped(node, tmp_path):
    (tmp_path / "app.py").write_text(NOTING)
    table = new_name()
    write_template(
        tmp_path,
        table,
        Verify=function(),
        Enriched=pipe(Enrichment={"Fn::GetAtt": ["Verify", "Arn"]}),
        Queued=pipe(Target="arn:aws:sqs:us-east-1:000000000000:queue"),
    )
    skipped = []
    for name in "Enriched.Enrichment", "Queued":
        refused = run(node, tmp_path, *skipped)
        assert (refused.finish(), f"--skip {name}" in refused.errors()) == (2, True), refused.errors()
        assert not node.exists(table)
        skipped += ["--skip", name]
    with run(node, tmp_path, *skipped):
        assert [trigger["name"] for trigger in node.json("trigger", "list")] == ["Enriched"]


def test_dev_follows_the_code_and_the_template_and_loses_nothing_while_they_are_broken(tmp_path):
    def save(version):
        (layer / "shared.py").write_text(f"VERSION = {version}")

    def save_template(stage):
        properties = {"Environment": {"Variables": {"STAGE": stage}}, "Timeout": 30, "CodeUri": "code"}
        verify = function({"MaximumRetryAttempts": 0}, **properties, Layers=[{"Ref": "Shared"}])
        shared = {"Type": "AWS::Serverless::LayerVersion", "Properties": {"ContentUri": "layer"}}
        write_template(tmp_path, "users", Verify=verify, Shared=shared)

    def write(id):
        db.put_item(TableName="users", Item={"id": {"S": id}})

    port = reserve_port()
    db = boto3.client("dynamodb", endpoint_url=f"http://127.0.0.1:{port}")
    layer = tmp_path / "layer" / "python"
    layer.mkdir(parents=True)
    (tmp_path / "code").mkdir()
    (tmp_path / "code" / "app.py").write_text(VERSIONED)
    save(1)
    save_template("a")
    with Host(tmp_path, "dev", "--port", port) as host:
        write("first")
        host.wait("the first change arrives", host.seen)

        (layer / "shared.py").write_text("import missing")
        host.wait("the error is shown", lambda: "No module named 'missing'" in host.output())
        write("second")
        (tmp_path / "template.json").write_text("{")
        host.wait("the template's error is shown", lambda: "error: template.json" in host.errors())
        save(2)
        host.wait("the new code is called", lambda: len(host.seen()) == 2)

        save_template("b")
        host.wait("the template is applied", lambda: host.errors().count("Running Verify") == 2)
        write("third")
        host.wait("the last change arrives", lambda: len(host.seen()) == 3)
        assert host.seen() == [["first", "1", "a"], ["second", "2", "a"], ["third", "2", "b"]]
        host.stop()


def test_the_arguments_of_the_deployment_files_are_taken(node, tmp_path):
    (tmp_path / "app.py").write_text(NOTING)
    write_template(tmp_path, "users", Verify=function({}))
    (tmp_path / "template.json").rename(tmp_path / "template.yaml")
    patterns = {
        "compose.functions.yaml": r"command: (.*)",
        "functions.yaml": r"args: \[(.*)\]",
        "run.env": r"RUN_ARGUMENTS=(.*)",
    }
    for file, pattern in patterns.items():
        text = re.search(pattern, (ROOT / "deploy" / file).read_text())[1]
        text = re.sub(r"(0\.0\.0\.0|functions):9000", f"127.0.0.1:{reserve_port()}", text)
        words = re.findall(r'[^\s",]+', text)
        with Host(tmp_path, "run", *words, WATERTABLE_ENDPOINT=node.url, WATERTABLE_FUNCTION_SECRET="s" * 16) as host:
            put(node, "users", file)
            host.wait("the change arrives", lambda file=file: file in host.seen_keys())
            host.stop()


def test_a_node_for_tests_ends_with_its_input_although_a_call_hangs():
    command = [PROGRAM, "serve", "--testing", "--listen", f"127.0.0.1:{reserve_port()}"]
    with (
        socket.create_server(("127.0.0.1", 0)) as silent,
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as node,
    ):
        db = boto3.client("dynamodb", endpoint_url=json.loads(node.stdout.readline())["endpoint"])
        db.create_table(TableName="users", BillingMode="PAY_PER_REQUEST", StreamSpecification=STREAM, **KEY)
        db.get_waiter("table_exists").wait(TableName="users", WaiterConfig={"Delay": 1})
        print(f"trigger users http://127.0.0.1:{silent.getsockname()[1]}/", file=node.stdin, flush=True)
        assert node.stdout.readline() == "{}\n"
        db.put_item(TableName="users", Item={"id": {"S": "first"}})
        with silent.accept()[0]:
            node.stdin.close()
            assert node.wait(45) == 0, "a call may take a minute"
