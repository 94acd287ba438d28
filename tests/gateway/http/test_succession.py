"""Hospital B leaves and hospital A's gateway takes over, and a clinic joins later."""

import asyncio
import logging
from base64 import b64decode
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace as changed

from chain.card import sign_card
from chain.genesis import Member, NodeEntry
from chain.keys import SigningKey
from chain.transport import transport_certificate
from client.builder import Provision
from client.crypto.category import CategoryName, open_category_key
from client.crypto.sealing import new_private_key
from client.wallets.handover import seal_handover
from client.wallets.wallet import Wallet, card, load_wallet, new_wallet, recipient
from gateway.epcis.service.supply import DEFAULTS
from gateway.hl7v2.message import parse
from ledger import queries
from ledger.access import patient_queries
from ledger.governance import queries as governance_queries
from ledger.ids import new_case_id, organization_owner
from ledger.schema.care import ErasureApprove, ErasureRequest, HoldLift, HoldPlace
from ledger.schema.consortium import OrganizationAdmit, OrganizationRemove, ProposalVote, Subject
from ledger.schema.goods import EVENT
from ledger.schema.identity import OrganizationRekey
from ledger.schema.quality import RecallOpen
from ledger.schema.record import SOURCE
from ledger.schema.succession import HandoverOffer, KeyRange
from ledger.state import decoded
from testnet.goods import events
from tests.gateway.epcis.epcis_client import EpcisClient, document, event, event_id
from tests.gateway.harness import SECRET
from tests.gateway.hl7v2.feeds import LAB, oru, pid
from tests.gateway.http.harness import (
    Harness,
    Hospital,
    hospital,
    observation,
    patient,
    settled,
    transaction,
)
from tests.gateway.http.helpers import erase

A, B, NEW = "hospital-a", "hospital-b", "clinic"


async def proposed(harness: Harness, subject: Subject) -> bytes:
    builder = harness.builder(harness.a.staff["administrator"])
    proposal = builder.open_proposal(subject)
    await harness.finish(builder)
    return proposal


async def votes(harness: Harness, proposal: bytes, *members: str) -> None:
    for each in members:
        await harness.submit(
            harness.hospitals.staff[each]["administrator"], ProposalVote(proposal, "for")
        )


async def hand_over(harness: Harness, proposal: bytes, wallet: Wallet, successor: str) -> None:
    keys = {each.id: each.encryption_key for each in queries.members(harness.solo.store.state)}
    builder = harness.builder(wallet)
    builder.hand_over(proposal, keys[successor])
    await harness.finish(builder)


def status(harness: Harness, proposal: bytes) -> str:
    entry = governance_queries.proposal(harness.solo.store.state, proposal)
    assert entry is not None
    return entry.status


async def rekeyed(harness: Harness, member: str) -> Wallet:
    """Replaces a member's key, and returns a service wallet that has only the new one."""
    staff, new = (
        harness.hospitals.staff[member],
        new_private_key(harness.hospitals.random),
    )
    await harness.submit(staff["administrator"], OrganizationRekey(new.public, 0))
    return changed(staff["service"], organization_keys=(new,))


async def b_leaves(harness: Harness, successor: Hospital | None, *more_voters: str) -> None:
    await settled(harness.b)
    await harness.b.stop()
    heir = None if successor is None else successor.member
    proposal = await proposed(harness, OrganizationRemove(B, heir, "" if heir else "its records"))
    await votes(harness, proposal, *more_voters, A, "wholesaler")
    if successor is not None:
        await hand_over(harness, proposal, harness.b.staff["service"], successor.member)
        await settled(successor)
    assert status(harness, proposal) == "enacted"


@asynccontextmanager
async def admitted(harness: Harness, path: Path) -> AsyncIterator[Hospital]:
    """Admits a clinic with a node. Its gateway starts after the vote, from the first block."""
    staff = harness.hospitals.staff[NEW] = harness.hospitals._staff(NEW)
    key = SigningKey(b"c" * 32)
    node = NodeEntry(key.public, transport_certificate(key), ("127.0.0.1:2",))
    public = staff["service"].organization_keys[0].public
    member = Member(NEW, "Clinic", "clinic", public, tuple(map(card, staff.values())), node)
    signed = sign_card(member, [key, *(each.signing_key for each in staff.values())])
    await votes(harness, await proposed(harness, OrganizationAdmit(signed)), A, B, "wholesaler")
    async with hospital(
        harness.hospitals, path, harness.solo, NEW, harness.a.session, DEFAULTS
    ) as new:
        yield new


