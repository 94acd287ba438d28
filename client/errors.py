"""Errors on the member's side: a stable code, the cause, and what to do.

`InvalidMessage` (chain.errors) is for malformed documents. These are for valid ones that cannot be
used: a wallet with another passphrase, content that is sealed to others or does not match the
chain, a refusal by a node. No message repeats a secret or clinical content.
"""


class ClientError(Exception):
    """`code` is stable, `cause` and `fix` are sentences, `field` points at the part at fault."""

    def __init__(self, code: str, cause: str, fix: str = "", field: str = "") -> None:
        super().__init__(f"{code}: {cause}")
        self.code = code
        self.cause = cause
        self.fix = fix
        self.field = field


class WalletError(ClientError):
    """A wallet file or a passphrase that cannot be used."""


class NotARecipient(ClientError):  # noqa: N818 - says what is the matter
    """Sealed to others: this wallet has no key that opens it."""


class Tampered(ClientError):  # noqa: N818 - says what is the matter
    """Bytes that differ from what their author sealed."""


class ApiError(ClientError):
    """A node refused, or could not be reached. `status` is the HTTP status; 0 without a response.

    `attempts` is the number of requests that were made.
    """

    def __init__(
        self, code: str, cause: str, fix: str = "", field: str = "", *, status: int = 0
    ) -> None:
        super().__init__(code, cause, fix, field)
        self.status = status
        self.attempts = 1
