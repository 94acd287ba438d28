"""`medlock fhir import`: nothing is lost, doubled or disclosed, whatever goes wrong."""

import asyncio
import gzip
import json
import re
import tempfile
import tracemalloc
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import apsw
import pytest

from chain.genesis import Parameters
from cli.importing import files, sending
from cli.importing.spool import Spool
from cli.output import SHOW_PROGRESS_AFTER_S
from client.transport import Request, Response, Transport
from gateway.core import index_status
from gateway.database.errors import DatabaseProblem
from gateway.fhir.opt_outs import denies
from ledger.schema.custodians import KEY_SPLIT
from ledger.schema.discovery import FINDABLE, DiscoverySet
from ledger.schema.record import RECORD
from ledger.state import decoded
from node.backend import Busy
from tests.gateway.fhir.bundles.entries import cycle, deletions, made, prescription, to
from tests.gateway.fhir.bundles.importer import Importer
from tests.gateway.fhir.http.subjects import HOME, PERSONAL, about
from tests.gateway.harness import FourNodes, Hospitals
from tests.gateway.http.exports import allow, exported
from tests.gateway.http.harness import Harness, observation, patient, served, synthea, transaction
from tests.gateway.http.helpers import erase
from tests.gateway.http.sample_resources import LIZ, document, resources
from tests.support.randomness import rng


async def times_out(*_: Any) -> None:
    """Replaces a node's wait for a commit, and gives up at once."""


@pytest.mark.slow
async def test_export_is_filed_by_owner_and_importing_again_changes_nothing(
    importer: Importer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sending, "RESOURCES_MAX", 3)
    doctor = made("Practitioner/d", identifier=[{"system": "urn:staff", "value": "7"}])
    note = {"status": "current", "content": [{"attachment": {"url": "Binary/b"}}]}
    plan = [to("PlanDefinition/p", display="Diet")]
    lines = [
        patient("Liz", id="1", link=[{"other": to("Patient/2"), "type": "seealso"}]),
        patient("Ann", id="2", link=[{"other": to("Patient/1"), "type": "seealso"}]),
        *cycle("Patient/1"),
        doctor,
        observation("Patient/2", id="o", performer=[to("Practitioner?identifier=urn:staff|7")]),
        observation("Patient/2", id="baby", encounter=to("Encounter/e/_history/9"), focus=plan),
        *(made(f"Medication/{each}") for each in ("own", "shared")),
        prescription("1", "Patient/1", "Medication/own"),
        *(prescription(f"s{it}", f"Patient/{it}", "Medication/shared") for it in "12"),
        made("DocumentReference/n", subject=to("Patient/1"), **note),
        made("Binary/b", contentType="text/plain", data="aGk="),
        made("PlanDefinition/p", status="active"),
        made("Consent/c", scope={"coding": [{"code": "patient-privacy"}]}),
    ]
    rng.shuffle(lines)
    importer.write("all.ndjson.gz", lines)
    skipped = {"skipped": {"Consent": 1, "PlanDefinition": 1}}
    assert await importer.counts() == {"created": 14, **skipped}
    before, hospital = importer.versions(), importer.harness.a.gateway.chain.owner
    owners = Counter(each[:16] for each in before)
    assert (owners.pop(hospital), sorted(owners.values())) == (2, [4, 8])
    (focused,) = (each for each in await importer.stored("Observation") if "focus" in each)
    assert focused["focus"] == [{"display": "Diet"}]
    (document,) = await importer.stored("DocumentReference")
    attached = await importer.harness.a.get("/" + document["content"][0]["attachment"]["url"])
    assert attached.body == b"hi"
    assert await importer.counts() == {"existing": 14, **skipped}
    assert importer.versions() == before

    (importer.folder / "all.ndjson.gz").unlink()
    gone = ("Encounter/e", "Condition/c", "Observation/baby", "Observation/never", "Practitioner/d")
    importer.write("deleted.ndjson", [deletions(*gone)])
    importer.date()
    later = [made("Medication/shared", status="active")]
    importer.write("new.ndjson", [*later, prescription("2", "Patient/2", "Medication/shared")])
    counts = await importer.counts("deleted.ndjson:1:entry[4] reference.in_use")
    assert counts == {"created": 1, "existing": 1, "deleted": 4, "rejected": 1}
    assert [len(await importer.stored(it)) for it in ("Condition", "Observation")] == [0, 1]


