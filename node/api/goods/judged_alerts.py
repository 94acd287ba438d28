"""The alerts about a block's events that only the supply view can give: temperature excursions, and
findings that suggest counterfeit or misused goods."""

from collections.abc import Iterator
from typing import NamedTuple

from chain.transaction import BODY, SIGNED
from ledger import queries
from ledger.actions import decode_action, kind_of
from ledger.schema.goods import SupplyCapture
from ledger.state import StateReader
from ledger.supply import lookups
from node.api.routes.alerts import GoodsAlert
from node.api.routes.findings import waits_until_ms
from node.api.server.calls import Call
from node.backend import ViewUnavailable
from storage.protocols import StateSnapshot, Store
from supply.view.answers.excursions import excursions_of
from supply.view.answers.findings import findings_of
from supply.view.facts import Event
from supply.view.snapshot import Snapshot


class Captured(NamedTuple):
    """The event with the number `event`, from the transaction at `position` in its block."""

    position: int
    sender: bytes
    event: int


async def judged_alerts(call: Call, height: int) -> dict[int, list[GoodsAlert]]:
    """Returns the alerts of the block at `height`, by the index of their transaction.

    There are none while the view cannot answer, because the stream also carries patients' alerts,
    which must not wait for a rebuild. `/v1/supply/alerts` has them all.
    """
    backend = call.backend
    captured = await backend.in_thread(lambda: _captured_at(backend.store, height))
    if not captured:
        return {}

    def read(snapshot: Snapshot, state: StateSnapshot) -> dict[int, list[GoodsAlert]] | None:
        if snapshot.progress.height < height:
            return None
        now_ms = call.next_block_ms(state)
        found: dict[int, list[GoodsAlert]] = {}
        for position, sender, number in captured:
            if event := snapshot.chain_event(number):
                alerts = alerts_for(snapshot, event, sender, now_ms, call.api.grace_ms)
                found.setdefault(position, []).extend(alerts)
        return found

    try:
        # A client that is catching up need not wait for the view to reach the last block.
        alerts = await backend.read_goods(read, wait_s=0)
        if alerts is None:
            alerts = await backend.read_goods(read)
    except ViewUnavailable:
        return {}
    return alerts or {}


def alerts_for(
    snapshot: Snapshot, event: Event, sender: bytes, now_ms: int, grace_ms: int
) -> Iterator[GoodsAlert]:
    """Yields an event's alerts. A finding whose grace period lasts blames no one yet."""
    if things := excursions_of(snapshot, event):
        yield GoodsAlert("excursion", "ok", None, tuple(things), sender, event.member)
    subjects: dict[tuple[str, str], list[str]] = {}
    for finding in findings_of(snapshot, event).findings:
        if finding.attempt and waits_until_ms(finding, now_ms, grace_ms) is None:
            subjects.setdefault((finding.attempt, finding.code), []).append(finding.subject)
    for (kind, code), names in subjects.items():
        yield GoodsAlert(kind, code, None, tuple(names), sender, event.member)


def _captured_at(store: Store, height: int) -> list[Captured]:
    block, results = store.block(height), store.results(height)
    assert block is not None, "a committed block is missing from the store"
    ids = store.transaction_ids(height)
    found = []
    with store.snapshot() as state:
        for index, (raw, result) in enumerate(zip(block.transactions, results or (), strict=True)):
            body = BODY.decode(SIGNED.decode(raw).body)
            if not result.ok:
                continue
            for encoded in body.actions:
                if kind_of(encoded) is not SupplyCapture:
                    continue
                action = decode_action(encoded, "actions")
                assert isinstance(action, SupplyCapture), "an action is not of its own kind"
                if number := _number_of(state, action, body.sender, ids[index]):
                    found.append(Captured(index, body.sender, number))
    return found


def _number_of(
    state: StateReader, action: SupplyCapture, sender: bytes, transaction: bytes
) -> int | None:
    """Returns the number of the event that an action has captured, unless it is a declaration."""
    principal = queries.principal(state, sender)
    assert principal is not None, "a committed transaction's sender is unknown"
    if action.declares_error:
        return None
    # An event that fails a check of rights is stored as a recording.
    for is_binding in (action.binding, False):
        number = lookups.event_number(
            state, action.event, principal.organization, binding=is_binding
        )
        entry = None if number is None else lookups.event(state, number)
        if entry is not None and entry.transaction == transaction:
            return number
    return None