async def patient_of_b(harness: Harness, number: str = "1") -> tuple[Wallet, str]:
    """Registers Liz at hospital B. Returns her wallet and the path of her observation."""
    reply = await harness.b.post("", transaction(patient("Liz", number), observation()))
    assert reply.status == 200, reply.body
    located = reply.document["entry"][1]["response"]["location"].partition("/_history")[0]
    assert harness.b.gateway.wallets is not None
    path = harness.b.gateway.wallets.path(record_in(located)[:16])
    return load_wallet(path, SECRET), f"/{located}"


def record_in(path: str) -> bytes:
    return bytes.fromhex(path.rpartition("/")[2])


def key_name(harness: Harness, path: str) -> CategoryName:
    target = patient_queries.target(harness.solo.store.state, record_in(path))
    content = queries.record(harness.solo.store.state, record_in(path)).content
    return CategoryName(target.patient, target.category, target.author, content.epoch)


async def permit(harness: Harness, liz: Wallet, member: str) -> None:
    builder = harness.builder(liz)
    builder.grant_consent(liz.principal, organization_owner(member), Provision())
    await harness.finish(builder)


@pytest.mark.guarantee("P11")
async def test_successor_grants_keys_only_for_logged_accesses(
    harness: Harness, tmp_path: Path
) -> None:
    liz, path = await patient_of_b(harness)
    async with admitted(harness, tmp_path) as clinic:
        await b_leaves(harness, harness.a, NEW)
        await settled(harness.a)
        for reader in (harness.a, clinic):
            assert (await reader.get(path)).status == 403
            await permit(harness, liz, reader.member)
            assert await reader.gateway.keyring.find(key_name(harness, path)) is None
            before = len(harness.accesses(liz.principal))
            assert (await reader.get(path)).document["resourceType"] == "Observation"
            assert len(harness.accesses(liz.principal)) == before + 1


@pytest.mark.parametrize("has_successor", [True, False])
async def test_source_messages_outlast_their_author_and_remain_erasable(
    harness: Harness, *, has_successor: bool
) -> None:
    (liz, _), a, b = await patient_of_b(harness), harness.a, harness.b
    sent = [oru(it, pid("Liz-1", "Liz^Anna"), f"O{it}", K=it) for it in (1, 2)]
    for each in sent:
        await b.gateway.intake.accept(LAB, each, parse(each))
    stored = (entry for _, entry in SOURCE.scan(harness.solo.store.state))
    kept, misfiled = sorted(stored, key=lambda entry: entry.stored_ms)
    hold = new_case_id(liz.principal, bytes(16), b.staff["administrator"].principal)
    await harness.submit(b.staff["administrator"], HoldPlace(hold, None, None))
    await b.gateway.writer.retract(min({*misfiled.records} - {*kept.records}), 2)
    await b_leaves(harness, a if has_successor else None)
    a.staff |= {"liz": liz}
    await permit(harness, liz, A)
    url = f"{a.runner.url}/v1/gateway/patients/{liz.principal.hex()}/messages"
    for who, expected in (("liz", sent[:1] if has_successor else []), ("service", [])):
        items = (await a.get(url, who=who)).document["items"]
        assert [b64decode(each["data"]) for each in items] == expected
    await harness.submit(a.staff["administrator"], HoldLift(hold))
    await settled(a)
    assert patient_queries.is_erased(harness.solo.store.state, misfiled.ciphertext) == has_successor
    await erase(harness, liz.principal, min({*kept.records} - {*misfiled.records}))
    assert patient_queries.is_erased(harness.solo.store.state, kept.ciphertext)


async def test_successor_of_a_successor_also_has_the_keys(harness: Harness, tmp_path: Path) -> None:
    liz, path = await patient_of_b(harness)
    async with admitted(harness, tmp_path) as clinic:
        await b_leaves(harness, clinic, NEW)
        proposal = await proposed(harness, OrganizationRemove(NEW, A, ""))
    await votes(harness, proposal, A, "wholesaler")
    await hand_over(harness, proposal, clinic.staff["service"], A)
    await settled(harness.a)
    await permit(harness, liz, A)
    assert (await harness.a.get(path)).status == 200


async def test_successor_reseals_old_records_to_a_patients_new_key(harness: Harness) -> None:
    liz, path = await patient_of_b(harness)
    await b_leaves(harness, harness.a)
    phone = new_wallet("patient", None, harness.hospitals.random)
    builder = harness.builder(liz)
    builder.rotate_keys(liz.principal, phone.signing_key, card(phone).encryption_key, 0)
    await harness.finish(builder)
    await settled(harness.a)
    (key_grant,) = patient_queries.key_grants_of(harness.solo.store.state, liz.principal, 9)
    sealed, name = harness.solo.attachments.read(key_grant.entry.sealed), key_name(harness, path)
    keyring = [(liz.principal, phone.encryption_keys[0])]
    assert open_category_key(sealed, name, harness.hospitals.genesis.chain_id, keyring).name == name


