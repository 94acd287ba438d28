"""A patient's requests, emergencies, care plans, erasures, legal holds and key grants over HTTP,
and which of them a proxy can see."""

from typing import Any
from unittest.mock import AsyncMock

import pytest

from chain.document import from_document
from client.builder import AccessClaim, Provision, ProxyScope, TransactionBuilder
from client.crypto.category import Recipient
from client.wallets.wallet import Wallet, card
from ledger.ids import access_id, organization_owner
from ledger.schema.care import (
    CarePlanEntry,
    CarePlanRespond,
    CarePlanRevise,
    EmergencyEntry,
    ErasureApprove,
    ErasureEntry,
    GoalReport,
    HoldEntry,
    HoldLift,
)
from ledger.schema.consent import (
    AccessDispute,
    AppointmentEntry,
    DisputeEntry,
    ProxyRevoke,
    RequestEntry,
)
from ledger.schema.fields import Permission
from ledger.schema.record import KeyGrantEntry
from tests.node.api.conftest import Node
from tests.node.api.helpers import HOSPITAL_B, committed, pages, with_a_record

LISTINGS = (
    *("records", "categories", "consents", "accesses", "requests", "key-grants", "proxies"),
    *("emergencies", "careplans", "erasures", "holds"),
)
PERMISSION_BY_LIST: dict[str, Permission] = {
    "consents": "consent",
    "accesses": "consent",
    "requests": "consent",
    "key-grants": "consent",
    "proxies": "consent",
    "emergencies": "consent",
    "careplans": "care",
    "erasures": "erasure",
    "holds": "erasure",
}
"""The permission, other than reading, that lets a proxy see each list."""


def patients(node: Node) -> TransactionBuilder:
    return node.transactions.builder(node.cast.patient)


@pytest.mark.guarantee("P14")
async def test_lists_requests_with_the_patients_response(node: Node) -> None:
    owner, _ = await with_a_record(node)
    asked = []
    for _ in range(3):
        builder = node.transactions.builder(node.cast.clinician)
        until_ms = node.clock.now_ms + 5_000
        asked.append(builder.request_access(node.cast.patient.principal, ("TREAT",), (), until_ms))
        await committed(node, builder)
        node.clock.now_s += 6
    found = await pages(node, f"/v1/patients/{owner}/requests")
    assert [each["id"] for each in found] == sorted(each.hex() for each in asked)
    entry = from_document(RequestEntry, found[0]["request"])
    assert (entry.organization, entry.purposes, entry.effect) == ("hospital-a", ("TREAT",), None)


async def test_lists_emergencies(node: Node) -> None:
    owner, _ = await with_a_record(node)
    builder = node.transactions.builder(node.cast.clinician)
    patient = node.cast.patient
    note = builder.note(
        "why", patient.principal, (Recipient(patient.principal, patient_key(node)),)
    )
    opened = builder.open_emergency(patient.principal, note)
    await committed(node, builder)
    (found,) = await pages(node, f"/v1/patients/{owner}/emergencies")
    assert found["id"] == opened.hex()
    entry = from_document(EmergencyEntry, found["emergency"])
    assert (entry.opened_by, entry.note) == (node.cast.clinician.principal, note)


def patient_key(node: Node) -> Any:
    return node.cast.patient.encryption_keys[0].public


async def test_care_plans_with_their_versions_and_goal_reports(node: Node) -> None:
    owner, _ = await with_a_record(node)
    builder = node.transactions.builder(node.cast.clinician)
    plan = builder.propose_plan(node.cast.patient.principal, b"1" * 32)
    await committed(node, builder)
    for version in (2, 3):
        builder = node.transactions.builder(node.cast.clinician)
        builder.add(CarePlanRevise(plan, version, bytes([version]) * 32))
        await committed(node, builder)
    builder = patients(node)
    builder.add(CarePlanRespond(plan, 3, "accept", None))
    reported = builder.new_id()
    builder.add(GoalReport(plan, reported, b"g" * 32))
    await committed(node, builder)

    (listed,) = await pages(node, f"/v1/patients/{owner}/careplans")
    current = from_document(CarePlanEntry, listed["plan"])
    assert (listed["id"], current.version, current.answer) == (plan.hex(), 3, "accept")
    versions = await pages(node, f"/v1/careplans/{plan.hex()}/versions")
    assert [each["version"] for each in versions] == [1, 2, 3]
    assert versions[-1] == listed["plan"]
    (report,) = await pages(node, f"/v1/careplans/{plan.hex()}/goals")
    assert (report["id"], report["report"]["plan_version"]) == (reported.hex(), 3)

    other, _ = node.transactions.register(node.cast.other_patient)
    assert (await node.solo.committed_now(other)).ok
    for path in (f"/v1/careplans/{plan.hex()}/versions", f"/v1/careplans/{plan.hex()}/goals"):
        assert (await node.get(path, node.cast.patient)).status == 200
        failure_of = await node.get(path, node.cast.other_patient)
        unknown = await node.get(path.replace(plan.hex(), "0" * 64), node.cast.other_patient)
        assert (failure_of.status, failure_of.body) == (404, unknown.body)


