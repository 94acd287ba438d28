"""Canonical names for the items, places, words and fields in events and queries.

A scanner's element string, an EPC URN, a Digital Link and our canonical text may denote one item; a
word of the CBV may be written without a prefix, as a URN, as a web URI or with the prefix `cbv:`.
Each is converted to one text, under which it is indexed. Anything else is its own name.
"""

import re
from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

from chain.errors import InvalidMessage
from client.epcis.barcode import read_barcode
from client.epcis.identifiers import URI_CHARS_MAX, Identifier, parse_identifier
from client.epcis.vocabulary import Vocabulary

Prefixes = Mapping[str, str]
"""What a prefix of a JSON-LD context stands for."""

STANDARD_PREFIXES: Final[Prefixes] = MappingProxyType(
    {
        "cbv": "https://ref.gs1.org/cbv/",
        "cbvmda": "urn:epcglobal:cbv:mda:",
        "epcis": "https://ref.gs1.org/epcis/",
        "gs1": "https://gs1.org/voc/",
    }
)
"""Those that every EPCIS document knows without saying so (EPCIS 2.0 §10.3)."""
_CURIE: Final = re.compile(r"([A-Za-z_][A-Za-z0-9_.-]*):(?!//)([^/].*|)\Z")
_EVENT_TYPE: Final = re.compile(r"(?:epcis:|https?://(?:ref|ns)\.gs1\.org/epcis/)(?=[A-Za-z]+\Z)")
_SYMBOL: Final = ("(", "]")
_FIELD_END: Final = re.compile(r"(.*)[#/:]([^#/:]+)\Z", re.DOTALL)


def thing(text: str) -> str:
    """The canonical name of an item, class, place, party or document."""
    try:
        return parse_identifier(text).text
    except InvalidMessage:
        return text


def asked_identifier(text: str, this_year: int) -> Identifier:
    """What a person or a scanner entered in `this_year`: any form of an identifier, or an element
    string. Raises `InvalidMessage` for anything else, which is in no event."""
    if text.startswith(_SYMBOL) or text.isdigit():
        return read_barcode(text, this_year).item
    return parse_identifier(text)


def word(vocabulary: Vocabulary | None, text: str, prefixes: Prefixes = STANDARD_PREFIXES) -> str:
    """A word of the standard without a prefix (`shipping`); a user-defined one as a URI."""
    if vocabulary is None:
        return _EVENT_TYPE.sub("", text) if _EVENT_TYPE.match(text) else expanded(text, prefixes)
    try:
        return asked_word(vocabulary, text, prefixes)
    except InvalidMessage:
        return expanded(text, prefixes)


def asked_word(vocabulary: Vocabulary, text: str, prefixes: Prefixes) -> str:
    """As `word`. Raises `InvalidMessage` for what is in no event: neither a word of the standard,
    nor a URI outside of its namespaces."""
    return vocabulary.normalize(expanded(vocabulary.normalize(text), prefixes))


def expanded(text: str, prefixes: Prefixes) -> str:
    """`text` with its prefix expanded, if it is one of `prefixes`."""
    found = _CURIE.match(text)
    if found is None or found[1] not in prefixes:
        return text
    return prefixes[found[1]] + found[2]


def shortened(text: str, prefixes: Prefixes) -> tuple[str, str | None]:
    """`text` with the longest of `prefixes` that applies, and that prefix; unchanged, and None, if
    none does."""
    fitting = [each for each in prefixes if text.startswith(prefixes[each])]
    prefix = max(fitting, key=lambda each: len(prefixes[each]), default=None)
    if prefix is None:
        return text, None
    short = f"{prefix}:{text.removeprefix(prefixes[prefix])}"
    return (short, prefix) if expanded(short, prefixes) == text else (text, None)


def field(name: str, prefixes: Prefixes) -> str:
    """The name of a user-defined field: `namespace#local`, without the character at the end of the
    namespace: JSON-LD joins the two without a separator, and EPCIS 1 with "#"."""
    whole = expanded(name, prefixes)
    found = _FIELD_END.match(whole)
    if found is None:
        return whole
    return f"{found[1].rstrip('#/:')}#{found[2]}"


def prefixes_of(context: object) -> dict[str, str]:
    """The prefixes that an `@context` declares in addition to the standard ones."""
    declared: dict[str, str] = dict(STANDARD_PREFIXES)
    for each in context if isinstance(context, list) else [context]:
        if not isinstance(each, dict):
            continue
        for name, said in each.items():
            stands_for = said.get("@id") if isinstance(said, dict) else said
            if not isinstance(stands_for, str) or name.startswith("@"):
                continue
            # Each use copies the text, so a very long one would multiply the size of an event.
            if len(stands_for) <= URI_CHARS_MAX:
                declared[name] = stands_for
    return declared
