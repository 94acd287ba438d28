"""Warns the operator of inbox entries that nobody has settled."""

import asyncio
from collections.abc import Iterator
from functools import partial
from typing import Final

from chain.types import DAY_MS
from gateway.core.chain import Chain
from gateway.core.retry import run_with_retries
from gateway.index.inbox import Inbox
from node.health.warnings import NodeWarning

OVERDUE_MS: Final = DAY_MS
POLL_S: Final = 1.0


class OverdueEntries:
    """Counts in the background, because a node's status must not wait for the database."""

    def __init__(self, chain: Chain, inbox: Inbox) -> None:
        self._chain = chain
        self._inbox = inbox
        self._count = 0

    def warnings(self) -> Iterator[NodeWarning]:
        if self._count:
            entries = "1 entry has" if self._count == 1 else f"{self._count:,} entries have"
            yield NodeWarning(
                "gateway.inbox",
                f"{entries} waited in the inbox for over a day, so records may lack results",
                "have a clinician store or dismiss each one; medlock inbox list shows them",
            )

    async def run(self) -> None:
        """Counts whenever the inbox has changed or another entry is due. Runs until canceled."""
        counted_revision = None
        next_opened_ms: int | None = None
        while True:
            await asyncio.sleep(POLL_S)
            limit_ms = self._chain.clock.wall_ms() - OVERDUE_MS
            is_next_due = next_opened_ms is not None and next_opened_ms < limit_ms
            if is_next_due or counted_revision is not self._inbox.revision:
                counted_revision = self._inbox.revision
                count = partial(self._inbox.count_before, limit_ms)
                self._count, next_opened_ms = await run_with_retries(self._chain, count)
