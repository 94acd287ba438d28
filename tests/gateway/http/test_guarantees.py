"""Checks guarantees over HTTP. The tests of the ledger and the keys cover their details."""

from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from msgspec.structs import replace

from client.builder import Provision, TransactionBuilder
from client.crypto.category import SEALS, CategoryName, open_category_key
from client.crypto.content import CONTENT_ID, HEADER_BYTES, content_id_of
from client.crypto.sealing import new_private_key
from client.crypto.shares import open_share
from client.errors import NotARecipient, Tampered
from client.reading import category_name
from client.wallets.wallet import Wallet, card, new_wallet
from client.wire import SUBMISSION, Submission
from gateway.epcis.service.supply import DEFAULTS
from ledger import queries
from ledger.access import patient_queries
from ledger.actions import Action
from ledger.ids import organization_owner, restored_principal
from ledger.schema.consortium import OrganizationReinstate, OrganizationSuspend, ProposalVote
from ledger.schema.custodians import KEY_SPLIT, CustodiansName
from ledger.schema.identity import OrganizationRekey
from ledger.schema.identity_change import IdentityComplete
from ledger.schema.recovery import PatientActivate, RecoveryOpen
from ledger.state import decoded
from tests.gateway.harness import HOUR_MS, FourNodes, Hospitals
from tests.gateway.http.harness import Harness, Hospital, hospital, observation, patient
from tests.gateway.http.helpers import erase
from tests.support.encryption import fields
from tests.support.randomness import random_bytes
from tests.support.waiting import async_until

A, B, M, W = "hospital-a", "hospital-b", "manufacturer", "wholesaler"


@pytest.fixture
def hospitals() -> Hospitals:
    return FourNodes()


def third(
    harness: Harness, path: Path, member: str, engine: str = "sqlite"
) -> AbstractAsyncContextManager[Hospital]:
    """Serves one more gateway."""
    session = harness.a.session
    return hospital(harness.hospitals, path, harness.solo, member, session, DEFAULTS, engine=engine)


