"""The list features that a patient's app needs: ordering, periods, inline content and proxies."""

import re
from contextlib import AsyncExitStack
from typing import Any
from unittest.mock import AsyncMock

import pytest

from chain.document import from_document
from chain.ownership import is_hash_of
from client.builder import AccessClaim, Provision, ProxyScope, TransactionBuilder
from client.crypto.content import HEADER_BYTES
from client.models.patients import RecordPreview
from client.wallets.wallet import Wallet, card, card_code, new_wallet, recipient
from ledger.ids import organization_owner, restricted_category
from ledger.schema.care import ErasureApprove
from ledger.schema.consent import ProxyRevoke
from node.api.server import paging
from node.api.server.limits import EVENT_STREAMS_MAX, INLINE_BYTES_MAX
from tests.node.api.conftest import Node
from tests.node.api.helpers import HOSPITAL_B, enrolled_at_b, granted, listening, with_a_record


async def commit(node: Node, builder: TransactionBuilder) -> None:
    assert (await node.solo.committed_now(node.transactions.finish(builder))).ok


async def listed(node: Node, name: str, query: str = "", wallet: Wallet | None = None) -> list[Any]:
    """Returns every item of one of the patient's lists, fetched two per page."""
    path = f"/v1/patients/{node.cast.patient.principal.hex()}/{name}?limit=2&{query}"
    found, after = [], ""
    while True:
        document = (await node.get(path + after, wallet or node.cast.patient)).document
        found += document["items"]
        if document["next"] is None:
            return found
        after = f"&after={document['next']}"


async def appointed(node: Node, scope: ProxyScope) -> Wallet:
    proxy = new_wallet("proxy", None, node.solo.consortium.random)
    builder = node.transactions.builder(node.cast.patient)
    builder.appoint_proxy(card(proxy), proxy.signing_key, scope, new=True)
    await commit(node, builder)
    return proxy


async def test_accesses_newest_first_and_within_a_period(node: Node) -> None:
    _, record = await with_a_record(node)
    patient, reader = node.cast.patient.principal, node.cast.clinician.principal
    for pause_s in (1, 30 * 86_400, 3_600, 1):
        node.clock.now_s += pause_s
        builder = node.transactions.builder(node.cast.clinician)
        for _ in range(3):
            builder.log_access(AccessClaim(patient, reader, "TREAT", "author", records=(record,)))
        await commit(node, builder)
    oldest = await listed(node, "accesses")
    assert len(oldest) == 12
    assert await listed(node, "accesses", "order=newest") == oldest[::-1]
    period = f"from={oldest[3]['logged_ms']}&until={oldest[9]['logged_ms']}"
    assert await listed(node, "accesses", period) == oldest[3:9]
    assert await listed(node, "accesses", f"{period}&order=newest") == oldest[3:9][::-1]
    assert await listed(node, "accesses", "from=9&until=3&order=newest") == []


async def test_a_consent_names_its_grantee(node: Node) -> None:
    await with_a_record(node)
    clinician = await enrolled_at_b(node)
    for grantee in (HOSPITAL_B, clinician):
        await granted(node, grantee, Provision())
    grantees = [each["grantee"] for each in await listed(node, "consents")]
    assert {(each["organization"], each["clinician"]) for each in grantees} == {
        ("hospital-b", None),
        ("hospital-b", clinician.hex()),
    }


async def test_small_contents_are_inline_until_erased(node: Node) -> None:
    async def records(content: str) -> dict[bytes, RecordPreview]:
        found = await listed(node, "records", f"content={content}")
        return {bytes.fromhex(it["id"]): from_document(RecordPreview, it) for it in found}

    contents = (b'{"resourceType":"Condition"}', bytes(INLINE_BYTES_MAX))
    registration, (small, large) = node.transactions.register(node.cast.patient, *contents)
    assert (await node.solo.committed_now(registration)).ok
    inline, headers, plain = [await records(each) for each in ("inline", "header", "none")]
    whole, named = inline[small].attachment, inline[small].entry.content
    assert whole is not None
    assert named is not None
    assert is_hash_of(named.ciphertext, whole)
    assert b"Condition" not in whole
    assert (headers[small].header, headers[small].attachment) == (whole[:HEADER_BYTES], None)
    assert inline[large] == headers[large] != plain[large]

    builder = node.transactions.builder(node.cast.patient)
    erasure = builder.request_erasure(node.cast.patient.principal, records=[small])
    await commit(node, builder)
    builder = node.transactions.builder(node.cast.administrator)
    builder.add(ErasureApprove(erasure))
    await commit(node, builder)
    after = await records("inline")
    assert (after[small].erased, after[small].header, after[small].attachment) == (True, None, None)
    assert after[large] == inline[large]


@pytest.mark.parametrize("scanned", [1, 100])
async def test_proxy_for_one_category_lists_only_that_category(
    node: Node, monkeypatch: pytest.MonkeyPatch, scanned: int
) -> None:
    monkeypatch.setattr(paging, "RECORDS_SCAN_MAX", scanned)
    owner, _ = await with_a_record(node)
    (other,) = await listed(node, "categories")
    builder = node.transactions.builder(node.cast.service)
    key = builder.open_category(node.cast.patient.principal, (recipient(node.cast.patient),))
    records = sorted(builder.put(b"{}", key).hex() for _ in range(3))
    await commit(node, builder)
    proxy = await appointed(node, ProxyScope(("read",), (key.name.category,)))
    query = f"category={key.name.category.hex()}"
    assert [each["id"] for each in await listed(node, "records", query, proxy)] == records
    assert await listed(node, "key-grants", query, proxy) == []
    for name in ("records", "key-grants"):
        for beyond in ("", f"?category={other['category']}"):
            assert (await node.get(f"/v1/patients/{owner}/{name}{beyond}", proxy)).status == 404


