"""Finds the unverified surpluses that may have come out of a container on hold.

A false count or date gives a member unverified goods, which it can use. If those are really from a
quarantined case, the hold has been evaded. An honest count or a missing receipt looks the same, so
this is a reason for an alert, and not for a rejection.
"""

from collections.abc import Iterator
from functools import cached_property
from typing import Final

from chain.errors import Rejected
from ledger.schema.goods import (
    CONTAINER,
    HELD_BY_MANUFACTURER,
    HELD_BY_REGULATOR,
    HELD_SUSPECT,
    NEVER,
)
from ledger.schema.identity import ORGANIZATION
from ledger.schema.stock import PACKED_AMOUNT
from ledger.state import Overlay, StateReader, decoded
from ledger.supply.cards import card_of
from ledger.supply.custody import container_of, custody_of
from ledger.supply.events.steps import is_packing
from ledger.supply.quality.onsets import held_since
from ledger.supply.timeline import Move, long_timeline

_IMPOSED: Final = HELD_BY_MANUFACTURER | HELD_BY_REGULATOR | HELD_SUSPECT
"""A custodian has no need to evade its own holds, because it can lift them."""
_READS_MAX: Final = 100_000
"""Enough to list a truckload of packs twice."""


class Surpluses:
    """The search for the goods `subject`, which have a quarantine or a suspect report."""

    def __init__(self, state: StateReader, subject: str) -> None:
        self._state, self._subject = decoded(state), subject
        self._timeline = long_timeline(self._state, reads_max=_READS_MAX)
        self._other_reads = 0

    @property
    def reads(self) -> int:
        """The number of entries that the search has read."""
        return self._timeline.reads + self._other_reads

    @cached_property
    def since_ms(self) -> int:
        """The time when the subject's first hold began."""
        state, subject = Overlay(self._state), self._subject
        quarantines = held_since(state, "", subject, "quarantined")
        return min([*quarantines, *held_since(state, "", subject, "suspect")], default=0)

    def members(self) -> dict[str, list[str]]:
        """Returns, by lot, the members with a surplus that have had the goods during their hold.
        Raises `Rejected` if the containers have too many events or contents to search."""
        cases = dict[str, list[str]]()
        for case in self._cases():
            for lot in dict.fromkeys(self._lots(case)):
                cases.setdefault(lot, []).append(case)
        return {
            lot: [it for it in self._with_surplus(lot) if self._has_had(it, each)]
            for lot, each in cases.items()
        }

    def _lots(self, case: str) -> Iterator[str]:
        """Yields the lots of the amounts in a case, and of those that a refilling has replaced."""
        yield from (it.item_class for it in container_of(self._state, case).contents if it.amount)
        for move in self._refills(case):
            prefix = PACKED_AMOUNT.prefix_for(case, move.number)
            for key, _ in self._state.scan(prefix):
                self._count_read()
                yield key[len(prefix) :].decode()

    def _refills(self, case: str) -> list[Move]:
        """Returns the refillings that arrived during the hold. They may be backdated."""
        return [it for it in self._timeline.refills(case) if it.recorded_ms >= self.since_ms]

    def _count_read(self) -> None:
        self._other_reads += 1
        if self.reads > _READS_MAX:
            raise Rejected("supply.overtaken")

    def _cases(self) -> Iterator[str]:
        """Yields the subject if it is a container, and those that have left it with its hold."""
        waiting, seen = [self._subject], {self._subject}
        for name in waiting:
            container = CONTAINER.get(self._state, name)
            found = container and custody_of(self._state, name)
            if not (container and found and found.entry.holds & _IMPOSED):
                continue
            yield name
            own = (it for it in self._timeline.events(name).values() if it.parent == name)
            is_changed = any(not is_packing(it) for it in own) or self._timeline.is_cut(name)
            is_sealed = not (is_changed or container.opened or container.generation)
            if is_sealed and name != self._subject:
                continue
            # A pallet can be refilled while it is on hold.
            for at_ms in (self.since_ms, NEVER, *(it.at_ms - 1 for it in self._refills(name))):
                inner = [it for it in self._timeline.packed_before(name, at_ms) if it not in seen]
                waiting += inner
                seen.update(inner)

    def _with_surplus(self, lot: str) -> Iterator[str]:
        for member, _ in ORGANIZATION.scan(self._state):
            self._count_read()
            if card_of(self._state, member.decode(), lot).unverified:
                yield member.decode()

    def _has_had(self, member: str, cases: list[str]) -> bool:
        if any(it.custodian == member for case in cases if (it := custody_of(self._state, case))):
            return True
        # The time of arrival counts, because the member may have backdated a return.
        moves = (it for case in cases for it in self._timeline.moves_since(case, 0))
        return any(it.member == member and it.recorded_ms >= self.since_ms for it in moves)