async def post(harness: Harness, builder: TransactionBuilder) -> str:
    """Posts a transaction, and returns "ok" or the code of its rejection."""
    built = builder.sign(harness.clock.now_ms + HOUR_MS // 2)
    reply = await harness.b.ask(
        "POST",
        f"{harness.b.runner.url}/v1/transactions",
        data=SUBMISSION.encode(Submission(built.raw, built.attachments)),
        headers={"Content-Type": "application/msgpack"},
    )
    return "ok" if reply.status < 300 else str(reply.document["code"])


async def send(harness: Harness, sender: Wallet, action: Action) -> str:
    builder = harness.builder(sender)
    builder.add(action)
    return await post(harness, builder)


async def write(author: Hospital, pseudonym: bytes) -> bytes:
    reply = await author.post("/Observation", observation(f"Patient/{pseudonym.hex()}"))
    assert reply.status == 201, reply.body
    return bytes.fromhex(reply.document["id"])


async def download(harness: Harness, record: bytes) -> tuple[CategoryName, bytes, bytes]:
    """Returns the name of a record's key, and the seals and ciphertext that a node serves."""
    state, b = harness.solo.store.state, harness.b
    entry = queries.record(state, record)
    name = category_name(record, entry, entry.content)
    seals, ciphertext = [
        await b.get(f"{b.runner.url}/v1/attachments/{each.hex()}", who="service")
        for each in (patient_queries.epoch(state, *name.parts).seals, entry.content.ciphertext)
    ]
    assert (seals.status, ciphertext.status) == (200, 200)
    return name, seals.body, ciphertext.body


async def opens(harness: Harness, wallet: Wallet, record: bytes) -> bool:
    """Returns whether `wallet` decrypts a record, if a member gives it every attachment."""
    await harness.settled()
    name, seals, _ = await download(harness, record)
    grants = patient_queries.key_grants_of(harness.solo.store.state, name.owner, 100)
    for raw in (seals, *(harness.solo.attachments.read(each.entry.sealed) for each in grants)):
        with suppress(NotARecipient, Tampered):
            open_category_key(raw, name, harness.hospitals.genesis.chain_id, wallet.keyring())
            return True
    return False


async def give_keys(
    harness: Harness, kind: type[PatientActivate | RecoveryOpen], pseudonym: bytes
) -> tuple[Wallet, bytes]:
    """Proposes and approves new keys for a patient. Returns their wallet and the change's ID."""
    phone = replace(new_wallet("patient", None, random_bytes), principal=pseudonym)
    clinician, keys = harness.a.staff["clinician"], card(phone)
    builder = harness.builder(clinician)
    change = builder.new_case(pseudonym)
    builder.add(kind(change, clinician.principal, keys.signing_key, keys.encryption_key))
    builder.approve_by(pseudonym, phone.signing_key)
    builder.approve_change(change, harness.a.staff["auditor"])
    assert await post(harness, builder) == "ok"
    return phone, change


async def complete(harness: Harness, change: bytes) -> str:
    """Waits out an identity change, and tries to complete it."""
    harness.clock.now_s += harness.hospitals.genesis.parameters.recovery_wait_ms / 1_000 + 1
    for each in (harness.a, harness.b):
        each.tokens.clear()
    return await send(harness, harness.a.staff["service"], IdentityComplete(change))


@pytest.mark.guarantee("P15", "P16", "P17", "C5", "L12")
async def test_earlier_copies_open_with_the_documented_ciphers_even_after_an_erasure(
    harness: Harness,
) -> None:
    liz, _ = await harness.liz()
    records = [await write(harness.a, liz) for _ in range(2)]
    copies = {each: await download(harness, each) for each in records}
    await erase(harness, liz)
    await harness.settled()
    chain_id, secrets = harness.hospitals.genesis.chain_id, set()
    for record, (name, seals, ciphertext) in copies.items():
        assert (await harness.a.get(f"/Observation/{record.hex()}")).status == 410
        # A seal is an ML-KEM-768 ciphertext, an X25519 share, the key and its tag.
        assert {len(each.sealed) for each in SEALS.decode(seals).seals} == {1_088 + 32 + 32 + 16}
        key = open_category_key(seals, name, chain_id, harness.a.gateway.chain.wallet.keyring())
        bound = CONTENT_ID.encode(content_id_of(key, chain_id, record, 1))
        header, chunk = ciphertext[:HEADER_BYTES], ciphertext[HEADER_BYTES:]
        (wrapped,) = fields(header)
        secret = AESGCM(key.secret).decrypt(wrapped[:12], wrapped[12:], bound)[:32]
        assert b"8302-2" in AESGCM(secret).decrypt(bytes(11) + b"\1", chunk, bound + header)
        secrets |= {key.secret, secret}
    assert len(secrets) == 3


@pytest.mark.guarantee("P55")
async def test_first_keys_open_other_authors_records_only_after_the_wait(harness: Harness) -> None:
    builder = harness.builder(harness.a.staff["service"])
    anna = builder.new_id()
    builder.register_without_keys(anna, harness.a.gateway.chain.recipient)
    assert await post(harness, builder) == "ok"
    await harness.settled()
    records = [await write(each, anna) for each in (harness.a, harness.b)]
    phone, change = await give_keys(harness, PatientActivate, anna)
    assert [await opens(harness, phone, each) for each in records] == [True, False]
    await complete(harness, change)
    assert [await opens(harness, phone, each) for each in records] == [True, True]


@pytest.mark.guarantee("P57")
async def test_new_key_opens_earlier_records_and_the_old_key_no_later_ones(
    harness: Harness,
) -> None:
    liz, lost = await harness.liz()
    earlier = await write(harness.a, liz)
    phone, change = await give_keys(harness, RecoveryOpen, liz)
    await complete(harness, change)
    records = (earlier, await write(harness.a, liz))
    assert [await opens(harness, phone, each) for each in records] == [True, True]
    assert [await opens(harness, lost, each) for each in records] == [True, False]


@pytest.mark.guarantee("G13")
async def test_suspension_voids_a_pending_recovery(harness: Harness) -> None:
    liz, _ = await harness.liz()
    _, change = await give_keys(harness, RecoveryOpen, liz)
    voters = [harness.hospitals.staff[each]["administrator"] for each in (B, M, W)]
    for subject in (OrganizationSuspend(A), OrganizationReinstate(A)):
        builder = harness.builder(voters[0])
        proposal = builder.open_proposal(subject)
        assert await post(harness, builder) == "ok"
        for voter in voters:
            assert await send(harness, voter, ProposalVote(proposal, "for")) == "ok"
    assert await complete(harness, change) == "identity.void"


@pytest.mark.guarantee("G14")
async def test_thief_cannot_enroll_the_id_on_a_restore_card(harness: Harness) -> None:
    keys = card(new_wallet("administrator", A, random_bytes))
    reserved = restored_principal(harness.hospitals.genesis.hash, keys.signing_key)
    builder = harness.builder(harness.a.staff["administrator"])
    builder.enroll(replace(keys, id=reserved))
    assert await post(harness, builder) == "transaction.not_owner"


@pytest.mark.guarantee("G20", "P40")
@pytest.mark.slow
async def test_one_clinician_cannot_use_up_the_hospitals_emergencies(harness: Harness) -> None:
    async def break_glass(clinician: Wallet) -> str:
        made = await harness.a.post("/Patient", patient(random_bytes(8).hex()))
        pseudonym, builder = bytes.fromhex(made.document["id"])[:16], harness.builder(clinician)
        reason = builder.note("unconscious", pseudonym, (harness.a.gateway.chain.recipient,))
        builder.open_emergency(pseudonym, reason)
        return await post(harness, builder)

    colleague = new_wallet("clinician", B, random_bytes)
    builder = harness.builder(harness.b.staff["administrator"])
    builder.enroll(card(colleague))
    assert await post(harness, builder) == "ok"
    outcomes = [await break_glass(harness.b.staff["clinician"]) for _ in range(51)]
    assert outcomes == ["ok"] * 50 + ["emergency.share_used"]
    assert await break_glass(colleague) == "ok"
    assert await break_glass(harness.hospitals.staff[W]["clinician"]) == "emergency.not_treating"


@pytest.mark.guarantee("G19", "P22", "C10")
async def test_research_must_be_named_and_a_denial_revokes_it(harness: Harness) -> None:
    liz, wallet = await harness.liz()
    path = f"/Observation/{(await write(harness.a, liz)).hex()}"
    for provision, status in (
        (Provision(), 403),
        (Provision(purposes=("HRESCH",)), 200),
        (Provision("deny"), 403),
    ):
        for reader in (harness.a, harness.b):
            builder = harness.builder(wallet)
            builder.grant_consent(liz, reader.gateway.chain.owner, provision)
            assert await post(harness, builder) == "ok"
            assert (await reader.get(path, headers={"Purpose-Of-Use": "HRESCH"})).status == status


@pytest.mark.guarantee("P46")
async def test_wholesaler_writes_about_a_patient_only_with_permission(
    harness: Harness, tmp_path: Path
) -> None:
    liz, wallet = await harness.liz()
    async with third(harness, tmp_path, W) as wholesaler:
        refused = await wholesaler.post("/Observation", observation(f"Patient/{liz.hex()}"))
        assert refused.reason == "owner.not_permitted"
        builder = harness.builder(wallet)
        builder.grant_consent(liz, organization_owner(W), Provision())
        assert await post(harness, builder) == "ok"
        await write(wholesaler, liz)


@pytest.mark.guarantee("G27", "G28")
async def test_gateway_seals_nothing_to_a_key_that_an_administrator_planted(
    harness: Harness,
) -> None:
    liz, _ = await harness.liz()
    planting = OrganizationRekey(new_private_key(random_bytes).public, 0)
    for kind in ("clinician", "auditor"):
        assert await send(harness, harness.a.staff[kind], planting) == "sender.wrong_kind"
    assert await send(harness, harness.a.staff["administrator"], planting) == "ok"
    refused = await harness.a.post("/Observation", observation(f"Patient/{liz.hex()}"))
    assert refused.reason == "gateway.foreign_key"


@pytest.mark.guarantee("G31", "G32", "G34")
async def test_only_both_current_custodians_stand_in_for_the_author(
    harness: Harness, tmp_path: Path
) -> None:
    liz, wallet = await harness.liz()
    chain_id, staff = harness.hospitals.genesis.chain_id, harness.hospitals.staff
    keys, shares = [], []

    def split_of(name: CategoryName) -> Any:
        return KEY_SPLIT.get(decoded(harness.solo.store.state), *name.parts)

    for pair in ((B, W), (M, W)):
        naming = CustodiansName(pair, "unrestricted")
        assert await send(harness, staff[A]["administrator"], naming) == "ok"
        record = await write(harness.a, liz)
        name, seals, _ = await download(harness, record)
        keys.append(open_category_key(seals, name, chain_id, wallet.keyring()).secret)
        split = await async_until(partial(split_of, name))
        raw, keyring = harness.solo.attachments.read(split.sealed), staff[W]["service"].keyring()
        share = open_share(raw, name, chain_id, keyring, split.shares[1].commitment, A)
        shares.append(share.secret)
    assert len({*keys, *shares}) == 4
    await harness.a.stop()
    path = f"/Observation/{record.hex()}"
    async with third(harness, tmp_path, M), third(harness, tmp_path, W):
        assert (await harness.b.get(path)).status == 403
        await harness.grant(wallet)
        assert (await harness.b.get(path)).status == 200


@pytest.mark.guarantee("P64")
@pytest.mark.long
@pytest.mark.threads
async def test_former_sqlite_database_holds_back_an_attestation(
    harness: Harness, tmp_path: Path
) -> None:
    liz, _ = await harness.liz()
    await harness.a.stop()
    async with third(harness, tmp_path, A, "postgresql") as moved:
        await erase(harness, liz)
        await async_until(lambda: bool(moved.gateway.failures))
        url = f"{moved.runner.url}/v1/patients/{liz.hex()}/erasures"

        async def attestations() -> Any:
            return (await moved.get(url, who="auditor")).document["items"][0]["attestations"]

        waiting = {"organization": A, "attestation": None}
        assert waiting in await attestations()
        for each in (tmp_path / A / "gateway").glob("gateway.db*"):
            each.unlink()
        await async_until(lambda: not moved.gateway.failures)
        assert waiting not in await attestations()
