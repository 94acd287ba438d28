"""The access rules of the FHIR routes, and their presence in the OpenAPI document."""

from gateway.http.fhir.routes import FHIR_ROUTES
from tests.gateway.http.harness import Harness
from tests.support.openapi import KEYWORDS, TYPES, schemas_in

NEEDS = {
    "getCapabilities": None,
    "postBundle": "",
    "getFhirSmartConfiguration": None,
    "readBinaryVersion": "r",
    "updateResourceByCondition": "u",
    "patchResource": "ru",
    "patchResourceByCondition": "ru",
    "deleteResourceByCondition": "d",
    "createBinary": "c",
    "readBinary": "r",
    "readEverything": "rs",
    "readEverythingByPost": "rs",
    "readSummary": "rs",
    "readSummaryByPost": "rs",
    "matchPatient": "s",
    "findSummary": "rs",
    "findSummaryByPost": "rs",
    "exportPatients": "r",
    "exportPatientsByPost": "r",
    "exportGroup": "r",
    "exportGroupByPost": "r",
    "getExport": "r",
    "deleteExport": "r",
    "downloadExport": "r",
    "createFhirSubscription": "",
    "listFhirSubscriptions": "",
    "readFhirSubscription": "",
    "deleteFhirSubscription": "",
    "findDocuments": "s",
    "findDocumentsByPost": "s",
    "searchSystemByUrl": "",
    "searchSystemByForm": "",
    "searchPatientByUrl": "",
    "searchPatientByForm": "",
    "searchCompartmentByUrl": "s",
    "searchCompartmentByForm": "s",
    "readSystemHistory": "",
    "readTypeHistory": "s",
    "searchByUrl": "s",
    "searchByForm": "s",
    "validateResource": "r",
    "createResource": "c",
    "readResource": "r",
    "updateResource": "u",
    "deleteResource": "d",
    "readHistory": "r",
    "readVersion": "r",
}
"""The scope letters of each route. Written by hand, so that any change must be confirmed here."""


def test_every_route_requires_its_scope_letters() -> None:
    needs = {
        route.name: None if route.access.public else route.access.fhir.permissions  # type: ignore[union-attr]
        for route in FHIR_ROUTES
    }
    assert needs == NEEDS


async def test_denies_unauthenticated_and_unscoped_callers(harness: Harness) -> None:
    for route in FHIR_ROUTES:
        if NEEDS[route.name] is None:
            continue
        path = route.path.removeprefix("/fhir/R4").replace("{compartment}", "Patient")
        path = path.format(type="Patient", id="1" * 64, version="1", file="Patient")
        unauthenticated = await harness.a.ask(route.method, path, who=None)
        assert (unauthenticated.status, unauthenticated.issue["code"]) == (401, "login"), route.name
        assert unauthenticated.headers["WWW-Authenticate"].startswith("Bearer")
        reply = await harness.a.ask(route.method, path, who="administrator")
        assert (reply.status, reply.reason) == (403, "auth.scope"), route.name


async def test_privacy_officer_reads_only_audit_events(harness: Harness) -> None:
    open_to_them = set()
    for route in FHIR_ROUTES:
        path = route.path.removeprefix("/fhir/R4").replace("{compartment}", "Patient")
        for kind in ("Patient", "AuditEvent"):
            named = path.format(type=kind, id="1" * 64, version="1", file=kind)
            reply = await harness.a.ask(route.method, named, who="auditor")
            if reply.status != 403:
                open_to_them.add((route.name, kind if "{type}" in path else ""))
    assert open_to_them == {
        ("getCapabilities", ""),
        ("postBundle", ""),
        ("getFhirSmartConfiguration", ""),
        *((name, "AuditEvent") for name in ("searchByUrl", "searchByForm", "validateResource")),
        *((name, "AuditEvent") for name in ("readResource", "readHistory", "readVersion")),
        *((name, "AuditEvent") for name in ("searchCompartmentByUrl", "searchCompartmentByForm")),
    }
    entry = {"request": {"method": "GET", "url": "Patient"}}
    batch = {"resourceType": "Bundle", "type": "batch", "entry": [entry]}
    (answered,) = (await harness.a.post("", batch, who="auditor")).document["entry"]
    assert answered["response"]["status"].startswith("403"), "a batch must not bypass scopes"


async def test_openapi_describes_every_fhir_route(harness: Harness) -> None:
    reply = await harness.a.get(harness.a.runner.url + "/openapi.json", who=None)
    paths = reply.document["paths"]
    for route in FHIR_ROUTES:
        operation = paths[route.path][route.method.lower()]
        for status in ("400", "404", "406", "410", "422", "429", "500", "503"):
            assert "application/fhir+json" in operation["responses"][status]["content"]
        assert bool(operation["security"]) == (NEEDS[route.name] is not None)
    for schema in schemas_in(paths):
        assert set(schema) <= KEYWORDS, schema
        assert schema.get("type", "object") in TYPES


async def test_administrator_can_rebuild_the_index(harness: Harness) -> None:
    await harness.liz()
    url = harness.a.runner.url + "/v1/gateway/reindex"
    reply = await harness.a.ask("POST", url, who="administrator")
    assert (reply.status, reply.document) == (200, {"records": 2, "events": 0})
    assert (await harness.a.ask("POST", url, who="clinician")).status == 403
