"""Three nodes with TLS and keys, and an agent for each client.

An agent reads calls from its standard input, one line of JSON each, makes them with its language's client and
values, and prints `{"ok": result}` or `{"error": kind}`. Items have DynamoDB's JSON. WATERTABLE_AGENTS has the agents'
commands, by language."""

import contextlib
import json
import os
import select
import subprocess

import pytest
from harness.closed import Cluster

AGENTS = json.loads(os.environ["WATERTABLE_AGENTS"])


class Agent:
    def __init__(self, language, access_key, ca, addresses, timeout):
        self.language = language
        command = [*AGENTS[language], access_key, ca, ",".join(addresses), timeout]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        self.process = subprocess.Popen(list(map(str, command)), **pipes)

    def send(self, call, **members):
        print(json.dumps({"call": call} | members), file=self.process.stdin, flush=True)

    def has_answered(self, seconds):
        return bool(select.select([self.process.stdout], [], [], seconds)[0])

    def receive(self):
        assert self.has_answered(120), f"the agent for {self.language} hangs"
        return json.loads(self.process.stdout.readline())

    def result(self):
        answer = self.receive()
        assert "error" not in answer, (self.language, answer)
        return answer.get("ok")

    def __call__(self, call, **members):
        self.send(call, **members)
        return self.result()

    def error(self, call, **members):
        self.send(call, **members)
        return self.receive().get("error")

    def close(self):
        self.process.kill()
        self.process.communicate()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = Cluster(tmp_path_factory.mktemp("cluster"))
    try:
        yield cluster.start(3, {"--shard-rollover": "3s"})
    finally:
        cluster.end()


@pytest.fixture
def start(cluster):
    """Starts agents, by default for all nodes."""
    with contextlib.ExitStack() as stack:

        def start(language, addresses=None, access_key=cluster.admin, timeout=30):
            addresses = addresses or [node.address for node in cluster.nodes]
            agent = Agent(language, access_key, cluster.ca, addresses, timeout)
            return stack.enter_context(contextlib.closing(agent))

        yield start


@pytest.fixture
def start_plain():
    """Starts agents without TLS and keys, for nodes that a test starts itself."""
    with contextlib.ExitStack() as stack:
        yield lambda language, addresses: stack.enter_context(
            contextlib.closing(Agent(language, "", "", addresses, 30))
        )


@pytest.fixture(params=AGENTS)
def language(request):
    return request.param


@pytest.fixture
def agent(start, language):
    return start(language)
