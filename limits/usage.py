"""How full a bounded table or queue is. Whatever others can fill reports it."""

from collections.abc import Callable, Iterable, Iterator
from enum import Flag, auto
from typing import Any, NamedTuple


class Producer(Flag):
    """Who can fill a table."""

    NODE = auto()
    """Nobody but the node itself."""
    MEMBERS = auto()
    """The nodes of other members, and those who sign for these."""
    CALLERS = auto()
    """The callers of the HTTP API."""


class Usage(NamedTuple):
    """Of one table, in whatever unit is scarce: it holds `used`, and no input makes that more than
    `limit`. One of those who can fill it gets no more than `share`."""

    name: str
    filled_by: Producer
    used: int
    share: int
    limit: int

    def document(self) -> dict[str, Any]:
        """For `status`."""
        producers = [str(each.name).lower() for each in self.filled_by]
        return self._asdict() | {"filled_by": producers}


class Tables:
    """Every bounded table of a node that others can fill, and how full it is now. Whoever owns some
    of them adds what reports them."""

    def __init__(self) -> None:
        self._reports: list[Callable[[], Iterable[Usage]]] = []

    def add(self, report: Callable[[], Iterable[Usage]]) -> None:
        """From now on these are among them."""
        self._reports.append(report)

    def __iter__(self) -> Iterator[Usage]:
        for report in self._reports:
            yield from report()
