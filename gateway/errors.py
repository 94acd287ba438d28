"""Why a read through the gateway returns no plaintext: one exception for each reason.

No message names a record, a person or a key. Must not know HTTP.
"""

from typing import Final

from ledger.access.decision import Decision


class ReadError(Exception):  # noqa: N818 - the base of those below
    """`code` is stable."""

    code: str

    def __init__(self, code: str) -> None:
        super().__init__(code)
        self.code = code


class Denied(ReadError):
    """The ledger's decision is to deny; `decision` explains why."""

    def __init__(self, decision: Decision) -> None:
        super().__init__("access.denied")
        self.decision = decision


class Unknown(ReadError):
    """There is no such record, version or patient."""

    def __init__(self, code: str = "record.unknown") -> None:
        super().__init__(code)


class Erased(ReadError):
    """It is erased, or its erasure is pending."""

    def __init__(self) -> None:
        super().__init__("record.erased")


class Retracted(ReadError):
    """Entered in error: this version has no content."""

    def __init__(self) -> None:
        super().__init__("record.retracted")


class TooLarge(ReadError):
    """Larger than what is opened in one piece: read less, or use a stream."""

    def __init__(self) -> None:
        super().__init__("read.too_large")


class Unreadable(ReadError):
    """The sealed content does not match what the chain says about it; `code` says how."""


class Unavailable(ReadError):
    """Not available now, perhaps later. `cause` is a sentence for people."""

    def __init__(self, code: str, cause: str, retry_after_s: int = 1) -> None:
        super().__init__(code)
        self.cause = cause
        self.retry_after_s = retry_after_s


NO_QUORUM: Final = "network.no_quorum"
