"""Parses and validates one event according to EPCIS 2.0 section 7.4 and the JSON schema.

Every error is recorded with its JSON pointer. An event that caused errors must not be used.
"""

from collections.abc import Mapping
from dataclasses import replace
from datetime import date
from typing import Final

from chain.exact_json import Value
from supply.epcis.events import Action, ErrorDeclaration, Event, EventType, Quantity, Typed
from supply.epcis.facts import moves_goods
from supply.epcis.faults import Faults, child_pointer
from supply.epcis.keys import Identifier, Kind
from supply.epcis.reader import FieldReader
from supply.epcis.sensors import TrialReader, read_sensor_elements, repaired
from supply.epcis.vocabulary import (
    BIZ_STEPS,
    BIZ_TRANSACTION_TYPES,
    DISPOSITIONS,
    ERROR_REASONS,
    SOURCE_DESTINATION_TYPES,
    Vocabulary,
)
from supply.epcis.xml import MASTER_DATA

EPCS_MAX: Final = 100_000
"""Maximum number of EPCs, quantities or business transactions in one list of an event."""

ENTRIES_MAX: Final = 256
"""Maximum length of an event's other lists, such as its list of sources."""

_COMMON: Final = (
    "@context",
    "type",
    "eventTime",
    "recordTime",
    "eventTimeZoneOffset",
    "eventID",
    "errorDeclaration",
    "certificationInfo",
    "bizStep",
    "disposition",
    "persistentDisposition",
    "readPoint",
    "bizLocation",
    "bizTransactionList",
    "sourceList",
    "destinationList",
    "sensorElementList",
)
_CHILDREN: Final = ("action", "parentID", "childEPCs", "childQuantityList")

FIELDS: Final[Mapping[EventType, frozenset[str]]] = frozendict(
    {
        EventType.OBJECT: frozenset((*_COMMON, "action", "epcList", "quantityList", "ilmd")),
        EventType.AGGREGATION: frozenset((*_COMMON, *_CHILDREN)),
        EventType.TRANSACTION: frozenset(
            (*_COMMON, "action", "parentID", "epcList", "quantityList")
        ),
        EventType.TRANSFORMATION: frozenset(
            (
                *_COMMON,
                "inputEPCList",
                "inputQuantityList",
                "outputEPCList",
                "outputQuantityList",
                "transformationID",
                "ilmd",
            )
        ),
        EventType.ASSOCIATION: frozenset((*_COMMON, *_CHILDREN)),
    }
)

_INSTANCE_KEYS: Final = frozenset({Kind.SGTIN, Kind.SSCC, Kind.GIAI, Kind.GSRN, Kind.GSRNP})
_LOT_NUMBER: Final = "lotNumber"
_EXPIRATION: Final = "itemExpirationDate"
_LOT_NAMESPACES: Final = (MASTER_DATA, "http://epcis.gs1us.org/hc/ns")
"""The namespaces of those two fields. GS1 US had its own before CBV 1.2."""


def read_event(
    faults: Faults,
    raw: dict[str, Value],
    at: str,
    prefixes: Mapping[str, str],
    context: tuple[Value, ...],
) -> Event | None:
    """Parses the event `raw` at the JSON pointer `at`, or returns None if its type is unknown. Adds
    errors to `faults`. `context` and `prefixes` are the JSON-LD declarations in effect."""
    kinds = {kind.value: kind for kind in EventType}
    given = raw.get("type")
    kind = kinds.get(given) if isinstance(given, str) else None
    if kind is None:
        code = "epcis.event_type" if "type" in raw else "epcis.missing_field"
        faults.add(code, f"{at}/type", "expected one of the five EPCIS event types")
        return None
    fields = _Fields(FieldReader(faults, prefixes), raw, at)
    fields.reader.known_fields(raw, at, FIELDS[kind], extensible=True)
    event = _event(fields, kind, prefixes, context)
    _check_kind(faults, event, at)
    return _with_sensors(fields, event) if "sensorElementList" in raw else event


