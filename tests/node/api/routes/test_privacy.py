"""The task lists of privacy officers, over HTTP."""

from typing import Any

import pytest

from chain.types import DAY_MS
from client.builder import AccessClaim, TransactionBuilder
from client.crypto.category import Recipient
from client.wallets.wallet import Wallet, card, new_wallet
from ledger.actions import Action
from ledger.ids import new_case_id
from ledger.schema.care import ErasureApprove, ErasureRequest, HoldLift, HoldPlace
from ledger.schema.consent import AccessDispute
from node.api.routes.privacy import ROUTES as PRIVACY_ROUTES
from tests.node.api.conftest import Node
from tests.node.api.helpers import with_a_record

OWN = "/v1/organizations/hospital-a"
OTHER = "/v1/organizations/hospital-b"


async def committed(node: Node, builder: TransactionBuilder) -> None:
    result = await node.solo.committed_now(node.transactions.finish(builder))
    assert result.ok, result


async def listed(node: Node, path: str, query: str = "") -> list[Any]:
    """Returns every item of a list, fetched one per page."""
    found: list[Any] = []
    after = ""
    while True:
        page = (await node.get(f"{path}?limit=1{query}{after}", node.cast.auditor)).document
        found += page["items"]
        if page["next"] is None:
            return found
        after = f"&after={page['next']}"


def opening(node: Node, patient: Wallet, clinician: Wallet | None = None) -> TransactionBuilder:
    builder = node.transactions.builder(clinician or node.cast.clinician)
    reader = Recipient(patient.principal, patient.encryption_keys[0].public)
    builder.open_emergency(patient.principal, builder.note("why", patient.principal, (reader,)))
    return builder


@pytest.mark.guarantee("P13", "P42", "C6")
async def test_auditor_lists_staff_accesses_by_person_and_time(node: Node) -> None:
    _, record = await with_a_record(node)
    patient, reader = node.cast.patient.principal, node.cast.clinician.principal
    times = []
    for _ in range(3):
        node.clock.now_s += 1
        builder = node.transactions.builder(node.cast.clinician)
        builder.log_access(AccessClaim(patient, reader, "TREAT", "author", records=(record,)))
        await committed(node, builder)
        times.append(node.clock.now_ms)
    found = await listed(node, f"{OWN}/accesses")
    assert [each["access"]["actor"] for each in found] == [reader.hex()] * 3
    path = f"{OWN}/accesses"
    assert await listed(node, path, f"&actor={reader.hex()}") == found
    assert await listed(node, path, f"&actor={'0' * 32}") == []
    assert [each["continues"] for each in found] == [None, found[0]["id"], found[0]["id"]]
    assert await listed(node, path, f"&from={times[1]}") == [
        found[1] | {"continues": None},
        found[2] | {"continues": found[1]["id"]},
    ]
    assert await listed(node, path, f"&until={times[1]}") == found[:1]
    counted = await node.get(f"{OWN}/access-counts?from={times[1]}", node.cast.auditor)
    looks = {"looks": 1, "looks_on_basis": 1}
    assert counted.document == {
        "items": [{"purpose": "TREAT", "basis": "author", "deferred": False, "count": 2} | looks],
        "complete": True,
        "next": None,
    }

    builder = node.transactions.builder(node.cast.patient)
    builder.add(AccessDispute(bytes.fromhex(found[0]["id"]), None))
    await committed(node, builder)
    assert await listed(node, f"{OWN}/disputes") == [], "another organization must resolve it"


async def test_emergencies_are_listed_for_the_organization_that_opened_them(node: Node) -> None:
    await with_a_record(node)
    await committed(node, opening(node, node.cast.patient))
    (opened,) = await listed(node, f"{OWN}/emergencies")
    assert opened["emergency"]["reviewer"] is None
    assert await listed(node, f"{OWN}/reviews") == []


async def test_overdue_review_blocks_no_emergency(node: Node) -> None:
    await with_a_record(node)
    rng = node.solo.consortium.random
    stranger = new_wallet("clinician", "hospital-b", rng)
    builder = node.transactions.builder(node.cast.other_administrator)
    builder.enroll(card(stranger))
    await committed(node, builder)
    await committed(node, opening(node, node.cast.patient, stranger))

    node.clock.now_s += 8 * DAY_MS / 1_000
    node.tokens.clear()
    await committed(node, opening(node, node.cast.patient))


@pytest.mark.guarantee("P13")
async def test_another_organizations_tasks_are_denied(node: Node) -> None:
    for name in (route.path.rpartition("/")[2] for route in PRIVACY_ROUTES):
        reply = await node.get(f"{OTHER}/{name}", node.cast.auditor)
        assert (reply.status, reply.code) == (403, "auth.organization")
        unknown = await node.get(f"/v1/organizations/nobody/{name}", node.cast.auditor)
        assert (unknown.status, unknown.code) == (404, "organization.unknown")


async def test_erasures_and_holds_are_listed_until_they_end(node: Node) -> None:
    _, record = await with_a_record(node)
    own = node.cast.patient.principal
    second, first = sorted(new_case_id(own, bytes([n]) * 16, own) for n in (1, 2))
    hold = new_case_id(own, bytes(16), node.cast.auditor.principal)

    async def after(sender: Wallet, action: Action) -> list[tuple[bytes, bool]]:
        builder = node.transactions.builder(sender)
        builder.add(action)
        await committed(node, builder)
        found = await listed(node, f"{OWN}/erasures")
        return [(bytes.fromhex(each["id"]), each["obstacle"] == "hold") for each in found]

    patient, officer = node.cast.patient, node.cast.auditor
    assert await after(patient, ErasureRequest(first, None, (record,))) == [(first, False)]
    await after(patient, ErasureRequest(second, None, ()))
    assert await after(officer, HoldPlace(hold, None, None)) == [(first, True), (second, True)]
    assert [each["id"] for each in await listed(node, f"{OWN}/holds")] == [hold.hex()]
    await after(officer, HoldLift(hold))
    assert await listed(node, f"{OWN}/holds") == []
    assert await after(officer, ErasureApprove(first)) == [(second, False)]
    cases = await listed(node, f"{OWN}/cases")
    assert [each["outcome"] for each in cases] == ["erased", "requested"]
