"""Hospital B subscribes to admissions, and hospital A admits Liz. One test for each rule."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from client.wallets.wallet import Wallet, card, new_wallet, recipient
from gateway.backup import NAMESPACES
from gateway.core import failures, webhooks
from gateway.database.encrypted_map import EncryptedMap
from gateway.fhir.identity import instant
from gateway.fhir.validation import validate
from ledger.schema.identity import PrincipalBlock
from tests.gateway.epcis.epcis_client import Receiver, receiving
from tests.gateway.http.apps import bearer, enroll_app
from tests.gateway.http.harness import (
    NO_WAITING,
    Harness,
    Hospital,
    Reply,
    hospital,
    observation,
    patient,
    settled,
    transaction,
)
from tests.gateway.http.helpers import erase
from tests.support.waiting import async_until

ADMISSIONS = "Encounter?class=IMP,EMER&status=in-progress"
STORED = "fhir_subscriptions"


def encounter(subject: bytes, status: str = "in-progress") -> dict[str, Any]:
    return {
        "resourceType": "Encounter",
        "status": status,
        "class": {"system": "http://terminology.hl7.org/CodeSystem/v3-ActCode", "code": "IMP"},
        "subject": {"reference": f"Patient/{subject.hex()}"},
    }


@dataclass
class Ward:
    """Both hospitals, B's receiver, and Liz, who has permitted B."""

    harness: Harness
    receiver: Receiver
    path: Path
    liz: bytes
    wallet: Wallet
    consent: bytes

    @property
    def b(self) -> Hospital:
        return self.harness.b

    @property
    def told(self) -> list[str]:
        return [headers["Medlock-Since"] for headers, _ in self.receiver.received]

    def request(self, channel: Any = None, **more: Any) -> dict[str, Any]:
        return {
            "resourceType": "Subscription",
            "status": "requested",
            "reason": "Admissions",
            "criteria": ADMISSIONS,
            "channel": {"type": "rest-hook", "endpoint": self.receiver.url, **(channel or {})},
            **more,
        }

    async def subscribe(self, who: str = "service", **more: Any) -> str:
        reply = await self.b.post("/Subscription", self.request(**more), who=who)
        assert reply.status == 201, reply.body
        return f"/Subscription/{reply.document['id']}"

    async def get(self, path: str, who: str = "service") -> Reply:
        return await self.b.get(path, who=who)

    async def write(self, resource: Any, at: Hospital | None = None) -> Any:
        self.harness.clock.now_s += 1
        site, path = at or self.harness.a, f"/{resource['resourceType']}"
        if "id" in resource:
            reply = await site.put(f"{path}/{resource['id']}", resource)
        else:
            reply = await site.post(path, resource)
        assert reply.status in {200, 201}, reply.body
        return reply.document

    async def admit(self, subject: bytes | None = None) -> str:
        """Admits a patient at A, and returns the time of that."""
        return updated(await self.write(encounter(subject or self.liz)))

    async def register(self, family: str) -> bytes:
        return bytes.fromhex((await self.write(patient(family)))["id"])[:16]

    async def told_of(self, since: str) -> None:
        await async_until(lambda: since in self.told, "the notification")

    async def has_status(self, path: str, status: str) -> bool:
        return bool((await self.get(path)).document["status"] == status)

    async def enroll(self, name: str, *purposes: Any) -> bytes:
        wallet = new_wallet("service", "hospital-b", self.harness.hospitals.random)
        builder = self.harness.builder(self.b.staff["administrator"])
        builder.enroll(card(wallet), purposes or ["TREAT"])
        await self.harness.finish(builder)
        self.b.staff = {**self.b.staff, name: wallet}
        return wallet.principal

    def reads_of_b(self, subject: bytes) -> int:
        logged = self.harness.accesses(subject)
        return sum(entry.organization == "hospital-b" for entry in logged)

    @asynccontextmanager
    async def restarted(self) -> AsyncIterator[None]:
        harness = self.harness
        arguments = (harness.solo, "hospital-b", self.b.session, NO_WAITING)
        async with hospital(harness.hospitals, self.path, *arguments) as harness.b:
            yield


