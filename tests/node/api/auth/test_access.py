"""Calls every route without a token, with the wrong scope and with the right one. Access is denied
unless the route's rule allows it."""

from pathlib import Path

import pytest

from client.wallets.wallet import Wallet
from ledger.schema.discovery import DiscoverySet
from node.api.auth.access import Access, Scope
from node.api.server.app import ROUTES, make_app
from node.api.server.routing import InvalidRouteError, Route, check_table
from tests.node.api.conftest import Node
from tests.node.api.solo import Clock, Consortium, Solo

EVERYONE = (
    "administrator",
    "service",
    "clinician",
    "auditor",
    "device",
    "other_administrator",
    "patient",
)
STAFF = {"administrator", "service", "clinician", "auditor", "other_administrator"}
SUBMITTERS = {*STAFF, "device", "patient"}
ANY_OPERATOR = {"administrator", "service", "other_administrator"}
OPERATORS = {"administrator", "service"}
PUBLIC = {
    "/v1/network",
    "/app",
    "/app/demo.json",
    "/app/{file}",
    "/healthz",
    "/readyz",
    "/openapi.json",
    "/docs",
    *(f"/v1/cosignings/{{code}}{step}" for step in ("", "/card", "/signature", "/cancel", "/time")),
    "/v1/key-changes/{change}",
    "/.well-known/smart-configuration",
    "/auth/token",
    "/auth/token/{chain}/{member}",
}
ALLOWED = {
    "submitTransaction": SUBMITTERS,
    "submitBatch": SUBMITTERS,
    "getTransaction": SUBMITTERS,
    "getReceipt": SUBMITTERS,
    "listBlocks": STAFF,
    "getBlock": OPERATORS,
    "getChain": OPERATORS,
    "listStaff": ANY_OPERATOR,
    "getStateEntry": OPERATORS,
    "putAttachment": SUBMITTERS,
    "getAttachment": STAFF | {"patient"},
    "listRecords": STAFF | {"patient"},
    "getRecord": STAFF | {"patient"},
    "listVersions": STAFF | {"patient"},
    "listCategories": STAFF | {"patient"},
    "getCategory": STAFF | {"patient"},
    "listConsents": STAFF | {"patient"},
    "getConsent": STAFF | {"patient"},
    "listAccessRequests": STAFF | {"patient"},
    "listKeyGrants": STAFF | {"patient"},
    "listAppointments": STAFF | {"patient"},
    "listProxies": STAFF | {"patient"},
    "listEmergencies": STAFF | {"patient"},
    "listEmergencyAccesses": STAFF | {"patient"},
    "listCarePlans": STAFF | {"patient"},
    "listPlanVersions": STAFF | {"patient"},
    "listGoalReports": STAFF | {"patient"},
    "listErasures": STAFF | {"patient"},
    "getIdentity": STAFF | {"patient"},
    "listIdentityChanges": STAFF | {"patient"},
    "getIdentityChange": STAFF | {"patient"},
    "listOpenIdentityChanges": ANY_OPERATOR | {"auditor"},
    "openCosigning": SUBMITTERS,
    "postCosigningDraft": SUBMITTERS,
    "listHolds": STAFF | {"patient"},
    "listAccesses": STAFF | {"patient"},
    "explainRecordDecision": STAFF | {"patient"},
    "explainCategoryDecision": STAFF | {"patient"},
    "getFindable": STAFF | {"patient"},
    "getDiscoveryMembers": STAFF | {"patient"},
    "listQuestions": {"auditor"},
    "listReviewsDue": {"auditor"},
    "listUnreviewed": {"auditor"},
    "listSignedRequests": {"auditor"},
    "listTransfers": {"auditor"},
    "listIncomingTransfers": STAFF,
    "countStaffAccesses": {"auditor"},
    "listCases": {"auditor"},
    "listPendingErasures": ANY_OPERATOR | {"auditor"},
    "listActiveHolds": ANY_OPERATOR | {"auditor"},
    "getGenesis": SUBMITTERS,
    "getTimeProof": SUBMITTERS,
    "getHistoryProof": SUBMITTERS,
    "listOpenDisputes": {"auditor"},
    "listStaffAccesses": {"auditor"},
    "getFindings": STAFF,
    "checkEvents": SUBMITTERS,
    "getVerdict": STAFF,
    "getItem": STAFF,
    "getContainers": STAFF,
    "getHolds": STAFF,
    "traceItem": STAFF,
    "listExports": STAFF,
    "listHolders": STAFF,
    "getProduct": STAFF,
    "getParty": STAFF,
    "listShipments": STAFF,
    "listRecalls": STAFF,
    "getRecall": STAFF,
    "listDispensings": STAFF,
    "listOutcomes": STAFF,
    "listVerifications": STAFF,
    "listStock": STAFF,
    "exportStock": STAFF,
    "getGroupStock": STAFF,
    "listNotices": STAFF,
    "listSupplyAlerts": STAFF,
    "listMembers": SUBMITTERS,
    "listOrganizations": SUBMITTERS,
    "listProposals": STAFF,
    "getProposal": STAFF,
    "getPrincipal": SUBMITTERS,
    "streamEvents": STAFF | {"patient"},
    "getStatus": STAFF,
    "getTime": SUBMITTERS,
    "getReadiness": STAFF,
    "listEvidence": OPERATORS,
    "getConsensus": OPERATORS,
    "getActivity": OPERATORS,
    "getPeers": OPERATORS,
    "reindexGateway": OPERATORS,
    "getMetrics": OPERATORS,
    "advanceClock": OPERATORS,
    "getFaults": OPERATORS,
    "setFaults": OPERATORS,
}
"""Written by hand on purpose, so that every change to an access rule is made twice."""

