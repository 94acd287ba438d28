"""Converts an EPCIS event to a `supply.capture` action, the plaintext facts that the ledger checks.

The conversion is pure, so anyone who can decrypt the event can recompute the facts and compare them
with the chain. The caller must look up which members own the GLNs that the event names.

Items appear in canonical form. If a product has a secret key, each of its serial numbers is
replaced by an HMAC that reveals nothing without the key.
"""

import dataclasses
from base64 import urlsafe_b64encode
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from datetime import date
from decimal import Decimal
from fractions import Fraction
from hashlib import sha256
from hmac import digest
from typing import Final, NamedTuple
from urllib.parse import quote

from msgspec.structs import replace

from chain.errors import InvalidMessage
from chain.exact_json import canonical
from chain.types import MILLISECONDS_MAX
from ledger.ids import device_name
from ledger.schema.goods import EventContent, SupplyCapture
from ledger.schema.supply_fields import (
    DEVICES_MAX,
    ENDS,
    GROUPS_MAX,
    LOT_NUMBER_CHARACTERS_MAX,
    NAMES_MAX,
    QUANTITIES_MAX,
    Amount,
    ClassQuantity,
    EventKind,
    ItemGroup,
    LotFacts,
    Reading,
)
from ledger.supply.amounts import amount_of, millionths, rounded
from ledger.supply.events.steps import (
    RETURNED,
    WARD,
    can_be_on_ward,
    is_given,
    is_movement,
    names_patient,
    rule_of,
)
from ledger.supply.naming import is_pack
from ledger.supply.quality.conditions import terms_of, verdict_of
from supply.epcis.events import Action, Event, EventType, Quantity, SensorReport, Typed
from supply.epcis.keys import Identifier, Kind
from supply.epcis.readings import summarized
from supply.epcis.vocabulary import BIZ_STEPS, DISPOSITIONS, SENSOR_ALERTS

_GONE: Final = ("destroyed", "retail_sold", "stolen")
"""The dispositions of goods that cannot have come back. `unknown` only describes a condition."""
NO_KEYS: Final[Mapping[str, bytes]] = frozendict()
UNSPECIFIED: Final = Amount(1, 0, "ZZ")
"""The placeholder for a missing quantity in a report that goods are unusable. The ledger cannot
compare its made-up unit with the member's stock of the lot, and so quarantines all of it."""

_ITEM_CHARS_MAX: Final = 160
_LOT_CHARS_MAX: Final = 20
_MANTISSA_MAX: Final = 10**15
_ONE: Final = Amount(1, 0, "")
_TAG_BYTES: Final = 16
_DAY_MS: Final = 86_400_000
_EPOCH_DAY: Final = date(1970, 1, 1).toordinal()
_MILLI_CELSIUS: Final = range(-273_150, 10_000_001)
_COUNT_UNITS: Final = frozenset({"C62", "EA", "H87"})
"""UN/CEFACT Recommendation 20 unit codes that mean "pieces". They are treated as no unit."""

_OWN_STEPS: Final = frozenset({"administering"})
"""Medlock's own business steps, which GS1's vocabulary lacks. An event uses one by giving a URI
that ends in it."""

_KINDS: Final[Mapping[EventType, EventKind]] = frozendict(
    {
        EventType.OBJECT: "object",
        EventType.AGGREGATION: "aggregation",
        EventType.TRANSACTION: "transaction",
        EventType.TRANSFORMATION: "transformation",
        EventType.ASSOCIATION: "association",
    }
)
_RECEIVERS: Final = ("possessing_party", "location", "owning_party")
"""The destination types that identify the receiver of a shipment, in order of preference. The owner
comes last, because goods can be shipped straight to the owner's customer."""


