"""Tests the access rules of the EPCIS routes and their OpenAPI description."""

from gateway.http.epcis.routes import EPCIS_ROUTES
from node.api.auth.access import Scope
from node.api.server.limits import URL_BYTES_MAX
from tests.gateway.epcis.epcis_client import EpcisClient, Harness, members_in, problem
from tests.support.openapi import KEYWORDS, TYPES, schemas_in

CAPTURE = {"captureEvents", "listCaptureJobs", "getCaptureJob", "captureEvent"}
ROOT = {"getEpcisRoot", "getEpcisRootSlash", "releasePageToken"}
"""The routes that callers with either scope may use."""
PATHS = {
    "",
    "/",
    "/capture",
    "/capture/{captureID}",
    "/events",
    "/events/{eventID}",
    "/shipments/{eventID}",
    *(
        f"/{many}{rest}"
        for many, one in (
            ("eventTypes", "eventType"),
            ("epcs", "epc"),
            ("bizSteps", "bizStep"),
            ("bizLocations", "bizLocation"),
            ("readPoints", "readPoint"),
            ("dispositions", "disposition"),
        )
        for rest in ("", f"/{{{one}}}", f"/{{{one}}}/events")
    ),
    "/queries",
    "/queries/{queryName}",
    "/queries/{queryName}/events",
    "/queries/{queryName}/subscriptions",
    "/queries/{queryName}/subscriptions/{subscriptionID}",
    "/nextPageToken/{token}",
}
"""Deliberately written by hand, so that any change to the route table must be confirmed here."""


def test_serves_every_standard_path() -> None:
    assert {route.path.removeprefix("/epcis") for route in EPCIS_ROUTES} == PATHS


def test_every_route_declares_its_scope() -> None:
    for route in EPCIS_ROUTES:
        assert route.access is not None
        if route.name in CAPTURE:
            assert route.access.scopes == {Scope.EPCIS_CAPTURE}, route.name
        elif route.name in ROOT or route.method == "OPTIONS":
            assert route.access.scopes == {Scope.EPCIS_CAPTURE, Scope.EPCIS_QUERY}, route.name
        else:
            assert route.access.scopes == {Scope.EPCIS_QUERY}, route.name


def _path(pattern: str) -> str:
    return "/".join(
        "0" * 32 if part.startswith("{") else part for part in pattern.split("/")
    ).removeprefix("/epcis")


async def test_denies_callers_without_the_scope(harness: Harness) -> None:
    for route in EPCIS_ROUTES:
        client = EpcisClient(harness.a, "auditor")
        unauthenticated = await client.request(route.method, _path(route.path), who=None)
        found = problem(unauthenticated)
        assert (unauthenticated.status, found["type"]) == (401, "epcisException:SecurityException")
        assert unauthenticated.headers["WWW-Authenticate"].startswith("Bearer")
        if route.name in CAPTURE:
            reply = await client.request(route.method, _path(route.path))
            assert (reply.status, problem(reply)["code"]) == (403, "auth.scope"), route.name
        elif route.access is not None and route.access.scopes == {Scope.EPCIS_QUERY}:
            narrow = "system/epcis.capture"
            reply = await client.request(
                route.method, _path(route.path), who="service", scope=narrow
            )
            assert (reply.status, problem(reply)["code"]) == (403, "auth.scope"), route.name


async def test_options_reports_capabilities(harness: Harness) -> None:
    client = EpcisClient(harness.a, "auditor")
    for path in sorted(PATHS):
        reply = await client.request("OPTIONS", _path(f"/epcis{path}"))
        assert reply.status == 204, path
        allowed = set(reply.headers["Allow"].split(", "))
        assert allowed == {
            route.method for route in EPCIS_ROUTES if route.path == f"/epcis{path}"
        }, path
        for name in ("GS1-EPCIS-Version", "GS1-EPCIS-Min", "GS1-EPCIS-Max", "GS1-CBV-Version"):
            assert reply.headers[name] == "2.0"
        for name in ("GS1-CBV-Min", "GS1-CBV-Max", "GS1-EPC-Format", "GS1-CBV-XML-Format"):
            assert reply.headers[name]
        assert reply.headers["GS1-Extensions"]
        assert reply.headers["GS1-Vendor-Version"].startswith("medlock-")
        if path in {"", "/", "/capture"}:
            assert reply.headers["GS1-EPCIS-Capture-Limit"]
            assert reply.headers["GS1-EPCIS-Capture-File-Size-Limit"]
            assert reply.headers["GS1-Capture-Error-Behaviour"] == "all"


async def test_rejects_other_methods_and_unexpected_bodies(harness: Harness) -> None:
    client = EpcisClient(harness.a)
    reply = await client.request("PUT", "/capture")
    assert (reply.status, problem(reply)["code"]) == (405, "http.method_not_allowed")
    assert "POST" in reply.headers["Allow"]
    reply = await client.request("GET", "/events", data=b"{}")
    assert (reply.status, problem(reply)["code"]) == (400, "http.unexpected_body")
    everything = await client.get("")
    assert set(members_in(everything)) >= {"capture", "events", "epcs", "queries"}


async def test_overlong_url_error_uses_each_interfaces_format(
    harness: Harness,
) -> None:
    long = "x" * URL_BYTES_MAX
    client = EpcisClient(harness.a)
    reply = await client.get(f"/events?EQ_bizStep={long}")
    assert (reply.status, problem(reply)["type"]) == (414, "epcisException:URITooLongException")
    fhir = await harness.a.get(f"/Patient?name={long}")
    assert (fhir.status, fhir.reason) == (414, "http.url_too_long")
    node = await harness.a.ask("GET", f"{harness.a.runner.url}/openapi.json?x={long}", who=None)
    assert (node.status, node.document["code"]) == (414, "http.url_too_long")
    longest = await client.get(f"/events?EQ_bizStep={'x' * (URL_BYTES_MAX - 30)}")
    assert (longest.status, problem(longest)["code"]) == (400, "epcis.wrong_value")


async def test_openapi_describes_every_route(harness: Harness) -> None:
    url = harness.a.runner.url + "/openapi.json"
    paths = (await EpcisClient(harness.a).get(url, who=None)).document["paths"]
    for route in EPCIS_ROUTES:
        operation = paths[route.path][route.method.lower()]
        for status in ("400", "404", "406", "414", "422", "429", "500", "503"):
            assert "application/problem+json" in operation["responses"][status]["content"]
        assert operation["security"]
    for schema in schemas_in({path: paths[path] for path in paths if path.startswith("/epcis")}):
        assert set(schema) <= KEYWORDS, schema
        assert schema.get("type", "object") in TYPES
