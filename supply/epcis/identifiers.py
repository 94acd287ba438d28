"""Parses identifiers given as an EPC URN, a GS1 Digital Link or canonical text.

The non-GS1 identifiers allowed by CBV 2.0 section 8 (UUIDs, private URIs and URNs, `geo:`) are
their own canonical text. `as_digital_link` and `as_urn` convert an identifier back.
"""

import re
from typing import Final

from chain.errors import InvalidMessage
from supply.epcis.digital_link import as_digital_link, parse_link, parse_path
from supply.epcis.keys import Identifier, Kind
from supply.epcis.urn import PREFIX, as_urn, parse_urn

__all__ = ["URI_CHARS_MAX", "Identifier", "Kind", "as_digital_link", "as_urn", "parse_identifier"]

URI_CHARS_MAX: Final = 512

_URI: Final = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*:[^\x00-\x20\x7f<>\"{}|\\^`]+\Z")
_PATH: Final = re.compile(r"[0-9]{2,4}/")


def parse_identifier(text: str, where: str = "") -> Identifier:
    """Parses an identifier of an item, class, location, company or document.

    Raises `InvalidMessage`, naming the input field `where`, for a non-URI, an unknown EPC scheme, a
    compressed Digital Link, or a GS1 key with an invalid length, check digit or character.
    """
    if len(text) > URI_CHARS_MAX:
        raise InvalidMessage(
            "identifier.too_long", where, f"the identifier exceeds {URI_CHARS_MAX} characters"
        )
    if _PATH.match(text):
        return parse_path(text, where)
    if not is_uri(text):
        raise InvalidMessage("identifier.not_a_uri", where, "expected a URI")
    scheme = text[: len(PREFIX)].lower()
    if scheme == PREFIX:
        return parse_urn(text, where)
    if scheme.startswith(("http:", "https:")):
        return parse_link(text, where) or Identifier(Kind.URI, text)
    return Identifier(Kind.URI, text)


def is_uri(text: str) -> bool:
    """Returns whether `text` has the syntax of an absolute URI (RFC 3986 section 3)."""
    return _URI.match(text) is not None
