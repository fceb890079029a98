"""`run HANDLER --table TABLE`: its trigger, its children, its address, and replays."""

import contextlib
import datetime
import http.client
import json
import re

import pytest
from harness.closed import Cluster, allow
from harness.nodes import reserve_port, until
from harness.served import STREAM, Served, cluster, moment
from hosts import NOTING, Host, is_locked, put

# It holds the file `lock` until the file `go` exists. A call that finds the lock taken notes that.
WAITING = """
import fcntl, os, time
def verify(event, context):
    with open("lock", "a") as lock, open("seen", "a", buffering=1) as seen:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            seen.write("overlap\\n")
        seen.write(event["Records"][0]["dynamodb"]["Keys"]["id"]["S"] + "\\n")
        while not os.path.exists("go"):
            time.sleep(0.01)
"""


def host_of(node, folder, code, table, *words, **variables):
    (folder / "app.py").write_text(code)
    return Host(folder, "run", "app.verify", "--table", table, "--endpoint", node.url, *words, **variables)


def status_of(host, method, path, headers=None):
    with contextlib.closing(http.client.HTTPConnection(host.address())) as connection:
        connection.request(method, path, "{}" if method == "POST" else None, headers or {})
        return connection.getresponse().status


def test_the_stream_is_turned_on_and_a_restart_loses_nothing(node, tmp_path):
    table = node.create()
    with host_of(node, tmp_path, NOTING, table) as host:
        put(node, table, "first")
        host.wait("the change arrives", host.seen)
        host.stop()
        put(node, table, "second")
        host.start()
        host.wait("the change that it has missed arrives", lambda: "second" in host.seen_keys())
        assert host.seen_keys() == ["first", "second"]
        assert [trigger["name"] for trigger in node.json("trigger", "list")] == [f"{table}-app-verify"]
        assert [status_of(host, "GET", path) for path in ("/health", "/ready", "/metrics")] == [200] * 3


def test_sigterm_finishes_the_call(node, tmp_path):
    table = node.create()
    with host_of(node, tmp_path, WAITING, table) as host:
        put(node, table, "first")
        host.wait("the call has begun", host.seen)
        host.process.terminate()
        host.wait("it has taken the signal", lambda: "Finishing the calls" in host.errors())
        (tmp_path / "go").touch()
        assert host.process.wait() == 0
        host.start()
        put(node, table, "second")
        host.wait("the next change arrives", lambda: "second" in host.seen_keys())
        assert host.seen_keys() == ["first", "second"]


def test_children_end_with_a_host_that_is_killed(node, tmp_path):
    table = node.create()
    with host_of(node, tmp_path, WAITING, table) as host:
        put(node, table, "first")
        host.wait("the call has begun", host.seen)
        assert is_locked(tmp_path / "lock")
    until("the child has ended", lambda: not is_locked(tmp_path / "lock"))


def test_a_call_that_times_out_has_ended_before_its_retry(node, tmp_path):
    table = node.create()
    with host_of(node, tmp_path, WAITING, table, "--call-timeout", "1s") as host:
        put(node, table, "first")
        host.wait("it is retried twice", lambda: len(host.seen()) >= 3)
        assert set(host.seen_keys()) == {"first"}
        assert "Task timed out" in host.output()


def test_a_node_that_stops_finishes_its_call_and_holds_up_no_other_trigger(tmp_path):
    (tmp_path / "quick").mkdir()
    with cluster(tmp_path / "nodes") as nodes:
        table = nodes[0].create()
        nodes[0].run("cluster", "status", "--wait=2m")
        with (
            host_of(nodes[0], tmp_path, WAITING, table) as slow,
            host_of(nodes[0], tmp_path / "quick", NOTING, table, "--name", "quick") as quick,
        ):
            put(nodes[0], table, "first")
            slow.wait("the call has begun", slow.seen)
            [caller] = [node for node in nodes if "delivery started" in node.log()]
            caller.process.terminate()
            caller.wait(lambda: "waiting for the calls of functions" in caller.log())
            put(caller, table, "second")
            quick.wait("the other trigger goes on", lambda: "second" in quick.seen_keys())
            assert caller.is_ready()
            (tmp_path / "go").touch()
            assert caller.process.wait() == 0
            slow.wait("the next change arrives", lambda: "second" in slow.seen_keys())
            assert slow.seen_keys() == quick.seen_keys() == ["first", "second"]


def test_the_trigger_of_another_cluster_keeps_its_changes(node, tmp_path):
    table = node.create()
    listen = ["--listen", f"127.0.0.1:{reserve_port()}"]
    with host_of(node, tmp_path, NOTING, table, *listen) as host:
        host.stop()
    with Served(tmp_path / "other") as other, host_of(other, tmp_path, NOTING, other.create(), *listen) as host:
        put(node, table, "first")
        host.wait("the call is refused", lambda: "another cluster" in node.json("trigger", "list")[0]["lastResult"])
        assert host.seen() == []


def test_a_host_says_when_its_trigger_is_gone(node, tmp_path):
    table = node.create(TableName="long." * 12)
    with host_of(node, tmp_path, NOTING, table) as host:
        node.run("trigger", "delete", node.json("trigger", "list")[0]["name"], "--yes")
        host.wait("it warns", lambda: "it is deleted" in host.errors())
        assert status_of(host, "GET", "/ready") == 503


