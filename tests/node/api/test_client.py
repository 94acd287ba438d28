"""The client library against a served node."""

import pytest

from chain.keys import SigningKey
from chain.readiness import Readiness, sign_readiness
from chain.receipt import RECEIPT, verify_receipt
from client import endpoints
from client.api import Client, connect
from client.builder import AccessClaim, Provision, ProxyScope, TransactionBuilder
from client.crypto.category import CategoryKey, CategoryName, Recipient
from client.errors import ApiError
from client.models.patients import MemberAttestation
from client.reading import RecordReader
from client.verifier import NotVerified
from client.wallets.wallet import card
from ledger.ids import organization_owner
from ledger.schema.care import CarePlanRespond, GoalReport
from ledger.schema.identity import PRINCIPAL
from simulator.consortium import announce_action
from tests.node.api.conftest import Node
from tests.node.api.solo import ME


async def use_every_call(node: Node, api: Client) -> None:
    patient = node.cast.patient
    built, (record,) = node.transactions.register(patient, b'{"resourceType":"Basic"}')
    submitted = await api.submit(built.raw, built.attachments)
    assert submitted.receipt is not None
    verified = verify_receipt(RECEIPT.decode(submitted.receipt), node.solo.genesis)
    assert verified.transaction_id == built.id == submitted.id
    assert await api.receipt(built.id) == submitted.receipt
    assert (await api.transaction(built.id)).height == 1
    (listed,) = [each async for each in api.items(endpoints.RECORDS, patient.principal)]
    assert listed.id == record
    assert [it async for it in api.items(endpoints.RECORD_VERSIONS, record)] == [listed.entry]
    (category,) = [each async for each in api.items(endpoints.CATEGORIES, patient.principal)]
    named = (category.owner, category.category, category.author)
    assert await api.get(endpoints.CATEGORY, *named) == category
    assert len(await api.members()) == 3
    assert (await api.principal(patient.principal)).kind == "patient"
    found = await api.state(PRINCIPAL.key(patient.principal), node.solo.genesis)
    assert found.value is not None
    assert found.header.height == 1
    nobody = await api.state(PRINCIPAL.key(bytes(16)), node.solo.genesis)
    assert nobody.value is None
    assert (await api.get_json("/v1/status"))["height"] == 1
    digest = await api.put_attachment(b"large", bytes(16))
    assert await api.attachment(digest) == b"large"
    assert b"".join([each async for each in api.attachment_chunks(digest)]) == b"large"


async def use_every_call_about_a_patient(node: Node, api: Client, record: bytes) -> None:
    """Checks that one entry of each kind is returned as the chain has it."""
    patient, clinician = node.cast.patient.principal, node.cast.clinician.principal
    builder = node.transactions.builder(node.cast.clinician)
    note = builder.note("why", patient, (node.transactions.author(),))
    emergency = builder.open_emergency(patient, note)
    request = builder.request_access(patient, ("TREAT",))
    plan = builder.propose_plan(patient, b"d" * 32)
    claim = AccessClaim(patient, clinician, "TREAT", "author", records=(record,))
    logged = builder.log_access(claim)
    await submit(node, api, builder)
    own = node.transactions.builder(node.cast.patient)
    (category,) = [each async for each in api.items(endpoints.CATEGORIES, patient)]
    reader = Recipient(organization_owner("hospital-b"), node.transactions.author().key)
    name = CategoryName(patient, category.category, category.author, 0)
    standing = (CategoryKey(name, b"k" * 32),)
    consent = own.grant_consent(patient, reader.id, Provision(), standing, reader)
    own.add(CarePlanRespond(plan, 1, "accept", None))
    reported = own.new_id()
    own.add(GoalReport(plan, reported, b"g" * 32))
    own.appoint_proxy(
        card(node.cast.proxy), node.cast.proxy.signing_key, ProxyScope(("read",)), new=True
    )
    erasure = own.request_erasure(patient, records=[record])
    await submit(node, api, own)
    controller = node.transactions.builder(node.cast.administrator)
    hold = controller.place_hold(patient)
    await submit(node, api, controller)

    assert [each.id async for each in api.items(endpoints.REQUESTS, patient)] == [request]
    assert [each.id async for each in api.items(endpoints.EMERGENCIES, patient)] == [emergency]
    assert [each.id async for each in api.items(endpoints.CONSENTS, patient)] == [consent]
    assert [each.id async for each in api.items(endpoints.HOLDS, patient)] == [hold]
    assert [each.id async for each in api.items(endpoints.PROXIES, patient)] == [
        node.cast.proxy.principal
    ]
    (access,) = [each async for each in api.items(endpoints.ACCESSES, patient)]
    assert (access.id[-16:], access.dispute) == (logged[-16:], None)
    (listed,) = [each async for each in api.items(endpoints.CARE_PLANS, patient)]
    assert (listed.id, listed.entry.answer) == (plan, "accept")
    assert [it async for it in api.items(endpoints.PLAN_VERSIONS, plan)] == [listed.entry]
    assert [each.id async for each in api.items(endpoints.GOAL_REPORTS, plan)] == [reported]
    (asked,) = [each async for each in api.items(endpoints.ERASURES, patient)]
    assert (asked.id, asked.attestations) == (erasure, (MemberAttestation("hospital-a", None),))
    (key_grant,) = [each async for each in api.items(endpoints.KEY_GRANTS, patient)]
    assert (key_grant.category, key_grant.reader, key_grant.entry.consent) == (
        category.category,
        reader.id,
        consent,
    )
    assert (
        await api.get(endpoints.CATEGORY, patient, category.category, category.author, epoch=0)
        == category
    )
    found = await api.get(endpoints.RECORD_DECISION, record, actor=clinician, purpose="TREAT")
    assert (found.permit, found.basis) == (True, "author")
    assert found.explanation
    place = (patient, category.category, category.author)
    assert (
        await api.get(endpoints.CATEGORY_DECISION, *place, actor=patient, purpose="TREAT")
    ).basis == "patient"
    entry = await api.value(PRINCIPAL.key(patient), PRINCIPAL)
    assert entry is not None
    assert entry.kind == "patient"
    assert await api.value(PRINCIPAL.key(bytes(16)), PRINCIPAL) is None


