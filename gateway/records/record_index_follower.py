"""Keeps the catalogue up to date with the records on the chain.

Records written through this gateway are in the catalogue before their block arrives; this adds
those written another way, for example with the command line. It has a follower of its own: when
thousands of records arrive, indexing takes a small share of the node's time, and is finished later.
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from typing import Final, TypeAlias

from gateway.follower import FollowedBlock
from gateway.records.record_index import CURSOR, RecordIndex
from ledger import queries
from ledger.actions import Action
from ledger.ids import organization_owner, owner_of
from ledger.schema.record import RecordAmend, RecordPut, RecordRetract
from node.backend import Backend

BATCH_RECORDS: Final = 64
"""Records of a block that are indexed without a pause."""
LAG_S: Final = 0.05
"""How long to wait before a new block is indexed: nobody waits for records written another way."""
SENDERS_MAX: Final = 65_536
"""Senders whose organization is remembered."""
SHARE: Final = 20
"""For larger blocks, one part in this many of the time is spent on indexing."""

Change: TypeAlias = RecordPut | RecordAmend | RecordRetract


class RecordIndexUpdater:
    """A `gateway.follower.BlockConsumer` and `BatchConsumer`."""

    name = CURSOR
    batch_actions = BATCH_RECORDS
    kinds: frozenset[type[Action]] = frozenset({RecordPut, RecordAmend, RecordRetract})

    def __init__(
        self, record_index: RecordIndex, backend: Backend, member: str, awaited: Callable[[], int]
    ) -> None:
        """`member` is our organization. Blocks up to the height that is `awaited` by requests are
        indexed without pauses."""
        self._record_index = record_index
        self._backend = backend
        self._member = member
        self._organizations: dict[bytes, str] = {}
        self._awaited = awaited

    def wants(self, block: FollowedBlock) -> bool:
        """True for blocks with records."""
        return any(True for _ in _changes(block))

    async def consume(self, block: FollowedBlock) -> None:
        """Indexes the records of `block` that the organization may index."""
        await self._look_up_senders(block)
        records = [
            change.record
            for sender, change in _changes(block)
            if self._may_concern_us(sender, change)
        ]
        loop = asyncio.get_running_loop()
        for start in range(0, len(records), BATCH_RECORDS):
            part = records[start : start + BATCH_RECORDS]
            started_s = loop.time()
            await self._record_index.index(part, block.height - 1)
            if len(records) > BATCH_RECORDS and block.height > self._awaited():
                await asyncio.sleep((SHARE - 1) * (loop.time() - started_s))

    def _may_concern_us(self, sender: bytes, change: Change) -> bool:
        """False for another organization's new record about a patient. These are most records of a
        busy chain, and each would cost a read of the state."""
        organization = self._organizations[sender]
        if organization == self._member or not isinstance(change, RecordPut):
            return True
        return owner_of(change.record) == organization_owner(organization)

    async def _look_up_senders(self, block: FollowedBlock) -> None:
        """Remembers the senders' organizations, which never change."""
        senders = dict.fromkeys(each.sender for each in block.actions)
        unknown = [each for each in senders if each not in self._organizations]
        if not unknown:
            return
        if len(self._organizations) + len(unknown) > SENDERS_MAX:
            self._organizations.clear()
            unknown = list(senders)
        found = await self._backend.in_thread(lambda: self._ask(unknown))
        self._organizations.update(found)

    def _ask(self, senders: Sequence[bytes]) -> dict[bytes, str]:
        with self._backend.store.snapshot() as state:
            entries = {each: queries.principal(state, each) for each in senders}
        return {each: entry.organization for each, entry in entries.items() if entry is not None}


def _changes(block: FollowedBlock) -> Iterator[tuple[bytes, Change]]:
    """The changes of records, each with its sender."""
    for each in block.actions:
        if isinstance(each.action, Change):
            yield each.sender, each.action
