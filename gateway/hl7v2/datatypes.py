"""Converts HL7 v2 data types to FHIR data types.

Functions may return empty elements, which callers remove. A malformed value raises `ValueError`.
"""

import re
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from typing import Any, Final, TypeAlias

from chain.exact_json import NUMBER_TEXT_MAX, Number
from gateway.fhir.primitives import fault
from gateway.hl7v2 import codes
from gateway.hl7v2.message import Field
from gateway.hl7v2.resources import Moment

Element: TypeAlias = dict[str, Any]

_TIME: Final = re.compile(
    r"((?:1[89]|[2-8]\d)\d\d(?:\d\d){0,5})(?:\.(\d{1,6}))?(?:([+-])(0\d|1[0-4])([0-5]\d))?",
    re.ASCII,
)
_NUMBER: Final = re.compile(r"(?:\+|(-))?(?=\.?\d)0*(\d*)(?:(\.\d+)|\.)?", re.ASCII)
_DAY: Final = len("YYYYMMDD")
_SPANS_S: Final = {8: 86_400, 10: 3_600, 12: 60}
"""The length in seconds of the period that a time denotes, by its number of digits."""


def moment(field: Field, zone: tzinfo) -> Moment:
    """Returns the range of instants that the HL7 v2 timestamp in `field` can mean. The timestamp
    must give at least the day. Without a UTC offset, it is read in the time zone `zone`."""
    found = _TIME.fullmatch(field.component())
    if found is None or len(found[1]) < _DAY:
        raise ValueError
    digits, fraction, *_ = found.groups("")
    local = datetime.fromisoformat(f"{digits[:_DAY]}T{digits[_DAY:]:0<6}.{fraction:0<6}")
    zone = offset(field) or zone
    first, second = (_with_offset(local.replace(tzinfo=zone, fold=fold)) for fold in (0, 1))
    span = timedelta(seconds=_SPANS_S.get(len(digits), 0))
    last = max(first, second) + max(span - timedelta(microseconds=1), timedelta())
    return Moment(first, last.astimezone(second.tzinfo))


def offset(field: Field) -> tzinfo | None:
    """Returns the UTC offset of the HL7 v2 timestamp in `field`, or None if it has none."""
    found = _TIME.fullmatch(field.component())
    if found is None or not found[3]:
        return None
    sign, hours, minutes = found.group(3, 4, 5)
    return timezone(timedelta(hours=int(sign + hours), minutes=int(sign + minutes)))


def _with_offset(time: datetime) -> datetime:
    """Returns `time` with a fixed UTC offset instead of a named zone. Python ignores the offset
    when it compares two times in the same zone, which is wrong around daylight saving changes."""
    fixed = time.replace(tzinfo=timezone(time.utcoffset() or timedelta()))
    # Some zones once had offsets with seconds, which FHIR cannot express.
    return fixed.astimezone(UTC) if fault("instant", fixed.isoformat()) else fixed


def date(field: Field) -> str:
    """Converts an HL7 v2 timestamp to a FHIR date, which may be only a year or a month."""
    found = _TIME.fullmatch(field.component())
    digits = found[1] if found else ""
    text = "-".join(filter(None, (digits[:4], digits[4:6], digits[6:_DAY])))
    if fault("date", text):
        raise ValueError
    return text


def has_clock(field: Field) -> bool:
    return re.match(r"[0-9]{10}", field.component()) is not None


def number(text: str) -> Number:
    """Converts an HL7 v2 numeric value to a JSON number, keeping all of its decimal places."""
    found = _NUMBER.fullmatch(text.strip()) if len(text) < NUMBER_TEXT_MAX else None
    if found is None:
        raise ValueError
    sign, whole, fraction = found.groups("")
    return Number(f"{sign}{whole or 0}{fraction}")


def ordinal(field: Field) -> Number:
    if fault("positiveInt", found := number(field.component())):
        raise ValueError
    return found


def quantity(amount: str, unit: Field) -> Element:
    code, _, system = _unit_parts(unit)
    if code and system.upper() == "UCUM" and "^" not in code:
        system = codes.SYSTEMS["UCUM"]
        return {"value": number(amount), "unit": code, "system": system, "code": code}
    return {"value": number(amount), "unit": unit_name(unit)}


def unit_name(unit: Field) -> str:
    code, text, _ = _unit_parts(unit)
    return code if "^" in code else text or code


def _unit_parts(unit: Field) -> tuple[str, str, str]:
    """Returns the code, text and coding system of a unit. A `^` normally separates them, but some
    senders also use it for powers without escaping it, as in `10^9/L` or `K/MM^3`."""
    parts = [unit.component(1)]
    count = min(1 + unit.raw.count(unit.encoding.component), 8)
    for part in map(unit.component, range(2, count + 1)):
        power = r"-?\d" if parts[-1].endswith("10") else r"(-\d|[2-9])($|[/.*)])"
        if parts[-1] and re.match(power, part):
            parts[-1] += f"^{part}"
        else:
            parts.append(part)
    code, text, system, *_ = (*parts, "", "")
    return _code(code), text, system