def capture_of(
    event: Event,
    named: bytes,
    content: EventContent,
    parties: Mapping[str, str],
    *,
    binding: bool,
    tag: bytes | None = None,
    hidden: Mapping[str, bytes] = NO_KEYS,
) -> SupplyCapture:
    """Returns the `supply.capture` action for `event`. `named` is the event's ledger key.

    `content` refers to the encrypted document, `parties` maps GLNs to members, `hidden` maps GTINs
    to the keys that hide their serial numbers, and `tag` is the opaque patient tag of a dispensing.

    The ledger cannot represent oversized names or amounts, a lot or product without a quantity, an
    expiry without a lot, or a shipment to two receivers. In a `binding` event, such data
    raises `InvalidMessage`. In a recording, it is omitted.
    """
    names, quantities = _items(event)
    devices = tuple(name for name in names if _is_device(event, name))
    items = [name for name in names if name not in devices]

    def or_default[T](read: Callable[[], T], default: T) -> T:
        try:
            return read()
        except InvalidMessage:
            if binding:
                raise
            return default

    action = SupplyCapture(
        event=named,
        declaration=declaration_key(event, named),
        kind=_KINDS[event.type],
        action=event.action.value if event.action else None,
        step=step_of(event.biz_step),
        disposition=_known_term(event.disposition, DISPOSITIONS.words, ()) or None,
        conditions=_conditions(event),
        binding=binding,
        event_time_ms=_timestamp(event.event_time_ms, "event_time_ms"),
        items=or_default(lambda: _groups(items, hidden, "items"), ()),
        quantities=(),
        parent=or_default(lambda: _parent(event, hidden), None),
        outputs=or_default(lambda: _groups(event.outputs, hidden, "outputs"), ()),
        output_quantities=_amounts(event.output_quantities, "output_quantities", binding=binding),
        transformation=_digest(event.transformation_id),
        lot=or_default(lambda: _lot(event), None),
        receiver=or_default(lambda: receiver_of(event, parties), None),
        devices=or_default(lambda: _devices(devices), ()),
        readings=(),
        tag=tag,
        content=content,
    )
    if action.action == "ADD" and action.kind in {"object", "association"} and not devices:
        action = _as_given(action)
    if action.step == "void_shipping":
        shipper = or_default(lambda: _member_among(event.sources, parties), None)
        action = replace(action, shipper=shipper)
    elif quantities and action.step in {"receiving", "accepting"}:
        with suppress(InvalidMessage):  # One receipt can cover several senders' deliveries.
            action = replace(action, shipper=_member_among(event.sources, parties))
    if has_ward_source(event):
        action = _with_ward(action)
    is_optional = not binding or is_movement(action) or verdict_of(action) == "hold"
    action = replace(action, readings=_readings(event, is_optional=is_optional))
    is_report = bool(action.readings) or verdict_of(action) == "hold"
    if binding and is_report and rule_of(action).who in {"custodian", "party"}:
        quantities = _or_unspecified(quantities)
    return replace(action, quantities=_amounts(quantities, "quantities", binding=binding))


def _as_given(added: SupplyCapture) -> SupplyCapture:
    """Corrects an ADD event that gives goods to a patient, which neither creates them nor leaves
    them in stock. A parent with a GTIN stays, because its own recall must find the patient."""
    seen = replace(added, kind="object", action="OBSERVE", parent=None)
    is_plain = added.lot is None and not is_pack(added.parent or "")
    return seen if is_plain and names_patient(seen) and is_given(seen) else added


def has_ward_source(event: Event) -> bool:
    return any(_known_term(source.type, (), [WARD]) for source in event.sources)


def _with_ward(action: SupplyCapture) -> SupplyCapture:
    """Marks an event that has a `ward_stock` source. A receipt of unusable goods becomes their
    return, because an EPCIS event has only one disposition, and only the stock can be on hold."""
    terms = {*action.conditions, WARD}
    found = terms_of(action.step, action.disposition, action.conditions)
    # The disposition `dispensed` implies a hold too, but is true of all that a ward receives.
    problems = {term for term, verdict in found if verdict == "hold"} - {"dispensed"}
    if rule_of(action).effect == "receive" and problems and problems.isdisjoint(_GONE):
        terms |= {action.disposition or RETURNED} - {RETURNED}
        return replace(action, disposition=RETURNED, conditions=tuple(sorted(terms)))
    return replace(action, conditions=tuple(sorted(terms))) if can_be_on_ward(action) else action


