"""Recognizes a handler of `process` that has returned before its work is done. Its batch must not be acknowledged."""

import inspect
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import Future

from ..v1 import consumers_pb2 as consumers
from ._consumer import Batch
from ._records import Item


class WatchedBatch(Batch):
    """Notes whether the handler has looked at the items of a snapshot, which are not among the `changes`."""

    def __init__(self, message: consumers.ConsumedBatch) -> None:
        super().__init__(message, None)

    @property
    def copied(self) -> list[Item]:
        self._has_unread_items = False
        return self._copied

    @copied.setter
    def copied(self, items: list[Item]) -> None:
        self._copied = items
        self._has_unread_items = bool(items)


def _is_pending(result: object) -> bool:
    return inspect.isawaitable(result) or isinstance(result, Future)


def why_unfinished(batch: WatchedBatch, result: object) -> str | None:
    """What shows that a handler which has returned `result` has not done its work, if anything does."""
    if inspect.iscoroutine(result):
        result.close()
        return "an async handler needs the client of watertable.client.aio, and must await what it calls"
    if isinstance(result, (Iterator, AsyncIterator)):
        return "a handler must not return a generator or an iterator, whose work would never be done"
    parts = result if isinstance(result, (list, tuple, set)) else [result]
    if any(_is_pending(part) for part in parts):
        return "a handler must wait for its futures, and not return them; `workers` handles several batches at once"
    if batch._has_unread_items:
        return "the handler has not read `batch.copied`, which has the items of the snapshot"
    return None
