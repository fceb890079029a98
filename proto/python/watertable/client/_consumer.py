"""Batches, and the consumer that hands them to a program's own loop."""

import collections
import threading
from datetime import datetime

from ..v1 import consumers_pb2 as consumers
from ..values import decode
from ._link import deadline_after
from ._member import Member, send
from ._records import Change, Item, time_of
from ._streams import Stream


def _size_of(batch: consumers.ConsumedBatch) -> int:
    return len(batch.records) + len(batch.copied)


class _Call:
    """One call of a consumer, and the credit that its unacknowledged batches hold. Any thread may acknowledge."""

    def __init__(self, stream: Stream) -> None:
        self.stream = stream
        self._is_pulling = False
        # By shard and number.
        self._held: dict[str, dict[int, int]] = {}
        self._lock = threading.RLock()

    def pull(self) -> None:
        if not self._is_pulling:
            self._is_pulling = True
            send(self.stream, pull=1)

    def on_batch(self, batch: consumers.ConsumedBatch) -> None:
        self._is_pulling = False
        if size := _size_of(batch):
            with self._lock:
                self._held.setdefault(batch.shard_id, {})[batch.batch] = size

    def acknowledge(self, shard_id: str, number: int, is_committed: bool) -> None:
        send(self.stream, acknowledge=consumers.Acknowledge(shard_id=shard_id, batch=number, committed=is_committed))
        self.release(shard_id, number)

    def release(self, shard_id: str, up_to: int | None = None) -> None:
        """Gives back the credit of a shard's batches up to this one, or of all."""
        with self._lock:
            held = self._held.get(shard_id, {})
            credit = sum(held.pop(number) for number in list(held) if up_to is None or number <= up_to)
            if not held:
                self._held.pop(shard_id, None)
        if credit:
            send(self.stream, credit=credit)


class Batch:
    """Changes of one shard, or items of a snapshot."""

    def __init__(self, message: consumers.ConsumedBatch, call: _Call | None) -> None:
        self.changes: list[Change] = [Change.of(record) for record in message.records]
        self.copied: list[Item] = [decode(item) for item in message.copied]
        # Whether changes before it were missed, or are known to be lost in a recovery. Only with `skip_gaps`.
        self.has_gap: bool = message.gap
        # Whether a recovery before it may have lost changes that the consumer had got. Only with `skip_gaps`.
        self.was_recovered: bool = message.recovered
        # Where the consumer is after it. Only with `positions`.
        self.position: str | None = message.position or None
        # Only with `resolved`, and in a batch of its own: each change that is `committed` up to this time has been
        # handed out here, or is acknowledged.
        self.resolved: datetime | None = time_of(message.resolved.time_millis) if message.HasField("resolved") else None
        # Empty for a resolved time.
        self.shard_id: str = message.shard_id
        # How often `process` has handed these changes to this program, from 1.
        self.attempt: int = message.attempt or 1
        self._token: str = message.acknowledgement
        self._number = message.batch
        self._call = None if self.resolved else call

    def acknowledge(self) -> None:
        """Acknowledges it, and all earlier batches of its shard. In a handler of `process`, this does nothing."""
        self._settle(is_committed=False)

    def _settle(self, is_committed: bool) -> None:
        call, self._call = self._call, None
        if call:
            call.acknowledge(self.shard_id, self._number, is_committed)


class Consumer:
    """This program's share of a consumer, in batches, until its table is deleted. After Unavailable, it can go on.

    An acknowledgement covers all earlier batches of its shard, also one that the program has failed to process."""

    def __init__(self, member: Member) -> None:
        self._member = member
        self._call: _Call | None = None
        # Batches of the current call that are not handed out yet.
        self._arrived: collections.deque[consumers.ConsumedBatch] = collections.deque()

    async def _join(self) -> None:
        if response := await self._member.read(None):
            self._on_message(response)

    def _on_message(self, response: consumers.ConsumeResponse) -> None:
        if response.HasField("opened") and (stream := self._member.stream):
            self._call = _Call(stream)
        elif response.HasField("batch") and self._call:
            self._call.on_batch(response.batch)
            self._arrived.append(response.batch)
        elif response.HasField("revoked") and self._call:
            # Resolved times count on the batches that are dropped.
            shard_id = response.revoked.shard_id
            kept = (batch for batch in self._arrived if batch.shard_id != shard_id and not batch.HasField("resolved"))
            self._arrived = collections.deque(kept)
            self._call.release(shard_id)

    async def _next_message(self, deadline: float | None) -> consumers.ConsumedBatch | None:
        while True:
            # A revocation may wait behind a batch.
            while self._arrived and (response := await self._member.read_arrived()):
                self._on_message(response)
            call = self._call if self._call and self._call.stream is self._member.stream else None
            if not call or self._member.is_over:
                self._arrived.clear()  # the shards of a call that has ended are not this member's any more
            if self._arrived:
                return self._arrived.popleft()
            if call:
                call.pull()
            if not (response := await self._member.read(deadline)):
                return None
            self._on_message(response)

    async def next(self, timeout: float | None = None) -> Batch | None:
        """The next batch, or None at the end. Raises TimeoutError after `timeout` seconds, and loses nothing then."""
        deadline = deadline_after(timeout)
        while message := await self._next_message(deadline):
            if gap := self._member.gap_error(message):
                self._member.cancel()
                raise gap
            has_notice = message.gap or message.recovered or message.copy_end
            if _size_of(message) or has_notice or message.HasField("resolved"):
                return Batch(message, self._call)
        return None

    def __aiter__(self) -> "Consumer":
        return self

    async def __anext__(self) -> Batch:
        if (batch := await self.next()) is None:
            raise StopAsyncIteration
        return batch

    async def close(self) -> None:
        """Leaves the consumer, once its node has the acknowledgements. If that is lost, batches may come again.

        Another thread or a signal handler may call this, which ends the program's loop."""
        await self._member.close()

    async def __aenter__(self) -> "Consumer":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
