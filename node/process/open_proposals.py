"""Warns of the proposals that wait for this member's vote. Missing votes can get it suspended."""

import asyncio
from collections.abc import Iterator

from ledger.governance.queries import awaiting_vote
from ledger.schema.consortium import ProposalEntry
from node.backend import Backend
from node.clock import Clock
from node.health.warnings import NodeWarning


class OpenProposals:
    """Looks for such proposals in a thread, because the ledger keeps the decided ones too."""

    def __init__(self, backend: Backend, clock: Clock) -> None:
        self._backend = backend
        self._clock = clock
        self._found: list[tuple[bytes, ProposalEntry]] = []

    def warnings(self) -> Iterator[NodeWarning]:
        now_ms = self._clock.wall_ms()
        for proposal, entry in self._found:
            if entry.is_open(now_ms):
                yield NodeWarning(
                    "proposal.open",
                    f"proposal {proposal.hex()} of {entry.organization} waits for your vote",
                    f"have an administrator run medlock consortium proposal show {proposal.hex()}",
                )

    async def run(self, changed: asyncio.Event) -> None:
        """Looks again whenever `changed` is set."""
        while True:
            changed.clear()
            self._found = await self._backend.in_thread(self._look)
            await changed.wait()

    def _look(self) -> list[tuple[bytes, ProposalEntry]]:
        with self._backend.store.snapshot() as state:
            return awaiting_vote(state, self._backend.me, self._clock.wall_ms())
