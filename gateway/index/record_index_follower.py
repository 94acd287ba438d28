"""Keeps the record index up to date with the chain.

Records written through this gateway are indexed by the writer. This module adds those written in
other ways, such as from the command line. It uses a separate follower and throttles itself, so that
a burst of thousands of records takes only a small share of the node's CPU time.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final, TypeAlias

from gateway.core.chain import Chain
from gateway.core.follower import FollowedBlock, wait_until
from gateway.index.record_index import RecordIndex
from gateway.index.search.tables import CURSOR
from ledger import queries
from ledger.actions import Action
from ledger.ids import organization_owner, owner_of
from ledger.schema.record import RecordAmend, RecordPut, RecordRetract
from node.health.condition import CONSUMER_STALLED_S

BATCH_RECORDS: Final = 64
"""How many records background indexing handles before it pauses to leave the CPU to requests."""
LAG_S: Final = 0.5
"""Seconds by which indexing is delayed so that it can handle several blocks together. There is no
delay while a request is waiting for the index."""
SENDERS_MAX: Final = 65_536
"""Size of the cache that maps transaction senders to their organizations."""
THROTTLE_FACTOR: Final = 20
"""Background indexing pauses between batches, so that it runs 1/`THROTTLE_FACTOR` of the time."""
THROTTLED_S_MAX: Final = CONSUMER_STALLED_S / 3
"""Seconds after which the indexing of a block stops pausing, so that it does not look stalled."""

Change: TypeAlias = RecordPut | RecordAmend | RecordRetract


class RecordIndexUpdater:
    """The block consumer that updates the record index. It can process several blocks at once."""

    name = CURSOR
    batch_actions = BATCH_RECORDS
    kinds: frozenset[type[Action]] = frozenset({RecordPut, RecordAmend, RecordRetract})

    def __init__(
        self,
        record_index: RecordIndex,
        chain: Chain,
        member: str,
        awaited: Callable[[], int],
        changed: asyncio.Event,
    ) -> None:
        """Creates an index updater for `member`. It indexes blocks up to height `awaited()` without
        pausing, because requests are waiting for them. A new request sets `changed`."""
        self._changed = changed
        self._record_index = record_index
        self._chain = chain
        self._member = member
        self._organizations: dict[bytes, str] = {}
        self._awaited = awaited

    def wants(self, block: FollowedBlock) -> bool:
        return any(
            sender not in self._organizations or self._may_be_indexable(sender, change)
            for sender, change in _changes(block)
        )

    async def consume(self, block: FollowedBlock) -> None:
        """Indexes the records in `block` that this organization may index."""
        await self._look_up_senders(block)
        records = [
            change.record
            for sender, change in _changes(block)
            if self._may_be_indexable(sender, change)
        ]
        loop = asyncio.get_running_loop()
        until_s = loop.time() + THROTTLED_S_MAX
        for start in range(0, len(records), BATCH_RECORDS):
            part = records[start : start + BATCH_RECORDS]
            started_s = loop.time()
            await self._record_index.index(part, block.height - 1)
            if len(records) > BATCH_RECORDS:
                end_s = min(until_s, started_s + THROTTLE_FACTOR * (loop.time() - started_s))
                await wait_until(
                    lambda: block.height <= self._awaited(), self._changed, end_s - loop.time()
                )

    def _may_be_indexable(self, sender: bytes, change: Change) -> bool:
        """Returns False if `change` creates another organization's patient record, which is not
        indexed. This quick test saves a state read for most records on a busy chain."""
        organization = self._organizations[sender]
        if organization == self._member or not isinstance(change, RecordPut):
            return True
        return owner_of(change.record) == organization_owner(organization)

    async def _look_up_senders(self, block: FollowedBlock) -> None:
        """Caches the organization that each transaction sender in `block` belongs to."""
        senders = {applied.sender for applied in block.actions}
        unknown = [sender for sender in senders if sender not in self._organizations]
        if not unknown:
            return
        if len(self._organizations) + len(unknown) > SENDERS_MAX:
            self._organizations.clear()
            unknown = list(senders)
        found = await self._chain.in_thread(lambda: self._organizations_of(unknown))
        self._organizations.update(found)

    def _organizations_of(self, senders: Sequence[bytes]) -> dict[bytes, str]:
        with self._chain.snapshot() as state:
            entries = {sender: queries.principal(state, sender) for sender in senders}
        return {
            sender: entry.organization for sender, entry in entries.items() if entry is not None
        }


def _changes(block: FollowedBlock) -> list[tuple[bytes, Change]]:
    return [
        (applied.sender, applied.action)
        for applied in block.actions
        if isinstance(applied.action, Change)
    ]
