"""Hidden records never affect results, which equal those of an index that never had them."""

from dataclasses import dataclass
from functools import cache
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gateway.database import Database
from gateway.fhir.search.extract import extract
from gateway.fhir.search.index import SearchItem, SearchResult
from gateway.index.search import matches
from gateway.index.search.conditions import Conditions
from tests.gateway.fhir.index.archive import (
    BOB,
    EVERYTHING,
    GENERAL,
    HOSPITAL_A,
    HOSPITAL_B,
    LIZ,
    NOW_MS,
    SENSITIVE,
    named,
    query_of,
    value,
)
from tests.gateway.fhir.index.stored import Permissions, Stored

OWNERS = (LIZ, BOB, HOSPITAL_A)
NAMES = {
    "Patient": "p",
    "Encounter": "e",
    "Observation": "o",
    "Condition": "c",
    "Practitioner": "x",
}
"""The local id that references to a resource of each type use."""
CODES = ("a", "b")
DATES = ("2012", "2012-05", "2012-05-06", "2013-01-01T00:00:00Z")
TYPES = ("Patient", "Encounter", "Observation", "Condition", "Practitioner")


def _records() -> list[bytes]:
    return [owner + named(f"{number}") for owner in OWNERS for number in range(4)]


RECORDS = _records()


@cache
def references(*types: str) -> st.SearchStrategy[dict[str, str]]:
    """Generates references to these types, in every form."""
    return st.one_of(
        st.sampled_from(types).map(lambda each: f"urn:uuid:{NAMES[each]}"),
        st.sampled_from(types).map(lambda each: f"{each}/{NAMES[each]}"),
        st.tuples(st.sampled_from(types), st.sampled_from([each.hex() for each in RECORDS])).map(
            "/".join
        ),
        st.sampled_from((LIZ, BOB)).map(lambda owner: f"Patient/{owner.hex()}"),
    ).map(lambda text: {"reference": text})


@st.composite
def resources(draw: st.DrawFn) -> dict[str, Any]:
    kind = draw(st.sampled_from(TYPES))
    made: dict[str, Any] = {"resourceType": kind}
    if draw(st.integers(0, 3)):
        made["id"] = NAMES[kind]
    coded = {"coding": [{"system": "urn:s", "code": draw(st.sampled_from(CODES))}]}
    reference = draw(references("Patient"))
    date = draw(st.sampled_from(DATES))
    match kind:
        case "Patient" | "Practitioner":
            made |= {"name": [{"family": draw(st.sampled_from(("Conn", "Kreiger")))}]}
            made |= {"birthDate": "1980-05-06"} if kind == "Patient" else {}
        case "Encounter":
            made |= {"subject": reference, "period": {"start": date}, "type": [coded]}
            made["participant"] = [{"individual": draw(references("Practitioner"))}]
        case "Observation":
            made |= {"subject": reference, "code": coded, "effectiveDateTime": date}
            made["encounter"] = draw(references("Encounter"))
            made["hasMember"] = [draw(references("Observation"))]
        case _:
            made |= {"subject": reference, "code": coded, "onsetDateTime": date}
            made["encounter"] = draw(references("Encounter"))
    return made


@st.composite
def listings(draw: st.DrawFn) -> SearchItem:
    record = draw(st.sampled_from(RECORDS))
    author = HOSPITAL_A
    if record[:16] != HOSPITAL_A:
        author = draw(st.sampled_from((HOSPITAL_A, HOSPITAL_B)))
    return SearchItem(
        record,
        draw(st.integers(1, 3)),
        draw(st.sampled_from((GENERAL, SENSITIVE))),
        author,
        NOW_MS + draw(st.integers(0, 5)),
        extract(value(draw(resources()))),
        public=record.startswith(author),
    )