class _Fields:
    def __init__(self, reader: FieldReader, found: dict[str, Value], at: str) -> None:
        self.reader = reader
        self.found = found
        self.at = at

    def pointer(self, name: str) -> str:
        return f"{self.at}/{name}"

    def word(self, vocabulary: Vocabulary, name: str) -> str:
        if name not in self.found:
            return ""
        return self.reader.word(vocabulary, self.found[name], self.pointer(name))

    def uri(self, name: str) -> str:
        return self.reader.uri(self.found[name], self.pointer(name)) if name in self.found else ""

    def identifier(self, name: str) -> Identifier | None:
        if name not in self.found:
            return None
        return self.reader.identifier(self.found[name], self.pointer(name))

    def epcs(self, name: str) -> tuple[Identifier, ...]:
        """Reads a list of individual items (CBV 2.0 section 8.2). Duplicates in any notation are
        dropped, because scanners sometimes read an item twice."""
        read = dict[Identifier, None]()
        listed = self.found.get(name, [])
        for value, here in self.reader.items(listed, self.pointer(name), EPCS_MAX):
            identifier = self.reader.identifier(value, here)
            if identifier is None:
                continue
            if identifier.is_class:
                self.reader.faults.add(
                    "epcis.not_an_instance", here, "expected an individual item, not a class"
                )
            read[identifier] = None
        return tuple(read)

    def quantities(self, name: str) -> tuple[Quantity, ...]:
        listed = self.found.get(name, [])
        read = [
            _quantity(self.reader, value, here)
            for value, here in self.reader.items(listed, self.pointer(name), EPCS_MAX)
        ]
        return tuple(quantity for quantity in read if quantity)

    def typed(self, name: str, key: str, vocabulary: Vocabulary) -> tuple[Typed, ...]:
        """Reads the list `name` of sources, destinations or business transactions. Each entry has
        an identifier in the field `key`, and a `type` that only business transactions may omit."""
        read = list[Typed]()
        optional = vocabulary is BIZ_TRANSACTION_TYPES
        # A consolidated shipment can have an order for each of its items.
        limit = EPCS_MAX if optional else ENTRIES_MAX
        for value, here in self.reader.items(self.found.get(name, []), self.pointer(name), limit):
            entry = _Fields(self.reader, self.reader.object(value, here), here)
            self.reader.known_fields(entry.found, here, ("type", key), extensible=False)
            self.reader.require(entry.found, here, *([key] if optional else ["type", key]))
            word, identifier = entry.word(vocabulary, "type"), entry.identifier(key)
            if identifier:
                read.append(Typed(word, identifier))
        return tuple(read)

    def uris(self, name: str) -> tuple[str, ...]:
        listed = self.found.get(name, [])
        if isinstance(listed, str):
            return (self.reader.uri(listed, self.pointer(name)),)
        return tuple(
            self.reader.uri(value, here)
            for value, here in self.reader.items(listed, self.pointer(name), ENTRIES_MAX)
        )

    def location(self, name: str) -> Identifier | None:
        if name not in self.found:
            return None
        found = self.reader.object(self.found[name], self.pointer(name))
        self.reader.known_fields(found, self.pointer(name), ("id",), extensible=True)
        self.reader.require(found, self.pointer(name), "id")
        return _Fields(self.reader, found, self.pointer(name)).identifier("id")


def _event(
    fields: _Fields, kind: EventType, prefixes: Mapping[str, str], context: tuple[Value, ...]
) -> Event:
    reader, raw = fields.reader, fields.found
    mandatory = ["eventTime", "eventTimeZoneOffset"]
    if "action" in FIELDS[kind]:
        mandatory += ["action"]
    if kind is EventType.TRANSACTION:
        mandatory += ["bizTransactionList"]
    reader.require(raw, fields.at, *mandatory)
    if "recordTime" in raw:
        reader.time(raw["recordTime"], fields.pointer("recordTime"))
    persistent_set, persistent_unset = _persistent_disposition(fields)
    lot_number, item_expiration = _ilmd(fields, kind)
    return Event(
        type=kind,
        event_id=fields.uri("eventID"),
        action=_action(fields),
        event_time_ms=_time(fields, "eventTime"),
        zone_offset_minutes=_zone(fields),
        biz_step=fields.word(BIZ_STEPS, "bizStep"),
        disposition=fields.word(DISPOSITIONS, "disposition"),
        persistent_set=persistent_set,
        persistent_unset=persistent_unset,
        epcs=fields.epcs("epcList"),
        quantities=fields.quantities("quantityList"),
        parent=fields.identifier("parentID"),
        children=fields.epcs("childEPCs"),
        child_quantities=fields.quantities("childQuantityList"),
        inputs=fields.epcs("inputEPCList"),
        input_quantities=fields.quantities("inputQuantityList"),
        outputs=fields.epcs("outputEPCList"),
        output_quantities=fields.quantities("outputQuantityList"),
        transformation_id=fields.uri("transformationID"),
        read_point=fields.location("readPoint"),
        biz_location=fields.location("bizLocation"),
        biz_transactions=fields.typed(
            "bizTransactionList", "bizTransaction", BIZ_TRANSACTION_TYPES
        ),
        sources=fields.typed("sourceList", "source", SOURCE_DESTINATION_TYPES),
        destinations=fields.typed("destinationList", "destination", SOURCE_DESTINATION_TYPES),
        sensor_reports=(),
        certifications=fields.uris("certificationInfo"),
        lot_number=lot_number,
        item_expiration=item_expiration,
        error_declaration=_error_declaration(fields),
        prefixes=prefixes,
        context=context,
        raw=raw,
    )


