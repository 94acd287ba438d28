"""Orders conditional writes, so that the later of two finds what the earlier has created."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import asynccontextmanager
from typing import Final

from gateway.core.locks import TimedSemaphore, awaiting_turn
from gateway.fhir.planning import Lookup, Step
from gateway.fhir.search.query import decode_pairs

Topic = tuple[str, ...]
"""A set of resources: all of them, those of one (type), or those with one (type, identifier)."""
EVERYTHING: Final[Topic] = ()
StepAside = Callable[[set[Topic]], None]


class ConditionalLock:
    """Runs conditional writes one at a time, except that a planned write may step aside. It then
    holds up only the writes that search for a topic that it changes."""

    def __init__(self) -> None:
        self._lock = TimedSemaphore()
        self._aside: dict[asyncio.Event, set[Topic]] = {}

    @asynccontextmanager
    async def held(self, searched: set[Topic]) -> AsyncIterator[StepAside]:
        """Yields a function with which the holder steps aside, given the topics that it changes.
        Raises `Busy` after waiting too long."""
        async with awaiting_turn():
            await self._lock.acquire()
            while earlier := [
                write for write, changed in self._aside.items() if changed & searched
            ]:
                self._lock.release()
                await earlier[0].wait()
                await self._lock.acquire()
        finished = asyncio.Event()

        def step_aside(changed: set[Topic]) -> None:
            self._aside[finished] = changed
            self._lock.release()

        try:
            yield step_aside
        finally:
            if self._aside.pop(finished, None) is None:
                self._lock.release()
            finished.set()


def searched_topics(conditions: Iterable[Lookup]) -> set[Topic]:
    """Returns topics that include every resource on which the `conditions` depend."""
    return {topic for condition in conditions for topic in _searched(condition)}


def _searched(condition: Lookup) -> list[Topic]:
    pairs = decode_pairs(condition.query)
    if any("." in name or name.startswith(("_has", "_list")) for name, _ in pairs):
        return [EVERYTHING]
    for name, text in pairs:
        values = [token.split("|", 1)[-1].strip().casefold() for token in text.split(",")]
        if name == "identifier" and "\\" not in text and all(values):
            return [(condition.type, value) for value in values]
    return [(condition.type,)]


def changed_topics(steps: Iterable[Step]) -> set[Topic]:
    """Returns every topic that includes a resource that the `steps` write."""
    return {topic for step in steps for topic in _changed(step)}


def _changed(step: Step) -> Iterator[Topic]:
    yield from (EVERYTHING, (step.type,))
    # The search parameter also covers elements with other names, such as `masterIdentifier`.
    for element in (step.resource or {}).values():
        candidates = element if isinstance(element, list) else [element]
        for identifier in candidates:
            if isinstance(identifier, dict) and isinstance(value := identifier.get("value"), str):
                yield step.type, value.strip().casefold()