def updated(resource: Any) -> str:
    return str(resource["meta"]["lastUpdated"])


@pytest.fixture
async def ward(
    harness: Harness, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Ward]:
    monkeypatch.setattr(webhooks, "RETRY_S_MIN", 0.01)
    monkeypatch.setattr(webhooks, "RETRY_S_MAX", 0.05)
    liz, wallet = await harness.liz()
    consent = await harness.grant(wallet)
    async with receiving() as receiver:
        yield Ward(harness, receiver, tmp_path, liz, wallet, consent)


async def test_a_repeat_with_its_key_is_the_same_subscription(ward: Ward) -> None:
    await ward.enroll("other")

    async def post(who: str = "service", **more: Any) -> Reply:
        key = {"Idempotency-Key": "admissions"}
        return await ward.b.post("/Subscription", ward.request(**more), who=who, headers=key)

    first = await post()
    await ward.admit()
    assert (await post()).document == first.document
    assert (await post(criteria="Condition?")).reason == "fhir.key_reused"
    assert (await ward.get("/Subscription")).resources == [first.document]
    assert (await post("other")).document["id"] != first.document["id"]


async def test_a_service_subscribes_to_later_blocks_within_its_share(ward: Ward) -> None:
    await ward.admit()
    await ward.enroll("other")
    sent = ward.request({"header": ["Authorization: Bearer canary"]})
    narrow = await ward.b.post("/Subscription", sent, who="service", scope="system/Patient.s")
    assert (narrow.status, narrow.reason) == (403, "auth.scope")
    made = await ward.b.post("/Subscription", sent, who="service", scope="system/Encounter.s")
    assert (made.status, made.document["status"]) == (201, "active")
    assert validate(made.document) is None
    assert b"canary" not in made.body
    path = made.headers["Location"]
    assert (await ward.get(path)).document == made.document
    assert (await ward.get("/Subscription")).resources == [made.document]
    assert (await ward.get("/Subscription?status=off")).status == 400
    later = await ward.admit()
    await ward.told_of(later)
    assert ward.told == [later]

    assert (await ward.get("/Subscription", "other")).resources == []
    assert (await ward.get(path, "other")).status == 404
    assert (await ward.b.delete(path, who="other")).status == 404

    for _ in range(15):
        await ward.subscribe()
    full = await ward.b.post("/Subscription", sent, who="service")
    assert (full.status, full.reason) == (429, "subscription.too_many")
    await ward.subscribe("other")
    assert (await ward.b.delete(path, who="service")).status == 204
    assert (await ward.get(path)).status == 404


async def test_people_and_apps_cannot_subscribe(ward: Ward) -> None:
    path = await ward.subscribe()
    app = await enroll_app(ward.harness, ward.harness.a, ward.path)
    tokens = await app.connect(ward.wallet, await app.permit(ward.wallet))
    await ward.enroll("billing", "HPAYMT")
    replies = [
        await ward.b.post("/Subscription", ward.request(), who="clinician"),
        await ward.b.post("/Subscription", ward.request(), who="auditor"),
        await ward.get(path, "clinician"),
        await ward.harness.a.post("/Subscription", ward.request(), headers=bearer(tokens)),
        await ward.b.post(
            "/Subscription", ward.request(), who="billing", headers={"Purpose-Of-Use": "HPAYMT"}
        ),
    ]
    assert [reply.status for reply in replies] == [403] * 5


