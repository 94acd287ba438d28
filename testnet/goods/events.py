"""Builds EPCIS 2.0 events as JSON from ledger identifiers, like a warehouse system would.

Field names follow section 9.2 of the standard. Times are in Unix milliseconds.
"""

import datetime as dt
from collections.abc import Sequence
from typing import Any, Final

from testnet.goods.names import link, location, party

CONTEXT: Final = ("https://ref.gs1.org/standards/epcis/2.0.0/epcis-context.jsonld",)
Event = dict[str, Any]


def document(events: Sequence[Event], at_ms: int) -> dict[str, Any]:
    """Returns an EPCISDocument that contains `events`."""
    return {
        "@context": list(CONTEXT),
        "type": "EPCISDocument",
        "schemaVersion": "2.0",
        "creationDate": _time(at_ms),
        "epcisBody": {"eventList": list(events)},
    }


def commissioning(
    member: str, packs: Sequence[str], lot_number: str, expiry: str, at_ms: int
) -> Event:
    """Returns an event that creates `packs` of one lot. `expiry` is an ISO date."""
    return {
        **_event("ObjectEvent", member, "commissioning", "active", at_ms),
        "action": "ADD",
        "epcList": [link(pack) for pack in packs],
        "ilmd": {"cbvmda:lotNumber": lot_number, "cbvmda:itemExpirationDate": expiry},
    }


def making(member: str, item_class: str, quantity: str, uom: str, expiry: str, at_ms: int) -> Event:
    """Returns an EPCIS event that commissions `quantity` of the lot `item_class`, whose goods have
    no serial numbers. `uom` is the unit of measure, and `expiry` an ISO date."""
    return {
        **_event("ObjectEvent", member, "commissioning", "active", at_ms),
        "action": "ADD",
        "quantityList": [_quantity(item_class, quantity, uom)],
        "ilmd": {
            "cbvmda:lotNumber": item_class.rpartition("/")[2],
            "cbvmda:itemExpirationDate": expiry,
        },
    }


def packing(member: str, parent: str, children: Sequence[str], at_ms: int) -> Event:
    return {
        **_event("AggregationEvent", member, "packing", "in_progress", at_ms),
        "action": "ADD",
        "parentID": link(parent),
        "childEPCs": [link(child) for child in children],
    }


def unpacking(member: str, parent: str, at_ms: int) -> Event:
    """Returns an event that removes everything from `parent`."""
    return {
        **_event("AggregationEvent", member, "unpacking", "in_progress", at_ms),
        "action": "DELETE",
        "parentID": link(parent),
        "childEPCs": [],
    }


def shipping(member: str, items: Sequence[str], receiver: str, at_ms: int) -> Event:
    return {
        **_event("ObjectEvent", member, "shipping", "in_transit", at_ms),
        "action": "OBSERVE",
        "epcList": [link(name) for name in items],
        "sourceList": [{"type": "possessing_party", "source": party(member)}],
        "destinationList": [{"type": "possessing_party", "destination": party(receiver)}],
    }


def shipping_of_amount(
    member: str, item_class: str, quantity: str, uom: str, receiver: str, at_ms: int
) -> Event:
    """Returns an event that ships a quantity of a lot to `receiver`."""
    return {
        **shipping(member, (), receiver, at_ms),
        "quantityList": [_quantity(item_class, quantity, uom)],
    }


def receiving(member: str, items: Sequence[str], at_ms: int) -> Event:
    return {
        **_event("ObjectEvent", member, "receiving", "in_progress", at_ms),
        "action": "OBSERVE",
        "epcList": [link(name) for name in items],
    }


def dispensing(member: str, packs: Sequence[str], at_ms: int) -> Event:
    return {
        **_event("ObjectEvent", member, "dispensing", "dispensed", at_ms),
        "action": "OBSERVE",
        "epcList": [link(pack) for pack in packs],
    }


def attaching(member: str, container: str, device: str, at_ms: int) -> Event:
    """Returns an event that attaches a sensor to a container."""
    return {
        **_event("AssociationEvent", member, "assembling", "", at_ms),
        "action": "ADD",
        "parentID": link(container),
        "childEPCs": [link(device)],
    }


def measuring(
    member: str, container: str, device: str, celsius: tuple[str, str], span_ms: tuple[int, int]
) -> Event:
    """Returns an event with the sensor `device`'s report on `container`. `celsius` is the (minimum,
    maximum) temperature during the period `span_ms`, which is (start, end)."""
    start_ms, end_ms = span_ms
    return {
        **_event("ObjectEvent", member, "sensor_reporting", "", end_ms),
        "action": "OBSERVE",
        "epcList": [link(container)],
        "sensorElementList": [
            {
                "sensorMetadata": {
                    "deviceID": link(device),
                    "startTime": _time(start_ms),
                    "endTime": _time(end_ms),
                },
                "sensorReport": [
                    {
                        "type": "Temperature",
                        "minValue": _number(celsius[0]),
                        "maxValue": _number(celsius[1]),
                        "uom": "CEL",
                    }
                ],
            }
        ],
    }


def _event(kind: str, member: str, step: str, disposition: str, at_ms: int) -> Event:
    made = {
        "type": kind,
        "eventTime": _time(at_ms),
        "eventTimeZoneOffset": "+00:00",
        "bizStep": step,
        "readPoint": {"id": location(member)},
    }
    return {**made, "disposition": disposition} if disposition else made


def _quantity(item_class: str, quantity: str, uom: str) -> dict[str, Any]:
    found: dict[str, Any] = {"epcClass": link(item_class), "quantity": _number(quantity)}
    return {**found, "uom": uom} if uom else found


def _number(text: str) -> float | int:
    return float(text) if "." in text else int(text)


def _time(at_ms: int) -> str:
    timestamp = dt.datetime.fromtimestamp(at_ms / 1_000, dt.UTC)
    return timestamp.isoformat(timespec="milliseconds").replace("+00:00", "Z")
