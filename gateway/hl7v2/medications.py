"""Converts the HL7 v2 segments for vaccinations and prescriptions to FHIR."""

import re
from datetime import timedelta
from typing import Final

from chain.exact_json import Number
from gateway.fhir.goods import is_placeholder
from gateway.hl7v2 import codes, datatypes
from gateway.hl7v2.builder import Builder, comment, is_restricted, key_of, known_code, required
from gateway.hl7v2.datatypes import Element, identity, quantity, unit_name, words
from gateway.hl7v2.devices import unread_goods
from gateway.hl7v2.doses import Dose, goods_code
from gateway.hl7v2.message import Field, Message, Rejected, Segment
from gateway.hl7v2.resources import UNNAMED, Fact
from gateway.hl7v2.results import add_observations

_UNKNOWN_AMOUNT: Final = "999"
_NO_ORDER: Final = ("", "9999")
"""Immunization registries ask for 9999 in ORC-3 if there is no order, as for a refusal."""
_ORIGINAL_TEXT: Final = "http://hl7.org/fhir/StructureDefinition/originalText"
_TIMINGS_MAX: Final = 1_000
_AMOUNTS: Final = {23: "Rate", 25: "Strength"}
"""The labels of optional amounts in a pharmacy order segment (RXE), by field position. Each
amount's unit is in the field after it."""
_TIMING_DETAILS: Final = {
    2: "Quantity",
    4: "Times",
    5: "Interval",
    6: "Duration",
    9: "Priority",
    10: "Condition",
    12: "Conjunction",
    13: "Each over",
    14: "Total occurrences",
}
_OLDER_TIMING: Final = {2: 1, 6: 3, 7: 4, 8: 5, 9: 6, 10: 7, 11: 8, 12: 9, 13: 11, 14: 12}
"""For fields of a timing segment (TQ1), the component of the older data type (TQ) that has them."""
_DAILY: Final = {"QD": "1", "DAILY": "1", "BID": "2", "TID": "3", "QID": "4"}
_DURATION_DAYS: Final = {"D": 1, "DAY": 1, "DAYS": 1, "W": 7, "WK": 7}
_PERIOD_UNITS: Final = {"S": "s", "H": "h", "D": "d", "W": "wk", "L": "mo"}
"""The units of HL7 v2 table 0335, except M, which means minutes there but months to many people."""
_DOSE_DETAILS: Final = {6: "Form", 19: "Total daily dose", 22: "Dose per"}


def add_vaccinations(builder: Builder, message: Message) -> None:
    """Adds to `builder` the Immunizations and Observations of a vaccination (VXU) message."""
    for order in message.split("ORC"):
        options = {"per_patient": True, "is_restricted": is_restricted(order.all("ORC"))}
        for group in order.split("RXA"):
            if group.header.name == "RXA":
                _add_vaccination(builder, group, order.first("ORC"), options)
            else:
                add_observations(builder, group, "", {}, **options)


def _add_vaccination(builder: Builder, group: Message, orc: Segment, options: Element) -> None:
    rxa, rxr = group.header, group.first("RXR")
    vaccine = required(identity(rxa.field(5)), rxa, 5, "vaccine")
    day = builder.one(rxa, 3, datatypes.date)
    key = key_of(vaccine, required(day if isinstance(day, str) else "", rxa, 3, "date"))
    status = builder.code(rxa, 20, codes.VACCINATION_STATUSES)
    lots = [""] if rxa.is_null(15) else [lot for lot in builder.each(rxa, 15, words) if lot.strip()]
    if not status and identity(rxa.field(18)):
        if not all(map(is_placeholder, lots)):
            text = "the dose has both a lot and a reason for refusal; say in RXA-20 if it was given"
            raise Rejected(rxa.problem("hl7v2.malformed", text, 20))
        status = "not-done"  # The patient declined it.
    goods = list(unread_goods(group.split("OBX")[0].segments))
    elements = {
        "extension": goods,
        "statusReason": builder.concept(rxa, 18),
        "vaccineCode": builder.to_concept(rxa.field(5)),
        "patient": builder.patient,
        "occurrenceDateTime": builder.time(rxa, 3) or day,
        "primarySource": builder.one(rxa, 9, lambda field: field.component() == "00"),
        "performer": [{"actor": performer} for performer in builder.each(rxa, 10, datatypes.staff)],
        "lotNumber": ", ".join(lots),
        "expirationDate": builder.one(rxa, 16, datatypes.date),
        "manufacturer": {"display": builder.one(rxa, 17, datatypes.label)},
        "isSubpotent": rxa.value(20) == "PA" or None,
        "route": builder.concept(rxr, 1),
        "site": builder.concept(rxr, 2),
        "note": [{"text": comment(group.split("OBX")[0])}],
    }
    if rxa.value(6) != _UNKNOWN_AMOUNT:
        elements["doseQuantity"] = builder.one(rxa, 6, lambda _: _vaccine_dose(builder, rxa))
    number = orc.value(3) or orc.value(2)
    order = "" if number in _NO_ORDER else key_of(builder.sender.name, number)
    code = goods_code(elements["vaccineCode"])
    dose = Dose(order, rxa.value(21), status if isinstance(status, str) else "", lots, goods, code)
    fact = Fact(by_code=True, doses=(dose,))
    added = builder.add(group, "Immunization", key, elements, fact=fact, **options)
    add_observations(builder, group, key, {"partOf": [added]}, **options)


