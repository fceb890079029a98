"""Chooses a node for each call, signs it, and repeats it."""

import itertools
import re
import time
import uuid
from collections.abc import Mapping, Sequence
from typing import Any, TypeVar

from google.protobuf.message import Message

from .._binding import Binding
from .._signing import signature
from ..v1 import tables_pb2 as tables
from . import errors
from ._addresses import Addresses
from ._retry import Failure, Intent, pause_seconds
from ._routing import Routes
from ._streams import Reply, Stream
from ._transport import Transport

R = TypeVar("R", bound=Message)

_CLUSTER = "watertable-cluster"
_NODES = "watertable-nodes"
_HEALTH_CHECK = "/grpc.health.v1.Health/Check"
# A traceparent often comes from a stranger's request. gRPC would fail the write for other characters, or a huge value.
_SENDABLE_TRACEPARENT = re.compile(r"[!-~]{1,512}")
_ATTEMPT_SECONDS = 5
# A node remembers an idempotency key for three minutes.
_TIMEOUT_SECONDS_MAX = 150
_ROUTES_SECONDS = 10
# How long a leader has to show that it can be reached from here, and how long it is avoided otherwise.
_PROBE_SECONDS, _AVOIDED_SECONDS = 1, 30


def _trace_metadata(traceparent: str | None) -> list[tuple[str, str]]:
    return [("traceparent", traceparent)] if traceparent and _SENDABLE_TRACEPARENT.fullmatch(traceparent) else []


