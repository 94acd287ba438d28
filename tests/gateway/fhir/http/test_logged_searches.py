"""An answer that depends on a record's content is a logged read, whatever the answer is."""

import re
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest

from client.builder import Provision
from gateway.fhir.identity import provenance_id
from gateway.http.fhir.routes import FHIR_ROUTES
from gateway.repository import patient_searches
from ledger.access import patient_queries
from ledger.schema.consent import AccessEntry
from ledger.schema.fields import Period
from tests.gateway.http.harness import Harness, Hospital, Reply, observation, patient, transaction
from tests.gateway.http.helpers import record_of

NOTHING = "value-quantity=gt48000"
FORM = {"Content-Type": "application/x-www-form-urlencoded"}
MERGE_PATCH = {"Content-Type": "application/merge-patch+json"}
WITHOUT_RECORDS = {
    "getCapabilities",
    "getFhirSmartConfiguration",
    "validateResource",
    "createBinary",
    # The hospital that is asked logs each hit (test_match.py).
    "matchPatient",
    # People get only the history of what organizations own (test_lists.py).
    "readSystemHistory",
    "readTypeHistory",
    # People cannot subscribe.
    *("createFhirSubscription", "listFhirSubscriptions"),
    *("readFhirSubscription", "deleteFhirSubscription"),
    # People cannot export (test_access_decisions.py).
    *("exportPatients", "exportPatientsByPost", "exportGroup", "exportGroupByPost"),
    *("getExport", "deleteExport", "downloadExport"),
}
"""The routes whose answer to a person depends on no patient's record."""


def probes(liz: str, record: str) -> dict[str, list[tuple[str, str, dict[str, Any]]]]:
    """Returns, by route, requests that return none of Liz's records but depend on their content."""
    none, written = f"patient={liz}&{NOTHING}", observation(f"Patient/{liz}")
    right, wrong = f"/Observation/{record}", f"/Condition/{record}"
    condition = {"resourceType": "Condition", "id": record, "subject": written["subject"]}
    stale = {"If-Match": 'W/"9"'}

    def get(*paths: str) -> list[tuple[str, str, dict[str, Any]]]:
        return [("GET", each, {}) for each in paths]

    def form(path: str, body: str) -> list[tuple[str, str, dict[str, Any]]]:
        return [("POST", f"{path}/_search", {"data": body, "headers": FORM})]

    def operation(path: str, **values: str) -> list[tuple[str, str, dict[str, Any]]]:
        given = [{"name": name, "valueString": value} for name, value in values.items()]
        return [("POST", path, {"resource": {"resourceType": "Parameters", "parameter": given}})]

    def entry(kind: str, method: str, url: str, resource: Any = None) -> Any:
        one = {"request": {"method": method, "url": url}}
        one |= {"resource": resource} if resource else {}
        return "POST", "", {"resource": {"resourceType": "Bundle", "type": kind, "entry": [one]}}

    return {
        "searchByUrl": get(
            f"/Observation?{none}&_summary=count",
            f"/Observation?_id={record}&{NOTHING}",
            f"/Observation?patient.name=Liz&{NOTHING}",
            f"/Observation?patient._id={liz}&{NOTHING}",
            "/Condition?patient.birthdate=1970-05-17",
            "/Condition?patient:identifier=urn:hospital-a|Liz-1",
            f"/Patient?name=Liz&_has:Observation:patient:{NOTHING}",
            "/Patient?name=Liz&gender=male",
            "/Patient?name=Liz&birthdate=gt1980",
            f"/Practitioner?_has:Observation:performer:patient={liz}",
            f"/Provenance?target=Condition/{record}",
        ),
        "searchByForm": form("/Observation", none),
        "searchSystemByUrl": get(f"?_type=Condition,Goal&patient={liz}"),
        "searchSystemByForm": form("", f"_type=Condition,Goal&patient={liz}"),
        "searchPatientByUrl": get(f"/Patient/{liz}/*?_type=Condition"),
        "searchPatientByForm": form(f"/Patient/{liz}", "_type=Condition"),
        "searchCompartmentByUrl": get(f"/Patient/{liz}/Observation?{NOTHING}"),
        "searchCompartmentByForm": form(f"/Patient/{liz}/Observation", NOTHING),
        "readEverything": get(f"/Patient/{liz}/$everything?_type=Condition"),
        "readEverythingByPost": operation(f"/Patient/{liz}/$everything", _type="Condition"),
        "readSummary": get(f"/Patient/{liz}/$summary"),
        "readSummaryByPost": operation(f"/Patient/{liz}/$summary"),
        "findSummary": get("/Patient/$summary?identifier=urn:hospital-a|Liz-1"),
        "findSummaryByPost": operation("/Patient/$summary", identifier="urn:hospital-a|Liz-1"),
        "findDocuments": get(f"/DocumentReference/$docref?patient={liz}"),
        "findDocumentsByPost": operation("/DocumentReference/$docref", patient=liz),
        "readResource": get(wrong, f"/Provenance/{provenance_id(bytes.fromhex(record), 1)}"),
        "readVersion": get(f"{wrong}/_history/1"),
        "readHistory": get(f"{wrong}/_history", f"{wrong}/_history?_at=1999"),
        "readBinary": get(f"/Binary/{record}"),
        "readBinaryVersion": get(f"/Binary/{record}/_history/1"),
        "createResource": [
            ("POST", "/Observation", {"resource": written, "headers": {"If-None-Exist": none}}),
            ("POST", "/Observation", {"resource": written | {"focus": [{"reference": wrong[1:]}]}}),
        ],
        "updateResource": [
            ("PUT", wrong, {"resource": condition}),
            ("PUT", right, {"resource": written | {"id": record}, "headers": stale}),
        ],
        "patchResource": [("PATCH", wrong, {"resource": {}, "headers": MERGE_PATCH})],
        "deleteResource": [("DELETE", wrong, {}), ("DELETE", right, {"headers": stale})],
        "updateResourceByCondition": [
            ("PUT", f"/Observation?{none}", {"resource": written, "headers": stale})
        ],
        "patchResourceByCondition": [
            ("PATCH", f"/Observation?{none}", {"resource": {}, "headers": MERGE_PATCH})
        ],
        "deleteResourceByCondition": [("DELETE", f"/Observation?{none}", {})],
        "postBundle": [
            entry(kind, *request)
            for kind in ("batch", "transaction")
            for request in (
                ("GET", f"Observation?{none}"),
                ("DELETE", f"Observation?{none}"),
                (
                    "POST",
                    "Observation",
                    written | {"focus": [{"reference": f"Observation?{none}"}]},
                ),
            )
        ],
    }


