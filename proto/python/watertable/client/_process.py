"""The loop of `Table.process`.

The node keeps the order (CONSUMER_DELIVERY_SEQUENTIAL): it sends one batch for each free worker, never two of one
shard, and repeats a batch that is given back. This loop only runs the handlers, and tells the node how they have ended.
"""

import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Literal, Protocol

from ..v1 import consumers_pb2 as consumers
from . import errors
from ._consumer import Batch
from ._link import deadline_after
from ._member import Member, send
from ._nodes import Nodes
from ._streams import Stream
from ._transaction import Transaction, commit_acknowledging
from ._unfinished import WatchedBatch, why_unfinished

Decision = Literal["retry", "skip", "stop"] | None
Handler = Callable[[Batch], object]
ErrorHandler = Callable[[Exception, Batch], Decision | Awaitable[Decision]]

_LOG = logging.getLogger("watertable")
# How often the loop looks whether it should stop. A signal handler cannot safely wake a thread that waits for a lock.
_STOP_SECONDS = 0.1


def default_credit(has_transactions: bool) -> int:
    """A transaction has at most 100 actions: one for each change, and the acknowledgement."""
    return 99 if has_transactions else 1000


class Stop(Protocol):
    """Such as a `threading.Event` or an `asyncio.Event`."""

    def is_set(self) -> bool: ...


@dataclass(frozen=True)
class Work:
    """What the program has asked for, besides the request to the node."""

    handler: Handler
    workers: int
    on_error: ErrorHandler | None
    stop: Stop | None


class _MisuseError(TypeError):
    """A mistake in the program that no retry can repair."""


class Processor:
    def __init__(self, nodes: Nodes, request: consumers.OpenConsumer, skips_gaps: bool, work: Work) -> None:
        if not callable(work.handler):
            raise TypeError(f"a handler is a function that takes a batch, not {work.handler!r}")
        if work.workers < 1 or request.credit < 1:
            raise ValueError("workers and credit must be at least 1")
        if request.positions and work.workers > 1:
            raise ValueError("positions=True needs workers=1, because a position covers all shards")
        self._nodes = nodes
        self._request = request
        self._work = work
        self._member = Member(nodes, request, skips_gaps)
        self._workers = nodes.transport.workers(work.workers)
        self._has_joined = False
        self._is_ending = False
        # What a worker has met that ends the loop.
        self._error: BaseException | None = None

    async def run(self) -> None:
        self._nodes.hold(self)
        is_aborted = False
        try:
            await self._dispatch()
        except BaseException as error:
            is_aborted = not isinstance(error, Exception)
            raise
        finally:
            await self._finish(is_aborted)
        if self._error:
            raise self._error

    async def _finish(self, is_aborted: bool) -> None:
        self._is_ending = True
        try:
            await self._workers.close(is_aborted)
        finally:
            try:
                await self._member.close()
            finally:
                await self._nodes.release(self)

    def _is_stopping(self) -> bool:
        is_asked = self._work.stop is not None and self._work.stop.is_set()
        return is_asked or self._is_ending or self._nodes.is_closed or self._error is not None

    async def _dispatch(self) -> None:
        while not self._is_stopping():
            try:
                response = await self._member.read(deadline_after(_STOP_SECONDS))
            except TimeoutError:
                continue
            except errors.Unavailable as error:
                self._on_outage(error)
                continue
            stream = self._member.stream
            if response is None or self._is_stopping():
                return
            assert stream, "a message has come from it"
            if response.HasField("opened"):
                await self._on_opened(stream)
            elif gap := self._member.gap_error(response.batch):
                raise gap
            elif response.batch.idle:
                return
            elif response.HasField("batch"):
                await self._workers.start(self._work_on(WatchedBatch(response.batch), stream))

    def _on_outage(self, error: errors.Unavailable) -> None:
        if self._request.until_idle or self._member.is_interrupted or not self._has_joined:
            raise error
        _LOG.warning("consumer %s: the cluster is unavailable; retrying: %s", self._request.name, error)

    async def _on_opened(self, stream: Stream) -> None:
        self._has_joined = True
        # Handlers of an earlier call may still be running, and the node could send their shards again.
        await self._workers.wait()
        send(stream, pull=self._work.workers)

    async def _work_on(self, batch: WatchedBatch, stream: Stream) -> None:
        try:
            try:
                await self._handle(batch, stream)
            except _MisuseError:
                raise
            except Exception as error:
                await self._on_failure(error, batch, stream)
        except BaseException as error:
            self._error = self._error or error
        if not self._is_stopping():
            send(stream, pull=1)

    async def _handle(self, batch: WatchedBatch, stream: Stream) -> None:
        result = await self._workers.resolve(self._work.handler(batch))
        if why := why_unfinished(batch, result):
            raise _MisuseError(why)
        transaction = self._transaction_in(result)
        if transaction is None:
            return _acknowledge(batch, stream, is_committed=False)
        try:
            await commit_acknowledging(self._nodes, transaction, batch)
        except errors.Cancelled as error:
            if not error.is_duplicate:
                raise
            # An earlier attempt has committed, or the shard has another owner. The next call starts where the log says.
            _LOG.warning("consumer %s: an acknowledgement was refused; joining again", self._request.name)
            return stream.send(None)
        _acknowledge(batch, stream, is_committed=True)

    def _transaction_in(self, result: object) -> Transaction | None:
        if isinstance(result, Transaction) and not self._request.transactions:
            raise _MisuseError("a handler may return a Transaction only with transactions=True")
        if isinstance(result, Transaction):
            return result
        if self._request.transactions and result is not None:
            raise _MisuseError(f"with transactions=True, a handler returns a Transaction or None, not {type(result)}")
        return None

    async def _on_failure(self, error: Exception, batch: Batch, stream: Stream) -> None:
        message = "consumer %s: attempt %d at a batch of %s has failed"
        _LOG.error(message, self._request.name, batch.attempt, batch.shard_id or "resolved times", exc_info=error)
        # The stop itself may have made the handler fail, so its batch must not be skipped. It comes again.
        if self._is_stopping():
            return
        on_error = self._work.on_error
        decision = await self._workers.resolve(on_error(error, batch)) if on_error else None
        if decision == "stop":
            raise error
        if decision == "skip":
            _acknowledge(batch, stream, is_committed=False)
        elif decision not in ("retry", None):
            raise ValueError(f'on_error returns "retry", "skip" or "stop", not {decision!r}') from error
        elif not batch.resolved:
            send(stream, retry=consumers.RetryBatch(shard_id=batch.shard_id, batch=batch._number))


def _acknowledge(batch: Batch, stream: Stream, is_committed: bool) -> None:
    if not batch.resolved:
        done = consumers.Acknowledge(shard_id=batch.shard_id, batch=batch._number, committed=is_committed)
        send(stream, acknowledge=done)
