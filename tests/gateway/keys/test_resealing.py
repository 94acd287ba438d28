"""Tests that after a patient's or proxy's key change, the new keys decrypt all records and the old
keys none that are written later."""

import contextlib

import pytest
from msgspec.structs import replace

from chain.errors import Rejected
from chain.ownership import owned
from client.builder import ProxyScope
from client.crypto.category import open_category_key
from client.errors import NotARecipient, Tampered
from client.wallets.wallet import Wallet, card, new_wallet
from gateway.keys.resealing import KeyResealer, complete_due_changes
from gateway.records.writing import Destination, NewPatient
from gateway.signin.staff_names import ReaderIntroducer
from ledger.access import patient_queries
from ledger.identity import changes
from ledger.ids import gateway_owner
from ledger.schema.identity_change import IDENTITY_CHANGE
from ledger.schema.recovery import PatientActivate, RecoveryOpen
from ledger.state import decoded
from tests.gateway.following import Consumers, log, name_for, names_in
from tests.gateway.harness import Harness, Hospital


def new_phone(harness: Harness, old: Wallet) -> Wallet:
    return replace(new_wallet(old.kind, None, harness.hospitals.random), principal=old.principal)


def can_open(harness: Harness, wallet: Wallet, record: bytes) -> bool:
    """Returns whether `wallet` can decrypt the record's key from its epoch or any key grant."""
    state, name = harness.solo.store.state, harness.name(record)
    epoch = patient_queries.epoch(state, name.owner, name.category, name.author, name.epoch)
    assert epoch is not None
    key_grants = patient_queries.key_grants_of(state, name.owner, 100)
    for digest in (epoch.seals, *(each.entry.sealed for each in key_grants)):
        with contextlib.suppress(NotARecipient, Tampered):
            raw = harness.solo.attachments.read(digest)
            open_category_key(raw, name, harness.hospitals.genesis.chain_id, wallet.keyring())
            return True
    return False


async def write(harness: Harness, hospital: Hospital) -> bytes:
    return (await Consumers(harness, hospital).writer.put(harness.anna.principal, b"{}")).outcome


async def follow(harness: Harness) -> None:
    for hospital in (harness.a, harness.b):
        all_of = Consumers(harness, hospital)
        resealer = KeyResealer(hospital.chain, hospital.keyring, all_of.key_rotator)
        introducer = ReaderIntroducer(
            hospital.chain, names_in(harness.path / "staff.toml"), hospital.gateway.shared
        )
        async with all_of.following(resealer, introducer, all_of.key_granter, all_of.key_rotator):
            await all_of.settled()
        assert all_of.failures.usage().used == 0


async def register_device(
    harness: Harness, kind: type[PatientActivate | RecoveryOpen], phone: Wallet
) -> bytes:
    builder, keys = harness.builder(harness.a.clinician), card(phone)
    change = builder.new_case(keys.id)
    builder.add(kind(change, harness.a.clinician.principal, keys.signing_key, keys.encryption_key))
    builder.approve_by(keys.id, phone.signing_key)
    builder.approve_change(change, harness.hospitals.staff["hospital-a"]["auditor"])
    assert (await harness.finish(builder)).ok
    return change


async def replaced(harness: Harness, old: Wallet) -> Wallet:
    builder, new = harness.builder(old), new_phone(harness, old)
    builder.rotate_keys(old.principal, new.signing_key, card(new).encryption_key, 0)
    assert (await harness.finish(builder)).ok
    return new


@pytest.mark.guarantee("P55")
async def test_first_keys_open_other_authors_records_only_after_the_wait(
    harness: Harness,
) -> None:
    pseudonym = owned(harness.anna.principal, gateway_owner("hospital-a"))
    harness.anna = replace(harness.anna, principal=pseudonym)
    anna, doctor = harness.anna, harness.a.clinician
    (harness.path / "staff.toml").write_text(f'{doctor.principal.hex()} = "Dr Ada Blum"')
    first = await Consumers(harness, harness.a).writer.write(
        [],
        lambda draft: draft.put(Destination(anna.principal), b"{}"),
        patients=[NewPatient(anna.principal, None)],
    )
    records = [first.outcome, await write(harness, harness.b)]
    await log(harness, harness.a, None, records=records[:1], basis="author")
    await follow(harness)
    assert not any(can_open(harness, anna, each) for each in records)
    assert not can_open(harness, harness.a.chain.wallet, records[1])
    await register_device(harness, PatientActivate, anna)
    records += [await write(harness, harness.a), await write(harness, harness.b)]
    await complete_due_changes(harness.a.chain)
    await follow(harness)
    assert [can_open(harness, anna, each) for each in records] == [True, False, True, False]
    harness.clock.now_s += harness.hospitals.genesis.parameters.recovery_wait_ms / 1_000 + 1
    await complete_due_changes(harness.a.chain)
    await follow(harness)
    assert all(
        can_open(harness, anna, each) for each in (*records, await write(harness, harness.b))
    )
    assert name_for(harness, anna, doctor) == "Dr Ada Blum"


