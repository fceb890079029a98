"""What the client takes and returns, and its conversion to messages."""

import base64
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta, timezone
from typing import Any, Literal, SupportsFloat, cast, get_args

from google.protobuf.message import DecodeError

from ..v1 import items_pb2 as items
from ..v1 import streams_pb2 as streams
from ..v1 import tables_pb2 as tables
from ..values import decode, encode
from . import errors

Item = dict[str, Any]
Attributes = Mapping[str, Any]
Names = Mapping[str, str] | None
View = Literal["KEYS_ONLY", "NEW_IMAGE", "OLD_IMAGE", "NEW_AND_OLD_IMAGES"]
Distance = Literal["COSINE", "EUCLIDEAN", "DOT_PRODUCT"]
# A numpy array is no Sequence.
Vector = Iterable[SupportsFloat]


def time_of(millis: int) -> datetime:
    return datetime.fromtimestamp(millis / 1000, timezone.utc)


def millis_of(interval: timedelta | None) -> int:
    return 0 if interval is None else max(1, interval // timedelta(milliseconds=1))


def optional_item(message: Any, field: str) -> Item | None:
    return decode(getattr(message, field)) if message.HasField(field) else None


def placeholders(values: Attributes | None, names: Names) -> dict[str, Any]:
    encoded = encode(dict(values)).attributes if values else None
    return {"expression_attribute_values": encoded, "expression_attribute_names": names}


def key_attribute(text: str) -> tables.KeyAttribute:
    name, _, kind = text.rpartition(":")
    if not name or kind not in ("S", "N", "B"):
        raise ValueError(f"a key is NAME:S, NAME:N or NAME:B, not {text!r}")
    return tables.KeyAttribute(name=name, type=tables.ScalarType.Value(f"SCALAR_TYPE_{kind}"))


def key_text(key: tables.KeyAttribute) -> str:
    return f"{key.name}:{tables.ScalarType.Name(key.type)[-1]}"


def projection_type(include: Sequence[str] | None) -> tables.ProjectionType.ValueType:
    if include is None:
        return tables.PROJECTION_TYPE_ALL
    return tables.PROJECTION_TYPE_INCLUDE if include else tables.PROJECTION_TYPE_KEYS_ONLY


def unsigned(name: str, number: int) -> int:
    """A number for a field of 32 bits. The node checks its actual limits."""
    if not 0 <= number < 2**32:
        raise errors.Rejected(f"{name} is out of range: {number}", "ValidationException")
    return number


def components(vector: Vector) -> list[float]:
    if isinstance(vector, (str, bytes, bytearray)):
        raise TypeError(f"a vector is a sequence of numbers, not a {type(vector).__name__}")
    # That is faster for a numpy array, and makes the rows of a matrix lists, which are refused.
    numbers = list(vector.tolist() if hasattr(vector, "tolist") else vector)
    for number in numbers:
        if not hasattr(number, "__float__"):
            raise TypeError(f"a vector is a sequence of numbers, but this one has a {type(number).__name__}")
    return [float(number) for number in numbers]


def stream_specification(view: View | None) -> tables.StreamSpecification:
    kind = tables.StreamViewType.Value(f"STREAM_VIEW_TYPE_{view or 'UNSPECIFIED'}")
    return tables.StreamSpecification(enabled=view is not None, view_type=kind)


@dataclass(frozen=True)
class Index:
    """Its keys are written as "city:S". `include`: what it has besides keys; None: all."""

    name: str
    key: str
    sort: str | None = None
    include: Sequence[str] | None = None
    local: bool = False

    def message(self) -> tables.Index:
        return tables.Index(
            index_name=self.name,
            kind=tables.INDEX_KIND_LOCAL if self.local else tables.INDEX_KIND_GLOBAL,
            partition_key=[key_attribute(self.key)],
            sort_key=[key_attribute(self.sort)] if self.sort else [],
            projection_type=projection_type(self.include),
            non_key_attributes=self.include,
        )


@dataclass(frozen=True)
class VectorIndex:
    """Finds the items whose `attribute`, a list of `dimensions` numbers, is nearest to a given vector."""

    name: str
    attribute: str
    # 1 to 4,096.
    dimensions: int
    distance: Distance = "COSINE"
    # A partition key, such as "tenant:S". Each search must then name one value of it, and finds only items with that.
    key: str | None = None
    # The attributes on which a search may have other conditions, such as "year:N".
    filters: Sequence[str] = ()
    # What a search can return besides the attributes above and the table's key; None: all.
    include: Sequence[str] | None = None

    def message(self) -> tables.VectorIndex:
        if self.distance not in get_args(Distance):
            message = f"a distance is COSINE, EUCLIDEAN or DOT_PRODUCT, not {self.distance!r}"
            raise errors.Rejected(message, "ValidationException")
        return tables.VectorIndex(
            index_name=self.name,
            vector_attribute=self.attribute,
            dimensions=unsigned("dimensions", self.dimensions),
            distance_function=tables.DistanceFunction.Value(f"DISTANCE_FUNCTION_{self.distance}"),
            partition_key=key_attribute(self.key) if self.key else None,
            filters=[key_attribute(text) for text in self.filters],
            projection_type=projection_type(self.include),
            non_key_attributes=self.include,
        )

    @classmethod
    def of(cls, index: tables.VectorIndex) -> "VectorIndex":
        distance = tables.DistanceFunction.Name(index.distance_function).removeprefix("DISTANCE_FUNCTION_")
        includes_all = index.projection_type == tables.PROJECTION_TYPE_ALL
        return cls(
            name=index.index_name,
            attribute=index.vector_attribute,
            dimensions=index.dimensions,
            distance=cast(Distance, distance),
            key=key_text(index.partition_key) if index.HasField("partition_key") else None,
            filters=tuple(map(key_text, index.filters)),
            include=None if includes_all else tuple(index.non_key_attributes),
        )


@dataclass(frozen=True)
class VectorIndexInfo:
    index: VectorIndex
    # "CREATING", or "ACTIVE" once it can be searched.
    status: str

    @classmethod
    def of(cls, described: tables.VectorIndexDescription) -> "VectorIndexInfo":
        status = tables.IndexStatus.Name(described.status).removeprefix("INDEX_STATUS_")
        return cls(VectorIndex.of(described.index), status)


@dataclass(frozen=True)
class SearchResult:
    item: Item
    # By the index's distance function. Lower is nearer, except with "DOT_PRODUCT".
    score: float


@dataclass(frozen=True)
class TableInfo:
    name: str
    status: str
    key: str
    sort: str | None
    # The view type, while the stream is on.
    stream: str | None
    stream_arn: str | None
    time_to_live: str | None
    indexes: list[str]
    partitions: int
    # Whether its changes name their writer.
    record_writers: bool = False
    # In the order of their creation. They are not in `indexes`.
    vector_indexes: list[VectorIndexInfo] = field(default_factory=list)

    @classmethod
    def of(cls, table: tables.TableDescription) -> "TableInfo":
        view = tables.StreamViewType.Name(table.stream.view_type).removeprefix("STREAM_VIEW_TYPE_")
        return cls(
            name=table.table_name,
            status=tables.TableStatus.Name(table.status).removeprefix("TABLE_STATUS_"),
            key=key_text(table.key_schema.partition_key),
            sort=key_text(table.key_schema.sort_key) if table.key_schema.HasField("sort_key") else None,
            stream=view if table.stream.enabled else None,
            stream_arn=table.latest_stream_arn or None,
            time_to_live=table.time_to_live.attribute_name if table.time_to_live.enabled else None,
            indexes=[it.index.index_name for it in table.indexes],
            partitions=len(table.partitions),
            record_writers=table.record_writers,
            vector_indexes=[VectorIndexInfo.of(described) for described in table.vector_indexes],
        )


@dataclass(frozen=True)
class Page:
    """With a filter, it may have fewer items than its limit, or none, although more pages follow."""

    items: list[Item]
    # Continues after this page; None: this is the last. It is safe in a URL. It encodes a key, and does not hide it.
    cursor: str | None

    @classmethod
    def of(cls, response: Any) -> "Page":
        cursor = None
        if response.HasField("last_evaluated_key"):
            cursor = base64.urlsafe_b64encode(response.last_evaluated_key.SerializeToString()).decode().rstrip("=")
        return cls([decode(item) for item in response.items], cursor)


def key_of_cursor(cursor: str) -> items.Item:
    try:
        key = items.Item.FromString(base64.b64decode(cursor + "=" * (-len(cursor) % 4), b"-_", validate=True))
    except (ValueError, DecodeError):
        key = items.Item()
    if not key.attributes:
        raise errors.Rejected(
            "the cursor is not valid: pass that of the previous page unchanged", "ValidationException"
        )
    return key


@dataclass(frozen=True)
class Writer:
    """Who made a change."""

    # The name of the access key, or its id if it has no name. Other writers are in parentheses, such as "(expiry)".
    name: str
    # The W3C traceparent of the request, if it had a valid one.
    traceparent: str | None = None

    @classmethod
    def of(cls, writer: streams.Writer) -> "Writer":
        return cls(writer.name, writer.traceparent or None)


@dataclass(frozen=True)
class Change:
    # "INSERT", "MODIFY" or "REMOVE".
    event: str
    key: Item
    new: Item | None
    old: Item | None
    # The same each time that the change is read.
    id: str
    sequence_number: str
    time: datetime
    is_expiry: bool
    transaction_id: str | None
    # When it counts: the same for all changes of a transaction. Resolved times refer to this.
    committed: datetime
    # None unless the table recorded writers at the time.
    writer: Writer | None = None

    @classmethod
    def of(cls, record: streams.Record) -> "Change":
        return cls(
            event=streams.EventName.Name(record.event_name).removeprefix("EVENT_NAME_"),
            key=decode(record.keys),
            new=optional_item(record, "new_image"),
            old=optional_item(record, "old_image"),
            id=record.event_id,
            sequence_number=record.sequence_number,
            time=time_of(record.created_ms),
            committed=time_of(record.committed_ms),
            is_expiry=record.is_expiry,
            transaction_id=record.transaction.id or None,
            writer=Writer.of(record.writer) if record.HasField("writer") else None,
        )
