"""Parses and formats EPC URNs: `urn:epc:id:…`, `urn:epc:class:lgtin:…` and `urn:epc:idpat:…:*`.

Unlike a barcode or link, a URN separates the company prefix from the rest of the key. An identifier
parsed from a URN remembers the prefix length. For others, the caller must supply it, because GS1's
prefix table is licensed and not included. See the EPC Tag Data Standard, sections 6 and 7.
"""

import re
from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from chain.errors import InvalidMessage
from supply.epcis.keys import COMPANY_PREFIX_DIGITS, Identifier, Kind, check_digit, from_elements

PREFIX: Final = "urn:epc:"

_DIGITS: Final = re.compile(r"[0-9]*\Z")
_LITERAL: Final = frozenset(
    "!'()*+,-.:;=_0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
)
_ESCAPED: Final = frozenset('"%&/<>?#')
_ESCAPE: Final = re.compile(r"%([0-9A-Fa-f]{2})")
_NON_GS1_SCHEMES: Final = frozenset({"gid", "usdod", "adi", "bic", "imovn"})
"""Tag Data Standard schemes that are not GS1 keys, so the URN itself is the canonical text."""


@dataclass(frozen=True, slots=True)
class _Layout:
    """The rule for converting one EPC scheme's URNs to GS1 keys. A URN consists of a company
    prefix, a reference (the number that the company assigns) and an optional last field.

    `digits` is the combined length of the prefix and the reference, or 0 if the reference is free
    text. If `moved` is true, the reference's first digit moves to the start of the key. `lead` is
    padding that starts the key. `tail` is the last field's application identifier, `+` if that
    field is appended to the key, or empty if there is no such field.
    """

    ai: str
    digits: int
    moved: bool = False
    lead: str = ""
    tail: str = ""
    pattern: bool = False


_LAYOUTS: Final = frozendict(
    {
        "sgtin": _Layout("01", 13, moved=True, tail="21", pattern=True),
        "lgtin": _Layout("01", 13, moved=True, tail="10"),
        "upui": _Layout("01", 13, moved=True, tail="235", pattern=True),
        "itip": _Layout("8006", 13, moved=True, tail="21", pattern=True),
        "sscc": _Layout("00", 17, moved=True),
        "sgln": _Layout("414", 12, tail="254"),
        "pgln": _Layout("417", 12),
        "grai": _Layout("8003", 12, lead="0", tail="+", pattern=True),
        "gdti": _Layout("253", 12, tail="+", pattern=True),
        "sgcn": _Layout("255", 12, tail="+", pattern=True),
        "gsrn": _Layout("8018", 17),
        "gsrnp": _Layout("8017", 17),
        "gsin": _Layout("402", 16),
        "giai": _Layout("8004", 0),
        "ginc": _Layout("401", 0),
        "cpi": _Layout("8010", 0, tail="8011", pattern=True),
    }
)
_SCHEMES: Final = frozendict({Kind.GCN: "sgcn", Kind.GTIN: "sgtin"})


def parse_urn(text: str, where: str = "") -> Identifier:
    """Parses an EPC URN, or raises `InvalidMessage`. `where` names the input in errors."""
    kind, scheme, body = _split_urn(text, where)
    if kind == "id" and scheme in _NON_GS1_SCHEMES:
        if not re.match(r"[!-~]+(\.[!-~]+)*\Z", body):
            raise InvalidMessage("identifier.character", where, "invalid character for a URN")
        return Identifier(Kind.URI, text)
    layout = _LAYOUTS.get(scheme)
    if layout is None or (kind == "class") != (scheme == "lgtin"):
        raise InvalidMessage("identifier.unknown_scheme", where, "unknown EPC scheme")
    if kind == "idpat" and not layout.pattern:
        raise InvalidMessage(
            "identifier.unknown_scheme",
            where,
            "this EPC scheme does not allow urn:epc:idpat patterns",
        )
    fields = body.split(".", 1 + bool(layout.tail) + 2 * (scheme == "itip"))
    if len(fields) != 2 + bool(layout.tail) + 2 * (scheme == "itip"):
        raise InvalidMessage("identifier.shape", where, "the URN has the wrong number of fields")
    if kind == "idpat" and fields.pop() != "*":
        raise InvalidMessage("identifier.shape", where, "only the serial number may be a wildcard")
    return _identifier(scheme, layout, fields, where)


