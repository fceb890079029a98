"""A program's membership in a consumer, for `consume` and `process` alike."""

import json
from collections.abc import Sequence
from datetime import datetime
from typing import Any, Literal

from ..v1 import consumers_pb2 as consumers
from . import errors
from ._link import ENDED, Link
from ._nodes import Nodes
from ._records import Item, Names
from ._streams import Stream

Start = Literal["oldest", "latest", "snapshot"] | datetime
_STARTS = {
    "oldest": consumers.CONSUMER_START_TRIM_HORIZON,
    "latest": consumers.CONSUMER_START_LATEST,
    "snapshot": consumers.CONSUMER_START_SNAPSHOT,
}


def opening(
    start: Start, position: str | None, filters: Sequence[str | Item], projection: str, names: Names
) -> consumers.OpenConsumer:
    patterns = [pattern if isinstance(pattern, str) else json.dumps(pattern) for pattern in filters]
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


def send(stream: Stream, **request: Any) -> None:
    stream.send(consumers.ConsumeRequest(**request).SerializeToString())


class Member:
    """It joins again at another node when its call breaks."""

    def __init__(self, nodes: Nodes, request: consumers.OpenConsumer, skips_gaps: bool) -> None:
        self._nodes = nodes
        self._request = request
        self._skips_gaps = skips_gaps
        self._link = Link(nodes, "Consumers/Consume", reads_ahead=True)
        self._has_joined = False
        self._was_ended = False
        self._is_interrupted = False
        self.is_over = False

    @property
    def stream(self) -> Stream | None:
        """The current call."""
        return self._link.stream

    async def read(self, deadline: float | None) -> consumers.ConsumeResponse | None:
        """The next message, or None at the end. Raises TimeoutError at the deadline."""
        while not self.is_over and not self._nodes.is_closed:
            self._check_not_interrupted()
            if not self._link.stream:
                await self._link.open(consumers.ConsumeRequest(open=self._request).SerializeToString())
            answer = await self._link.receive(deadline)
            if isinstance(answer, bytes):
                return self._on_message(consumers.ConsumeResponse.FromString(answer))
            # A node that stops may end the call as if all were read. The next call shows whether the table is gone.
            self.is_over |= self._was_ended and answer.code == "NOT_FOUND"
            self._was_ended |= answer is ENDED
            if not self.is_over and not self._nodes.is_closed:
                await self._link.recover(answer)
        return None

    async def read_arrived(self) -> consumers.ConsumeResponse | None:
        """The next message of the current call, if it has arrived already."""
        try:
            answer = await self._link.receive(deadline=0)
        except TimeoutError:
            return None
        if isinstance(answer, bytes):
            return self._on_message(consumers.ConsumeResponse.FromString(answer))
        self._was_ended |= answer is ENDED
        if answer.is_rejection:
            raise answer.error(is_in_doubt=False)
        return None

    def _on_message(self, response: consumers.ConsumeResponse) -> consumers.ConsumeResponse:
        if response.HasField("opened"):
            # The cluster's position may be older than the one that the program has saved.
            self._is_interrupted = self._has_joined and self._request.positions
            self._check_not_interrupted()
            self._has_joined = True
            self._was_ended = False
            # The consumer exists now, and a later call must not move it.
            for field in ("start", "position", "timestamp_millis"):
                self._request.ClearField(field)
        return response

    @property
    def is_interrupted(self) -> bool:
        return self._is_interrupted

    def _check_not_interrupted(self) -> None:
        if self._is_interrupted:
            self._link.cancel()
            raise errors.Unavailable("the consumer was interrupted: join it again at the position that is saved")

    def gap_error(self, batch: consumers.ConsumedBatch) -> errors.Gap | None:
        if not (batch.gap or batch.recovered) or self._skips_gaps:
            return None
        what = "has missed changes, or a recovery has lost changes that it may have got"
        return errors.Gap(f"consumer {self._request.name} {what}; skip_gaps=True goes on")

    def cancel(self) -> None:
        """Leaves at once. The next read joins again."""
        self._link.cancel()

    async def close(self) -> None:
        """Leaves, once the node has the acknowledgements."""
        self.is_over = True
        try:
            if stream := self._link.stream:
                await stream.finish(self._nodes.timeout)
        finally:
            self._link.cancel()
