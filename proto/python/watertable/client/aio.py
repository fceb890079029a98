"""The client of Watertable for asyncio. Its errors and values are those of `watertable.client`."""

import os
from collections.abc import Callable, Sequence
from datetime import timedelta

import grpc

from ..v1 import tables_pb2 as tables
from . import _transaction, _transport
from ._changes import Changes
from ._consumer import Batch, Consumer
from ._nodes import Nodes
from ._records import Attributes, Index, Item, VectorIndex, View, key_attribute, stream_specification
from ._retry import Intent
from ._table import Table
from ._transaction import Transaction

__all__ = ["Batch", "Changes", "Client", "Consumer", "Table", "Transaction"]


class Client:
    """A cluster, by the addresses of some nodes: "host:port", or URLs. One is enough: the client learns the others.

    The default is 127.0.0.1:8000, or in a test the node of the pytest plugin.

    `access_key` is "ID:SECRET". It uses TLS with "https://", or with `ca`, the authorities in PEM. A call is repeated
    for `timeout` seconds, and a write counts once."""

    _connect: Callable[[grpc.ChannelCredentials | None], _transport.Transport] = _transport.Async

    def __init__(
        self,
        addresses: str | Sequence[str] | None = None,
        *,
        access_key: str | None = None,
        ca: bytes | None = None,
        timeout: float = 30,
    ) -> None:
        if addresses is None:
            addresses = os.environ.get("WATERTABLE_TEST_ENDPOINT", "127.0.0.1:8000")
        urls = [it.strip() for it in (addresses.split(",") if isinstance(addresses, str) else addresses)]
        is_secure = bool(ca) or any(url.startswith("https://") for url in urls)
        transport = type(self)._connect(grpc.ssl_channel_credentials(ca) if is_secure else None)
        self._nodes = Nodes([url.split("://")[-1].rstrip("/") for url in urls], access_key, timeout, transport)

    def table(self, name: str) -> Table:
        """Makes no call."""
        return Table(self._nodes, name)

    async def create_table(
        self,
        name: str,
        key: str,
        *,
        sort: str | None = None,
        stream: View | None = None,
        indexes: Sequence[Index] = (),
        partitions: int = 0,
        retention: timedelta = timedelta(),
        record_writers: bool = False,
        vector_indexes: Sequence[VectorIndex] = (),
    ) -> Table:
        """Its keys are written as "id:S". Returns when it can be used.

        `record_writers`: whether its changes name their writer."""
        request = tables.CreateTableRequest(
            table_name=name,
            key_schema=tables.KeySchema(
                partition_key=key_attribute(key), sort_key=key_attribute(sort) if sort else None
            ),
            stream=stream_specification(stream) if stream else None,
            indexes=[index.message() for index in indexes],
            partitions=partitions,
            retention_ms=retention // timedelta(milliseconds=1),
            record_writers=record_writers,
            vector_indexes=[index.message() for index in vector_indexes],
        )
        await self._nodes.call("Tables/CreateTable", request, tables.CreateTableResponse, Intent.WRITE)
        table = self.table(name)
        await table._await_active()
        return table

    async def delete_table(self, name: str) -> None:
        request = tables.DeleteTableRequest(table_name=name)
        await self._nodes.call("Tables/DeleteTable", request, tables.DeleteTableResponse, Intent.WRITE)

    async def list_tables(self) -> list[str]:
        names: list[str] = []
        request = tables.ListTablesRequest()
        while True:
            page = await self._nodes.call("Tables/ListTables", request, tables.ListTablesResponse, Intent.READ)
            names += page.table_names
            if not page.last_evaluated_table_name:
                return names
            request.exclusive_start_table_name = page.last_evaluated_table_name

    async def commit(self, transaction: Transaction) -> None:
        """Raises Cancelled if a condition fails, or an acknowledgement is refused."""
        await _transaction.commit(self._nodes, transaction)

    async def transact_get(self, keys: Sequence[tuple[str, Attributes]]) -> list[Item | None]:
        """Reads up to 100 items as of one moment, each by its table and its key."""
        return await _transaction.read(self._nodes, keys)

    async def close(self) -> None:
        """Also ends the client's readers. Loops of `process` first finish their running handlers."""
        await self._nodes.close()

    async def __aenter__(self) -> "Client":
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