def later(harness: Harness) -> None:
    """Moves the clock to the first moment at which a search must be logged again."""
    harness.clock.now_s += 300
    harness.a.tokens.clear()
    harness.b.tokens.clear()


async def logged_by(
    harness: Harness, liz: bytes, path: str, hospital: Hospital | None = None, **request: Any
) -> list[AccessEntry]:
    """Returns the entries that a successful GET adds to Liz's access log."""
    before = len(harness.accesses(liz))
    reply = await (hospital or harness.a).get(path, **request)
    assert reply.status == 200, reply.body
    return harness.accesses(liz)[before:]


@pytest.mark.guarantee("P28")
async def test_every_route_logs_an_answer_that_depends_on_content(harness: Harness) -> None:
    liz, _ = await harness.liz()
    record = (await harness.a.get(f"/Observation?patient={liz.hex()}")).resources[0]["id"]
    table, unlogged = probes(liz.hex(), record), []
    assert table.keys() | WITHOUT_RECORDS == {each.name for each in FHIR_ROUTES}
    for method, path, request in (each for rows in table.values() for each in rows):
        later(harness)
        before = len(harness.accesses(liz))
        reply = await harness.a.ask(method, path, **request)
        readers = {each.actor for each in harness.accesses(liz)[before:]}
        if readers != {harness.a.staff["clinician"].principal}:
            unlogged.append((method, path, reply.status))
    assert not unlogged


