"""How a package declares its tables once for both engines."""

import re
from dataclasses import dataclass
from typing import Final, Literal, TypeAlias

Engine: TypeAlias = Literal["sqlite", "postgresql"]

_WORDS: Final = {
    "sqlite": {
        "id": "integer PRIMARY KEY",
        "bytes": "blob",
        "text": "text",
        "clustered": "WITHOUT ROWID",
        "include": "",
    },
    "postgresql": {
        "id": "bigint PRIMARY KEY",
        "bytes": "bytea",
        "text": 'text COLLATE "C"',
        "clustered": "",
        "include": "INCLUDE ({})",
    },
}
_WORD: Final = re.compile(r"\{(\w+)(?::([^}]*))?\}")


@dataclass(frozen=True, slots=True)
class Schema:
    """The tables of one package. Raise `version` when they or their meaning change: a database
    with another version is refused.

    `statements` may use `{id}` (a 64-bit primary key), `{bytes}`, `{text}` (sorted by bytes),
    `{clustered}` (after a table that is stored in the order of its primary key) and
    `{include:a, b}` (after such a key: the other columns that its index carries). `sqlite` and
    `postgresql` run afterwards, on that engine only.
    """

    name: str
    version: int
    statements: tuple[str, ...]
    sqlite: tuple[str, ...] = ()
    postgresql: tuple[str, ...] = ()

    def statements_for(self, engine: Engine) -> list[str]:
        """The statements in the dialect of `engine`."""
        words = _WORDS[engine]
        own = self.sqlite if engine == "sqlite" else self.postgresql
        return [
            _WORD.sub(lambda found: words[found[1]].format(found[2]), statement)
            for statement in (*self.statements, *own)
        ]