def _with_sensors(fields: _Fields, event: Event) -> Event:
    """Adds the sensor reports to `event`. Those of a movement are repaired if necessary, because
    the goods have moved whatever a logger wrote."""
    reader, at = fields.reader, fields.pointer("sensorElementList")
    elements, trial = event.raw["sensorElementList"], TrialReader(reader.prefixes)
    reports = read_sensor_elements(trial, elements, at)
    if trial.faults:
        elements = repaired(elements, reader.prefixes) if moves_goods(event) else elements
        reports = read_sensor_elements(reader, elements, at)
    return replace(event, sensor_reports=reports, raw=event.raw | {"sensorElementList": elements})


def _action(fields: _Fields) -> Action | None:
    if "action" not in fields.found:
        return None
    given = fields.found["action"]
    for action in Action:
        if action.value == given:
            return action
    fields.reader.faults.add(
        "epcis.action", fields.pointer("action"), "expected ADD, OBSERVE or DELETE"
    )
    return None


def _time(fields: _Fields, name: str) -> int:
    return (
        fields.reader.time(fields.found[name], fields.pointer(name)) if name in fields.found else 0
    )


def _zone(fields: _Fields) -> int:
    name = "eventTimeZoneOffset"
    return (
        fields.reader.zone(fields.found[name], fields.pointer(name)) if name in fields.found else 0
    )


def _quantity(reader: FieldReader, value: Value, at: str) -> Quantity | None:
    fields = _Fields(reader, reader.object(value, at), at)
    reader.known_fields(fields.found, at, ("epcClass", "quantity", "uom"), extensible=False)
    reader.require(fields.found, at, "epcClass")
    epc_class = fields.identifier("epcClass")
    number = None
    if "quantity" in fields.found:
        number = reader.decimal(fields.found["quantity"], f"{at}/quantity")
        if number is not None and number <= 0:
            reader.faults.add(
                "epcis.number", f"{at}/quantity", "a quantity must be greater than zero"
            )
    uom = reader.uom(fields.found["uom"], f"{at}/uom") if "uom" in fields.found else ""
    if uom and "quantity" not in fields.found:
        reader.faults.add("epcis.missing_field", f"{at}/quantity", "a unit requires a quantity")
    if epc_class is None:
        return None
    if epc_class.kind in _INSTANCE_KEYS:
        reader.faults.add(
            "epcis.not_a_class", f"{at}/epcClass", "expected a class, not an individual item"
        )
    return Quantity(epc_class, number, uom)


def _persistent_disposition(fields: _Fields) -> tuple[tuple[str, ...], tuple[str, ...]]:
    at, reader = fields.pointer("persistentDisposition"), fields.reader
    if "persistentDisposition" not in fields.found:
        return (), ()
    found = reader.object(fields.found["persistentDisposition"], at)
    reader.known_fields(found, at, ("set", "unset"), extensible=False)
    if isinstance(fields.found["persistentDisposition"], dict) and not found:
        reader.faults.add("epcis.empty", at, "expected a field named set or unset")
    done, undone = (
        tuple(
            reader.word(DISPOSITIONS, value, here)
            for value, here in reader.items(found.get(name, []), f"{at}/{name}", ENTRIES_MAX)
        )
        for name in ("set", "unset")
    )
    return done, undone


def _error_declaration(fields: _Fields) -> ErrorDeclaration | None:
    if "errorDeclaration" not in fields.found:
        return None
    at, reader = fields.pointer("errorDeclaration"), fields.reader
    inner = _Fields(reader, reader.object(fields.found["errorDeclaration"], at), at)
    reader.known_fields(
        inner.found, at, ("declarationTime", "reason", "correctiveEventIDs"), extensible=True
    )
    reader.require(inner.found, at, "declarationTime")
    return ErrorDeclaration(
        _time(inner, "declarationTime"),
        inner.word(ERROR_REASONS, "reason"),
        inner.uris("correctiveEventIDs"),
    )


def _ilmd(fields: _Fields, kind: EventType) -> tuple[str, date | None]:
    """Returns the lot number and expiry date from an event's `fields`. They are in its instance/lot
    master data (ILMD), which describes newly created goods (CBV 2.0 section 9.2)."""
    at, reader = fields.pointer("ilmd"), fields.reader
    is_add = fields.found.get("action", Action.ADD.value) == Action.ADD.value
    if "ilmd" not in fields.found and not (is_add and "ilmd" in FIELDS[kind]):
        return "", None
    ilmd = _Fields(reader, reader.object(fields.found.get("ilmd", {}), at), at)
    reader.known_fields(ilmd.found, at, (_LOT_NUMBER, _EXPIRATION), extensible=True)
    if not is_add:
        reader.faults.add("epcis.ilmd", at, "ilmd is allowed only in events that create items")
    # Systems with fixed-width fields pad the number, and a recall of the printed one must match it.
    lots = [reader.text(*field).strip() for field in _lot_fields(_LOT_NUMBER, ilmd, fields)]
    days = [reader.day(*field) for field in _lot_fields(_EXPIRATION, ilmd, fields)]
    if len(set(lots)) > 1 or len(set(days)) > 1:
        reader.faults.add("epcis.contradiction", at, "ilmd has conflicting lots or expiry dates")
    return (lots[0] if lots else ""), (days[0] if days else None)


