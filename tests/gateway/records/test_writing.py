"""Tests key selection, opening of categories, and demo wallets when writing records."""

import asyncio
from pathlib import Path

import pytest
from msgspec.structs import replace

from chain.errors import Rejected
from client.errors import NotARecipient
from client.files import write_atomically
from client.wallets.wallet import load_wallet
from gateway.core.chain import NoQuorum
from gateway.records.writing import Destination
from ledger import queries
from ledger.ids import new_case_id, new_record_id, organization_owner
from ledger.schema.care import ErasureApprove, ErasureRequest
from tests.gateway.following import Consumers, opens
from tests.gateway.harness import Harness
from tests.support.vaults import stored_key

TEXT = b'{"resourceType":"Condition"}'


@pytest.fixture
def consumers(harness: Harness) -> Consumers:
    return Consumers(harness, harness.a)


def patients(consumers: Consumers) -> Path:
    return consumers.hospital.directory.parent / "patients"


@pytest.mark.guarantee("P14", "C17")
async def test_registers_a_new_patient_with_records_and_saves_the_wallet(
    consumers: Consumers,
) -> None:
    patient = consumers.writer.new_patient()
    place = Destination(patient.principal)
    written = await consumers.writer.write(
        [], lambda draft: [draft.put(place, TEXT), draft.put(place, b"two")], patients=[patient]
    )
    state = consumers.harness.solo.store.state
    entry = queries.principal(state, patient.principal)
    assert entry is not None
    assert entry.organization == "hospital-a"
    for record in written.outcome:
        assert queries.record(state, record) is not None
    kept = load_wallet(patients(consumers) / f"patient-{patient.principal.hex()}.wallet", b"secret")
    assert replace(kept, category_keys=()) == patient.demo_wallet
    name = consumers.harness.name(written.outcome[0])
    assert stored_key(consumers.hospital.vault, name) == opens(consumers.harness, kept, name)
    assert (await consumers.writer.key_for(patient.principal)).name == name


async def test_wallet_folder_can_have_its_own_passphrase(consumers: Consumers) -> None:
    patients(consumers).mkdir()
    write_atomically(patients(consumers) / "passphrase", b"another\n")
    patient = consumers.writer.new_patient()
    await consumers.writer.write([], lambda _: None, patients=[patient])
    path = patients(consumers) / f"patient-{patient.principal.hex()}.wallet"
    assert load_wallet(path, b"another").principal == patient.principal


async def test_wallet_is_kept_only_if_the_registration_may_still_commit(
    consumers: Consumers,
) -> None:
    patient = consumers.writer.new_patient()
    record = new_record_id(patient.principal, bytes(16), organization_owner("hospital-a"))
    with pytest.raises(Rejected):
        await consumers.writer.write([], lambda draft: draft.retract(record, 2), patients=[patient])
    assert list(patients(consumers).iterdir()) == []
    consumers.harness.solo.is_ready = False
    with pytest.raises(NoQuorum):
        await consumers.writer.write([], lambda _: None, patients=[patient])
    assert list(patients(consumers).iterdir()) == []
    consumers.harness.solo.is_ready, consumers.harness.solo.autocommit = True, False
    with pytest.raises(NoQuorum):
        await consumers.writer.write([], lambda _: None, patients=[patient], timeout_s=0.01)
    assert len(list(patients(consumers).iterdir())) == 1
    consumers.harness.solo.commit()
    assert queries.principal(consumers.harness.solo.store.state, patient.principal) is not None


async def test_amendment_stays_in_the_records_category(consumers: Consumers) -> None:
    await consumers.harness.register(TEXT)
    other = await consumers.harness.open_category()
    record = await consumers.harness.put(TEXT, other)
    await consumers.writer.amend(record, 2, b"better")
    assert consumers.harness.name(record) == other.name
    await consumers.writer.retract(record, 3)
    entry = queries.record(consumers.harness.solo.store.state, record)
    assert entry is not None
    assert entry.retracted
    with pytest.raises(Rejected, match=r"record\.unknown"):
        await consumers.writer.amend(bytes(32), 2, b"")


