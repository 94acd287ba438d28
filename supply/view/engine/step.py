"""What a rule can do while it applies one fact."""

import logging
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, Protocol

import apsw

from supply.view.engine.keys import Cell, Counter, Index, Row

_LOG: Final = logging.getLogger("medlock.supply_view")


class Numbered(Protocol):
    """What the engine needs to know about a fact."""

    @property
    def number(self) -> int:
        """The fact's place in commit order."""

    @property
    def member(self) -> str: ...

    @property
    def committed_ms(self) -> int: ...


class TooCostlyError(Exception):
    """Raised when facts have used up their budget of work."""


class UnusableViewError(Exception):
    """Raised if a view's file is damaged, or was written by other rules. Rebuild the view."""


class Source[F: Numbered](Protocol):
    """The result of all steps before a position."""

    def cell[V](self, key: Cell[V], position: bytes) -> V | None: ...

    def sums[P](self, key: Counter[P], position: bytes) -> Mapping[P, int]: ...

    def latest_facts(self, key: Index, before: int) -> Iterator[F]:
        """Yields the facts under `key` whose numbers are below `before`, newest first."""


class Step[F: Numbered]:
    """One try of one fact. It remembers what the rule has read, and collects what it changes."""

    def __init__(self, source: Source[F], position: bytes) -> None:
        self._source = source
        self.position = position
        self.read_cells: dict[Cell[Any], Any] = {}
        self.read_sums: dict[Counter[Any], Mapping[Any, int]] = {}
        self._cells: dict[Cell[Any], Any] = {}
        """The present value of each cell that has been read or written."""
        self._additions: dict[Counter[Any], dict[Any, int]] = {}
        self.rows: dict[Row[Any], Any] = {}
        self.retry: F | None = None
        """The part of the fact that must be tried again at a later position."""

    def get[V](self, key: Cell[V]) -> V | None:
        try:
            value: V | None = self._cells[key]
        except KeyError:
            value = self._source.cell(key, self.position)
            self._cells[key] = self.read_cells[key] = value
        return value

    def read_ahead(self, values: Mapping[Cell[Any], Any]) -> None:
        """Takes the `values` that the source has for some cells, so that `get` need not ask."""
        for key, value in values.items():
            if key not in self._cells:
                self._cells[key] = self.read_cells[key] = value

    def put[V](self, key: Cell[V], value: V) -> None:
        self.get(key)  # The engine needs the old value to see whether anything has changed.
        self._cells[key] = value

    def add[P](self, key: Counter[P], part: P, amount: int) -> None:
        additions = self._additions.get(key)
        if additions is None:
            additions = self._additions[key] = {}
        additions[part] = additions.get(part, 0) + amount

    def sums[P](self, key: Counter[P]) -> dict[P, int]:
        """Returns a counter's parts that are not zero, sorted."""
        if key not in self.read_sums:
            self.read_sums[key] = self._source.sums(key, self.position)
        sums = dict(self.read_sums[key])
        for part, amount in self._additions.get(key, {}).items():
            sums[part] = sums.get(part, 0) + amount
        return {part: amount for part, amount in sorted(sums.items()) if amount}

    def emit[V](self, key: Row[V], value: V) -> None:
        self.rows[key] = value

    def latest_facts(self, key: Index, before: int) -> Iterator[F]:
        """Yields the facts under `key` that were committed before the fact number `before`, newest
        first. Pass the running fact's number, so that no later commit can change the result."""
        return self._source.latest_facts(key, before)

    def discard(self) -> None:
        """Forgets all changes. What was read still counts, because it may be the cause."""
        self._cells = dict(self.read_cells)
        self._additions.clear()
        self.rows.clear()
        self.retry = None

    def changed_cells(self) -> dict[Cell[Any], Any]:
        return {key: value for key, value in self._cells.items() if value != self.read_cells[key]}

    def changed_counters(self) -> dict[Counter[Any], dict[Any, int]]:
        changed = {}
        for key, additions in self._additions.items():
            parts = {part: amount for part, amount in additions.items() if amount}
            if parts:
                changed[key] = parts
        return changed


class Rules[F: Numbered](Protocol):
    """What the engine evaluates."""

    def position(self, fact: F) -> bytes:
        """Returns the fact's sort key, which no other fact or try has."""

    def indexes(self, fact: F) -> Iterable[Index]: ...

    def apply(self, step: Step[F], fact: F) -> None: ...

    def give_up(self, step: Step[F], fact: F) -> None:
        """Records that `apply` has raised an exception."""

    def decode(self, encoded: bytes) -> F:
        """Reads a fact from JSON."""


def take_step[F: Numbered](rules: Rules[F], source: Source[F], fact: F, position: bytes) -> Step[F]:
    """Applies a fact. A defect in a rule affects only that fact."""
    step = Step(source, position)
    try:
        rules.apply(step, fact)
    except TooCostlyError, UnusableViewError, apsw.Error, MemoryError:
        raise  # These depend on the machine, so they must not become part of the result.
    except Exception:  # noqa: BLE001 - it is logged, and becomes a finding
        _LOG.exception(
            "a rule of the supply view failed on fact %d, so the scanner refuses its goods; "
            "report this defect",
            fact.number,
        )
        step.discard()
        rules.give_up(step, fact)
    return step
