"""Completes the hospital's recoveries when their waiting time is over.

No block says that a time has come, and an idle network makes none, so the clock is watched.
"""

import asyncio
import logging
from typing import Final

from chain.errors import InvalidMessage, Rejected
from gateway.submitter import NoQuorum, Submitter
from ledger.identity import recoveries
from ledger.schema.recovery import RecoveryComplete, WaitingEntry
from node.backend import Busy

_LOG: Final = logging.getLogger("medlock.gateway")
POLL_S: Final = 2.0
AT_ONCE_MAX: Final = 16


async def complete_recoveries(submitter: Submitter) -> None:
    """Runs until cancelled."""
    while True:
        await asyncio.sleep(POLL_S)
        await complete_due(submitter)


async def complete_due(submitter: Submitter) -> None:
    """Completes what is due now. What fails is still due the next time."""

    def look() -> tuple[WaitingEntry, ...]:
        with submitter.backend.store.snapshot() as state:
            return recoveries.due(state, submitter.member, submitter.next_block_ms(), AT_ONCE_MAX)

    for each in await submitter.backend.in_thread(look):
        builder = submitter.builder()
        builder.add(RecoveryComplete(each.patient, each.signing_key))
        try:
            committed = await submitter.commit(builder)
        except (Rejected, InvalidMessage, NoQuorum, Busy) as later:
            _LOG.debug("a recovery is not completed yet: %s", later.code)
        else:
            _LOG.info("completed a recovery at height %d", committed.height)
