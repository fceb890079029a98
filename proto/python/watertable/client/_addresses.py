"""The addresses that a client knows, and the order in which it tries them."""

import threading
import time
from collections.abc import Sequence

_DISCOVERY_SECONDS = 60


class Addresses:
    """The given addresses, called seeds, and those that the cluster has named. The latter may be out of reach."""

    def __init__(self, seeds: Sequence[str]) -> None:
        self.seeds = list(dict.fromkeys(seeds))
        # The node in use. None: it has failed, and the next call chooses another.
        self.current: str | None = self.seeds[0]
        # All addresses, with the one that was chosen last at the end.
        self._queue = [*self.seeds[1:], self.seeds[0]]
        self._discovery_due = 0.0
        self._lock = threading.RLock()

    @property
    def is_discovery_due(self) -> bool:
        return self._discovery_due <= time.monotonic()

    def discover(self, named: Sequence[str]) -> None:
        """Replaces the addresses that the cluster has named before."""
        with self._lock:
            self._discovery_due = time.monotonic() + _DISCOVERY_SECONDS
            kept = [address for address in self._queue if address in self.seeds or address in named]
            new = [address for address in named if address not in kept]
            self._queue = [*kept[:-1], *new, *kept[-1:]]

    def rotate(self, only_seeds: bool) -> str:
        """Returns the address that has waited longest."""
        with self._lock:
            chosen = next(address for address in self._queue if address in self.seeds or not only_seeds)
            self._queue.remove(chosen)
            self._queue.append(chosen)
            return chosen
