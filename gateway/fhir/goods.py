"""Reads the GTINs, lot numbers and serial numbers that a resource states."""

import re
from base64 import b64decode
from collections.abc import Iterator
from contextlib import suppress
from itertools import product
from typing import Final, TypeAlias

from chain.errors import InvalidMessage
from chain.exact_json import Number
from client.bundle import objects_at
from client.supply.scanned import SPELLED_SEPARATOR, scan
from gateway.fhir.lot_text import bare, is_short
from gateway.fhir.names import EXTENSION, GOODS_USED, SHARED_DRUG, Resource, part
from gateway.fhir.supported import DRUG_TYPES, NOT_GIVEN, USING_TYPES
from supply.epcis.keys import check_digit

Goods: TypeAlias = tuple[str, str, str]
"""A 14-digit GTIN, a lot number and a serial number. Each is `""` if it is not stated. The last two
can be any text, such as a barcode that could not be parsed."""

_GTIN_SYSTEM: Final = re.compile(
    r"https?://(www\.)?gs1\.org(/gtin)?/?|urn:oid:(2\.51\.1\.1|1\.3\.160)|.*/NamingSystem/gs1(-di)?"
)
_SEPARATOR: Final = rf"(?i:{SPELLED_SEPARATOR}|\x1d)"
"""What separates a barcode's fields."""
_START: Final = rf"(?:\]..)?{_SEPARATOR}?"
"""What a scanner can put before a barcode's first field: its type, and a separator."""
_LEADING_GTIN: Final = re.compile(rf"{_START}\W?01[)}}]? ?([0-9]{{14}})")
_LATER_GTIN: Final = r"01\)?([0-9]{14})"
_SCANNED: Final = re.compile(
    rf"{_START}\(?(1[017]|21).*{_LATER_GTIN}|"
    rf"{_LEADING_GTIN.pattern}|urn:epc:|(?:\]..)?(?i:http).*/(01|gtin)/[0-9]{{8}}"
)
_LOT_EXTENSION: Final = re.compile(
    r"(?i)((lot|batch)[-_]?number|(^|[-_/])(lot|batch)|chargen(bezeichnung|nummer))$"
)
"""R4 has no element for the lot of an administration, so vendors and countries define their own."""
_INNER: Final = ("contained", "entry.resource", "component")
"""The parts of a resource that are read like resources of their own."""
_DOSE_TYPES: Final = USING_TYPES - {"Device", *DRUG_TYPES}
_PLACEHOLDER: Final = re.compile("0+|9{3,}|xx+|na|nil|none|not[a-z]+|null|pending|tbd|unk|unknown")
LIST: Final = re.compile("[,;~\n]")
"""What separates several lots in one element."""
_CODINGS: Final = tuple(
    f"{path}.coding"
    for path in ("code", "type", "vaccineCode", "medicationCodeableConcept", "usedCode")
)
RELATED_IDENTIFIERS: Final = tuple(
    f"{path}.identifier"
    for path in (
        *("medicationReference", "device", "focalDevice.manipulated", "usedReference"),
        *("productReference", "suspectEntity.instance", "suppliedItem.itemReference"),
        *("procedure.udi", "item.udi", "item.detail.udi", "item.detail.subDetail.udi"),
        *("parent", "ingredient.itemReference", "ingredient.substanceReference"),
    )
)
"""The identifiers in references to drugs and devices. Each is read by itself, because the lot or
serial number of one product would otherwise rule out another."""
RELATED_CODINGS: Final = (
    "productCodeableConcept.coding",
    *(f"{path}.itemCodeableConcept.coding" for path in ("ingredient", "suppliedItem")),
    "ingredient.substanceCodeableConcept.coding",
)
_USED_PARTS: Final = ("identifier", "lot", "serial")
_CONCEPT: Final = "valueCodeableConcept"
_VALUES: Final = (
    *("valueString", "valueCode", "valueIdentifier.value", "valueInteger", "valueQuantity.value"),
    *(f"{_CONCEPT}.text", f"{_CONCEPT}.coding.code", f"{_CONCEPT}.coding.display"),
)
_RESULTS: Final = {
    "30959-1": "lot",
    "74711-3": "identifier",
    "720899": "serial",  # A pacemaker or defibrillator (IEEE 11073-10103).
    "720962": "serial",  # Its lead.
}
RESULT_CODE: Final = re.compile("|".join(_RESULTS))
"""Finds the code of a result that names goods."""
_ANY_YEAR: Final = 2_000


