"""Decides whether a failed attempt is repeated, and what its caller is told. `items.proto` describes the statuses."""

import enum
import random
from collections.abc import Iterator
from dataclasses import dataclass

from . import errors
from ._streams import Reply

_REJECTIONS = {
    "ALREADY_EXISTS",
    "DATA_LOSS",
    "FAILED_PRECONDITION",
    "INVALID_ARGUMENT",
    "NOT_FOUND",
    "OUT_OF_RANGE",
    "PERMISSION_DENIED",
    "UNAUTHENTICATED",
    "UNIMPLEMENTED",
}
# gRPC has no code for a call that has never left.
_UNSENT = ("failed to connect to all addresses", "DNS resolution failed", "errors resolving")
_KINDS = {
    "ConditionalCheckFailedException": errors.ConditionFailed,
    "ResourceNotFoundException": errors.NotFound,
    "TrimmedDataAccessException": errors.Gap,
}
# A repetition of a write that has happened is not rejected for these.
_VERDICTS = {"ConditionalCheckFailedException", "ValidationException"}


class Intent(enum.Enum):
    READ = enum.auto()
    # A read whose time grows with the table.
    SEARCH = enum.auto()
    WRITE = enum.auto()
    # A write that counts once, however often it is sent with one idempotency key.
    WRITE_ONCE = enum.auto()


def _fields(message: bytes, wanted: int) -> Iterator[bytes]:
    """The values of a field of google.rpc's messages, which have only integers and texts."""
    at = 0

    def integer() -> int:
        nonlocal at
        value = shift = 0
        while True:
            byte, at = message[at], at + 1
            value, shift = value | (byte & 127) << shift, shift + 7
            if byte < 128:
                return value

    while at < len(message):
        tag, value = integer(), integer()
        if tag & 7 == 2:
            at += value
            if tag >> 3 == wanted:
                yield message[at - value : at]


def _reason_of(reply: Reply) -> str:
    for detail in _fields(reply.metadata.get("grpc-status-details-bin", b""), 3):
        if next(_fields(detail, 1), b"").endswith(b"google.rpc.ErrorInfo"):
            return next(_fields(next(_fields(detail, 2), b""), 1), b"").decode()
    return ""


@dataclass
class Failure:
    code: str
    message: str
    # Empty unless a node has answered.
    reason: str

    @classmethod
    def of(cls, reply: Reply) -> "Failure":
        return cls(reply.code, reply.details, _reason_of(reply))

    @property
    def is_unsent(self) -> bool:
        return self.code == "UNAVAILABLE" and not self.reason and self.message.startswith(_UNSENT)

    @property
    def is_rejection(self) -> bool:
        return self.code in _REJECTIONS

    @property
    def is_busy(self) -> bool:
        """Whether the node is the right one, and has done nothing for now."""
        return self.reason in ("ThrottlingException", "TransactionConflictException")

    @property
    def may_have_happened(self) -> bool:
        is_refusal = bool(self.reason) and self.code in ("UNAVAILABLE", "RESOURCE_EXHAUSTED")
        return not (self.is_unsent or self.is_rejection or is_refusal)

    def is_repeated(self, intent: Intent) -> bool:
        return not self.is_rejection and not (intent is Intent.WRITE and self.may_have_happened)

    def error(self, is_in_doubt: bool) -> errors.Error:
        """`is_in_doubt`: whether this attempt of a write, or an earlier one, may have happened."""
        if is_in_doubt and self.reason not in _VERDICTS:
            return errors.Unknown(f"the write may have happened: {self.message}", self.reason)
        if self.is_rejection and not self.is_busy:
            return _KINDS.get(self.reason, errors.Rejected)(self.message, self.reason)
        return errors.Unavailable(self.message, self.reason)


def pause_seconds(attempt: int) -> float:
    return min(0.01 * 2.0 ** min(attempt, 10), 0.5) * random.uniform(0.5, 1)
