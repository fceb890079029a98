"""Handlers in Python and JavaScript that return before their work is done. Nothing may be acknowledged.

Also programs that are cancelled, or that block their event loop."""

import asyncio
import json
import os
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness.served import Served
from watertable.client import Client, aio, errors

JAVASCRIPT = json.loads(os.environ["WATERTABLE_HANDLERS"])


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Served(tmp_path_factory.mktemp("node"), "--memory") as node:
        with Client(node.address) as client:
            client.create_table("jobs", "id:S", stream="NEW_IMAGE", partitions=1).put({"id": "a"})
        yield node


@pytest.fixture(scope="module")
def address(node):
    return node.address


def unacknowledged(address, name):
    left = []
    with Client(address) as client:
        client.table("jobs").process(name, lambda batch: left.extend(batch.changes + batch.copied), until_idle=True)
    return len(left)


def in_a_pool(batch):
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(print, batch)


@pytest.mark.parametrize(
    ("name", "handler", "start", "words"),
    [
        ("future", in_a_pool, "oldest", "wait for its futures"),
        ("futures", lambda batch: [in_a_pool(batch)], "oldest", "wait for its futures"),
        ("map", lambda batch: map(print, batch.changes), "oldest", "iterator"),
        ("coroutine", lambda _: asyncio.sleep(0), "oldest", "watertable.client.aio"),
        ("snapshot", lambda batch: len(batch.changes), "snapshot", "batch.copied"),
    ],
)
def test_python_refuses_unfinished_work(address, name, handler, start, words):
    with Client(address) as client, pytest.raises(TypeError, match=words):
        client.table("jobs").process(name, handler, until_idle=True, start=start)
    assert unacknowledged(address, name) == 1


@pytest.mark.parametrize(
    ("name", "words"),
    [("promises", "Promise.all"), ("generator", "generator"), ("copy", "batch.copied"), ("timeout", "TimeoutError")],
)
def test_javascript_refuses_unfinished_work(address, name, words):
    done = subprocess.run([*JAVASCRIPT, address, name], capture_output=True, text=True, timeout=60)
    assert words in done.stdout, done
    assert unacknowledged(address, name) == 1


def test_a_cancellation_inside_a_handler_is_its_failure(address):
    attempts = []

    async def handler(batch):
        attempts.append(batch.attempt)
        if batch.attempt == 1:
            own = asyncio.create_task(asyncio.sleep(60))
            own.cancel()
            await own

    async def main():
        async with aio.Client(address) as client:
            await client.table("jobs").process("inner", handler, until_idle=True)

    asyncio.run(main())
    assert attempts == [1, 2]


def test_a_cancelled_loop_cancels_its_handler_and_skips_nothing(address):
    async def main():
        has_begun = asyncio.Event()

        async def handler(_):
            has_begun.set()
            await asyncio.sleep(3600)

        async with aio.Client(address) as client:
            loop = asyncio.create_task(client.table("jobs").process("outer", handler, on_error=lambda *_: "skip"))
            await has_begun.wait()
            loop.cancel()
            with pytest.raises(asyncio.CancelledError):
                await loop

    asyncio.run(main())
    assert unacknowledged(address, "outer") == 1


@pytest.mark.parametrize("way", ["replaced", "deleted"])
def test_a_late_acknowledgement_does_not_hide_why_the_node_has_ended_the_call(node, way):
    def end_member(name, position):
        """Blocks the event loop, as a program does that saves its batch without asyncio."""
        with Client(node.address) as client, client.table("jobs").consume(name, positions=True) as witness:
            if way == "replaced":
                client.table("jobs").consume(name, position=position, positions=True).close()
            else:
                node.run("consumer", "delete", "jobs", name, "--yes")
            # The node ends the calls of both members at the same change of its catalog.
            with pytest.raises(errors.Rejected, match=way):
                list(witness)

    async def acknowledge_late(client, name):
        consumer = await client.table("jobs").consume(name, positions=True)
        batch = await consumer.next()
        end_member(name, batch.position)
        batch.acknowledge()
        with pytest.raises(errors.Rejected, match=way):
            await consumer.next(timeout=60)

    async def main():
        async with aio.Client(node.address) as client:
            # The failed write and the node's status reach the event loop in either order.
            for attempt in range(10):
                await acknowledge_late(client, f"{way}{attempt}")

    asyncio.run(main())