def test_output_is_labelled_and_children_get_only_the_variables_that_are_named(node, tmp_path):
    code = "import json, os\ndef verify(event, context): print(json.dumps([context.aws_request_id, dict(os.environ)]))"
    table = node.create()
    words = ["--output", "json", "--env", "NAMED", "--env", "GIVEN=a=b"]
    own = {"NAMED": "1", "OTHER": "2", "AWS_ACCESS_KEY_ID": "real", "AWS_PROFILE": "production"}
    with host_of(node, tmp_path, code, table, *words, **own) as host:
        put(node, table, "first")
        host.wait("a line is printed", lambda: host.output().endswith("\n"))
        line = json.loads(host.output())
    request, variables = json.loads(line["text"])
    assert (line["function"], line["requestId"], line["source"]) == ("app-verify", request, "function")
    assert [variables.get(name) for name in [*own, "GIVEN"]] == ["1", None, "local", None, "a=b"]
    assert variables["AWS_ENDPOINT_URL_DYNAMODB"] == node.url


def test_with_tls_and_keys_a_handler_has_only_its_own_key_and_only_signed_calls_are_taken(tmp_path):
    code = """
import boto3, botocore.exceptions
db = boto3.client("dynamodb")
def verify(event, context):
    db.put_item(TableName="audit", Item=event["Records"][0]["dynamodb"]["Keys"])
    try:
        db.list_tables()
    except botocore.exceptions.ClientError as error:
        print(error.response["Error"]["Code"])
"""
    (tmp_path / "app.py").write_text(code)
    (tmp_path / "nodes").mkdir()
    closed = Cluster(tmp_path / "nodes")
    try:
        closed.start(1)
        closed.table("users")
        closed.table("audit")
        key = closed.key("verifier", allow("dynamodb:PutItem"))
        words = closed.command("run", "app.verify", "--table", "users", "--listen", f"127.0.0.1:{reserve_port()}")
        secrets = {"WATERTABLE_FUNCTION_KEY": key, "WATERTABLE_FUNCTION_SECRET": "s" * 16}
        with Host(tmp_path, *words[1:], **secrets) as host:
            closed.client().put_item(TableName="users", Item={"id": {"S": "ada"}})
            host.wait("the handler is denied more", lambda: "AccessDeniedException" in host.output())
            assert closed.client().scan(TableName="audit")["Items"] == [{"id": {"S": "ada"}}]
            assert status_of(host, "POST", "/2015-03-31/functions/app-verify/invocations") == 403
    finally:
        closed.end()


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["--advertise", "http://gateway.invalid"], "needs --signing-secret"),
        (["--code", "missing"], "missing"),
        (["--", "false"], "no trigger was made"),
        (["--from", "latest", "--to", "now"], "a replay starts"),
        (["--from", "1h", "--to", "2h"], "later than"),
        (["--from", "1h", "--to", "now", "--window", "1s"], "a replay takes only"),
    ],
)
def test_a_mistake_is_refused_before_anything_is_changed(node, tmp_path, words, message):
    table = node.create()
    host = host_of(node, tmp_path, NOTING, table, *words)
    assert (host.finish() != 0, message in host.errors()) == (True, True), host.errors()
    assert (node.json("trigger", "list"), node.describe(table).get("StreamSpecification")) == ([], None)


def test_a_replay_has_only_its_range_and_leaves_the_trigger_alone(tmp_path):
    with Served(tmp_path / "node") as node:
        table = node.create(StreamSpecification=STREAM)
        with host_of(node, tmp_path, NOTING, table) as live:
            put(node, table, "before")
            began = moment()
            for n in range(1, 8):
                put(node, table, "within", n)
            ended = moment()
            put(node, table, "after")
            live.wait("all changes arrive", lambda: len(live.seen()) == 9)
            (tmp_path / "replay").mkdir()
            range_ = ["--from", rfc3339(began), "--to", rfc3339(ended), "--batch-size", 3]
            replay = host_of(node, tmp_path / "replay", NOTING, table, *range_)
            assert replay.finish() == 0, replay.errors()
            assert [words[:2] for words in replay.seen()] == [["within", str(n)] for n in range(1, 8)]
            put(node, table, "last")
            live.wait("the trigger goes on", lambda: "last" in live.seen_keys())
            assert (len(live.seen()), len(node.json("trigger", "list"))) == (10, 1)


def test_a_replay_stops_at_a_record_that_keeps_failing(node, tmp_path):
    table = node.create(StreamSpecification=STREAM)
    for id, n in [("first", 1), ("poison", None), ("last", 1)]:
        put(node, table, id, n)
    replay = host_of(node, tmp_path, NOTING, table, "--from", "trim-horizon", "--to", "now", "--batch-size", 1)
    assert (replay.finish(), replay.seen_keys()) == (1, ["first"])
    assert "KeyError" in replay.errors() and "To go on, give --from" in replay.errors()


def test_a_replay_that_is_interrupted_finishes_its_call_and_says_where_to_go_on(node, tmp_path):
    table = node.create(StreamSpecification=STREAM)
    for id in "first", "second":
        put(node, table, id)
    replay = host_of(node, tmp_path, WAITING, table, "--from", "trim-horizon", "--to", "now", "--batch-size", 1)
    with contextlib.ExitStack() as stack:
        stack.push(replay.spawn())
        replay.wait("the call has begun", replay.seen)
        replay.process.terminate()
        replay.wait("it has taken the signal", lambda: "Finishing the call" in replay.errors())
        assert is_locked(tmp_path / "lock")
        (tmp_path / "go").touch()
        assert (replay.process.wait(), replay.seen_keys()) == (1, ["first"])
    rest = ["--from", re.search(r"give --from (\S+)", replay.errors())[1], "--to", "now", "--batch-size", 1]
    assert (host_of(node, tmp_path, WAITING, table, *rest).finish(), replay.seen_keys()[-1]) == (0, "second")


def rfc3339(seconds):
    return datetime.datetime.fromtimestamp(seconds, datetime.UTC).isoformat(timespec="milliseconds")