def _vaccine_dose(builder: Builder, rxa: Segment) -> Element:
    try:
        return quantity(rxa.text(6), rxa.field(7))
    except ValueError:
        if not rxa.text(6).strip():
            raise
        builder.warn(
            rxa, 6, "hl7v2.kept_as_text", "the dose is not a number, so it is kept as text"
        )
        text = {"url": _ORIGINAL_TEXT, "valueString": rxa.text(6)}
        return {"extension": [text], "unit": unit_name(rxa.field(7))}


def add_prescriptions(builder: Builder, message: Message) -> None:
    """Adds to `builder` the MedicationRequests and Observations of a pharmacy order (RDE)."""
    if len(message.all("TQ1")) > _TIMINGS_MAX:
        text = f"the message has over {_TIMINGS_MAX} TQ1 segments; send it in several parts"
        raise Rejected(message.first("TQ1").problem("hl7v2.too_large", text))
    for order in message.split("ORC"):
        if order.header.name == "ORC":
            _add_prescription(builder, order)
        elif order.all("RXE") or not message.all("ORC"):
            required("", order.first("ORC"), 2, "order number")
        else:
            add_observations(builder, order, "", {}, per_patient=True)


def _add_prescription(builder: Builder, order: Message) -> None:
    orc, rxe = order.header, order.first("RXE")
    number = required(orc.value(2), orc, 2, "order number")
    # What precedes the RXE is the request, which the pharmacy may have changed.
    encoded = order.split("RXE")[-1]
    if len(order.all("RXE")) > 1:
        text = "the order has several RXE segments; send an ORC before each"
        raise Rejected(orc.problem("hl7v2.malformed", text))
    control = known_code(orc, 1, codes.ORDER_CONTROLS | codes.IMPLIED_STATUSES)
    status = codes.ORDER_CONTROLS.get(control)
    status = status or codes.ORDER_STATUSES.get(known_code(orc, 5, codes.ORDER_STATUSES))
    ingredients = [
        " ".join(("Component:", datatypes.label(rxc.field(2)), rxc.text(3), identity(rxc.field(4))))
        for rxc in encoded.all("RXC")
    ]
    elements = {
        "identifier": [{"value": number}],
        "status": status,
        "intent": "order",
        "medicationCodeableConcept": builder.concept(rxe, 2),
        "subject": builder.patient,
        "requester": builder.one(orc, 12, datatypes.staff),
        "dosageInstruction": _dosages(builder, encoded, order) if rxe.sequence else None,
        "dispenseRequest.quantity": builder.one(
            rxe, 10, lambda amount: quantity(amount.text(), rxe.field(11))
        ),
        "note": [{"text": note} for note in (comment(order.split("OBX")[0]), *ingredients)],
    }
    requested = datatypes.label(order.first("RXO").field(1)) or UNNAMED
    defaults = {
        "status": codes.IMPLIED_STATUSES.get(control, "unknown"),
        "medicationCodeableConcept": {"text": requested},
    }
    if isinstance(authored := builder.time(orc, 9), str):  # Later messages have a new ORC-9.
        defaults["authoredOn"] = authored
    fact = Fact(
        {
            kind: order_number
            for kind, order_number in (("PLAC", number), ("FILL", orc.value(3)))
            if order_number
        },
        amends=control != "NW",
        changes_drug=control in ("XO", "XX", "XR"),
        series=key_of(number, orc.value(2, 2)),
        unplaced_key=key_of("unplaced", number, orc.value(2, 2)),
    )
    key, fact = builder.in_series("MedicationRequest", fact, identity(rxe.field(2)))
    added = builder.add(order, "MedicationRequest", key, elements, fact=fact, defaults=defaults)
    restricted = is_restricted([orc])
    add_observations(builder, order, fact.series, {"basedOn": [added]}, is_restricted=restricted)


