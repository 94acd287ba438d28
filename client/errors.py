"""The client's errors, each with a stable code, a cause and a fix.

Malformed input raises `chain.errors.InvalidMessage`. These errors are for well-formed input that
cannot be used, and for errors from a node. No message contains a secret or clinical content.
"""

from typing import Final

from chain.errors import Kind, MedlockError

_KINDS: Final = {
    "api.connection_lost": Kind.OUTCOME_UNKNOWN,
    "api.other_address": Kind.USAGE,
    "api.timeout": Kind.OUTCOME_UNKNOWN,
    "api.url": Kind.USAGE,
}


class ClientError(MedlockError):
    """The base of all client errors."""

    kind = Kind.INVALID
    is_private = True


class UsageError(ClientError):
    """The arguments of a call cannot be used."""

    kind = Kind.USAGE


class WalletError(ClientError):
    """The wallet file is unreadable or the passphrase is wrong."""

    kind = Kind.DENIED


class NotARecipient(ClientError):  # noqa: N818 - says what is the matter
    """The content is not sealed to any key in this wallet."""

    kind = Kind.DENIED


class Tampered(ClientError):  # noqa: N818 - says what is the matter
    """The content differs from what its author sealed."""

    kind = Kind.CORRUPT


class ApiError(ClientError):
    """The node returned an error or was unreachable.

    `status` is the HTTP status, or 0 without a response. `attempts` counts the requests made.
    """

    def __init__(
        self, code: str, cause: str, fix: str = "", field: str = "", *, status: int = 0
    ) -> None:
        self.kind = _KINDS.get(code, Kind.of(status) if status else Kind.UNAVAILABLE)
        super().__init__(code, cause, fix, field)
        self.status = status
        self.attempts = 1

    @property
    def is_refusal(self) -> bool:
        """Whether the node refused the latest attempt, so that this attempt has no effect."""
        return 400 <= self.status < 500 or self.code == "transaction.failed"


class CommitRejected(ApiError):  # noqa: N818 - says what is the matter
    """A transaction that this client signed breaks the ledger rule `code`, and has no effect."""

    def __init__(self, code: str, cause: str, fix: str = "", field: str = "") -> None:
        super().__init__(code, cause, fix, field, status=Kind.REJECTED.status)


class OutcomeUnknown(ApiError):  # noqa: N818 - says what is the matter
    """A write was sent but not confirmed, so it may have taken effect or may still do so.
    `transaction` is its ID, or None if a gateway signs it."""

    def __init__(self, error: ApiError, transaction: bytes | None = None) -> None:
        what = "the write" if transaction is None else f"transaction {transaction.hex()}"
        super().__init__(
            # The code of a refusal would tell a program that the write has failed.
            "transaction.undecided" if error.is_refusal else error.code,
            f"the outcome of {what} is unknown ({error if error.is_refusal else error.cause})",
            "repeat the call with the same arguments in this process, which stores nothing twice",
            status=error.status,
        )
        self.kind = Kind.OUTCOME_UNKNOWN
        self.attempts = error.attempts
        self.transaction = transaction


class NoGateway(ApiError):  # noqa: N818 - says what is the matter
    """The node has no gateway that reads and writes records for this wallet."""


def gateway_error(error: ApiError) -> ApiError:
    """Returns the error to raise for a failed request that only the caller's gateway can serve."""
    if error.code not in {"auth.scope", "http.no_such_path"}:
        return error
    return NoGateway(
        error.code,
        "this node cannot read or write records for the wallet's owner",
        "connect to a gateway node of the wallet's organization, as a clinician or a service",
        error.field,
        status=error.status,
    )


class AccessDenied(ApiError):  # noqa: N818 - says what is the matter
    """No consent, emergency or other basis permits the read."""

    def __init__(self, record: bytes, cause: str, code: str = "key.not_sealed_to_us") -> None:
        fix = (
            f"see medlock consent explain {record.hex()}, or ask the patient with medlock "
            "access request"
        )
        super().__init__(code, cause, fix, status=Kind.DENIED.status)