def _or_unspecified(quantities: tuple[Quantity, ...]) -> tuple[Quantity, ...]:
    """Gives a lot or product the one amount `UNSPECIFIED` if any of its quantities is missing."""
    vague = {quantity.epc_class for quantity in quantities if quantity.quantity is None}
    return (
        *(quantity for quantity in quantities if quantity.epc_class not in vague),
        *(Quantity(epc_class, Decimal(1), UNSPECIFIED.unit) for epc_class in vague),
    )


def _digest(text: str) -> bytes | None:
    return sha256(text.encode()).digest() if text else None


def parties_named(event: Event) -> tuple[str, ...]:
    named = [party.id for party in (*event.destinations, *event.sources)]
    named += [place for place in (event.biz_location, event.read_point) if place]
    return tuple(dict.fromkeys(place.gln for place in named if place.gln))


def products_named(event: Event) -> tuple[str, ...]:
    """Returns the distinct GTINs in `event`, sorted."""
    names, quantities = _items(event)
    parents = [event.parent] if event.parent else []
    named = [*names, *event.outputs, *parents]
    named += [quantity.epc_class for quantity in (*quantities, *event.output_quantities)]
    return tuple(sorted({identifier.gtin for identifier in named if identifier.gtin}))


def serials_named(event: Event) -> tuple[str, ...]:
    """Returns the sorted GTINs of the items that `event` identifies by serial number."""
    parents = [event.parent] if event.parent else []
    named = [*_items(event).names, *event.outputs, *parents]
    return tuple(
        sorted({identifier.gtin for identifier in named if identifier.gtin and identifier.serial})
    )


def step_of(biz_step: str) -> str:
    """Returns the ledger's name for an EPCIS business step, or `other` if it has none."""
    return _known_term(biz_step, BIZ_STEPS.words, _OWN_STEPS) or "other"


def is_adverse(event: Event) -> bool:
    """Returns True if an event's business step, dispositions or sensor alerts say that its goods
    must not be used."""
    terms = terms_of(step_of(event.biz_step), event.disposition, _conditions(event))
    return any(verdict == "hold" for _, verdict in terms)


def moves_goods(event: Event) -> bool:
    """Returns True if `event` changes its goods or reports a step of their transport, assuming
    that it comes with a patient. Never raises."""
    content = EventContent(bytes(16), 0, bytes(32), bytes(32))
    timeless = dataclasses.replace(event, event_time_ms=0)
    tag = b"\x01" * _TAG_BYTES
    return is_movement(capture_of(timeless, bytes(32), content, {}, binding=False, tag=tag))


def hidden_serial(key: bytes, gtin: str, serial: str) -> str:
    """Returns the keyed hash that replaces a hidden serial number on the chain: `~` followed by 22
    characters of an HMAC under the product key `key`."""
    tag = digest(key, f"{gtin}/{serial}".encode(), "sha256")[:_TAG_BYTES]
    return "~" + urlsafe_b64encode(tag, padded=False).decode()


def hidden_name(identifier: Identifier, key: bytes, field: str) -> str:
    """Returns the on-chain name of a pack, with its serial number replaced by an HMAC under `key`.

    Raises `InvalidMessage` unless `identifier` is a serialized GTIN. `field` names it in errors.
    """
    if identifier.kind is not Kind.SGTIN:
        raise InvalidMessage("facts.not_hidden", field, "only serialized GTINs can be hidden")
    serial = hidden_serial(key, identifier.gtin, identifier.serial)
    return f"01/{identifier.gtin}/21/{serial}"


def ledger_name(item: Identifier, key_of: Callable[[str], bytes | None]) -> str:
    """Returns the on-chain name of any item. `key_of` returns the key that hides a GTIN's serial
    numbers, if there is one."""
    key = key_of(item.gtin) if item.kind is Kind.SGTIN else None
    return item.text if key is None else hidden_name(item, key, "items")


