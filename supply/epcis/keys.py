"""Validates GS1 identification keys and converts them to Medlock's canonical text.

The canonical text is the GS1 Digital Link path at the most specific level given, such as
`01/09521141012345/21/2017`. It does not depend on the company prefix length, so a barcode, an EPC
URN and a link for the same item all produce the same text. Their parsers pass unescaped
(application identifier, value) pairs to this module. See GS1 General Specifications 3, 7.9 (check
digits) and 7.11 (character sets), and GS1 Digital Link URI Syntax 4.3 to 4.11 (paths).
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Final
from urllib.parse import quote

from chain.errors import InvalidMessage

SERIAL_CHARS_MAX: Final = 20
"""Maximum length of a serial number, lot or location extension in a GS1 identifier."""

COMPANY_PREFIX_DIGITS: Final = range(6, 13)

_DIGITS: Final = re.compile(r"[0-9]+\Z")
_SET_82: Final = re.compile(r"[!-\"%-?A-Z_a-z]+\Z")
_SET_39: Final = re.compile(r"[#\-/0-9A-Z]+\Z")
_ANY_LOT: Final = r"(?!\s)[^\ud800-\udfff]+(?<!\s)\Z"
"""An event's `ilmd` can give goods any such lot number, although no barcode can hold it."""
_GTIN_DIGITS: Final = (8, 12, 13, 14)

Elements = Sequence[tuple[str, str]]
"""A list of (application identifier, value) pairs that starts with the GS1 key."""


class Kind(StrEnum):
    """The type of an identifier. `URI` covers everything that is not a GS1 key."""

    SGTIN = "sgtin"
    LGTIN = "lgtin"
    GTIN = "gtin"
    UPUI = "upui"
    ITIP = "itip"
    SSCC = "sscc"
    SGLN = "sgln"
    PGLN = "pgln"
    GRAI = "grai"
    GIAI = "giai"
    GDTI = "gdti"
    GSRN = "gsrn"
    GSRNP = "gsrnp"
    GCN = "gcn"
    CPI = "cpi"
    GINC = "ginc"
    GSIN = "gsin"
    URI = "uri"


_GTIN_KINDS: Final = (Kind.SGTIN, Kind.LGTIN, Kind.GTIN, Kind.UPUI)
_SERIALIZED: Final = (Kind.UPUI, Kind.ITIP, Kind.GRAI, Kind.GDTI, Kind.GCN, Kind.CPI)


@dataclass(frozen=True, slots=True)
class Identifier:
    """A parsed identifier. Equality depends only on `kind` and the canonical `text`.

    `key` is the GS1 key (such as a 14-digit GTIN), `serial` the serial number or extension after
    it, and `lot` the batch. `company_prefix_length` is 0 unless it was parsed from a URN.
    """

    kind: Kind
    text: str
    key: str = field(default="", compare=False)
    serial: str = field(default="", compare=False)
    lot: str = field(default="", compare=False)
    company_prefix_length: int = field(default=0, compare=False)

    @property
    def gtin(self) -> str:
        """The 14-digit GTIN, or an empty string if this is not a trade item."""
        if self.kind is Kind.ITIP:
            return self.key[:14]
        return self.key if self.kind in _GTIN_KINDS else ""

    @property
    def gln(self) -> str:
        """The 13-digit GLN, or an empty string if this is neither a location nor a company."""
        return self.key if self.kind in (Kind.SGLN, Kind.PGLN) else ""

    @property
    def is_class(self) -> bool:
        """Whether this identifies a class of items (a product or lot) instead of a single item."""
        if self.kind in (Kind.GTIN, Kind.LGTIN):
            return True
        return self.kind in _SERIALIZED and not self.serial


@dataclass(frozen=True, slots=True)
class _Rule:
    """The format of a GS1 key: a fixed number of `digits` including the check digit, followed by up
    to `tail_max` characters that match the pattern `tail`."""

    kind: Kind
    digits: int
    tail_max: int = 0
    tail: re.Pattern[str] = _SET_82
    qualifiers: tuple[str, ...] = ()


KEYS: Final = frozendict(
    {
        "00": _Rule(Kind.SSCC, 18),
        "01": _Rule(Kind.GTIN, 14, qualifiers=("22", "10", "21", "235")),
        "253": _Rule(Kind.GDTI, 13, 17),
        "255": _Rule(Kind.GCN, 13, 12, _DIGITS),
        "401": _Rule(Kind.GINC, 0, 30),
        "402": _Rule(Kind.GSIN, 17),
        "414": _Rule(Kind.SGLN, 13, qualifiers=("254", "7040")),
        "417": _Rule(Kind.PGLN, 13, qualifiers=("7040",)),
        "8003": _Rule(Kind.GRAI, 14, 16),
        "8004": _Rule(Kind.GIAI, 0, 30),
        "8006": _Rule(Kind.ITIP, 18, qualifiers=("22", "10", "21")),
        "8010": _Rule(Kind.CPI, 0, 30, _SET_39, qualifiers=("8011",)),
        "8017": _Rule(Kind.GSRNP, 18, qualifiers=("8019",)),
        "8018": _Rule(Kind.GSRN, 18, qualifiers=("8019",)),
    }
)
"""The format of each primary key of a GS1 Digital Link, by application identifier."""