@pytest.mark.threads
async def test_other_hospital_writes_to_the_general_category(
    harness: Harness,
) -> None:
    """A consent for that category then covers both authors. Concurrent writers open it once."""
    await harness.register(TEXT)
    assert harness.general is not None
    b = Consumers(harness, harness.b)
    written = await asyncio.gather(*(b.writer.put(harness.anna.principal, TEXT) for _ in range(3)))
    for each in written:
        name = harness.name(each.outcome)
        assert name.category == harness.general.name.category
        assert name.author == harness.b.chain.owner
    found = queries.categories_of(harness.solo.store.state, harness.anna.principal, 10)
    assert len(found) == 2


@pytest.mark.guarantee("P3", "P5")
async def test_new_category_is_sealed_only_to_patient_and_author(harness: Harness) -> None:
    await harness.register(TEXT)
    key = await Consumers(harness, harness.b).writer.key_for(harness.anna.principal)
    for wallet in (harness.anna, harness.b.chain.wallet):
        assert opens(harness, wallet, key.name) == key
    for member in ("hospital-a", "wholesaler"):
        with pytest.raises(NotARecipient):
            opens(harness, harness.hospitals.staff[member]["service"], key.name)


@pytest.mark.guarantee("P3", "C22")
async def test_pseudonyms_and_category_ids_are_random(consumers: Consumers) -> None:
    """The same request in the same state yields a different ID each time."""
    chain = consumers.hospital.chain
    ids = [consumers.writer.new_patient(demo_wallet=each).principal for each in (False, True) * 2]
    for _ in range(2):
        key = chain.builder().register_without_keys(ids[0], chain.recipient)
        ids.append(key.name.category)
    assert len({each[:8] for each in ids}) == len({each[8:] for each in ids}) == 6


async def test_ambiguous_general_category_opens_a_new_one(
    harness: Harness,
) -> None:
    await harness.register(TEXT)
    await harness.open_category()
    b = Consumers(harness, harness.b)
    written = await b.writer.put(harness.anna.principal, TEXT)
    found = queries.categories_of(harness.solo.store.state, harness.anna.principal, 10)
    mine = [category for category, author, _ in found if author == harness.b.chain.owner]
    assert mine == [harness.name(written.outcome).category]
    assert len({category for category, _, _ in found}) == 3


async def test_organization_records_are_sealed_to_every_member(consumers: Consumers) -> None:
    owner = organization_owner("hospital-a")
    await consumers.writer.put(owner, TEXT)
    await consumers.writer.put(owner, TEXT)
    key = await consumers.writer.key_for(owner)
    assert await consumers.harness.b.keyring.find(key.name) == key
    assert len(queries.categories_of(consumers.harness.solo.store.state, owner, 10)) == 1


async def test_rejects_an_unknown_owner(consumers: Consumers) -> None:
    for owner in (
        bytes(16),
        consumers.hospital.clinician.principal,
        organization_owner("hospital-b"),
    ):
        with pytest.raises(Rejected, match=r"owner\."):
            await consumers.writer.put(owner, TEXT)


async def test_rejects_writes_for_an_erased_patient(consumers: Consumers) -> None:
    harness = consumers.harness
    await harness.register(TEXT)
    erasure = new_case_id(harness.anna.principal, bytes(16), harness.anna.principal)
    assert (await harness.submit(harness.anna, ErasureRequest(erasure, None, ()))).ok
    administrator = harness.hospitals.staff["hospital-a"]["administrator"]
    assert (await harness.submit(administrator, ErasureApprove(erasure))).ok
    with pytest.raises(Rejected, match=r"scope\.erased"):
        await consumers.writer.put(harness.anna.principal, TEXT)
    assert harness.general is not None
    name = harness.general.name
    seals = queries.category(harness.solo.store.state, name.owner, name.category, name.author)
    assert seals is not None
    harness.solo.attachments.erase([seals.seals])
    consumers.hospital.vault.forget(harness.anna.principal)
    with pytest.raises(Rejected, match=r"scope\.erased"):
        await consumers.writer.put(harness.anna.principal, TEXT)
