"""Canonical names for the items, locations, terms and fields in events and queries.

An item can be written as an element string, EPC URN, Digital Link or canonical text, and a CBV term
as a bare word, URN, web URI or compact IRI. All forms map to the one name used in the index.
Unrecognized text is its own name.
"""

import re
from collections.abc import Mapping
from typing import Final

from chain.errors import InvalidMessage
from supply.epcis.barcode import read_barcode
from supply.epcis.identifiers import URI_CHARS_MAX, Identifier, parse_identifier
from supply.epcis.vocabulary import Vocabulary

Prefixes = Mapping[str, str]
"""Maps the prefixes of a JSON-LD context to their IRIs."""

STANDARD_PREFIXES: Final[Prefixes] = frozendict(
    {
        "cbv": "https://ref.gs1.org/cbv/",
        "cbvmda": "urn:epcglobal:cbv:mda:",
        "epcis": "https://ref.gs1.org/epcis/",
        "gs1": "https://gs1.org/voc/",
    }
)
"""The JSON-LD prefixes that every EPCIS document may use undeclared (EPCIS 2.0 §10.3)."""
_CURIE: Final = re.compile(r"([A-Za-z_][A-Za-z0-9_.-]*):(?!//)([^/].*|)\Z")
_EVENT_TYPE: Final = re.compile(r"(?:epcis:|https?://(?:ref|ns)\.gs1\.org/epcis/)(?=[A-Za-z]+\Z)")
_SYMBOL: Final = ("(", "]")
_FIELD_END: Final = re.compile(r"(.*)[#/:]([^#/:]+)\Z", re.DOTALL)


def canonical_identifier(text: str) -> str:
    """Returns the canonical name of an identifier, or `text` itself if it is unrecognized."""
    try:
        return parse_identifier(text).text
    except InvalidMessage:
        return text


def parse_query_identifier(text: str, this_year: int) -> Identifier:
    """Parses an identifier or barcode in a query. Raises `InvalidMessage` for anything else.
    `this_year` determines the century of a barcode's two-digit years."""
    if text.startswith(_SYMBOL) or text.isdigit():
        return read_barcode(text, this_year).item
    return parse_identifier(text)


def word(vocabulary: Vocabulary | None, text: str, prefixes: Prefixes = STANDARD_PREFIXES) -> str:
    """Returns the canonical name of a vocabulary term: the bare word for a standard term
    (`shipping`), or the full URI for a user-defined one."""
    if vocabulary is None:
        return _EVENT_TYPE.sub("", text) if _EVENT_TYPE.match(text) else expanded(text, prefixes)
    try:
        return parse_query_term(vocabulary, text, prefixes)
    except InvalidMessage:
        return expanded(text, prefixes)


def parse_query_term(vocabulary: Vocabulary, text: str, prefixes: Prefixes) -> str:
    """Returns a term's canonical name. Raises `InvalidMessage` unless it is a CBV term or a URI."""
    return vocabulary.normalize(expanded(vocabulary.normalize(text), prefixes))


def expanded(text: str, prefixes: Prefixes) -> str:
    """Expands a compact IRI such as `cbv:x` using `prefixes`. Other text is returned unchanged."""
    found = _CURIE.match(text)
    if found is None or found[1] not in prefixes:
        return text
    return prefixes[found[1]] + found[2]


def shortened(text: str, prefixes: Prefixes) -> tuple[str, str | None]:
    """Shortens the URI `text` to `prefix:name` using one of `prefixes`. Returns the short form and
    its prefix, or (`text`, None) if no prefix fits."""
    fitting = [prefix for prefix in prefixes if text.startswith(prefixes[prefix])]
    prefix = max(fitting, key=lambda prefix: len(prefixes[prefix]), default=None)
    if prefix is None:
        return text, None
    short = f"{prefix}:{text.removeprefix(prefixes[prefix])}"
    return (short, prefix) if expanded(short, prefixes) == text else (text, None)


def field(name: str, prefixes: Prefixes) -> str:
    """Normalizes a user-defined field's name to `namespace#local`, so that its JSON-LD and EPCIS 1
    spellings match."""
    whole = expanded(name, prefixes)
    found = _FIELD_END.match(whole)
    if found is None:
        return whole
    return f"{found[1].rstrip('#/:')}#{found[2]}"


def prefixes_of(context: object) -> dict[str, str]:
    """Maps the standard JSON-LD prefixes, and those that `context` declares, to their IRIs."""
    declared: dict[str, str] = dict(STANDARD_PREFIXES)
    parts = context if isinstance(context, list) else [context]
    for part in parts:
        if not isinstance(part, dict):
            continue
        for name, definition in part.items():
            iri = definition.get("@id") if isinstance(definition, dict) else definition
            if not isinstance(iri, str) or name.startswith("@"):
                continue
            # Every use copies the IRI, so a very long one could multiply the size of an event.
            if len(iri) <= URI_CHARS_MAX:
                declared[name] = iri
    return declared
