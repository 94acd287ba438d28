"""Every route about a patient agrees with the ledger's access decision: a caller who could read
nothing of a patient gets the same response as for a patient who does not exist.

The test covers all declared routes. A route with a new first path segment makes it fail until that
segment is classified as about patients or not.
"""

from typing import Any, get_args

import pytest

from cli.supply import api_ledger
from client.builder import Provision, ProxyScope
from client.capture import duplicates, preparing
from client.wallets.wallet import Wallet, card, new_wallet
from ledger.access import patient_queries
from ledger.access.decision import Actor
from ledger.access.task_queries import identity_changes
from ledger.ids import organization_owner
from ledger.schema.care import EMERGENCY
from ledger.schema.custodians import KEY_HEIRS
from ledger.schema.fields import Purpose
from ledger.schema.goods import PARTY
from ledger.schema.identity import PARAMETERS
from ledger.schema.record import RECORD, SCOPE
from ledger.schema.table import Table
from node.api.server.app import ROUTES
from node.api.server.routing import Route
from tests.node.api.conftest import Node, Reply
from tests.node.api.helpers import committed, with_a_record

ABOUT_PATIENTS = {"patients", "records", "consents", "careplans", "identity-changes"}
ABOUT_OTHER_THINGS = {
    "activity",
    "chain",
    "cosignings",
    "discovery",
    "emergencies",
    "genesis",
    "history",
    "key-changes",
    "network",
    "stock.csv",
    *("transactions", "receipts", "blocks", "state", "attachments", "members", "proposals"),
    *("principals", "events", "status", "time", "readiness", "evidence", "consensus", "peers"),
    *("gateway", "dev", "organizations", "items", "products", "parties"),
    *("shipments", "recalls", "lots", "verifications", "alerts", "supply", "stock", "notices"),
}
"""`state`, `events` and `receipts` have their own tests below. `organizations` is for privacy
officers (`test_privacy`), and `discovery` names no patient (`test_hiding`). An emergency lets its
reviewers know of the patient, so `emergencies` has its own test (`test_persons`)."""
TABLE = [
    route
    for route in ROUTES
    if route.path.startswith("/v1/") and route.path.split("/")[2] in ABOUT_PATIENTS
]


def test_every_route_is_classified_as_about_patients_or_not() -> None:
    words = {route.path.split("/")[2] for route in ROUTES if route.path.startswith("/v1/")}
    assert words - ABOUT_PATIENTS - ABOUT_OTHER_THINGS == set()
    assert all(
        route.path.split("/")[2] in ABOUT_PATIENTS
        for route in ROUTES
        if {"owner", "category"} & {each.name for each in route.parameters}
    )


async def enrolled(node: Node, administrator: Wallet, kind: Any = "clinician") -> Wallet:
    rng = node.solo.consortium.random
    wallet = new_wallet(kind, administrator.organization, rng)
    builder = node.transactions.builder(administrator)
    builder.enroll(card(wallet))
    await committed(node, builder)
    return wallet


@pytest.fixture
async def people(node: Node) -> dict[str, Wallet]:
    cast = node.cast
    return {
        "patient": cast.patient,
        "proxy": cast.proxy,
        "another patient": cast.other_patient,
        "own clinician": cast.clinician,
        "own auditor": cast.auditor,
        "administrator": cast.administrator,
        "service": cast.service,
        "clinician without consent": await enrolled(node, cast.other_administrator),
        "clinician with consent": await enrolled(node, cast.other_administrator),
        "administrator elsewhere": cast.other_administrator,
        "wholesaler's administrator": cast.wholesaler,
        "wholesaler's service": await enrolled(node, cast.wholesaler, "service"),
        "auditor elsewhere": await enrolled(node, cast.other_administrator, "auditor"),
        "wholesaler's clinician": await enrolled(node, cast.wholesaler),
    }


def is_permitted(node: Node, wallet: Wallet, record: bytes) -> bool:
    """Returns whether the ledger's decision lets `wallet` read the patient's only record."""
    with node.solo.store.snapshot() as state:
        target = patient_queries.target(state, record)
        assert target is not None
        actor = Actor(wallet.principal, wallet.organization)
        return any(
            patient_queries.decision(state, actor, target, purpose, node.clock.now_ms).permit
            for purpose in get_args(Purpose)
        )


