"""Subscriptions."""

import collections
import json
import time
from collections.abc import AsyncIterator
from datetime import datetime
from typing import Literal

from ..v1 import streams_pb2 as streams
from ..v1 import tables_pb2 as tables
from . import errors
from ._link import ENDED, Link, deadline_after
from ._nodes import Nodes
from ._records import Change, time_of
from ._retry import Intent

# How far the clocks may differ if "latest" must be resumed by its time.
_MARGIN_MS = 2000


class Changes:
    """Each change once, in order for each key, until the stream is turned off. After Unavailable, it can go on."""

    def __init__(self, nodes: Nodes, arn: str, since_ms: int | None, shards: dict[str, str], interval_ms: int) -> None:
        self._interval_ms = interval_ms
        self._link = Link(nodes, "Streams/Subscribe", reads_ahead=False)
        self._nodes, self._table = nodes, "".join(arn.split("/")[1:2])
        self._arn, self._since_ms, self._shards = arn, since_ms, shards
        self._is_latest = self._is_over = self._is_new = False
        self._page = streams.SubscribeResponse()
        self._records: collections.deque[streams.Record] = collections.deque()
        self._unended: set[str] = set()

    @classmethod
    async def _begin(
        cls, nodes: Nodes, arn: str, start: Literal["oldest", "latest"] | datetime, interval_ms: int
    ) -> "Changes":
        if not isinstance(start, datetime) and start not in ("oldest", "latest"):
            raise ValueError(f'changes start at "oldest", "latest" or a datetime, not at {start!r}')
        now_ms = int(time.time() * 1000)
        since_ms = int(start.timestamp() * 1000) if isinstance(start, datetime) else None
        changes = cls(nodes, arn, now_ms - _MARGIN_MS if start == "latest" else since_ms, {}, interval_ms)
        changes._is_latest = start == "latest"
        await changes._read()
        return changes

    @classmethod
    async def _resume(cls, nodes: Nodes, table: str, position: str, interval_ms: int) -> "Changes":
        try:
            saved = json.loads(position)
            changes = cls(nodes, saved["stream"], saved.get("sinceMs"), dict(saved["shards"]), interval_ms)
        except (ValueError, KeyError, TypeError) as error:
            raise ValueError("this is no position of changes") from error
        if changes._table != table:
            raise errors.Rejected(f"this is a position of table {changes._table}, not of {table}")
        await changes._read()
        return changes

    @property
    def position(self) -> str:
        """The place after the last change that was handed out. `Table.changes` resumes there."""
        return json.dumps({"stream": self._arn, "sinceMs": self._since_ms, "shards": self._shards})

    def _request(self) -> bytes:
        resume = [streams.ShardPosition(shard_id=id, sequence_number=it) for id, it in self._shards.items()]
        request = streams.SubscribeRequest(stream_arn=self._arn, resume=resume, resolved_interval_ms=self._interval_ms)
        if self._is_latest:
            request.start = streams.SHARD_ITERATOR_TYPE_LATEST
        elif self._since_ms is None:
            request.start = streams.SHARD_ITERATOR_TYPE_TRIM_HORIZON
        else:
            request.start, request.timestamp_ms = streams.SHARD_ITERATOR_TYPE_AT_TIMESTAMP, self._since_ms
        return request.SerializeToString()

    async def _read(self, deadline: float | None = None) -> None:
        while not self._is_closed():
            if not self._link.stream:
                await self._link.open(self._request(), None)
                self._is_new = True
            answer = await self._link.receive(deadline)
            if isinstance(answer, bytes):
                return self._note(streams.SubscribeResponse.FromString(answer))
            if self._is_closed():
                return
            # A node that stops may end the call as if all were read.
            if answer is ENDED and (self._is_new or not self._unended):
                await self._check_end()
                self._is_over = True
            else:
                await self._link.recover(answer)

    def _is_closed(self) -> bool:
        if self._is_over or self._nodes.is_closed:
            self.close()
        return self._is_over

    async def _check_end(self) -> None:
        request = tables.DescribeTableRequest(table_name=self._table)
        try:
            answer = await self._nodes.call("Tables/DescribeTable", request, tables.DescribeTableResponse, Intent.READ)
        except errors.Rejected:
            return  # the table is deleted, or this key may only read its stream
        if answer.table.latest_stream_arn not in ("", self._arn):
            raise errors.Gap(f"this stream has ended, and table {self._table} has another one by now")

    def _note(self, page: streams.SubscribeResponse) -> None:
        self._is_latest = self._is_new = False
        self._page, self._records = page, collections.deque(page.records)
        for start in page.starts:
            self._shards.setdefault(start.shard_id, start.sequence_number)
        if page.root_shard_ids:
            self._unended = set(page.root_shard_ids)
        if page.shard_id:
            (self._unended.discard if page.shard_end else self._unended.add)(page.shard_id)

    def __aiter__(self) -> "Changes":
        return self

    async def __anext__(self) -> Change:
        if (change := await self.next()) is None:
            raise StopAsyncIteration
        return change

    async def next(self, timeout: float | None = None) -> Change | None:
        """The next change, or None at the end. Raises TimeoutError after `timeout` seconds, and loses nothing then."""
        deadline = deadline_after(timeout)
        while isinstance(event := await self._next(deadline), datetime):
            pass
        return event

    async def events(self) -> AsyncIterator[Change | datetime]:
        """The changes, and between them the `resolved` times: no later change is `committed` at or before one."""
        while event := await self._next():
            yield event

    async def _next(self, deadline: float | None = None) -> Change | datetime | None:
        while not self._records:
            for finished in self._page.superseded:
                self._shards.pop(finished, None)
            if self._is_over:
                return None
            await self._read(deadline)
            if self._page.resolved_ms and not self._is_over:
                return time_of(self._page.resolved_ms)
        record = self._records.popleft()
        self._shards[self._page.shard_id] = record.sequence_number
        return Change.of(record)

    def close(self) -> None:
        self._is_over = True
        self._link.cancel()

    async def __aenter__(self) -> "Changes":
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()