def goods_in(resource: Resource) -> Iterator[Goods]:
    """Yields the goods that `resource` and the resources inside it state. If elements contradict
    each other, it yields every combination, so the caller must limit how many it takes."""
    yield from _stated(resource)
    for _, related in objects_at(resource, (*RELATED_IDENTIFIERS, *RELATED_CODINGS)):
        yield from _stated({"identifier": related})
    for used in goods_used(resource):
        yield from goods_named(used)
    for inner in inner_resources(resource):
        yield from goods_in(inner)
        yield from (goods for used in goods_copied(inner) for goods in goods_named(used))


def inner_resources(resource: Resource) -> Iterator[Resource]:
    """Yields the resources and components in `resource`, except care that did not take place."""
    for _, inner in objects_at(resource, _INNER):
        if not _is_abandoned(inner) or contains_use(inner):
            yield inner


def contains_use(resource: Resource) -> bool:
    """Returns whether a resource such as an Encounter contains a dose or procedure that took
    place, whatever its own status is. It returns False for orders."""
    inner = (contained for _, contained in objects_at(resource, ("contained",)))
    return "intent" not in resource and any(
        _is_dose(contained) and not _is_abandoned(contained) for contained in inner
    )


def _is_dose(resource: Resource) -> bool:
    return str(resource.get("resourceType")) in _DOSE_TYPES


def _is_abandoned(resource: Resource) -> bool:
    """Returns whether `resource` is a dose, procedure or order that did not take place."""
    is_care = _is_dose(resource) or "intent" in resource
    return is_care and not NOT_GIVEN.isdisjoint(texts_at(resource, "status"))


def goods_named(used: Resource) -> Iterator[Goods]:
    """Yields the goods in an extension that names one product or device."""
    parts = [extension for _, extension in objects_at(used, ("extension",))]
    codes, lots, serials = (
        [
            text
            for extension in parts
            if extension.get("url") == name
            for text in texts_at(extension, "valueString")
        ]
        for name in _USED_PARTS
    )
    return _combined(list(codes), lots, serials, codes)


def goods_copied(resource: Resource) -> list[Resource]:
    """Returns the `goods_used` in the description of a resource's shared Medication."""
    found = objects_at(resource, ("medicationReference.extension",))
    return [
        used
        for _, extension in found
        if extension.get("url") == SHARED_DRUG
        for used in goods_used(extension)
    ]


def goods_used(resource: Resource) -> list[Resource]:
    """Returns the extensions of `resource` that each name one product or device."""
    return [
        extension
        for _, extension in objects_at(resource, ("extension",))
        if extension.get("url") == GOODS_USED
    ]


def as_used(goods: Goods) -> Resource:
    """Returns the extension that names `goods`."""
    stated = zip(_USED_PARTS, goods, strict=True)
    return part(
        GOODS_USED, extension=[part(name, valueString=text) for name, text in stated if text]
    )


def identifiers_used(resource: Resource) -> Iterator[tuple[str, str]]:
    """Yields (system, value) of the identifiers by which `resource` refers to drugs and devices."""
    for _, identifier in objects_at(
        resource, (*RELATED_IDENTIFIERS, *(f"contained.{path}" for path in RELATED_IDENTIFIERS))
    ):
        system = "".join(texts_at(identifier, "system"))
        yield from ((system, text) for text in texts_at(identifier, "value"))


def result_part(code: str) -> str:
    """Returns what the result with this `code` says about goods: `lot`, `serial`, `identifier`, or
    `""` for any other result. The CDC's messages put a panel's code and `&` before it."""
    return _RESULTS.get(code.rpartition("&")[2], "")


