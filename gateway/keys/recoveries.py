"""Completes the hospital's key recoveries once their waiting period has ended.

This polls the clock instead of following blocks, because an idle network produces no blocks.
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
    while True:
        await asyncio.sleep(POLL_S)
        await complete_due(submitter)


async def complete_due(submitter: Submitter) -> None:
    """Completes the key recoveries that are due. Any that fail are retried by the next call."""

    def look() -> tuple[WaitingEntry, ...]:
        with submitter.backend.store.snapshot() as state:
            return recoveries.due(state, submitter.member, submitter.next_block_ms(), AT_ONCE_MAX)

    for each in await submitter.backend.in_thread(look):
        builder = submitter.builder()
        builder.add(RecoveryComplete(each.patient, each.signing_key))
        try:
            committed = await submitter.commit(builder)
        except (Rejected, InvalidMessage, NoQuorum, Busy) as later:
            _LOG.debug("cannot complete a key recovery yet: %s", later.code)
        else:
            _LOG.info("completed a key recovery at height %d", committed.height)