async def test_writes_do_not_reveal_the_type_of_a_deleted_record(harness: Harness) -> None:
    liz, _ = await harness.liz()
    label = {"system": "http://terminology.hl7.org/CodeSystem/v3-Confidentiality", "code": "R"}
    subject = {"reference": f"Patient/{liz.hex()}"}
    # This is the only record in its category, so a search would have nothing to log afterward.
    only = {"resourceType": "Condition", "subject": subject, "meta": {"security": [label]}}
    other = observation(subject["reference"])
    record = (await harness.a.post("/Condition", only)).document["id"]
    assert (await harness.a.delete(f"/Condition/{record}")).status == 204

    async def answers(resource: Any) -> list[int]:
        url = f"{resource['resourceType']}/{record}"
        entry = {"request": {"method": "DELETE", "url": url}}
        bundle = {"resourceType": "Bundle", "type": "transaction", "entry": [entry]}
        replies = [
            await harness.a.delete(f"/{url}"),
            await harness.a.put(f"/{url}", resource | {"id": record}),
            await harness.a.ask("PATCH", f"/{url}", resource={}, headers=MERGE_PATCH),
            await harness.a.post("", bundle),
            await harness.a.post("/Observation", other | {"focus": [{"reference": url}]}),
        ]
        return [each.status for each in replies]

    right, wrong = await answers(only), await answers(other)
    assert right == wrong == [204, 410, 410, 200, 422]


@pytest.mark.guarantee("P29")
async def test_denials_do_not_depend_on_content(harness: Harness) -> None:
    liz, wallet = await harness.liz()
    written = observation(f"Patient/{liz.hex()}", id="height")
    assert (await harness.a.put("/Observation/height", written)).status == 201
    record = record_of(harness, liz).hex()
    builder = harness.builder(wallet)
    builder.grant_consent(liz, harness.a.staff["clinician"].principal, Provision("deny"))
    await harness.finish(builder)

    async def answers(kind: str, name: str) -> list[Reply]:
        reference = written | {"focus": [{"reference": f"{kind}/{name}"}]}
        patch = {"resource": {}, "headers": MERGE_PATCH}
        return [
            await harness.a.get(f"/{kind}/{name}"),
            await harness.a.get(f"/{kind}/{name}/_history"),
            await harness.a.get(f"/{kind}/{name}/_history/1"),
            await harness.a.get(f"/{kind}?_id={name}"),
            await harness.a.get(f"/Observation?focus={kind}/{name}"),
            await harness.a.ask("PATCH", f"/{kind}/{name}", **patch),
            await harness.a.ask("DELETE", f"/{kind}/{name}", headers={"If-Match": 'W/"9"'}),
            *([await harness.a.post("/Observation", reference)] if name == record else []),
        ]

    for name in (record, "height"):
        right, wrong = await answers("Observation", name), await answers("Condition", name)
        assert [each.status for each in right] == [each.status for each in wrong], name
    assert (await harness.a.get(f"/Binary/{record}")).status == 403
    assert not harness.accesses(liz)


async def test_search_is_logged_once_in_five_minutes_for_each_reader_and_purpose(
    harness: Harness,
) -> None:
    liz, wallet = await harness.liz()
    count = f"/Observation?patient={liz.hex()}&_summary=count"
    (entry,) = await logged_by(harness, liz, count)
    assert (entry.records, entry.purpose, entry.basis) == ((), "TREAT", "author")
    assert not await logged_by(harness, liz, f"{count}&{NOTHING}")
    assert await logged_by(harness, liz, count, headers={"Purpose-Of-Use": "HPAYMT"})
    assert await logged_by(harness, liz, count, who="service")
    later(harness)
    assert len(await logged_by(harness, liz, f"/Patient/{liz.hex()}/$everything")) == 1
    assert not await logged_by(harness, liz, count)

    # A consent for a period does not cover the category, so the entry lists the records.
    await harness.grant(wallet, data_period=Period(0, harness.clock.now_ms))
    await harness.b.get(count)
    later(harness)
    (entry,) = await logged_by(harness, liz, f"{count}&{NOTHING}", harness.b)
    assert len(entry.records) == 2
    assert not await logged_by(harness, liz, count, harness.b)