PRIVACY = {"scope": {"coding": [{"code": "patient-privacy"}]}, "status": "active"}
DENIAL = PRIVACY | {"provision": {"type": "deny"}}


@pytest.mark.parametrize(
    ("elements", "expected"),
    [
        (DENIAL, True),
        (PRIVACY | {"provision": {"provision": [{"provision": [{"type": "deny"}]}]}}, True),
        (PRIVACY | {"policyRule": {"coding": [{"code": "OPTOUT"}]}}, True),
        (PRIVACY | {"status": "rejected", "provision": {"type": "permit"}}, True),
        (PRIVACY | {"provision": {"type": "permit"}}, False),
        (PRIVACY | {"provision": 7, "policyRule": [], "status": {}}, False),
        (DENIAL | {"status": "inactive"}, False),
        (DENIAL | {"status": "entered-in-error"}, False),
        (DENIAL | {"scope": {"coding": [{"code": "treatment"}]}}, False),
    ],
)
def test_which_consents_deny(elements: dict[str, Any], expected: bool) -> None:
    assert denies(made("Consent/c", **elements)) == expected


@pytest.mark.slow
async def test_f17_denying_consent_hides_its_patient_before_their_first_visit_is_stored(
    importer: Importer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sending, "RESOURCES_MAX", 2)
    harness, state = importer.harness, importer.harness.solo.store.state
    visit = {"status": "finished", "class": {"code": "AMB"}}
    lines = [
        patient("Liz", id="1"),
        patient("Ann", id="2"),
        made("Encounter/e", subject=to("Patient/1"), **visit),
        made("Consent/no", patient=to("Patient/1"), **DENIAL),
        made("Consent/yes", patient=to("Patient/2"), provision={"type": "permit"}, **PRIVACY),
    ]
    importer.write("a.ndjson", lines)
    assert await importer.counts() == {"created": 4, "skipped": {"Consent": 2}}
    ((liz, hiding),) = FINDABLE.scan(state)
    (encounter,) = await importer.stored("Encounter")
    assert encounter["subject"]["reference"].startswith(f"Patient/{liz.hex()}")
    assert hiding.set_ms < RECORD.get(decoded(state), bytes.fromhex(encounter["id"])).timestamp_ms

    await harness.submit(harness.wallet(liz), DiscoverySet(liz, True))
    assert await importer.counts() == {"existing": 4, "skipped": {"Consent": 2}}
    assert not list(FINDABLE.scan(state))

    later = [
        made("Consent/later", patient=to("Patient/2"), **DENIAL),
        made("Consent/lost", patient=to("Patient/9"), **DENIAL),
        made("Consent/nobody", **DENIAL),
    ]
    importer.write("a.ndjson", later)
    await importer.counts("a.ndjson:2 reference.unknown", "a.ndjson:3 reference.unknown")
    ((ann, _),) = FINDABLE.scan(state)
    assert ann != liz


@pytest.mark.slow
async def test_bad_lines_and_files_are_listed_and_disclose_nothing(importer: Importer) -> None:
    await importer.harness.a.post("/Patient", patient("Ann"))
    lines = [
        patient("Liz", id="1"),
        json.dumps(observation("Patient/1", id="good")).replace("170.1", "1.70100e2").encode(),
        b'{"resourceType": "Observation", "note": "SECRET',
        observation("Patient/1", id="bad", status="SECRET"),
        observation("Patient/1", id="after", hasMember=[to("Observation/bad")]),
        observation("Patient/9", id="nobody"),
        b"",
        b"[]",
        observation("Patient/1"),
        patient("Ann", id="2", birthDate="2001-01-01"),
        observation("Patient/2", id="other"),
        made("Medication/own"),
        made("Observation/odd", subject=7, meta=[], contained=[7], identifier="x"),
    ]
    importer.write("a.ndjson", lines)
    packed = gzip.compress(json.dumps(prescription("1", "Patient/1", "Medication/own")).encode(), 0)
    (importer.folder / "corrupt.ndjson.gz").write_bytes(packed.replace(b"draft", b"drift"))
    (importer.folder / "cut.ndjson.gz").write_bytes(packed[:-6])
    importer.write("cut.json", [json.dumps(transaction(patient("Eve"))).encode()[:-2]])
    counts = await importer.counts(
        *("a.ndjson:3 json.malformed", "a.ndjson:4 fhir.wrong_code"),
        "a.ndjson:6 reference.unknown",
        *("a.ndjson:8 fhir.not_a_resource", "a.ndjson:9 import.no_id"),
        *("a.ndjson:10 patient.another_person", "a.ndjson:11 import.patient_rejected"),
        *("a.ndjson:12 record.not_public", "a.ndjson:13 fhir.wrong_json_type"),
        *("corrupt.ndjson.gz import.damaged", "cut.ndjson.gz import.damaged"),
        "cut.json json.malformed",
    )
    assert (counts, len(importer.versions())) == (
        {"created": 3, "rejected": 12, "unresolved": 1},
        4,
    )
    assert (
        b'"value":1.70100e2' in (await importer.harness.a.get("/Observation", who="service")).body
    )
    again = await importer.run()
    assert (again.error["number"], "SECRET" in again.err) == ("E150", False)


