"""Every caller gets the ledger's decision through every route, and each read is logged first.

Types and interactions come from the CapabilityStatement, and the rest from the route table. The
test fails for any of them that has no row here.
"""

from itertools import product
from typing import Any

import pytest

from client.builder import Provision
from gateway.fhir.identity import to_consent
from gateway.fhir.ownership import ADMINISTRATIVE_TYPES
from gateway.http.fhir.routes import FHIR_ROUTES
from gateway.http.routes import PATIENT_ROUTES, RECORD_ROUTES
from gateway.repository.ledger_resources import LEDGER_TYPES
from ledger.access import patient_queries
from ledger.access.care_relationships import is_grantee, may_know_of
from ledger.access.decision import READER_KINDS
from ledger.ids import organization_owner
from ledger.schema.fields import Purpose
from tests.gateway.http.decision_table import MARK, PURPOSES, Person, Table, decision_table
from tests.gateway.http.exports import allow, download, finished
from tests.gateway.http.harness import Harness, Reply, patient
from tests.gateway.http.sample_resources import ABOUT_LIZ, document

ROUTE_OF = {
    "read": "readResource",
    "vread": "readVersion",
    "history-instance": "readHistory",
    "search-type": "searchByUrl",
}
"""The route for each read interaction."""
WRITING = {"create", "update", "patch", "delete"}
READING: dict[str, tuple[str, str, Any]] = {
    "readResource": ("GET", "/{type}/{id}", None),
    "readVersion": ("GET", "/{type}/{id}/_history/1", None),
    "readHistory": ("GET", "/{type}/{id}/_history", None),
    "searchByUrl": ("GET", "/{type}?_id={id}", None),
    "searchByForm": ("POST", "/{type}/_search", {"_id": "{id}"}),
    "postBundle": ("POST", "", "{type}/{id}"),
    "postBundle/search": ("POST", "/", "{type}?_id={id}"),
    "readEverything": ("GET", "/Patient/{owner}/$everything?_type={type}", None),
    "readEverythingByPost": ("POST", "/Patient/{owner}/$everything?_type={type}", None),
    "readSummary": ("GET", "/Patient/{owner}/$summary", None),
    "readSummaryByPost": ("POST", "/Patient/{owner}/$summary", None),
    "findSummary": ("GET", "/Patient/$summary?identifier=urn:hospital-a|Liz-1", None),
    "findSummaryByPost": ("POST", "/Patient/$summary?identifier=urn:hospital-a|Liz-1", None),
    "searchSystemByUrl": ("GET", "?_id={id}", None),
    "searchSystemByForm": ("POST", "/_search", {"_id": "{id}", "_type": "Goal,{type}"}),
    "searchPatientByUrl": ("GET", "/Patient/{owner}/*?_id={id}", None),
    "searchPatientByForm": ("POST", "/Patient/{owner}/_search", {"_id": "{id}"}),
    "searchCompartmentByUrl": ("GET", "/Patient/{owner}/{type}", None),
    "searchCompartmentByForm": ("POST", "/Patient/{owner}/{type}/_search", {"_id": "{id}"}),
    "findDocuments": ("GET", "/DocumentReference/$docref?patient={owner}", None),
    "findDocumentsByPost": ("POST", "/DocumentReference/$docref?patient={owner}", None),
    "readTypeHistory": ("GET", "/{type}/_history", None),
    "readSystemHistory": ("GET", "/_history", None),
    "readBinary": ("GET", "/Binary/{id}", None),
    "readBinaryVersion": ("GET", "/Binary/{id}/_history/1", None),
    "readContent": ("GET", "/v1/records/{id}/content?purpose={purpose}", None),
}
"""The request for one resource through each route: method, path, and a form or batch URL."""
EXPORTING = {
    "exportPatients": ("GET", "/Patient/$export"),
    "exportPatientsByPost": ("POST", "/Patient/$export"),
    "exportGroup": ("GET", "/Group/consenting/$export"),
    "exportGroupByPost": ("POST", "/Group/registered/$export"),
}
"""The requests that start an export. Each is followed by the routes in `OF_EXPORT`."""
OF_EXPORT = {"getExport", "downloadExport", "deleteExport"}
LISTING = {"readTypeHistory", "readSystemHistory"}
"""Routes that name no patient, and so are for services only."""
NOT_READING = {
    *("getCapabilities", "createBinary", "validateResource", "createResource", "updateResource"),
    *("deleteResource", "listDuplicates", "mergePatients", "joinPatients", "separatePatients"),
    *("readNote", "readReference", "getFhirSmartConfiguration"),
    *("updateResourceByCondition", "deleteResourceByCondition"),
    *("patchResource", "patchResourceByCondition", "listDoubtful"),
    # These open no record. For what a subscription reads later, see test_subscriptions.py.
    *("createFhirSubscription", "listFhirSubscriptions"),
    *("readFhirSubscription", "deleteFhirSubscription"),
    "matchPatient",  # It opens no record. See test_match.py.
}
"""Routes tested elsewhere: identity in `test_repairs` and `test_undone_merges`, notes and
references in `test_records`, and information leaks through writes in `test_patch`."""


