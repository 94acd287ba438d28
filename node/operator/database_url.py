"""The `gateway.database` setting: a URL that may contain a password and is never shown in full."""

import re
from dataclasses import dataclass, field
from typing import Any, Final

_URL: Final = re.compile(
    r"postgres(?:ql)?://(?:[^@/?]*@)?"
    r"(?P<place>(?:(?:\[[0-9a-fA-F:.]+\]|[\w.%-]*+)(?::\d{1,5})?,?){1,8}+(?:/[\w.%-]*)?)"
    r"(?:\?\w+=[^@&=]*(?:&\w+=[^@&=]*)*)?"
)
"""The pattern of a database URL. It is strict, so that a password is never mistaken for a host."""
_PASSWORD: Final = re.compile(r"\w+://[^:@/?]*:[^@/?]+@|.*[?&](?:ssl)?password=[^&]")


@dataclass(frozen=True, slots=True)
class DatabaseUrl:
    """A database URL. `whole` is only for the driver, and `shown` omits credentials and options."""

    whole: str = field(repr=False)
    shown: str

    def __str__(self) -> str:
        return self.shown

    def has_password(self) -> bool:
        return _PASSWORD.match(self.whole) is not None


def database_url(value: Any) -> DatabaseUrl:
    """Parses a PostgreSQL URL. Raises `ValueError` with a message that never includes `value`."""
    found = _URL.fullmatch(value) if isinstance(value, str) and value.isprintable() else None
    if found is None:
        raise ValueError(
            "postgresql://[USER[:PASSWORD]@]HOST[:PORT]/NAME[?OPTION=VALUE&…], with special "
            "characters percent-encoded"
        )
    return DatabaseUrl(value, f"postgresql://{found['place']}")
