"""Tests where the keyring looks for a category key and when it finds none."""

import pytest

from client.builder import Provision
from client.crypto.category import CategoryName, seal_category_key
from client.errors import Tampered
from ledger import queries
from ledger.access import patient_queries
from ledger.ids import new_case_id
from ledger.schema.care import ErasureApprove, ErasureRequest
from ledger.schema.record import CategoryOpen
from tests.gateway.harness import Harness
from tests.support.vaults import stored_key

TEXT = b"text"


async def test_author_recovers_its_key_from_the_seals_and_caches_it(harness: Harness) -> None:
    (record,) = await harness.register(TEXT, keep=False)
    name = harness.name(record)
    assert harness.a.keyring.kept([name]) == {}
    assert await harness.a.keyring.find(name) == harness.general
    assert harness.a.keyring.kept([name]) == {name: harness.general}
    again = harness.hospital("hospital-a")
    assert again.keyring.kept([name]) == {name: harness.general}
    again.local_log.close()


async def test_non_recipient_finds_no_key(harness: Harness) -> None:
    (record,) = await harness.register(TEXT)
    name = harness.name(record)
    assert await harness.b.keyring.find(name) is None
    reads: list[bytes] = []
    harness.solo.attachments.read = reads.append  # type: ignore[method-assign,assignment]
    assert await harness.b.keyring.find(name) is None
    assert reads == []  # The keyring remembers that these seals are for others.
    nowhere = CategoryName(name.owner, bytes(16), name.author, 3)
    assert await harness.b.keyring.find(nowhere) is None


async def test_each_epoch_is_found_in_its_own_seals(harness: Harness) -> None:
    (record,) = await harness.register(TEXT, keep=False)
    first = harness.general
    assert first is not None
    second = await harness.rotate(first)
    third = await harness.rotate(second, harness.b.chain.recipient)
    for key in (first, second, third):
        assert await harness.a.keyring.find(key.name) == key
    assert await harness.b.keyring.find(second.name) is None
    # A new epoch is also sealed to readers with a standing key.
    assert await harness.b.keyring.find(third.name) == third
    assert harness.name(record) == first.name


async def test_finds_a_key_granted_for_an_access(harness: Harness) -> None:
    (record,) = await harness.register(TEXT)
    assert harness.general is not None
    await harness.grant()
    hospital = harness.hospital("hospital-b", grant_timeout_s=0.01)
    await hospital.reader.outcomes(hospital.requester(), [record])
    (access,) = _access_ids(harness)
    assert await harness.b.keyring.find(harness.general.name) is None
    await harness.grant_key(access, harness.general)
    assert await harness.b.keyring.find(harness.general.name) == harness.general
    hospital.local_log.close()


async def test_finds_a_standing_key_without_an_access(harness: Harness) -> None:
    await harness.register(TEXT)
    assert harness.general is not None
    builder = harness.builder(harness.anna)
    to = harness.b.chain
    builder.grant_consent(
        harness.anna.principal, to.owner, Provision(), (harness.general,), to.recipient
    )
    assert (await harness.finish(builder)).ok
    assert await harness.b.keyring.find(harness.general.name) == harness.general
    assert harness.accesses() == []


async def test_undecryptable_seals_raise_tampered(harness: Harness) -> None:
    await harness.register(TEXT)
    assert harness.general is not None
    chain_id = harness.hospitals.network.chain_id
    named = CategoryName(
        harness.anna.principal, b"elsewhere.......", harness.general.name.author, 0
    )
    moved = seal_category_key(harness.general, chain_id, (harness.a.chain.recipient,)).raw
    for category, attachment in ((named.category, moved), (b"garbage.........", b"no seals")):
        builder = harness.a.chain.builder()
        digest = builder.attach(attachment)
        builder.add(CategoryOpen(named.owner, category, digest))
        assert (await harness.finish(builder)).ok
        name = CategoryName(named.owner, category, named.author, 0)
        with pytest.raises(Tampered):
            await harness.a.keyring.find(name)
        assert harness.a.keyring.kept([name]) == {}


async def test_finds_a_key_without_the_database(harness: Harness) -> None:
    (record,) = await harness.register(TEXT)
    harness.a.vault.close()
    assert await harness.a.keyring.find(harness.name(record)) == harness.general


async def test_key_found_during_an_erasure_is_not_cached(
    harness: Harness, monkeypatch: pytest.MonkeyPatch
) -> None:
    (record,) = await harness.register(TEXT, keep=False)
    name, attachments = harness.name(record), harness.solo.attachments
    read_before = {each: attachments.read(each) for each in attachments.stored()}
    monkeypatch.setattr(attachments, "read", read_before.get)
    case = new_case_id(harness.anna.principal, b"erase all of her", harness.anna.principal)
    assert (await harness.submit(harness.anna, ErasureRequest(case, None, ()))).ok
    administrator = harness.hospitals.staff["hospital-a"]["administrator"]
    assert (await harness.submit(administrator, ErasureApprove(case))).ok
    assert await harness.a.keyring.find(name) == harness.general
    assert stored_key(harness.a.vault, name) is None
    again = harness.hospital("hospital-a")
    assert stored_key(again.vault, name) is None
    again.local_log.close()


async def test_erased_key_is_not_found(harness: Harness) -> None:
    (record,) = await harness.register(TEXT, keep=False)
    harness.solo.attachments.erase(_seals(harness))
    assert await harness.a.keyring.find(harness.name(record)) is None


def _seals(harness: Harness) -> list[bytes]:
    state, owner = harness.solo.store.state, harness.anna.principal
    return [entry.seals for _, _, entry in queries.categories_of(state, owner, 9)]


def _access_ids(harness: Harness) -> list[bytes]:
    state = harness.solo.store.state
    return [each for each, _ in patient_queries.accesses_of(state, harness.anna.principal, 9)]