class Nodes:
    def __init__(self, addresses: Sequence[str], access_key: str | None, timeout: float, transport: Transport) -> None:
        if not addresses or not 0 < timeout <= _TIMEOUT_SECONDS_MAX:
            raise ValueError(f"give an address, and a timeout of up to {_TIMEOUT_SECONDS_MAX} seconds")
        if access_key and ":" not in access_key:
            raise ValueError("an access key is ID:SECRET")
        self.timeout, self.transport = timeout, transport
        self._addresses = Addresses(addresses)
        self._access_key = access_key
        self._binding = Binding(set(addresses))
        self._routes: dict[str, Routes] = {}
        self._reached: set[str] = set()
        self._avoided_until: dict[str, float] = {}
        self._has_connected = False
        self.is_closed = False
        # The loops that need the connections until they have stopped.
        self._holders: set[object] = set()

    async def close(self) -> None:
        """It does not wait for holders, because a signal handler may call it on a holder's thread."""
        self.is_closed = True
        if not self._holders:
            await self.transport.close()

    def hold(self, holder: object) -> None:
        self._holders.add(holder)

    async def release(self, holder: object) -> None:
        self._holders.discard(holder)
        if self.is_closed:
            await self.close()

    async def choose(self) -> str:
        """The address of the node in use."""
        address = self._addresses.current
        # Any cluster may listen at an address that the former cluster has named.
        only_seeds = self._binding.has_left
        if address is None or (only_seeds and address not in self._addresses.seeds):
            address = self._addresses.rotate(only_seeds)
            # A write to an address that is out of reach would time out, and so become unknown.
            if address not in self._addresses.seeds and not await self._answers(address):
                address = self._addresses.rotate(only_seeds=True)
            self._addresses.current = address
        return address

    def leave(self, address: str) -> None:
        """Has the next call choose another node, if this is the one in use."""
        if address == self._addresses.current:
            self._addresses.current = None

    async def _answers(self, address: str) -> bool:
        metadata = self._metadata(address, _HEALTH_CHECK)
        reply = await self.transport.call(address, _HEALTH_CHECK, b"", metadata, _PROBE_SECONDS)
        return self.judge(address, reply) is None

    def _metadata(self, address: str, path: str) -> list[tuple[str, str]]:
        signed = signature(self._access_key, address, path, int(time.time())) if self._access_key else ()
        metadata = [*signed]
        if cluster := self._binding.cluster:
            metadata.append((_CLUSTER, cluster))
        if self._addresses.is_discovery_due:
            metadata.append((_NODES, "?"))
        return metadata

    def open(self, address: str, method: str, reads_ahead: bool) -> Stream:
        path = f"/watertable.v1.{method}"
        return self.transport.open(address, path, self._metadata(address, path), reads_ahead)

    def judge(self, address: str, reply: Reply) -> Failure | None:
        """Takes note of a reply. Returns what is wrong with it."""
        failure = None if reply.code == "OK" else Failure.of(reply)
        if (cluster := reply.metadata.get(_CLUSTER)) and not self._binding.admits(address, cluster):
            code = "UNAVAILABLE" if failure and failure.code == "UNAVAILABLE" else "ABORTED"
            failure = Failure(code, f"{address} belongs to another cluster", "OtherCluster")
        self._has_connected |= not (failure and failure.is_unsent)
        if failure is None:
            self._reached.add(address)
            if (named := reply.metadata.get(_NODES)) and self._addresses.is_discovery_due:
                self._addresses.discover(named.split(","))
        elif not failure.is_rejection and not failure.is_busy:
            self._reached.discard(address)
            self.leave(address)
        return failure

    async def pause(self, attempt: int, deadline: float) -> bool:
        """Waits before the next attempt. Returns False if there is to be none."""
        seconds = pause_seconds(attempt)
        finds_nobody = not self._has_connected and attempt >= len(self._addresses.seeds) + 5
        if finds_nobody or time.monotonic() + seconds >= deadline:
            return False
        await self.transport.sleep(seconds)
        return True

    def _attempt_seconds(self, intent: Intent) -> float:
        # A write that is cut short would become unknown.
        if intent is Intent.WRITE:
            return self.timeout
        seconds = min(_ATTEMPT_SECONDS, self.timeout)
        # A search that is cut short starts over. The other half of the time is left for another node.
        if intent is Intent.SEARCH:
            return max(seconds, self.timeout / 2)
        return seconds

    async def _attempt(
        self, address: str, method: str, request: bytes, seconds: float, more: Sequence[tuple[str, str]] = ()
    ) -> bytes | Failure:
        path = f"/watertable.v1.{method}"
        reply = await self.transport.call(address, path, request, [*self._metadata(address, path), *more], seconds)
        return self.judge(address, reply) or reply.message or b""

    async def _leader(self, table: str, item: Mapping[str, Any]) -> str:
        """The leader of an item if that is known and answers, and otherwise the node in use."""
        routes = self._routes.setdefault(table, Routes())
        request = tables.DescribeTableRequest(table_name=table).SerializeToString
        if routes.expires < time.monotonic():
            routes.expires = time.monotonic() + _ROUTES_SECONDS
            answer = await self._attempt(await self.choose(), "Tables/DescribeTable", request(), _PROBE_SECONDS)
            if isinstance(answer, bytes):
                described = tables.DescribeTableResponse.FromString(answer).table
                partitions = sorted(described.partitions, key=lambda it: it.last_hash)
                hashes, addresses = [it.last_hash for it in partitions], [it.leader_address for it in partitions]
                routes = Routes(routes.expires, described.key_schema.partition_key.name, hashes, addresses)
                self._routes[table] = routes
        leader = None if self._binding.has_left else routes.leader_of(item)
        if leader and leader not in self._reached and self._avoided_until.get(leader, 0) < time.monotonic():
            self._avoided_until[leader] = time.monotonic() + _AVOIDED_SECONDS
            if isinstance(await self._attempt(leader, "Tables/DescribeTable", request(), _PROBE_SECONDS), bytes):
                self._avoided_until.pop(leader, None)
        return leader if leader and leader in self._reached else await self.choose()

    async def call(
        self,
        method: str,
        request: Message,
        response: type[R],
        intent: Intent,
        item: tuple[str, Mapping[str, Any]] | None = None,
        *,
        traceparent: str | None = None,
    ) -> R:
        """`item`: the table and the key whose leader should get the call."""
        data, key = request.SerializeToString(), uuid.uuid4().hex
        trace = _trace_metadata(traceparent)
        deadline, is_in_doubt = time.monotonic() + self.timeout, False
        for attempt in itertools.count(1):
            address = await self._leader(*item) if item and attempt == 1 else await self.choose()
            once = [("idempotency-key", key), ("attempt", str(attempt))] if intent is Intent.WRITE_ONCE else []
            answer = await self._attempt(address, method, data, self._attempt_seconds(intent), [*once, *trace])
            if isinstance(answer, bytes):
                return response.FromString(answer)
            is_in_doubt |= intent in (Intent.WRITE, Intent.WRITE_ONCE) and answer.may_have_happened
            if item and not answer.is_rejection and not answer.is_busy:
                self._routes.pop(item[0], None)
            if answer.is_busy and answer.is_rejection and not is_in_doubt:
                key = uuid.uuid4().hex  # the leader remembers a conflict as the response to this key
            elif not answer.is_repeated(intent):
                break
            if not await self.pause(attempt, deadline):
                break
        assert isinstance(answer, Failure)
        if answer.code == "NOT_FOUND" and (table := getattr(request, "table_name", "")) not in answer.message:
            answer.message += f": {table}"
        raise answer.error(is_in_doubt)

    async def repeat(self, attempt: int, deadline: float, error: errors.Error) -> None:
        """Waits before what a node has left undone is asked for again. Raises the error if the time is over."""
        if not await self.pause(attempt, deadline):
            raise error
