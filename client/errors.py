"""The client's errors, each with a stable code, a cause and a fix.

Malformed input raises `chain.errors.InvalidMessage`. These errors are for well-formed input that
cannot be used, and for errors from a node. No message contains a secret or clinical content.
"""


class ClientError(Exception):
    """The base of all client errors. `code` is stable, and `field` names the input at fault."""

    def __init__(self, code: str, cause: str, fix: str = "", field: str = "") -> None:
        super().__init__(f"{code}: {cause}")
        self.code = code
        self.cause = cause
        self.fix = fix
        self.field = field


class WalletError(ClientError):
    """The wallet file is unreadable or the passphrase is wrong."""


class NotARecipient(ClientError):  # noqa: N818 - says what is the matter
    """The content is not sealed to any key in this wallet."""


class Tampered(ClientError):  # noqa: N818 - says what is the matter
    """The content differs from what its author sealed."""


class ApiError(ClientError):
    """The node returned an error or was unreachable.

    `status` is the HTTP status, or 0 without a response. `attempts` counts the requests made.
    """

    def __init__(
        self, code: str, cause: str, fix: str = "", field: str = "", *, status: int = 0
    ) -> None:
        super().__init__(code, cause, fix, field)
        self.status = status
        self.attempts = 1
