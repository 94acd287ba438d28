"""Parses GS1 Digital Link URIs on any domain, such as `https://id.gs1.org/01/09521141012345/21/7`.

Follows the GS1 Digital Link Standard, URI Syntax 4, including path prefixes on custom domains and
ignored query strings. Compressed links are not supported.

Every URI on id.gs1.org is treated as a link. A URI on another domain is one only if its path has a
GS1 key that starts with six digits (the shortest company prefix), followed only by qualifiers. If
such a link is invalid, it raises an error when it names a trade item, shipping container, location
or company, because the ledger uses those. Any other invalid link is treated as a non-GS1 URI.
"""

import re
from itertools import pairwise
from typing import Final
from urllib.parse import unquote, urlsplit

from chain.errors import InvalidMessage
from supply.epcis.keys import KEYS, Identifier, Kind, from_elements

DOMAIN: Final = "https://id.gs1.org/"
SHORT_NAMES: Final = {
    "gtin": "01",
    "lot": "10",
    "exp": "17",
    "ser": "21",
    "cpv": "22",
    "expdt": "7003",
}
"""The names that a trade item's link could have instead of application identifiers before version
1.3. Labels outlive a standard's versions."""

_GS1_HOST: Final = "id.gs1.org"
_ON_GS1: Final = re.compile(re.escape(DOMAIN[:-1]) + r"(/[^?#\s]*)\Z")
_LEADING_DIGITS: Final = re.compile(r"[0-9]{6}")
_BAD_ESCAPE: Final = re.compile(r"%(?![0-9A-Fa-f]{2})")
_COMPRESSED: Final = re.compile(r"[A-Za-z0-9_-]{8,}\Z")
_ALWAYS_A_KEY: Final = frozenset({"00", "01", "414", "417", "8006"})


def as_digital_link(identifier: Identifier) -> str:
    """Returns the canonical Digital Link on id.gs1.org. A non-GS1 URI is returned unchanged."""
    return identifier.text if identifier.kind is Kind.URI else DOMAIN + identifier.text


def parse_link(text: str, where: str = "") -> Identifier | None:
    """Returns the GS1 identifier in an HTTP(S) URI, or None if it is not a Digital Link.

    Raises `InvalidMessage` if the link is invalid or uses GS1's compressed form, which is not
    supported. `where` names the input in errors.
    """
    host, path = _split(text, where)
    segments = written = path.split("/")[1 : -1 if path[-1:] == "/" else None]
    first = written.index("gtin") if "gtin" in written[:-1] else None
    if first is not None and _LEADING_DIGITS.match(written[first + 1]):
        segments = [
            segment if (at - first) % 2 else SHORT_NAMES.get(segment, segment)
            for at, segment in enumerate(written)
        ]
    if host == _GS1_HOST:
        return _on_gs1(segments, where)
    start = _start(segments)
    if start is None:
        return None
    try:
        return parse_path("/".join(segments[start:]), where)
    except InvalidMessage:
        if written[start] in _ALWAYS_A_KEY:
            raise
        return None


def parse_path(path: str, where: str = "") -> Identifier:
    """Parses a Digital Link path of application identifiers and values, such as `01/GTIN/21/7`."""
    segments = path.split("/")
    if len(segments) % 2:
        if segments[0] in KEYS and _COMPRESSED.match(segments[-1]):
            raise _compressed(where)
        raise InvalidMessage(
            "identifier.shape",
            where,
            "expected pairs of a GS1 application identifier and its value",
        )
    values = [_decode(segment, where) for segment in segments[1::2]]
    return from_elements(list(zip(segments[::2], values, strict=True)), where, any_lot=True)


def _split(text: str, where: str) -> tuple[str, str]:
    # A file can have 40,000 such links, and `urlsplit` would take a third of their parsing time.
    if plain := _ON_GS1.match(text):
        return _GS1_HOST, plain[1]
    try:
        parts = urlsplit(text)
        if parts.hostname and "@" not in parts.netloc:
            return parts.hostname, parts.path
    except ValueError:
        pass
    raise InvalidMessage("identifier.not_a_uri", where, "an HTTP URI needs a host and no user name")


def _on_gs1(segments: list[str], where: str) -> Identifier:
    if len(segments) == 1 and _COMPRESSED.match(segments[0]):
        raise _compressed(where)
    return parse_path("/".join(segments), where)


def _start(segments: list[str]) -> int | None:
    for at, (ai, value) in enumerate(pairwise(segments)):
        if ai in KEYS and _LEADING_DIGITS.match(value):
            return at
    return None


def _decode(segment: str, where: str) -> str:
    if _BAD_ESCAPE.search(segment):
        raise InvalidMessage("identifier.character", where, "invalid percent-encoding")
    return unquote(segment, errors="replace")


def _compressed(where: str) -> InvalidMessage:
    return InvalidMessage(
        "identifier.compressed",
        where,
        "compressed links are not supported; use the uncompressed link",
    )
