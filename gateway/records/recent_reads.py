"""Remembers each reader's recent accesses, which later reads can repeat."""

import hashlib
from collections.abc import Hashable, Iterable, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from client.builder import AccessClaim
from gateway.core.chain import Chain
from gateway.records.access_log import Logged
from gateway.records.permissions import Basis, ReadPlan, Requester
from gateway.records.read_claims import Permitted, claims_of, group_of
from ledger.access.accesses import REPEAT_MS
from limits.table import FairTable

RECENT_MAX: Final = 32_768
"""The maximum number of recent accesses that are remembered for repeated reads and searches."""


class _Recent(NamedTuple):
    logged_ms: int
    logged: Logged | None


class RecentReads:
    """The latest accesses of all readers, in memory."""

    def __init__(self, chain: Chain) -> None:
        self._chain = chain
        self._recent = FairTable[bytes, Hashable, _Recent](RECENT_MAX)
        """Each reader's latest accesses, by their digest and by each owner or group and purpose."""

    def by_first_access(
        self, requester: Requester, plans: Sequence[ReadPlan]
    ) -> dict[tuple[Logged, Basis | None], list[ReadPlan]]:
        """Groups those of `plans` that follow an access on the chain, by that access and basis."""
        groups: dict[tuple[Logged, Basis | None], list[ReadPlan]] = {}
        for plan in plans:
            recent = self._recent.get(requester.principal, (group_of(plan), requester.purpose))
            if recent is not None and recent.logged is not None:
                groups.setdefault((recent.logged, plan.basis), []).append(plan)
        return groups

    async def may_repeat(self, requester: Requester, owners: Iterable[bytes]) -> bool:
        """Returns whether reads may go to the local log as repeated reads: the requester recently
        read records of one of `owners`, and this node is up to date. Call it before checking
        permissions, so that the check sees every revocation committed before the request."""
        since_ms = self._chain.clock.wall_ms() - REPEAT_MS
        found = (
            self._recent.get(requester.principal, (owner, requester.purpose)) for owner in owners
        )
        # A first read needs no confirmation, because the ledger decides it.
        is_recent = any(recent is not None and recent.logged_ms > since_ms for recent in found)
        return is_recent and await self._chain.confirm_current()

    def remember(
        self, requester: Requester, owners: Iterable[bytes], reads: Sequence[Permitted]
    ) -> None:
        if not reads:
            return
        now_ms = self._chain.clock.wall_ms()
        reader = requester.principal
        for owner in owners:
            self._recent.put(reader, (owner, requester.purpose), _Recent(now_ms, None))
        for claim, _ in claims_of(requester, [read.plan for read in reads]):
            self._recent.put(reader, _digest(claim), _Recent(now_ms, None))
        logged_by_group = {group_of(read.plan): read.logged for read in reads}
        for group, logged in logged_by_group.items():
            self._recent.put(reader, (group, requester.purpose), _Recent(now_ms, logged))

    def not_covered(
        self, requester: Requester, plans: Sequence[ReadPlan], first: Logged
    ) -> list[ReadPlan]:
        """Returns the reads in `plans` that need a new access log entry. `first` is the reader's
        earlier on-chain access. A read needs no entry if its record version is older than `first`,
        and a recent entry covers all records with its category and author."""
        header = self._chain.header(first.height)
        since_ms = header.timestamp_ms if header else 0
        whole = [replace(plan, whole_group=True) for plan in plans]
        covered = {
            group_of(part[0]) for claim, part in claims_of(requester, whole) if self.has(claim)
        }
        return [
            plan
            for plan in plans
            if group_of(plan) not in covered or plan.entry.timestamp_ms >= since_ms
        ]

    def has(self, claim: AccessClaim) -> bool:
        recent = self._recent.get(claim.actor, _digest(claim))
        return recent is not None and recent.logged_ms > self._chain.clock.wall_ms() - REPEAT_MS


def _digest(claim: AccessClaim) -> bytes:
    return hashlib.sha256(repr(claim).encode()).digest()