@pytest.mark.slow
async def test_known_patient_is_kept_and_erased_patients_stay_erased(
    importer: Importer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sending, "RESOURCES_MAX", 2)
    harness = importer.harness
    known = bytes.fromhex((await harness.a.post("/Patient", patient("Liz"))).document["id"])
    people = [patient("Liz", id="1"), patient("Ann", id="2")]
    results = [observation(f"Patient/{it[0]}", id=it) for it in ("1a", "1b", "1c", "2a")]
    importer.write("a.ndjson", people + results)
    assert await importer.counts() == {"created": 5, "existing": 1}
    before = importer.versions()
    assert (before[known], sum(each[:16] == known[:16] for each in before)) == (1, 5)
    stored = (bytes.fromhex(each["id"]) for each in await importer.stored("Observation"))
    await erase(harness, known[:16], max(it for it in stored if it[:16] == known[:16]))
    assert await importer.counts() == {"existing": 5, "erased": 1}
    for pseudonym in {each[:16] for each in before}:
        await erase(harness, pseudonym)
    importer.write("b.ndjson", [observation(f"Patient/{it}", id=f"new{it}") for it in "12"])
    for _ in range(2):  # Before and after the gateway has deleted its own data.
        assert await importer.counts() == {"erased": 8}
        await harness.settled()
    assert (importer.versions(), await importer.stored("Patient")) == (before, [])


@pytest.mark.slow
async def test_new_elements_of_known_patients_are_reported(importer: Importer) -> None:
    for name in ("Liz", "Ann", "Eve"):
        await importer.harness.a.post("/Patient", patient(name))
    people = [
        patient("Liz", id="1", deceasedDateTime="2020-05-06", address=[{"city": "Ulm"}]),
        patient("Ann", id="2", active=False),
        patient("Eve", id="3"),
    ]
    results = [observation(f"Patient/{number}", id=number) for number in "123"]
    importer.write("a.ndjson", people + results)
    reported = ("a.ndjson:1 patient.not_replaced", "a.ndjson:2 patient.not_replaced")
    assert await importer.counts(*reported) == {"created": 3, "existing": 1, "rejected": 2}
    assert len(await importer.stored("Observation")) == 3
    assert set(importer.versions().values()) == {1}

    again = await importer.run()
    assert "deceasedDateTime, address" in again.err
    assert "Ulm" not in again.err

    by_number = "/Patient?identifier=urn:hospital-a|Ann-1"
    await importer.harness.a.put(by_number, patient("Ann", active=False), who="service")
    assert await importer.counts(reported[0]) == {"existing": 5, "rejected": 1}


