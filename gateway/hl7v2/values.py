"""Converts a result's value (OBX-5) and its reference range (OBX-7) to FHIR."""

import re
from contextlib import suppress
from typing import Final

from gateway.fhir.goods import is_scanned
from gateway.hl7v2 import datatypes
from gateway.hl7v2.builder import DELETED, Builder
from gateway.hl7v2.datatypes import Element, identity, quantity
from gateway.hl7v2.devices import goods_part
from gateway.hl7v2.message import Field, Message, Segment
from gateway.hl7v2.report_text import LINES

CODED: Final = ("CE", "CWE", "CNE")
_COMPARATORS: Final = ("", "=", "<", "<=", ">", ">=")
_NUMBER: Final = r"[+-]?[0-9.]{1,32}"
_COMPARISON: Final = re.compile(rf"([<>]=?) *({_NUMBER})")
_INTERVAL: Final = re.compile(rf"({_NUMBER}) *(?:-|to) *({_NUMBER})")


def result_value(builder: Builder, result: Message) -> Element:
    """Returns the `value[x]` element for the observation segments (OBX) of one `result`."""
    obx = result.header
    kind, text = obx.value(2), result_text(result)
    if not text.strip():
        return {"valueString": DELETED} if obx.is_null(5) else {}
    if kind in (*LINES, "ST"):
        return {"valueString": text}
    if obx.encoding.repetition not in obx.raw(5):
        with suppress(ValueError):
            return _typed_value(builder, obx, kind)
    elif kind in CODED and not _names_goods(obx):
        warning = "a result has one code, so only the names were kept; send each in its own OBX"
        builder.warn(obx, 5, "hl7v2.kept_as_text", warning)
        return {"valueString": "; ".join(map(_name, obx.repetitions(5)))}
    warning = "the value does not fit its type or has an unsupported one, so it is kept as text"
    builder.warn(obx, 5, "hl7v2.kept_as_text", warning)
    return {"valueString": text}


def document_line(builder: Builder, result: Message, *, is_new_subject: bool) -> str:
    """Returns a `result` as a line of a document. Any value but text means nothing without its
    name, and neither does a short text (ST) that begins a new subject. A file (ED) comes here only
    if it does not decode."""
    obx = result.header
    kind, value = obx.value(2), result_text(result)
    if kind in CODED:
        value = "; ".join(map(_name, obx.repetitions(5)))
    elif kind == "ED":
        if not value.strip():
            return ""
        warning = "the file cannot be decoded, so it is kept as text; send it again in full"
        builder.warn(obx, 5, "hl7v2.kept_as_text", warning)
    if unit := datatypes.unit_name(obx.field(6)):
        value = f"{value} {unit}"
    name = datatypes.label(obx.field(3))
    is_named = is_new_subject if kind == "ST" else kind not in (*LINES, "")
    return f"{name}: {value}" if name and is_named else value


def result_text(result: Message) -> str:
    return "\n".join(obx.text(5, lines=obx.value(2) in LINES) for obx in result.all("OBX"))


def reference_range(builder: Builder, obx: Segment, value: Element) -> Element:
    """Returns the range as it was sent, with its limits if they can be compared with `value`."""
    sent = {"text": builder.one(obx, 7, lambda _: obx.text(7))}
    if "valueQuantity" not in value:
        return sent
    unit = obx.field(6)
    text = obx.text(7).strip().removesuffix(f" {datatypes.unit_name(unit)}")
    with suppress(ValueError):  # Any other range is only shown.
        if interval := _INTERVAL.fullmatch(text):
            return sent | datatypes.quantity_range(interval[1], interval[2], unit)
        if comparison := _COMPARISON.fullmatch(text):
            end = "high" if text.startswith("<") else "low"
            return sent | {end: quantity(comparison[2], unit)}
    return sent


def _names_goods(obx: Segment) -> bool:
    """Returns whether a recall may need the codes in a value."""
    return bool(goods_part(obx)) or any(is_scanned(identity(code)) for code in obx.repetitions(5))


def _name(code: Field) -> str:
    return code.component(9) or code.component(2) or code.component(5) or identity(code)


def _typed_value(builder: Builder, obx: Segment, kind: str) -> Element:
    """Converts an observation's value (OBX-5) of the HL7 v2 data type `kind` to a FHIR `value[x]`
    element. Raises `ValueError` if that would lose any part of the value."""
    field = obx.field(5)
    count = field.raw.rstrip(field.encoding.component).count(field.encoding.component) + 1
    if kind == "NM":
        if comparison := _COMPARISON.fullmatch(field.text().strip()):
            return _structured_number([comparison[1], comparison[2]], obx.field(6))
        return {"valueQuantity": quantity(field.text(), obx.field(6))}
    if kind == "SN":
        parts = [field.component(index + 1) for index in range(min(count, 5))]
        return _structured_number(parts, obx.field(6))
    if kind in CODED and identity(field):
        return {"valueCodeableConcept": builder.to_concept(field)}
    if kind in ("DT", "DTM", "TS") and count == 1 and isinstance(at := builder.time(obx, 5), str):
        return {"valueDateTime": at}
    raise ValueError


def _structured_number(parts: list[str], unit: Field) -> Element:
    match parts:
        case [sign, amount] if sign in _COMPARATORS:
            comparator = "" if sign == "=" else sign
            return {"valueQuantity": quantity(amount, unit) | {"comparator": comparator}}
        case ["" | "=", low, "-", high]:
            return {"valueRange": datatypes.quantity_range(low, high, unit)}
        case ["" | "=", first, ":" | "/", second] if not identity(unit):
            ratio = {"numerator": quantity(first, unit), "denominator": quantity(second, unit)}
            return {"valueRatio": ratio}
        # FHIR has no type for a grade such as 2+, a titer such as >1:8, or "not equal".
        case [_, _, "+"] | [_, _, ":" | "/", _] | ["<>", _] if parts[0] in (*_COMPARATORS, "<>"):
            if all(re.fullmatch(_NUMBER, amount) for amount in parts[1::2]):
                return {"valueString": "".join(parts).removeprefix("=")}
    raise ValueError