def as_urn(
    identifier: Identifier, company_prefix_length: int = 0, company_prefixes: Collection[str] = ()
) -> str:
    """Returns the EPC URN of an item, lot or class.

    A URN shows where the company prefix ends. Unless `company_prefix_length` is given, the length
    comes from the URN that `identifier` was parsed from, or else from the longest match in
    `company_prefixes`. Raises `InvalidMessage` if the length is unknown.
    """
    if identifier.kind is Kind.URI:
        return identifier.text
    scheme = _SCHEMES.get(identifier.kind, identifier.kind.value)
    layout = _LAYOUTS[scheme]
    body = _body(identifier, layout)
    rest = body[1:] if layout.moved else body
    length = company_prefix_length or identifier.company_prefix_length
    length = length or max(
        [len(prefix) for prefix in company_prefixes if rest.startswith(prefix)] or [0]
    )
    prefix = rest[:length]
    if length not in COMPANY_PREFIX_DIGITS or len(prefix) != length or not prefix.isdecimal():
        raise InvalidMessage(
            "identifier.company_prefix_unknown", "", "the company prefix length is unknown"
        )
    reference = (body[:1] if layout.moved else "") + rest[length:]
    if not layout.digits and not reference:
        raise InvalidMessage("identifier.shape", "", "the identifier has only a company prefix")
    fields = [prefix, _escape(reference)]
    if identifier.kind is Kind.ITIP:
        fields += [identifier.key[14:16], identifier.key[16:]]
    return (
        f"{PREFIX}{_urn_type(identifier)}:{scheme}:{'.'.join(fields + _tail(identifier, layout))}"
    )


def _urn_type(identifier: Identifier) -> str:
    if identifier.kind is Kind.LGTIN:
        return "class"
    return "idpat" if identifier.is_class else "id"


def _tail(identifier: Identifier, layout: _Layout) -> list[str]:
    if not layout.tail:
        return []
    if identifier.kind is Kind.SGLN:
        return [_escape(identifier.serial) or "0"]
    if identifier.kind is Kind.LGTIN:
        from_elements([("01", identifier.key), ("10", identifier.lot)])  # Only a link has any lot.
        return [_escape(identifier.lot)]
    return [_escape(identifier.serial) or "*"]


def _body(identifier: Identifier, layout: _Layout) -> str:
    """Returns the part of a GS1 key that its URN contains: all but the check digit and any leading
    zero that the URN scheme's `layout` specifies as padding."""
    if not layout.digits:
        return identifier.key
    key = identifier.key[:14] if identifier.kind is Kind.ITIP else identifier.key
    return key[len(layout.lead) : -1]


def _split_urn(text: str, where: str) -> tuple[str, str, str]:
    parts = text.removeprefix(PREFIX).split(":", 2)
    if not text.startswith(PREFIX) or len(parts) != 3 or parts[0] not in ("id", "class", "idpat"):
        raise InvalidMessage("identifier.unknown_scheme", where, "unknown EPC scheme")
    return parts[0], parts[1], parts[2]


def _identifier(scheme: str, layout: _Layout, fields: list[str], where: str) -> Identifier:
    prefix, reference = fields[0], _unescape(fields[1], where)
    if len(prefix) not in COMPANY_PREFIX_DIGITS or not _DIGITS.match(prefix):
        raise InvalidMessage("identifier.shape", where, "a company prefix has 6 to 12 digits")
    if layout.digits:
        key = layout.lead + _digits(layout, prefix, reference, where)
        key += check_digit(key)
    else:
        key = prefix + reference
    if not layout.digits and not reference:
        raise InvalidMessage("identifier.shape", where, "the URN has nothing but a company prefix")
    if scheme == "itip":
        key += fields[2] + fields[3]
    elements = [(layout.ai, key)]
    if layout.tail and len(fields) > (4 if scheme == "itip" else 2):
        tail = _unescape(fields[-1], where)
        if layout.tail == "+":
            if not tail:
                raise InvalidMessage("identifier.length", where, "the serial number is missing")
            elements = [(layout.ai, key + tail)]
        elif (scheme, tail) != ("sgln", "0"):
            elements.append((layout.tail, tail))
    return from_elements(elements, where, len(prefix))


def _digits(layout: _Layout, prefix: str, reference: str, where: str) -> str:
    if not _DIGITS.match(reference) or len(prefix) + len(reference) != layout.digits:
        raise InvalidMessage(
            "identifier.length",
            where,
            f"the URN's first two fields must total {layout.digits} digits",
        )
    if layout.moved:
        return reference[0] + prefix + reference[1:]
    return prefix + reference


def _unescape(text: str, where: str) -> str:
    parts, at = list[str](), 0
    while at < len(text):
        match = _ESCAPE.match(text, at)
        character = chr(int(match[1], 16)) if match else text[at]
        if character not in (_ESCAPED if match else _LITERAL):
            raise InvalidMessage(
                "identifier.character", where, "invalid character or escape for a URN"
            )
        parts.append(character)
        width = 3 if match else 1  # An escape is written as %XX.
        at += width
    return "".join(parts)


def _escape(text: str) -> str:
    return "".join(
        f"%{ord(character):02X}" if character in _ESCAPED else character for character in text
    )
