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