_QUALIFIERS: Final = frozendict(
    {
        "10": (SERIAL_CHARS_MAX, _SET_82),
        "21": (SERIAL_CHARS_MAX, _SET_82),
        "22": (20, _SET_82),
        "235": (28, _SET_82),
        "254": (SERIAL_CHARS_MAX, _SET_82),
        "7040": (4, _SET_82),
        "8011": (12, _DIGITS),
        "8019": (10, _DIGITS),
    }
)
"""The maximum length and character set of each key qualifier, by application identifier."""

_FINEST: Final = ("235", "21", "254", "8011", "10")
"""The GS1 qualifiers (such as serial number or lot), most specific first. An identifier's canonical
text includes only the first one that is present."""


def check_digit(digits: str) -> str:
    """Returns the GS1 check digit for `digits` (General Specifications 7.9.1)."""
    weighted = sum(
        int(digit) * (1 if place % 2 else 3) for place, digit in enumerate(reversed(digits))
    )
    return str(-weighted % 10)


def from_elements(
    elements: Elements, where: str = "", company_prefix_length: int = 0, *, any_lot: bool = False
) -> Identifier:
    """Builds an identifier from `elements`, which are a GS1 key followed by its qualifiers.

    Raises `InvalidMessage` for an unknown key, an invalid length, check digit or character, or a
    qualifier that the key does not allow. `where` names the input in errors. With `any_lot`, a lot
    number is not limited to GS1's characters.
    """
    ai, value = elements[0]
    rule = KEYS.get(ai)
    if rule is None:
        raise InvalidMessage(
            "identifier.unknown_key", where, "not a GS1 key that identifies an item"
        )
    key, tail = _split(ai, rule, value, where)
    given = _qualifiers(rule, elements[1:], where, any_lot=any_lot)
    finest = next((qualifier for qualifier in _FINEST if qualifier in given), "")
    text = f"{ai}/{key}{quote(tail, safe='')}" if rule.digits else f"{ai}/{quote(tail, safe='')}"
    if finest:
        text += f"/{finest}/{quote(given[finest], safe='')}"
    return Identifier(
        _kind(ai, rule.kind, finest),
        text,
        key or tail,
        (tail if rule.digits else "") or ("" if finest == "10" else given.get(finest, "")),
        given.get("10", ""),
        company_prefix_length,
    )


def check_characters(value: str, chars_max: int, allowed: re.Pattern[str], where: str) -> None:
    """Raises `InvalidMessage` for the input field `where` if `value` is empty, is too long or does
    not match the pattern `allowed`."""
    if not 1 <= len(value) <= chars_max:
        raise InvalidMessage("identifier.length", where, f"expected 1 to {chars_max} characters")
    if not allowed.match(value):
        raise InvalidMessage("identifier.character", where, "invalid character for a GS1 key")


def _kind(ai: str, kind: Kind, finest: str) -> Kind:
    if ai != "01":
        return kind
    return {"21": Kind.SGTIN, "10": Kind.LGTIN, "235": Kind.UPUI}.get(finest, kind)


def _split(ai: str, rule: _Rule, value: str, where: str) -> tuple[str, str]:
    """Splits the GS1 key `value` into its zero-padded digits and the text that follows. Raises
    `InvalidMessage` if `value` violates `rule`, the format for the application identifier `ai`.
    `where` names the input in errors."""
    if ai == "01" and len(value) in _GTIN_DIGITS:
        value = value.zfill(14)
    if len(value) < rule.digits:
        raise InvalidMessage("identifier.length", where, f"expected a {rule.digits}-digit GS1 key")
    key, tail = value[: rule.digits], value[rule.digits :]
    if key and not _DIGITS.match(key):
        raise InvalidMessage("identifier.character", where, "expected only digits")
    if tail and not rule.tail_max:
        raise InvalidMessage("identifier.length", where, f"expected a {rule.digits}-digit GS1 key")
    if tail or not key:
        check_characters(tail, rule.tail_max, rule.tail, where)
    checked = key[:14] if ai == "8006" else key
    if checked and check_digit(checked[:-1]) != checked[-1]:
        raise InvalidMessage("identifier.check_digit", where, "wrong check digit")
    if ai == "8003" and key[0] != "0":
        raise InvalidMessage(
            "identifier.shape", where, "a returnable asset ID (AI 8003) must start with 0"
        )
    if ai == "8006" and not 1 <= int(key[14:16]) <= int(key[16:]):
        raise InvalidMessage(
            "identifier.shape",
            where,
            "in application identifier 8006, the piece number must be from 1 to the total pieces",
        )
    return key, tail


def _qualifiers(rule: _Rule, elements: Elements, where: str, *, any_lot: bool) -> dict[str, str]:
    given = dict(elements)
    if len(given) != len(elements):
        raise InvalidMessage("identifier.shape", where, "a GS1 key qualifier is repeated")
    for ai, value in elements:
        if ai not in rule.qualifiers:
            raise InvalidMessage(
                "identifier.shape", where, "this type of GS1 key does not allow that qualifier"
            )
        chars_max, allowed = _QUALIFIERS[ai]
        allowed = re.compile(_ANY_LOT) if any_lot and ai == "10" else allowed
        check_characters(value, chars_max, allowed, where)
    if "235" in given and len(given) > 1:
        raise InvalidMessage(
            "identifier.shape",
            where,
            "a GTIN with application identifier 235 can have no other qualifier",
        )
    return given
