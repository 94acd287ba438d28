"""Table declarations for both SQLite and PostgreSQL, and their upgrades (ADR 0043).

Statements may use the placeholders `{id}` (a 64-bit primary key), `{bytes}`, `{text}` (sorted
bytewise), `{clustered}` (after a table, to store it in primary key order) and `{include:a, b}`
(after a `PRIMARY KEY` clause, to add columns to its index).
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import Final, Literal, TypeAlias

from gateway.database.connection import Rows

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
_ADDITION: Final = re.compile(
    r"CREATE (TABLE|INDEX) [^;]+"
    r"|ALTER TABLE \w+ ADD COLUMN \w+ \S+(( NOT NULL)? DEFAULT [^\s;]+)?"
)


@dataclass(frozen=True, slots=True)
class Primary:
    """Tables with data that the chain cannot restore.

    `migrations` are SQL statements, numbered by their position. Each runs once, so never change
    one; append another. They may only add, and every `INSERT` must name its columns, so that the
    previous release can still use the tables.
    """

    name: str
    migrations: tuple[str, ...]

    def __post_init__(self) -> None:
        assert all(map(_ADDITION.fullmatch, self.migrations)), (
            "a migration may only add a table, a non-unique index or an optional column"
        )


@dataclass(frozen=True, slots=True)
class Derived:
    """Tables that are dropped and refilled from the chain whenever this declaration changes.

    Increment `version` if only the meaning of the rows changes. `cursors` are reset with the
    tables. `inputs` identify whatever else the rows depend on, such as another schema's
    fingerprint. `postgresql` has further statements for just that engine.
    """

    name: str
    version: int
    statements: tuple[str, ...]
    cursors: tuple[str, ...]
    inputs: tuple[str | int, ...] = ()
    postgresql: tuple[str, ...] = ()

    @property
    def fingerprint(self) -> str:
        return sha256(repr(self).encode()).hexdigest()

    @property
    def tables(self) -> list[str]:
        return re.findall(r"CREATE TABLE (\w+)", " ".join(self.statements))


Schema: TypeAlias = Primary | Derived
CORE: Final = Primary(
    "core",
    (
        "CREATE TABLE cursor (name {text} PRIMARY KEY, height bigint NOT NULL)",
        "CREATE TABLE derived (name {text}, fingerprint {text}, tables {text})",
    ),
)


def migrate(
    rows: Rows, engine: Engine, schemas: Sequence[Schema], applied: Mapping[str, int]
) -> None:
    """Runs the new migrations of the primary `schemas`. `applied` counts the earlier ones by schema
    name, and may include those of a later release."""
    for schema in schemas:
        done = applied.get(schema.name, 0)
        if isinstance(schema, Primary) and done < len(schema.migrations):
            _run(rows, engine, schema.migrations[done:])
            rows.run(
                "INSERT INTO medlock VALUES (?, ?)"
                " ON CONFLICT (name) DO UPDATE SET value = excluded.value",
                (schema.name, len(schema.migrations)),
            )


def recreate(rows: Rows, engine: Engine, schemas: Sequence[Schema], *, drop_others: bool) -> None:
    """Gives each derived schema that is new or has changed empty tables and cursors. `drop_others`
    also removes derived tables that only another release knows, since no erasure reaches them."""
    wanted = {schema.name: schema for schema in schemas if isinstance(schema, Derived)}
    for name, fingerprint, tables in rows.all("SELECT name, fingerprint, tables FROM derived"):
        if name in wanted and wanted[name].fingerprint == fingerprint:
            del wanted[name]
        elif name in wanted or drop_others:
            _run(rows, engine, (f"DROP TABLE {table}" for table in re.findall(r"\w+", tables)))
            rows.run("DELETE FROM derived WHERE name = ?", (name,))
    for schema in wanted.values():
        _run(rows, engine, schema.statements)
        if engine == "postgresql":
            _run(rows, engine, schema.postgresql)
        rows.many("DELETE FROM cursor WHERE name = ?", zip(schema.cursors))
        row = schema.name, schema.fingerprint, " ".join(schema.tables)
        rows.run("INSERT INTO derived (name, fingerprint, tables) VALUES (?, ?, ?)", row)


def _run(rows: Rows, engine: Engine, statements: Iterable[str]) -> None:
    dialect = _DIALECTS[engine]
    for statement in statements:
        rows.run(_PLACEHOLDER.sub(lambda found: dialect[found[1]].format(found[2]), statement))