async def test_lookups_and_unnamed_patients_are_not_logged(harness: Harness) -> None:
    liz, _ = await harness.liz()
    number = "identifier=urn:hospital-a|Liz-1"
    for query in ("name=Liz", f"{number}&birthdate=1970-05-17", "family=Liz&_sort=given"):
        assert not await logged_by(harness, liz, f"/Patient?{query}&_summary=count")
    for query in ("_sort=address", "_revinclude=Condition:patient"):
        later(harness)
        found = await logged_by(harness, liz, f"/Patient?name=Liz&{query}")
        assert [each for each in found if not each.records], query
    for query, entries in ((NOTHING, 0), ("patient.name=Liz", 0), (f"patient.{number}", 1)):
        path = f"/Observation?{query}&_summary=count"
        assert len(await logged_by(harness, liz, path, who="service")) == entries, query


@pytest.mark.guarantee("P28")
async def test_criteria_reach_only_the_patients_who_are_logged(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    liz, _ = await harness.liz()
    secret = (await harness.a.get(f"/Observation?patient={liz.hex()}")).resources[0]["id"]
    bait = observation(hasMember=[{"reference": f"Observation/{secret}"}])
    written = await harness.a.post("", transaction(patient("Ann"), bait))
    ann = written.document["entry"][0]["response"]["location"].split("/")[1]
    chained = "has-member:Observation.value-quantity=gt100&_summary=count"
    assert (await harness.a.get(f"/Observation?patient={ann}&{chained}")).document["total"] == 0
    both = f"/Observation?patient={ann},{liz.hex()}&{chained}"
    assert (await harness.a.get(both)).document["total"] == 1
    monkeypatch.setattr(patient_searches, "NAMED_PATIENTS_MAX", 1)
    assert (await harness.a.get(both)).reason == "search.many_patients"


async def test_repeated_search_relies_on_its_entry_only_while_the_node_is_current(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    liz, wallet = await harness.liz()
    await harness.grant(wallet)
    count = f"/Observation?patient={liz.hex()}&_summary=count"
    assert (await harness.b.get(count)).document["total"] == 1
    state = harness.b.solo.store.state
    before = len(patient_queries.accesses_of(state, liz, 99))
    monkeypatch.setattr(harness.b.gateway.chain, "confirm_current", AsyncMock(return_value=False))
    assert (await harness.b.get(count)).document["total"] == 1
    assert len(patient_queries.accesses_of(state, liz, 99)) > before, "the ledger decides"
    monkeypatch.undo()
    monkeypatch.setattr(harness.b.solo, "is_ready", False)
    assert (await harness.b.get(count)).reason == "network.no_quorum"


@pytest.mark.guarantee("P28")
@pytest.mark.parametrize("who", ["clinician", "service"])
async def test_records_whose_access_cannot_be_logged_are_not_searched(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, who: str
) -> None:
    liz, wallet = await harness.liz()
    await harness.grant(wallet)
    await harness.b.post("/Observation", observation(f"Patient/{liz.hex()}"))
    count = f"/Observation?patient={liz.hex()}&_summary=count"
    assert (await harness.b.get(count, who=who)).document["total"] == 2
    later(harness)
    monkeypatch.setattr(harness.b.solo, "is_ready", False)
    reply = await harness.b.get(count, who=who)
    assert reply.document["total"] == 1, "the hospital's own record goes to the local log"
    assert b"search.incomplete" in reply.body
    deletion = await harness.b.delete(f"/Observation?patient={liz.hex()}&{NOTHING}", who=who)
    assert deletion.reason == "network.no_quorum"


async def test_audit_events_show_a_person_only_the_types_that_they_have_read(
    harness: Harness,
) -> None:
    liz, _ = await harness.liz()
    await harness.a.get(f"/Observation?patient={liz.hex()}", who="service")
    events = f"/AuditEvent?patient={liz.hex()}"
    assert b"Observation" not in (await harness.a.get(events)).body
    await harness.a.get(f"/Observation?patient={liz.hex()}")
    await harness.commit_reads()
    assert b"Observation" in (await harness.a.get(events)).body


def test_few_places_use_the_index_without_logging() -> None:
    """New code must use `Context.view`, which shows a person only what has been logged."""
    unlogged = re.compile(r"record_index\.(?:view|type_of|own_entries)\b|\blogged_only=")
    root = Path(patient_searches.__file__).parents[1]
    found = {
        str(path.relative_to(root)): count
        for path in root.rglob("*.py")
        if (count := len(unlogged.findall(path.read_text())))
    }
    assert found == {
        # Lists only real Binaries as the files that are erased with a document, and lets a join
        # open only Patients.
        "services.py": 2,
        "hl7v2/remapping.py": 1,  # Decides which records to skip when messages are mapped again.
        "http/fhir/binaries.py": 1,  # Checks the type after the read is logged.
        # Tells an app only the ID of its own patient's Patient, which it may read.
        "repository/app_patient.py": 1,
        "repository/context.py": 1,
        # Logs a Provenance, hides types in AuditEvents, and decides whether to log a search.
        "repository/ledger_resources.py": 7,
        "repository/patient_searches.py": 1,  # Finds the patients to log.
        "repository/resolving.py": 1,  # Finds the Patient of a pseudonym.
        "repository/search_results.py": 2,  # Looks up Patients.
        "repository/searchsets.py": 1,  # Finds included records, which are then read.
        "repository/integrity.py": 1,  # Logs a record in use.
        "repository/targets.py": 2,  # Logs a wrong type, and finds the Patient of a pseudonym.
        "http/accesses.py": 2,  # Flags accesses for a privacy officer, without the data.
    }


@pytest.mark.guarantee("G18")
@pytest.mark.parametrize("is_cut_off", [False, True])
async def test_unlogged_search_is_not_answered_from_before_a_revocation(
    harness: Harness, monkeypatch: pytest.MonkeyPatch, *, is_cut_off: bool
) -> None:
    liz, wallet = await harness.liz()
    consent = await harness.grant(wallet)
    await harness.b.get(f"/Patient/{liz.hex()}/$everything")
    await harness.b.post("/Observation", observation(f"Patient/{liz.hex()}"))
    await harness.b.post("/Practitioner", {"resourceType": "Practitioner"})
    await harness.a.post("/Practitioner", {"resourceType": "Practitioner"})
    await harness.settled()
    searches = [
        ("service", "/Observation?"),
        ("service", "/Observation?patient.name=Liz&"),
        ("clinician", "/Patient?name=Liz&"),
        ("service", "/Practitioner?"),
    ]

    async def counts() -> list[int]:
        replies = [await harness.b.get(f"{it}_summary=count", who=who) for who, it in searches]
        return [each.document["total"] for each in replies]

    before = await counts()
    assert before[:3] == [2, 2, 1]

    async def confirm() -> bool:
        if not is_cut_off:
            monkeypatch.undo()
            await harness.revoke(wallet, consent)
        return not is_cut_off

    monkeypatch.setattr(harness.b.gateway.chain, "confirm_current", confirm)
    assert await counts() == [1, 0, 0, before[3]]
    history = await harness.b.get("/Observation/_history", who="service")
    assert history.body.count(b'"resourceType":"Observation"') == 1
    assert (b"search.incomplete" in history.body) == is_cut_off


async def test_a_cut_off_node_does_not_report_a_consent_as_active(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    liz, wallet = await harness.liz()
    await harness.grant(wallet)
    await harness.b.get(f"/Patient/{liz.hex()}")
    paths = [f"/{each}?patient={liz.hex()}" for each in ("Consent", "AuditEvent")]
    for search in list(paths):
        found = (await harness.b.get(search)).document["entry"][0]["resource"]
        paths.append(f"/{found['resourceType']}/{found['id']}")

    monkeypatch.setattr(harness.b.gateway.chain, "confirm_current", AsyncMock(return_value=False))
    assert [(await harness.b.get(each)).status for each in paths] == [503] * 4
    assert (await harness.b.get(paths[1], who="auditor")).status == 200

    # Anyone can claim an emergency. The search stays available, for advance directives.
    emergency = {"Purpose-Of-Use": "ETREAT"}
    search, *others = [await harness.b.get(each, headers=emergency) for each in paths]
    assert [each.status for each in others] == [503] * 3
    assert search.status == 200
    assert b'"resourceType":"Consent"' not in search.body
    assert b"search.incomplete" in search.body
