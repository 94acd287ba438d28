"""Records the events that recalls need, if a capture is refused.

A refusal cannot take medicine back from a patient. So an event that gave goods to a patient or a
customer, or put them into other goods, is captured as a recording, which moves nothing.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import cast

from msgspec.structs import replace

from chain.exact_json import Number, Value, canonical
from client.capture.committing import commit, commit_all
from client.capture.drafts import drafts_of
from client.capture.duplicates import missing_among, namesakes_of
from client.capture.failures import CaptureFailed
from client.capture.ledger import Ledger
from client.capture.parts import parts_of
from client.capture.planning import REJECTED_PACKING, PlannedEvent, fallback_id
from ledger.schema.supply_fields import NO_PATIENT
from ledger.supply.events.steps import is_given, is_packing, rule_of
from supply.epcis.digital_link import DOMAIN
from supply.epcis.events import Event
from supply.epcis.identifiers import parse_identifier


def concerns_recalls(event: PlannedEvent) -> bool:
    """Returns whether a recall could miss a patient or customer without `event`."""
    parsed = event.parsed()
    return _gives_goods(event, parsed) or is_packing(event.outline(parsed))


def _gives_goods(event: PlannedEvent, parsed: Event) -> bool:
    if event.vouched:
        return False  # A supplier's file says nothing about the member's own patients.
    outline = event.outline(parsed)
    names_patient = bool(set(event.tags) - {NO_PATIENT})
    is_mixed = rule_of(outline).effect == "transform"
    return is_given(outline) or names_patient or is_mixed or event.is_export


async def record_refused(
    ledger: Ledger, events: Sequence[PlannedEvent], failure: CaptureFailed
) -> None:
    """Records those of `events` that recalls need, after `failure` has stopped them. Marks the
    failure as `recorded` if the chain has a recording of one that gave goods out."""
    packings = []
    for event in events:
        if event.declares_error and (failure.event is None or failure.event.index != event.index):
            continue  # Only its own rejection can mean that it concerns a recording.
        if not await ledger.in_thread(partial(concerns_recalls, event)):
            continue
        if event.binding and await _is_captured(ledger, event):
            continue
        parsed = await ledger.in_thread(event.parsed)
        content = await _content_of(ledger, parsed)
        if _gives_goods(event, parsed):
            failure.recorded |= await _record(ledger, event, parsed, content)
        elif event.binding and not event.declares_error:
            packings.append(await ledger.in_thread(partial(_packing_recording, event, content)))
    await _record_packings(ledger, packings)


async def _is_captured(ledger: Ledger, event: PlannedEvent) -> bool:
    try:
        return not await missing_among(ledger, await drafts_of(ledger, [event]))
    except CaptureFailed:  # A different event may have the same ID.
        return False


async def _record(
    ledger: Ledger, event: PlannedEvent, parsed: Event, content: dict[str, Value]
) -> bool:
    """Records `event` under its own ID or, if that fails, under one that derives from it."""
    untagged: tuple[bytes, ...] = ()
    if is_given(event.outline(parsed)):
        untagged = (NO_PATIENT,)
    recording = replace(event, binding=False, tags=event.tags or untagged)
    # Events without IDs are identical if two patients get the same medicine at the same time.
    derived_id = await ledger.in_thread(partial(fallback_id, event))
    derived = replace(
        recording,
        id=derived_id,
        document=canonical({**content, "eventID": derived_id}),
        tags=event.fallback_tags or untagged,
    )
    for option in (recording, derived):
        if event.declares_error and not await _has_recording(ledger, option):
            continue
        if await _commit_parts(ledger, option):
            return True
    return False


async def _has_recording(ledger: Ledger, declaration: PlannedEvent) -> bool:
    found = await namesakes_of(ledger, declaration, declaration.id)
    return any(not stored.entry.binding for stored in found)


def _packing_recording(event: PlannedEvent, content: dict[str, Value]) -> PlannedEvent:
    """Returns the recording that lets recalls follow the container of a refused packing."""
    event_id = REJECTED_PACKING + fallback_id(event).removeprefix("urn:uuid:")
    document = canonical({**content, "eventID": event_id})
    return PlannedEvent(
        event.index,
        event_id,
        document,
        binding=False,
        visibility=event.visibility,
        tags=(),
        vouched=event.vouched,
        from_device=event.from_device,
        hides_serials=event.hides_serials,
    )


async def _record_packings(ledger: Ledger, packings: Sequence[PlannedEvent]) -> None:
    """A file can have thousands of packings, so they share transactions unless one is rejected."""
    if not packings:
        return
    try:
        await commit_all(ledger, packings, [])
    except CaptureFailed:
        for packing in packings:
            await _commit_parts(ledger, packing)


async def _commit_parts(ledger: Ledger, recording: PlannedEvent) -> bool:
    """Commits each part of `recording` that the ledger accepts, and returns whether any was."""
    committed = []
    for part_id, document in await ledger.in_thread(lambda: list(parts_of(recording.parsed()))):
        with suppress(CaptureFailed):  # The caller reports the original failure.
            committed += await commit(ledger, [replace(recording, id=part_id, document=document)])
    return bool(committed)


async def _content_of(ledger: Ledger, event: Event) -> dict[str, Value]:
    """Returns the JSON of `event` in a form that the member can record even if it lacks the keys
    that hide serial numbers."""
    (keys,) = await ledger.product_keys([event])
    return _by_product(event, {gtin for gtin, key in keys.items() if key is None})


def _by_product(event: Event, gtins: Collection[str]) -> dict[str, Value]:
    """Returns the JSON of `event` with a count instead of the packs of each of `gtins`."""
    raw = dict(event.raw)
    for items, item_list, amount_list in (
        (event.epcs, "epcList", "quantityList"),
        (event.children, "childEPCs", "childQuantityList"),
        (event.inputs, "inputEPCList", "inputQuantityList"),
    ):
        if counts := Counter(item.gtin for item in items if item.gtin in gtins):
            amounts: list[Value] = [
                {"epcClass": f"{DOMAIN}01/{gtin}", "quantity": Number(str(count))}
                for gtin, count in counts.items()
            ]
            raw[amount_list] = amounts + cast("list[Value]", raw.get(amount_list, []))
            listed = cast("list[str]", raw[item_list])
            raw[item_list] = [uri for uri in listed if parse_identifier(uri).gtin not in gtins]
    return raw