async def test_refuses_what_it_cannot_honor(ward: Ward) -> None:
    channels = [
        {"payload": "application/fhir+json"},
        {"type": "websocket"},
        {"endpoint": ward.receiver.url.replace("127.0.0.1", "localhost")},
        {"endpoint": ward.receiver.url.replace("http://127.0.0.1", "https://localhost")},
        {"header": ["no colon"]},
        {"header": ["A: b\r\nC: d"]},
        {"header": ["content-length: 5"]},
        {"header": ["Medlock-Since: 2020"]},
        {"header": ["A: b"] * 17},
    ]
    criteria = [
        *("?", "?status=final", "Nothing?", "Encounter/1?", "Binary?", "Consent?status=active"),
        *("Practitioner?", "?_type=Encounter,Location", "Encounter?_type=Condition"),
        *("Encounter?unknown=1", "Encounter?status=", "Encounter?date=soon", "Encounter?%ff=1"),
        *("Encounter?patient.name=Liz", "Patient?_has:Encounter:patient:status=finished"),
        *("Encounter?_include=*", "Encounter?_count=1", "Encounter?_format=json"),
        *("Encounter?patient:identifier=Liz-1", "Patient?family=Liz", "Encounter?patient=nobody"),
        "Encounter?status=" + "planned," * 300 + "arrived",
    ]
    others = [
        {"status": "off"},
        {"end": "2001-01-01T00:00:00Z"},
        {"end": "tomorrow"},
        {"reason": "x" * 2_049},
        {"modifierExtension": [{"url": "urn:x", "valueBoolean": True}]},
        {"channel": None},
    ]
    requests = [ward.request(channel) for channel in channels]
    requests += [ward.request(criteria=text) for text in criteria]
    requests += [ward.request() | change for change in others]
    requests.append(ward.request() | {"channel": {"type": "rest-hook"}})
    for request in requests:
        reply = await ward.b.post("/Subscription", request, who="service")
        assert reply.status == 422, (request, reply.body)
        assert reply.issue["expression"][0].startswith("Subscription"), request
    assert (await ward.get("/Subscription")).resources == []


@pytest.mark.parametrize("author", ["a", "b"])
async def test_posts_the_time_of_each_version_that_matches(ward: Ward, author: str) -> None:
    site = getattr(ward.harness, author)
    await ward.subscribe(channel={"header": ["Authorization: Bearer secret"]})
    planned = await ward.write(encounter(ward.liz, "planned"), site)
    await ward.write(observation(f"Patient/{ward.liz.hex()}"), site)
    await ward.harness.settled()
    admitted = await ward.write(planned | {"status": "in-progress"}, site)
    await ward.told_of(updated(admitted))
    ((headers, body),) = ward.receiver.received
    assert (headers["Authorization"], body) == ("Bearer secret", b"")
    found = await ward.get(f"/{ADMISSIONS}&_lastUpdated=ge{headers['Medlock-Since']}")
    assert [resource["id"] for resource in found.resources] == [admitted["id"]]

    await ward.write(admitted | {"status": "finished"}, site)
    again = updated(await ward.write(encounter(ward.liz), site))
    await ward.told_of(again)
    assert ward.told == [updated(admitted), again]


async def test_follows_one_patient_across_types_and_opens_no_other(ward: Ward) -> None:
    other = await ward.register("Other")
    await ward.harness.grant(ward.harness.wallet(other))
    await ward.subscribe(criteria=f"?_type=Encounter,Observation&patient={ward.liz.hex()}")
    await ward.admit(other)
    measured = updated(await ward.write(observation(f"Patient/{ward.liz.hex()}")))
    await ward.told_of(measured)
    assert (ward.told, ward.reads_of_b(other)) == ([measured], 0)


async def test_fetches_every_match_of_a_backlog_and_posts_the_earliest(ward: Ward) -> None:
    await ward.subscribe()
    await ward.b.stop()
    await ward.write(encounter(ward.liz, "planned"))
    first = await ward.admit()
    await ward.admit()
    many = await ward.harness.a.post("", transaction(*[encounter(ward.liz)] * 130))
    assert many.status == 200
    async with ward.restarted():
        await ward.harness.settled()
        await ward.told_of(first)
        found = await ward.get(f"/{ADMISSIONS}&_lastUpdated=ge{first}&_summary=count")
    assert (ward.told[0], found.document["total"]) == (first, 132)


@pytest.mark.parametrize("criteria", ["Patient?", "Patient?_id={}"])
async def test_tells_of_a_changed_patient(ward: Ward, criteria: str) -> None:
    await ward.subscribe(criteria=criteria.format(ward.liz.hex()))
    await ward.harness.a.gateway.writer.put(ward.liz, b"not FHIR")
    liz = (await ward.harness.a.get(f"/Patient/{ward.liz.hex()}")).document
    changed = updated(await ward.write(liz | {"active": False}))
    await ward.told_of(changed)
    assert (ward.told, len(ward.b.gateway.failures)) == ([changed], 0)