def day_after_ms(day: date) -> int:
    """Returns midnight UTC at the end of `day` in Unix milliseconds, which is when goods expire."""
    # ERP systems give goods that never expire the date 9999-12-31, whose end is out of range.
    return min((day.toordinal() - _EPOCH_DAY + 1) * _DAY_MS, MILLISECONDS_MAX)


class _Items(NamedTuple):
    names: tuple[Identifier, ...]
    quantities: tuple[Quantity, ...]


def _items(event: Event) -> _Items:
    """Returns the goods that an event acts on. Depending on the event's type, these are the goods
    that it lists, the contents of its container, or the inputs of its transformation."""
    match event.type:
        case EventType.OBJECT | EventType.TRANSACTION:
            return _Items(event.epcs, event.quantities)
        case EventType.AGGREGATION | EventType.ASSOCIATION:
            return _Items(event.children, event.child_quantities)
        case EventType.TRANSFORMATION:
            return _Items(event.inputs, event.input_quantities)


def _is_device(event: Event, identifier: Identifier) -> bool:
    """Returns whether `identifier` is a sensor: a GS1 asset identifier (GIAI) in an
    AssociationEvent."""
    return event.type is EventType.ASSOCIATION and identifier.kind is Kind.GIAI


def _devices(identifiers: Sequence[Identifier]) -> tuple[bytes, ...]:
    _check_count(identifiers, DEVICES_MAX, "devices")
    return tuple(sorted({_device(identifier, "devices") for identifier in identifiers}))


def _device(identifier: Identifier, field: str) -> bytes:
    return device_name(_printable(identifier.text, _ITEM_CHARS_MAX, field))


def declaration_key(event: Event, named: bytes) -> bytes | None:
    """Returns the ledger key of an error declaration, or None for a normal event. A declaration has
    the same eventID as the event that it corrects, whose ledger key is `named`. So that the two
    keys differ, the declaration's is a hash of `named` and its `errorDeclaration` field."""
    if event.error_declaration is None:
        return None
    return sha256(named + canonical(event.raw["errorDeclaration"])).digest()


def _known_term(text: str, words: Collection[str], own: Collection[str]) -> str:
    """Returns `text` if it is one of the standard CBV `words`. If it is a URI whose last segment is
    in `own`, the terms that Medlock adds, returns that segment. Otherwise returns `""`."""
    last = text.replace("#", "/").replace(":", "/").rpartition("/")[2]
    return text if text in words else last if last in own and last != text else ""


def _conditions(event: Event) -> tuple[str, ...]:
    """Returns the persistent dispositions (lasting conditions of goods) that `event` sets or
    clears, and its sensor alerts, as one sorted list. Cleared ones have the prefix `-`."""
    found = {word for word in event.persistent_set if word in DISPOSITIONS.words}
    found |= {f"{ENDS}{word}" for word in event.persistent_unset if word in DISPOSITIONS.words}
    found |= {report.exception for report in event.sensor_reports} & SENSOR_ALERTS.words
    return tuple(sorted(found))


def _timestamp(milliseconds: int, field: str) -> int:
    if milliseconds < 0:
        raise InvalidMessage("facts.time", field, "times before 1970 are not supported")
    return milliseconds


def _printable(text: str, chars_max: int, field: str) -> str:
    if not 1 <= len(text) <= chars_max or not all("!" <= character <= "~" for character in text):
        raise InvalidMessage(
            "facts.name", field, f"an ID must be 1 to {chars_max} printable ASCII characters"
        )
    return text


def _check_count(listed: Sequence[object], maximum: int, field: str, what: str = "") -> None:
    if len(listed) > maximum:
        named = what or field.replace("_", " ")
        raise InvalidMessage(
            "facts.too_many", field, f"at most {maximum:,} {named} are allowed in one event"
        )


def _name(identifier: Identifier, hidden: Mapping[str, bytes], field: str) -> str:
    text = identifier.text
    if identifier.serial and identifier.gtin in hidden:
        text = hidden_name(identifier, hidden[identifier.gtin], field)
    return _printable(text, _ITEM_CHARS_MAX, field)


