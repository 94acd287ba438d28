"""When an item was in a container, according to all that was ever reported.

Recalls and the scanner use this in place of the tree, so that another member's later fact cannot
talk an item out of a container (convention 16).
"""

from typing import NamedTuple

from chain.types import DAY_MS
from supply.view.facts import Event
from supply.view.order import SKEW_MS
from supply.view.rules.events import withdrawal_of
from supply.view.rules.goods import Annulment, AnnulmentOf, Leaving, Leavings
from supply.view.snapshot import Snapshot


class End(NamedTuple):
    """When a stay ended, who says so, and the number of the fact that does."""

    at_ms: int
    member: str
    number: int

    def clears(self, event: Event) -> bool:
        """Another member's unpacking or withdrawal clears only events committed after it."""
        if self.at_ms >= event.at_ms:
            return False
        return self.member == event.member or self.number < event.number


class Stay(NamedTuple):
    """`withdrawal` is the number of the packer's error declaration for the packing, or 0."""

    packer: str
    packed_ms: int
    end: End | None
    withdrawal: int

    def covers(self, event: Event) -> bool:
        """Returns whether an event lies in the stay, as the scanner sees it."""
        tolerance_ms = 0 if event.member == self.packer else SKEW_MS
        if event.at_ms + tolerance_ms < self.packed_ms:
            return False
        if self.withdrawal and End(0, self.packer, self.withdrawal).clears(event):
            return False
        return self.end is None or not self.end.clears(event)

    def may_cover(self, event: Event) -> bool:
        """Returns whether a recall must assume that an event lies in the stay. The packing's clock
        may be wrong by a day (convention 2), and its withdrawal may be the mistake."""
        if event.at_ms + DAY_MS < self.packed_ms:
            return False
        return self.end is None or not self.end.clears(event)


def annulment_of(snapshot: Snapshot, event: Event) -> Annulment:
    return snapshot.cell(AnnulmentOf(event.id)) or Annulment()


def is_retracted(snapshot: Snapshot, event: Event) -> bool:
    """Returns whether an event's own member has withdrawn it, or replaced it with another."""
    annulment = annulment_of(snapshot, event)
    return bool(withdrawal_of(event, annulment)) or annulment.replaced > event.number


class Stays:
    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self._leavings: dict[str, dict[str, list[Leaving]]] = {}

    def begun_by(self, packing: Event, names: set[str]) -> set[Stay]:
        """Returns the stays of the items or lots `names` that a packing has begun. One that has
        not ended stands for them all."""
        left = self._left(packing.parent)
        withdrawal = withdrawal_of(packing, annulment_of(self._snapshot, packing))
        packed_ms = 0 if packing.is_misdated else packing.at_ms  # It can have been at any time.
        stays = set()
        for name in names:
            later = [leaving for leaving in left.get(name, ()) if leaving.at_ms >= packing.at_ms]
            ends = [End(leaving.at_ms, leaving.member, leaving.number) for leaving in later]
            stay = Stay(packing.member, packed_ms, min(ends, default=None), withdrawal)
            if stay.end is None:
                return {stay}
            stays.add(stay)
        return stays

    def _left(self, container: str) -> dict[str, list[Leaving]]:
        if container not in self._leavings:
            by_name: dict[str, list[Leaving]] = {}
            for leaving in self._snapshot.sums(Leavings(container)):
                by_name.setdefault(leaving.name, []).append(leaving)
            self._leavings[container] = by_name
        return self._leavings[container]
