"""Transactions."""

import itertools
import time
from collections.abc import Sequence
from typing import Any

from ..v1 import transactions_pb2 as transactions
from ..values import encode
from . import errors
from ._consumer import Batch
from ._nodes import Nodes
from ._records import Attributes, Item, Names, optional_item, placeholders
from ._retry import Intent


class Transaction:
    """Up to 100 writes and acknowledgements, of which `Client.commit` does all or none. Each method returns it.

    `traceparent`: the W3C traceparent of its writes, as for `Table.put`."""

    def __init__(self, *, traceparent: str | None = None) -> None:
        self._traceparent = traceparent
        self._request = transactions.TransactWriteItemsRequest()
        self._batches: list[Batch] = []

    def _add(
        self, table: str, condition: str | None, values: Attributes | None, names: Names, **action: Any
    ) -> "Transaction":
        self._request.writes.add(
            table_name=table, condition_expression=condition, **placeholders(values, names), **action
        )
        return self

    def put(
        self,
        table: str,
        item: Attributes,
        *,
        condition: str | None = None,
        values: Attributes | None = None,
        names: Names = None,
    ) -> "Transaction":
        return self._add(table, condition, values, names, put=encode(dict(item)))

    def update(
        self,
        table: str,
        key: Attributes,
        expression: str,
        *,
        condition: str | None = None,
        values: Attributes | None = None,
        names: Names = None,
    ) -> "Transaction":
        return self._add(table, condition, values, names, update=encode(dict(key)), update_expression=expression)

    def delete(
        self,
        table: str,
        key: Attributes,
        *,
        condition: str | None = None,
        values: Attributes | None = None,
        names: Names = None,
    ) -> "Transaction":
        return self._add(table, condition, values, names, delete=encode(dict(key)))

    def check(
        self, table: str, key: Attributes, condition: str, *, values: Attributes | None = None, names: Names = None
    ) -> "Transaction":
        return self._add(table, condition, values, names, check=encode(dict(key)))

    def acknowledge(self, batch: Batch) -> "Transaction":
        """With this, the batch's changes count exactly once. Its consumer needs `transactions=True`."""
        if (batch.changes or batch.copied) and not batch._token:
            raise ValueError("a transaction acknowledges only changes, of a consumer with transactions=True")
        self._request.acknowledgements.extend([batch._token] if batch._token else [])
        self._batches.append(batch)
        return self


async def _run(
    nodes: Nodes, method: str, request: Any, response: Any, intent: Intent, traceparent: str | None = None
) -> Any:
    """Repeats a transaction that has only met others."""
    deadline = time.monotonic() + nodes.timeout
    for attempt in itertools.count(1):
        answer = await nodes.call(method, request, response, intent, traceparent=traceparent)
        reasons = answer.cancellation_reasons
        if not reasons:
            return answer
        codes = [reason.code for reason in reasons]
        message = "the transaction is cancelled: " + "; ".join(
            it.message or it.code for it in reasons if it.code != "None"
        )
        if set(codes) - {"None", "TransactionConflict"}:
            raise errors.Cancelled(message, codes)
        await nodes.repeat(attempt, deadline, errors.Unavailable(message, "TransactionConflictException"))


async def commit(nodes: Nodes, transaction: Transaction) -> None:
    request, response = transaction._request, transactions.TransactWriteItemsResponse
    try:
        if request.writes or request.acknowledgements:
            await _run(
                nodes, "Transactions/TransactWriteItems", request, response, Intent.WRITE_ONCE, transaction._traceparent
            )
    except errors.Cancelled as error:
        tokens = [batch for batch in transaction._batches if batch._token]
        for batch, code in zip(tokens, error.codes[len(request.writes) :], strict=False):
            if code == "AcknowledgementRefused":
                batch._settle(is_committed=True)
        raise
    for batch in transaction._batches:
        batch._settle(is_committed=bool(batch._token))


async def commit_acknowledging(nodes: Nodes, transaction: Transaction, batch: Batch) -> None:
    """Commits a handler's transaction together with its batch. The handler's object stays as it is."""
    whole = Transaction(traceparent=transaction._traceparent)
    whole._request.CopyFrom(transaction._request)
    whole._batches = list(transaction._batches)
    await commit(nodes, whole if batch in whole._batches else whole.acknowledge(batch))


async def read(nodes: Nodes, keys: Sequence[tuple[str, Attributes]]) -> list[Item | None]:
    gets = [transactions.TransactGet(table_name=table, key=encode(dict(key))) for table, key in keys]
    request, response = transactions.TransactGetItemsRequest(gets=gets), transactions.TransactGetItemsResponse
    answer = await _run(nodes, "Transactions/TransactGetItems", request, response, Intent.READ)
    return [optional_item(result, "item") for result in answer.results]
