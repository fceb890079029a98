"""Subscriptions and consumers. Both go on at another node when their call breaks."""

import collections
import json
import time
from collections.abc import AsyncIterator, Sequence
from datetime import datetime
from typing import Literal

from ..v1 import consumers_pb2 as consumers
from ..v1 import streams_pb2 as streams
from ..v1 import tables_pb2 as tables
from ..values import decode
from . import errors
from ._nodes import Nodes
from ._records import Change, Item, Names, time_of
from ._retry import Failure, Intent
from ._transport import Stream

# How far the clocks may differ if "latest" must be resumed by its time.
_MARGIN_MS = 2000
_ENDED = Failure("UNAVAILABLE", "the node has ended the call", "")


class _Link:
    """A streaming call."""

    def __init__(self, nodes: Nodes, method: str) -> None:
        self._nodes, self._method, self._address = nodes, method, ""
        self.stream: Stream | None = None
        self._failures, self._deadline = 0, 0.0

    def open(self, *requests: bytes | None) -> None:
        self._address = self._nodes.address
        self.stream = self._nodes.open(self._address, self._method)
        for request in requests:
            self.stream.send(request)

    async def receive(self) -> bytes | Failure:
        assert self.stream
        reply = await self.stream.receive()
        failure = self._nodes.judge(self._address, reply)
        if failure or reply.message is None:
            self.cancel()
            return failure or _ENDED
        self._failures = 0
        return reply.message

    async def recover(self, failure: Failure) -> None:
        """Waits until the call may be opened again, or raises the failure."""
        self._failures += 1
        if self._failures == 1:
            self._deadline = time.monotonic() + self._nodes.timeout
        if failure.is_rejection or not await self._nodes.pause(self._failures, self._deadline):
            self._failures = 0
            raise failure.error(is_in_doubt=False)

    def cancel(self) -> None:
        stream, self.stream = self.stream, None
        if stream:
            stream.cancel()


class Changes:
    """Each change once, in order for each key, until the stream is turned off. After Unavailable, it can go on."""

    def __init__(self, nodes: Nodes, arn: str, since_ms: int | None, shards: dict[str, str], interval_ms: int) -> None:
        self._interval_ms = interval_ms
        self._link = _Link(nodes, "Streams/Subscribe")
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

    async def _read(self) -> None:
        while not self._is_over:
            if not self._link.stream:
                self._link.open(self._request(), None)
                self._is_new = True
            answer = await self._link.receive()
            if isinstance(answer, bytes):
                return self._note(streams.SubscribeResponse.FromString(answer))
            # A node that stops may end the call as if all were read.
            if answer is _ENDED and (self._is_new or not self._unended):
                await self._check_end()
                self._is_over = True
            elif not self._is_over:
                await self._link.recover(answer)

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
        while isinstance(event := await self._next(), datetime):
            pass
        if event is None:
            raise StopAsyncIteration
        return event

    async def events(self) -> AsyncIterator[Change | datetime]:
        """The changes, and between them the `resolved` times: no later change is `committed` at or before one."""
        while event := await self._next():
            yield event

    async def _next(self) -> Change | datetime | None:
        while not self._records:
            for finished in self._page.superseded:
                self._shards.pop(finished, None)
            if self._is_over:
                return None
            await self._read()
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


class Batch:
    """Changes of one shard, or items of a snapshot. It is delivered again unless it is acknowledged."""

    def __init__(self, message: consumers.ConsumedBatch, stream: Stream) -> None:
        self.changes: list[Change] = [Change.of(record) for record in message.records]
        self.copied: list[Item] = [decode(item) for item in message.copied]
        # Whether changes before it were missed. Only with `skip_gaps`.
        self.has_gap: bool = message.gap
        # Where the consumer is after it. Only with `positions`.
        self.position: str | None = message.position or None
        # Only with `resolved`, and in a batch of its own: each change that is `committed` up to this time has been
        # handed out here, or is acknowledged.
        self.resolved: datetime | None = time_of(message.resolved.time_millis) if message.HasField("resolved") else None
        self._token: str = message.acknowledgement
        self._shard_id, self._number = message.shard_id, message.batch
        self._stream: Stream | None = None if self.resolved else stream

    def acknowledge(self) -> None:
        """Acknowledges it, and all earlier batches of its shard."""
        self._settle(is_committed=False)

    def _settle(self, is_committed: bool) -> None:
        stream, self._stream = self._stream, None
        if stream:
            done = consumers.Acknowledge(shard_id=self._shard_id, batch=self._number, committed=is_committed)
            stream.send(consumers.ConsumeRequest(acknowledge=done).SerializeToString())
        if stream and (count := len(self.changes) + len(self.copied)):
            stream.send(consumers.ConsumeRequest(credit=count).SerializeToString())


