"""Exceptions for failed record reads. Messages never identify a record, person or key."""
# ruff: noqa: N818 - each name completes "the record is ..."

from typing import Final

from ledger.access.decision import Decision


class ReadError(Exception):
    """Base class for failed record reads. `code` is a stable error code."""

    code: str

    def __init__(self, code: str) -> None:
        super().__init__(code)
        self.code = code


class Denied(ReadError):
    """The ledger's access rules deny the read; `decision` explains why."""

    def __init__(self, decision: Decision) -> None:
        super().__init__("access.denied")
        self.decision = decision


class Unknown(ReadError):
    """The record, version or patient does not exist."""

    def __init__(self, code: str = "record.unknown") -> None:
        super().__init__(code)


class Erased(ReadError):
    """The record has been erased, or its erasure is pending."""

    def __init__(self) -> None:
        super().__init__("record.erased")


class Retracted(ReadError):
    """The record version was retracted (entered in error) and has no content."""

    def __init__(self) -> None:
        super().__init__("record.retracted")


class TooLarge(ReadError):
    """The content is too large to decrypt in memory. Read fewer records or use a stream."""

    def __init__(self) -> None:
        super().__init__("read.too_large")


class Unreadable(ReadError):
    """The content failed verification or is not valid FHIR; `code` names the failed check."""


class Unavailable(ReadError):
    """The record is temporarily unavailable. `cause` is a human-readable explanation."""

    def __init__(self, code: str, cause: str, retry_after_s: int = 1) -> None:
        super().__init__(code)
        self.cause = cause
        self.retry_after_s = retry_after_s


NO_QUORUM: Final = "network.no_quorum"