async def test_erasures_name_every_member_that_owes_an_attestation(node: Node) -> None:
    owner, record = await with_a_record(node)
    builder = patients(node)
    asked = builder.request_erasure(node.cast.patient.principal, records=[record])
    await committed(node, builder)
    builder = node.transactions.builder(node.cast.administrator)
    builder.add(ErasureApprove(asked))
    await committed(node, builder)
    (found,) = await pages(node, f"/v1/patients/{owner}/erasures")
    entry = from_document(ErasureEntry, found["erasure"])
    assert (found["id"], entry.records, entry.status) == (asked.hex(), (record,), "erased")
    # Only one of the three members has a node.
    assert found["attestations"] == [{"organization": "hospital-a", "attestation": None}]


async def test_lists_legal_holds_including_lifted_ones(node: Node) -> None:
    owner, _ = await with_a_record(node)
    builder = node.transactions.builder(node.cast.administrator)
    first = builder.place_hold(node.cast.patient.principal)
    second = builder.place_hold(node.cast.patient.principal)
    await committed(node, builder)
    builder = node.transactions.builder(node.cast.administrator)
    builder.add(HoldLift(first))
    await committed(node, builder)
    found = await pages(node, f"/v1/patients/{owner}/holds")
    entries = {bytes.fromhex(each["id"]): from_document(HoldEntry, each["hold"]) for each in found}
    assert entries.keys() == {first, second}
    assert entries[first].lifted_ms is not None
    assert entries[second].lifted_ms is None


async def test_lists_key_grants(node: Node) -> None:
    owner, _ = await with_a_record(node)
    patient, author = node.cast.patient.principal, organization_owner("hospital-a")
    builder = node.transactions.builder(node.cast.service)
    reader = Recipient(HOSPITAL_B, patient_key(node))
    keys = [builder.open_category(patient, (reader,)) for _ in range(3)]
    await committed(node, builder)
    builder = patients(node)
    builder.grant_consent(patient, HOSPITAL_B, Provision(), tuple(keys), reader)
    await committed(node, builder)
    found = await pages(node, f"/v1/patients/{owner}/key-grants")
    assert [each["category"] for each in found] == sorted(key.name.category.hex() for key in keys)
    assert {(each["author"], each["epoch"], each["reader"]) for each in found} == {
        (author.hex(), 0, HOSPITAL_B.hex())
    }
    assert from_document(KeyGrantEntry, found[0]["grant"]).access is None


async def test_lists_access_with_its_dispute(node: Node) -> None:
    owner, record = await with_a_record(node)
    builder = node.transactions.builder(node.cast.clinician)
    claim = AccessClaim(
        node.cast.patient.principal,
        node.cast.clinician.principal,
        "TREAT",
        "author",
        records=(record,),
    )
    logged = builder.log_access(claim)
    await committed(node, builder)
    path = f"/v1/patients/{owner}/accesses"
    (before,) = await pages(node, path)
    assert before["dispute"] is None
    tip = node.solo.store.tip()
    assert tip is not None
    builder = patients(node)
    builder.add(AccessDispute(access_id(logged, tip.header.timestamp_ms), None))
    await committed(node, builder)
    (after,) = await pages(node, path)
    dispute = from_document(DisputeEntry, after["dispute"])
    assert (dispute.disputed_by, dispute.outcome) == (node.cast.patient.principal, None)


async def test_returns_an_earlier_epoch_by_number(node: Node) -> None:
    await with_a_record(node)
    patient = node.cast.patient.principal
    ours = (node.transactions.author(),)
    builder = node.transactions.builder(node.cast.service)
    key = builder.open_category(patient, ours)
    await committed(node, builder)
    builder = node.transactions.builder(node.cast.service)
    builder.rotate_category(key, ours)
    await committed(node, builder)
    place = f"{patient.hex()}/categories/{key.name.category.hex()}/{key.name.author.hex()}"
    found = {}
    for query in ("", "?epoch=0", "?epoch=1", "?epoch=2"):
        reply = await node.get(f"/v1/patients/{place}{query}", node.cast.clinician)
        found[query] = reply.document.get("entry")
    assert found[""] == found["?epoch=1"]
    assert (found[""]["epoch"], found["?epoch=0"]["epoch"]) == (1, 0)
    assert found["?epoch=0"]["seals"] != found["?epoch=1"]["seals"]
    assert found["?epoch=2"] is None


async def appointed(node: Node, scope: ProxyScope, proxy: Wallet, *, new: bool = True) -> None:
    builder = patients(node)
    builder.appoint_proxy(card(proxy), proxy.signing_key, scope, new=new)
    await committed(node, builder)
    node.tokens.clear()


async def seen_by(node: Node, proxy: Wallet, owner: str) -> set[str]:
    """Returns the names of the lists that the proxy can read."""
    replies = {what: await node.get(f"/v1/patients/{owner}/{what}", proxy) for what in LISTINGS}
    assert {reply.status for reply in replies.values()} <= {200, 404}
    return {what for what, reply in replies.items() if reply.status == 200}


