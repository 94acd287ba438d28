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
from gateway.index.inbox import Inbox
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
        inbox: Inbox,
        works: Callable[[], bool],
        directory: Directory,
        settings_hash: str,
    ) -> None:
        self._chain = chain
        self._siblings = chain.siblings
        self._shared = shared
        self._fence = fence
        self._eraser = eraser
        self._inbox = inbox
        self._works = works
        self._directory = directory
        self._files = {directory.config_path.name: settings_hash}
        self._instance = b""
        self._has_shared_losses = False
        self.has_started = asyncio.Event()
        """Set once the gateway has loaded its unattested erasures, and has noted any loss."""
        self.listing = Listing(chain, shared, vault.derive(b"replicas"))
        self.entrance = Entrance(chain, vault, shared, fence, self._disqualified)
        self.overview = Overview(chain.siblings, self.listing, fence, self._own_report, chain.clock)
        chain.registry.register(self.overview)
        chain.siblings.may_work = lambda: self.problem() is None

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
        lacks_keys = self._chain.is_outdated_replica() or self.listing.has_other_key
        return KEYS_OUTDATED if lacks_keys else None

    async def run(self) -> None:
        """Runs until canceled. It only waits until the member has had a replica."""
        if not self._siblings.has_stored_values():
            await self._until_needed()
        self._instance = self._chain.random(16)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._report())  # It must not wait for the database.
            tasks.create_task(self._hash_files())
            tasks.create_task(self._repeat(self.listing.follow, needs_quorum=False))
            tasks.create_task(self._repeat(self._share))
            tasks.create_task(self._repeat(self._shared.withdraw_unneeded))
            await self.has_started.wait()
            tasks.create_task(self._repeat(self._eraser.attest_jointly))

    async def _until_needed(self) -> None:
        await self.has_started.wait()
        if self._eraser.unattested:  # They waited for a replica that has been removed.
            return
        # Starting below the tip covers a replica that was listed while the database was read.
        async for _ in self._chain.heights(self._chain.tip().height - 1):
            if self._siblings.has_stored_values() or self._siblings.number != 0:
                return

    async def _share(self) -> None:
        await self._shared.flush()
        if self.has_started.is_set() and not self._has_shared_losses:
            # A restored node notes its loss before it has the blocks that list the replicas.
            await self._shared.change(self._inbox.share_losses)
            self._has_shared_losses = self._chain.freshness() == "current"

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
            works=self._works() and self.problem() is None,
            positions=self._siblings.positions(),
            erased=tuple(sorted(self._eraser.unattested)[:REPORTED_ERASURES_MAX]),
            height=self._chain.tip().height,
            software=self._chain.software,
            problem=reasons[0].code if reasons else None,
            files=self._files,
            latest_issued_ms=self.entrance.latest_issued_ms,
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