@pytest.mark.guarantee("P4", "P13", "P14", "P26")
async def test_caller_without_access_cannot_detect_the_patient(
    node: Node, people: dict[str, Wallet]
) -> None:
    owner, record = await with_a_record(node)
    other, _ = node.transactions.register(node.cast.other_patient)
    assert (await node.solo.committed_now(other)).ok
    patient = node.cast.patient
    builder = node.transactions.builder(patient)
    grantee = people["clinician with consent"].principal
    consent = builder.grant_consent(patient.principal, grantee, Provision(purposes=("HRESCH",)))
    proxy = node.cast.proxy
    builder.appoint_proxy(card(proxy), proxy.signing_key, ProxyScope(("read",)), new=True)
    await committed(node, builder)
    builder = node.transactions.builder(node.cast.clinician)
    plan = builder.propose_plan(patient.principal, b"1" * 32)
    await committed(node, builder)
    node.clock.now_s += 1
    with node.solo.store.snapshot() as state:
        target = patient_queries.target(state, record)
        ((_, change, _),) = identity_changes(state, patient.principal, 1)
    assert target is not None
    ids = {"records": record.hex(), "consents": consent.hex(), "careplans": plan.hex()}
    ids["identity-changes"] = change.hex()
    parts = {
        "owner": owner,
        "category": target.category.hex(),
        "author": organization_owner("hospital-a").hex(),
    }

    def path_of(route: Route, *, known: bool) -> str:
        named = {**parts, "id": ids.get(route.path.split("/")[2], "")}
        path = route.path
        for name, value in named.items():
            path = path.replace(f"{{{name}}}", value if known else "0" * len(value))
        assert "{" not in path, f"the test has no value for a parameter of {path}"
        return path

    seen = {name for name, wallet in people.items() if is_permitted(node, wallet, record)}
    assert seen == {"patient", "proxy", "own clinician", "service", "clinician with consent"}
    seen |= {"administrator", "own auditor"}
    for name, wallet in people.items():
        for route in TABLE:
            reply = await node.ask(route.method, path_of(route, known=True), wallet=wallet)
            if name in seen:
                assert reply.status == 200, (name, route.name, reply.body)
                continue
            nobody = await node.ask(route.method, path_of(route, known=False), wallet=wallet)
            assert (reply.status, reply.body) == (404, nobody.body), (name, route.name)


@pytest.mark.guarantee("P26")
async def test_raw_state_reveals_no_more_than_the_routes(
    node: Node, people: dict[str, Wallet]
) -> None:
    owner, record = await with_a_record(node)

    async def ask(name: str, key: bytes) -> Reply:
        return await node.get(f"/v1/state/{key.hex()}?proof=1", people[name])

    scope = SCOPE.prefix + bytes.fromhex(owner)
    assert (await ask("own clinician", scope)).status == 200
    for key in (scope, RECORD.key(record), RECORD.key(bytes(32)), EMERGENCY.key(bytes(32))):
        for name in ("clinician without consent", "auditor elsewhere", "wholesaler's clinician"):
            assert (await ask(name, key)).code == "auth.state_key"
        assert (await ask("service", key)).status == 200
    for name in ("own clinician", "own auditor"):
        assert (await node.get("/v1/blocks/latest", people[name])).status == 403


@pytest.mark.guarantee("P5")
@pytest.mark.parametrize("name", ["wholesaler's administrator", "wholesaler's service"])
async def test_another_members_node_serves_only_ones_own_work(
    node: Node, people: dict[str, Wallet], name: str
) -> None:
    _, record = await with_a_record(node)
    lists, own = ("staff", "erasures", "holds"), people[name].organization
    for path in (
        *("blocks/latest", "chain", f"state/{RECORD.key(record).hex()}"),
        *(f"organizations/hospital-a/{each}" for each in lists),
    ):
        assert (await node.get(f"/v1/{path}", people[name])).status == 403, path
    for path in (
        *("members", "proposals"),
        *(
            f"state/{it.hex()}?proof=1"
            for it in (PARAMETERS.key(), KEY_HEIRS.key(), PARTY.key("1"))
        ),
        *(f"organizations/{own}/{each}" for each in lists),
    ):
        assert (await node.get(f"/v1/{path}", people[name])).status == 200, path


async def test_staff_may_read_every_table_that_a_capture_needs(
    node: Node, people: dict[str, Wallet]
) -> None:
    """The gateway shares this code but reads the state directly, so its tests would not notice."""
    imported = (
        it for module in (api_ledger, duplicates, preparing) for it in vars(module).values()
    )
    prefixes = {it.prefix for it in imported if isinstance(it, Table)}
    assert PARTY.prefix in prefixes
    for prefix in sorted(prefixes):
        reply = await node.get(f"/v1/state/{prefix.hex()}?proof=1", people["own clinician"])
        assert reply.status == 200, prefix
