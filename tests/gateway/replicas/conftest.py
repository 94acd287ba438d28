"""Hospital A with replicas. They share one simulated chain, but each has its own gateway."""

import copy
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from dataclasses import dataclass, field, replace
from pathlib import Path
from shutil import rmtree

import pytest

from gateway.core import siblings
from tests.gateway.harness import Hospitals
from tests.gateway.hl7v2.feeds import ADT, LAB, Ward
from tests.gateway.http.harness import NO_WAITING, Harness, Hospital, hospital, served, settled
from tests.support.waiting import async_until

EPCIS = replace(NO_WAITING, hosts=("127.0.0.1",))


@dataclass
class Member:
    harness: Harness
    path: Path
    opened: AsyncExitStack
    running: dict[int, Hospital] = field(default_factory=dict)

    def folder(self, number: int) -> Path:
        return self.path / f"replica-{number}" if number else self.path

    async def add(self, number: int = 1) -> Hospital:
        await self.running[0].gateway.replicas.listing.add(number, f"127.0.0.1:{7200 + number}")
        return await self.start(number)

    async def start(self, number: int, folder: Path | None = None) -> Hospital:
        self.running[number] = await self.open(number, folder)
        await self.settle()
        return self.running[number]

    async def open(self, number: int, folder: Path | None = None) -> Hospital:
        solo = copy.copy(self.harness.solo)
        solo.replica = number
        hospitals, session = self.harness.hospitals, self.harness.b.session
        site = hospital(
            hospitals, folder or self.folder(number), solo, "hospital-a", session, EPCIS
        )
        return await self.opened.enter_async_context(site)

    async def stop(self, number: int, *, destroy: bool = False) -> None:
        """Stops a replica, and lets the others notice."""
        await self.running.pop(number).stop()
        if destroy:
            rmtree(self.folder(number) / "hospital-a")
        self.harness.clock.now_s += siblings.SILENT_S

    async def settle(self) -> None:
        """Waits until the running replicas have done all that the chain asks of them."""
        height = None
        while height != (tip := self.harness.b.gateway.chain.tip().height):
            height = tip
            await self.until_informed()
            for site in self.running.values():
                await site.gateway.shared.flush()
            await settled(*self.running.values(), self.harness.b)

    async def until_informed(self) -> None:
        def is_informed(site: Hospital) -> bool:
            known = site.gateway.chain.siblings
            heard = known.running().keys()
            if heard >= self.running.keys() & known.others():
                if heard | set(known.down()) == known.others():
                    return True
                self.harness.clock.now_s += siblings.REPORT_S
            return False

        await async_until(lambda: all(map(is_informed, self.running.values())), poll_s=0.01)

    def ward(self, number: int) -> Ward:
        """Returns the hospital as the senders and staff of one replica see it."""
        harness = copy.copy(self.harness)
        harness.a = self.running[number]
        harness.a.gateway.intake.senders = {sender.name: sender for sender in (ADT, LAB)}
        return Ward(harness, self.folder(number), self.opened)


@pytest.fixture
async def member(hospitals: Hospitals, tmp_path: Path, monkeypatch) -> AsyncIterator[Member]:
    monkeypatch.setattr("gateway.replicas.service.REPORT_S", 0.01)
    async with served(hospitals, tmp_path, epcis=EPCIS) as harness, AsyncExitStack() as opened:
        yield Member(harness, tmp_path, opened, {0: harness.a})