@pytest.mark.slow
async def test_patient_from_a_feed_gets_later_imports_and_stays_erased(importer: Importer) -> None:
    harness = importer.harness
    known = bytes.fromhex((await harness.a.post("/Patient", patient("Liz"))).document["id"])
    importer.write("a.ndjson", [patient("Liz", id="1")])
    for _ in range(2):
        assert await importer.counts() == {"existing": 1}
    importer.write("a.ndjson", [observation("Patient/1", id="later")])
    assert await importer.counts() == {"created": 1}
    before = importer.versions()
    assert ({each[:16] for each in before}, set(before.values())) == ({known[:16]}, {1})
    await erase(harness, known[:16])
    importer.write("a.ndjson", [patient("Liz", id="1"), observation("Patient/1", id="new")])
    for _ in range(2):  # Before and after the gateway has deleted its own data.
        assert await importer.counts() == {"erased": 2}
        await harness.settled()
    assert importer.versions() == before


@pytest.mark.slow
async def test_erased_patient_record_from_a_feed_is_not_created_again(importer: Importer) -> None:
    harness = importer.harness
    known = bytes.fromhex((await harness.a.post("/Patient", patient("Liz"))).document["id"])
    importer.write("a.ndjson", [patient("Liz", id="1"), observation("Patient/1", id="a")])
    assert await importer.counts() == {"created": 1, "existing": 1}
    before = importer.versions()
    await erase(harness, known[:16])
    for _ in range(2):  # Before and after the gateway has deleted its own data.
        assert await importer.counts() == {"erased": 2}
        await harness.settled()
    assert (importer.versions(), await importer.stored("Patient")) == (before, [])


@pytest.mark.slow
async def test_person_exported_by_two_hospitals_is_listed_as_a_duplicate(
    importer: Importer,
) -> None:
    first, second = ("ab" * 16 + each * 16 for each in ("01", "02"))
    link = [{"other": to(f"Patient/{first}"), "type": "seealso"}]
    number = [{"system": "urn:elsewhere", "value": "7"}]
    people = [patient("Liz", id=first), patient("Liz", id=second, identifier=number, link=link)]
    results = [observation(f"Patient/{it}", id=it[-2:]) for it in (first, second)]
    importer.write("a.ndjson", people + results)
    assert await importer.counts() == {"created": 4}
    one, other = sorted(await importer.stored("Patient"), key=len)
    assert other["link"] == [{"other": to(f"Patient/{one['id']}"), "type": "seealso"}]
    (pair,) = importer.harness.a.gateway.known_patients.duplicates()
    assert Counter(it[:16] for it in importer.versions()) == {pair.patient: 2, pair.other: 2}


@pytest.mark.slow
async def test_reused_ids_and_numbers_never_lead_to_another_person(importer: Importer) -> None:
    def collection(*entries: Any) -> list[Any]:
        return [{"resourceType": "Bundle", "type": "collection", "entry": list(entries)}]

    def about(name: str, subject: str, **more: Any) -> Any:
        return observation(subject, code={"text": name}, **more)

    importer.harness.clock.follow_real_time()  # As the import will, which would expire the token.
    await importer.harness.a.put("/Patient/1", patient("Ida", id="1"), who="service")
    for name in ("Liz", "Ann"):
        person = {"fullUrl": "urn:uuid:1", "resource": patient(name, id="p")}
        result = {"fullUrl": "urn:uuid:2", "resource": about(name, "urn:uuid:1", id="o")}
        importer.write(f"{name}.json", collection(person, result))
    twins = transaction(patient("Eve", id="1"), patient("Zoe", id="1"), about("Eve", "Patient/1"))
    importer.write("twins.json", [twins])
    number = {"system": "urn:hospital-a", "value": "Ida-1"}
    lines = [
        *(patient("Joe", id="2"), about("Joe", "Patient/2", id="joe"), patient("Tom", id="2")),
        about("Other Ida", "Patient?identifier=urn:hospital-a|Ida-1", id="a"),
        about("Other Ida", "", id="b") | {"subject": {"identifier": number}},
        patient("Ida", id="3", birthDate="2001-01-01"),
    ]
    importer.write("a.ndjson", lines)
    await importer.counts(
        *("twins.json:entry[2] reference.unknown", "a.ndjson:6 patient.another_person"),
        *(f"a.ndjson:{it} import.reused_id" for it in (2, 3)),
        *(f"a.ndjson:{it} import.patient_rejected" for it in (4, 5)),
    )
    for each in importer.folder.iterdir():
        each.unlink()
    for day in ("01", "02"):  # A daily file whose entries have no names.
        result = about(
            "Ida", "Patient?identifier=urn:hospital-a|Ida-1", valueQuantity={"unit": day}
        )
        importer.write("daily.json", collection(*[{"resource": result}] * 2))
        assert await importer.counts() == {"created": 2}
    assert await importer.counts() == {"existing": 2}
    names = {it["id"][:32]: it["name"][0]["family"] for it in await importer.stored("Patient")}
    filed = [
        (names[it["id"][:32]], it["code"]["text"]) for it in await importer.stored("Observation")
    ]
    assert sorted(filed) == [(it, it) for it in ("Ann", "Ida", "Ida", "Ida", "Ida", "Liz")]


