"""Exceptions that identify who is at fault, which determines how a failure is handled.

`InvalidMessage` is the sender's fault: drop the frame, respond with 4xx or penalize the peer.
`Rejected` is a well-formed transaction that breaks a ledger rule; if committed, it is recorded and
changes nothing else. Bugs in Medlock itself are assertion failures.
"""


class InvalidMessage(Exception):  # noqa: N818 - reads better without the suffix
    """Bytes, a message or a transaction that an honest sender would never produce.

    `code` is stable and machine-readable, `field` points to the invalid part (`""` for the whole
    message), and `cause` is an explanation that never echoes the input.
    """

    def __init__(self, code: str, field: str = "", cause: str = "") -> None:
        super().__init__(f"{code} at {field or 'message'}: {cause}" if cause else code)
        self.code = code
        self.field = field
        self.cause = cause


class Rejected(Exception):  # noqa: N818 - reads better without the suffix
    """A transaction that breaks the ledger rule `code`. `field` points to the offending part."""

    def __init__(self, code: str, field: str = "") -> None:
        super().__init__(code)
        self.code = code
        self.field = field
