"""What a call can raise. Each error is one of Rejected, Unavailable and Unknown."""

from collections.abc import Sequence


class Error(Exception):
    """`reason` is DynamoDB's name of the error, if a node has given one."""

    def __init__(self, message: str, reason: str = "") -> None:
        super().__init__(message)
        self.reason = reason


class Rejected(Error):
    """The call has changed nothing, and would be rejected again as things are."""


class Unavailable(Error):
    """The call has changed nothing. It may succeed later."""


class Unknown(Error):
    """The write may have happened, or may still happen."""


class NotFound(Rejected):
    """There is no such table, index, stream or consumer."""


class ConditionFailed(Rejected):
    """The item does not meet the condition of a write."""


class Gap(Rejected):
    """A reader has missed changes, because they were trimmed or the stream was off. Or a recovery of the cluster may
    have lost changes that the reader had got."""


class Cancelled(Rejected):
    """A transaction has done nothing. `codes` has one for each write and then each acknowledgement, such as "None"."""

    def __init__(self, message: str, codes: Sequence[str] = ()) -> None:
        super().__init__(message, "TransactionCanceledException")
        self.codes = list(codes)

    @property
    def is_duplicate(self) -> bool:
        """Whether its batch is acknowledged already, or is another member's now. Then go on with the next batch."""
        return "AcknowledgementRefused" in self.codes
