"""Reads what may name goods in a record of their use: national product codes, and words of text.

Only recalls search these hints. A match is never certain, and a hint rules no other goods out.
"""

import re
import unicodedata
from collections.abc import Iterator
from typing import Final

from client.bundle import objects_at
from gateway.fhir.goods import (
    RELATED_CODINGS,
    RELATED_IDENTIFIERS,
    Goods,
    goods_named,
    goods_used,
    inner_resources,
    is_decisive,
    own_goods,
    texts_at,
)
from gateway.fhir.lot_text import bare, is_short, without_punctuation
from gateway.fhir.names import Resource
from gateway.fhir.supported import DRUG_TYPES, USING_TYPES

BY_CODE: Final = "code:"
"""The prefix of a product code that stands in place of a GTIN."""
_CODE_CHARS_MAX: Final = 32
_OTHER_SYSTEM: Final = re.compile(r"rxnorm|/cvx|snomed|loinc|/atc|terminology\.hl7\.org|gs1")
"""The systems of GTINs, and those whose codes name a substance and not one maker's product."""
_NDC_SEGMENTS: Final = (5, 4, 2)
"""The digits of an NDC's 11-digit form. On a label, one segment lacks its leading zero."""
_CONCEPTS: Final = ("medicationCodeableConcept", "vaccineCode", "usedCode")
_OWN_CONCEPT: Final = dict.fromkeys(DRUG_TYPES, "code") | {"Device": "type"}
_WORD: Final = re.compile("[!-~]+")


def hints_in(resource: Resource) -> Iterator[Goods]:
    """Yields the goods that `resource` and the resources inside it may name."""
    resource_type = str(resource.get("resourceType"))
    if resource_type in USING_TYPES:
        concepts = list(_CONCEPTS)
        if resource_type in _OWN_CONCEPT:
            concepts.append(_OWN_CONCEPT[resource_type])
        yield from _coded(resource, concepts)
        yield from _words(resource, concepts)
    for used in goods_used(resource):
        yield from _coded_in_extension(used)
    for inner in inner_resources(resource):
        yield from hints_in(inner)


def _coded(resource: Resource, concepts: list[str]) -> Iterator[Goods]:
    """Yields each product code with the lots and serial numbers that a GTIN would have there."""
    paths = [f"{concept}.coding" for concept in concepts]
    if resource.get("resourceType") in DRUG_TYPES:
        paths.append("identifier")
    for code in _codes(resource, *paths):
        for _, lot, serial in _or_unknown(own_goods(resource)):
            yield code, _decisive(lot), serial
    for code in _codes(resource, *RELATED_CODINGS, *RELATED_IDENTIFIERS):
        yield code, "", ""


def _coded_in_extension(used: Resource) -> Iterator[Goods]:
    """Yields the product codes in an extension that names goods, with its lots."""
    parts = [part for _, part in objects_at(used, ("extension",)) if part.get("url") == "code"]
    for text in (text for part in parts for text in texts_at(part, "valueString")):
        for _, lot, serial in _or_unknown(goods_named(used)):
            yield BY_CODE + _plain_code(text[:_CODE_CHARS_MAX]), _decisive(lot), serial


def _or_unknown(stated: Iterator[Goods]) -> Iterator[Goods]:
    """Yields the `stated` goods, or else goods of which nothing is known."""
    yield next(stated, ("", "", ""))
    yield from stated


def _decisive(lot: str) -> str:
    return lot if is_decisive(lot) else ""


def _codes(resource: Resource, *paths: str) -> Iterator[str]:
    for _, coded in objects_at(resource, paths):
        if _OTHER_SYSTEM.search(str(coded.get("system"))):
            continue
        for text in texts_at(coded, "code", "value"):
            if len(text) <= _CODE_CHARS_MAX and (form := _plain_code(text)):
                yield BY_CODE + form


def _words(resource: Resource, concepts: list[str]) -> Iterator[Goods]:
    """Yields each word that may be a lot. It loses its punctuation, or a lot such as `7` would
    match a part of most dates and amounts."""
    paths = ["note.text", "medicationReference.display"]
    for concept in concepts:
        paths += [f"{concept}.text", f"{concept}.coding.display"]
    for text in texts_at(resource, *paths):
        for found in _WORD.finditer(unicodedata.normalize("NFKC", text)):
            word = without_punctuation(found[0])
            if not is_short(word) and re.search("[0-9]", word):
                yield "", word, ""


def code_forms(code: str) -> set[str]:
    """Returns the forms that a product's registered `code` can have in a hint, after `BY_CODE`."""
    digits, segments = bare(code), code.split("-")
    spellings = [digits]
    if re.fullmatch("[0-9]{11}", digits):
        # The first segment needs no spelling of its own, because leading zeros are ignored.
        spellings += [digits[:at] + digits[at + 1 :] for at in (5, 9) if digits[at] == "0"]
    elif re.fullmatch("[0-9]{10}", digits) and len(segments) == len(_NDC_SEGMENTS):
        spellings.append("".join(map(str.zfill, segments, _NDC_SEGMENTS, strict=True)))
    elif re.fullmatch("[0-9]{10}", digits):  # Any segment may be the short one.
        spellings += [f"{digits[:at]}0{digits[at:]}" for at in (5, 9)]
    return set(map(_plain_code, spellings)) - {""}


def _plain_code(code: str) -> str:
    return bare(code).lstrip("0")
