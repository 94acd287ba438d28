"""Keeps the barcodes, lots and devices of an HL7 v2 message, so that a recall finds them.

A message rarely says whether a device is an implant or an analyzer, so none becomes a Device.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

from gateway.fhir.goods import is_scanned, result_part
from gateway.fhir.names import GOODS_USED
from gateway.hl7v2.datatypes import Element, identity, words
from gateway.hl7v2.message import Message, Rejected, Segment

BARCODE_FIELDS: Final = {"OBX": 18, "PRT": 10, "RXA": 25, "RXG": 25}
LOT_FIELDS: Final = {"RXA": 15, "RXD": 18, "RXG": 19}
DRUG_FIELDS: Final = {"RXA": 5, "RXC": 2, "RXD": 2, "RXG": 4}
_PRODUCT_SYSTEMS: Final = {"GTIN": "identifier", "NDC": "code", "PZN": "code"}
"""The systems whose codes name one maker's product, and the part of `GOODS_USED` for each."""
_DETAILS: Final = {
    "PRT": {"identifier": 16, "lot": 19, "serial": 20},
    # Messages about blood products (BPX, BTX) are not stored, but recalls must know their lots.
    **{name: {"lot": at} for name, at in {**LOT_FIELDS, "BPX": 10, "BTX": 7}.items()},
}


def has_unread_goods(segment: Segment) -> bool:
    positions = BARCODE_FIELDS.get(segment.name), *_DETAILS.get(segment.name, {}).values()
    return any(map(segment.is_unread, filter(None, positions)))


def goods_part(obx: Segment) -> str:
    """Returns the `result_part` of a result's code or one of its alternatives."""
    return next(filter(None, (result_part(code) for code, _ in _codes(obx, 3))), "")


def _codes(segment: Segment, position: int) -> list[tuple[str, str]]:
    """Returns (code, system) of a field and its alternatives. Many senders put their own first."""
    return [
        (segment.value(position, component), segment.value(position, component + 2))
        for component in (1, 4, 10)
    ]


def _product_parts(segment: Segment) -> Iterator[Element]:
    """Yields a part of a `GOODS_USED` extension for each code that names the drug's product."""
    codes = _codes(segment, DRUG_FIELDS[segment.name]) if segment.name in DRUG_FIELDS else []
    for code, system in codes:
        name = _PRODUCT_SYSTEMS.get(system.upper())
        if name and code.strip() and not is_scanned(code):
            yield {"url": name, "valueString": code}


def with_drug(used: Element, segment: Segment) -> list[Element]:
    """Returns the `GOODS_USED` extension `used`, and a copy with each code of the drug's product.
    The original stays, because the lot may be that of an ingredient."""
    parts = _product_parts(segment)
    return [used, *(used | {"extension": [part, *used["extension"]]} for part in parts)]


def coded_goods(segment: Segment) -> Iterator[Element]:
    """Yields a `GOODS_USED` extension for a drug with a barcode or a product's code, and for each
    value of a result that is a lot or barcode. It is for segments that become no resource."""
    name, texts, products = "identifier", [], []
    if position := DRUG_FIELDS.get(segment.name):
        texts = [code for code, _ in _codes(segment, position) if is_scanned(code)]
        # By itself, a product stands for all lots, which is wrong if the segment names one.
        if not has_unread_goods(segment):
            products = list(_product_parts(segment))
    elif segment.name == "OBX" and (name := goods_part(segment)):
        is_withdrawn = segment.value(11) in ("D", "W")
        if not is_withdrawn:
            texts = [field.component() or words(field) for field in segment.repetitions(5)]
    for text in filter(str.strip, texts):
        yield {"url": GOODS_USED, "extension": [{"url": name, "valueString": text}]}
    for product in products:
        yield {"url": GOODS_USED, "extension": [product]}


def names_goods(message: Message) -> bool:
    """Returns whether a message that is not converted has a lot, barcode or device."""
    with suppress(Rejected):  # A field has too many values.
        return any(
            has_unread_goods(segment) or any(coded_goods(segment)) for segment in message.segments
        )
    return True


def unread_goods(segments: Iterable[Segment]) -> Iterator[Element]:
    """Yields a `GOODS_USED` extension for each barcode or device in `segments` that has not been
    read yet. The details in a segment's other fields describe its first one."""
    for segment in filter(has_unread_goods, segments):
        position, details = BARCODE_FIELDS.get(segment.name), _DETAILS.get(segment.name, {})
        barcodes = segment.repetitions(position) if position else []
        goods = [[("identifier", identity(barcode))] for barcode in barcodes] or [[]]
        for name, at in details.items():
            read = identity if name == "identifier" else words
            goods[0] += [(name, read(repetition)) for repetition in segment.repetitions(at)]
        for stated in goods:
            parts = [{"url": name, "valueString": text} for name, text in stated if text.strip()]
            if parts:
                yield {"url": GOODS_USED, "extension": parts}
