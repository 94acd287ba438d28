"""What a gateway knows of its member's other replicas, and whose turn it is to do a duty.

There is no election. Replicas report their progress to each other, and each waits for those with a
lower number. A wrong guess about who is running only repeats work.
"""

import asyncio
import math
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Final, NamedTuple

from chain.peers import REPLICAS_MAX
from ledger.ids import organization_owner
from ledger.schema.consortium import STORE_USAGE, STORED_VALUE
from ledger.state import decoded
from node.backend import Backend
from node.clock import Clock
from p2p.wire import ReplicaReport

REPORT_S: Final = 0.25
SILENT_S: Final = 1.5
"""A replica that has sent no report for this long counts as down."""
STARTING_S: Final = 2 * SILENT_S
"""How long a replica that has just started may need to connect to the others."""
POLL_S: Final = 0.05
DUPLICATED_S: Final = 60.0

type Positions = Callable[[], Mapping[str, int]]
"""Returns how far some duties have come, by name. A block consumer's position is its height."""


def listing_key(number: int) -> bytes:
    """Returns the key of the stored value that lists a replica. Unlike all others it is no secret,
    so that a gateway can tell from the state alone which replicas it must reckon with."""
    return number.to_bytes(16)


def is_listing(key: bytes) -> bool:
    return int.from_bytes(key) <= REPLICAS_MAX


class Heard(NamedTuple):
    """A replica's latest report, and when it arrived by the monotonic clock."""

    report: ReplicaReport
    at_s: float


class _Listing(NamedTuple):
    height: int
    numbers: frozenset[int]
    has_values: bool


