"""Lists all members' attempts: findings that blame their member once the grace period is over, and
the rejected events that rules version 1 kept in blocks. Unannounced receipts are found with them.
"""

from bisect import bisect_left
from collections.abc import Iterator
from functools import lru_cache
from typing import Final, NamedTuple

from chain.transaction import BODY, SIGNED, Transaction
from client.models.supply_alerts import RejectedAttempt, SupplyAlert
from ledger import queries
from ledger.actions import decode_action, kind_of
from ledger.schema.goods import SupplyCapture
from ledger.supply import lookups
from ledger.supply.events.facts import facts_of
from node.api.alerts.rejections import EVIDENCE, UNANNOUNCED, rejection_in
from node.api.alerts.viewer import Viewer
from node.api.routes.findings import waits_until_ms
from storage.protocols import Store
from supply.view.answers.findings import Finding, findings_of
from supply.view.answers.objections import newest_first, oldest_first
from supply.view.facts import Event

_BLOCKS_CACHED: Final = 8


class Limits(NamedTuple):
    """A search stops after this many `attempts`, `findings`, or `blocks` with rejections. A block
    is never split across pages."""

    attempts: int = 200
    findings: int = 2_000
    blocks: int = 1_000


LIMITS: Final = Limits()


class AttemptPage(NamedTuple):
    """`found` also has the unannounced receipts. The rest is as in `SupplyAlerts`."""

    found: list[RejectedAttempt]
    from_height: int
    next: int | None = None
    is_truncated: bool = False

    @property
    def attempts(self) -> tuple[RejectedAttempt, ...]:
        published = [attempt for attempt in self.found if attempt.kind != UNANNOUNCED]
        return tuple(sorted(published, key=lambda attempt: (attempt.height, attempt.index)))


class _Place(NamedTuple):
    """An event's `transaction`, where that is on the chain, and the index of its `action`."""

    transaction: bytes
    height: int
    position: int
    action: int


