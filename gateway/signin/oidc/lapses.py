"""Ends staff's leases while block time stands still, when the ledger cannot expire them.

The leases are read from the ledger, because a restart loses the sessions that requested them.
"""

import asyncio
import logging
from collections.abc import Iterator
from typing import Final, cast

from msgspec.structs import replace

from chain.errors import MedlockError
from gateway.core.chain import Chain
from gateway.signin.oidc.sessions import LEASE_MS
from gateway.signin.oidc.staff import leased_staff
from ledger import queries
from ledger.identity.leases import LEASE_MS_MAX
from ledger.schema.identity import KeyLease, LeasedKind

_LOG: Final = logging.getLogger("medlock.gateway")
POLL_MS: Final = (LEASE_MS_MAX - LEASE_MS) // 2
"""One poll finds a lease and another ends it, and both delays fit within the ledger's limit."""


class LapsedLeases:
    """Revokes each leased key of this organization that has not been renewed for `LEASE_MS`."""

    def __init__(self, chain: Chain) -> None:
        self._chain = chain
        self._seen_s: dict[KeyLease, float] = {}

    async def run(self) -> None:
        """Revokes lapsed leases until canceled."""
        while True:
            await asyncio.sleep(POLL_MS / 1_000)
            await self._chain.siblings.until_first()
            await self.revoke()

    async def revoke(self) -> None:
        """Revokes the leases that have lapsed. A failure is logged, and left for the next call."""
        chain, now_s = self._chain, self._chain.clock.monotonic_s()
        if chain.next_block_ms() - chain.clock.wall_ms() <= POLL_MS:
            return
        try:
            leases = await chain.in_thread(lambda: list(self._leases()))
        except MedlockError as error:
            _LOG.warning("the leases cannot be read yet: %s", error.code)
            return
        # A renewal has a later end, so it counts as a new lease.
        self._seen_s = {lease: self._seen_s.get(lease, now_s) for lease in leases}
        for lease, seen_s in self._seen_s.items():
            if (now_s - seen_s) * 1_000 >= LEASE_MS and chain.can_commit():
                try:
                    await chain.commit_actions(replace(lease, valid_until_ms=0))
                except MedlockError as error:
                    _LOG.warning("a lapsed lease is still valid: %s", error.code)

    def _leases(self) -> Iterator[KeyLease]:
        state, at_ms = self._chain.state, self._chain.next_block_ms()
        for principal, entry in leased_staff(state, self._chain.member):
            valid = queries.sender_keys(state, principal, at_ms)
            kind = cast("LeasedKind", entry.kind)
            for key in entry.signing_keys:
                if key.public_key in valid:
                    yield KeyLease(principal, kind, key.public_key, key.valid_until_ms or 0)