async def test_neither_posts_nor_reads_what_does_not_count(ward: Ward) -> None:
    stranger, marker = await ward.register("Stranger"), await ward.register("Marker")
    await ward.harness.grant(ward.harness.wallet(marker))
    earlier = await ward.write(encounter(ward.liz))
    await ward.subscribe()

    await ward.admit(stranger)
    builder = ward.harness.builder(ward.wallet)
    key = builder.open_category(ward.liz, (recipient(ward.wallet), ward.b.gateway.chain.recipient))
    builder.put(json.dumps(encounter(ward.liz)).encode(), key)
    await ward.harness.finish(builder)
    assert (await ward.harness.a.delete(f"/Encounter/{earlier['id']}")).status in {200, 204}
    await ward.write(observation(f"Patient/{ward.liz.hex()}"), ward.b)
    label = {"system": "http://terminology.hl7.org/CodeSystem/v3-Confidentiality", "code": "R"}
    await ward.write(encounter(ward.liz) | {"meta": {"security": [label]}})
    await ward.harness.settled()
    await ward.harness.revoke(ward.wallet, ward.consent)
    await ward.admit()

    last = await ward.admit(marker)
    await ward.told_of(last)
    assert ward.told == [last]
    assert (ward.reads_of_b(stranger), ward.reads_of_b(ward.liz)) == (0, 0)


