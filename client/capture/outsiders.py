"""Validates events that ship goods to or from outside companies, and restricts who can read them.

Companies outside the consortium are not registered: any GLN that no member owns counts as outside.
Only the encrypted event documents name the companies, so the ledger cannot make these checks.
"""

from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from hashlib import sha256
from typing import Final, cast

from msgspec.structs import replace

from chain.errors import InvalidMessage
from chain.exact_json import Value, canonical
from client.capture.parts import derived_id, parts_of
from client.capture.planning import PlannedEvent, fallback_id
from client.supply.dispensing import tags_of
from client.wallets.wallet import Wallet
from ledger.ids import intake_record
from ledger.schema.goods import ProductLabel, SupplyCapture
from ledger.schema.supply_fields import QUANTITIES_MAX, Amount
from ledger.supply.amounts import millionths
from ledger.supply.events.steps import RETURNED, SURPLUS, fits_intake, is_export, rule_of
from ledger.supply.naming import names_in
from supply.epcis.document import parse_document
from supply.epcis.events import Event, Typed
from supply.epcis.facts import has_ward_source, is_adverse, products_named, receiver_of
from supply.epcis.faults import Fault, InvalidDocument
from supply.epcis.master_data import ProductData

Exports = Callable[[str], AsyncIterator[tuple[Event | None, Amount | None]]]
"""A function that takes the name of an item or lot, and yields the events in which the organization
exported it or, for a lot, took some back. Each result is a pair: the event (None if unreadable) and
its quantity of unserialized goods, if any."""
_OTHER_PARTNER: Final = "the goods were not sold to the company that the event names as its source"


def glns_of(parties: Sequence[Typed]) -> list[str]:
    """Returns the distinct GLNs in `parties`, an event's list of sources or destinations."""
    return list(dict.fromkeys(party.id.gln for party in parties if party.id.gln))


def as_intake(
    planned: Sequence[PlannedEvent],
    file: bytes,
    products: Mapping[str, ProductData],
    wallet: Wallet,
) -> tuple[PlannedEvent, ...]:
    """Marks the `planned` events, which come from the `file` of a supplier outside the consortium,
    as an intake that the wallet's organization vouches for.

    `products` has the product names and codes in the file, by GTIN. Only events that commission,
    pack, unpack, observe or ship goods can stay binding. The others become recordings, and those
    that use goods up count as reports. Raises `InvalidDocument` if one lot has two expiry dates.
    """
    found, expiry = [], dict[tuple[str, str], int]()
    for part in planned:
        event = part.parsed()
        outline, gtins = part.outline(event), products_named(event)
        effect, labels = rule_of(outline).effect, []
        if effect == "commission":
            labels = [ProductLabel(gtin, *products[gtin]) for gtin in gtins if gtin in products]
            lot = outline.lot
            if lot is not None and lot.expires_ms is not None and outline.declaration is None:
                dates = {expiry.setdefault((gtin, lot.lot), lot.expires_ms) for gtin in gtins}
                if dates - {lot.expires_ms}:
                    cause = "an earlier event gives this lot another expiry date"
                    raise _refused(part, "intake.two_expiry_dates", "ilmd", cause)
        is_report = False
        if not fits_intake(outline) and not part.is_declared and (outline.items or outline.parent):
            is_report = bool(outline.readings) or is_adverse(event) or rule_of(outline).spends_goods
        found.append(
            replace(
                part,
                binding=part.binding and fits_intake(outline),
                is_report=part.binding and is_report,
                visibility="parties",
                tags=(),
                stepwise=True,
                vouched=True,
                labels=tuple(labels[:QUANTITIES_MAX]),
            )
        )
    # The ID is public, so it is a keyed hash. The oldest key's tag survives key rotations.
    digest = tags_of(wallet, "", sha256(file).hexdigest())[-1]
    record = intake_record(wallet.author, digest, wallet.principal)
    return (*(replace(first, file=file, record=record) for first in found[:1]), *found[1:])


def holds_of_intake(events: Iterable[PlannedEvent]) -> list[PlannedEvent]:
    """Returns the observations that apply those reports in a supplier's file that can only be
    recorded themselves."""
    holds = []
    for event in events:
        if event.is_intake and event.is_report and not event.binding:
            (observation,) = parse_document(canonical(_observation(event))).events
            binding = replace(event, binding=True, file=b"", record=None, due_ms=None)
            for part_id, document in parts_of(observation):
                holds.append(replace(binding, id=part_id, document=document))
    return holds


def _observation(report: PlannedEvent) -> dict[str, Value]:
    """Returns the JSON of an event that repeats the problem or the temperatures of `report`.

    A file must not use up the member's goods, so items that it calls used go on hold instead. Its
    quantities are left out, because they may mean goods that the member never got.
    """
    event = report.parsed()
    items: list[Value] = []
    for name in ("epcList", "childEPCs", "inputEPCList"):
        items += cast("list[Value]", event.raw.get(name, []))
    if event.parent:
        items.append(event.raw["parentID"])
    kept = ["eventTime", "eventTimeZoneOffset", "readPoint", "bizLocation"]
    if is_adverse(event):
        kept.append("disposition")
    else:
        kept.append("sensorElementList")
    step = "inspecting"
    if is_adverse(event) or rule_of(report.outline(event)).spends_goods:
        step = "holding"
    return {
        **{name: event.raw[name] for name in kept if name in event.raw},
        "@context": list(event.context),
        "type": "ObjectEvent",
        "eventID": derived_id(fallback_id(report), "holding"),
        "action": "OBSERVE",
        "bizStep": step,
        "epcList": items,
    }


