"""Finds the partition of a key. docs/grpc-clients.md describes the hash."""

import bisect
from collections.abc import Mapping
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any

import xxhash

_EXPONENTS = range(-130, 126)


def _ordered(number: Decimal) -> bytes:
    digits = "".join(map(str, number.as_tuple().digits)).rstrip("0")
    if not digits or number.adjusted() not in _EXPONENTS:
        return b"\1"
    pairs = [2 * int(digits[at : at + 2].ljust(2, "0")) + (at + 2 < len(digits)) for at in range(0, len(digits), 2)]
    flip = 0xFF if number < 0 else 0
    return bytes([0 if flip else 2, *(byte ^ flip for byte in [number.adjusted() - _EXPONENTS[0], *pairs])])


def partition_hash(value: object) -> int:
    """Of a value that no key can have, it is any."""
    if isinstance(value, str | bytes):
        data = value.encode() if isinstance(value, str) else value
        return xxhash.xxh3_64_intdigest(data.replace(b"\0", b"\0\xff") + b"\0\1")
    if isinstance(value, int | float | Decimal) and not isinstance(value, bool):
        return xxhash.xxh3_64_intdigest(_ordered(Decimal(str(value))))
    return 0


@dataclass
class Routes:
    """The leaders of a table's partitions."""

    expires: float = 0
    key: str = ""
    last_hashes: list[int] = field(default_factory=list)
    addresses: list[str] = field(default_factory=list)

    def leader_of(self, item: Mapping[str, Any]) -> str | None:
        at = bisect.bisect_left(self.last_hashes, partition_hash(item.get(self.key))) if self.addresses[1:] else 0
        return self.addresses[at] if at < len(self.addresses) else None
