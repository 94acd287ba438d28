"""Plays stories, which list events in their order of arrival. Each starts with its event time."""

from collections.abc import Iterable

from msgspec.structs import replace

from ledger.supply.queries.alerts import alerts
from tests.ledger.supply.events.totes import MEMBERS, PACKS, event_of
from tests.ledger.supply.harness import SupplyHarness, pack

Row = tuple[int, str]
WARNINGS = {"shipment.unbacked", "shipment.corrected", "suspect"}


def parse(story: str) -> list[Row]:
    return [(int(at), line) for at, line in (it.split(maxsplit=1) for it in story.split(","))]


class Ledger(SupplyHarness):
    def __init__(self) -> None:
        super().__init__()
        assert self.commission("manufacturer", *map(pack, PACKS), event_time_ms=0).ok
        self.start_ms = self.timestamp_ms - 900

    def play(self, rows: Iterable[Row]) -> list[Row]:
        """Captures events, ends the wait of those that have to wait, and returns the rejected."""
        waiting = [it for it in rows if not self._accepts(*it, may_wait=True)]
        return [it for it in sorted(waiting) if not self._accepts(*it, may_wait=False)]

    def _accepts(self, at: int, line: str, *, may_wait: bool) -> bool:
        event = replace(event_of(self, line, self.start_ms + at), may_wait=may_wait)
        return self.capture(MEMBERS[line[0]], event).ok

    def warnings(self, member: str) -> set[str]:
        found = alerts(self.state, member, self.timestamp_ms, 99).alerts
        return WARNINGS & {it.kind for it in found}