@pytest.mark.slow
async def test_bundles_keep_their_patients_apart_and_their_labels(
    importer: Importer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(files, "CHUNK_BYTES", 7)
    label = {"system": "http://terminology.hl7.org/CodeSystem/v3-Confidentiality", "code": "R"}
    for name, more in (("Liz", {}), ("Ann", {"meta": {"security": [label]}})):
        result = observation(note=[{"text": name + ' "entry":[{\\' * 7}])
        importer.write(f"{name}.json", [transaction(patient(name, id="1"), result) | more])
    assert await importer.counts() == {"created": 4}
    assert await importer.counts() == {"existing": 4}
    names = {it["id"][:32]: it["name"][0]["family"] for it in await importer.stored("Patient")}
    assert sorted(
        (names[it["id"][:32]], it["note"][0]["text"], it["meta"].get("security"))
        for it in await importer.stored("Observation")
    ) == [
        (it, it + ' "entry":[{\\' * 7, labels) for it, labels in (("Ann", [label]), ("Liz", None))
    ]


@pytest.mark.slow
async def test_import_continues_after_a_full_disk_and_a_lost_quorum(
    importer: Importer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sending, "RESOURCES_MAX", 2)
    results = [observation("Patient/1", id=each) for each in "abcde"]
    importer.write("a.ndjson", [patient("Liz", id="1"), *results])
    await importer.harness.a.gateway.fence.token()  # The first token takes a block of its own.
    await importer.harness.settled()  # The hook must not reach a starting gateway's connections.
    with monkeypatch.context() as patch:
        patch.setattr(apsw, "connection_hooks", [lambda it: it.pragma("max_page_count", 2)])
        assert (await importer.run()).error["number"] == "E151"
    solo, commits = importer.harness.a.solo, []
    committed = solo.committed

    async def loses_quorum(*arguments: Any) -> Any:
        """Lets one transaction commit. The next ones stay in the mempool."""
        commits.append(await committed(*arguments) if solo.autocommit else None)
        solo.autocommit = False
        return commits[-1]

    with monkeypatch.context() as patch:
        patch.setattr(solo, "committed", loses_quorum)
        for _ in range(2):
            await importer.gives_up()
    assert (len(importer.versions()), len(commits) > 2) == (2, True)
    solo.autocommit, call, posts = True, Transport.call, []

    async def counted(transport: Transport, request: Request) -> Any:
        posts.append(request.method == "POST")
        return await call(transport, request)

    monkeypatch.setattr(Transport, "call", counted)
    assert sum((await importer.counts()).values()) == 6
    assert sum(posts) == 2, "the finished transaction must not be sent again"
    assert list(importer.versions().values()) == [1] * 6


@pytest.mark.slow
async def test_import_continues_after_the_disk_of_the_gateway_was_full(
    importer: Importer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sending, "RESOURCES_MAX", 2)
    results = [observation("Patient/1", id=each) for each in "abcde"]
    importer.write("a.ndjson", [patient("Liz", id="1"), *results])
    database = importer.harness.a.gateway.vault.database
    writing = database.writing

    def fills_up(*arguments: Any, **more: Any) -> Any:
        if importer.versions():
            patch.setattr(index_status, "WAIT_S", 0)  # The index cannot catch up anymore.
            raise DatabaseProblem("database.full")
        return writing(*arguments, **more)

    with monkeypatch.context() as patch:
        patch.setattr(database, "writing", fills_up)
        for _ in range(2):
            await importer.gives_up()
    assert len(importer.versions()) == 2
    assert await importer.counts() == {"created": 4, "existing": 2}
    assert list(importer.versions().values()) == [1] * 6


@pytest.mark.slow
@pytest.mark.parametrize("is_numbered", [True, False])
async def test_files_that_change_while_a_transaction_awaits_a_quorum_double_nothing(
    importer: Importer, monkeypatch: pytest.MonkeyPatch, *, is_numbered: bool
) -> None:
    harness, solo = importer.harness, importer.harness.a.solo
    liz = patient("Liz", id="1")
    if is_numbered:
        importer.write("a.ndjson", [liz])
        await importer.counts()
    else:
        del liz["identifier"]
    await harness.a.gateway.fence.token()  # The first token takes a block of its own.
    lines = [] if is_numbered else [liz]
    with monkeypatch.context() as patch:
        patch.setattr(solo, "autocommit", False)
        patch.setattr(solo, "committed", times_out)
        for name in "ab":
            lines.append(observation("Patient/1", id=name))
            importer.write("a.ndjson", lines)
            await importer.gives_up()
    solo.commit()
    await harness.settled()
    assert (await importer.counts())["existing"] >= 1
    assert list(importer.versions().values()) == [1] * 3


async def test_id_of_a_lost_transaction_is_free_at_once(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def loses(*_: Any) -> bytes:
        return bytes(32)

    doctor = made("Practitioner/d")
    assert (await harness.a.put("/Practitioner/e", made("Practitioner/e"))).status == 201
    with monkeypatch.context() as patch:
        patch.setattr(harness.a.solo, "submit", loses)
        patch.setattr(harness.a.solo, "committed", times_out)
        assert (await harness.a.put("/Practitioner/d", doctor)).status == 503
    assert (await harness.a.put("/Practitioner/d", doctor)).status == 201


@pytest.mark.slow
async def test_import_continues_after_the_disk_of_the_ledger_was_full(
    importer: Importer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sending, "RESOURCES_MAX", 2)
    results = [observation("Patient/1", id=each) for each in "abcde"]
    importer.write("a.ndjson", [patient("Liz", id="1"), *results])
    solo = importer.harness.a.solo
    commit = solo.commit

    def fills_up() -> int:
        height = commit()
        solo.busy = Busy("storage.low", "nearly full", 60) if importer.versions() else None
        return height

    with monkeypatch.context() as patch:
        patch.setattr(solo, "commit", fills_up)
        await importer.gives_up()
    solo.busy = None
    assert len(importer.versions()) == 2
    assert await importer.counts() == {"created": 4, "existing": 2}
    assert list(importer.versions().values()) == [1] * 6


@pytest.mark.slow
async def test_small_patients_share_a_block_but_adopt_nothing(importer: Importer) -> None:
    orphan = made("Observation/orphan", status="final", code={"text": "Nobody's"})
    importer.write("a.ndjson", [orphan, patient("Liz", id="liz")])
    assert (await importer.counts("a.ndjson:1 bundle.no_patient"))["created"] == 1
    people = [patient(f"P{it}", id=str(it)) for it in range(5)]
    for each in people[:3]:
        await importer.harness.a.post("/Patient", each)
    results = [observation(f"Patient/{it}", id=str(it), code={"text": f"P{it}"}) for it in range(5)]
    importer.write("a.ndjson", people + results)
    assert await importer.counts() == {"created": 7, "existing": 3}
    names = {it["id"][:32]: it["name"][0]["family"] for it in await importer.stored("Patient")}
    stored = await importer.stored("Observation")
    assert [names[it["id"][:32]] for it in stored] == [it["code"]["text"] for it in stored]
    assert (len(stored), len({it["meta"]["lastUpdated"] for it in stored})) == (5, 1)


def peak_bytes(work: Callable[[], object]) -> int:
    tracemalloc.start()
    try:
        work()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.long
@pytest.mark.parametrize("name", ["a.ndjson", "a.json"])
def test_memory_does_not_grow_with_the_input(
    tmp_path: Path, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sending, "RESOURCES_MAX", 20)
    rejected: list[str] = []

    async def call(request: Request) -> Response:
        created = [{"response": {"status": "201"}}] * (request.body or b"").count(b'"PUT"')
        return Response(200, json.dumps({"entry": created}).encode())

    accepting: Any = SimpleNamespace(call=call)

    def peak(count: int, text_bytes: int = 1) -> int:
        huge = observation("Patient/1", id="huge", note=[{"text": "x" * text_bytes}])
        all_of = [huge, *(observation("Patient/1", id=str(it)) for it in range(count))]
        lines = all_of if name == "a.ndjson" else [transaction(*all_of)]
        (tmp_path / name).write_text("\n".join(map(json.dumps, lines)))

        def arrange() -> None:
            spool = Spool("old", lambda _, error: rejected.append(error.code))
            with closing(spool), tempfile.TemporaryFile() as journal:
                spool.load(tmp_path, lambda: None)
                sender = sending.Sender(spool, accepting, b"", journal, lambda: None)
                asyncio.run(sender.run())
                assert spool.counts["created"] == count + (text_bytes == 1)

        return peak_bytes(arrange)

    peak(1)
    assert peak(1_200) < peak(400) + 40_000
    assert peak(1, 100_000_000) < 4 * files.RESOURCE_BYTES_MAX
    assert rejected == ["json.too_large"]


@pytest.mark.long
@pytest.mark.usefixtures("fhir")
async def test_synthea_shuffled_killed_and_imported_again(
    importer: Importer, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = ("Buster_Hoeger", "Clemente_Kreiger", "Liz_Conn", "practitionerInformation")
    entries = [each for name in names for each in synthea(f"{name}.json")["entry"]]
    found = {
        it["fullUrl"]: f"{it['resource']['resourceType']}/{it['resource']['id']}" for it in entries
    }
    text = json.dumps(list({each["fullUrl"]: each["resource"] for each in entries}.values()))
    lines = json.loads(re.sub(r'(?<="reference": ")urn:[^"]+', lambda url: found[url[0]], text))
    lines += [patient("Big", id="big"), *cycle("Patient/big")]
    lines += [
        observation("Patient/big", id=str(it), derivedFrom=[to(f"Observation/{max(it - 1, 0)}")])
        for it in range(2_497)
    ]
    rng.shuffle(lines)
    importer.write("a.ndjson.gz", [b'{"resourceType":', *lines])
    solo, is_killed = importer.harness.a.solo, asyncio.Event()
    committed = solo.committed

    async def stalls(*arguments: Any) -> Any:
        """Makes the progress bar due, and later stops between a commit and its response."""
        result = await committed(*arguments)
        is_midway = len(importer.versions()) > 1_500
        await (is_killed.wait() if is_midway else asyncio.sleep(SHOW_PROGRESS_AFTER_S / 2))
        return result

    with monkeypatch.context() as patch:
        patch.setattr(solo, "committed", stalls)
        async with importer.on_a_terminal() as screen:
            shown = b""
            while not re.search(rb"importing.*\d%", shown) or len(importer.versions()) <= 1_500:
                shown += await screen.read(4_096) or pytest.fail(shown.decode())
        is_killed.set()
    assert 0 < len(importer.versions()) < len(lines)
    counts = await importer.counts("a.ndjson.gz:1 json.malformed")
    assert counts["created"] + counts["existing"] == len(lines)
    assert list(importer.versions().values()) == [1] * len(lines)
    assert max(Counter(each[:16] for each in importer.versions()).values()) == 2_500


@pytest.mark.long
@pytest.mark.usefixtures("fhir")
async def test_what_one_network_exports_another_imports(
    importer: Importer, hospitals: Hospitals, tmp_path: Path
) -> None:
    (tmp_path / "first").mkdir()
    async with served(hospitals, tmp_path / "first") as first:
        liz = patient("Liz")
        for bundle in (transaction(*resources("x")), synthea("Buster_Hoeger.json")):
            assert (reply := await first.a.post("", bundle)).status == 200, reply.body
        note = {
            "status": "current",
            "content": [{"attachment": {"url": LIZ["reference"][:-1] + "1"}}],
        }
        attached = made("Binary/b", contentType="text/plain", data="aGk=")
        bundle = transaction(liz, attached, made("DocumentReference/n", subject=LIZ, **note))
        pseudonym = (await first.a.post("", bundle)).document["entry"][0]["response"]["location"][
            :40
        ]
        for each in (observation(pseudonym, meta={"security": [{"code": "R"}]}), document(liz)):
            assert (await first.a.post(f"/{each['resourceType']}", each)).status == 201
        allow(first.a, "HOPERAT")
        sent = await exported(first.a)
    importer.write("all.ndjson", sent)
    assert await importer.counts() == {"created": len(sent)}
    allow(importer.harness.a, "HOPERAT")
    importer.harness.a.tokens.clear()
    assert without_ids(await exported(importer.harness.a)) == without_ids(sent)
    assert len({each["resourceType"] for each in sent}) > 50


def without_ids(exported: list[Any]) -> list[str]:
    """Returns each resource's JSON, in which a reference is replaced by what its target says."""
    said = {f"{it['resourceType']}/{it['id']}": it | {"id": "", "meta": ""} for it in exported}
    said |= {name[:40]: it for name, it in said.items() if name.startswith("Patient/")}
    names = re.compile(r"\w+/[0-9a-f]{32,64}")

    def target(name: re.Match[str]) -> str:
        return names.sub("", json.dumps(said[name[0]]))

    return sorted(
        names.sub(target, json.dumps(it | {"id": "", "meta": it["meta"].get("security")}))
        for it in exported
    )


@pytest.mark.parametrize("hospitals", [FourNodes(Parameters(attachments_max=40))])
async def test_divides_a_transaction_that_key_shares_make_too_large(importer: Importer) -> None:
    await importer.harness.name_custodians()
    # Each patient takes two attachments, and a third for the shares.
    importer.write("Patient.ndjson", (patient("Many", str(it), id=f"p{it}") for it in range(16)))
    assert (await importer.counts())["created"] == 16
    assert len(list(KEY_SPLIT.scan(importer.harness.solo.store.state))) == 16


@pytest.mark.guarantee("P24")
async def test_import_shares_nothing_that_may_describe_a_patient(importer: Importer) -> None:
    def visit(person: str, place: str) -> Any:
        places = [{"location": to(f"Location/{place}")}]
        return about("Encounter", to(f"Patient/{person}"), id=person + place, location=places)

    own = [*PERSONAL, {"resourceType": "Location", "name": "Liz's apartment"}]
    names = [to(f"{each['resourceType']}/{number}") for number, each in enumerate(own)]
    unowned = [
        HOME | {"id": "couple"},
        HOME | {"id": "unused"},
        made("Device/d"),
        made("Medication/m"),
    ]
    shared = [
        made("Location/ward", managingOrganization={"display": "Hospital A"}),
        made("Location/office"),
        made("PractitionerRole/r", location=[to("Location/office")]),
        made("Medication/listed", code={"coding": [{"code": "1"}]}),
    ]
    lines = [
        *(patient("Liz", id="1"), patient("Ann", id="2"), visit("2", "couple")),
        *(visit("1", place) for place in ("0", "couple", "ward", "office")),
        *(each | {"id": str(number)} for number, each in enumerate(own)),
        observation("Patient/1", id="o", focus=names[1:]),
    ]
    importer.write("a.ndjson", unowned + shared + lines)
    rejected = [f"a.ndjson:{line} record.not_public" for line in range(1, 5)]
    importer.write("b.ndjson", [made("Location/room", partOf=to("Location/unused"))])
    rejected.append("b.ndjson:1 reference.unknown")
    for outcome in ("created", "existing"):
        counts = await importer.counts(*rejected)
        assert counts == {outcome: len(shared + lines), "rejected": 5, "unresolved": 2}
    owners = Counter(each[:16] for each in importer.versions())
    assert owners[importer.harness.a.gateway.chain.owner] == len(shared)
    await importer.harness.settled()
    assert len((await importer.harness.b.get("/Location", who="service")).resources) == 2


async def test_reads_files_in_any_case_and_names_the_others(importer: Importer) -> None:
    importer.write("Patient.NDJSON", [patient("Liz", id="1")])
    importer.write("o.ndjson", [observation("Patient/1", id="o")])
    importer.write("More.JSON.gz", [patient("Ann", id="2")])
    for name in ("Condition.xml", ".DS_Store", "manifest.json"):
        importer.write(name, [b"<Condition/>"])
    outcome = await importer.run()
    assert (outcome.code, outcome.document["created"]) == (0, 3)
    assert outcome.document["unread"] == ["Condition.xml"]
