"""A streaming call that goes on at another node when it breaks."""

import time

from ._nodes import Nodes
from ._retry import Failure
from ._streams import Reply, Stream

ENDED = Failure("UNAVAILABLE", "the node has ended the call", "")
# Each call's first message comes at once, so a node that sends none is frozen.
_FIRST_MESSAGE_SECONDS = 10
_SILENT = Reply(None, {}, "DEADLINE_EXCEEDED", "the node has not answered")


def deadline_after(seconds: float | None) -> float | None:
    return None if seconds is None else time.monotonic() + seconds


class Link:
    def __init__(self, nodes: Nodes, method: str, reads_ahead: bool) -> None:
        self._nodes = nodes
        self._method = method
        self._reads_ahead = reads_ahead
        self.stream: Stream | None = None
        self._address = ""
        self._first_message_deadline: float | None = None
        self._failures = 0
        self._recovery_deadline = 0.0

    async def open(self, *requests: bytes | None) -> None:
        self._address = await self._nodes.choose()
        stream = self._nodes.open(self._address, self._method, self._reads_ahead)
        for request in requests:
            stream.send(request)
        self._first_message_deadline = deadline_after(_FIRST_MESSAGE_SECONDS)
        self.stream = stream

    async def receive(self, deadline: float | None) -> bytes | Failure:
        """Raises TimeoutError at the deadline. The call then stays as it is."""
        stream = self.stream
        if not stream:
            return ENDED  # another thread has cancelled it
        reply = None
        while reply is None:
            limits = [limit for limit in (deadline, self._first_message_deadline) if limit is not None]
            reply = await stream.receive(max(0, min(limits) - time.monotonic()) if limits else None)
            if reply is None and _has_passed(self._first_message_deadline):
                reply = _SILENT
            if reply is None and _has_passed(deadline):
                raise TimeoutError("nothing has come in time")
        if stream is not self.stream:
            return ENDED  # its status says nothing about the node
        self._first_message_deadline = None
        failure = self._nodes.judge(self._address, reply)
        if failure or reply.message is None:
            self.cancel()
            return failure or ENDED
        self._failures = 0
        return reply.message

    async def recover(self, failure: Failure) -> None:
        """Waits until the call may be opened again, or raises the failure."""
        self._failures += 1
        if self._failures == 1:
            self._recovery_deadline = time.monotonic() + self._nodes.timeout
        if failure.is_rejection or not await self._nodes.pause(self._failures, self._recovery_deadline):
            self._failures = 0
            raise failure.error(is_in_doubt=False)

    def cancel(self) -> None:
        stream, self.stream = self.stream, None
        if stream:
            stream.cancel()


def _has_passed(deadline: float | None) -> bool:
    return deadline is not None and deadline <= time.monotonic()