def test_every_route_has_a_row() -> None:
    routes = {each.name for each in (*FHIR_ROUTES, *RECORD_ROUTES, *PATIENT_ROUTES)}
    reading = {each.partition("/")[0] for each in READING}
    assert routes == reading | EXPORTING.keys() | OF_EXPORT | NOT_READING


async def request_as(person: Person, route: str, purpose: Purpose, **names: str) -> Reply:
    method, path, body = READING[route]
    path = path.format(**names, purpose=purpose)
    headers = {"Purpose-Of-Use": purpose, "Accept": "application/fhir+json"}
    request: dict[str, Any] = {}
    if isinstance(body, dict):
        request["data"] = {name: value.format(**names) for name, value in body.items()}
    elif body is not None:
        entry = {"request": {"method": "GET", "url": body.format(**names)}}
        request["resource"] = {"resourceType": "Bundle", "type": "batch", "entry": [entry]}
    if path.startswith("/v1"):
        path, headers = person.hospital.runner.url + path, {}
    return await person.hospital.ask(method, path, who=person.kind, headers=headers, **request)


@pytest.fixture
async def table(harness: Harness) -> Table:
    return await decision_table(harness)


async def rows(table: Table) -> list[tuple[str, str, str]]:
    """Returns (type, id, route) for every patient read that the CapabilityStatement announces."""
    harness = table.harness
    binary = {
        "resourceType": "Binary",
        "contentType": "text/plain",
        "securityContext": {"reference": f"Patient/{table.liz.hex()}"},
        "data": MARK,
    }
    made = await harness.a.post("/Binary", binary)
    assert made.status == 201, made.body
    assert (await harness.a.post("/Bundle", document(patient("Liz"), title=MARK))).status == 201
    ids = {"Binary": made.headers["Location"].split("/")[-3]}
    whole = await harness.a.get(f"/Patient/{table.liz.hex()}/$everything", who="service")
    ids |= {each["resourceType"]: each["id"] for each in whole.resources}
    statement = (await harness.a.get("/metadata", who=None)).document
    found = []
    for each in statement["rest"][0]["resource"]:
        kind, codes = each["type"], {one["code"] for one in each["interaction"]}
        codes.discard("history-type")  # tested with one type, below
        if kind in ADMINISTRATIVE_TYPES | LEDGER_TYPES | {"Subscription"}:
            continue
        assert kind in ABOUT_LIZ or kind in {"Binary", "Bundle"}, f"sample_resources has no {kind}"
        assert codes <= ROUTE_OF.keys() | WRITING, f"no row for one of {codes}"
        routes = [ROUTE_OF[code] for code in sorted(codes - WRITING)]
        found += [(kind, ids[kind], route) for route in routes]
    once = READING.keys() - ROUTE_OF.values() - {"readBinary", "readBinaryVersion"}
    for route in sorted(once):
        kind = "DocumentReference" if route.startswith("findDocuments") else "Observation"
        found.append((kind, ids[kind], route))
    return [*found, ("Binary", ids["Binary"], "readBinary")]


@pytest.mark.guarantee("P4", "P13", "P19", "C1")
@pytest.mark.long
@pytest.mark.gate
async def test_every_caller_gets_the_ledgers_decision_and_is_logged_first(table: Table) -> None:
    permitted_callers = set()
    for kind, fhir_id, route in await rows(table):
        record = bytes.fromhex(fhir_id)
        for person in table.people:
            for purpose in PURPOSES:
                table.new_accesses()
                where = (kind, route, person.hospital.member, person.kind, purpose)
                names = {"type": kind, "id": fhir_id, "owner": table.liz.hex()}
                reply = await request_as(person, route, purpose, **names)
                permitted = table.is_permitted(person, record, purpose)
                permitted &= route not in LISTING or person.kind == "service"
                assert (MARK in reply.body.decode()) == permitted, (where, reply.status, reply.body)
                assert table.is_logged(person, record, purpose) == permitted, where
                if permitted:
                    permitted_callers.add((person.hospital.member, person.kind, purpose))
    assert permitted_callers == {
        ("hospital-a", "clinician", "TREAT"),
        *(("hospital-a", "service", purpose) for purpose in PURPOSES),
        *(("hospital-b", kind, "HRESCH") for kind in READER_KINDS),
    }


