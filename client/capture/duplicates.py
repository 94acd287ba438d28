"""Finds out which events are on the chain already, so that sending one again is harmless."""

import dataclasses
from collections.abc import Sequence
from functools import partial
from hmac import compare_digest

from msgspec.structs import replace

from chain.errors import InvalidMessage, Rejected
from chain.exact_json import canonical
from client.capture.drafts import Draft
from client.capture.failures import EVENT_EXISTS, CaptureFailed
from client.capture.ledger import Ledger, Readers, Stored
from client.capture.outsiders import glns_of
from client.capture.planning import PlannedEvent, fallback_id
from client.crypto.category import CategoryKey
from client.event_capture import event_names, readers_of
from ledger.schema.goods import PARTY, EventEntry
from ledger.schema.supply_fields import NO_PATIENT
from ledger.supply.events.steps import is_given
from supply.epcis.identity import event_identity, is_same


async def missing_among(ledger: Ledger, drafts: Sequence[Draft]) -> list[Draft]:
    """Returns the events that are not on the chain yet with either visibility, and gives the others
    their numbers. Raises `CaptureFailed` if a different event has the same ID."""
    member = ledger.wallet.organization or ""
    known_keys: dict[Readers, list[CategoryKey]] = {}
    for draft in drafts:
        keys = []
        for readers in draft.possible_readers(member):
            if readers not in known_keys:
                known_keys[readers] = await ledger.keys(readers)
            keys += known_keys[readers]
        found = await ledger.find(draft.planned.id, event_names(draft.event, keys))
        if found:
            await _match(ledger, draft, found)
    return [draft for draft in drafts if draft.number is None]


async def namesakes_of(ledger: Ledger, event: PlannedEvent, event_id: str) -> list[Stored]:
    """Returns the events on the chain that have `event_id` and the readers of `event`, except
    error declarations."""
    parsed = await ledger.in_thread(event.parsed)
    member = ledger.wallet.organization or ""
    readers = event.readers or readers_of(parsed, member, *await ledger.owners([parsed]))
    renamed = dataclasses.replace(parsed, event_id=event_id)
    found = await ledger.find(event_id, event_names(renamed, await ledger.keys(readers)))
    return [stored for stored in found if not stored.entry.declares_error]


async def _match(ledger: Ledger, draft: Draft, found: Sequence[Stored]) -> None:
    """Looks for `draft` among the events with its ID, and for the event that it corrects."""
    for gln in glns_of([*draft.event.sources, *draft.event.destinations]):
        if gln in draft.parties and (party := await ledger.value(PARTY.key(gln), PARTY)):
            draft.addressed_ms = max(draft.addressed_ms, party.registered_ms)
    if draft.planned.declares_error:
        draft.corrects = await ledger.in_thread(partial(_corrected, draft.planned, found))
    copy = await ledger.in_thread(partial(_copy_of, draft, found))
    if copy is None and draft.planned.binding and not draft.planned.declares_error:
        recordings = await ledger.in_thread(partial(_recordings_of, draft.planned, found))
        draft.lacked_right = next((own for own in recordings if own.entry.failed_right), None)
        copy = await _withdrawn_dose(ledger, draft.planned, recordings)
    if copy is not None:
        draft.note_stored(copy)


def _corrected(declaration: PlannedEvent, found: Sequence[Stored]) -> EventEntry | None:
    """Returns the event that `declaration` withdraws. A binding event and a recording can share an
    ID, even for different patients."""
    events = [stored.entry for stored in found if not stored.entry.declares_error]
    if not declaration.binding:
        events = [entry for entry in events if not entry.binding]
    return max(
        events, key=lambda entry: (entry.tag in declaration.tags, entry.binding), default=None
    )


def _copy_of(draft: Draft, found: Sequence[Stored]) -> Stored | None:
    declaration = draft.event.raw.get("errorDeclaration")
    for stored in sorted(found, key=lambda stored: stored.entry.binding):
        if draft.is_binding and not stored.entry.binding:
            continue  # A recording never blocks a binding event.
        # Each error declaration shares the ID of its event, but is a separate event.
        if stored.entry.declares_error != (declaration is not None):
            continue
        if declaration and stored.document:
            theirs = event_identity(stored.document).declaration
            if theirs != canonical(declaration):
                continue
        if difference := _difference(draft, stored):
            raise CaptureFailed(Rejected(EVENT_EXISTS, "eventID", difference), draft.planned)
        return stored
    return None


def _recordings_of(event: PlannedEvent, found: Sequence[Stored]) -> list[Stored]:
    recordings = []
    for stored in found:
        entry = stored.entry
        if entry.binding or entry.declares_error or stored.document is None:
            continue
        has_tag = entry.tag in (event.tags or (None, NO_PATIENT))
        if has_tag and is_same(event.document, stored.document):
            recordings.append(stored)
    return recordings


async def _withdrawn_dose(
    ledger: Ledger, event: PlannedEvent, recordings: Sequence[Stored]
) -> Stored | None:
    """Returns the recording of a dose that was withdrawn before it was accepted. Such a dose must
    not start over, because it could not be recorded again."""
    if event.part_of:
        return None  # The unchanged parts of a corrected event must take effect.
    derived_id = await ledger.in_thread(partial(fallback_id, event))
    for stored in (*recordings, *await namesakes_of(ledger, event, derived_id)):
        if stored.entry.error is not None and is_given(stored.entry):
            return stored
    return None


def _difference(draft: Draft, stored: Stored) -> str:
    """Describes how an event differs from the one on the chain, or returns `""`."""
    event, entry = draft.planned, stored.entry
    if stored.document is None:
        return "this wallet cannot read the event on the chain to compare it"
    if not is_same(event.document, stored.document):
        return "the event on the chain has different content"
    if entry.binding != draft.is_binding:
        return "the event on the chain was captured as binding"
    if event.tags and not any(compare_digest(tag, entry.tag or b"") for tag in event.tags):
        return "the event on the chain was captured for another patient, or for none"
    if not _has_facts_of(draft, entry, stored.document):
        return "the facts on the chain, such as the items or the receiver, differ from the event's"
    return ""


def _has_facts_of(draft: Draft, entry: EventEntry, document: bytes) -> bool:
    """Returns whether the ledger has what `document` says. The ledger cannot read documents, so a
    colleague can capture the right one with other facts."""
    event = replace(draft.planned, document=document).parsed()
    stored = dataclasses.replace(draft, event=event)
    try:
        # The event may predate the key that hides its serial numbers.
        actions = stored.action(), dataclasses.replace(stored, product_keys={}).action()
    except InvalidMessage:
        return False  # No action can have these facts.
    tagged = (replace(action, tag=entry.tag, vouched=entry.vouched) for action in actions)
    return any(draft.as_addressed(action, entry) for action in tagged)
