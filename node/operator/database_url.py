"""The setting `gateway.database`: a URL that may contain a password, and is never shown whole."""

import re
from dataclasses import dataclass, field
from typing import Any, Final

_URL: Final = re.compile(
    r"postgres(?:ql)?://(?:[^@/?]*@)?"
    r"(?P<place>(?:(?:\[[0-9a-fA-F:.]+\]|[\w.%-]*+)(?::\d{1,5})?,?){1,8}+(?:/[\w.%-]*)?)"
    r"(?:\?\w+=[^@&=]*(?:&\w+=[^@&=]*)*)?"
)
"""Stricter than libpq, so that no part of a badly quoted password is taken for a host or a name."""


@dataclass(frozen=True, slots=True)
class DatabaseUrl:
    """`whole` is for the driver only; `shown` has hosts, ports and the name of the database."""

    whole: str = field(repr=False)
    shown: str

    def __str__(self) -> str:
        return self.shown


def database_url(value: Any) -> DatabaseUrl:
    """Raises `ValueError` with the expected form, which never repeats `value`."""
    found = _URL.fullmatch(value) if isinstance(value, str) and value.isprintable() else None
    if found is None:
        raise ValueError(
            "postgresql://[USER[:PASSWORD]@]HOST[:PORT]/NAME[?OPTION=VALUE&…], "
            "with special characters percent-encoded,"
        )
    return DatabaseUrl(value, f"postgresql://{found['place']}")