def _parent(event: Event, hidden: Mapping[str, bytes]) -> str | None:
    return None if event.parent is None else _name(event.parent, hidden, "parent")


def _groups(
    identifiers: Sequence[Identifier], hidden: Mapping[str, bytes], field: str
) -> tuple[ItemGroup, ...]:
    """Groups item names by their prefix up to the last slash, to save space on the chain. `hidden`
    maps GTINs to the keys that hide their serial numbers, and `field` names the list in errors."""
    _check_count(identifiers, NAMES_MAX, field, "individual items")
    found = dict[str, set[str]]()
    for identifier in identifiers:
        name = _name(identifier, hidden, field)
        stem, _, last = ("", "", name) if identifier.kind is Kind.URI else name.rpartition("/")
        found.setdefault(stem, set()).add(last)
    _check_count(list(found), GROUPS_MAX, field, "products with serial numbers")
    return tuple(ItemGroup(stem, tuple(sorted(names))) for stem, names in sorted(found.items()))


def _amounts(
    quantities: Sequence[Quantity], field: str, *, binding: bool
) -> tuple[ClassQuantity, ...]:
    """Returns the total amount of each lot or product. `field` names the list in errors. Unless the
    event is `binding`, a missing quantity counts as 1, so that recalls can still find the event."""
    found = dict[str, Amount]()
    for quantity in quantities:
        try:
            item_class = _printable(quantity.epc_class.text, _ITEM_CHARS_MAX, field)
            found[item_class] = _sum(found.get(item_class), quantity, field)
        except InvalidMessage as error:
            if binding:
                raise
            if error.code != "facts.name":
                found.setdefault(quantity.epc_class.text, _ONE)
    if not binding:
        found = dict(list(found.items())[:QUANTITIES_MAX])
    _check_count(list(found), QUANTITIES_MAX, field)
    return tuple(ClassQuantity(*total) for total in sorted(found.items()))


def _sum(before: Amount | None, quantity: Quantity, field: str) -> Amount:
    unit = "" if quantity.uom in _COUNT_UNITS else quantity.uom
    if before is not None and before.unit != unit:
        raise InvalidMessage(
            "facts.units", field, "one lot or product appears with two different units"
        )
    count = _millionths(quantity.quantity, unit, field)
    amount = amount_of(count + (0 if before is None else millionths(before)), unit)
    if amount is None or amount.mantissa > _MANTISSA_MAX:
        raise InvalidMessage("facts.amount", field, "the quantity has too many digits")
    return amount


def _millionths(quantity: Decimal | None, unit: str, field: str) -> int:
    if quantity is None:
        raise InvalidMessage("facts.amount", field, "a lot or product has no quantity")
    parts = quantity.as_tuple()
    mantissa = int("".join(map(str, parts.digits)))
    amount = rounded(mantissa, int(parts.exponent), unit)
    if amount is None:
        raise InvalidMessage(
            "facts.amount", field, "the quantity is less than a millionth of its unit"
        )
    return millionths(amount)


def _lot(event: Event) -> LotFacts | None:
    """Returns the lot number and expiry date of the goods that `event` creates, or None."""
    is_created = event.action is Action.ADD and event.type is EventType.OBJECT
    if not is_created and event.type is not EventType.TRANSFORMATION:
        return None
    identifiers = event.outputs if event.type is EventType.TRANSFORMATION else event.epcs
    lots = {identifier.lot for identifier in identifiers if identifier.lot} | {event.lot_number} - {
        ""
    }
    if len(lots) > 1:
        raise InvalidMessage("facts.lot", "lot", "an event can create only one lot")
    if not lots:
        if event.item_expiration is None:
            return None
        # The class of a quantity names its lot, so the event need not repeat the number.
        quantities = event.quantities if is_created else event.output_quantities
        lots = {quantity.epc_class.lot for quantity in quantities}
        if identifiers or len(lots) != 1 or "" in lots:
            raise InvalidMessage(
                "facts.lot", "lot", "an expiry date requires one lot; set cbvmda:lotNumber"
            )
    # GS1 counts the characters before they are percent-encoded.
    number = lots.pop()
    chars_max = LOT_NUMBER_CHARACTERS_MAX if len(number) <= _LOT_CHARS_MAX else _LOT_CHARS_MAX
    lot = _printable(quote(number, safe=""), chars_max, "lot.lot")
    if event.item_expiration is None:
        return LotFacts(lot, None)
    return LotFacts(lot, _timestamp(day_after_ms(event.item_expiration), "lot.expires_ms"))