def _dosages(builder: Builder, encoded: Message, order: Message) -> list[Element]:
    """Returns a FHIR Dosage for each timing segment (TQ1) of the pharmacy order `encoded`. Only the
    first Dosage has the dose, route and instructions from the RXE and RXR. The rest of the `order`
    supplies the timing if `encoded` has none."""
    rxe = encoded.header
    timings = (
        encoded.all("TQ1")
        or [*map(_as_segment, rxe.repetitions(1))]
        or order.all("TQ1")
        or [*map(_as_segment, order.header.repetitions(7))]
        or [order.first("TQ1")]
    )
    dosages = [_timed_dosage(builder, timing) for timing in timings]
    details = dosages[0]["additionalInstruction"]
    low, high, unit = rxe.value(3), rxe.value(4), rxe.field(5)
    dose: Element = {}
    try:
        if high:
            dose["doseRange"] = datatypes.quantity_range(rxe.text(3), rxe.text(4), unit)
        elif low:
            dose["doseQuantity"] = quantity(rxe.text(3), unit)
    except ValueError:
        builder.warn(
            rxe, 3, "hl7v2.kept_as_text", "the dose is not a number, so it is kept as text"
        )
        amount = " to ".join(filter(None, (rxe.text(3), rxe.text(4))))
        details.append({"text": f"Dose: {amount} {unit_name(unit)}"})
    for position, name in _AMOUNTS.items():
        if amount := rxe.text(position):
            details.append({"text": f"{name}: {amount} {unit_name(rxe.field(position + 1))}"})
    details += _details(rxe, _DOSE_DETAILS)
    # Instructions are coded values, but most senders put free text there.
    details.append({"text": rxe.text(7, lines=True).lstrip(rxe.encoding.component)})
    route = builder.concept(encoded.first("RXR"), 1)
    dosages[0] |= {"route": route, "doseAndRate": [dose]}
    return dosages


def _details(segment: Segment, names: dict[int, str]) -> list[Element]:
    return [
        {"text": f"{name}: {words(repetition)}"}
        for position, name in names.items()
        for repetition in segment.repetitions(position)
    ]


def _as_segment(timing: Field) -> Segment:
    """Returns the TQ1 that is equivalent to a timing field (TQ) from before version 2.5."""
    components = dict(enumerate(timing.raw.split(timing.encoding.component), 1))
    fields = {at: components.get(old, "") for at, old in _OLDER_TIMING.items()}
    fields[3], _, fields[4] = components.get(2, "").partition(timing.encoding.subcomponent)
    return Segment("TQ1", [fields.get(at, "") for at in range(max(fields) + 1)], timing.encoding)


def _frequency(pattern: str) -> Element:
    """Converts a repeat pattern such as Q6H to elements of `Timing.repeat`, or none if unknown."""
    found = re.fullmatch(r"Q([1-9][0-9]{0,3})(.)", pattern)
    if found and found[2] in _PERIOD_UNITS:
        times, period, unit = "1", found[1], _PERIOD_UNITS[found[2]]
    elif pattern in _DAILY:
        times, period, unit = _DAILY[pattern], "1", "d"
    else:
        return {}
    return {"frequency": Number(times), "period": Number(period), "periodUnit": unit}


def _bounds(builder: Builder, tq1: Segment) -> Element:
    """Returns the Period of a timing. A duration in days or weeks stands in for a missing end."""
    period = builder.period(tq1, 7, 8)
    # A duration is a quantity such as 3^d or, before version 2.5, a code such as D3.
    duration = tq1.field(6).component(2, 1) + tq1.value(6)
    found = re.fullmatch(r"([A-Z]+)([1-9][0-9]{0,3})", duration.upper())
    days = int(found[2]) * _DURATION_DAYS.get(found[1], 0) if found else 0
    if days and not tq1.value(8) and (start := builder.moment(tq1, 7)):
        end = start.earliest + timedelta(days=days)
        period["end"] = (end if datatypes.has_clock(tq1.field(7)) else end.date()).isoformat()
    return period


def _timed_dosage(builder: Builder, tq1: Segment) -> Element:
    pattern = ", ".join(words(repetition) for repetition in tq1.repetitions(3))
    return {
        "timing": {
            "code": {"text": pattern},
            "repeat": {**_frequency(pattern.upper()), "boundsPeriod": _bounds(builder, tq1)},
        },
        "asNeededBoolean": tq1.value(9) == "PRN" or None,
        "additionalInstruction": [
            *_details(tq1, _TIMING_DETAILS),
            {"text": tq1.text(11, lines=True)},
        ],
    }
