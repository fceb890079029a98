"""What the clients report after `watertable recover`: for positions that they had saved, and for named consumers."""

import contextlib
import dataclasses

import pytest
from conftest import Agent
from harness.recoveries import ClusterLoss
from harness.served import STREAM, Served, items, run
from test_scenarios import NEW_CLIENTS, PROCESS

KEPT = ["kept0", "kept1"]
LOST = ["lost0", "lost1", "lost2"]
# There are more of these, so that the new log grows past every lost position.
NEW = [f"new{number:02}" for number in range(30)]

pytestmark = pytest.mark.parametrize("language", NEW_CLIENTS)


@dataclasses.dataclass
class Story:
    loss: ClusterLoss
    # The positions, by the call that takes them. All clients share their formats.
    kept: dict
    lost: dict


def save_positions(loss, count, consumer):
    """The positions after the first `count` changes, which must be all that the table has."""
    with contextlib.closing(Agent("python", "", "", [loss.node.address], 60)) as agent:
        reading = {"table": loss.table, "count": count, "acknowledge": True}
        return {
            "changes": agent("changes", **reading)["position"],
            "consume": agent("consume", **reading, name=consumer, positions=True)["position"],
        }


@pytest.fixture(scope="module")
def story(tmp_path_factory):
    with ClusterLoss(tmp_path_factory.mktemp("loss")) as loss:
        loss.put(*KEPT)
        kept = save_positions(loss, len(KEPT), "existing")
        loss.stop_survivor()
        loss.put(*LOST)
        lost = save_positions(loss, len(KEPT + LOST), "lost")
        loss.recover()
        loss.put(*NEW)
        yield Story(loss, kept, lost)


@pytest.mark.parametrize(("call", "consumer"), [("changes", ""), ("consume", "new"), ("consume", "existing")])
def test_a_lost_position_is_a_gap_that_names_the_recovery(story, start_plain, language, call, consumer):
    agent = start_plain(language, [story.loss.node.address])
    reading = {"table": story.loss.table, "name": consumer, "count": 1, "acknowledge": False, "positions": True}
    agent.send(call, **reading, position=story.lost[call])
    answer = agent.receive()
    assert answer.get("error") == "Gap", answer
    assert "survived a recovery" in answer["message"]


def test_changes_go_on_at_a_position_that_has_survived(story, start_plain, language):
    agent = start_plain(language, [story.loss.node.address])
    read = agent("changes", table=story.loss.table, position=story.kept["changes"], count=len(NEW))
    assert [it["id"]["S"] for it in read["items"]] == NEW


@pytest.fixture(scope="module")
def quiet_node(tmp_path_factory):
    """A recovered node with the table `quiet`. Its consumers have read everything, and no change follows."""
    with Served(tmp_path_factory.mktemp("quiet")) as node:
        node.create(items("read"), TableName="quiet", StreamSpecification=STREAM)
        for language in NEW_CLIENTS:
            for call in "process", "consume":
                node.run("consumer", "read", "quiet", f"{call}-{language}", "--until-idle")
        node.stop()
        run("recover", "--data", node.data, "--yes")
        node.restart()
        yield node


def test_a_recovery_stops_process_until_the_program_accepts_it(quiet_node, start_plain, language):
    agent = start_plain(language, [quiet_node.address])
    options = PROCESS | {"table": "quiet", "name": f"process-{language}"}
    for _ in range(2):
        assert agent.error("process", **options) == "Gap"
    [call] = agent("process", **options | {"skip_gaps": True})["calls"]
    assert (call["recovered"], call["gap"], call["numbers"]) == (True, False, [])
    assert agent("process", **options)["calls"] == []


def test_a_recovery_stops_consume_until_the_program_accepts_it(quiet_node, start_plain, language):
    agent = start_plain(language, [quiet_node.address])
    name = f"consume-{language}"
    assert agent.error("consume", table="quiet", name=name, count=1, acknowledge=True) == "Gap"
    # Unlike `consume`, this call ends if the notice is gone.
    assert agent.error("process", **PROCESS | {"table": "quiet", "name": name}) == "Gap"
