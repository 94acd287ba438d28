"""Keeps a gateway in touch with the other replicas of its member."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from chain.errors import MedlockError
from gateway.core.chain import Chain
from gateway.core.fence import Fence
from gateway.core.shared_state import SharedState
from gateway.core.siblings import REPORT_S
from gateway.keys.service_keys import ServiceKeys
from gateway.keys.vault import Vault
from gateway.records.erasure import Eraser
from gateway.replicas.entrance import Entrance
from gateway.replicas.listing import Listing
from gateway.replicas.overview import Overview
from gateway.replicas.settings import hash_live_files
from node.health.condition import GATEWAY_BEHIND, KEYS_OUTDATED, REPLICA_REMOVED, Reason
from node.operator.directory import Directory
from p2p.wire import REPORTED_ERASURES_MAX, ReplicaReport

_LOG: Final = logging.getLogger("medlock.gateway")
HASH_FILES_S: Final = 2.0


class Replicas:
    """The gateway's part in a member with replicas. `works()` says whether it can do duties now,
    and `settings_hash` stands for the settings in `directory` that all replicas must have."""

    def __init__(  # noqa: PLR0913 - all are passed by name
        self,
        *,
        chain: Chain,
        vault: Vault,
        shared: SharedState,
        fence: Fence,
        eraser: Eraser,
        service_keys: ServiceKeys,
        works: Callable[[], bool],
        directory: Directory,
        settings_hash: bytes,
    ) -> None:
        self._chain = chain
        self._siblings = chain.siblings
        self._shared = shared
        self._fence = fence
        self._eraser = eraser
        self._service_keys = service_keys
        self._works = works
        self._directory = directory
        self._files = {directory.config_path.name: settings_hash}
        self._instance = b""
        self.listing = Listing(chain, shared, vault.derive(b"replicas"))
        self.entrance = Entrance(chain, vault, shared, fence, self._disqualified)
        self.overview = Overview(chain.siblings, self.listing, fence, self._own_report, chain.clock)
        chain.registry.register(self.overview)

    def problem(self) -> Reason | None:
        """Returns why this replica is not ready, provided that its node has all blocks."""
        if not self._siblings.others():
            return None
        if (reason := self._disqualified()) is not None:
            return reason
        return None if self._shared.is_loaded() else GATEWAY_BEHIND

    def _disqualified(self) -> Reason | None:
        if self._siblings.is_removed():
            return REPLICA_REMOVED
        # New keys are generated on replica 0, whose own codes say when it lacks them.
        lacks_keys = self._siblings.number != 0 and not self._service_keys.has_newest_keys()
        return KEYS_OUTDATED if lacks_keys or self.listing.has_other_key else None

    async def run(self) -> None:
        """Runs until canceled. It only waits until the member has had a replica."""
        if not self._siblings.has_stored_values():
            await self._until_needed()
        self._instance = self._chain.random(16)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._report())  # It must not wait for the database.
            tasks.create_task(self._hash_files())
            tasks.create_task(self._repeat(self.listing.follow, needs_quorum=False))
            tasks.create_task(self._repeat(self._shared.flush))
            tasks.create_task(self._repeat(self._shared.withdraw_unneeded))
            await self._eraser.is_loaded.wait()
            tasks.create_task(self._repeat(self._eraser.attest_jointly))

    async def _until_needed(self) -> None:
        await self._eraser.is_loaded.wait()
        if self._eraser.unattested:  # They waited for a replica that has been removed.
            return
        # Starting below the tip covers a replica that was listed while the database was read.
        async for _ in self._chain.heights(self._chain.tip().height - 1):
            if self._siblings.has_stored_values() or self._siblings.number != 0:
                return

    async def _report(self) -> None:
        while True:
            self._siblings.listen(can_hear=self._chain.can_commit())
            self._fence.notice_loss()
            if self._siblings.others():
                self._chain.send_report(self._own_report())
            self.overview.measure()
            await asyncio.sleep(REPORT_S)

    def _own_report(self) -> ReplicaReport:
        reasons = self._chain.reasons()
        return ReplicaReport(
            instance=self._instance,
            works=self._works() and self._disqualified() is None,
            positions=self._siblings.positions(),
            erased=tuple(sorted(self._eraser.unattested)[:REPORTED_ERASURES_MAX]),
            height=self._chain.tip().height,
            software=self._chain.software,
            problem=reasons[0].code if reasons else None,
            files=self._files,
        )

    async def _hash_files(self) -> None:
        while True:
            hashes = await self._chain.in_thread(partial(hash_live_files, self._directory))
            self._files = self._files | hashes
            await asyncio.sleep(HASH_FILES_S)

    async def _repeat(
        self, work: Callable[[], Awaitable[None]], *, needs_quorum: bool = True
    ) -> None:
        while True:
            try:
                if not needs_quorum or self._chain.can_commit():
                    await work()
            except MedlockError as error:
                _LOG.info("the work that the replicas share must wait: %s", error.code)
            await asyncio.sleep(REPORT_S)