def with_file(plan: Sequence[PlannedEvent], step: Sequence[PlannedEvent]) -> list[PlannedEvent]:
    """Returns the events for one transaction, `step`, with an outside supplier's original file
    attached. The file is taken from `plan`, which has all the events from that file.

    Any of the transactions can thus store the file, so no goods are taken in without it.
    """
    return [replace(part, file=plan[0].file, record=plan[0].record) for part in step]


def addressed(
    planned: Sequence[PlannedEvent], member: str, parties: Mapping[str, str]
) -> tuple[PlannedEvent, ...]:
    """Returns the `planned` events with their visibility adjusted. If an event ships goods out of
    the consortium or receives goods from outside, only the members involved can read it.

    `member` is the capturing organization, and `parties` maps GLNs to their owners.
    Raises `InvalidDocument` if an intake ships goods to anyone but `member`.
    """
    found = [_addressed(event, member, parties) for event in planned]
    crossing = sum(event.is_export or event.vouched for event in found)
    if crossing > 1 and any(map(is_return, found)):
        # A return starts a new transaction, because it is checked against the chain.
        return tuple(replace(event, stepwise=True) for event in found)
    return tuple(found)


def _addressed(planned: PlannedEvent, member: str, parties: Mapping[str, str]) -> PlannedEvent:
    if b"shipping" not in planned.document and b"sourceList" not in planned.document:
        return planned
    event = planned.parsed()
    outline = planned.outline(event)
    rule = rule_of(outline)
    if planned.binding and rule.who == "receiver" and _are_outside(event.sources, parties):
        is_back = rule.effect == "receive" and outline.disposition == RETURNED
        is_back = is_back and not has_ward_source(event)  # Its GLN may be unregistered.
        return replace(planned, visibility="parties", vouched=is_back)
    if rule.effect == "void" and _are_outside(event.destinations, parties):
        return replace(planned, visibility="parties")
    if is_export(outline):
        return _addressed_shipping(planned, event, member, parties)
    return planned


def _addressed_shipping(
    planned: PlannedEvent, event: Event, member: str, parties: Mapping[str, str]
) -> PlannedEvent:
    try:
        receiver = receiver_of(event, parties)
        is_sale = receiver is None
    except InvalidMessage:
        # The capture will fail, and the recording of a possible sale must be private too.
        receiver = None
        is_sale = parties.keys().isdisjoint(glns_of(event.destinations))
    if planned.vouched and receiver != member and not planned.declares_error:
        cause = "the file ships goods to a GLN that your organization has not registered"
        if not event.destinations:
            cause = "the shipping names no destination; ask the supplier to add your GLN"
        raise _refused(planned, "intake.not_for_you", "destinationList", cause)
    if receiver is None:
        return replace(planned, visibility="parties", is_export=is_sale)
    return planned


def _are_outside(listed: Sequence[Typed], parties: Mapping[str, str]) -> bool:
    glns = glns_of(listed)
    return bool(glns) and parties.keys().isdisjoint(glns)


def _refused(event: PlannedEvent, code: str, field: str, cause: str) -> InvalidDocument:
    return InvalidDocument((Fault(code, event.pointer(field), cause),))


def is_return(planned: PlannedEvent) -> bool:
    """Returns whether `planned` is a binding event that receives returned goods."""
    if not planned.binding or RETURNED.encode() not in planned.document:
        return False
    event = planned.parsed()
    outline = planned.outline(event)
    is_count = SURPLUS in outline.conditions and not event.sources
    is_returned = outline.disposition == RETURNED and not is_count
    return is_returned and rule_of(outline).effect == "receive" and not outline.declares_error


async def check_return(event: Event, action: SupplyCapture, exports: Exports) -> None:
    """Checks an `event`, with its ledger `action`, in which an outside company returns goods.

    `exports` looks up the earlier shipments of an item or lot to such companies. Raises
    `InvalidMessage` if the company did not buy the goods, or its returns exceed its purchases.
    """
    sources = set(glns_of(event.sources))
    items = names_in(action.items) if action.parent is None else (action.parent,)
    for item in items:
        async for export, _ in exports(item):
            is_earlier = export is not None and event.event_time_ms < export.event_time_ms
            if is_earlier and action.may_wait and not action.vouched:
                continue  # A member has returned the item, and it was sold only afterward.
            if export is None or sources.isdisjoint(glns_of(export.destinations)):
                raise InvalidMessage("return.other_partner", "sourceList", _OTHER_PARTNER)
    if not action.vouched or action.parent is not None:
        return
    for quantity in action.quantities:
        bought, returned = await _traded(sources, exports(quantity.item_class))
        if not bought:
            raise InvalidMessage("return.other_partner", "sourceList", _OTHER_PARTNER)
        if returned + millionths(quantity.amount) > bought:
            cause = "the source would return more of this lot than it has bought"
            raise InvalidMessage("return.too_much", "quantityList", cause)


async def _traded(
    customer: set[str], found: AsyncIterator[tuple[Event | None, Amount | None]]
) -> tuple[int, int]:
    """Returns how much of a lot an outside customer has bought and how much it has returned, in
    millionths of a unit. `customer` has the customer's GLNs, and `found` yields the lot's exports
    and returns."""
    bought = returned = 0
    async for event, amount in found:
        if event is None or amount is None:
            continue
        if event.biz_step == "shipping":
            if customer & set(glns_of(event.destinations)):
                bought += millionths(amount)
        elif customer & set(glns_of(event.sources)):
            returned += millionths(amount)
    return bought, returned
