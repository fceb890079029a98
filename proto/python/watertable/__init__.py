"""The gRPC client of Watertable. The generated messages and stubs of all calls are in `watertable.v1`."""

import hashlib
import hmac
import itertools
import queue
import time
import uuid
from collections.abc import Iterator

import grpc

from ._binding import Binder, Binding
from .v1 import consumers_pb2 as consumers, items_pb2 as items, streams_pb2 as streams, tables_pb2 as tables
from .v1.consumers_pb2_grpc import ConsumersStub
from .v1.items_pb2_grpc import ItemsStub
from .v1.streams_pb2_grpc import StreamsStub
from .v1.tables_pb2_grpc import TablesStub
from .values import decode, encode

__all__ = ["Cluster", "Gap", "Table", "decode", "encode"]

_ATTEMPT_SECONDS, _PATIENCE_SECONDS, _PAUSE_SECONDS = 5, 30, 0.2
_CREDIT = 1000
_PASSING = {"UNAVAILABLE", "ABORTED", "DEADLINE_EXCEEDED", "RESOURCE_EXHAUSTED"}
_OPTIONS = [
    ("grpc.keepalive_time_ms", 5000), ("grpc.keepalive_timeout_ms", 5000), ("grpc.http2.max_pings_without_data", 0),
    ("grpc.http2.ping_timeout_ms", 5000), ("grpc.max_reconnect_backoff_ms", 1000), ("grpc.max_receive_message_length", 32 << 20),
]


class Gap(Exception):
    """A consumer has missed changes: they were trimmed, or the stream was off. Or a recovery may have lost some."""


class _Signer(grpc.UnaryUnaryClientInterceptor, grpc.UnaryStreamClientInterceptor, grpc.StreamStreamClientInterceptor):
    """Signs calls with AWS's Signature Version 4."""

    def __init__(self, address, access_key):
        self.address, (self.id, self.secret) = address, access_key.split(":", 1)

    def sign(self, proceed, details, request):
        date = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        scope = f"{date[:8]}/any/watertable/aws4_request"
        canonical = f"POST\n{details.method}\n\nhost:{self.address}\nx-amz-date:{date}\n\nhost;x-amz-date\nUNSIGNED-PAYLOAD"
        digest = f"AWS4{self.secret}".encode()
        for text in [*scope.split("/"), f"AWS4-HMAC-SHA256\n{date}\n{scope}\n{hashlib.sha256(canonical.encode()).hexdigest()}"]:
            digest = hmac.digest(digest, text.encode(), "sha256")
        signed = f"AWS4-HMAC-SHA256 Credential={self.id}/{scope}, SignedHeaders=host;x-amz-date, Signature={digest.hex()}"
        metadata = [*(details.metadata or ()), ("x-amz-date", date), ("authorization", signed)]
        return proceed(details._replace(metadata=metadata), request)

    intercept_unary_unary = intercept_unary_stream = intercept_stream_stream = sign


class Cluster:
    """The nodes at these addresses, "host:port". `access_key` is "ID:SECRET". With `ca`, in PEM, it uses TLS."""

    def __init__(self, *addresses: str, access_key: str | None = None, ca: bytes | None = None):
        addresses = [one for given in addresses for one in ([given] if isinstance(given, str) else given)] or ("127.0.0.1:8000",)
        binding = Binding(set(addresses))
        self._binders = {}

        def connect(address):
            if ca:
                channel = grpc.secure_channel(address, grpc.ssl_channel_credentials(ca), _OPTIONS)
            else:
                channel = grpc.insecure_channel(address, _OPTIONS)
            binder = Binder(address, binding)
            channel = grpc.intercept_channel(channel, binder, *([_Signer(address, access_key)] if access_key else []))
            self._binders[channel] = binder
            return channel

        self._channels, self._turn = [connect(address) for address in addresses], 0

    @property
    def channel(self) -> grpc.Channel:
        """A channel for any stub. It leads to the node in use."""
        return self._channels[self._turn % len(self._channels)]

    def table(self, name: str) -> "Table":
        return Table(self, name)

    def close(self) -> None:
        for channel in self._channels:
            channel.close()

    def _follow(self, answers, may_write: bool = False):
        """Yields `answers(channel)`. After a passing error it starts them again at the next node."""
        deadline, is_sent = None, False
        while True:
            turn = self._turn
            try:
                for answer in answers(self.channel):
                    deadline = None
                    yield answer
                return
            except grpc.RpcError as error:
                if error.code().name not in _PASSING:
                    raise
                is_sent |= not error.details().startswith("failed to connect to all addresses")
                deadline = deadline or time.monotonic() + _PATIENCE_SECONDS
                if time.monotonic() > deadline:
                    outcome = "; a write may have happened" if may_write and is_sent else ""
                    raise TimeoutError(f"no node answers{outcome}: {error.details()}") from error
            self._turn = turn + 1
            time.sleep(_PAUSE_SECONDS)

    def _call(self, stub, method, request):
        key, attempts = uuid.uuid4().hex, itertools.count(1)

        def attempt(channel):
            metadata = [("idempotency-key", key), ("attempt", str(next(attempts)))]
            yield getattr(stub(channel), method)(request, timeout=_ATTEMPT_SECONDS, metadata=metadata)

        return next(self._follow(attempt, may_write=method not in ("GetItem", "DescribeTable")))