def is_scanned(code: str) -> bool:
    """Returns whether `code` looks like a whole GS1 barcode or URI."""
    return _SCANNED.match(code) is not None


def _combined(
    gtins: list[str], lots: list[str], serials: list[str], barcodes: list[str]
) -> Iterator[Goods]:
    # Staff scan a whole barcode into the element for a lot or serial number.
    typed = {lot.strip() for lot_list in lots for lot in LIST.split(lot_list)} - {""}
    for text in (piece for listed in (*lots, *serials) for piece in LIST.split(listed)):
        if is_scanned(text := text.strip()):
            yield from _combined([], [], [], [text])
    barcodes = [barcode.replace(" ", "") for barcode in barcodes]
    scans = {barcode: _scanned(barcode) for barcode in barcodes}
    products = {_gtin(code)[1:13] for code in (*gtins, *(gtin for gtin, _, _ in scans.values()))}
    packs = {serial for _, _, serial in scans.values()}
    if len(products - {""}) > 1 or len(packs - {""}) > 1:
        # The lot or serial number of one item must not rule out another item.
        yield from (goods for scan in scans for goods in _combined([], [], [], [scan]))
        gtins += [gtin for gtin, _, _ in scans.values() if lots or serials]
        scans = {}
    for barcode, (gtin, lot, serial) in scans.items():
        gtins.append(gtin)
        lots.append(lot)
        serials.append(serial)
        yield from _as_text(barcode, gtin, lot)
    # Staff and HL7 v2 messages put the lots of a vaccine and its diluent into one element.
    lots += [lot for lot_list in lots for lot in LIST.split(lot_list)]
    columns = (map(_gtin, gtins), map(str.strip, lots), map(str.strip, serials))
    gtins, lots, serials = (sorted(set(column) - {""}) or [""] for column in columns)
    if any(lot and not is_decisive(lot) for lot in lots):
        lots.append("")
    yield from filter(any, product(gtins, lots, serials))
    if len(typed) > 1 and any(gtins):  # The GTIN may be that of only one of them.
        yield from (("", lot, "") for lot in sorted(typed))


def _as_text(barcode: str, gtin: str, lot: str) -> Iterator[Goods]:
    """Yields a barcode as plain text, unless it was parsed cleanly as this `gtin` and `lot`."""
    if not _gtin(gtin) or _parsed(barcode) is None:
        if is_scanned(barcode) or re.search(r"\((10|21)\)", barcode):
            yield "", barcode, ""
            yield "", "", barcode
            for found in re.finditer(f"(?={_LATER_GTIN})", barcode):
                if not gtin and _gtin(found[1]):
                    yield found[1], "", ""
    elif not is_short(lot) and not re.search(f"[(:]|{_SEPARATOR}", barcode):
        yield gtin, barcode, ""  # Without separators, the lot may run into the next field.


def is_decisive(text: str) -> bool:
    """Returns whether a lot or serial number can rule out a recall of another one. A word such as
    `MISSING` may be a real lot, so it is stored, but it may also mean that staff did not know."""
    return re.search("[0-9]", text) is not None and not is_placeholder(text)


def is_placeholder(text: str) -> bool:
    """Returns whether `text` may be what staff type into a required field if they do not have the
    lot or serial number. Real ones have a digit, or else are one word in capitals."""
    return bool(_PLACEHOLDER.fullmatch(bare(text))) or not re.search("[0-9]|^[A-Z]+$", text)


def _stated(resource: Resource) -> Iterator[Goods]:
    """Yields the goods in a resource itself."""
    goods, codes = _own(resource)
    yield from goods
    yield from _loose(resource, codes)


def own_goods(resource: Resource) -> Iterator[Goods]:
    """Yields the goods in the elements that describe the drug or device of `resource` itself."""
    return _own(resource)[0]


