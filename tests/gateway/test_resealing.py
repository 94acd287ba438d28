"""When a patient's or proxy's keys change, the new ones open everything, and the old ones nothing
that is written later."""

import contextlib

import pytest
from msgspec.structs import replace

from chain.errors import Rejected
from client.builder import ProxyScope
from client.crypto.category import open_category_key
from client.errors import NotForUs, Tampered
from client.wallets.wallet import Wallet, card, new_wallet
from gateway.keys.recoveries import complete_due
from gateway.keys.resealing import KeyResealer
from gateway.records.staff_names import ReaderIntroducer
from gateway.records.writing import Destination, NewPatient
from ledger.access import patient_queries
from ledger.schema.recovery import PatientActivate, RecoveryOpen
from tests.gateway.following import Consumers, log
from tests.gateway.harness import Hospital, World
from tests.gateway.test_staff_names import name_for, names_in


def new_phone(world: World, old: Wallet) -> Wallet:
    return replace(new_wallet(old.kind, None, world.hospitals.random), principal=old.principal)


def can_open(world: World, wallet: Wallet, record: bytes) -> bool:
    """With the seals of the record's epoch, or any release."""
    state, name = world.solo.store.state, world.name(record)
    epoch = patient_queries.epoch(state, name.owner, name.category, name.author, name.epoch)
    assert epoch is not None
    releases = patient_queries.releases_of(state, name.owner, 100)
    for digest in (epoch.seals, *(each.entry.sealed for each in releases)):
        with contextlib.suppress(NotForUs, Tampered):
            raw = world.solo.attachments.read(digest)
            open_category_key(raw, name, world.hospitals.genesis.chain_id, wallet.keyring())
            return True
    return False


async def write(world: World, hospital: Hospital) -> bytes:
    return (await Consumers(world, hospital).writer.put(world.anna.principal, b"{}")).outcome


async def follow(world: World) -> None:
    for hospital in (world.a, world.b):
        all_of = Consumers(world, hospital)
        resealer = KeyResealer(hospital.submitter, hospital.keyring, all_of.key_rotator)
        introducer = ReaderIntroducer(hospital.submitter, names_in(world.path / "staff.toml"))
        async with all_of.following(resealer, introducer, all_of.key_releaser, all_of.key_rotator):
            await all_of.settled()
        assert all_of.failures.occupancy().held == 0


async def at_the_desk(
    world: World, kind: type[PatientActivate | RecoveryOpen], phone: Wallet
) -> None:
    builder, keys = world.builder(world.a.clinician), card(phone)
    builder.add(kind(keys.id, keys.signing_key, keys.encryption_key))
    builder.approve_by(keys.id, phone.signing_key)
    assert (await world.finish(builder)).ok


async def replaced(world: World, old: Wallet) -> Wallet:
    builder, new = world.builder(old), new_phone(world, old)
    builder.rotate_keys(old.principal, new.signing_key, card(new).encryption_key, 0)
    assert (await world.finish(builder)).ok
    return new


async def test_the_first_device_opens_what_was_written_before_and_learns_who_looked(
    world: World,
) -> None:
    anna, doctor = world.anna, world.a.clinician
    (world.path / "staff.toml").write_text(f'{doctor.principal.hex()} = "Dr Ada Blum"')
    first = await Consumers(world, world.a).writer.write(
        [],
        lambda draft: draft.put(Destination(anna.principal), b"{}"),
        patients=[NewPatient(anna.principal, None)],
    )
    records = [first.outcome, await write(world, world.b)]
    await log(world, world.a, None, records=records[:1], basis="author")
    await follow(world)
    assert not any(can_open(world, anna, each) for each in records)
    assert not can_open(world, world.a.submitter.wallet, records[1])
    await at_the_desk(world, PatientActivate, anna)
    await follow(world)
    assert all(can_open(world, anna, each) for each in (*records, await write(world, world.b)))
    assert name_for(world, anna, doctor) == "Dr Ada Blum"


async def test_after_a_recovery_the_new_device_opens_all_epochs_of_all_authors(
    world: World,
) -> None:
    earlier = [*await world.register(b"{}"), await write(world, world.b)]
    await world.revoke(await world.grant())
    earlier += [await write(world, world.a), await world.put(b"{}", await world.open_summary())]
    phone = new_phone(world, world.anna)
    await at_the_desk(world, RecoveryOpen, phone)
    await complete_due(world.a.submitter)
    await follow(world)
    assert not any(can_open(world, phone, each) for each in earlier)
    world.clock.now_s += world.hospitals.genesis.parameters.recovery_wait_ms / 1_000 + 1
    await complete_due(world.a.submitter)
    later = [await write(world, world.a), await write(world, world.b)]
    await follow(world)
    assert all(can_open(world, phone, each) for each in (*earlier, *later))
    assert not any(can_open(world, world.anna, each) for each in later)
    before = world.height()
    world.a.vault.rewind(KeyResealer.name)
    await follow(world)
    assert world.height() == before, "a restart repeats nothing"


async def test_an_epoch_that_was_under_way_during_the_change_is_not_used_on(world: World) -> None:
    await world.register(b"{}")
    phone = await replaced(world, world.anna)
    assert world.general is not None
    overtaken = await world.put(b"{}", await world.rotate(world.general))
    await follow(world)
    assert can_open(world, phone, overtaken)
    assert not can_open(world, world.anna, await write(world, world.a))


@pytest.mark.parametrize("writes_at_once", [False, True])
async def test_a_category_whose_opening_was_under_way_during_the_change_is_repaired(
    world: World, writes_at_once: bool
) -> None:
    await world.register(b"{}")
    phone = await replaced(world, world.anna)
    await follow(world)
    key = await world.open_category(hospital=world.b)
    overtaken = await world.put(b"{}", key, world.b)
    later = [await write(world, world.b)] if writes_at_once else []
    await follow(world)
    with pytest.raises(Rejected, match="epoch_not_current"):
        await world.put(b"{}", key, world.b)
    later.append(await write(world, world.b))
    assert all(can_open(world, phone, each) for each in (overtaken, *later))
    assert not any(can_open(world, world.anna, each) for each in later)
    assert {world.name(each).epoch for each in later} == {1}


async def test_a_category_that_is_opened_long_after_the_change_keeps_its_epoch(
    world: World,
) -> None:
    await world.register(b"{}")
    await replaced(world, world.anna)
    world.clock.now_s += world.hospitals.genesis.parameters.validity_ms_max / 1_000 + 1
    assert world.name(await write(world, world.b)).epoch == 0


async def test_a_proxys_stolen_key_opens_nothing_that_is_written_later(world: World) -> None:
    (earlier,) = await world.register(b"{}")
    stolen = new_wallet("proxy", None, world.hospitals.random)
    builder = world.builder(world.anna)
    builder.appoint_proxy(card(stolen), stolen.signing_key, ProxyScope(("read",)), new=True)
    assert (await world.finish(builder)).ok
    await log(world, world.b, None, records=[earlier], basis="proxy", signer=stolen)
    await follow(world)
    assert can_open(world, stolen, earlier)
    phone = await replaced(world, stolen)
    later = await write(world, world.a)
    assert not can_open(world, stolen, later)
    await log(world, world.b, None, records=[earlier, later], basis="proxy", signer=phone)
    await follow(world)
    assert all(can_open(world, phone, each) for each in (earlier, later))
    assert not can_open(world, stolen, later)
