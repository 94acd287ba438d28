"""A base class that keeps secrets and identities out of logs and tracebacks."""

from typing import Any

from chain.codec import Record


class Redacted(Record, frozen=True):
    """A base class for data that is encoded normally, but whose `repr` shows only its type name."""

    def __repr__(self) -> str:
        return f"{type(self).__name__}(…)"

    def __rich_repr__(self) -> list[tuple[str, Any]]:
        return []
