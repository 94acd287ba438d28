"""Keeps the supply view in memory and in the event loop, so that a simulation is deterministic."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractContextManager
from functools import cached_property

from supply.view.answers.findings import Finding
from supply.view.facts import BlockFacts, Fact
from supply.view.snapshot import Progress, Snapshot
from supply.view.view import View


class MemoryHost:
    """A `ViewHost` that starts with the view of an empty chain. It can outlive a node, like a file.
    The view is only created when it is needed, because most simulated nodes never see goods."""

    is_in_memory = True

    def __init__(self) -> None:
        self.parked = 0
        self._progress = Progress(0, b"")

    @cached_property
    def view(self) -> View:
        return View(None)

    async def open(self, *, has_goods: bool) -> Progress:  # noqa: ARG002 - nothing has to start
        return self._progress

    async def rebuild(self, batches: AsyncIterator[list[BlockFacts]]) -> None:
        view = View(None)
        async for blocks in batches:
            view.load(blocks)
        view.catch_up()
        self.view = view
        self._note_change()

    async def add(self, blocks: list[BlockFacts]) -> None:
        self.view.add(blocks)
        self._note_change()

    async def run_parked(self) -> None:
        self.view.catch_up()
        self._note_change()

    async def trial(self, facts: list[Fact]) -> list[Finding] | None:
        return self.view.trial(facts)

    def snapshot(self) -> AbstractContextManager[Snapshot]:
        return self.view.snapshot()

    async def prepare[T](self, work: Callable[[], T]) -> T:
        return work()

    async def watch(self) -> None:
        await asyncio.Event().wait()

    def _note_change(self) -> None:
        self.parked = self.view.parked_count
        self._progress = self.view.progress
