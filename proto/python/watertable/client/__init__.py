"""The client of Watertable. `watertable.client.aio` has the same for asyncio.

Numbers are read as Decimal, which keeps all their digits."""

from ._blocking import Batch, Changes, Client, Consumer, Table
from ._records import Change, Index, Item, Page, SearchResult, TableInfo, VectorIndex, VectorIndexInfo, Writer
from ._transaction import Transaction
from .errors import Cancelled, ConditionFailed, Error, Gap, NotFound, Rejected, Unavailable, Unknown

__all__ = [
    "Batch",
    "Cancelled",
    "Change",
    "Changes",
    "Client",
    "ConditionFailed",
    "Consumer",
    "Error",
    "Gap",
    "Index",
    "Item",
    "NotFound",
    "Page",
    "Rejected",
    "SearchResult",
    "Table",
    "TableInfo",
    "Transaction",
    "Unavailable",
    "Unknown",
    "VectorIndex",
    "VectorIndexInfo",
    "Writer",
]