async def test_successors_privacy_officer_reads_the_reason_for_an_open_emergency(
    harness: Harness,
) -> None:
    liz, _ = await patient_of_b(harness)
    builder = harness.builder(harness.a.staff["clinician"])
    readers = (recipient(liz), harness.b.gateway.chain.recipient)
    reason = builder.note("unconscious", liz.principal, readers)
    builder.open_emergency(liz.principal, reason)
    await harness.finish(builder)
    url = f"{harness.a.runner.url}/v1/patients/{liz.principal.hex()}/notes/{reason.hex()}"
    assert (await harness.a.get(url, who="auditor")).status == 404
    await b_leaves(harness, harness.a)
    assert (await harness.a.get(url, who="auditor")).document == {"text": "unconscious"}


async def test_successor_accepts_only_a_handover_that_has_every_listed_key(
    harness: Harness, caplog: pytest.LogCaptureFixture
) -> None:
    liz, path = await patient_of_b(harness)
    await harness.b.stop()
    service = harness.b.staff["service"]
    (old,), (new,) = service.organization_keys, (await rekeyed(harness, B)).organization_keys
    proposal = await proposed(harness, OrganizationRemove(B, A, ""))
    await votes(harness, proposal, A, "wholesaler")
    ours, wrong = harness.a.gateway.chain.recipient.key, service.encryption_keys[0]
    for keys, to in (((new,), ours), ((new, wrong), ours), ((new, old), wrong.public)):
        caplog.clear()
        builder = harness.builder(service)
        sealed = builder.attach(seal_handover(keys, builder.network.chain_id, B, to))
        builder.add(HandoverOffer(proposal, (new.public.hash, old.public.hash), sealed))
        with caplog.at_level(logging.ERROR, "medlock.gateway"):
            await harness.finish(builder)
            await settled(harness.a)
        assert status(harness, proposal) == "approved"
        assert "rejected the key handover from hospital-b" in caplog.text
    await hand_over(harness, proposal, changed(service, organization_keys=(new, old)), A)
    await settled(harness.a)
    await permit(harness, liz, A)
    assert (await harness.a.get(path)).status == 200


async def test_lost_key_in_a_chain_of_successors_leaves_the_other_keys_usable(
    harness: Harness, tmp_path: Path
) -> None:
    async with admitted(harness, tmp_path) as clinic:
        await b_leaves(harness, clinic, NEW)
    wallet = await rekeyed(harness, NEW)
    proposal = await proposed(harness, OrganizationRemove(NEW, A, "older", (KeyRange(1, 1),)))
    await votes(harness, proposal, A, "wholesaler")
    await hand_over(harness, proposal, wallet, A)
    await settled(harness.a)
    assert status(harness, proposal) == "enacted"
    inherited = harness.a.gateway.inheritance.keyring()
    assert inherited == ((organization_owner(NEW), *wallet.organization_keys),)


async def test_without_a_successor_only_the_patient_has_the_key(
    harness: Harness,
) -> None:
    liz, path = await patient_of_b(harness)
    await b_leaves(harness, None)
    await permit(harness, liz, A)
    harness.a.gateway.reader._awaited_keys._grant_timeout_s = 0.01
    refused = await harness.a.get(path)
    assert refused.reason == "key.not_granted"
    assert b"left the consortium without a successor" in refused.body


@pytest.mark.guarantee("P10", "L5")
async def test_former_members_staff_lose_access_immediately_but_its_patients_do_not(
    harness: Harness,
) -> None:
    liz, _ = await patient_of_b(harness)
    visitors = replace(harness.a, staff={**harness.b.staff, "liz": liz}, tokens={})
    url = f"{harness.a.runner.url}/v1/organizations"
    for who in visitors.staff:
        assert (await visitors.get(url, who=who)).status == 200
    await b_leaves(harness, harness.a)
    for who in harness.b.staff:
        assert (await visitors.get(url, who=who)).status == 401, "a token issued earlier"
    visitors.tokens.clear()
    with pytest.raises(AssertionError, match="still a member"):
        await visitors.token("service")
    listed = (await visitors.get(url, who="liz")).document["organizations"]
    assert [(each["id"], each["former"], each["acting"]) for each in listed[:2]] == [
        (A, False, A),
        (B, True, A),
    ]
    page = (await harness.a.get(f"{harness.a.runner.url}/v1/members")).document
    assert [each["id"] for each in page["members"]] == [A, "wholesaler"]
    assert (page["suspended"], [each["organization"] for each in page["former"]]) == ([], [B])