def receiver_of(event: Event, parties: Mapping[str, str]) -> str | None:
    """Returns the member to which `event` ships goods, or None if it ships nothing to a member.
    `parties` maps GLNs to members. Raises `InvalidMessage` if a shipment has no destination, or
    has different GLNs under one EPCIS destination type."""
    if event.biz_step == "void_shipping":
        return _member_among(event.destinations, parties)
    if event.biz_step != "shipping":
        return None
    if not event.destinations and event.action is not Action.DELETE:
        raise InvalidMessage("facts.receiver", "receiver", "a shipment needs a destination")
    return _member_among(event.destinations, parties)


def _member_among(listed: Sequence[Typed], parties: Mapping[str, str]) -> str | None:
    for kind in _RECEIVERS:
        named = {party.id.gln for party in listed if party.type == kind}
        if len(named) > 1:
            raise InvalidMessage(
                "facts.receiver", "receiver", "a shipment can have only one receiver"
            )
        if named and (member := parties.get(named.pop())):
            return member
    return None


def _readings(event: Event, *, is_optional: bool) -> tuple[Reading, ...]:
    """Returns a summary of an event's temperature readings. One that the ledger cannot represent,
    such as a logger's error code, counts as not measured. If that leaves no readings, a
    device's error is raised, unless the data `is_optional`."""
    found, errors = list[Reading](), list[InvalidMessage]()
    for report in event.sensor_reports:
        try:
            if report.type == "Temperature" and (reading := _reading(report, event.event_time_ms)):
                found.append(reading)
        except InvalidMessage as error:
            if report.device is not None and not errors:
                errors.append(error)
    if errors and not found and not is_optional:
        raise errors[0]
    return summarized(found)


def _reading(report: SensorReport, event_time_ms: int) -> Reading | None:
    values = [
        measured
        for measured in (report.value, report.minimum, report.maximum, report.mean)
        if measured is not None
    ]
    if not values:
        return None
    low, high = _milli_celsius(min(values), report.uom), _milli_celsius(max(values), report.uom)
    return Reading(
        device=None if report.device is None else _device(report.device, "readings"),
        from_ms=_timestamp(_time_or(report.from_ms, event_time_ms), "readings"),
        to_ms=_timestamp(_time_or(report.until_ms, event_time_ms), "readings"),
        min_mc=_check_temperature(low.numerator // low.denominator),
        max_mc=_check_temperature(-(-high.numerator // high.denominator)),
    )


def _time_or(milliseconds: int | None, default: int) -> int:
    return default if milliseconds is None else milliseconds


def _milli_celsius(value: Decimal, uom: str) -> Fraction:
    """Converts a temperature to thousandths of a degree Celsius, without rounding."""
    degrees = Fraction(value)
    match uom:
        case "CEL":
            return degrees * 1_000
        case "KEL":
            return degrees * 1_000 - 273_150
        case "FAH":
            return (degrees - 32) * 5_000 / 9
        case _:
            raise InvalidMessage(
                "facts.unit", "readings", "the temperature unit must be CEL, FAH or KEL"
            )


def _check_temperature(milli_celsius: int) -> int:
    if milli_celsius not in _MILLI_CELSIUS:
        raise InvalidMessage(
            "facts.temperature", "readings", "the temperature must be from -273.15 to 10,000 °C"
        )
    return milli_celsius
