"""Finds the unverified surpluses that may have come out of a container on hold.

A false count or date gives a member unverified goods, which it can use. If those are really from a
quarantined case, the hold has been evaded. An honest count or a missing receipt looks the same, so
this is a reason for an alert, and not for a rejection.
"""

from collections.abc import Iterator
from functools import cached_property
from typing import Final

from ledger.schema.goods import (
    CONTAINER,
    HELD_BY_MANUFACTURER,
    HELD_BY_REGULATOR,
    HELD_SUSPECT,
    NEVER,
)
from ledger.schema.identity import ORGANIZATION
from ledger.state import Overlay, StateReader, decoded
from ledger.supply.cards import card_of
from ledger.supply.custody import container_of, custody_of
from ledger.supply.quality.onsets import held_since
from ledger.supply.timeline import long_timeline

_IMPOSED: Final = HELD_BY_MANUFACTURER | HELD_BY_REGULATOR | HELD_SUSPECT
"""A custodian has no need to evade its own holds, because it can lift them."""


class Surpluses:
    """The search for the goods `subject`, which have a quarantine or a suspect report."""

    def __init__(self, state: StateReader, subject: str) -> None:
        self._state, self._subject = decoded(state), subject
        self._timeline = long_timeline(self._state)
        self._cards_read = 0

    @property
    def reads(self) -> int:
        """The number of entries that the search has read."""
        return self._timeline.reads + self._cards_read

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
            for content in container_of(self._state, case).contents:
                if content.amount is not None:
                    cases.setdefault(content.item_class, []).append(case)
        return {
            lot: [it for it in self._with_surplus(lot) if self._has_had(it, each)]
            for lot, each in cases.items()
        }

    def _cases(self) -> Iterator[str]:
        """Yields the subject if it is a container, and those that have left it with its hold."""
        waiting, seen = [self._subject], {self._subject}
        for name in waiting:
            container = CONTAINER.get(self._state, name)
            found = container and custody_of(self._state, name)
            if not (container and found and found.entry.holds & _IMPOSED):
                continue
            yield name
            # A pallet can be refilled while it is on hold.
            for at_ms in (self.since_ms, NEVER):
                inner = [it for it in self._timeline.packed_before(name, at_ms) if it not in seen]
                waiting += inner
                seen.update(inner)

    def _with_surplus(self, lot: str) -> Iterator[str]:
        for member, _ in ORGANIZATION.scan(self._state):
            self._cards_read += 1
            if card_of(self._state, member.decode(), lot).unverified:
                yield member.decode()

    def _has_had(self, member: str, cases: list[str]) -> bool:
        if any(it.custodian == member for case in cases if (it := custody_of(self._state, case))):
            return True
        # The time of arrival counts, because the member may have backdated a return.
        moves = (it for case in cases for it in self._timeline.moves_since(case, 0))
        return any(it.member == member and it.recorded_ms >= self.since_ms for it in moves)
