"""The calls to one table."""

import itertools
import math
import time
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from datetime import datetime, timedelta
from typing import Any, Literal, TypeVar

from ..v1 import consumers_pb2 as consumers
from ..v1 import items_pb2 as items
from ..v1 import tables_pb2 as tables
from ..values import decode, encode
from . import errors
from ._changes import Changes
from ._consumer import Consumer
from ._member import Member, Start, opening
from ._nodes import Nodes
from ._process import ErrorHandler, Handler, Processor, Stop, Work, default_credit
from ._records import (
    Attributes,
    Index,
    Item,
    Names,
    Page,
    SearchResult,
    TableInfo,
    Vector,
    VectorIndex,
    View,
    components,
    key_of_cursor,
    millis_of,
    optional_item,
    placeholders,
    stream_specification,
    unsigned,
)
from ._retry import Intent

T = TypeVar("T")

_WRITES_MAX, _READS_MAX = 25, 100


def _chunks(values: Iterable[T], size: int) -> Iterator[list[T]]:
    rest = iter(values)
    while chunk := list(itertools.islice(rest, size)):
        yield chunk


class Table:
    """Expressions are DynamoDB's, with `values` for ":name" and `names` for "#name".

    Reads are consistent by default.

    A write may carry a W3C `traceparent`, which a table that records writers keeps in `Change.writer`. An invalid one
    is ignored, as the standard asks."""

    def __init__(self, nodes: Nodes, name: str) -> None:
        self._nodes, self.name = nodes, name

    async def _description(self) -> tables.TableDescription:
        request = tables.DescribeTableRequest(table_name=self.name)
        answer = await self._nodes.call("Tables/DescribeTable", request, tables.DescribeTableResponse, Intent.READ)
        return answer.table

    async def describe(self) -> TableInfo:
        return TableInfo.of(await self._description())

    async def _await_active(self) -> None:
        deadline = time.monotonic() + self._nodes.timeout
        for attempt in itertools.count(1):
            try:
                status = (await self.describe()).status
            except errors.Error as error:
                raise errors.Unknown(f"table {self.name} is changed, but may not be active: {error}") from error
            if status == "ACTIVE":
                return
            await self._nodes.repeat(attempt, deadline, errors.Unknown(f"table {self.name} is still {status}"))

    async def _change(self, **change: Any) -> None:
        request = tables.UpdateTableRequest(table_name=self.name, **change)
        await self._nodes.call("Tables/UpdateTable", request, tables.UpdateTableResponse, Intent.WRITE)
        await self._await_active()

    async def set_stream(self, view: View | None) -> None:
        """Turns the stream on, or off with None."""
        await self._change(stream=stream_specification(view))

    async def set_time_to_live(self, attribute: str | None) -> None:
        """Lets items expire at the time in this attribute, in seconds since 1970. None turns that off."""
        await self._change(time_to_live={"enabled": attribute is not None, "attribute_name": attribute})

    async def set_record_writers(self, enabled: bool) -> None:
        """Whether later changes name their writer."""
        await self._change(record_writers=enabled)

    async def create_index(self, index: Index) -> None:
        """The index can be read once the table's items are copied."""
        request = tables.CreateIndexRequest(table_name=self.name, index=index.message())
        await self._nodes.call("Tables/CreateIndex", request, tables.CreateIndexResponse, Intent.WRITE)

    async def create_vector_index(self, index: VectorIndex) -> None:
        """The index can be searched once `wait_index` returns."""
        request = tables.CreateIndexRequest(table_name=self.name, vector_index=index.message())
        await self._nodes.call("Tables/CreateIndex", request, tables.CreateIndexResponse, Intent.WRITE)

    async def wait_index(self, name: str, *, timeout: float | None = None) -> None:
        """Waits until an index or a vector index can be read. Raises Unavailable after `timeout` seconds.

        By default there is no limit, because the time grows with the table."""
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        for attempt in itertools.count(1):
            table = await self._description()
            statuses = {known.index.index_name: known.status for known in table.indexes}
            statuses |= {known.index.index_name: known.status for known in table.vector_indexes}
            if name not in statuses:
                raise errors.NotFound(f"table {self.name} has no index {name}")
            if statuses[name] == tables.INDEX_STATUS_ACTIVE:
                return
            unfinished = errors.Unavailable(f"index {name} of table {self.name} is still being created")
            await self._nodes.repeat(attempt, deadline, unfinished)

    async def delete_index(self, name: str) -> None:
        """Deletes a global index or a vector index."""
        request = tables.DeleteIndexRequest(table_name=self.name, index_name=name)
        await self._nodes.call("Tables/DeleteIndex", request, tables.DeleteIndexResponse, Intent.WRITE)

    async def _write(
        self, method: str, request: Any, response: Any, key: Attributes, traceparent: str | None
    ) -> Item | None:
        answer = await self._nodes.call(
            f"Items/{method}", request, response, Intent.WRITE_ONCE, (self.name, key), traceparent=traceparent
        )
        return optional_item(answer, "attributes")

    async def put(
        self,
        item: Attributes,
        *,
        condition: str | None = None,
        values: Attributes | None = None,
        names: Names = None,
        traceparent: str | None = None,
    ) -> None:
        request = items.PutItemRequest(
            table_name=self.name, item=encode(dict(item)), condition_expression=condition, **placeholders(values, names)
        )
        await self._write("PutItem", request, items.PutItemResponse, item, traceparent)

    async def update(
        self,
        key: Attributes,
        expression: str,
        *,
        condition: str | None = None,
        values: Attributes | None = None,
        names: Names = None,
        traceparent: str | None = None,
    ) -> Item:
        """Returns the item as it is then."""
        request = items.UpdateItemRequest(
            table_name=self.name,
            key=encode(dict(key)),
            update_expression=expression,
            condition_expression=condition,
            return_values=items.RETURN_VALUES_ALL_NEW,
            **placeholders(values, names),
        )
        return await self._write("UpdateItem", request, items.UpdateItemResponse, key, traceparent) or {}

    async def delete(
        self,
        key: Attributes,
        *,
        condition: str | None = None,
        values: Attributes | None = None,
        names: Names = None,
        traceparent: str | None = None,
    ) -> Item | None:
        """Returns the item that was there."""
        request = items.DeleteItemRequest(
            table_name=self.name,
            key=encode(dict(key)),
            condition_expression=condition,
            return_values=items.RETURN_VALUES_ALL_OLD,
            **placeholders(values, names),
        )
        return await self._write("DeleteItem", request, items.DeleteItemResponse, key, traceparent)

    async def get(
        self, key: Attributes, *, projection: str | None = None, names: Names = None, consistent: bool = True
    ) -> Item | None:
        request = items.GetItemRequest(
            table_name=self.name,
            key=encode(dict(key)),
            consistent_read=consistent,
            projection_expression=projection,
            expression_attribute_names=names,
        )
        answer = await self._nodes.call("Items/GetItem", request, items.GetItemResponse, Intent.READ, (self.name, key))
        return optional_item(answer, "item")

    async def _pages(self, method: str, request: Any, response: Any) -> AsyncIterator[Item]:
        while True:
            page = await self._nodes.call(method, request, response, Intent.READ)
            for item in page.items:
                yield decode(item)
            if not page.HasField("last_evaluated_key"):
                return
            request.exclusive_start_key.CopyFrom(page.last_evaluated_key)

    def _reading(
        self, filter: str | None, projection: str | None, index: str | None, consistent: bool | None
    ) -> dict[str, Any]:
        """What queries and scans have in common."""
        return {
            "table_name": self.name,
            "filter_expression": filter,
            "projection_expression": projection,
            "index_name": index,
            "consistent_read": index is None if consistent is None else consistent,
        }

    def query(
        self,
        key_condition: str,
        *,
        values: Attributes,
        names: Names = None,
        filter: str | None = None,
        projection: str | None = None,
        index: str | None = None,
        descending: bool = False,
        consistent: bool | None = None,
        after: Attributes | None = None,
        page_size: int | None = None,
    ) -> AsyncIterator[Item]:
        """All items that match, read page by page. An index is not read consistently by default."""
        request = items.QueryRequest(
            **self._reading(filter, projection, index, consistent),
            key_condition_expression=key_condition,
            scan_index_forward=not descending,
            exclusive_start_key=encode(dict(after)) if after else None,
            limit=page_size,
            **placeholders(values, names),
        )
        return self._pages("Items/Query", request, items.QueryResponse)

    def scan(
        self,
        *,
        filter: str | None = None,
        values: Attributes | None = None,
        names: Names = None,
        projection: str | None = None,
        index: str | None = None,
        segment: tuple[int, int] | None = None,
        consistent: bool | None = None,
        after: Attributes | None = None,
        page_size: int | None = None,
    ) -> AsyncIterator[Item]:
        """Like `query`. `segment`: its number from 0, and how many there are."""
        number, count = segment or (None, None)
        request = items.ScanRequest(
            **self._reading(filter, projection, index, consistent),
            segment=number,
            total_segments=count,
            exclusive_start_key=encode(dict(after)) if after else None,
            limit=page_size,
            **placeholders(values, names),
        )
        return self._pages("Items/Scan", request, items.ScanResponse)

    async def query_page(
        self,
        key_condition: str,
        *,
        values: Attributes,
        limit: int | None = None,
        cursor: str | None = None,
        names: Names = None,
        filter: str | None = None,
        projection: str | None = None,
        index: str | None = None,
        descending: bool = False,
        consistent: bool | None = None,
    ) -> Page:
        """One page of `query`: it reads up to `limit` items, after the page whose `cursor` is given."""
        request = items.QueryRequest(
            **self._reading(filter, projection, index, consistent),
            key_condition_expression=key_condition,
            scan_index_forward=not descending,
            exclusive_start_key=key_of_cursor(cursor) if cursor else None,
            limit=limit,
            **placeholders(values, names),
        )
        return Page.of(await self._nodes.call("Items/Query", request, items.QueryResponse, Intent.READ))

    async def scan_page(
        self,
        *,
        limit: int | None = None,
        cursor: str | None = None,
        filter: str | None = None,
        values: Attributes | None = None,
        names: Names = None,
        projection: str | None = None,
        index: str | None = None,
        segment: tuple[int, int] | None = None,
        consistent: bool | None = None,
    ) -> Page:
        """One page of `scan`, like `query_page`."""
        number, count = segment or (None, None)
        request = items.ScanRequest(
            **self._reading(filter, projection, index, consistent),
            segment=number,
            total_segments=count,
            exclusive_start_key=key_of_cursor(cursor) if cursor else None,
            limit=limit,
            **placeholders(values, names),
        )
        return Page.of(await self._nodes.call("Items/Scan", request, items.ScanResponse, Intent.READ))

    async def search_vectors(
        self,
        index: str,
        vector: Vector,
        *,
        top_k: int = 10,
        condition: str | None = None,
        values: Attributes | None = None,
        names: Names = None,
        projection: str | None = None,
    ) -> list[SearchResult]:
        """The items of a vector index that are nearest to a vector, nearest first.

        `vector`: any sequence of numbers, also a numpy array.
        `top_k`: how many items to find, 1 to 100.
        `condition`: on the index's `key` and `filters`. An index with a `key` needs one.
        `projection`: by default all that the index has, except the vector."""
        request = items.SearchVectorsRequest(
            table_name=self.name,
            index_name=index,
            search_vector=components(vector),
            top_k=unsigned("top_k", top_k),
            search_condition_expression=condition,
            projection_expression=projection,
            **placeholders(values, names),
        )
        answer = await self._nodes.call("Items/SearchVectors", request, items.SearchVectorsResponse, Intent.SEARCH)
        return [SearchResult(decode(result.item), result.score) for result in answer.search_results]

    async def batch_write(
        self, *, put: Iterable[Attributes] = (), delete: Iterable[Attributes] = (), traceparent: str | None = None
    ) -> None:
        """Writes any number of different items. It is no transaction: Unknown says that some may be written."""
        puts = (items.WriteRequest(table_name=self.name, put=encode(dict(item))) for item in put)
        deletes = (items.WriteRequest(table_name=self.name, delete=encode(dict(key))) for key in delete)
        has_written = False
        try:
            for writes in _chunks(itertools.chain(puts, deletes), _WRITES_MAX):
                deadline = time.monotonic() + self._nodes.timeout
                for attempt in itertools.count(1):
                    request, response = items.BatchWriteItemRequest(requests=writes), items.BatchWriteItemResponse
                    answer = await self._nodes.call(
                        "Items/BatchWriteItem", request, response, Intent.WRITE_ONCE, traceparent=traceparent
                    )
                    has_written |= len(answer.unprocessed) < len(writes)
                    if not (writes := list(answer.unprocessed)):
                        break
                    await self._nodes.repeat(attempt, deadline, errors.Unavailable("writes stay unprocessed"))
        except errors.Error as error:
            if has_written:
                raise errors.Unknown(f"only a part of the batch is written: {error}", error.reason) from error
            raise

    async def batch_get(
        self, keys: Iterable[Attributes], *, projection: str | None = None, names: Names = None, consistent: bool = True
    ) -> list[Item]:
        """The items that exist, of any number of different keys, in no order."""
        found: list[Item] = []
        for chunk in _chunks((encode(dict(key)) for key in keys), _READS_MAX):
            wanted = [
                items.KeysOfTable(
                    table_name=self.name,
                    keys=chunk,
                    consistent_read=consistent,
                    projection_expression=projection,
                    expression_attribute_names=names,
                )
            ]
            deadline = time.monotonic() + self._nodes.timeout
            for attempt in itertools.count(1):
                request = items.BatchGetItemRequest(requests=wanted)
                answer = await self._nodes.call("Items/BatchGetItem", request, items.BatchGetItemResponse, Intent.READ)
                found += [decode(item) for table in answer.responses for item in table.items]
                if not (wanted := list(answer.unprocessed)):
                    break
                await self._nodes.repeat(attempt, deadline, errors.Unavailable("keys stay unprocessed"))
        return found

    async def changes(
        self,
        start: Literal["oldest", "latest"] | datetime = "oldest",
        *,
        position: str | None = None,
        resolved: timedelta | None = None,
    ) -> Changes:
        """Follows the stream from `start`, or else from a `Changes.position` that was saved.

        `resolved`: how often `Changes.events` has a resolved time."""
        if position:
            return await Changes._resume(self._nodes, self.name, position, millis_of(resolved))
        if not (arn := (await self.describe()).stream_arn):
            raise errors.Rejected(f"table {self.name} has no stream")
        return await Changes._begin(self._nodes, arn, start, millis_of(resolved))

    async def process(
        self,
        name: str,
        handler: Handler,
        workers: int = 1,
        until_idle: bool = False,
        *,
        on_error: ErrorHandler | None = None,
        stop: Stop | None = None,
        start: Start = "oldest",
        position: str | None = None,
        filters: Sequence[str | Item] = (),
        projection: str = "",
        names: Names = None,
        credit: int | None = None,
        transactions: bool = False,
        positions: bool = False,
        skip_gaps: bool = False,
        resolved: timedelta | None = None,
    ) -> None:
        """Joins a consumer, and calls `handler(batch)` with this program's share of its changes.

        A handler that returns acknowledges its batch. If it raises, the error is logged, and it gets the same changes
        again after a growing pause. Later changes of that shard wait meanwhile.

        `workers`: how many batches are handled at the same time, each of another shard.
        `until_idle`: returns once all changes of the consumer are acknowledged, by any member.
        `on_error(error, batch)`: returns "retry", "skip" to acknowledge the batch, or "stop" to raise the error here.
        `stop`: an Event. Once it is set or the client is closed, running handlers finish, and this returns.
        `credit`: the most changes in a batch; by default 1,000, and 99 with `transactions`.
        `transactions`: the handler returns a Transaction, which is committed together with the acknowledgement.
        `skip_gaps`: the handler gets a batch with `has_gap` after missed changes, and one with `was_recovered` after a
        recovery. Otherwise this raises Gap.

        The other options are those of `consume`."""
        request = opening(start, position, filters, projection, names)
        request.table_name = self.name
        request.name = name
        request.delivery = consumers.CONSUMER_DELIVERY_SEQUENTIAL
        request.until_idle = until_idle
        request.credit = default_credit(transactions) if credit is None else credit
        request.transactions = transactions
        request.positions = positions
        request.resolved_interval_millis = millis_of(resolved)
        await Processor(self._nodes, request, skip_gaps, Work(handler, workers, on_error, stop)).run()

    async def consume(
        self,
        name: str,
        start: Start = "oldest",
        *,
        position: str | None = None,
        filters: Sequence[str | Item] = (),
        projection: str = "",
        names: Names = None,
        credit: int = 1000,
        transactions: bool = False,
        positions: bool = False,
        skip_gaps: bool = False,
        resolved: timedelta | None = None,
    ) -> Consumer:
        """Joins a consumer, for a program with a loop of its own. `process` is safer: it retries what has failed.

        `start` counts only for a new consumer. A `position` also moves one that has no members, or, with `positions`,
        replaces its members.
        `credit`: the most changes that are handed out and not acknowledged, and so the most in a batch.
        `resolved`: how often a batch has a resolved time."""
        request = opening(start, position, filters, projection, names)
        request.table_name, request.name, request.credit = self.name, name, credit
        request.transactions, request.positions = transactions, positions
        request.resolved_interval_millis = millis_of(resolved)
        request.delivery = consumers.CONSUMER_DELIVERY_PULL
        consumer = Consumer(Member(self._nodes, request, skip_gaps))
        await consumer._join()
        return consumer

    async def delete_consumer(self, name: str) -> None:
        request = consumers.DeleteConsumerRequest(table_name=self.name, name=name)
        await self._nodes.call("Consumers/DeleteConsumer", request, consumers.DeleteConsumerResponse, Intent.WRITE)
