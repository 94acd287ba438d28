"""The definition of the view: sort the facts, and apply each once.

`supply.view.engine.batch` keeps the same result in a file while facts arrive in any order.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from heapq import heapify, heappop, heappush
from typing import Any

from supply.view.engine.keys import Cell, Counter, Index, Row
from supply.view.engine.step import Numbered, Rules, Source, Step, take_step


class Fold[F: Numbered]:
    """Applies facts in memory, on top of a `base` that it does not change."""

    def __init__(self, rules: Rules[F], base: Source[F] | None = None) -> None:
        self._rules = rules
        self._base = base
        self._indexed: defaultdict[Index, list[F]] = defaultdict(list)
        self.cells: dict[Cell[Any], Any] = {}
        self.totals: defaultdict[Counter[Any], dict[Any, int]] = defaultdict(dict)
        self.rows: dict[tuple[Row[Any], bytes], Any] = {}

    def run(self, facts: Iterable[F]) -> None:
        """Applies `facts`, which are given in commit order, in the order of their positions."""
        queue = []
        for fact in facts:
            for key in self._rules.indexes(fact):
                self._indexed[key].append(fact)
            queue.append((self._rules.position(fact), fact))
        heapify(queue)
        while queue:
            position, fact = heappop(queue)
            retry = self.apply(fact, position).retry
            if retry is not None:
                heappush(queue, (self._rules.position(retry), retry))

    def apply(self, fact: F, position: bytes) -> Step[F]:
        step = take_step(self._rules, self, fact, position)
        self.cells.update(step.changed_cells())
        for key, parts in step.changed_counters().items():
            totals = self.totals[key]
            for part, amount in parts.items():
                totals[part] = totals.get(part, 0) + amount
        for row, value in step.rows.items():
            self.rows[row, position] = value
        return step

    def cell[V](self, key: Cell[V], position: bytes) -> V | None:
        value: V | None = self.cells.get(key)
        if value is None and self._base is not None:
            return self._base.cell(key, position)
        return value

    def sums[P](self, key: Counter[P], position: bytes) -> Mapping[P, int]:
        totals = self.totals.get(key, {})
        if self._base is None:
            return totals
        sums = dict(self._base.sums(key, position))
        for part, amount in totals.items():
            sums[part] = sums.get(part, 0) + amount
        return sums

    def latest_facts(self, key: Index, before: int) -> Iterator[F]:
        for fact in reversed(self._indexed.get(key, ())):
            if fact.number < before:
                yield fact
        if self._base is not None:
            yield from self._base.latest_facts(key, before)
