"""What a batch remembers changes no result, is bounded, and ends with the batch."""

import gc
import sys
import tracemalloc
from itertools import product
from typing import Any

import pytest

from gateway.fhir.search.extract import REMEMBERED_MAX, Extractor, extract, identifier_token
from gateway.index.search.tables import Origin, RowBuilder
from tests.gateway.fhir.index.archive import BOB, HOSPITAL_A, HOSPITAL_B, LIZ, value

ORIGIN = Origin(LIZ, HOSPITAL_A, HOSPITAL_A, public=False)
CODE = {"coding": [{"system": "a:b", "code": str(each)} for each in range(20)]}
ELEMENTS: list[dict[str, Any]] = [
    {"code": CODE, "component": [{"code": {"coding": [{"code": "x"}]}}]},
    {"code": CODE},
    {
        "code": CODE,
        "category": [
            {"code": f"{each:0500}", "system": "s" * 500, "display": f"{each}" + "\u4e00" * 500}
            for each in range(70)
        ],
    },
    {"status": "unknown", "name": "Van Berg", "subject": {"reference": "Patient/1"}},
    {"valueQuantity": {"value": 1}},
    {"valueQuantity": {"value": "1"}},
    {"deceasedDateTime": "2020"},
    {},
]


def keyed(*parts: str | bytes) -> int:
    return hash(parts)


def test_batch_gives_the_same_entries_and_rows_as_single_resources() -> None:
    extractor, builder = Extractor(), RowBuilder(keyed)
    origins = ORIGIN, ORIGIN._replace(owner=BOB), ORIGIN._replace(author=HOSPITAL_B)
    for kind, elements, origin in product(
        ("Observation", "Procedure", "Patient", "Location"), ELEMENTS, origins
    ):
        resource = value({"resourceType": kind, **elements})
        entry = extractor.entry(resource)
        assert entry == extract(resource)
        assert ("code" in entry.cut) == ("category" in entry.cut)
        alone = RowBuilder(keyed).rows(bytes(32), None, entry, origin)
        assert builder.rows(bytes(32), None, entry, origin) == alone


@pytest.mark.parametrize(("count", "size"), [(4 * REMEMBERED_MAX, 800), (50, 100_000)])
def test_distinct_elements_take_bounded_memory(count: int, size: int) -> None:
    extractor = Extractor()
    tracemalloc.start()
    try:
        for each in range(count):
            extractor.entry({"resourceType": "Basic", "code": f"{each:{size}}"})
        assert tracemalloc.get_traced_memory()[1] < 3 << 20
    finally:
        tracemalloc.stop()


def test_plaintext_is_released_without_a_garbage_collection() -> None:
    system = f"urn:{LIZ.hex()}"
    before = sys.getrefcount(system)
    gc.disable()
    try:
        entry = Extractor().entry({"resourceType": "Basic", "identifier": {"system": system}})
        RowBuilder(keyed).rows(bytes(32), None, entry, ORIGIN)
        assert sys.getrefcount(system) > before
        del entry
        assert sys.getrefcount(system) == before
    finally:
        gc.enable()


def test_identifier_is_looked_up_as_it_is_indexed() -> None:
    texts = ("", " Ab ", "a:b", "x" * 513)
    for kind, system, text in product(("Patient", "DocumentReference", "Binary"), texts, texts):
        entry = extract({"resourceType": kind, "identifier": [{"system": system, "value": text}]})
        assert (identifier_token(kind, system, text),) == entry.tokens.get("identifier", (None,))
