"""Every resource in five real bundles can be found by each of its values."""

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import date
from hashlib import sha256
from pathlib import Path
from urllib.parse import quote

import pytest

from chain.exact_json import canonical
from client.bundle import read_entries
from gateway.database import Database
from gateway.fhir.search.entry import ENTRY, Entry
from gateway.fhir.search.extract import extract
from gateway.fhir.search.index import SearchItem
from gateway.fhir.search.parameters import Parameter, parameters_of
from gateway.fhir.search.ranges import OPEN_HIGH_MS, OPEN_LOW_MS
from gateway.fhir.search.references import reference_key
from tests.gateway.fhir.index.archive import (
    EVERYTHING,
    GENERAL,
    HOSPITAL_A,
    NOW_MS,
    named,
    query_of,
)
from tests.gateway.fhir.index.stored import Stored

PATIENTS = ("Buster_Hoeger", "Clemente_Kreiger", "Liz_Conn")
ORGANIZATIONS = ("hospitalInformation", "practitionerInformation")


@dataclass
class Loaded:
    index: Stored
    entries: dict[bytes, Entry]
    records: dict[str, bytes]
    """The indexed resources, by their ids in the file."""


@pytest.fixture(scope="module")
def loaded(fhir: Path, database: Database) -> Loaded:
    """All bundles, written by hospital A."""
    made = Loaded(Stored(database), {}, {})
    for name in (*PATIENTS, *ORGANIZATIONS):
        owner = named(name) if name in PATIENTS else HOSPITAL_A
        _load(made, fhir / f"{name}.json", owner)
    return made


def _load(made: Loaded, path: Path, owner: bytes) -> None:
    listings = []
    for _, resource in read_entries(path.read_bytes()):
        record = owner + sha256(canonical(resource)).digest()[:16]
        entry = extract(resource)
        listings.append(SearchItem(record, 1, GENERAL, HOSPITAL_A, NOW_MS, entry))
        made.entries[record] = extract(resource)
        made.records[f"{path.stem}/{resource.get('id')}"] = record
    made.index.add(*listings)


def _instant(at_ms: int) -> str:
    days, rest = divmod(at_ms, 86_400_000)
    day = date.fromordinal(date(1970, 1, 1).toordinal() + days)
    seconds, ms = divmod(rest, 1_000)
    minutes, second = divmod(seconds, 60)
    return f"{day}T{minutes // 60:02}:{minutes % 60:02}:{second:02}.{ms:03}Z"


def _escaped(text: str) -> str:
    for each in "\\,|$":
        text = text.replace(each, f"\\{each}")
    return quote(text, safe="")


def _queries(entry: Entry, parameter: Parameter) -> Iterator[str]:
    """Yields a query for each value of `entry`, with each modifier and prefix."""
    if parameter.kind == "composite":
        return  # A composite has no values of its own.
    yield from _token_queries(entry, parameter.name)
    yield from _string_queries(entry, parameter)
    yield from _range_queries(entry, parameter.name)
    for reference in entry.references.get(parameter.name, ()):
        yield f"{parameter.name}={_escaped(reference_key(reference))}"
    yield f"{parameter.name}:missing={'false' if parameter.name in entry.present() else 'true'}"


def _token_queries(entry: Entry, name: str) -> Iterator[str]:
    for system, code in entry.tokens.get(name, ()):
        yield f"{name}={_escaped(code)}"
        yield f"{name}={_escaped(system)}%7C{_escaped(code)}"
        if system:
            yield f"{name}={_escaped(system)}%7C"
        yield f"{name}:not=no-such-code"
    for text in entry.texts.get(name, ()):
        yield f"{name}:text={_escaped(text)}"


def _string_queries(entry: Entry, parameter: Parameter) -> Iterator[str]:
    name = parameter.name
    if parameter.phonetic:
        # The entry has Soundex codes, but clients send names.
        for text in entry.strings.get("family", entry.strings.get("name", ()))[:1]:
            yield f"{name}={_escaped(text)}"
        return
    for text in entry.strings.get(name, ()):
        yield f"{name}={_escaped(text)}"
        if parameter.kind == "string":
            yield f"{name}:exact={_escaped(text)}"
            yield f"{name}={_escaped(text[:4].upper())}"
            yield f"{name}:contains={_escaped(text[1:] or text)}"