GUARDED = [route for route in ROUTES if not (route.access and route.access.public)]


def path_of(route: Route) -> str:
    path = route.path
    for parameter in route.parameters:
        digits = 32 if parameter.name in {"owner", "category", "author"} else 64
        if route.name in {"getPrincipal", "getProposal"}:
            digits = 32
        if route.name == "getConsent":
            digits = 96
        path = path.replace(f"{{{parameter.name}}}", "0" * digits)
    return path


def test_only_the_listed_routes_are_public() -> None:
    public = {route.path for route in ROUTES if route.access and route.access.public}
    assert public == PUBLIC
    assert {route.name for route in GUARDED} == set(ALLOWED), (
        "ALLOWED needs a row for each route that is not public"
    )


@pytest.mark.guarantee("C1")
@pytest.mark.parametrize("route", GUARDED, ids=lambda route: route.name)
async def test_protected_routes_deny_missing_and_invalid_tokens(node: Node, route: Route) -> None:
    for headers in ({}, {"Authorization": "Bearer x"}, {"Authorization": "Basic eDp4"}):
        reply = await node.ask(route.method, path_of(route), headers=headers)
        assert reply.status == 401
        assert reply.headers["WWW-Authenticate"].startswith("Bearer")


@pytest.mark.guarantee("P5", "C1")
async def test_every_route_admits_exactly_the_expected_callers(node: Node) -> None:
    registration, _ = node.transactions.register(node.cast.patient)
    await node.solo.committed_now(registration)
    builder = node.transactions.builder(node.cast.administrator)
    builder.add(DiscoverySet(node.cast.administrator.author, True))  # For `listQuestions`.
    await node.solo.committed_now(node.transactions.finish(builder))
    for name in EVERYONE:
        wallet: Wallet = getattr(node.cast, name)
        for route in GUARDED:
            if route.name == "streamEvents" and name in ALLOWED[route.name]:
                continue  # An endless stream, covered by test_events.
            reply = await node.ask(route.method, path_of(route), wallet=wallet)
            denied = reply.status == 403
            assert denied is (name not in ALLOWED[route.name]), (name, route.name, reply.body)
            assert reply.status < 500