_IDS = [each.hex() for each in RECORDS[:8]] + [LIZ.hex(), BOB.hex()]
_OF_PATIENT = [f"patient={each}" for each in _IDS] + [f"subject=Patient/{each}" for each in _IDS]
_CODED = (
    "code=a",
    "code:not=a",
    "code=urn:s%7C",
    "code=a,b",
    "code:missing=true",
    "_sort=code,-_id",
)
_DATED = tuple(
    f"date={each}"
    for each in ("2012", "ge2012-05", "ne2012-05", "sa2012", "le2012-05", "eb2013", "ap2012-06")
)
_ABOUT = (
    "patient.name=conn",
    "subject:Patient.family=k",
    "_include=*",
    "_include=*&_include:iterate=Encounter:participant&_include:iterate=Encounter:subject:Patient",
    "_count=2&_sort=_lastUpdated",
    "_lastUpdated=ge2023-11-14T22:13:20.002Z",
)
_AT_VISIT = (
    *(f"encounter={each}" for each in _IDS),
    "encounter=urn:uuid:e",
    "encounter:missing=false",
    "encounter.type=a",
    "encounter.patient.name=conn",
    "encounter.practitioner.name=c",
)
_ASKED: dict[str, tuple[str, ...]] = {
    "Patient": (
        *(f"_id={each}" for each in _IDS),
        "birthdate=1980",
        "name:contains=nn",
        "_has:Observation:patient:code=a",
        "_has:Encounter:patient:_has:Observation:encounter:code=b",
        "_revinclude=Condition:patient&_revinclude=Encounter:patient&_revinclude=Observation:subject",
    ),
    "Encounter": (
        *_OF_PATIENT,
        *_ABOUT,
        *_DATED,
        "practitioner.name=c",
        "_sort=-date",
        "_has:Observation:encounter:code=a",
        "_has:Condition:encounter:patient.name=conn",
        "_revinclude=Observation:encounter&_revinclude:iterate=Observation:has-member",
    ),
    "Observation": (
        *_OF_PATIENT,
        *_ABOUT,
        *_AT_VISIT,
        *_CODED,
        *_DATED,
        "_sort=-date",
        "_has:Observation:has-member:encounter.type=b",
    ),
    "Condition": (*_OF_PATIENT, *_ABOUT, *_AT_VISIT, *_CODED),
    "Practitioner": (
        "name=c",
        "_has:Encounter:practitioner:_has:Observation:encounter:code=b",
        "_has:Encounter:practitioner:patient.name=conn",
        "_revinclude=Encounter:practitioner&_revinclude:iterate=Observation:encounter",
        "_summary=count",
    ),
}


@st.composite
def searches(draw: st.DrawFn) -> tuple[str, str]:
    """Generates a resource type and a search for it."""
    resource_type = draw(st.sampled_from(TYPES))
    asked = draw(st.lists(st.sampled_from(_ASKED[resource_type]), max_size=2, unique=True))
    if sum("_sort" in each for each in asked) > 1:
        asked = asked[:1]
    return resource_type, "&".join(asked)


@dataclass(frozen=True)
class Hidden:
    groups: frozenset[tuple[bytes, bytes, bytes]]
    records: frozenset[bytes]

    def hides(self, listing: SearchItem) -> bool:
        group = (listing.record[:16], listing.category, listing.author)
        return group in self.groups or listing.record in self.records


_HIDDEN = st.builds(
    Hidden,
    st.frozensets(
        st.tuples(
            st.sampled_from(OWNERS),
            st.sampled_from((GENERAL, SENSITIVE)),
            st.sampled_from((HOSPITAL_A, HOSPITAL_B)),
        ),
        max_size=6,
    ),
    st.frozensets(st.sampled_from(RECORDS), max_size=4),
)


def _answers(
    index: Stored, resource_type: str, text: str, visible: Permissions
) -> list[SearchResult]:
    """Returns the results of all pages."""
    query = query_of(resource_type, text)
    pages = [index.find(query, visible)]
    while pages[-1].next is not None:
        pages.append(index.find(query, visible, pages[-1].next))
    return pages


def _all_answers(index: Stored, asked: list[tuple[str, str]], sees: Permissions) -> list[object]:
    found: list[object] = [(each, _answers(index, *each, sees)) for each in asked]
    return found + [index.compartment(owner, sees, NOW_MS + 2) for owner in OWNERS]


def _latest(data: list[SearchItem]) -> list[SearchItem]:
    return list({each.record: each for each in data}.values())


def _filled(database: Database, data: list[SearchItem]) -> Stored:
    """Fills an index in two transactions, so that the second one replaces versions."""
    index = Stored(database, HOSPITAL_A)
    index.add(*data[:5])
    index.add(*data[5:])
    return index


