"""Builds and runs the statements of one search.

Pieces of SQL are plain strings. They contain only names and numbers that this package made; what a
client wrote goes through `Statements.bind`.

Plans must not depend on statistics, so the text fixes them: `exists` and `Statements.join` fix the
order of the loops, and `column + 0` keeps a planner from using an index on that column.
"""

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, Final

from gateway.database import Rows
from gateway.fhir.index.index import Index
from gateway.fhir.model.search.problem import SearchProblem

PARTS_MAX: Final = 20_000
"""The size of the statements of one query, in values; neither engine can be interrupted at once
while it parses."""
PARTS_OF_TABLE: Final = 10
"""What a subquery counts."""
_BOUND: Final = re.compile(r"\$(\d+)")


@dataclass(frozen=True, slots=True)
class ReaderFilter:
    """What a reader may see. `condition` gives SQL over the columns `id` and `grp` of a table with
    the given alias; `same_person` all pseudonyms of the person who has one. Without `patients` the
    reader sees only what belongs to organizations."""

    condition: Callable[[str], str]
    same_person: Callable[[bytes], Iterable[bytes]] = lambda owner: (owner,)
    patients: bool = True


EVERYTHING: Final = ReaderFilter(lambda _: "1 = 1")


class Statements:
    """For one query in one snapshot. Raises `SearchProblem` when they become too large."""

    def __init__(self, index: Index, rows: Rows, visible: ReaderFilter) -> None:
        self.index = index
        self.keys = index.keys
        self.visible = visible
        self._rows = rows
        self._values: list[int | str | bytes] = []
        self._parts = 0

    def all(self, statement: str, *last: int) -> list[tuple[Any, ...]]:
        """The rows that `statement` selects. `last` are for its `?`, after all that was bound."""
        values = [self._values[int(each)] for each in _BOUND.findall(statement)]
        return self._rows.all(_BOUND.sub("?", statement), [*values, *last])

    def count(self, statement: str, limit: int | None = None) -> int:
        """How many rows `statement` selects, counted up to `limit`."""
        limited = statement if limit is None else f"{statement} LIMIT {limit}"
        return int(self.all(f"SELECT count(*) FROM ({limited}) counted")[0][0])

    def bind(self, value: int | str | bytes) -> str:
        """What stands for `value` in a statement."""
        self.spend(1)
        self._values.append(value)
        return f"${len(self._values) - 1}"

    def among(self, values: Iterable[str]) -> str:
        """The operator that compares with each of `values`, of which there is at least one."""
        return f"IN ({', '.join(map(self.bind, values))})"

    def alias(self) -> str:
        """A new name for a table."""
        self.spend(PARTS_OF_TABLE)
        return f"t{self._parts}"

    def spend(self, parts: int) -> None:
        """Counts towards `PARTS_MAX`."""
        self._parts += parts
        if self._parts > PARTS_MAX:
            cause = "too many values and chains together: divide it into several searches"
            raise SearchProblem("search.too_complex", "query", cause, "too-costly")

    def sees(self, alias: str) -> str:
        """The condition that the reader may see the row of a list, or of `resource`."""
        condition = f"({self.visible.condition(alias)})"
        if self.visible.patients:
            return condition
        public = exists("resource own", f"own.id = {alias}.id AND own.public = 1")
        return f"{condition} AND {public}"

    def join(self, table: str, alias: str, condition: str) -> str:
        """A join in which `table` is the inner loop."""
        if self.index.database.engine == "sqlite":
            return f" CROSS JOIN {table} {alias} ON {condition}"
        inner = f"SELECT * FROM {table} {alias} WHERE {condition} OFFSET 0"
        return f" CROSS JOIN LATERAL ({inner}) {alias}"


def exists(tables: str, condition: str) -> str:
    """`EXISTS`, in a form that neither engine turns into a join."""
    return f"EXISTS (SELECT 1 FROM {tables} WHERE {condition} LIMIT 1 OFFSET 0)"


def one_of(column: str, numbers: Iterable[int]) -> str:
    """The condition that `column` is among `numbers`."""
    listed = ", ".join(map(str, numbers))
    return f"{column} IN ({listed})" if listed else "1 = 0"


def any_of(conditions: Iterable[str]) -> str:
    """The condition that one of `conditions` holds."""
    return _balanced(list(conditions) or ["1 = 0"], "OR")


def all_of(conditions: Iterable[str]) -> str:
    """The condition that all of `conditions` hold."""
    return _balanced(list(conditions) or ["1 = 1"], "AND")


def _balanced(conditions: list[str], operator: str) -> str:
    """SQLite limits the depth of an expression."""
    if len(conditions) == 1:
        return f"({conditions[0]})"
    middle = len(conditions) // 2
    left, right = conditions[:middle], conditions[middle:]
    return f"({_balanced(left, operator)} {operator} {_balanced(right, operator)})"
