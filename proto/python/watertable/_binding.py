"""Keeps a client with one cluster: the first that answers it."""

import threading
from typing import Any

import grpc

_HEADER = "watertable-cluster"


class OtherCluster(grpc.RpcError):
    """A node of another cluster has answered."""

    def code(self) -> grpc.StatusCode:
        return grpc.StatusCode.ABORTED

    def details(self) -> str:
        return "the node belongs to another cluster"


class Binding:
    """A client's cluster. It follows a recovery, and is left only when all addresses have answered for others."""

    def __init__(self, addresses: set[str]) -> None:
        self.cluster: str | None = None
        self._addresses = addresses
        self._strangers: set[str] = set()
        self._lock = threading.Lock()

    @property
    def has_left(self) -> bool:
        """Whether the client has left its cluster, and has no other yet. Only a given address may then name one."""
        return self.cluster is None and bool(self._strangers)

    def admits(self, address: str, named: str) -> bool:
        """Takes note of an answer. Returns whether it is of this cluster."""
        with self._lock:
            if self.has_left and address not in self._addresses:
                return False
            if self.cluster is None or f"{named}.".startswith(f"{self.cluster}."):
                self.cluster = named
                self._strangers.clear()
                return True
            self._strangers.add(address)
            if self._strangers >= self._addresses:
                self.cluster = None
            return False


class Binder(grpc.UnaryUnaryClientInterceptor):
    """Names the cluster in the calls to one address, and reads it from their answers. Streams are left alone: a
    callback would keep one open that its reader has dropped."""

    def __init__(self, address: str, binding: Binding) -> None:
        self._address = address
        self._binding = binding

    def metadata(self) -> list[tuple[str, str]]:
        cluster = self._binding.cluster
        return [(_HEADER, cluster)] if cluster else []

    def _check(self, call: grpc.Call) -> None:
        if not self._admits(call.initial_metadata()):
            raise OtherCluster

    def _admits(self, metadata: Any) -> bool:
        named = dict(metadata or ()).get(_HEADER)
        return named is None or self._binding.admits(self._address, named)

    def intercept_unary_unary(self, continuation: Any, client_call_details: Any, request: Any) -> Any:
        metadata = [*(client_call_details.metadata or ()), *self.metadata()]
        call = continuation(client_call_details._replace(metadata=metadata), request)
        if call.done():
            self._check(call)
            self._admits(call.trailing_metadata())
        else:
            call.add_done_callback(lambda done: self._admits(done.initial_metadata() or done.trailing_metadata()))
        return call
