"""All clients at once, while their tables split, their shards roll over, and their node is frozen or dies."""

import signal
import threading

from conftest import AGENTS
from harness.closed import until
from test_scenarios import NEW_CLIENTS, create, item, numbers

ADD = {"expression": "ADD n :one", "values": {":one": {"N": "1"}}}
KEYS = 7


def test_a_write_without_an_answer_is_unknown_and_a_read_is_not(cluster, start):
    node = cluster.nodes[1]
    table = create(start("rust"))
    writers, readers = ([start(language, [node.address], timeout=2) for language in AGENTS] for _ in range(2))
    for agent in writers + readers:
        agent("describe", **table)
    for node in cluster.nodes:
        node.process.send_signal(signal.SIGSTOP)
    try:
        for writer, reader in zip(writers, readers, strict=True):
            writer.send("put", **table, item=item("a"))
            reader.send("get", **table, key=item("a"))
        errors = [agent.receive().get("error") for agent in writers + readers]
    finally:
        for node in cluster.nodes:
            node.process.send_signal(signal.SIGCONT)
    assert errors == ["Unknown"] * len(AGENTS) + ["Unavailable"] * len(AGENTS)
    cluster.level()


def test_a_consumer_that_saves_positions_learns_of_an_interruption(cluster, start):
    node = cluster.nodes[2]
    writer = start("rust")
    table = create(writer, stream=True)
    writer("put", **table, item=item("a"))
    # With other addresses, one that this node has sent away would never be interrupted.
    savers = [start(language, [node.address], timeout=100) for language in NEW_CLIENTS]
    for saver in savers:
        saver.send("consume", **table, name=saver.language, count=10**6, acknowledge=True, positions=True)

    def has_acknowledged(saver):
        listed = [it for it in cluster.json("consumer", "list", table["table"]) if it["name"] == saver.language]
        return saver.has_answered(0) or [shard["lagMillis"] for it in listed for shard in it["shards"]] == [0]

    until("all have joined", lambda: all(map(has_acknowledged, savers)))
    node.kill()
    node.start()
    assert all("interrupted" in saver.receive()["message"] for saver in savers)
    cluster.level()


def test_a_program_that_resumes_at_its_saved_position_replaces_its_former_member(cluster, agent, start):
    table = create(agent, stream=True)
    saving = {"name": "saver", "acknowledge": True, "positions": True}
    agent("put", **table, item=item("a", 1))
    position = agent("consume", **table, **saving, count=1)["position"]

    def members():
        return cluster.json("consumer", "list", table["table"])[0]["members"]

    # A member leaves after its call has ended. The next wait must not take the first member for the second.
    until("the first member has left", lambda: not members())
    former = start(agent.language)
    former.send("consume", **table, **saving, count=10**6)
    until("the second member has joined", members)
    former.process.send_signal(signal.SIGSTOP)
    agent("put", **table, item=item("a", 2))
    assert numbers(agent("consume", **table, **saving, count=1, position=position)["items"]) == [2]
    former.process.send_signal(signal.SIGCONT)
    answer = former.receive()
    assert answer["error"] == "Rejected", f"after Unavailable, it would replace the other in turn: {answer}"


def test_each_write_counts_once_and_each_change_comes_in_order(cluster, start):
    addresses = [node.address for node in reversed(cluster.nodes)]
    table = create(start("rust"), stream=True)
    followers, members, writers = ([start(language, addresses) for language in AGENTS] for _ in range(3))
    for follower, member in zip(followers, members, strict=True):
        follower.send("changes", **table, start="oldest", count=10**6)
        member.send("consume", **table, name=member.language, count=10**6, acknowledge=True)
    counts, ending = dict.fromkeys(AGENTS, 0), threading.Event()

    def write(agent):
        while not ending.wait(0.01):
            agent("update", **table, key=item(f"{agent.language}{counts[agent.language] % KEYS}"), **ADD)
            counts[agent.language] += 1

    def go_on():
        before = dict(counts)
        until("all writers go on", lambda: all(counts[it] > before[it] + 30 for it in AGENTS))

    def shards():
        return len(cluster.json("stream", "describe", table["table"])["shards"])

    threads = [threading.Thread(target=write, args=[agent], daemon=True) for agent in writers]
    for thread in threads:
        thread.start()
    until("a shard has rolled over", lambda: shards() > 1)
    cluster.run("table", "split", table["table"], "--partitions", "3", "--timeout", "30s")
    go_on()
    cluster.nodes[2].kill()
    go_on()
    ending.set()
    for thread in threads:
        thread.join()
    final = {it["id"]["S"]: int(it["n"]["N"]) for it in writers[0]("scan", **table, page_size=100)}
    assert sum(final.values()) == sum(counts.values())
    writers[0]("drop", **table)
    for agent in followers + members:
        seen = agent.result()["items"]
        for id, last in final.items():
            own = numbers(it for it in seen if it["id"]["S"] == id)
            assert (own if agent in followers else list(dict.fromkeys(own))) == list(range(1, last + 1)), agent.language
