"""Tests that erased data is deleted from disk before the node attests the erasure."""

from functools import partial

import pytest

from client.wallets.wallet import recipient
from gateway.core.follower import Follower
from gateway.fhir.demographics import Demographics
from ledger import queries
from ledger.access import patient_queries
from ledger.schema.care import ErasureApprove
from ledger.schema.consent import AccessRequest
from node.backend import Busy
from node.blocks.references import erased_by
from storage.errors import AttachmentErased
from tests.gateway.following import Consumers, approve, attested, log, on_disk, request_erasure
from tests.gateway.harness import Harness
from tests.support.vaults import stored_key
from tests.support.waiting import async_until

TEXT = b'{"resourceType":"Condition"}'


class Crashed(OSError):  # noqa: N818 - what ends a process is no error of the test's
    """Simulates a machine fault that stops the node."""


@pytest.fixture
def consumers(harness: Harness) -> Consumers:
    return Consumers(harness, harness.a)


def ciphertexts(harness: Harness, *records: bytes) -> dict[bytes, bytes]:
    """Returns the stored attachments of `records`, by hash."""
    found = {}
    for record in records:
        for version in queries.record_versions(harness.solo.store.state, record, 10):
            assert version.content is not None
            digest = version.content.ciphertext
            found[digest] = harness.solo.attachments.read(digest)
    return found


def is_gone(harness: Harness, raw: bytes) -> bool:
    """Returns whether no part of `raw` is left on disk."""
    disk = on_disk(harness.path)
    return not any(raw[start : start + 32] in disk for start in range(0, len(raw) - 32, 32))


@pytest.mark.guarantee("P35", "C12", "C18")
@pytest.mark.slow
@pytest.mark.gate
async def test_erased_patient_is_deleted_from_disk_and_vault_and_attested(
    consumers: Consumers,
) -> None:
    harness = consumers.harness
    (record, other) = await harness.register(TEXT, b"x" * 70_000)
    assert harness.general is not None
    builder = harness.a.chain.builder()
    builder.amend(record, 2, b"amended", harness.general)
    assert (await harness.finish(builder)).ok
    builder = harness.builder(harness.b.chain.wallet)
    note = builder.note("why", harness.anna.principal, (recipient(harness.anna),))
    asked = builder.new_case(harness.anna.principal)
    builder.add(AccessRequest(asked, ("TREAT",), (), None, note))
    assert (await harness.finish(builder)).ok
    consent = await harness.grant()
    person = Demographics(("urn:mrn|1",), (), (), "", "")
    name = harness.general.name
    harness.a.persons.store(record, 1, name.category, name.author, person)
    async with consumers.following():
        await log(harness, harness.b, consent, records=[record])
        await async_until(
            lambda: bool(
                patient_queries.key_grants_of(harness.solo.store.state, harness.anna.principal, 10)
            )
        )
        contents = ciphertexts(harness, record, other)
        sealed = patient_queries.key_grants_of(harness.solo.store.state, harness.anna.principal, 10)
        more = [each.entry.sealed for each in sealed] + [note]
        contents |= {each: harness.solo.attachments.read(each) for each in more}
        assert len(contents) == 5
        assert not any(is_gone(harness, raw) for raw in contents.values())
        erasure = await request_erasure(harness)
        await approve(harness, erasure)
        await async_until(lambda: attested(harness, erasure))
    for digest, raw in contents.items():
        with pytest.raises(AttachmentErased):
            harness.solo.attachments.read(digest)
        assert is_gone(harness, raw)
    assert harness.a.persons.patients_with_number("urn:mrn|1") == ()
    assert stored_key(harness.a.vault, name) is None
    assert harness.a.persons.entry(record) is None


