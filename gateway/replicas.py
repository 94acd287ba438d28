"""Lists and removes the member's replicas, and keeps this gateway in touch with the others."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator
from typing import Final

from nacl.secret import Aead

from chain.errors import MedlockError
from gateway.core.chain import Chain
from gateway.core.shared_state import SharedState
from gateway.core.siblings import REPORT_S, listing_key
from gateway.records.erasure import Eraser
from ledger.schema.consortium import STORED_VALUE, GatewayStore
from ledger.state import decoded
from node.health.warnings import NodeWarning
from p2p.wire import REPORTED_ERASURES_MAX, ReplicaReport

_LOG: Final = logging.getLogger("medlock.gateway")


class Replicas:
    """The gateway's part in a member with replicas. `works()` says whether it can do duties now,
    and `key` encrypts the replicas' addresses."""

    def __init__(
        self,
        chain: Chain,
        shared: SharedState,
        eraser: Eraser,
        works: Callable[[], bool],
        key: bytes,
    ) -> None:
        self._chain = chain
        self._siblings = chain.siblings
        self._shared = shared
        self._eraser = eraser
        self._works = works
        self._box = Aead(key)
        self._instance = chain.random(16)

    async def add(self, number: int, address: str) -> None:
        """Lists a replica, and commits the data that it could not derive. Repeat it after an error.
        Raises the errors of `Chain.send`."""
        builder, key = self._chain.builder(), listing_key(number)
        value = builder.attach(self._box.encrypt(address.encode(), key))
        builder.add(GatewayStore(key, self._listing(number), value))
        # This comes first, because only then are new changes shared.
        await self._chain.commit(builder)
        await self._shared.publish_all()

    async def remove(self, number: int) -> None:
        """Takes a replica off the list, so that erasures no longer wait for it."""
        listing = self._listing(number)
        if listing is not None:
            await self._chain.commit_actions(GatewayStore(listing_key(number), listing, None))

    def _listing(self, number: int) -> bytes | None:
        entry = STORED_VALUE.get(decoded(self._chain.state), self._chain.owner, listing_key(number))
        return None if entry is None else entry.value

    async def run(self) -> None:
        """Runs until canceled. It only waits until the member has had a replica."""
        if not self._shared.is_in_use():
            await self._until_needed()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._report())  # It must not wait for the database.
            await self._eraser.load_unattested()
            tasks.create_task(self._repeat(self._shared.flush))
            tasks.create_task(self._repeat(self._eraser.attest_jointly))

    async def _until_needed(self) -> None:
        await self._eraser.load_unattested()
        if self._eraser.unattested:  # They waited for a replica that has been removed.
            return
        # Starting below the tip covers a replica that was listed while the database was read.
        async for _ in self._chain.heights(self._chain.tip().height - 1):
            if self._shared.is_in_use():
                return

    async def _report(self) -> None:
        while True:
            self._siblings.listen(can_hear=self._chain.can_commit())
            erased = tuple(sorted(self._eraser.unattested)[:REPORTED_ERASURES_MAX])
            positions = self._siblings.positions()
            self._chain.send_report(ReplicaReport(self._instance, self._works(), positions, erased))
            await asyncio.sleep(REPORT_S)

    async def _repeat(self, work: Callable[[], Awaitable[None]]) -> None:
        while True:
            try:
                if self._chain.can_commit():
                    await work()
            except MedlockError as error:
                _LOG.info("the work that the replicas share must wait: %s", error.code)
            await asyncio.sleep(REPORT_S)

    def warnings(self) -> Iterator[NodeWarning]:
        for number in self._siblings.down():
            yield NodeWarning(
                "replica.down",
                f"replica {number} does not report, so this member attests no erasures",
                "start it, or check its link to this node",
            )
        for number in self._siblings.duplicated():
            yield NodeWarning(
                "replica.duplicate",
                f"two machines run as replica {number}, so this member attests no erasures",
                "stop one of them, and destroy its directory",
            )