@pytest.mark.guarantee("P57")
async def test_recovered_device_decrypts_all_epochs_of_all_authors(
    harness: Harness,
) -> None:
    earlier = [*await harness.register(b"{}"), await write(harness, harness.b)]
    await harness.revoke(await harness.grant())
    earlier += [
        await write(harness, harness.a),
        await harness.put(b"{}", await harness.open_summary()),
    ]
    phone = new_phone(harness, harness.anna)
    await register_device(harness, RecoveryOpen, phone)
    await complete_due_changes(harness.a.chain)
    await follow(harness)
    assert not any(can_open(harness, phone, each) for each in earlier)
    harness.clock.now_s += harness.hospitals.genesis.parameters.recovery_wait_ms / 1_000 + 1
    await complete_due_changes(harness.a.chain)
    later = [await write(harness, harness.a), await write(harness, harness.b)]
    await follow(harness)
    assert all(can_open(harness, phone, each) for each in (*earlier, *later))
    assert not any(can_open(harness, harness.anna, each) for each in later)
    before = harness.height()
    with harness.a.vault.database.writing() as rows:
        rows.run("DELETE FROM cursor WHERE name = ?", (KeyResealer.name,))
    await follow(harness)
    assert harness.height() == before, "a replay commits nothing new"


async def test_epoch_in_flight_during_a_key_change_is_replaced(
    harness: Harness,
) -> None:
    await harness.register(b"{}")
    phone = await replaced(harness, harness.anna)
    assert harness.general is not None
    overtaken = await harness.put(b"{}", await harness.rotate(harness.general))
    await follow(harness)
    assert can_open(harness, phone, overtaken)
    assert not can_open(harness, harness.anna, await write(harness, harness.a))


@pytest.mark.parametrize("writes_at_once", [False, True])
async def test_category_opened_during_a_key_change_is_repaired(
    harness: Harness, writes_at_once: bool
) -> None:
    await harness.register(b"{}")
    phone = await replaced(harness, harness.anna)
    await follow(harness)
    key = await harness.open_category(hospital=harness.b)
    overtaken = await harness.put(b"{}", key, harness.b)
    later = [await write(harness, harness.b)] if writes_at_once else []
    await follow(harness)
    with pytest.raises(Rejected, match="epoch_not_current"):
        await harness.put(b"{}", key, harness.b)
    later.append(await write(harness, harness.b))
    assert all(can_open(harness, phone, each) for each in (overtaken, *later))
    assert not any(can_open(harness, harness.anna, each) for each in later)
    assert {harness.name(each).epoch for each in later} == {1}


async def test_category_opened_long_after_a_key_change_keeps_its_epoch(
    harness: Harness,
) -> None:
    await harness.register(b"{}")
    await replaced(harness, harness.anna)
    harness.clock.now_s += harness.hospitals.genesis.parameters.validity_ms_max / 1_000 + 1
    assert harness.name(await write(harness, harness.b)).epoch == 0


async def test_stolen_proxy_key_cannot_decrypt_later_records(harness: Harness) -> None:
    (earlier,) = await harness.register(b"{}")
    stolen = new_wallet("proxy", None, harness.hospitals.random)
    builder = harness.builder(harness.anna)
    builder.appoint_proxy(card(stolen), stolen.signing_key, ProxyScope(("read",)), new=True)
    assert (await harness.finish(builder)).ok
    await log(harness, harness.b, None, records=[earlier], basis="proxy", signer=stolen)
    await follow(harness)
    assert can_open(harness, stolen, earlier)
    phone = await replaced(harness, stolen)
    later = await write(harness, harness.a)
    assert not can_open(harness, stolen, later)
    await log(harness, harness.b, None, records=[earlier, later], basis="proxy", signer=phone)
    await follow(harness)
    assert all(can_open(harness, phone, each) for each in (earlier, later))
    assert not can_open(harness, stolen, later)


async def test_gateway_withdraws_the_recoveries_that_a_suspension_has_voided(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    await harness.register(b"{}")
    change = await register_device(harness, RecoveryOpen, new_phone(harness, harness.anna))
    # Only the recovery rules see this suspension, so that the same gateway can still sign.
    monkeypatch.setattr(changes, "was_suspended_since", lambda *_: True)
    harness.clock.now_s += harness.hospitals.genesis.parameters.recovery_wait_ms / 1_000 + 1
    await complete_due_changes(harness.a.chain)
    entry = IDENTITY_CHANGE.get(decoded(harness.solo.store.state), change)
    assert entry is not None
    assert entry.status == "withdrawn"
