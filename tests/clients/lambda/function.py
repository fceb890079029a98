"""A function as in Lambda's container images, called by a trigger: `awslambdaric` behind AWS's runtime interface emulator.

    function.py EMULATOR

The emulator ends if it gets two calls at once."""

import contextlib
import json
import os
import pathlib
import socket
import subprocess
import sys
import tempfile

import session
from harness.nodes import reserve_ports
from session import NODES_DIE, until

DYNAMODB = session.client("dynamodb")
LAMBDA = session.client("lambda")
HANDLER = '''
import json
import time

def handler(event, context):
    images = [record["dynamodb"]["NewImage"] for record in event["Records"]]
    failed = any(image.get("mood", {}).get("S") == "angry" for image in images)
    time.sleep(0.02)  # its work, during which the other shards have records, too
    with open("calls", "a") as calls:
        print(json.dumps([failed, context.client_context.custom["batch"], images]), file=calls)
    if failed:
        raise ValueError("an angry record")
    return {"seen": len(images)}
'''


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextlib.contextmanager
def emulator(folder):
    """The emulator with the runtime and the handler: its process, and the address of the function."""
    (folder / "function.py").write_text(HANDLER)
    (folder / "calls").touch()
    port, runtime_port = reserve_ports(2)
    command = [sys.argv[1], f"--runtime-interface-emulator-address=127.0.0.1:{port}"]
    command += [f"--runtime-api-address=127.0.0.1:{runtime_port}", sys.executable, "-m", "awslambdaric", "function.handler"]
    variables = os.environ | {"LAMBDA_TASK_ROOT": str(folder), "PYTHONPATH": str(folder)}
    process = subprocess.Popen(command, cwd=folder, env=variables, stdout=subprocess.DEVNULL)
    try:
        until("the emulator listening", lambda: is_listening(port))
        yield process, f"http://127.0.0.1:{port}/2015-03-31/functions/function/invocations"
    finally:
        process.terminate()  # it ends the runtime
        process.wait()


def calls(folder):
    """For each call: whether it failed, the name of its batch, and its images."""
    return [json.loads(line) for line in (folder / "calls").read_text().split("\n")[:-1]]


def told(folder):
    """The numbers of each key that calls which succeeded told of, in order. A batch counts once."""
    numbers = {}
    for images in {name: images for failed, name, images in calls(folder) if not failed}.values():
        for image in images:
            numbers.setdefault(image["station"]["S"], []).append(int(image["minute"]["N"]))
    return numbers


def write(table, station, minute, **more):
    item = {"station": {"S": station}, "minute": {"N": str(minute)}} | {name: {"S": text} for name, text in more.items()}
    DYNAMODB.put_item(TableName=table, Item=item)


def main(folder):
    table = session.new_name("function")
    session.create_table(DYNAMODB, table)
    stream = session.set_stream(DYNAMODB, table, True)
    with emulator(folder) as (process, address):
        mapping = LAMBDA.create_event_source_mapping(
            FunctionName=address,
            EventSourceArn=stream,
            StartingPosition="TRIM_HORIZON",
            BatchSize=10,
            BisectBatchOnFunctionError=True,
            MaximumRetryAttempts=1,
        )
        stations = "abcdefghij"
        for minute in range(15):
            for station in stations:
                write(table, station, minute, **({"mood": "angry"} if (station, minute) == ("b", 7) else {}))
        expected = {station: list(range(15)) for station in stations}
        expected["b"].remove(7)

        def is_delivered():
            assert process.poll() is None, "the emulator has crashed"
            return told(folder) == expected

        until("every record but one being delivered", is_delivered)
        if not NODES_DIE:
            names = [name for failed, name, _ in calls(folder) if not failed]
            assert len(names) == len(set(names)), "nothing is delivered twice"
        assert any(failed for failed, *_ in calls(folder)), "the runtime has told of a failure"
        LAMBDA.delete_event_source_mapping(UUID=mapping["UUID"])
    session.delete_table(DYNAMODB, table)
    print(f"{len(calls(folder))} calls of the runtime, {sum(failed for failed, *_ in calls(folder))} of them failed")


with tempfile.TemporaryDirectory() as temporary:
    main(pathlib.Path(temporary))
