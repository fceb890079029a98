"""The blocking client: the coroutines of `aio`, over a transport that never suspends them."""

import functools
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from typing import Any, Concatenate, ParamSpec, TypeVar

from . import _transport, aio
from ._consumer import Batch
from ._records import Change
from ._workers import run_blocking

__all__ = ["Batch", "Changes", "Client", "Consumer", "Table"]

P = ParamSpec("P")
T = TypeVar("T")
U = TypeVar("U")


def _next(values: AsyncIterator[T]) -> T:
    try:
        return run_blocking(anext(values))
    except StopAsyncIteration:
        raise StopIteration from None


def _iterate(values: AsyncIterator[T]) -> Iterator[T]:
    return iter(functools.partial(_next, values), object())


def _method(method: Callable[Concatenate[Any, P], T], convert: Callable[[T], U]) -> Callable[Concatenate[Any, P], U]:
    @functools.wraps(method)
    def call(self: Any, /, *arguments: P.args, **options: P.kwargs) -> U:
        return convert(method(self._inner, *arguments, **options))

    return call


def _blocking(method: Callable[Concatenate[Any, P], Awaitable[T]]) -> Callable[Concatenate[Any, P], T]:
    return _method(method, run_blocking)


def _iterating(method: Callable[Concatenate[Any, P], AsyncIterator[T]]) -> Callable[Concatenate[Any, P], Iterator[T]]:
    return _method(method, _iterate)


def _wrapping(
    method: Callable[Concatenate[Any, P], Awaitable[T]], wrap: Callable[[T], U]
) -> Callable[Concatenate[Any, P], U]:
    return _method(method, lambda awaitable: wrap(run_blocking(awaitable)))


class Changes:
    __doc__ = aio.Changes.__doc__

    def __init__(self, inner: aio.Changes) -> None:
        self._inner = inner

    @property
    def position(self) -> str:
        """The place after the last change that was handed out. `Table.changes` resumes there."""
        return self._inner.position

    def __iter__(self) -> "Changes":
        return self

    def __next__(self) -> Change:
        return _next(self._inner)

    next = _blocking(aio.Changes.next)
    events = _iterating(aio.Changes.events)

    def close(self) -> None:
        self._inner.close()

    def __enter__(self) -> "Changes":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Consumer:
    __doc__ = aio.Consumer.__doc__

    def __init__(self, inner: aio.Consumer) -> None:
        self._inner = inner

    def __iter__(self) -> "Consumer":
        return self

    def __next__(self) -> Batch:
        return _next(self._inner)

    next = _blocking(aio.Consumer.next)
    close = _blocking(aio.Consumer.close)

    def __enter__(self) -> "Consumer":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Table:
    __doc__ = aio.Table.__doc__

    def __init__(self, inner: aio.Table) -> None:
        self._inner, self.name = inner, inner.name

    describe = _blocking(aio.Table.describe)
    set_stream = _blocking(aio.Table.set_stream)
    set_time_to_live = _blocking(aio.Table.set_time_to_live)
    set_record_writers = _blocking(aio.Table.set_record_writers)
    create_index = _blocking(aio.Table.create_index)
    create_vector_index = _blocking(aio.Table.create_vector_index)
    wait_index = _blocking(aio.Table.wait_index)
    delete_index = _blocking(aio.Table.delete_index)
    put = _blocking(aio.Table.put)
    update = _blocking(aio.Table.update)
    delete = _blocking(aio.Table.delete)
    get = _blocking(aio.Table.get)
    query = _iterating(aio.Table.query)
    scan = _iterating(aio.Table.scan)
    query_page = _blocking(aio.Table.query_page)
    scan_page = _blocking(aio.Table.scan_page)
    search_vectors = _blocking(aio.Table.search_vectors)
    batch_write = _blocking(aio.Table.batch_write)
    batch_get = _blocking(aio.Table.batch_get)
    changes = _wrapping(aio.Table.changes, Changes)
    process = _blocking(aio.Table.process)
    consume = _wrapping(aio.Table.consume, Consumer)
    delete_consumer = _blocking(aio.Table.delete_consumer)


class _Inner(aio.Client):
    _connect = _transport.Blocking


class Client:
    __doc__ = f"{aio.Client.__doc__} Threads may share it."

    def __init__(
        self,
        addresses: str | Sequence[str] | None = None,
        *,
        access_key: str | None = None,
        ca: bytes | None = None,
        timeout: float = 30,
    ) -> None:
        self._inner = _Inner(addresses, access_key=access_key, ca=ca, timeout=timeout)

    table = _method(aio.Client.table, Table)
    create_table = _wrapping(aio.Client.create_table, Table)
    delete_table = _blocking(aio.Client.delete_table)
    list_tables = _blocking(aio.Client.list_tables)
    commit = _blocking(aio.Client.commit)
    transact_get = _blocking(aio.Client.transact_get)
    close = _blocking(aio.Client.close)

    def __enter__(self) -> "Client":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
