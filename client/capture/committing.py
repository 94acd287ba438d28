"""Commits planned events, in as few transactions as possible."""

from collections.abc import Iterable, Sequence
from typing import Final

from chain.errors import MedlockError, Rejected
from chain.types import Hash, Unsigned
from client.capture.drafts import Draft, drafts_of
from client.capture.duplicates import missing_among
from client.capture.failures import EVENT_EXISTS, CaptureFailed, blaming, blaming_actions
from client.capture.ledger import VIEW_UNAVAILABLE, Ledger, Readers
from client.capture.outsiders import check_return, with_file
from client.capture.planning import PlannedEvent
from client.crypto.category import CategoryKey
from client.event_capture import EVENTS_MAX, EventToCapture, add_event, event_key
from client.redacted import Redacted

_STALE_KEY: Final = ("category.epoch_", "category.already_open")
_RESERVE: Final = 8
"""Events leave an eighth of a transaction free for new keys and a supplier's file."""


class Captured(Redacted, frozen=True):
    """An event that is on the chain with this `number` and ledger `key`. If it `is_new`, this
    capture put it there. Capture jobs store it."""

    event: PlannedEvent
    number: Unsigned
    key: Hash
    is_new: bool


async def commit_all(
    ledger: Ledger, events: Sequence[PlannedEvent], captured: list[Captured]
) -> None:
    """Commits those of `events` that are not on the chain yet, and appends all to `captured` as
    they get there. Raises `CaptureFailed` at the first rejection.

    If they fit in one transaction and none is `stepwise`, it commits all or none. Otherwise, it
    commits those before the rejected one.
    """
    steps = [events]
    if len(events) > 1:
        steps = await _transactions(ledger, events)
    if len(steps) == 1 and not any(event.stepwise for event in events):
        captured += await commit(ledger, events)
        return
    for step in steps:
        await _commit_until_rejected(ledger, with_file(events, step), captured)


async def _commit_until_rejected(
    ledger: Ledger, events: Sequence[PlannedEvent], captured: list[Captured]
) -> None:
    try:
        captured += await commit(ledger, events)
    except CaptureFailed as failure:
        if failure.event and (earlier := events[: events.index(failure.event)]):
            await _commit_until_rejected(ledger, earlier, captured)
        raise


async def _transactions(
    ledger: Ledger, events: Sequence[PlannedEvent]
) -> list[Sequence[PlannedEvent]]:
    """Divides `events` into as few transactions as possible, keeping their order."""
    limits = await ledger.parameters()
    weight_max = _without_reserve(limits.transaction_weight_max)
    bytes_max = _without_reserve(limits.transaction_bytes_max)
    events_max = min(EVENTS_MAX, _without_reserve(min(limits.actions_max, limits.attachments_max)))
    steps: list[list[PlannedEvent]] = []
    weight = size = 0
    for start in range(0, len(events), EVENTS_MAX):
        for draft in await drafts_of(ledger, events[start : start + EVENTS_MAX]):
            weight += draft.weight
            size += draft.size
            is_full = not steps or len(steps[-1]) == events_max
            # A return is checked against the exports and returns that are already committed.
            must_be_first = draft.planned.stepwise and draft.is_return
            if is_full or weight > weight_max or size > bytes_max or must_be_first:
                steps.append([])
                weight, size = draft.weight, draft.size
            steps[-1].append(draft.planned)
    return [*steps]


def _without_reserve(limit: int) -> int:
    return limit - limit // _RESERVE


async def commit(ledger: Ledger, events: Sequence[PlannedEvent]) -> list[Captured]:
    """Commits, in one transaction, those of `events` that are not on the chain yet."""
    drafts = await drafts_of(ledger, events)
    missing = await missing_among(ledger, drafts)
    may_renew_keys = True
    while missing:
        try:
            await _write(ledger, missing)
            break
        except CaptureFailed as failure:
            _note_lacking_right(missing, failure)
            # An earlier attempt may have been committed in the meantime, or a key replaced.
            still_missing = await missing_among(ledger, missing)
            if len(still_missing) == len(missing):
                if not (may_renew_keys and failure.code.startswith(_STALE_KEY)):
                    raise
                may_renew_keys = False
            missing = still_missing
    return [_captured(draft) for draft in drafts]


def _note_lacking_right(drafts: Iterable[Draft], failure: CaptureFailed) -> None:
    """Lets an event count as its recording if its right is still lacking, so that sending it again
    has the same outcome as the first time."""
    for draft in drafts:
        recording = draft.lacked_right
        if recording is None or draft.planned is not failure.event:
            continue
        if failure.code == recording.entry.failed_right:
            draft.note_stored(recording)


def _captured(draft: Draft) -> Captured:
    assert draft.number is not None, "the event is not on the chain"
    return Captured(draft.planned, draft.number, draft.key, draft.is_new)


async def _write(ledger: Ledger, drafts: Sequence[Draft]) -> None:
    """Encrypts and commits events, with the supplier's file of an intake unless it is stored."""
    await _check_returns(ledger, drafts)
    builder = ledger.builder()
    first = drafts[0].planned
    ourselves = (ledger.wallet.organization or "",)
    has_file = first.record is not None and not await ledger.has_record(first.record)
    groups = [draft.readers for draft in drafts]
    if has_file:
        groups.append(ourselves)
    keys: dict[Readers | None, CategoryKey] = {}
    with blaming(None):
        for readers in dict.fromkeys(groups):
            keys[readers] = await ledger.write_key(readers, builder)

    # The ledger recognizes a repeated private event only under the same key. An attempt under an
    # older key can no longer be committed, but may have been since the lookup.
    private = [draft for draft in drafts if draft.readers is not None]
    if len(await missing_among(ledger, private)) < len(private):
        raise CaptureFailed(Rejected(EVENT_EXISTS))

    for draft in drafts:
        if draft.planned.part_of:
            oldest = await _oldest_key(ledger, draft.readers, keys[draft.readers])
            draft.part_of = event_key(draft.planned.part_of, oldest)

    def compose() -> dict[int, PlannedEvent]:
        by_action = {}
        for draft in drafts:
            event = draft.planned
            by_action[builder.size] = event
            content = EventToCapture(event.id, event.document, draft.action, draft.corrected_key)
            with blaming(event):
                draft.key = add_event(builder, content, keys[draft.readers]).key
        if has_file:
            builder.put(first.file, keys[ourselves], first.record)
        return by_action

    with blaming_actions(await ledger.in_thread(compose)):
        numbers = await ledger.commit(builder, [(draft.key, draft.is_binding) for draft in drafts])
    for draft, number in zip(drafts, numbers, strict=True):
        draft.number = number
        draft.is_new = True


async def _oldest_key(ledger: Ledger, readers: Readers | None, current: CategoryKey) -> CategoryKey:
    """Returns a key that stays the same if the `current` one is replaced between two parts."""
    if readers and (past := await ledger.keys(readers)):
        return past[0]
    return current


async def _check_returns(ledger: Ledger, drafts: Iterable[Draft]) -> None:
    for draft in drafts:
        if not draft.is_return:
            continue
        try:
            with blaming(draft.planned):
                action = await ledger.in_thread(draft.action)
                await check_return(draft.event, action, ledger.exports)
        except MedlockError as error:
            if error.code != VIEW_UNAVAILABLE:
                raise
            # A ward's return must reach the chain without the view. A customer's is refused,
            # because only this check compares the customer with the sale.
            if draft.planned.vouched:
                raise CaptureFailed(error, draft.planned) from None