Start = Literal["oldest", "latest", "snapshot"] | datetime
_STARTS = {
    "oldest": consumers.CONSUMER_START_TRIM_HORIZON,
    "latest": consumers.CONSUMER_START_LATEST,
    "snapshot": consumers.CONSUMER_START_SNAPSHOT,
}


def opening(
    start: Start, position: str | None, filters: Sequence[str | Item], projection: str, names: Names
) -> consumers.OpenConsumer:
    patterns = [it if isinstance(it, str) else json.dumps(it) for it in filters]
    request = consumers.OpenConsumer(
        filters=patterns, projection_expression=projection, expression_attribute_names=names
    )
    if position and position.startswith("{"):
        raise ValueError("this is a position of changes; a consumer takes that of a batch")
    if position:
        request.start, request.position = consumers.CONSUMER_START_POSITION, position
    elif isinstance(start, datetime):
        request.start, request.timestamp_millis = consumers.CONSUMER_START_AT_TIMESTAMP, int(start.timestamp() * 1000)
    elif start in _STARTS:
        request.start = _STARTS[start]
    else:
        raise ValueError(f'a consumer starts at "oldest", "latest", "snapshot" or a datetime, not at {start!r}')
    return request


class Consumer:
    """This program's share of a consumer, in batches, until its table is deleted. After Unavailable, it can go on."""

    def __init__(self, nodes: Nodes, request: consumers.OpenConsumer, skips_gaps: bool) -> None:
        self._nodes, self._request, self._skips_gaps = nodes, request, skips_gaps
        self._link = _Link(nodes, "Consumers/Consume")
        self._was_ended = self._is_over = self._is_interrupted = False

    async def _read(self) -> consumers.ConsumeResponse | None:
        while not self._is_over:
            if not self._link.stream:
                self._link.open(consumers.ConsumeRequest(open=self._request).SerializeToString())
            answer = await self._link.receive()
            if isinstance(answer, bytes):
                # The consumer exists now, and a later call must not move it.
                for field in ("start", "position", "timestamp_millis"):
                    self._request.ClearField(field)
                self._was_ended = False
                return consumers.ConsumeResponse.FromString(answer)
            # A node that stops may end the call as if all were read. The next call shows whether the table is gone.
            self._is_over |= self._was_ended and answer.code == "NOT_FOUND"
            self._was_ended |= answer is _ENDED
            if not self._is_over:
                await self._link.recover(answer)
        return None

    def __aiter__(self) -> "Consumer":
        return self

    async def __anext__(self) -> Batch:
        while (response := await self._read()) is not None and self._link.stream:
            self._is_interrupted |= self._request.positions and response.HasField("opened")
            if self._is_interrupted:
                self._link.cancel()
                raise errors.Unavailable("the consumer was interrupted: join it again at the position that is saved")
            message = response.batch
            if message.gap and not self._skips_gaps:
                self._link.cancel()
                raise errors.Gap(f"consumer {self._request.name} has missed changes; skip_gaps=True goes on")
            if message.records or message.copied or message.gap or message.copy_end or message.HasField("resolved"):
                return Batch(message, self._link.stream)
        raise StopAsyncIteration

    async def close(self) -> None:
        """Leaves the consumer, once its node has the acknowledgements. If that is lost, batches may come again."""
        self._is_over = True
        try:
            if stream := self._link.stream:
                stream.send(None)
                await self._nodes.transport.drain(stream, self._nodes.timeout)
        finally:
            self._link.cancel()

    async def __aenter__(self) -> "Consumer":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
