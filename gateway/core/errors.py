"""Exceptions for failed record reads. Messages never identify a record, person or key."""
# ruff: noqa: N818 - each name completes "the record is ..."

from chain.errors import Kind, MedlockError
from ledger.access.decision import WHY, Decision


class ReadError(MedlockError):
    """Base class for failed record reads."""


class Denied(ReadError):
    """The ledger's access rules deny the read; `decision` explains why."""

    code, kind = "access.denied", Kind.DENIED

    def __init__(self, decision: Decision) -> None:
        super().__init__(cause=WHY[decision.why])
        self.decision = decision


class Unknown(ReadError):
    """The record, version or patient does not exist."""

    code, kind = "record.unknown", Kind.MISSING
    cause = "no resource of this type has this id"


class Erased(ReadError):
    """The record has been erased, or its erasure is pending."""

    code, kind = "record.erased", Kind.GONE
    cause = "the resource has been erased"


class Retracted(ReadError):
    """The record version was retracted (entered in error) and has no content."""

    code, kind = "record.retracted", Kind.GONE
    cause = "the resource was deleted as entered in error"


class TooLarge(ReadError):
    """The content is too large to decrypt in memory. Read fewer records or use a stream."""

    code, kind = "read.too_large", Kind.TOO_COSTLY
    cause = "the result is too large to read in one request"
    fix = "filter by type or date, or request smaller pages"


class Unreadable(ReadError):
    """The content failed verification or is not valid FHIR; `code` names the failed check."""

    kind = Kind.UNPROCESSABLE
    cause = "the stored content of this record cannot be read"
    fix = "ask the organization that wrote the record to correct it"


class Unavailable(ReadError):
    """The record is temporarily unavailable."""

    kind = Kind.UNAVAILABLE

    def __init__(self, code: str, cause: str, retry_after_s: int = 1) -> None:
        super().__init__(code, cause)
        self.retry_after_s = retry_after_s


class Locked(Unavailable):
    """The record's key was not granted in time. `member` should have granted it, unless only the
    patient can. `custodians` are the key custodians that have not granted a correct share."""

    def __init__(self, cause: str, member: str | None, custodians: tuple[str, ...]) -> None:
        super().__init__("key.not_granted", cause)
        self.member = member
        self.custodians = custodians