def quantity_range(low: str, high: str, unit: Field) -> Element:
    ends = {"low": quantity(low, unit), "high": quantity(high, unit)}
    if float(low) > float(high):
        raise ValueError
    return ends


def concept(field: Field, local_systems: Mapping[str, str]) -> Element:
    """Converts an HL7 v2 coded value, including its alternative codes, to a CodeableConcept.
    `local_systems` maps the sender's own coding system names to URIs."""
    codings = []
    for start in (1, 4, 10):
        code, display, name = (field.component(start + offset) for offset in range(3))
        table = f"{codes.TERMINOLOGY}v2-{name[3:]}" if re.fullmatch(r"HL7[0-9]{4}", name) else None
        system = local_systems.get(name) or codes.SYSTEMS.get(name.upper()) or table
        if code:
            codings.append({"system": system, "code": _code(code), "display": display})
    text = field.component(9) or field.component(2) or field.component(5)
    return {"coding": codings, "text": text}


def coded(system: str, code: str) -> Element:
    """Returns a CodeableConcept for `code`. `system` is a name under HL7's terminology URL."""
    return {"coding": [{"system": codes.TERMINOLOGY + system, "code": code}]}


def label(field: Field) -> str:
    """Returns the text of a coded value, or else its code."""
    return field.component(2) or field.component(1)


def identity(field: Field) -> str:
    """Returns the code in a coded `field`, or else its text, to recognize it in later messages."""
    return next(filter(None, map(field.component, (1, 4, 2, 5, 9))), "")


def qualified_identity(field: Field) -> str:
    """Returns `code|system` for a coded value, to recognize it in later messages. Without a system,
    returns `code|text`, because many senders use one code for all free text."""
    name = identity(field)
    return name and f"{name}|{field.component(3) or field.component(2).casefold()}"


def words(field: Field) -> str:
    """Returns the text of all parts of `field`, with spaces in place of the HL7 v2 delimiters."""
    parts = re.split(
        f"[{re.escape(field.encoding.component + field.encoding.subcomponent)}]", field.raw
    )
    return " ".join(field.encoding.unescape(part) for part in parts if part)


def staff(field: Field) -> Element:
    """Converts a staff member (XCN) to a Reference with only a name and an identifier. It creates
    no Practitioner, because every member could read that resource."""
    name = " ".join(filter(None, (field.component(3), field.component(2, 1))))
    return {"display": name, "identifier": {"value": field.component(1)}}


def place(field: Field) -> str:
    """Returns the ward, room and bed in a patient location field, or else its facility."""
    ward = " ".join(filter(None, (field.component(position, 1) for position in (1, 2, 3))))
    return ward or field.component(4, 1)


def destination(field: Field) -> Element:
    """Converts the place to which a patient was discharged (DLD) to a Reference with its name."""
    return {"display": field.component(1, 2) or field.component(1, 1)}


def patient_class(field: Field) -> Element:
    if code := codes.PATIENT_CLASSES.get(field.component()):
        return {"system": f"{codes.TERMINOLOGY}v3-ActCode", "code": code}
    return {"system": f"{codes.TERMINOLOGY}v2-0004", "code": _code(field.component())}


def human_name(field: Field) -> Element:
    family = " ".join(filter(None, (field.component(1, 2), field.component(1, 3))))
    return {
        "use": codes.NAME_USES.get(field.component(7)),
        "family": field.component(1, 1) or family,
        "given": [field.component(2), field.component(3)],
        "suffix": [field.component(4), field.component(6)],
        "prefix": [field.component(5)],
    }


def address(field: Field) -> Element:
    street = field.component(1, 1)
    street = " ".join(
        [
            street,
            *(street_part for n in (2, 3) if (street_part := field.component(1, n)) not in street),
        ]
    )
    names = ("city", "state", "postalCode", "country")
    return {
        "use": codes.ADDRESS_USES.get(field.component(7)),
        "line": [street.strip(), field.component(2)],
        **{name: field.component(position) for position, name in enumerate(names, 3)},
    }


def contact_point(field: Field, use: str) -> Element:
    if email := next((text for text in map(field.component, (4, 1)) if "@" in text), None):
        return {"system": "email", "value": email, "use": use}
    parts = " ".join(filter(None, map(field.component, (5, 6, 7, 8))))
    value = field.component(1) or field.component(12) or parts
    if not re.search("[0-9]", value):
        raise ValueError
    return {"system": "fax" if field.component(3) == "FX" else "phone", "value": value, "use": use}


def _code(text: str) -> str:
    return " ".join(text.split())
