"""Keeps the supply view running: feeds it, runs its parked facts, and recovers from its faults."""

import asyncio
import logging
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from client.models.node import SupplyViewStatus
from node.blocks.waiting import Waiting
from node.containment import in_short, is_local
from node.health.warnings import NodeWarning
from node.supply.feeder import Feeder
from node.supply.host import ViewError, ViewHost
from storage.protocols import Store

_LOG: Final = logging.getLogger("medlock.supply")
PAUSE_S_MIN: Final = 0.1
PAUSE_S_MAX: Final = 15.0
"""The pause after a fault doubles up to this, and starts over after as long without a fault."""
REST_FACTOR: Final = 9
"""Resting this many times as long as some work took limits it to a tenth of the view's time."""
GATHER_S: Final = 0.2
"""How long a parked fact waits for others, since late events tend to come together."""
SAVE_S: Final = 1.0
"""How long a node that is stopping waits for the view to save its position."""


class Upkeep:
    """Use it from the event loop."""

    def __init__(self, store: Store, waiting: Waiting, host: ViewHost) -> None:
        self.host = host
        self.is_readable = False
        """Whether the view is true for some height of this node's chain."""
        self.fault: ViewError | None = None
        """What keeps the view from following the chain, if anything."""
        self._parked_fault: ViewError | None = None
        self._must_rebuild = False
        self._waiting = waiting
        self._feeder = Feeder(store, waiting, host)
        self._changed = asyncio.Event()
        self._has_parked = asyncio.Event()
        self._reports: asyncio.Queue[ViewError] = asyncio.Queue()

    def has_reached(self, height: int) -> bool:
        return self.is_readable and self._feeder.height >= height

    async def wait_for(self, height: int, wait_s: float) -> bool:
        """Waits up to `wait_s` for the view to reach `height`, and returns whether it has."""
        if self.has_reached(height):
            return True
        with suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                while not self.has_reached(height):
                    await self._changed.wait()
        return self.has_reached(height)

    def report(self, fault: ViewError) -> None:
        """Takes a fault that a request ran into, and has the view opened again or rebuilt."""
        if fault.kind == "defect":  # It concerns that request, and the view is unchanged.
            _LOG.error("%s; %s", fault.cause, fault.fix)
        elif self.is_readable and self._reports.empty():
            self._reports.put_nowait(fault)

    def status(self) -> SupplyViewStatus:
        return {"state": self._state(), "height": self._feeder.height, "parked": self.host.parked}

    def _state(self) -> str:
        if self.fault is not None and self.fault.kind != "unusable":
            return "failing"
        if self._must_rebuild:
            return "rebuilding"
        if not self.is_readable:
            return "starting"
        return "following"

    def warnings(self) -> Iterator[NodeWarning]:
        if (fault := self.fault or self._parked_fault) is not None:
            yield fault.warning()

    async def run(self) -> None:
        """Runs until canceled. Only a fault of the node's own store ends it."""
        loop = asyncio.get_running_loop()
        pause_s = 0.0
        while True:
            started_s = loop.time()
            fault = await self._run_until_fault()
            took_s = loop.time() - started_s
            if took_s > PAUSE_S_MAX and self.fault is None:
                pause_s = 0.0
            rest_s = 0.0
            if self._must_rebuild and fault.kind in {"disk", "defect"}:
                rest_s = REST_FACTOR * took_s  # The next rebuild is likely to fail in the same way.
            self._note_fault(fault)
            await asyncio.sleep(max(pause_s, rest_s))
            pause_s = _longer(pause_s)

    async def _run_until_fault(self) -> ViewError:
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self.host.watch())
                await self.open()
                tasks.create_task(self._follow())
                tasks.create_task(self._run_parked())
                raise await self._reports.get()
        except ExceptionGroup as group:
            if is_local(group):
                raise
            error = group.exceptions[0]
        task = asyncio.current_task()
        if task is not None and task.cancelling():
            raise asyncio.CancelledError  # A task group with an error drops a cancellation.
        if isinstance(error, ViewError):
            return error
        _LOG.error("the supply view hit a defect in Medlock; please report it", exc_info=error)
        return ViewError("defect", in_short(error))

    def _note_fault(self, fault: ViewError) -> None:
        is_new_node = fault.kind == "unusable" and not self._waiting.height
        is_repeated = self.fault is not None and self.fault.warning() == fault.warning()
        if not (is_new_node or is_repeated):
            warning = fault.warning()
            _LOG.warning("%s; %s", warning.cause, warning.fix, extra={"code": warning.code})
        self.fault = fault
        if fault.kind == "unusable":
            self._must_rebuild = True
            self.is_readable = False

    async def open(self) -> None:
        """Opens the view, or rebuilds it if it was found unusable."""
        if self._must_rebuild:
            await self._feeder.rebuild()
            self._must_rebuild = False
            self.fault = None
            _LOG.info("built the supply view up to block %d", self._feeder.height)
        else:
            await self._feeder.open()
        self._reports = asyncio.Queue()  # Earlier reports are about what has just been replaced.
        self.is_readable = True
        self._note_change()

    async def catch_up(self) -> None:
        """Feeds the view all committed blocks."""
        while self._feeder.height < self._waiting.height:
            await self._feeder.advance()
            self.fault = None
            self._note_change()
        self.fault = None

    async def _follow(self) -> None:
        await self.catch_up()
        async for _ in self._waiting.heights(self._feeder.height):
            await self.catch_up()

    def _note_change(self) -> None:
        if self.host.parked:
            self._has_parked.set()
        changed, self._changed = self._changed, asyncio.Event()
        changed.set()

    async def _run_parked(self) -> None:
        """Runs parked facts. A failure, such as no room for a copy, delays only those facts."""
        loop = asyncio.get_running_loop()
        pause_s = 0.0
        self._parked_fault = None
        while True:
            while not self.host.parked:
                self._has_parked.clear()
                await self._has_parked.wait()
            await asyncio.sleep(GATHER_S)
            started_s = loop.time()
            try:
                await self.host.run_parked()
            except ViewError as fault:
                if fault.kind == "unusable":
                    raise
                self._parked_fault = fault
                pause_s = _longer(pause_s)
            else:
                self._parked_fault = None
                pause_s = 0.0
            await asyncio.sleep(max(pause_s, REST_FACTOR * (loop.time() - started_s)))

    async def save_position(self) -> None:
        """Spares the next start from reading the latest blocks again, if the view is at hand."""
        if not self.is_readable or self.fault is not None:
            return
        try:
            async with asyncio.timeout(SAVE_S):
                await self._feeder.save_position()
        except TimeoutError, ViewError:
            _LOG.info("the supply view did not save its position; the next start makes up for it")


def _longer(pause_s: float) -> float:
    return min(max(2 * pause_s, PAUSE_S_MIN), PAUSE_S_MAX)