def _range_queries(entry: Entry, name: str) -> Iterator[str]:
    for low, high in entry.dates.get(name, ()):
        if low != OPEN_LOW_MS:
            yield f"{name}=ge{_instant(low)}"
            yield f"{name}=gt{_instant(low - 1)}"
        if high != OPEN_HIGH_MS:
            yield f"{name}=le{_instant(high - 1)}"
            yield f"{name}=eb{_instant(high)}"
    for low_text, high_text, system, code, _ in entry.quantities.get(name, ()):
        yield f"{name}={low_text or high_text}"
        yield f"{name}={low_text or high_text}%7C{_escaped(system)}%7C{_escaped(code)}"


@pytest.mark.long
def test_finds_every_resource_by_each_of_its_values(loaded: Loaded, evaluation: str) -> None:
    wanted: dict[tuple[str, str], set[bytes]] = {}
    for record, entry in loaded.entries.items():
        for parameter in parameters_of(entry.type).values():
            for text in _queries(entry, parameter):
                wanted.setdefault((entry.type, text), set()).add(record)
    assert len(wanted) > 2_000
    for (resource_type, text), records in wanted.items():
        if evaluation == "one by one" and sha256(text.encode()).digest()[0] % 8:
            continue  # per-row conditions are slow, so sample one in eight
        found = set(_all(loaded.index, resource_type, text))
        assert records <= found, (resource_type, text)


def _all(index: Stored, resource_type: str, text: str) -> Iterator[bytes]:
    query = query_of(resource_type, f"{text}&_count=500")
    position = None
    while True:
        page = index.find(query, EVERYTHING, position)
        yield from page.matches
        position = page.next
        if position is None:
            return


@pytest.mark.parametrize("name", PATIENTS)
def test_patient_compartment_matches_the_bundle(loaded: Loaded, name: str) -> None:
    owner = named(name)
    mine = {each for each in loaded.entries if each[:16] == owner}
    patient = next(each for each in mine if loaded.entries[each].type == "Patient")
    assert loaded.index.compartment(owner, EVERYTHING)[0] == patient
    assert set(loaded.index.compartment(owner, EVERYTHING)) == mine
    for each in ("Observation", "Encounter", "Claim", "ExplanationOfBenefit", "Procedure"):
        own = {record for record in mine if loaded.entries[record].type == each}
        for patient_id in (patient.hex(), owner.hex()):
            for spelling in (f"patient={patient_id}", f"patient=Patient/{patient_id}"):
                assert set(_all(loaded.index, each, spelling)) == own


def test_follows_references_between_bundles(loaded: Loaded) -> None:
    liz = f"patient={named('Liz_Conn').hex()}"
    find = loaded.index.find
    page = find(query_of("Encounter", f"{liz}&_include=Encounter:practitioner"), EVERYTHING)
    types = {loaded.entries[each].type for each in page.included}
    assert page.total == 7
    assert types == {"Practitioner"}
    page = find(query_of("DiagnosticReport", f"{liz}&_include=DiagnosticReport:result"), EVERYTHING)
    assert {loaded.entries[each].type for each in page.included} == {"Observation"}
    assert len(page.included) > 11
    female = find(query_of("Observation", "patient.gender=female&_summary=count"), EVERYTHING)
    of_her = find(query_of("Observation", "subject:Patient.family=conn&_summary=count"), EVERYTHING)
    assert of_her.total == 36
    assert female.total in {36, 36 + 48, 36 + 33, 36 + 48 + 33}
    has = find(query_of("Patient", "_has:Condition:patient:code=38341003"), EVERYTHING)
    assert loaded.records["Liz_Conn/ee9f8dd8-72d2-4769-8020-89e504b1504b"] in has.matches


def test_index_entries_are_small(loaded: Loaded) -> None:
    sizes = [len(ENTRY.encode(each)) for each in loaded.entries.values()]
    assert sum(sizes) / len(sizes) < 1_200
    assert not any(each.cut for each in loaded.entries.values())