def _lot_fields(term: str, ilmd: _Fields, event: _Fields) -> list[tuple[Value, str]]:
    """Returns the value and pointer of each field that states `term`. Without a standard one, it
    falls back on extensions that have a value, because EPCIS 1.0 had no ILMD."""
    names = [
        name for name in (f"cbvmda:{term}", f"{MASTER_DATA}:{term}", term) if name in ilmd.found
    ]
    if names:
        return [(ilmd.found[name], ilmd.pointer(name)) for name in names]
    found = []
    for place in (ilmd, event):
        for name, value in place.found.items():
            stem = name.removesuffix(term).rstrip(":/#")
            namespace = place.reader.prefixes.get(stem, stem).rstrip(":/#")
            if name.endswith(term) and namespace in _LOT_NAMESPACES and str(value or "").strip():
                found.append((value, child_pointer(place.at, name)))
    return found


def _check_kind(faults: Faults, event: Event, at: str) -> None:
    """Checks that `event`, at the JSON pointer `at`, has a combination of fields that its event
    type allows (EPCIS 2.0 sections 7.4.2 to 7.4.6). Adds any errors to `faults`."""
    match event.type:
        case EventType.OBJECT:
            _check_object(faults, event, at)
        case EventType.AGGREGATION | EventType.ASSOCIATION:
            _check_children(faults, event, at)
        case EventType.TRANSACTION:
            _check_transaction(faults, event, at)
        case EventType.TRANSFORMATION:
            _check_transformation(faults, event, at)


def _check_object(faults: Faults, event: Event, at: str) -> None:
    sensed = event.raw.get("sensorElementList") and event.read_point
    if not (event.raw.get("epcList") or event.raw.get("quantityList") or sensed):
        faults.add(
            "epcis.no_identifiers",
            f"{at}/epcList",
            "expected items, quantities, or a read point with sensor data",
        )


def _check_children(faults: Faults, event: Event, at: str) -> None:
    always = event.type is EventType.ASSOCIATION
    if "parentID" not in event.raw and (always or event.action is not Action.OBSERVE):
        faults.add("epcis.missing_field", f"{at}/parentID", "this event needs a parentID")
    listed = event.raw.get("childEPCs") or event.raw.get("childQuantityList")
    if not listed and event.action is not Action.DELETE:
        faults.add(
            "epcis.no_identifiers",
            f"{at}/childEPCs",
            "childEPCs or childQuantityList is required unless the action is DELETE",
        )
    if event.parent is None:
        return
    if event.parent.is_class:
        faults.add(
            "epcis.not_an_instance", f"{at}/parentID", "expected an individual item, not a class"
        )
    if event.parent in event.children:
        faults.add("epcis.contradiction", f"{at}/childEPCs", "an item cannot contain itself")


def _check_transaction(faults: Faults, event: Event, at: str) -> None:
    if event.raw.get("bizTransactionList") == []:
        faults.add("epcis.empty", f"{at}/bizTransactionList", "expected at least one transaction")
    listed = event.raw.get("epcList") or event.raw.get("quantityList")
    if not listed and event.action is not Action.DELETE:
        faults.add(
            "epcis.no_identifiers",
            f"{at}/epcList",
            "epcList or quantityList is required unless the action is DELETE",
        )


def _check_transformation(faults: Faults, event: Event, at: str) -> None:
    """Adds an error to `faults` unless the `event` at the JSON pointer `at` has both inputs and
    outputs. With a transformationID, either inputs or outputs are enough."""
    inputs = event.raw.get("inputEPCList") or event.raw.get("inputQuantityList")
    outputs = event.raw.get("outputEPCList") or event.raw.get("outputQuantityList")
    joined = "transformationID" in event.raw
    if not inputs and not (joined and outputs):
        faults.add(
            "epcis.no_identifiers",
            f"{at}/inputEPCList",
            "a transformation needs inputs, or else outputs and a transformationID",
        )
    elif not outputs and not joined:
        faults.add(
            "epcis.no_identifiers", f"{at}/outputEPCList", "expected outputs or a transformationID"
        )