async def test_patient_sees_own_records_and_cannot_detect_others(
    node: Node,
) -> None:
    mine, my_records = node.transactions.register(node.cast.patient, b'{"a":1}')
    await node.solo.committed_now(mine)
    theirs, their_records = node.transactions.register(node.cast.other_patient, b'{"b":1}')
    await node.solo.committed_now(theirs)
    own, other = node.cast.patient.principal.hex(), node.cast.other_patient.principal.hex()
    for path, foreign, nowhere in (
        (f"/v1/patients/{own}/records", f"/v1/patients/{other}/records", "/v1/patients/{}/records"),
        (
            f"/v1/records/{my_records[0].hex()}",
            f"/v1/records/{their_records[0].hex()}",
            "/v1/records/{0}{0}",
        ),
        (
            f"/v1/records/{my_records[0].hex()}/versions",
            f"/v1/records/{their_records[0].hex()}/versions",
            "/v1/records/{0}{0}/versions",
        ),
        (
            f"/v1/patients/{own}/categories",
            f"/v1/patients/{other}/categories",
            "/v1/patients/{}/categories",
        ),
        (
            f"/v1/patients/{own}/consents",
            f"/v1/patients/{other}/consents",
            "/v1/patients/{}/consents",
        ),
        (
            f"/v1/patients/{own}/accesses",
            f"/v1/patients/{other}/accesses",
            "/v1/patients/{}/accesses",
        ),
        *(
            (
                f"/v1/patients/{own}/{what}",
                f"/v1/patients/{other}/{what}",
                f"/v1/patients/{{}}/{what}",
            )
            for what in (
                *("requests", "key-grants", "proxies", "emergencies", "careplans", "erasures"),
                "holds",
            )
        ),
        (
            f"/v1/records/{my_records[0].hex()}/decision",
            f"/v1/records/{their_records[0].hex()}/decision",
            "/v1/records/{0}{0}/decision",
        ),
        (
            f"/v1/patients/{own}/categories/{'0' * 32}/{'0' * 32}/decision",
            f"/v1/patients/{other}/categories/{'0' * 32}/{'0' * 32}/decision",
            "/v1/patients/{0}/categories/{0}/{0}/decision",
        ),
        (f"/v1/principals/{own}", f"/v1/principals/{other}", "/v1/principals/{}"),
    ):
        assert (await node.get(path, node.cast.patient)).status == 200
        failure_of = await node.get(foreign, node.cast.patient)
        unknown = await node.get(nowhere.format("0" * 32), node.cast.patient)
        assert failure_of.status == 404
        assert failure_of.body == unknown.body
        assert (await node.get(foreign, node.cast.clinician)).status == 200


async def test_token_has_only_the_requested_scopes(node: Node) -> None:
    reply = await node.sign_in(node.assertion(node.cast.administrator), scope="ledger.read")
    assert reply.document["scope"] == "ledger.read"
    headers = {"Authorization": f"Bearer {reply.document['access_token']}"}
    assert (await node.get("/v1/members", headers=headers)).status == 200
    assert (await node.get("/v1/peers", headers=headers)).status == 403


async def test_another_members_administrator_cannot_operate_this_node(node: Node) -> None:
    reply = await node.sign_in(node.assertion(node.cast.other_administrator))
    assert reply.document["scope"] == "ledger.common ledger.submit organization.read records.read"
    reply = await node.sign_in(node.assertion(node.cast.other_administrator), scope="node.operate")
    assert (reply.status, reply.document["error"]) == (400, "invalid_scope")


def test_route_without_an_access_rule_prevents_startup(
    consortium: Consortium, tmp_path: Path
) -> None:
    clock = Clock()
    solo = Solo(consortium, tmp_path, clock)
    forgotten = Route(
        "GET", "/v1/new", "new", "Something new", ROUTES[0].respond, responses=ROUTES[0].responses
    )
    empty = Route(
        "GET", "/v1/new", "new", "Something new", ROUTES[0].respond, Access(), ROUTES[0].responses
    )
    for route in (forgotten, empty):
        with pytest.raises(InvalidRouteError, match="has no access rule"):
            make_app(solo, development=False, clock=clock, routes=[*ROUTES, route])
    solo.close()


def test_duplicate_or_contradictory_route_prevents_startup() -> None:
    check_table(ROUTES)
    with pytest.raises(InvalidRouteError, match="twice"):
        check_table([*ROUTES, ROUTES[0]])
    both = Access(frozenset({Scope.LEDGER_READ}), public=True)
    route = Route("GET", "/x", "x", "x", ROUTES[0].respond, both, ROUTES[0].responses)
    with pytest.raises(InvalidRouteError, match="public but requires scopes"):
        check_table([route])


async def test_links_are_cut_in_development_only(
    node: Node, consortium: Consortium, tmp_path: Path
) -> None:
    operator = node.cast.administrator
    for latency_ms, status, field in ((1, 422, "links[0]"), (5_001, 400, "links[0].latency_ms")):
        link = {"member": "nobody", "state": "cut", "latency_ms": latency_ms, "bytes_per_s": None}
        body = {"links": [link], "lose_response": None}
        reply = await node.ask("PUT", "/v1/dev/faults", wallet=operator, json=body)
        assert (reply.status, reply.document["field"]) == (status, field)
    solo = Solo(consortium, tmp_path / "other", Clock())
    app = make_app(solo, development=False, clock=Clock())
    assert not any(each.canonical.startswith("/v1/dev/") for each in app.router.resources())
    solo.close()