async def test_erasing_one_record_keeps_the_others(consumers: Consumers) -> None:
    harness = consumers.harness
    (record, other) = await harness.register(TEXT, b"stays")
    assert harness.general is not None
    name = harness.general.name
    for each in (record, other):
        person = Demographics((), (), (), "", "")
        harness.a.persons.store(each, 1, name.category, name.author, person)
    (gone,) = ciphertexts(harness, record).values()
    cleaned: list[tuple[bytes, bytes | None, bytes | None]] = []
    consumers.eraser.add_forget_hook(lambda *scope: cleaned.append(scope))
    async with consumers.following():
        erasure = await request_erasure(harness, record=record)
        await approve(harness, erasure)
        await async_until(lambda: attested(harness, erasure))
    assert is_gone(harness, gone)
    assert ciphertexts(harness, other)
    assert [each for each, _ in harness.a.persons.patients_of(harness.anna.principal)] == [other]
    assert cleaned == [(harness.anna.principal, None, record)]
    (opened,) = await harness.a.reader.open(harness.a.requester(), [other])
    assert opened.content == b"stays"


async def test_each_attestation_first_checks_the_attachments_of_its_erasure(
    consumers: Consumers, monkeypatch: pytest.MonkeyPatch
) -> None:
    harness, checked = consumers.harness, []

    async def check(erasure: bytes | None = None) -> None:
        if erasure is not None and not attested(harness, erasure):
            checked.append(erased_by(harness.solo.store, erasure))

    monkeypatch.setattr(harness.a.chain, "finish_erasures", check)
    records = await harness.register(TEXT, b"another")
    expected = [list(ciphertexts(harness, each)) for each in records]
    async with consumers.following():
        for record in records:
            erasure = await request_erasure(harness, record=record)
            await approve(harness, erasure)
            await async_until(partial(attested, harness, erasure))
    assert checked == expected


async def test_nothing_is_attested_until_the_erasure_is_complete(consumers: Consumers) -> None:
    harness = consumers.harness
    records = await harness.register(*(b"%d" % each for each in range(80)))
    contents = ciphertexts(harness, *records)
    async with consumers.following():
        erasure = await request_erasure(harness)
        administrator = harness.hospitals.staff["hospital-a"]["administrator"]
        assert (await harness.submit(administrator, ErasureApprove(erasure))).ok
        await consumers.settled()
        has_tombstone = [
            patient_queries.is_erased(harness.solo.store.state, each) for each in contents
        ]
        assert set(has_tombstone) == {True, False}
        assert [not harness.solo.attachments.has(each) for each in contents] == has_tombstone
        assert not attested(harness, erasure)
        await approve(harness, erasure)
        await async_until(lambda: attested(harness, erasure))


@pytest.mark.parametrize("line", ["erase", "forget", "commit"])
async def test_crash_at_any_step_is_recovered_on_restart(consumers: Consumers, line: str) -> None:
    harness = consumers.harness
    (record,) = await harness.register(TEXT)
    (raw,) = ciphertexts(harness, record).values()
    erasure = await request_erasure(harness)

    def crash(*_: object) -> None:
        raise Crashed

    if line == "erase":
        harness.a.chain.finish_erasures = crash  # type: ignore[assignment]
    elif line == "forget":
        consumers.eraser._forget.insert(0, crash)
    else:
        harness.a.chain.commit = crash  # type: ignore[method-assign,assignment]
    await approve(harness, erasure)
    with pytest.raises(BaseExceptionGroup):
        await Follower(
            harness.a.chain, harness.a.vault, [consumers.eraser], consumers.failures
        ).run()
    assert not attested(harness, erasure)
    again = Consumers(harness, harness.hospital("hospital-a"))
    async with again.following():
        await async_until(lambda: attested(harness, erasure))
    assert is_gone(harness, raw)


async def test_deletes_in_batches_and_waits_for_a_busy_node(
    consumers: Consumers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("storage.attachments.ERASED_BATCH_MAX", 2)
    harness = consumers.harness
    records = await harness.register(*(b"%d" % each for each in range(10)))
    contents = ciphertexts(harness, *records)
    async with consumers.following():
        erasure = await request_erasure(harness)
        administrator = harness.hospitals.staff["hospital-a"]["administrator"]
        assert (await harness.submit(administrator, ErasureApprove(erasure))).ok
        harness.solo.busy = Busy("node.busy", "full")
        await async_until(lambda: all(is_gone(harness, raw) for raw in contents.values()))
        assert not attested(harness, erasure)
        harness.solo.busy = None
        await async_until(lambda: attested(harness, erasure))
