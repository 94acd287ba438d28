"""The base class of every error that reaches a user, and the two errors that senders cause.

`InvalidMessage` is the sender's fault: drop the frame, respond with 4xx or penalize the peer.
`Rejected` is a well-formed transaction that breaks a ledger rule; if committed, it is recorded and
changes nothing else. Bugs in Medlock itself are assertion failures.
"""

from enum import Enum, unique
from typing import ClassVar, Final


@unique
class Kind(Enum):
    """A class of errors, and how each interface reports it unless the error says otherwise.

    The columns are the HTTP status, the FHIR issue type, the EPCIS exception, the HL7 v2
    acknowledgment (none makes the sender repeat its message) and a command's exit status.
    """

    INVALID = 400, "invalid", "ValidationException", "AE", 1
    USAGE = 400, "invalid", "ValidationException", "AE", 2
    UNAUTHENTICATED = 401, "login", "SecurityException", "AR", 5
    DENIED = 403, "forbidden", "SecurityException", "AE", 5
    MISSING = 404, "not-found", "NoSuchNameException", "AE", 1
    UNSUPPORTED = 405, "not-supported", "ImplementationException", "AR", 1
    NOT_ACCEPTABLE = 406, "not-supported", "NotAcceptableException", "AR", 1
    TOO_SLOW = 408, "timeout", "ImplementationException", "", 6
    CONFLICT = 409, "conflict", "ResourceAlreadyExistsException", "AE", 1
    GONE = 410, "deleted", "NoSuchNameException", "AE", 1
    NO_LENGTH = 411, "required", "ValidationException", "AE", 1
    UNMET_CONDITION = 412, "conflict", "ValidationException", "AE", 1
    TOO_LARGE = 413, "too-long", "CaptureLimitExceededException", "AE", 1
    TOO_COSTLY = 413, "too-costly", "QueryTooComplexException", "AE", 1
    URI_TOO_LONG = 414, "too-long", "URITooLongException", "AE", 1
    WRONG_MEDIA_TYPE = 415, "not-supported", "UnsupportedMediaTypeException", "AR", 1
    UNPROCESSABLE = 422, "processing", "ValidationException", "AE", 1
    REJECTED = 422, "business-rule", "ValidationException", "AE", 1
    THROTTLED = 429, "throttled", "ImplementationException", "", 4
    INTERNAL = 500, "exception", "ImplementationException", "AE", 1
    MISCONFIGURED = 500, "exception", "ImplementationException", "", 3
    CORRUPT = 500, "exception", "ImplementationException", "", 7
    UNAVAILABLE = 503, "transient", "ImplementationException", "", 4
    """The step that failed was not carried out, and may succeed later."""
    OUTCOME_UNKNOWN = 504, "timeout", "ImplementationException", "", 6
    """The step was started but not confirmed in time, so it may still take effect."""

    def __init__(
        self, status: int, issue_type: str, exception: str, acknowledgment: str, exit_code: int
    ) -> None:
        self.status = status
        self.issue_type = issue_type
        self.exception = exception
        self.acknowledgment = acknowledgment
        self.exit_code = exit_code

    @classmethod
    def of(cls, status: int) -> Kind:
        """Returns the first kind with this HTTP error status, or else the most general one."""
        general = cls.INTERNAL if status >= 500 else cls.UNPROCESSABLE
        return next((kind for kind in cls if kind.status == status), general)


class MedlockError(Exception):
    """An error that can reach a user. Arguments that are omitted default to class attributes.

    Programs use the stable, dotted `code` and the `field` at fault (`""` for the whole input).
    `cause` and `fix` are only for people, and never contain secrets or clinical content.
    """

    kind: Kind
    code: str
    field = ""
    cause = ""
    fix = ""
    retry_after_s = 0
    """How long to wait before trying again, or 0 if the error does not say."""
    is_private: ClassVar[bool] = False
    """Whether the error concerns this process's own files or keys, so that no API may show it."""

    def __init__(self, code: str = "", cause: str = "", fix: str = "", field: str = "") -> None:
        self.code = code or self.code
        self.cause = cause or self.cause
        self.fix = fix or self.fix
        self.field = field or self.field
        self.status = self.kind.status
        super().__init__(self.code)
        if self.fix:
            self.add_note(f"Fix: {self.fix}")  # A traceback shows notes, but not attributes.

    def __str__(self) -> str:
        located = f"{self.code} at {self.field}" if self.field else self.code
        return f"{located}: {self.cause}" if self.cause else located


_KINDS_OF_INVALID: Final = {
    "attachment.committed_already": Kind.CONFLICT,
    "bundle.resource_too_large": Kind.TOO_LARGE,
    "bundle.too_many": Kind.TOO_LARGE,
    "codec.too_large": Kind.TOO_LARGE,
    "json.too_large": Kind.TOO_LARGE,
    "json.too_many_values": Kind.TOO_LARGE,
    "transaction.attachment_too_large": Kind.TOO_LARGE,
    "transaction.attachments_too_large": Kind.TOO_LARGE,
    "transaction.committed": Kind.CONFLICT,
    "transaction.failed": Kind.INTERNAL,
    "transaction.too_heavy": Kind.TOO_LARGE,
    "transaction.too_large": Kind.TOO_LARGE,
    "transaction.too_many_actions": Kind.TOO_LARGE,
    "transaction.too_many_attachments": Kind.TOO_LARGE,
}


class InvalidMessage(MedlockError):  # noqa: N818 - names the condition
    """Bytes, a message or a transaction that an honest sender would never produce. `cause` never
    echoes the input."""

    def __init__(self, code: str, field: str = "", cause: str = "") -> None:
        self.kind = _KINDS_OF_INVALID.get(code, Kind.INVALID)
        super().__init__(code, cause, field=field)


class Rejected(MedlockError):  # noqa: N818 - names the condition
    """A transaction that breaks the ledger rule `code`, which `ledger.codes` explains."""

    kind = Kind.REJECTED

    def __init__(self, code: str, field: str = "", cause: str = "") -> None:
        super().__init__(code, cause, field=field)