@pytest.mark.guarantee("P10", "P12")
@pytest.mark.threads
async def test_shared_records_reach_a_new_member_but_not_a_former_one(
    harness: Harness, tmp_path: Path
) -> None:
    async def written() -> str:
        reply = await harness.a.post("/Organization", {"resourceType": "Organization", "name": "X"})
        assert reply.status == 201, reply.body
        return f"/Organization/{reply.document['id']}"

    def readers(path: str) -> set[str | None]:
        sealed_to = harness.a.gateway.keyring.recipients(key_name(harness, path))
        return {queries.organization_of_owner(harness.solo.store.state, each) for each in sealed_to}

    assert readers(await written()) == {A, B, "wholesaler"}
    async with admitted(harness, tmp_path) as clinic:
        first, second = await asyncio.gather(written(), written())
        assert key_name(harness, first) == key_name(harness, second)
        assert (await clinic.get(first)).status == 200
        await b_leaves(harness, None, NEW)
        assert readers(await written()) == {A, NEW, "wholesaler"}


async def test_shared_events_reach_a_new_member_but_not_a_former_one(
    harness: Harness, tmp_path: Path
) -> None:
    def made(number: int) -> dict[str, Any]:
        asset = f"urn:epc:id:giai:9521141.{number}"
        return event(number, action="ADD", bizStep="commissioning", epcList=[asset])

    await EpcisClient(harness.a).captured(made(1))
    async with admitted(harness, tmp_path) as clinic:
        await EpcisClient(harness.a).captured(made(2))
        await b_leaves(harness, None, NEW)
        await EpcisClient(harness.a).captured(made(3))
        await settled(clinic)
        assert await EpcisClient(clinic).ids("") == [event_id(2), event_id(3)]
    last, owner = EVENT.get(decoded(harness.solo.store.state), 3), organization_owner(A)
    name = CategoryName(owner, last.content.category, owner, last.content.epoch)
    assert organization_owner(B) not in harness.a.gateway.keyring.recipients(name)


async def test_new_members_gateway_follows_from_genesis_and_attests_only_later_erasures(
    harness: Harness, tmp_path: Path
) -> None:
    async def erased(number: str) -> bytes:
        liz, _ = await patient_of_b(harness, number)
        erasure = harness.builder(liz).new_case(liz.principal)
        await harness.submit(liz, ErasureRequest(erasure, None, ()))
        await harness.submit(harness.b.staff["administrator"], ErasureApprove(erasure))
        await harness.settled()
        return erasure

    def attested(erasure: bytes) -> dict[str, bool]:
        listed = patient_queries.attestations(harness.solo.store.state, erasure)
        return {name: said is not None for name, said in listed}

    await harness.a.post("/Organization", {"resourceType": "Organization", "name": "X"})
    earlier = await erased("1")
    async with admitted(harness, tmp_path) as clinic:
        later = await erased("2")
        await settled(clinic)
        assert (attested(earlier), attested(later)) == ({A: True}, {A: True, NEW: True})
        assert clinic.gateway.failures.usage().used == 0
        assert (await clinic.post("/Patient", patient("Ann"))).status == 201


@pytest.mark.parametrize("has_dispensed", [False, True])
async def test_a_recall_says_what_it_skips_of_a_predecessor(
    harness: Harness, has_dispensed: bool
) -> None:
    a, gtin, at_ms = harness.a, "00614141123452", 1_700_000_000_000
    intake = events.commissioning(A, [pack := f"01/{gtin}/21/1"], "L1", "2031-06-30", at_ms)
    client = EpcisClient(a)
    job = await client.post("/capture", document(intake), headers={"Medlock-Intake": "true"})
    assert (await client.finished(job.headers["Location"]))["success"]
    if has_dispensed:
        given = document(events.dispensing(B, [pack], at_ms + 1))
        await EpcisClient(harness.b).post("/events", given, headers={"Medlock-Patient": "7"})
    await b_leaves(harness, a)
    builder = harness.builder(a.staff["administrator"])
    builder.add(RecallOpen(recall := builder.new_id(), (f"01/{gtin}/10/L1",), False, "I", None))
    await harness.finish(builder)
    url = f"{a.runner.url}/v1/recalls/{recall.hex()}"
    assert (await a.get(f"{url}/records")).document["gaps"] == ["predecessor"]
    own = (await client.post(f"{url}/patients", {"patients": ["7"]})).document
    assert own["gaps"] == ["inherited"] * has_dispensed
    found = (await client.post(f"{url}/recipients", {"patients": "7"})).document
    given = [(dose["patient"], dose["predecessor"]) for dose in found["given"]]
    assert given == [("7", B)] * has_dispensed
    assert (found["gaps"], found["complete"]) == (["predecessor"], False)
    alerts = (await a.get(f"{a.runner.url}/v1/supply/alerts")).document["alerts"]
    assert ("recall.dispensed" in [it["kind"] for it in alerts]) == has_dispensed
