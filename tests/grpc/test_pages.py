"""Single pages of queries and scans, and their cursors."""

import re

import pytest
from conftest import AGENTS
from test_scenarios import NEW_CLIENTS, create, item, numbers


@pytest.mark.parametrize("language", NEW_CLIENTS)
def test_a_cursor_continues_in_any_client(agent, start):
    table = create(agent, sort="n:N")
    agent("batch_write", **table, put=[item("a", n) for n in range(5)], delete=[])
    for query in ({}, {"expression": "id = :id", "values": {":id": {"S": "a"}}}):
        first = agent("page", **table, **query, page_size=3, cursor="")
        assert re.fullmatch(r"[\w-]+", first["cursor"])
        rest = start("go" if "go" in AGENTS else "python")(
            "page", **table, **query, page_size=3, cursor=first["cursor"]
        )
        assert (numbers(first["items"]), numbers(rest["items"]), rest["cursor"]) == ([0, 1, 2], [3, 4], "")
    assert agent.error("page", **table, page_size=3, cursor="no cursor") == "Rejected"
