"""Decides which reads can go ahead. Nothing here is logged, because nothing is decrypted."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final

from gateway.core.chain import Chain
from gateway.core.contents import WHOLE_BYTES_MAX
from gateway.core.errors import ReadError, TooLarge
from gateway.keys.awaited_keys import AwaitedKeys
from gateway.records.permissions import Permissions, ReadPlan, Requester
from gateway.records.read_claims import Listed, key_name
from ledger.ids import owner_of
from ledger.schema.consent import ACCESS, AccessedContent
from ledger.schema.record import RecordEntry

OPENED_BYTES: Final = 2_048
"""Approximate memory that reading a record takes in addition to its content."""
Covering = Callable[[Permissions, bytes], list[ReadPlan]]


class ReadDecider:
    """Judges reads by the patient's consents, by their size and by the keys within reach."""

    def __init__(self, chain: Chain, awaited_keys: AwaitedKeys) -> None:
        self._chain = chain
        self._awaited_keys = awaited_keys

    @contextmanager
    def permissions_for(self, requester: Requester) -> Iterator[Permissions]:
        """Yields the requester's permissions as of the next block's timestamp. Blocking."""
        at_ms = self._chain.next_block_ms()
        with self._chain.snapshot() as state:
            yield Permissions(state, requester, self._chain.member, at_ms)

    async def evaluate[T](self, requester: Requester, query: Callable[[Permissions], T]) -> T:
        def work() -> T:
            with self.permissions_for(requester) as permissions:
                return query(permissions)

        return await self._chain.in_thread(work)

    def count_fitting(self, entries: Sequence[RecordEntry | None]) -> int:
        """Returns how many of the first `entries` fit into one read. A record that is missing or
        fits into no read takes no room. Blocking."""
        remaining = WHOLE_BYTES_MAX
        for count, entry in enumerate(entries):
            size = self._chain.content_size(entry) if entry else 0
            if size <= WHOLE_BYTES_MAX:
                remaining -= size
            if remaining < 0:
                return count
        return len(entries)

    def fit(
        self, requester: Requester, plans: Sequence[ReadPlan | ReadError]
    ) -> list[ReadPlan | ReadError]:
        """Replaces reads that exceed the limit for decrypting in memory with `TooLarge`, so that
        they are not logged. Reserves memory for the others, which `requester` may refuse."""
        remaining = WHOLE_BYTES_MAX
        fitting: list[ReadPlan | ReadError] = []
        for plan in plans:
            size = self._chain.content_size(plan.entry) if isinstance(plan, ReadPlan) else 0
            if size > remaining:  # Not counted, so one huge record cannot hide those after it.
                fitting.append(TooLarge())
            else:
                fitting.append(plan)
                remaining -= size
        requester.reserve(WHOLE_BYTES_MAX - remaining + OPENED_BYTES * len(plans))
        return fitting

    def without_locked(self, plans: Sequence[ReadPlan | ReadError]) -> list[ReadPlan | ReadError]:
        """Replaces reads whose keys are out of reach with errors, so that they are not logged."""
        names = (key_name(plan) for plan in plans if isinstance(plan, ReadPlan))
        locked = self._awaited_keys.out_of_reach(names)
        if not locked:
            return list(plans)
        return [
            locked.get(key_name(plan), plan) if isinstance(plan, ReadPlan) else plan
            for plan in plans
        ]

    async def replan(
        self, requester: Requester, plans: Sequence[ReadPlan]
    ) -> list[ReadPlan | ReadError]:
        if not plans:
            return []
        return await self.evaluate(
            requester, lambda permissions: [_again(permissions, plan) for plan in plans]
        )

    def within_reach(
        self, permissions: Permissions, patient: bytes, covering: Covering
    ) -> list[ReadPlan]:
        """Returns the reads to log for a search, without those that cannot release a record."""
        plans = covering(permissions, patient)
        if not self._awaited_keys.out_of_reach(map(key_name, plans)):
            return plans
        # One record stands for its whole group, in which others may have keys that are at hand.
        unlocked = self.without_locked(permissions.plans_of(patient))
        return [plan for plan in unlocked if isinstance(plan, ReadPlan)]


def plan_or_error(
    permissions: Permissions, record: bytes, version: int | None
) -> ReadPlan | ReadError:
    try:
        return permissions.plan(record, version)
    except ReadError as error:
        return error


def plan_under(permissions: Permissions, requester: Requester, line: Listed) -> ReadPlan | None:
    """Authorizes exporting the record version `line`. Returns None if that is denied, or if the
    access log entry that `line` cites is not this requester's entry for that record."""
    plan = permissions.export_plan(line.record, line.version)
    if plan is None or plan.basis is None:
        return plan
    entry = ACCESS.get(permissions.state, line.access)
    is_covered = (
        entry is not None
        and not entry.flagged
        and (entry.actor, entry.purpose) == (requester.principal, requester.purpose)
        and owner_of(line.access) == owner_of(line.record)
        and AccessedContent(plan.category, plan.author) in entry.contents
        and (not entry.records or line.record in entry.records)
    )
    return plan if is_covered else None


def _again(permissions: Permissions, plan: ReadPlan) -> ReadPlan | ReadError:
    """Authorizes the read in `plan` again under new `permissions`. A read that was to be logged for
    a whole category and author is still logged that way if all of those records are permitted."""
    if plan.whole_group and plan.version is None:
        with suppress(ReadError):
            for current in permissions.plans_of(owner_of(plan.record), [plan.record]):
                return current
    return plan_or_error(permissions, plan.record, plan.version)