async def test_sets_aside_a_record_that_does_not_open(
    ward: Ward, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(failures, "RETRY_S_MIN", 0.05)
    harness = ward.harness
    await ward.b.stop()
    async with ward.restarted():
        await ward.subscribe()
        doomed = await ward.subscribe(criteria="Encounter?status=cancelled")
        await ward.b.stop()
    locked = await ward.admit()
    await harness.a.stop()
    async with ward.restarted():
        gateway = ward.b.gateway
        gateway.reader._awaited_keys._grant_timeout_s = 0.01
        await async_until(lambda: len(gateway.failures) == 2)
        assert "gateway.failures" in [warning.code for warning in gateway.warnings()]
        await ward.b.delete(doomed, who="service")
        await async_until(lambda: len(gateway.failures) == 1)

        own = updated(await ward.write(encounter(ward.liz), ward.b))
        await ward.told_of(own)
        arguments = (harness.solo, "hospital-a", ward.b.session, NO_WAITING)
        async with hospital(harness.hospitals, ward.path, *arguments):
            await ward.told_of(locked)
            await async_until(lambda: not len(gateway.failures))
    assert ward.told == [own, locked]


async def test_delivers_after_the_receiver_fails_and_the_node_restarts(ward: Ward) -> None:
    async def refuse(_: web.Request) -> web.StreamResponse:
        return web.Response(status=500)

    path = await ward.subscribe()
    ward.receiver.answer = refuse
    first = await ward.admit()
    await async_until(lambda: ward.has_status(path, "error"))
    assert "HTTP 500" in (await ward.get(path)).document["error"]
    assert [warning.code for warning in ward.b.gateway.warnings()] == ["gateway.subscriptions"]
    await ward.admit()
    await ward.harness.settled()
    await ward.b.stop()

    async with ward.restarted():
        await async_until(lambda: ward.has_status(path, "error"))
        ward.receiver.answer = None
        await async_until(lambda: ward.has_status(path, "active"))
        assert (ward.told, list(ward.b.gateway.warnings())) == ([first], [])
    await ward.write(encounter(ward.liz, "planned"))
    meanwhile = await ward.admit()
    await ward.admit()
    async with ward.restarted():
        await ward.told_of(meanwhile)
    assert ward.told[:2] == [first, meanwhile]


@pytest.mark.parametrize("cause", ["blocked", "end", "erased"])
async def test_is_deleted_when_its_grounds_end(ward: Ward, cause: str) -> None:
    harness, holder = ward.harness, await ward.enroll("holder")
    kept = await ward.subscribe()
    end = instant(harness.clock.now_ms + 60_000)
    await ward.subscribe("holder", criteria=f"Encounter?patient={ward.liz.hex()}", end=end)
    stored = EncryptedMap(ward.b.gateway.database, STORED)
    assert len(stored) == 2
    if cause == "blocked":
        await harness.submit(ward.b.staff["administrator"], PrincipalBlock(holder, True))
    elif cause == "end":
        harness.clock.now_s += 61
    else:
        await erase(harness, ward.liz)
        await harness.settled()
        assert len(stored) == 1, "it is gone before the erasure is attested"
    await async_until(lambda: len(stored) == len(ward.b.gateway.subscriptions) == 1)
    assert await ward.has_status(kept, "active")


async def test_a_silent_receiver_holds_up_nobody_and_misses_nothing(
    ward: Ward, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(webhooks, "RESPONSE_TIMEOUT_S", 3_600.0)
    released, heard = asyncio.Event(), []

    async def hold(request: web.Request) -> web.StreamResponse:
        heard.append(request.headers["Medlock-Since"])
        await released.wait()
        return web.Response()

    await ward.b.stop()
    async with receiving() as silent, ward.restarted():
        silent.answer = hold
        await ward.subscribe(channel={"endpoint": silent.url})
        await ward.subscribe()
        times = []
        for _ in range(3):
            times.append(await ward.admit())
            await ward.told_of(times[-1])
            await async_until(lambda: heard)
        await ward.harness.settled()
        assert heard == times[:1]
        released.set()
        await async_until(lambda: len(heard) == 2)
        assert heard == times[:2]


async def test_resumes_from_a_backup(ward: Ward) -> None:
    assert STORED in NAMESPACES
    await ward.admit()
    await ward.subscribe()
    entries = EncryptedMap(ward.b.gateway.database, STORED).items()
    await ward.b.stop()
    missed = await ward.admit()
    for file in (ward.path / "hospital-b").rglob("gateway.db*"):
        file.unlink()
    async with ward.restarted():
        await settled(ward.b)
        for entry in entries:
            EncryptedMap(ward.b.gateway.database, STORED).add(*entry)
    async with ward.restarted():
        await ward.told_of(missed)
    assert ward.told == [missed]


async def test_follows_the_chain_only_while_it_has_a_subscription(ward: Ward) -> None:
    def is_following() -> bool:
        return "subscriptions" in ward.b.gateway.document()["consumers"]

    assert not is_following()
    path = await ward.subscribe()
    assert is_following()
    assert "subscriptions" not in ward.b.gateway.heights(), "it cannot make the node unready"
    await ward.b.delete(path, who="service")
    assert not is_following()
    await async_until(
        lambda: not any("subscription " in task.get_name() for task in asyncio.all_tasks())
    )


async def test_is_in_the_capability_statement(harness: Harness) -> None:
    statement = (await harness.a.get("/metadata")).document
    (found,) = [row for row in statement["rest"][0]["resource"] if row["type"] == "Subscription"]
    codes = {interaction["code"] for interaction in found["interaction"]}
    assert codes == {"create", "read", "delete", "search-type"}


async def test_tells_of_a_stay_that_ended_during_an_outage(ward: Ward) -> None:
    await ward.subscribe()
    await ward.b.stop()
    result = await ward.write(observation(f"Patient/{ward.liz.hex()}"))
    await ward.write(result | {"status": "amended"})
    stay = await ward.write(encounter(ward.liz))
    await ward.write(stay | {"status": "finished"})
    async with ward.restarted():
        await ward.told_of(updated(stay))
        found = await ward.get(f"/Encounter?_lastUpdated=ge{updated(stay)}")
    assert ward.told[0] == updated(stay), "a replaced record of another type is no match"
    assert [visit["status"] for visit in found.resources] == ["finished"]


async def test_takes_the_standard_forms_and_says_how_to_change_one(ward: Ward) -> None:
    contact = [{"system": "email", "value": "interfaces@hospital.example"}]
    path = await ward.subscribe(criteria="Encounter", contact=contact)
    await ward.told_of(await ward.admit())
    refused = await ward.b.put(path, (await ward.get(path)).document, who="service")
    assert refused.status == 405
    assert "create a new Subscription" in refused.issue["diagnostics"]
