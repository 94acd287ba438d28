"""Tests that the patient webhook reveals which patient is affected and nothing else."""

import base64
import json
from collections.abc import AsyncIterator
from dataclasses import dataclass, field

import pytest
from aiohttp import test_utils, web
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from chain.keys import without_suite
from client.builder import AccessClaim
from client.wallets.wallet import card, new_wallet
from gateway.patients import webhook as patient_webhook
from gateway.patients.webhook import SIGNATURE, SIGNED_PREFIX, PatientWebhook
from ledger.schema.discovery import DiscoveryAnswer, DiscoveryAsk, DiscoverySet, Hit
from ledger.schema.person import PatientMerge
from tests.gateway.following import Consumers, log
from tests.gateway.harness import Harness
from tests.support.waiting import async_until


@dataclass
class Receiver:
    """A webhook that responds with `status` and records each (path, body, signature)."""

    url: str = ""
    status: int = 204
    received: list[tuple[str, bytes, str]] = field(default_factory=list)

    async def handle(self, request: web.BaseRequest) -> web.Response:
        self.received.append((request.path, await request.read(), request.headers[SIGNATURE]))
        return web.Response(status=self.status, headers={"Location": "/elsewhere"})


@pytest.fixture
async def receiver() -> AsyncIterator[Receiver]:
    made = Receiver()
    async with test_utils.RawTestServer(made.handle) as server:
        made.url = str(server.make_url("/hook"))
        yield made


async def test_patients_hospital_gets_a_signed_notification_without_content(
    harness: Harness, receiver: Receiver
) -> None:
    (record,) = await harness.register(b"{}")
    await log(harness, harness.b, await harness.grant(), records=[record])
    height, anna = harness.height(), harness.anna.principal
    builder = harness.builder(harness.a.clinician)
    reader = harness.a.clinician.principal
    builder.log_access(AccessClaim(anna, reader, "TREAT", "author", records=(record,)))
    assert (await harness.finish(builder)).ok
    for hospital in (harness.a, harness.b):
        consumers = Consumers(harness, hospital)
        async with consumers.following(PatientWebhook(hospital.chain, receiver.url)):
            await consumers.settled()
    assert [json.loads(body) for _, body, _ in receiver.received] == [
        {"height": each, "patients": [anna.hex()]} for each in (height - 1, height)
    ]
    key = Ed25519PublicKey.from_public_bytes(
        without_suite(harness.a.chain.wallet.signing_key.public)
    )
    for _, body, signature in receiver.received:
        key.verify(base64.b64decode(signature), SIGNED_PREFIX + body)


async def test_found_patient_is_notified(harness: Harness, receiver: Receiver) -> None:
    await harness.register(b"{}")
    for hospital in (harness.a, harness.b):
        administrator = harness.hospitals.staff[hospital.chain.member]["administrator"]
        assert (await harness.submit(administrator, DiscoverySet(hospital.chain.owner, True))).ok
    builder, anna = harness.b.chain.builder(), harness.anna.principal
    question = builder.new_id()
    note = builder.note("Anna", question, (harness.a.chain.recipient,))
    clinician = harness.b.clinician.principal
    builder.add(DiscoveryAsk(question, clinician, "TREAT", ("hospital-a",), note))
    assert (await harness.finish(builder)).ok
    answer = DiscoveryAnswer(question, (Hit(anna, "probable"),))
    assert (await harness.submit(harness.a.chain.wallet, answer)).ok
    consumers = Consumers(harness, harness.a)
    async with consumers.following(PatientWebhook(harness.a.chain, receiver.url)):
        await consumers.settled()
    notified = [json.loads(body) for _, body, _ in receiver.received]
    assert notified == [{"height": harness.height(), "patients": [anna.hex()]}]


async def test_merged_patient_is_notified(harness: Harness, receiver: Receiver) -> None:
    await harness.register(b"{}")
    anna, other = harness.anna.principal, new_wallet("patient", None, harness.hospitals.random)
    builder = harness.a.chain.builder()
    builder.register_patient(card(other), other.signing_key, harness.a.chain.recipient)
    builder.add(
        PatientMerge(builder.new_case(anna), harness.a.clinician.principal, other.principal)
    )
    assert (await harness.finish(builder)).ok
    consumers = Consumers(harness, harness.a)
    async with consumers.following(PatientWebhook(harness.a.chain, receiver.url)):
        await consumers.settled()
    assert json.loads(receiver.received[-1][1])["patients"] == sorted(
        (anna.hex(), other.principal.hex())
    )


@pytest.mark.parametrize("status", [307, 500])
async def test_notification_is_retried_without_following_redirects(
    harness: Harness, receiver: Receiver, status: int
) -> None:
    await harness.register(b"{}")
    await harness.grant()
    receiver.status = status
    consumers, webhook = (
        Consumers(harness, harness.a),
        PatientWebhook(harness.a.chain, receiver.url),
    )
    async with consumers.following(webhook):
        await async_until(lambda: webhook.problem == f"the receiver returned HTTP {status}")
        receiver.status = 200
        await consumers.settled()
    assert webhook.problem is None
    assert len(receiver.received) > len(set(receiver.received)) == 1


async def test_unreachable_receiver_is_tolerated_and_old_notifications_are_dropped(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    await harness.register(b"{}")
    await harness.grant()
    consumers = Consumers(harness, harness.a)
    webhook = PatientWebhook(harness.a.chain, "http://127.0.0.1:1/")
    async with consumers.following(webhook):
        await async_until(lambda: webhook.problem is not None)
        monkeypatch.setattr(patient_webhook, "AGE_MS_MAX", -1_000)
        await consumers.settled()
