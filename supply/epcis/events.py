"""The parsed form of an EPCIS event: its original JSON and typed access to its main fields.

Only `supply.epcis.validation` creates events, so every event conforms to the standard. Field names
follow EPCIS 2.0 section 7.4, in snake case.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from enum import StrEnum

from chain.exact_json import Value
from supply.epcis.keys import Identifier


class EventType(StrEnum):
    OBJECT = "ObjectEvent"
    AGGREGATION = "AggregationEvent"
    TRANSACTION = "TransactionEvent"
    TRANSFORMATION = "TransformationEvent"
    ASSOCIATION = "AssociationEvent"


class Action(StrEnum):
    """An event's EPCIS action: `ADD`, `OBSERVE` or `DELETE` (EPCIS 2.0 section 7.3.2)."""

    ADD = "ADD"
    OBSERVE = "OBSERVE"
    DELETE = "DELETE"


@dataclass(frozen=True, slots=True)
class Quantity:
    """An amount of a lot or product. `quantity` is None if unknown. `uom` is the unit, if any."""

    epc_class: Identifier
    quantity: Decimal | None
    uom: str


@dataclass(frozen=True, slots=True)
class Typed:
    """An event's source, destination or business transaction (such as an order or invoice), as an
    identifier and an optional `type`."""

    type: str
    id: Identifier


@dataclass(frozen=True, slots=True)
class SensorReport:
    """A sensor measurement in an EPCIS event. The device and time default to those of the enclosing
    sensor element.

    `from_ms` and `until_ms` are Unix milliseconds, equal for an instant and None if no time was
    given. Values are exact and in the unit `uom` (UN/CEFACT Recommendation 20).
    """

    type: str
    exception: str
    device: Identifier | None
    from_ms: int | None
    until_ms: int | None
    value: Decimal | None
    minimum: Decimal | None
    maximum: Decimal | None
    mean: Decimal | None
    uom: str
    component: str


@dataclass(frozen=True, slots=True)
class ErrorDeclaration:
    """The part of an event that declares an earlier event with the same ID and content to be wrong
    (EPCIS 2.0 section 7.4.1.2)."""

    time_ms: int
    reason: str
    corrective_event_ids: tuple[str, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Event:
    """A validated EPCIS event. `raw` is the JSON as sent, and all other fields derive from it.

    CBV terms have no prefix (`shipping`), and user-defined terms are URIs. Times are rounded to
    Unix milliseconds, and `zone_offset_minutes` is the event's local UTC offset. `context` has the
    JSON-LD contexts that make the event self-contained, and `prefixes` the prefixes they declare.
    """

    type: EventType
    event_id: str
    action: Action | None
    event_time_ms: int
    zone_offset_minutes: int
    biz_step: str
    disposition: str
    persistent_set: tuple[str, ...]
    persistent_unset: tuple[str, ...]
    epcs: tuple[Identifier, ...]
    quantities: tuple[Quantity, ...]
    parent: Identifier | None
    children: tuple[Identifier, ...]
    child_quantities: tuple[Quantity, ...]
    inputs: tuple[Identifier, ...]
    input_quantities: tuple[Quantity, ...]
    outputs: tuple[Identifier, ...]
    output_quantities: tuple[Quantity, ...]
    transformation_id: str
    read_point: Identifier | None
    biz_location: Identifier | None
    biz_transactions: tuple[Typed, ...]
    sources: tuple[Typed, ...]
    destinations: tuple[Typed, ...]
    sensor_reports: tuple[SensorReport, ...]
    certifications: tuple[str, ...]
    lot_number: str
    item_expiration: date | None
    error_declaration: ErrorDeclaration | None
    prefixes: Mapping[str, str]
    context: tuple[Value, ...]
    raw: dict[str, Value]
    place: str = ""
    """The line and element at which the event starts, if the document is XML."""