def _own(resource: Resource) -> tuple[Iterator[Goods], set[str]]:
    """Returns the `own_goods`, and the resource's other codes."""
    gtins = texts_at(resource, "udiCarrier.deviceIdentifier")
    lots = texts_at(resource, "lotNumber", "batch.lotNumber", "instance.identifier.value")
    serials = texts_at(resource, "serialNumber")
    barcodes = [*texts_at(resource, "udiCarrier.carrierHRF"), *gtins]
    for text in texts_at(resource, "udiCarrier.carrierAIDC"):
        with suppress(ValueError):  # Only a record that bypassed the gateway has invalid base64.
            barcodes.append(b64decode(text).decode("latin-1"))
    codes = set[str]()
    for _, coded in objects_at(resource, (*_CODINGS, "identifier")):
        values, kinds = texts_at(coded, "code", "value"), texts_at(coded, "type.coding.code")
        if "SNO" in kinds:
            serials += values
        elif "LOT" in kinds:
            lots += values
        elif "UDI" in kinds or _GTIN_SYSTEM.fullmatch(str(coded.get("system"))):
            gtins += values
            barcodes += values
        else:
            codes.update(values)
    parts = set(map(result_part, codes))
    for name, found in (("lot", lots), ("serial", serials)):
        found.extend(texts_at(resource, *_VALUES) if name in parts else ())
    if "identifier" in parts:
        # In HL7 v2, an identifier's issuer follows it. No barcode has that delimiter.
        parted = (
            (text, [*filter(is_scanned, text.split("^"))]) for text in texts_at(resource, *_VALUES)
        )
        values = [code for text, scans in parted for code in scans or [text]]
        barcodes += values
        codes.update(
            code.strip() for text in values for code in re.split(r"[\n,;~]| (?=\(01\))", text)
        )
    # A retail barcode is only a GTIN. Other digits can look like one, so it must rule nothing out.
    return _combined(gtins + ([] if lots or serials else barcodes), lots, serials, barcodes), codes


def _loose(resource: Resource, codes: set[str]) -> Iterator[Goods]:
    """Yields the lot extensions and scanned `codes`, whose place does not say what they belong to.
    Each stands alone, so that it cannot rule out other goods."""
    inner = [path.partition(".")[0] for path in _INNER]
    for node in (pending := [child for name, child in resource.items() if name not in inner]):
        if isinstance(node, list):
            pending += node
        # The gateway's own extensions also have the lots of doses that were not given.
        elif isinstance(node, dict) and not str(node.get("url")).startswith(EXTENSION):
            pending += node.values()
            if "url" in node and _LOT_EXTENSION.search(str(node["url"])):
                yield from _combined([], texts_at(node, *_VALUES), [], [])
    for code in sorted(filter(_SCANNED.match, codes)):
        yield from _combined([], [], [], [code])


def texts_at(element: Resource, *paths: str) -> list[str]:
    """Returns the strings and numbers at the dotted `paths`."""
    found = []
    for path in paths:
        parent, _, name = path.rpartition(".")
        holders = [holder for _, holder in objects_at(element, (parent,))] if parent else [element]
        for value in [holder[name] for holder in holders if name in holder]:
            text = value.text if isinstance(value, Number) else value
            if isinstance(text, str):
                found.append(text.strip())
    return found


def _scanned(barcode: str) -> Goods:
    """Reads a GS1 barcode or URI. Of a malformed one, it reads only a leading GTIN."""
    leading = _LEADING_GTIN.match(barcode)
    return _parsed(barcode) or (leading[1] if leading else "", "", "")


def _parsed(barcode: str) -> Goods | None:
    """Parses a GS1 barcode or URI. Of a link with a malformed query, it reads only the path."""
    barcode = re.sub(r"(<GS>|\x1d)\Z", "", barcode)
    for text in dict.fromkeys((barcode, re.sub(r"^(\w+://[^?]*).*", r"\1", barcode))):
        with suppress(InvalidMessage):
            read = scan(text, _ANY_YEAR)
            return read.identifier.gtin, read.lot or "", read.identifier.serial
    return None


def _gtin(text: str) -> str:
    """Returns `text` with 14 digits, or `""` if it is invalid. A mistyped GTIN must not make
    recalled goods look like another manufacturer's."""
    is_valid = re.fullmatch("[0-9]{8}|[0-9]{12,14}", text) and check_digit(text[:-1]) == text[-1]
    return text.zfill(14) if is_valid else ""