class AttemptSearch:
    """Searches the blocks up to `height` for one request."""

    def __init__(self, viewer: Viewer, store: Store, height: int, limits: Limits = LIMITS) -> None:
        self._viewer = viewer
        self._store = store
        self._height = height
        self._limits = limits
        self._transactions = lru_cache(_BLOCKS_CACHED)(self._read_transactions)

    def recent(self) -> AttemptPage:
        """Returns the latest attempts of the last 30 days. The limits apply to each member, so that
        one with a flood of findings neither hides nor delays those of the others."""
        since_ms = self._viewer.recent_ms
        first = bisect_left(range(self._height + 1), since_ms, 1, key=self._time_of)
        found, is_truncated = self._latest_rejections(first)
        for numbers in newest_first(self._viewer.snapshot, since_ms).values():
            own: list[RejectedAttempt] = []
            read = 0
            for number in numbers:
                if len(own) >= self._limits.attempts or read >= self._limits.findings:
                    is_truncated = True
                    break
                attempts, cost = self._of_event(self._viewer.snapshot.event(number))
                own = attempts + own
                read += cost
            found += own
        return AttemptPage(found, first, is_truncated=is_truncated)

    def starting_at(self, first: int) -> AttemptPage:
        """Returns a page of all attempts from the height `first` on."""
        if first > self._height:
            return AttemptPage([], first)
        rejected, rejections_end = self._rejections_from(first)
        blamed, findings_end = self._findings_from(first)
        end = min(rejections_end, findings_end)
        found = [attempt for attempt in (*rejected, *blamed) if attempt.height < end]
        if end > self._height:
            return AttemptPage(found, first)
        return AttemptPage(found, first, end)

    # Findings.

    def _findings_from(self, first: int) -> tuple[list[RejectedAttempt], int]:
        """Returns attempts, and the height before which they are complete."""
        snapshot = self._viewer.snapshot
        found: list[RejectedAttempt] = []
        read = block_ms = 0
        for event in map(snapshot.event, oldest_first(snapshot, self._time_of(first))):
            is_full = len(found) >= self._limits.attempts or read >= self._limits.findings
            if is_full and event.committed_ms != block_ms:
                return found, self._place_of(event).height
            block_ms = event.committed_ms
            attempts, cost = self._of_event(event)
            found += attempts
            read += cost
        return found, self._height + 1

    def _of_event(self, event: Event) -> tuple[list[RejectedAttempt], int]:
        """Returns an attempt for each code that is due, and how much was read for that."""
        viewer = self._viewer
        findings = findings_of(viewer.snapshot, event).findings
        subjects: dict[tuple[str, str], list[str]] = {}
        for finding in findings:
            kind = _kind_of(finding, event)
            if kind and waits_until_ms(finding, viewer.now_ms, viewer.grace_ms) is None:
                subjects.setdefault((kind, finding.code), []).append(finding.subject)
        attempts = [self._attempt(event, *key, things) for key, things in subjects.items()]
        return attempts, max(len(findings), 1)

    def _attempt(self, event: Event, kind: str, code: str, things: list[str]) -> RejectedAttempt:
        place = self._place_of(event)
        return RejectedAttempt(
            transaction=place.transaction,
            height=place.height,
            index=place.position,
            timestamp_ms=event.committed_ms,
            organization=event.member,
            sender=self._body(place.height, place.position).sender,
            kind=kind,
            code=code,
            field=f"actions[{place.action}].{_field_of(event, things[0])}",
            things=tuple(sorted(things)),
        )

    def _place_of(self, event: Event) -> _Place:
        entry = lookups.event(self._viewer.state, event.event)
        assert entry is not None, "an event of the view is missing from the state"
        position = self._store.find_transaction(entry.transaction)
        assert position is not None, "an event's transaction is missing from the store"
        return _Place(entry.transaction, *position, entry.action_index)

    # Rejections.

    def _latest_rejections(self, first: int) -> tuple[list[RejectedAttempt], bool]:
        """Returns attempts, and whether earlier ones from the height `first` on are left out."""
        found: list[RejectedAttempt] = []
        blocks = self._store.rejecting_blocks(first, self._limits.blocks + 1, backwards=True)
        for count, (height, _) in enumerate(blocks):
            if count == self._limits.blocks or len(found) >= self._limits.findings:
                return found, True
            if height <= self._height:
                found += self._rejections_at(height)
        return found, False

    def _rejections_from(self, first: int) -> tuple[list[RejectedAttempt], int]:
        """Returns attempts, and the height before which they are complete."""
        found: list[RejectedAttempt] = []
        blocks = self._store.rejecting_blocks(first, self._limits.blocks + 1)
        for count, (height, _) in enumerate(blocks):
            is_full = count == self._limits.blocks or len(found) >= self._limits.attempts
            if is_full or height > self._height:
                return found, height
            found += self._rejections_at(height)
        return found, self._height + 1

    def _rejections_at(self, height: int) -> Iterator[RejectedAttempt]:
        for index, result in enumerate(self._store.results(height) or ()):
            if result.code not in EVIDENCE:
                continue
            body = self._body(height, index)
            captures = {}
            for position, encoded in enumerate(body.actions):
                if kind_of(encoded) is SupplyCapture:
                    captures[position] = decode_action(encoded, f"actions[{position}]")
            rejection = rejection_in(captures, result)
            if rejection is None:
                continue
            sender = queries.principal(self._viewer.state, body.sender)
            assert sender is not None, "a committed transaction's sender is unknown"
            member = sender.organization
            if rejection.kind == UNANNOUNCED and self._is_recorded(member, rejection.action):
                continue
            yield RejectedAttempt(
                transaction=self._store.transaction_ids(height)[index],
                height=height,
                index=index,
                timestamp_ms=self._time_of(height),
                organization=member,
                sender=body.sender,
                kind=rejection.kind,
                code=result.code,
                field=result.field,
                things=rejection.subjects,
            )

    def _is_recorded(self, member: str, action: SupplyCapture) -> bool:
        """Returns whether a member has since sent `action` again, so that the view judges it."""
        state = self._viewer.state
        number = lookups.event_number(state, action.event, member, binding=True)
        entry = None if number is None else lookups.event(state, number)
        return entry is not None and entry.facts == facts_of(action)

    # Blocks.

    def _time_of(self, height: int) -> int:
        header = self._store.header(height)
        assert header is not None, "a committed block is missing from the store"
        return header.timestamp_ms

    def _body(self, height: int, index: int) -> Transaction:
        return BODY.decode(SIGNED.decode(self._transactions(height)[index]).body)

    def _read_transactions(self, height: int) -> tuple[bytes, ...]:
        block = self._store.block(height)
        assert block is not None, "a committed block is missing from the store"
        return tuple(block.transactions)


def _kind_of(finding: Finding, event: Event) -> str:
    """Returns the kind under which others see a finding, or an empty string."""
    # No one announces a return or a voiding.
    if finding.code == "supply.not_in_transit" and event.step == "receive":
        return "" if event.is_from_old_rules else UNANNOUNCED
    return finding.attempt


def _field_of(event: Event, name: str) -> str:
    if name == event.parent:
        return "parent"
    if name in event.outputs:
        return "outputs"
    if any(quantity.lot == name for quantity in event.quantities):
        return "quantities"
    return "items"


def unannounced_receipts(viewer: Viewer, page: AttemptPage) -> list[SupplyAlert]:
    """Returns the alerts for the receiver, and for the member that has an item on record. An alert
    about an item also ends when that is shipped, or has reached the receiver."""
    alerts: dict[tuple[str, str], SupplyAlert] = {}
    for receipt in page.found:
        if receipt.kind != UNANNOUNCED:
            continue
        receiver = receipt.organization
        for name in receipt.things:
            parties: tuple[str, ...] = (receiver,)
            if location := viewer.tree.locate(name):
                has_arrived = location.place.member == receiver or location.had.get(receiver)
                if has_arrived or location.delivery is not None:
                    continue
                parties = (location.place.member, receiver)
            if viewer.member in parties:
                alert = SupplyAlert(UNANNOUNCED, name, receipt.timestamp_ms, parties)
                alerts[name, receiver] = alert
    return list(alerts.values())