class Table:
    """A table. Its calls go on at another node when one is lost, and raise TimeoutError after 30 s without any."""

    def __init__(self, cluster: Cluster, name: str):
        self._cluster, self.name = cluster, name

    def put(self, item: dict) -> None:
        self._cluster._call(ItemsStub, "PutItem", items.PutItemRequest(table_name=self.name, item=encode(item)))

    def get(self, key: dict) -> dict | None:
        """A strongly consistent read."""
        request = items.GetItemRequest(table_name=self.name, key=encode(key), consistent_read=True)
        answer = self._cluster._call(ItemsStub, "GetItem", request)
        return decode(answer.item) if answer.HasField("item") else None

    def changes(self, since_ms: int | None = None) -> Iterator[streams.Record]:
        """Each change once, in order per key, from the oldest kept or from a time, until the stream is turned off."""
        table = self._cluster._call(TablesStub, "DescribeTable", tables.DescribeTableRequest(table_name=self.name)).table
        if not table.latest_stream_arn:
            raise ValueError(f"table {self.name} has no stream")
        start = streams.SHARD_ITERATOR_TYPE_TRIM_HORIZON if since_ms is None else streams.SHARD_ITERATOR_TYPE_AT_TIMESTAMP
        seen = {}

        def subscribe(channel):
            binder = self._cluster._binders[channel]
            call = StreamsStub(channel).Subscribe(streams.SubscribeRequest(
                stream_arn=table.latest_stream_arn, start=start, timestamp_ms=since_ms, resume=seen.values()), metadata=binder.metadata())
            try:
                yield from binder.answers(call)
            finally:
                call.cancel()

        for page in self._cluster._follow(subscribe):
            for position in page.starts:
                seen.setdefault(position.shard_id, position)
            for shard_id in page.superseded:
                seen.pop(shard_id, None)
            for record in page.records:
                seen[page.shard_id] = streams.ShardPosition(shard_id=page.shard_id, sequence_number=record.sequence_number)
                yield record

    def consume(self, name: str, skip_gaps: bool = False) -> Iterator[streams.Record]:
        """This program's share of the changes, at least once. A batch is acknowledged when the loop has finished it."""
        def take_part(channel):
            requests = queue.SimpleQueue()
            requests.put(consumers.ConsumeRequest(open=consumers.OpenConsumer(table_name=self.name, name=name, credit=_CREDIT)))
            binder = self._cluster._binders[channel]
            call = ConsumersStub(channel).Consume(iter(requests.get, None), metadata=binder.metadata())
            try:
                for batch in (answer.batch for answer in binder.answers(call)):
                    if batch.copied:
                        raise ValueError(f"consumer {name} is copying the table: read it with ConsumersStub")
                    if batch.gap and not skip_gaps:
                        raise Gap(f"consumer {name} has missed changes; skip_gaps=True goes on")
                    if batch.recovered and not skip_gaps:
                        raise Gap(f"a recovery may have lost changes that consumer {name} had got; skip_gaps=True goes on")
                    yield batch.records
                    if batch.records or batch.gap or batch.recovered or batch.copy_end:
                        done = consumers.Acknowledge(shard_id=batch.shard_id, batch=batch.batch)
                        requests.put(consumers.ConsumeRequest(acknowledge=done))
                        requests.put(consumers.ConsumeRequest(credit=len(batch.records)))
            finally:
                requests.put(None)
                call.cancel()

        for records in self._cluster._follow(take_part):
            yield from records