@pytest.mark.parametrize("name", ["records", "categories", "careplans"])
async def test_list_by_author_continues_where_the_scan_stopped(
    node: Node, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    await with_a_record(node)
    patient = node.cast.patient
    for _ in range(3):
        builder = node.transactions.builder(node.cast.service)
        builder.put(b"{}", builder.open_category(patient.principal, (recipient(patient),)))
        await commit(node, builder)
        builder = node.transactions.builder(node.cast.clinician)
        builder.propose_plan(patient.principal, b"1" * 32)
        await commit(node, builder)
    whole = await listed(node, name)
    assert len(whole) >= 3
    monkeypatch.setattr(paging, "RECORDS_SCAN_MAX", 1)
    for member, expected in (("hospital-a", whole), ("hospital-b", [])):
        only_author = AsyncMock(return_value=organization_owner(member))
        for module in ("records", "patients"):
            monkeypatch.setattr(f"node.api.routes.{module}.only_author", only_author)
        assert await listed(node, name) == expected


async def test_only_the_proxy_can_list_their_appointments(node: Node) -> None:
    owner, _ = await with_a_record(node)
    proxy = await appointed(node, ProxyScope(("care",)))
    path = f"/v1/principals/{proxy.principal.hex()}/appointments"
    (found,) = (await node.get(path, proxy)).document["items"]
    assert (found["patient"], found["appointment"]["permissions"]) == (owner, ["care"])
    assert (await node.get(f"/v1/principals/{owner}", proxy)).status == 200
    for other in (node.cast.patient, node.cast.clinician):
        assert (await node.get(path, other)).status == 404


async def test_proxy_receives_alerts_while_appointed(node: Node) -> None:
    await with_a_record(node)
    proxy = await appointed(node, ProxyScope(("consent",)))
    async with listening(node, wallet=proxy) as stream:
        await granted(node, HOSPITAL_B, Provision())
        assert [each.kind for each in await stream.take(2)] == ["alert", "block"]
        builder = node.transactions.builder(node.cast.patient)
        builder.add(ProxyRevoke(node.cast.patient.principal, proxy.principal))
        await commit(node, builder)
        await granted(node, HOSPITAL_B, Provision())
        assert [each.kind for each in await stream.take(2)] == ["block", "block"]


async def test_card_code_identifies_the_patient_and_their_key(node: Node) -> None:
    owner, _ = await with_a_record(node)
    code = (await node.get(f"/v1/principals/{owner}", node.cast.clinician)).document["card_code"]
    assert re.fullmatch(f"MEDLOCK:{owner.upper()}:[0-9A-F]{{32}}", code)
    own, other = card(node.cast.patient), card(node.cast.other_patient)
    assert code == card_code(own.id, own.encryption_key) != card_code(own.id, other.encryption_key)


async def test_patients_and_proxies_leave_streams_for_the_staff(node: Node) -> None:
    await with_a_record(node)
    async with AsyncExitStack() as streams:
        for _ in range(EVENT_STREAMS_MAX):
            token = await node.token(await appointed(node, ProxyScope(("read",))))
            headers = {"Authorization": f"Bearer {token}"}
            asked = node.session.get(f"{node.runner.url}/v1/events", headers=headers)
            await streams.enter_async_context(asked)
        await streams.enter_async_context(listening(node))


async def test_the_node_says_which_consents_are_in_force_and_belong_together(node: Node) -> None:
    await with_a_record(node)
    patient, clinician = node.cast.patient.principal, await enrolled_at_b(node)
    now_ms, restricted = int(node.clock.now_s * 1000), restricted_category(patient)
    builder = node.transactions.builder(node.cast.patient)
    given = {
        "whole": (HOSPITAL_B, Provision()),
        "restricted": (HOSPITAL_B, Provision(categories=(restricted,))),
        "brief": (clinician, Provision(valid_until_ms=now_ms + 60_000)),
        "block": (HOSPITAL_B, Provision("deny", ("HRESCH",), valid_from_ms=now_ms + 9_000_000)),
    }
    ids = {name: builder.grant_consent(patient, *terms) for name, terms in given.items()}
    await commit(node, builder)
    node.clock.now_s += 120
    ids["later"] = await granted(node, HOSPITAL_B, Provision())

    by_id = {consent["id"]: consent for consent in await listed(node, "consents")}
    found = {name: by_id[consent.hex()] for name, consent in ids.items()}
    statuses = [consent["status"] for consent in found.values()]
    assert statuses == ["active", "active", "ended", "scheduled", "active"]
    assert found["whole"]["decision"] == found["restricted"]["decision"]
    assert len({consent["decision"] for consent in found.values()}) == 4


@pytest.mark.parametrize("is_excepted", [False, True])
async def test_a_proxy_lists_restricted_records_unless_excepted(
    node: Node, *, is_excepted: bool
) -> None:
    _, ordinary = await with_a_record(node)
    patient = node.cast.patient
    builder = node.transactions.builder(patient)
    category = restricted_category(patient.principal)
    key = builder.open_category(patient.principal, (recipient(patient),), category)
    restricted = builder.put(b"{}", key)
    await commit(node, builder)
    proxy = await appointed(node, ProxyScope(("read",), except_restricted=is_excepted))
    found = {record["id"] for record in await listed(node, "records", wallet=proxy)}
    assert ordinary.hex() in found
    assert (restricted.hex() not in found) == is_excepted
    asked = await node.get(f"/v1/records/{restricted.hex()}", proxy)
    assert asked.status == (404 if is_excepted else 200)