class Siblings:
    """The replicas of `member`, as the gateway of one of them sees them."""

    def __init__(self, backend: Backend, member: str, clock: Clock) -> None:
        self._store = backend.store
        self._owner = organization_owner(member)
        self._clock = clock
        self.number = backend.replica
        self._listing = _Listing(-1, frozenset(), has_values=False)
        self._heard: dict[int, Heard] = {}
        self._running_since_s: float | None = None
        self._listening_since_s: float | None = None
        self._sources: list[Positions] = []
        self._former_instances: dict[int, bytes] = {}
        self._duplicated_s: dict[int, float] = {}
        self.cut_off_s = -math.inf
        """When this replica last had no quorum, by the monotonic clock."""
        self.deferred_until_s = -math.inf
        """Until when another replica comes first for sign-ins while this one has no quorum."""
        self.may_work: Callable[[], bool] = lambda: True
        """Returns False while this replica is not fit for any duty."""
        backend.on_report(self._hear)

    # The list, which is on the chain.

    def listed(self) -> frozenset[int]:
        """Returns the numbers of the member's listed replicas, without 0. Thread-safe."""
        return self._current_listing().numbers

    def has_stored_values(self) -> bool:
        """Returns whether the member keeps values on the chain, as it may for a moment after its
        last replica was removed. Thread-safe."""
        return self._current_listing().has_values

    def _current_listing(self) -> _Listing:
        tip = self._store.tip()
        assert tip is not None, "the store has no genesis block"
        listing = self._listing
        if listing.height != tip.header.height:
            listing = self._listing = self._read_listing(tip.header.height)
        return listing

    def _read_listing(self, height: int) -> _Listing:
        state = decoded(self._store.state)
        if STORE_USAGE.get(state, self._owner) is None:
            return _Listing(height, frozenset(), has_values=False)
        numbers = frozenset(
            number
            for number in range(1, REPLICAS_MAX + 1)
            if STORED_VALUE.get(state, self._owner, listing_key(number)) is not None
        )
        return _Listing(height, numbers, has_values=True)

    def others(self) -> frozenset[int]:
        """Returns the numbers of the member's other nodes."""
        return (self.listed() | {0}) - {self.number}

    def is_removed(self) -> bool:
        return self.number != 0 and self.number not in self.listed()

    # Reports.

    def _hear(self, number: int, report: ReplicaReport) -> None:
        now_s, last = self._clock.monotonic_s(), self._heard.get(number)
        if last is not None and last.report.instance != report.instance:
            # A restart brings a new instance. Only a second machine brings one back.
            if self._former_instances.get(number) == report.instance:
                self._duplicated_s[number] = now_s
            self._former_instances[number] = last.report.instance
        self._heard[number] = Heard(report, now_s)
        if number < self.number or report.works:
            self.deferred_until_s = now_s + SILENT_S

    def duplicated(self) -> list[int]:
        """Returns the numbers under which two machines have recently reported."""
        since_s = self._clock.monotonic_s() - DUPLICATED_S
        return sorted(number for number, at_s in self._duplicated_s.items() if at_s > since_s)

    def listen(self, *, can_hear: bool) -> None:
        """Notes whether reports could arrive now. Silence means nothing while they cannot."""
        if self._running_since_s is None:
            self._running_since_s = self._clock.monotonic_s()
        if not can_hear:
            self._listening_since_s = None
            self.cut_off_s = self._clock.monotonic_s()
        elif self._listening_since_s is None:
            self._listening_since_s = self._clock.monotonic_s()

    def running(self) -> dict[int, ReplicaReport]:
        """Returns the reports of the other replicas that are listed and not silent."""
        since_s, others = self._clock.monotonic_s() - SILENT_S, self.others()
        return {
            number: heard.report
            for number, heard in self._heard.items()
            if number in others and heard.at_s > since_s
        }

    def may_another_work(self) -> bool:
        """Returns whether another replica works, or this one has only just started to ask."""
        running, since_s = self.running(), self._running_since_s
        is_starting = since_s is None or self._clock.monotonic_s() - since_s < STARTING_S
        if is_starting and running.keys() != self.others():
            return True
        return any(report.works for report in running.values())

    async def reports_since(self, height: int) -> list[ReplicaReport] | None:
        """Waits for a new report from each other replica, made once it had the block `height`.
        Returns None if one of them is down or slow."""
        before = self.running()
        for _ in range(round(SILENT_S / POLL_S)):
            reports = self.running()
            if reports.keys() != self.others():
                return None
            is_new = all(report is not before.get(number) for number, report in reports.items())
            if is_new and all(report.height >= height for report in reports.values()):
                return list(reports.values())
            await asyncio.sleep(POLL_S)
        return None

    def down(self) -> list[int]:
        """Returns the other replicas that have had time to report, and are silent."""
        return sorted(self.others() - self.running().keys()) if self._has_listened() else []

    def _is_informed(self) -> bool:
        return self.running().keys() == self.others() or self._has_listened()

    def _has_listened(self) -> bool:
        since_s = self._listening_since_s
        return since_s is not None and self._clock.monotonic_s() - since_s >= SILENT_S

    @contextmanager
    def reporting(self, source: Positions) -> Iterator[None]:
        """Includes the positions of `source` in this replica's reports, during the block."""
        self._sources.append(source)
        try:
            yield
        finally:
            self._sources.remove(source)

    def positions(self) -> dict[str, int]:
        """Returns this replica's own positions."""
        found: dict[str, int] = {}
        for source in self._sources:
            for name, position in source().items():
                found[name] = max(position, found.get(name, 0))
        return found

    def furthest(self, duty: str) -> int:
        """Returns the highest position that another replica has last reported for `duty`."""
        reports = (heard.report for heard in self._heard.values())
        return max((report.positions.get(duty, 0) for report in reports), default=0)

    # Turns.

    def is_first(self) -> bool:
        """Returns whether no replica with a lower number can work. Timers run only there."""
        return self._ahead() == []

    async def until_first(self) -> None:
        while not self.is_first():  # noqa: ASYNC110 - silence has no event
            await asyncio.sleep(REPORT_S)

    async def until_turn(self, consumer: str, height: int) -> None:
        """Waits until the working replicas with a lower number have passed the block `height`."""
        while not self._is_turn(consumer, height):  # noqa: ASYNC110 - silence has no event
            await asyncio.sleep(POLL_S)

    def _is_turn(self, consumer: str, height: int) -> bool:
        ahead = self._ahead()
        if ahead is None:
            return False
        # A replica that does not run the consumer reports no height for it.
        return all(report.positions.get(consumer, height) >= height for report in ahead)

    def _ahead(self) -> list[ReplicaReport] | None:
        """Returns the reports of the working replicas with a lower number. Returns None if this one
        must do no duty: it is unfit, or has yet to hear what the others did without it."""
        if not self.others():
            return []
        if not (self.may_work() and self._is_informed()):
            return None
        running = self.running()
        return [
            report for number, report in running.items() if number < self.number and report.works
        ]
