"""Turns an EPCIS document into planned events, with the lookups that planning needs."""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from msgspec import structs

from chain.errors import Rejected
from client.capture.failures import CaptureFailed
from client.capture.ledger import Ledger
from client.capture.nesting import Nesting
from client.capture.outsiders import addressed, as_intake
from client.capture.parts import Division, is_divided, items_of, outline_of, part_id, parts_of
from client.capture.planning import (
    EVENT_LIST,
    CaptureOptions,
    CaptureTooLarge,
    PlannedEvent,
    in_order,
    plan,
)
from client.committed_events import only_event
from client.event_capture import event_names, readers_of, standalone
from client.wallets.key_replacement import without_pending_organization_keys
from client.wallets.wallet import Wallet
from ledger.schema.identity import ORGANIZATION_KEY
from ledger.supply.events.steps import rule_of
from supply.epcis.document import Document, parse_document
from supply.epcis.events import Event
from supply.epcis.faults import TOO_MANY_EVENTS, Fault, InvalidDocument
from supply.epcis.keys import Identifier


async def read_document(
    ledger: Ledger, raw: bytes, options: CaptureOptions
) -> tuple[PlannedEvent, ...]:
    """Returns the events of the EPCIS document `raw`, in the order of capture. Raises
    `InvalidDocument`, `CaptureTooLarge` or `CaptureFailed`. To divide an event, it needs the view,
    and raises an error with the code `VIEW_UNAVAILABLE` without one."""
    document = await ledger.in_thread(partial(_parsed, raw))
    wallet = ledger.wallet
    if options.intake or options.patient is not None:
        wallet = await _with_registered_keys(ledger)
    with_partners = [event for event in document.events if event.sources or event.destinations]
    owners = await ledger.owners(with_partners)
    divisions = {}
    if await ledger.in_thread(lambda: any(map(is_divided, document.events))):
        divisions = await _divisions(ledger, document.events, binding=options.binding)
    hidden = set()
    if not options.chose_visibility:
        product_keys = await ledger.product_keys(document.events)
        hidden = {index for index, keys in enumerate(product_keys) if keys}

    def planned() -> tuple[PlannedEvent, ...]:
        events = plan(document.events, options, wallet, divisions)
        events = tuple(
            structs.replace(event, hides_serials=event.index in hidden) for event in events
        )
        if options.intake:
            events = as_intake(events, raw, document.products, wallet)
        return addressed(events, wallet.organization or "", owners.parties)

    return await ledger.in_thread(planned)


def _parsed(raw: bytes) -> Document:
    try:
        document = parse_document(raw)
    except InvalidDocument as error:
        if error.code != TOO_MANY_EVENTS:
            raise
        raise CaptureTooLarge(error.code, error.cause, "split the document", EVENT_LIST) from None
    if not document.events:
        fault = Fault("epcis.no_event", EVENT_LIST, "expected at least one event")
        raise InvalidDocument((fault,))
    return document


async def _with_registered_keys(ledger: Ledger) -> Wallet:
    """Returns the wallet without the organization keys that the ledger does not have yet."""
    wallet = ledger.wallet
    entries = []
    for key in wallet.organization_keys:
        place = ORGANIZATION_KEY.key(wallet.organization or "", key.public.hash)
        entries.append(await ledger.value(place, ORGANIZATION_KEY))
    return without_pending_organization_keys(wallet, entries)


async def _divisions(
    ledger: Ledger, events: Sequence[Event], *, binding: bool
) -> dict[int, Division]:
    """Returns how to divide those of a document's `events` that are too large, by position."""

    def ordered() -> list[tuple[int, Event, bool]]:
        return [(index, event, is_divided(event)) for index, event in in_order(events)]

    nesting = Nesting(ledger.containers_of)
    earlier: list[Event] = []
    by_position = {}
    by_id: dict[str, Division] = {}  # An error declaration needs the parts of its event.
    for index, event, is_large in await ledger.in_thread(ordered):
        if is_large:
            event_id, _ = await ledger.in_thread(partial(standalone, event))
            division = await _division(ledger, event, event_id)
            if binding and rule_of(outline_of(event)).effect != "commission":
                *earlier_keys, own_keys = await ledger.product_keys([*earlier, event])
                for earlier_event, keys in zip(earlier, earlier_keys, strict=True):
                    await nesting.expect(earlier_event, keys)
                earlier.clear()
                division = replace(division, around=await nesting.around(items_of(event), own_keys))
            by_position[index] = by_id.setdefault(event_id, division)
        earlier.append(event)
    return by_position


async def _division(ledger: Ledger, event: Event, event_id: str) -> Division:
    """Looks up the readers of `event`, and the parts of its earlier attempts."""
    readers = readers_of(event, ledger.wallet.organization or "", *await ledger.owners([event]))
    keys = await ledger.keys(readers)
    captured: dict[int, Event] = {}
    applied: list[set[Identifier]] = []
    # Rejected parts leave gaps. Keeping containers whole can double the number of parts.
    gap_max = 2 * await ledger.in_thread(lambda: len(list(parts_of(event))))
    number = 0
    while (number := number + 1) <= max(captured, default=0) + gap_max:
        named = replace(event, event_id=part_id(event_id, number))
        found = await ledger.find(named.event_id, event_names(named, keys))
        for _, entry, document in sorted(found, key=lambda stored: stored.entry.binding):
            if document is None:
                continue
            part = await ledger.in_thread(partial(only_event, document))
            # A recording does not bind the next attempt, but has to be withdrawn as it is.
            if entry.binding or event.error_declaration:
                captured[number] = part
            if entry.binding and not entry.declares_error and items_of(part):
                applied.append(set(items_of(part)))
    items = set(items_of(event))
    if event.error_declaration and len({part_items <= items for part_items in applied}) > 1:
        raise CaptureFailed(Rejected("supply.only_a_part", "eventID"))
    return Division({}, captured, readers)
