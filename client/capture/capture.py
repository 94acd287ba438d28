"""Captures EPCIS events: the one algorithm behind the gateway and `medlock supply capture`.

Each event goes to the chain at once. Whether it adds up is for `client.capture.judging` to report.
Capturing a document again is harmless, even while an earlier attempt may still be committed, so
nothing is saved between attempts (ADR 0059). All I/O goes through a `Ledger`.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from hashlib import sha256

from msgspec.structs import replace

from chain.errors import MedlockError, Rejected
from client.capture.committing import Captured, commit_all
from client.capture.drafts import Draft, drafts_of
from client.capture.duplicates import missing_among
from client.capture.failures import CaptureFailed, blaming, blaming_actions
from client.capture.ledger import VIEW_UNAVAILABLE, Ledger
from client.capture.outsiders import holds_of_intake, is_return
from client.capture.planning import PlannedEvent
from client.capture.recordings import record_refused
from client.capture.unshipped import unshipped_events
from client.event_capture import EVENTS_MAX
from ledger.schema.goods import SupplyCapture


@dataclass(slots=True)
class Submission:
    """The events that are on the chain (`captured`), the `failure` that stopped the others, and the
    `record` that keeps the supplier's file of an intake."""

    captured: list[Captured] = field(default_factory=list)
    failure: CaptureFailed | None = None
    record: bytes | None = None


async def capture_events(ledger: Ledger, events: Sequence[PlannedEvent]) -> Submission:
    """Commits those of `events` that are not on the chain yet, as `commit_all` describes. Of the
    events that a rejection stops, it records those that recalls need.

    Only errors such as a timeout are raised. After one, call it again.
    """
    submission = Submission()
    try:
        await commit_all(ledger, events, submission.captured)
    except CaptureFailed as failure:
        await record_refused(ledger, events[len(submission.captured) :], failure)
        submission.failure = failure
    try:
        await _hold_spent_goods(ledger, submission.captured)
        if submission.failure is None and (unshipped := await unshipped_events(ledger, events)):
            await commit_all(ledger, unshipped, [])
    except CaptureFailed as failure:
        submission.failure = submission.failure or failure
    submission.record = await _stored_file(ledger, events[0])
    return submission


async def capture_accepted(ledger: Ledger, events: Sequence[PlannedEvent]) -> Submission:
    """Commits the first of `events` together, with the same result as `capture_events` has for one
    after another. It stops before an event that is rejected or needs a capture of its own, so it
    may commit none. It reports no failure, and raises like `capture_events`."""
    submission = Submission()
    events = await ledger.in_thread(partial(_leading_sharers, events))
    while len(events) > 1:
        try:
            await commit_all(ledger, events, submission.captured)
            break
        except CaptureFailed as failure:
            if submission.captured or failure.event is None:
                break
            positions = [event.index for event in events]
            events = events[: positions.index(failure.event.index)]
    if submission.captured:
        submission.record = await _stored_file(ledger, events[0])
    return submission


def _leading_sharers(events: Sequence[PlannedEvent]) -> Sequence[PlannedEvent]:
    """Returns the events before the first one that needs a capture of its own. An error declaration
    and a return look up earlier events on the chain, and a report is followed by its holds."""
    for position, event in enumerate(events):
        if event.declares_error or event.is_report or is_return(event):
            return events[:position]
    return events


async def _stored_file(ledger: Ledger, first: PlannedEvent) -> bytes | None:
    if first.record is not None and await ledger.has_record(first.record):
        return first.record
    return None


async def _hold_spent_goods(ledger: Ledger, captured: Sequence[Captured]) -> None:
    holds = await ledger.in_thread(lambda: holds_of_intake(sent.event for sent in captured))
    if holds:
        await commit_all(ledger, holds, [])


async def check_limits(ledger: Ledger, events: Sequence[PlannedEvent]) -> None:
    """Raises `CaptureFailed` ahead of `capture_events` if an event is too large, or needs a
    product key that the wallet lacks. To answer quickly, it checks only the first events."""
    try:
        await drafts_of(ledger, events[:EVENTS_MAX])
    except CaptureFailed as failure:
        await record_refused(ledger, events, failure)
        raise


async def check_events(ledger: Ledger, events: Sequence[PlannedEvent]) -> None:
    """Tries those of `events` that are not on the chain yet against the view. Raises
    `CaptureFailed` if one would get a finding, or if the view cannot tell. Before that, it records
    the events that recalls need."""
    try:
        await _try(ledger, events)
    except CaptureFailed as failure:
        await record_refused(ledger, events, failure)
        raise


async def _try(ledger: Ledger, events: Sequence[PlannedEvent]) -> None:
    events = [*events, *await unshipped_events(ledger, events)]
    drafts = await missing_among(ledger, await drafts_of(ledger, events))
    if not drafts:
        return
    actions = await ledger.in_thread(lambda: _trial_actions(drafts))
    try:
        with blaming_actions({index: draft.planned for index, draft in enumerate(drafts)}):
            findings = await ledger.check(actions)
    except MedlockError as error:
        if error.code != VIEW_UNAVAILABLE:
            raise
        raise CaptureFailed(error) from None
    if findings:
        first = min(findings, key=lambda finding: finding.index)
        event = drafts[first.index].planned
        raise CaptureFailed(Rejected(first.code, first.field), event, first.goods)


def _trial_actions(drafts: Sequence[Draft]) -> list[SupplyCapture]:
    """Returns the actions of `drafts` with made-up ledger keys. The real key of a private event
    depends on a category key that may not exist yet."""
    keys: dict[str, bytes] = {}

    def key_for(event_id: str) -> bytes:
        return keys.setdefault(event_id, sha256(f"trial {len(keys)}".encode()).digest())

    actions = []
    for draft in drafts:
        with blaming(draft.planned):
            action = draft.action(key_for(draft.planned.id))
        if draft.corrects:
            action = replace(action, event=draft.corrects.event)
        if draft.planned.part_of:
            action = replace(action, part_of=key_for(draft.planned.part_of))
        actions.append(action)
    return actions
