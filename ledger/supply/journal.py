"""The stock journal, which records the quantities that each event moved.

An event that names a container does not say what was inside, and a node that imports a chain does
not execute its events. Reports such as daily use are therefore derived from this journal.
"""

from collections.abc import Mapping

from ledger.schema.goods import STOCKED
from ledger.schema.stock import BLOCKED, MOVEMENT, Account, Change, MovementEntry
from ledger.state import Overlay
from ledger.supply.usage import measures


class Journal:
    """Collects one event's changes, so that each member's lot gets a single entry."""

    __slots__ = ("_changes", "_state", "_usable_before")

    def __init__(self, state: Overlay) -> None:
        self._state = state
        self._changes: dict[tuple[str, str], dict[tuple[Account, str], int]] = {}
        self._usable_before: dict[tuple[str, str], dict[str, int]] = {}

    def add(self, member: str, lot: str, account: Account, counts: Mapping[str, int]) -> None:
        """Notes a change in a member's goods. `counts` maps each unit to millionths of it."""
        changes = self._changes.setdefault((member, lot), {})
        for unit, count in counts.items():
            changes[account, unit] = changes.get((account, unit), 0) + count

    def watch(self, member: str, lot: str) -> None:
        """Notes how much of a lot the member can use. Call it before that quantity changes."""
        if (member, lot) not in self._usable_before:
            self._usable_before[member, lot] = self._usable(member, lot)

    def _usable(self, member: str, lot: str) -> dict[str, int]:
        holding = STOCKED.get(self._state, member, lot)
        if holding is None:
            return {}
        parts = measures(holding, BLOCKED.get(self._state, member, lot))
        return {unit: usable for unit, _, usable in parts}

    def write(self, number: int, organization: str, event_time_ms: int) -> None:
        """Saves the changes as those of event `number`, which `organization` captured."""
        for at, before in self._usable_before.items():
            self.add(*at, "usable", {unit: -count for unit, count in before.items()})
            self.add(*at, "usable", self._usable(*at))
        for (member, lot), counts in self._changes.items():
            changes = tuple([Change(*key, count) for key, count in sorted(counts.items()) if count])
            # The arrival of a shipment changes nothing for its sender.
            if any(each.account != "shipped" for each in changes) or (
                changes and member == organization
            ):
                entry = MovementEntry(organization, event_time_ms, changes)
                MOVEMENT.put(self._state, member, number, lot, entry=entry)
