"""Parses typed or scanned GS1 element strings, EPC URNs, Digital Links and canonical names."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final
from urllib.parse import unquote, urlsplit

from chain.errors import InvalidMessage
from supply.epcis.barcode import SEPARATOR, is_well_formed, read_barcode, read_fields
from supply.epcis.digital_link import SHORT_NAMES
from supply.epcis.facts import day_after_ms
from supply.epcis.identifiers import Identifier, Kind, parse_identifier
from supply.epcis.keys import from_elements

_HIDDEN: Final = re.compile(r"01/([0-9]{14})/21/(~[A-Za-z0-9_-]{22})\Z")
"""Matches a pack with a hidden serial number (`supply.epcis.facts.hidden_serial`)."""

_PATH: Final = re.compile(r"[0-9]{2,4}/")
"""Matches the start of an identifier in path form, such as the `01/` of `01/GTIN/21/SERIAL`."""

SPELLED_SEPARATOR: Final = "<GS>"
"""What scanners that act as keyboards are often set to type instead of the separator."""

_GOODS: Final = (Kind.GTIN, Kind.LGTIN, Kind.SGTIN)
_ATTRIBUTE: Final = r"(?:^|[&;])(10|17|7003|lot|expdt|exp(?==[0-9]{6}\b))=([^&;]+)"
"""Matches a lot or an expiry date in the query of a Digital Link. A longer `exp` is usually the
time at which a signed URL expires."""


@dataclass(frozen=True, slots=True)
class Scanned:
    """A scanned or typed product label. `lot` and `expires_ms` (the time from which the goods are
    expired, in UTC milliseconds) are None if the label lacks them."""

    identifier: Identifier
    lot: str | None
    expires_ms: int | None

    @property
    def name(self) -> str:
        """The canonical name of the scanned goods, with any serial number in plaintext."""
        return self.identifier.text

    @property
    def shows_serial(self) -> bool:
        """Whether this is a trade item with a plaintext serial number."""
        found = self.identifier
        return bool(found.gtin and found.serial) and not found.serial.startswith("~")


def scan(text: str, this_year: int, where: str = "") -> Scanned:
    """Parses a barcode or identifier. `this_year` determines the century of a two-digit year.

    Raises `InvalidMessage` if `text` is invalid. `where` names the input in errors.
    """
    text = text.strip()
    # A scanner that names the barcode type also does so for a link in a QR code or Data Matrix.
    if text[:7].lower() in ("]q1http", "]d1http"):
        text = text[3:]
    hidden = _HIDDEN.match(text)
    if hidden is not None:
        product = from_elements([("01", hidden[1])], where)
        return Scanned(Identifier(Kind.SGTIN, text, product.key, hidden[2]), None, None)
    fields = []
    barcode = text.replace(SPELLED_SEPARATOR, SEPARATOR)
    if not _is_barcode(barcode):
        found = parse_identifier(text, where)
        is_link = found.kind in _GOODS and text.lower().startswith("http")
        attributes = re.findall(_ATTRIBUTE, urlsplit(text).query) if is_link else ()
        if not attributes:
            return Scanned(found, found.lot or None, None)
        path = ("01", found.gtin), ("21", found.serial), ("10", found.lot)
        query = ((SHORT_NAMES.get(ai, ai), unquote(value)) for ai, value in attributes)
        # Not joined into a barcode's text, because a value may itself contain `(21)`.
        fields = [(ai, value, 0) for ai, value in (*path, *query) if value]
    try:
        read = (
            read_fields(fields, this_year, any_lot=True)
            if fields
            else read_barcode(barcode, this_year)
        )
    except InvalidMessage as error:
        place = f"{where} {error.field}".strip()
        raise InvalidMessage(error.code, place, error.cause) from None
    expires_ms = None if read.expiry is None else day_after_ms(read.expiry)
    return Scanned(read.item, read.lot or None, expires_ms)


def lot_name_of(label: Scanned, lot: str) -> str | None:
    """Returns the name of the lot with the number `lot` of a scanned product, if there can be
    one."""
    elements = ("01", label.identifier.gtin), ("10", lot)
    try:
        return from_elements(elements, any_lot=True).text
    except InvalidMessage:
        return None


def possibly_meant(label: Scanned, this_year: int) -> Iterator[Scanned]:
    """Yields each label that a scanner would have turned into `label` by dropping the separator
    after the serial number, the lot, or both. Such a field runs into the following ones."""
    repaired = list(_with_separator(label, this_year))
    yield from repaired
    for partly in repaired:
        yield from _with_separator(partly, this_year)


def _with_separator(label: Scanned, this_year: int) -> Iterator[Scanned]:
    serial = label.identifier.serial if label.shows_serial else ""
    fields = {ai: value for ai, value in (("21", serial), ("10", label.lot)) if value}
    for ai, value in fields.items():
        others = [other + fields[other] for other in fields if other != ai]
        for end in range(1, len(value)):
            parts = [f"01{label.identifier.gtin}", *others, ai + value[:end], value[end:]]
            try:
                read = read_barcode(SEPARATOR.join(parts), this_year)
            except InvalidMessage:
                continue
            if read.item.kind not in _GOODS or not is_well_formed(read):
                continue
            item = read.item
            if label.identifier.serial and not serial:  # A hidden serial number is no GS1 field.
                item = label.identifier
            expires_ms = label.expires_ms
            if expires_ms is None and read.expiry is not None:
                expires_ms = day_after_ms(read.expiry)
            yield Scanned(item, read.lot or None, expires_ms)


def _is_barcode(text: str) -> bool:
    return text.startswith(("(", "]", SEPARATOR)) or (
        text[:2].isdigit() and _PATH.match(text) is None
    )