async def test_proxy_sees_the_lists_that_their_permissions_cover(node: Node) -> None:
    owner, record = await with_a_record(node)
    proxy = node.cast.proxy
    await appointed(node, ProxyScope(("read",)), proxy)
    found = await pages(node, f"/v1/patients/{owner}/proxies")
    assert [each["id"] for each in found] == [proxy.principal.hex()]
    assert from_document(AppointmentEntry, found[0]["appointment"]).permissions == ("read",)
    assert await seen_by(node, proxy, owner) == set(LISTINGS)
    assert (await node.get(f"/v1/records/{record.hex()}", proxy)).status == 200

    for power in ("consent", "care", "erasure"):
        await appointed(node, ProxyScope((power,)), proxy, new=False)  # type: ignore[arg-type]
        about = {what for what, needed in PERMISSION_BY_LIST.items() if needed == power}
        assert await seen_by(node, proxy, owner) == about
        assert (await node.get(f"/v1/records/{record.hex()}", proxy)).status == 404


async def test_proxy_for_one_category_sees_its_entries_but_no_full_lists(node: Node) -> None:
    owner, record = await with_a_record(node)
    entry = (await node.get(f"/v1/records/{record.hex()}", node.cast.patient)).document["record"]
    category = bytes.fromhex(entry["content"]["category"])
    author = organization_owner("hospital-a").hex()
    paths = [
        f"/v1/records/{record.hex()}",
        f"/v1/records/{record.hex()}/versions",
        f"/v1/records/{record.hex()}/decision",
        f"/v1/patients/{owner}/categories/{category.hex()}/{author}",
        f"/v1/patients/{owner}/categories/{category.hex()}/{author}/decision",
    ]
    for scope, status in ((category, 200), (b"x" * 16, 404)):
        await appointed(node, ProxyScope(("read",), (scope,)), node.cast.proxy, new=status == 200)
        assert [(await node.get(path, node.cast.proxy)).status for path in paths] == [status] * 5
        assert await seen_by(node, node.cast.proxy, owner) == set()


@pytest.mark.parametrize("end", ["revoked", "over", "other"])
async def test_a_proxy_whose_appointment_ended_or_is_for_another_sees_nothing(
    node: Node, end: str
) -> None:
    owner, record = await with_a_record(node)
    until_ms = node.clock.now_ms + 60_000 if end == "over" else None
    await appointed(node, ProxyScope(("read",), valid_until_ms=until_ms), node.cast.proxy)
    assert (await node.get(f"/v1/records/{record.hex()}", node.cast.proxy)).status == 200
    if end == "revoked":
        builder = patients(node)
        builder.add(ProxyRevoke(node.cast.patient.principal, node.cast.proxy.principal))
        await committed(node, builder)
    elif end == "over":
        node.clock.now_s += 60
    else:
        registration, (record,) = node.transactions.register(node.cast.other_patient, b"2")
        assert (await node.solo.committed_now(registration)).ok
        owner = node.cast.other_patient.principal.hex()
    assert (await node.get(f"/v1/records/{record.hex()}", node.cast.proxy)).status == 404
    assert await seen_by(node, node.cast.proxy, owner) == set()


@pytest.mark.parametrize("is_cut_off", [False, True])
async def test_a_proxy_is_not_answered_from_before_a_revocation(
    node: Node, monkeypatch: pytest.MonkeyPatch, *, is_cut_off: bool
) -> None:
    owner, record = await with_a_record(node)
    proxy = node.cast.proxy
    paths = [f"/v1/patients/{owner}/{what}" for what in LISTINGS]
    paths += [f"/v1/records/{record.hex()}", f"/v1/principals/{owner}"]

    async def confirm() -> bool:
        """Stands for a node that learns of the revocation only by asking the validators."""
        if not is_cut_off:
            monkeypatch.undo()
            builder = patients(node)
            builder.add(ProxyRevoke(node.cast.patient.principal, proxy.principal))
            await committed(node, builder)
        return not is_cut_off

    for path in paths:
        monkeypatch.setattr(node.solo, "confirm_current", confirm)
        await appointed(node, ProxyScope(("read",)), proxy, new=path == paths[0])
        assert (await node.get(path, node.cast.patient)).status == 200
        assert (await node.get(path, proxy)).status == (503 if is_cut_off else 404), path


async def test_a_cut_off_node_shows_a_guardian_no_identity_changes(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    owner, _ = await with_a_record(node)
    path = f"/v1/patients/{owner}/identity-changes"
    await appointed(node, ProxyScope(("care",), guardian=True), node.cast.proxy)
    assert (await node.get(path, node.cast.proxy)).status == 200
    monkeypatch.setattr(node.solo, "confirm_current", AsyncMock(return_value=False))
    assert (await node.get(path, node.cast.proxy)).status == 503
    assert (await node.get(path, node.cast.patient)).status == 200
