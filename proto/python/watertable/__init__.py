"""The gRPC client of Watertable is in `watertable.client`. The generated messages and stubs of all calls are in `watertable.v1`."""

import time

import grpc

from ._binding import Binder, Binding
from ._signing import signature
from .values import decode, encode

__all__ = ["Cluster", "decode", "encode"]

_OPTIONS = [
    ("grpc.keepalive_time_ms", 5000), ("grpc.keepalive_timeout_ms", 5000), ("grpc.http2.max_pings_without_data", 0),
    ("grpc.http2.ping_timeout_ms", 5000), ("grpc.max_reconnect_backoff_ms", 1000), ("grpc.max_receive_message_length", 32 << 20),
]


class _Signer(grpc.UnaryUnaryClientInterceptor, grpc.UnaryStreamClientInterceptor, grpc.StreamStreamClientInterceptor):
    """Signs calls with AWS's Signature Version 4."""

    def __init__(self, address, access_key):
        self.address, self.access_key = address, access_key

    def sign(self, proceed, details, request):
        signed = signature(self.access_key, self.address, details.method, int(time.time()))
        return proceed(details._replace(metadata=[*(details.metadata or ()), *signed]), request)

    intercept_unary_unary = intercept_unary_stream = intercept_stream_stream = sign


class Cluster:
    """A connection to the node at "host:port". `access_key` is "ID:SECRET". With `ca`, in PEM, it uses TLS."""

    def __init__(self, address: str = "127.0.0.1:8000", *, access_key: str | None = None, ca: bytes | None = None):
        if ca:
            channel = grpc.secure_channel(address, grpc.ssl_channel_credentials(ca), _OPTIONS)
        else:
            channel = grpc.insecure_channel(address, _OPTIONS)
        signers = [_Signer(address, access_key)] if access_key else []
        self._channel = grpc.intercept_channel(channel, Binder(address, Binding({address})), *signers)

    @property
    def channel(self) -> grpc.Channel:
        """A channel for any stub."""
        return self._channel

    def close(self) -> None:
        self._channel.close()
