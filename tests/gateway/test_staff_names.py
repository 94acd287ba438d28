"""Patients are told the names of those who read their records, and nobody else is."""

import os
from pathlib import Path

import pytest

from client.builder import ProxyScope
from client.crypto.note import open_note
from client.errors import NotForUs
from client.wallets.wallet import Wallet, card, new_wallet
from gateway.database.encrypted_map import EncryptedMap
from gateway.database.sqlite import in_memory
from gateway.records.staff_names import ReaderIntroducer, StaffNames, read_names
from ledger.access import patient_queries
from ledger.schema.consent import ProxyRevoke
from tests.gateway.following import Consumers, log, soon
from tests.gateway.harness import World

NAME = "Dr Bo Lind, cardiology"


@pytest.fixture
def staff(world: World, tmp_path: Path) -> Path:
    """The file of hospital B, which names its clinician."""
    path = tmp_path / "staff.toml"
    path.write_text(f'{world.b.clinician.principal.hex()} = "{NAME}"\n')
    return path


def names_in(path: Path) -> StaffNames:
    """Those of a file; nobody has signed in with an identity provider."""
    return StaffNames(path, EncryptedMap(in_memory(), "names"))


def name_for(world: World, reader: Wallet, reading: Wallet) -> str:
    """The name of `reading`, as `reader` opens it."""
    anna = world.anna.principal
    entry = patient_queries.reader(world.solo.store.state, anna, reading.principal)
    assert entry is not None
    raw = world.solo.attachments.read(entry.note)
    return open_note(raw, world.hospitals.genesis.chain_id, anna, reader.keyring())


async def test_a_reader_is_named_to_the_patient_once(world: World, staff: Path) -> None:
    (record,) = await world.register(b"{}")
    guardian = new_wallet("proxy", None, world.hospitals.random)
    former = new_wallet("proxy", None, world.hospitals.random)
    for proxy in (guardian, former):
        builder = world.builder(world.anna)
        builder.appoint_proxy(card(proxy), proxy.signing_key, ProxyScope(("consent",)), new=True)
        assert (await world.finish(builder)).ok
    assert (await world.submit(world.anna, ProxyRevoke(world.anna.principal, former.principal))).ok
    consent = await world.grant()
    consumers = Consumers(world, world.b)
    introducer = ReaderIntroducer(world.b.submitter, names_in(staff))
    async with consumers.following(introducer):
        await log(world, world.b, consent, records=[record])
        await soon(
            lambda: (
                patient_queries.reader(
                    world.solo.store.state, world.anna.principal, world.b.clinician.principal
                )
                is not None
            )
        )
        await consumers.settled()
        before = world.height()
        await log(world, world.b, consent, records=[record])
        await consumers.settled()
        assert world.height() == before + 1, "the patient knows them already"
    for reader in (world.anna, guardian):
        assert name_for(world, reader, world.b.clinician) == NAME
    for other in (former, world.hospitals.staff["hospital-a"]["service"]):
        with pytest.raises(NotForUs):
            name_for(world, other, world.b.clinician)


async def test_nobody_is_named_without_a_name_or_by_another_organisation(
    world: World, staff: Path
) -> None:
    (record,) = await world.register(b"{}")
    consent = await world.grant()
    for hospital, path in ((world.a, staff), (world.b, staff.with_name("absent.toml"))):
        consumers = Consumers(world, hospital)
        async with consumers.following(ReaderIntroducer(hospital.submitter, names_in(path))):
            before = world.height()
            await log(world, world.b, consent, records=[record])
            await consumers.settled()
            assert world.height() == before + 1


def test_the_file_is_read_again_when_it_has_changed(
    staff: Path, caplog: pytest.LogCaptureFixture
) -> None:
    names = names_in(staff)
    assert list(names.current().values()) == [NAME]
    staff.write_text("not TOML")
    os.utime(staff, ns=(1, 1))
    assert names.current() == names.current() == {}
    assert len(caplog.records) == 1, "told once"
    staff.write_text(f'{"0" * 32} = "Dr Eva Roth"\n')
    os.utime(staff, ns=(2, 2))
    assert names.current() == {bytes(16): "Dr Eva Roth"}
    staff.unlink()
    assert names.current() == {}


def test_a_file_that_cannot_be_read_names_nobody(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """An `OSError` would end the node at the next logged access."""
    names = names_in(tmp_path)
    assert names.current() == names.current() == {}
    assert len(caplog.records) == 1


@pytest.mark.parametrize(
    "raw",
    [
        b"\xff",
        b'x = "a name"',
        b'"%s" = 1' % (b"0" * 32),
        b'"%s" = ""' % (b"0" * 32),
        b'"%s" = "%s"' % (b"0" * 32, b"x" * 201),
        b"a = " + b"[" * 10_000,
    ],
)
def test_what_names_nobody_properly_is_refused_as_a_whole(raw: bytes) -> None:
    with pytest.raises(ValueError, match=r"\w"):
        read_names(raw)