@pytest.mark.guarantee("P59")
@pytest.mark.slow
def test_hidden_records_do_not_affect_results(database: Database, evaluation: str) -> None:
    @settings(max_examples=30, deadline=None)
    @given(
        data=st.lists(listings(), min_size=6, max_size=16),
        hidden=_HIDDEN,
        asked=st.lists(searches(), min_size=2, max_size=6),
    )
    def run(data: list[SearchItem], hidden: Hidden, asked: list[tuple[str, str]]) -> None:
        sees = Permissions(
            lambda *group: group not in hidden.groups, lambda record: record not in hidden.records
        )
        answers = _all_answers(_filled(database, data), asked, sees)
        cleaned = _filled(database, [each for each in _latest(data) if not hidden.hides(each)])
        assert answers == _all_answers(cleaned, asked, EVERYTHING)

    run()


@pytest.mark.guarantee("P4", "P59")
def test_no_search_follows_a_hidden_resource(database: Database, evaluation: str) -> None:
    """Random resources rarely form a chain, so this builds one and hides each link in turn."""
    person, visit, _ = (each.hex() for each in RECORDS[:3])
    about = {"subject": {"reference": f"Patient/{person}"}}
    coded = {"coding": [{"system": "urn:s", "code": "a"}]}
    during = {"encounter": {"reference": "urn:uuid:e"}}
    chain = (
        {"resourceType": "Patient", "name": [{"family": "Conn"}]},
        {"resourceType": "Encounter", "id": "e", "type": [coded], **about},
        {"resourceType": "Observation", "code": coded, **about, **during},
    )
    data = [
        SearchItem(record, 1, GENERAL, HOSPITAL_A, NOW_MS + 2, extract(value(each)))
        for record, each in zip(RECORDS, chain, strict=False)
    ]
    asked = [
        ("Patient", f"_id={person}"),
        ("Patient", "_summary=count"),
        ("Patient", "_has:Encounter:patient:_has:Observation:encounter:code=a"),
        ("Patient", "_has:Observation:patient:code=a"),
        ("Patient", "_revinclude=Observation:subject"),
        ("Observation", "code=a&_include=*"),
        ("Observation", f"encounter={visit}"),
        ("Observation", "encounter.type=a"),
        ("Observation", "encounter.patient.name=conn"),
    ]
    whole = _filled(database, data)
    assert all(_answers(whole, *each, EVERYTHING)[0].total == 1 for each in asked)
    for hidden in data:
        sees = Permissions(lambda *_: True, hidden.record.__ne__)
        answers = _all_answers(_filled(database, data), asked, sees)
        cleaned = _filled(database, [each for each in data if each is not hidden])
        assert answers == _all_answers(cleaned, asked, EVERYTHING)


def test_index_lists_and_row_conditions_agree(database: Database) -> None:
    @settings(max_examples=25, deadline=None)
    @given(
        data=st.lists(listings(), min_size=6, max_size=16),
        asked=st.lists(searches(), min_size=2, max_size=6),
    )
    def run(data: list[SearchItem], asked: list[tuple[str, str]]) -> None:
        index = _filled(database, data)
        answers = [_answers(index, *each, EVERYTHING) for each in asked]
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(matches, "PROBED_ROWS_MAX", 0)  # as if every list were long
            assert answers == [_answers(index, *each, EVERYTHING) for each in asked]
            patch.setattr(Conditions, "source", lambda *_: None)
            assert answers == [_answers(index, *each, EVERYTHING) for each in asked]

    run()


def test_removed_records_leave_no_trace(database: Database) -> None:
    @settings(max_examples=15, deadline=None)
    @given(
        data=st.lists(listings(), min_size=6, max_size=16),
        gone=st.frozensets(st.sampled_from(RECORDS)),
    )
    def run(data: list[SearchItem], gone: frozenset[bytes]) -> None:
        shared = ("patient.name=conn", "code=a", "code:missing=true", "code:not=a")
        asked = [("Observation", text) for text in (*shared, "date=ge2012")]
        fresh = _filled(database, [each for each in _latest(data) if each.record not in gone])
        expected = fresh.sizes(), _all_answers(fresh, asked, EVERYTHING)
        used = _filled(database, data)
        for record in gone:
            used.remove(record)
        assert (used.sizes(), _all_answers(used, asked, EVERYTHING)) == expected
        used.remove_owner(LIZ)
        used.remove_owner(BOB)
        used.remove_owner(HOSPITAL_A)
        assert not any(used.sizes().values())

    run()