async def submit(node: Node, api: Client, builder: TransactionBuilder) -> None:
    built = node.transactions.finish(builder)
    submitted = await api.submit(built.raw, built.attachments)
    assert submitted.result is not None
    assert submitted.result.ok, submitted.result


async def test_client_decodes_every_patient_endpoint(node: Node) -> None:
    node.solo.autocommit = True
    node.clock.follow_real_time()
    clinician = node.cast.clinician
    built, (record,) = node.transactions.register(node.cast.patient, b"{}")
    await node.solo.submit(built.raw, built.attachments)
    async with connect(node.runner.url, (clinician.principal, clinician.signing_key)) as api:
        await use_every_call_about_a_patient(node, api, record)


async def test_client_decodes_the_general_endpoints(node: Node) -> None:
    node.solo.autocommit = True
    node.clock.follow_real_time()
    service = node.cast.service
    async with connect(node.runner.url, (service.principal, service.signing_key)) as api:
        await use_every_call(node, api)


async def test_a_patients_wallet_opens_its_record_through_the_api(node: Node) -> None:
    node.solo.autocommit = True
    node.clock.follow_real_time()
    patient = node.cast.patient
    built, (record,) = node.transactions.register(patient, b'{"resourceType":"Basic"}')
    await node.solo.submit(built.raw, built.attachments)
    async with connect(node.runner.url, (patient.principal, patient.signing_key)) as api:
        reader = RecordReader(api, patient, node.solo.genesis.chain_id)
        assert (await reader.open(record)).content == b'{"resourceType":"Basic"}'


async def test_client_error_has_code_and_field(node: Node) -> None:
    node.clock.follow_real_time()
    clinician = node.cast.clinician
    async with connect(node.runner.url, (clinician.principal, clinician.signing_key)) as api:
        with pytest.raises(ApiError) as caught:
            await api.submit(b"\x01noise")
    assert caught.value.status == 400
    assert caught.value.code.startswith("codec.")


async def test_receipt_can_start_its_lineage_at_a_checkpoint(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    node.clock.follow_real_time()
    solo, wallet, checkpoints = node.solo, node.cast.administrator, []
    async with connect(node.runner.url, (wallet.principal, wallet.signing_key)) as api:
        for height in range(3):
            key, builder = SigningKey(bytes([height]) * 32), node.transactions.builder(wallet)
            readiness = Readiness(ME, key.public, height, solo.clock.now_ms, 3)
            ready = sign_readiness(readiness, key, solo.genesis.hash)
            builder.add(announce_action(ready, solo.genesis.hash))
            built = node.transactions.finish(builder)
            assert (await solo.committed_now(built)).ok
            monkeypatch.setattr(solo.consortium, "validator", key)
            checkpoints.append((await api.member_list(solo.genesis, *checkpoints[:1])).checkpoint)
        for checkpoint, steps in zip(checkpoints, (2, 1, 0), strict=True):
            receipt = RECEIPT.decode(await api.receipt(built.id, checkpoint))
            assert len(receipt.lineage) == steps
            assert verify_receipt(receipt, solo.genesis, checkpoint=checkpoint).height == 3
        # A checkpoint must verify on its own, so a node may not shorten its lineage.
        steps_at = solo.store.lineage_steps
        monkeypatch.setattr(solo.store, "lineage_steps", lambda height: steps_at(height)[1:])
        with pytest.raises(NotVerified, match="contradicts"):
            await api.member_list(solo.genesis, checkpoints[1])
