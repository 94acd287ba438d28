"""Reports of how full a node's size-limited tables and queues are."""

from collections.abc import Callable, Iterable, Iterator
from enum import Flag, auto
from typing import Any, NamedTuple


class Producer(Flag):
    """The parties that can add entries to one of a node's size-limited tables."""

    NODE = auto()
    """Only the node itself can fill the table or queue."""
    MEMBERS = auto()
    """Other members' nodes and principals can fill the table or queue."""
    CALLERS = auto()
    """Clients of the HTTP API can fill the table or queue."""
    SENDERS = auto()
    """Clients of the HL7 v2 port can fill the table or queue."""


class Usage(NamedTuple):
    """How full one size-limited table or queue is, in its own unit (such as entries or bytes).
    `limit` is the capacity, and `share` the most that a single producer may use."""

    name: str
    filled_by: Producer
    used: int
    share: int
    limit: int

    def document(self) -> dict[str, Any]:
        producers = [str(producer.name).lower() for producer in self.filled_by]
        return self._asdict() | {"filled_by": producers}


class Tables:
    """A registry of a node's size-limited tables and queues. Iterating yields a `Usage` for
    each."""

    def __init__(self) -> None:
        self._reports: list[Callable[[], Iterable[Usage]]] = []

    def add(self, report: Callable[[], Iterable[Usage]]) -> None:
        """Registers a function that returns a `Usage` for each table that a component owns."""
        self._reports.append(report)

    def __iter__(self) -> Iterator[Usage]:
        for report in self._reports:
            yield from report()