@pytest.mark.guarantee("G5")
@pytest.mark.slow
@pytest.mark.gate
async def test_every_export_gets_the_ledgers_decision_and_is_logged_first(table: Table) -> None:
    """Only services can export."""
    found = await table.harness.a.get(f"/Observation?patient={table.liz.hex()}")
    record, exporters = bytes.fromhex(found.resources[0]["id"]), set()
    for (route, (method, path)), person, purpose in product(
        EXPORTING.items(), table.people, PURPOSES
    ):
        site, where = person.hospital, (route, person.name, purpose)
        table.new_accesses()
        allow(site, purpose)
        started = await site.ask(method, f"{path}?_type=Observation", who=person.kind)
        if person.kind != "service" or purpose == "ETREAT":
            assert (started.status, table.new_accesses()) == (403, []), where
            continue
        files = (await finished(site, started)).document["output"]
        is_logged = bool(table.new_accesses())
        is_member = "registered" not in path or site is table.harness.a
        is_member &= "consenting" not in path or purpose == "HRESCH"
        permitted = is_member and table.is_permitted(person, record, purpose)
        assert bool(await download(site, files)) == is_logged == permitted, where
        status = started.headers["Content-Location"]
        for other in site.staff.keys() - {"service"}:
            for verb, url in (
                ("GET", status),
                ("GET", f"{status}/Observation"),
                ("DELETE", status),
            ):
                assert (await site.ask(verb, url, who=other)).status == 403, (where, other)
        exporters |= {(site.member, purpose)} if permitted else set()
    assert exporters == {
        ("hospital-a", "TREAT"),
        ("hospital-a", "HRESCH"),
        ("hospital-b", "HRESCH"),
    }


@pytest.mark.guarantee("P4", "P26")
@pytest.mark.slow
@pytest.mark.gate
async def test_ledger_resources_require_a_care_relationship(
    table: Table,
) -> None:
    """Hospital B may do research on Liz, but has no relationship with Ann. No record is opened, so
    nothing is logged."""
    harness = table.harness
    ann = bytes.fromhex((await harness.a.post("/Patient", patient("Ann"))).document["id"])
    builder = harness.builder(harness.wallet(ann[:16]))
    builder.grant_consent(ann[:16], organization_owner("wholesaler"), Provision("deny"))
    await harness.finish(builder)
    state, at_ms = harness.solo.store.state, harness.a.gateway.chain.next_block_ms()
    permitted_callers = set()
    for name, owner in (("Liz", table.liz), ("Ann", ann[:16])):
        about = f"patient={owner.hex()}"
        await harness.a.get(f"/Patient/{owner.hex()}")
        for kind in sorted(LEDGER_TYPES):
            (first, *_) = (await harness.a.get(f"/{kind}?{about}", who="service")).resources
            for person in table.people:
                wallet = person.wallet
                known = may_know_of(state, wallet.principal, owner, at_ms)
                readers = READER_KINDS
                if kind == "AuditEvent":
                    readers += ("auditor",)
                elif kind == "Consent":
                    consent = to_consent(first["id"])
                    assert consent is not None
                    known |= is_grantee(consent, wallet.principal, person.hospital.member)
                else:
                    record = bytes.fromhex(first["target"][0]["reference"].split("/")[1])
                    known = table.is_permitted(person, record, "TREAT")
                table.new_accesses()
                for route in (ROUTE_OF["read"], ROUTE_OF["search-type"]):
                    names = {"type": kind, "id": first["id"]}
                    reply = await request_as(person, route, "TREAT", **names)
                    found = [reply.document, *reply.resources] if reply.status == 200 else []
                    is_shown = first["id"] in {each.get("id") for each in found}
                    where = (name, kind, route, person.hospital.member, person.kind)
                    assert is_shown == (known and person.kind in readers), (where, reply.body)
                    if is_shown:
                        permitted_callers.add((name, kind, person.hospital.member))
                # A Provenance reveals its record's type, which makes it a read.
                readers_logged = {each.actor for each in table.new_accesses()}
                assert readers_logged <= ({wallet.principal} if kind == "Provenance" else set())
    own = {(name, kind, "hospital-a") for name in ("Liz", "Ann") for kind in LEDGER_TYPES}
    assert permitted_callers == own | {
        ("Liz", "AuditEvent", "hospital-b"),
        ("Liz", "Consent", "hospital-b"),
    }


@pytest.mark.guarantee("P19")
@pytest.mark.slow
@pytest.mark.gate
async def test_without_a_quorum_each_read_is_logged_locally_first(
    table: Table,
) -> None:
    harness = table.harness
    log, state = harness.a.gateway.local_log, harness.solo.store.state
    people = {each.name: each for each in table.people}
    reads = await rows(table)
    harness.a.solo.is_ready = False
    try:
        for kind, fhir_id, route in reads:
            reader = people["hospital-a-service" if route in LISTING else "hospital-a-clinician"]
            before = len(log.pending(patient_queries.local_log(state, "hospital-a")))
            names = {"type": kind, "id": fhir_id, "owner": table.liz.hex()}
            reply = await request_as(reader, route, "TREAT", **names)
            assert MARK in reply.body.decode(), (kind, route, reply.body)
            lines = log.pending(patient_queries.local_log(state, "hospital-a"))[before:]
            assert {(each.actor, each.purpose) for each in lines} == {
                (reader.wallet.principal, "TREAT")
            }, (kind, route)
    finally:
        harness.a.solo.is_ready = True
