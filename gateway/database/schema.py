"""Table declarations that work for both SQLite and PostgreSQL."""

import re
from dataclasses import dataclass
from typing import Final, Literal, TypeAlias

Engine: TypeAlias = Literal["sqlite", "postgresql"]

_DIALECTS: Final = {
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
_PLACEHOLDER: Final = re.compile(r"\{(\w+)(?::([^}]*))?\}")


@dataclass(frozen=True, slots=True)
class Schema:
    """The tables of one package. Increment `version` when they or their meaning change; a database
    with a different version is rejected.

    `statements` may use the placeholders `{id}` (a 64-bit primary key), `{bytes}`, `{text}` (sorted
    bytewise), `{clustered}` (after a table, to store it in primary key order) and `{include:a, b}`
    (after a `PRIMARY KEY` clause, to add columns to its index). `sqlite` and `postgresql` add SQL
    for just that engine.
    """

    name: str
    version: int
    statements: tuple[str, ...]
    sqlite: tuple[str, ...] = ()
    postgresql: tuple[str, ...] = ()

    def statements_for(self, engine: Engine) -> list[str]:
        """Returns the statements in the SQL dialect of `engine`."""
        dialect = _DIALECTS[engine]
        own = self.sqlite if engine == "sqlite" else self.postgresql
        return [
            _PLACEHOLDER.sub(lambda found: dialect[found[1]].format(found[2]), statement)
            for statement in (*self.statements, *own)
        ]
