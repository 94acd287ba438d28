"""What was erased on the chain is deleted from the disk before the node confirms it."""

import asyncio
from pathlib import Path

import pytest

from client.wallets.wallet import recipient
from gateway.fhir.model.demographics import Demographics
from gateway.follower import Follower
from gateway.gateway import ErasingOnly
from gateway.records import erasure as module
from ledger import queries
from ledger.access import patient_queries
from ledger.ids import new_case_id
from ledger.schema.care import ErasureApprove, ErasureRequest
from ledger.schema.consent import AccessRequest
from node.backend import Busy
from storage.errors import AttachmentErased
from tests.gateway.following import Consumers, log, soon
from tests.gateway.harness import World

TEXT = b'{"resourceType":"Condition"}'


class Crashed(OSError):  # noqa: N818 - what ends a process is no error of the test's
    """Simulates the end of the process at some step: a fault of the machine, after which the node
    ends."""


@pytest.fixture
def consumers(world: World) -> Consumers:
    return Consumers(world, world.a)


async def ask(world: World, *, category: bytes | None = None, record: bytes | None = None) -> bytes:
    erasure = new_case_id(world.anna.principal, world.hospitals.random(16))
    assert (await world.submit(world.anna, ErasureRequest(erasure, category, record))).ok
    return erasure


async def approve(world: World, erasure: bytes) -> None:
    """Approves the erasure until it is decided."""
    administrator = world.hospitals.staff["hospital-a"]["administrator"]
    while True:
        entry = patient_queries.erasure(world.solo.store.state, erasure)
        assert entry is not None
        if entry.status == "erased":
            return
        assert (await world.submit(administrator, ErasureApprove(erasure))).ok


def attested(world: World, erasure: bytes) -> bool:
    found = dict(patient_queries.attestations(world.solo.store.state, erasure))
    return found["hospital-a"] is not None


def ciphertexts(world: World, *records: bytes) -> dict[bytes, bytes]:
    """The stored attachments of these records, by hash."""
    found = {}
    for record in records:
        for version in queries.record_versions(world.solo.store.state, record, 10):
            assert version.content is not None
            digest = version.content.ciphertext
            found[digest] = world.solo.attachments.read(digest)
    return found


def on_disk(path: Path) -> bytes:
    return b"".join(each.read_bytes() for each in sorted(path.rglob("*")) if each.is_file())


def is_gone(world: World, raw: bytes) -> bool:
    """True if no part of it is left on the disk."""
    disk = on_disk(world.path)
    return not any(raw[start : start + 32] in disk for start in range(0, len(raw) - 32, 32))


async def test_a_patient_is_gone_from_disk_and_vault_and_that_is_attested(
    consumers: Consumers,
) -> None:
    world = consumers.world
    (record, other) = await world.register(TEXT, b"x" * 70_000)
    assert world.general is not None
    builder = world.a.submitter.builder()
    builder.amend(record, 2, b"amended", world.general)
    assert (await world.finish(builder)).ok
    builder = world.builder(world.b.submitter.wallet)
    note = builder.note("why", world.anna.principal, (recipient(world.anna),))
    asked = builder.new_case(world.anna.principal)
    builder.add(AccessRequest(asked, ("TREAT",), (), None, note))
    assert (await world.finish(builder)).ok
    consent = await world.grant()
    person = Demographics(("urn:mrn|1",), (), (), "", "")
    name = world.general.name
    world.a.vault.keep_person(record, 1, name.category, name.author, person)
    async with consumers.following():
        await log(world, world.b, consent, records=[record])
        await soon(
            lambda: bool(
                patient_queries.releases_of(world.solo.store.state, world.anna.principal, 10)
            )
        )
        contents = ciphertexts(world, record, other)
        sealed = patient_queries.releases_of(world.solo.store.state, world.anna.principal, 10)
        more = [each.entry.sealed for each in sealed] + [note]
        contents |= {each: world.solo.attachments.read(each) for each in more}
        assert len(contents) == 5
        assert not any(is_gone(world, raw) for raw in contents.values())
        erasure = await ask(world)
        await approve(world, erasure)
        await soon(lambda: attested(world, erasure))
    for digest, raw in contents.items():
        with pytest.raises(AttachmentErased):
            world.solo.attachments.read(digest)
        assert is_gone(world, raw)
    assert world.a.vault.patients_numbered("urn:mrn|1") == ()
    assert world.a.vault.category_key(name) is None
    assert world.a.vault.entry(record) is None


async def test_erasing_one_record_keeps_the_others(consumers: Consumers) -> None:
    world = consumers.world
    (record, other) = await world.register(TEXT, b"stays")
    assert world.general is not None
    name = world.general.name
    for each in (record, other):
        person = Demographics((), (), (), "", "")
        world.a.vault.keep_person(each, 1, name.category, name.author, person)
    (gone,) = ciphertexts(world, record).values()
    cleaned: list[tuple[bytes, bytes | None, bytes | None]] = []
    consumers.eraser.also(lambda *scope: cleaned.append(scope))
    async with consumers.following():
        erasure = await ask(world, record=record)
        await approve(world, erasure)
        await soon(lambda: attested(world, erasure))
    assert is_gone(world, gone)
    assert ciphertexts(world, other)
    assert [each for each, _ in world.a.vault.patients_of(world.anna.principal)] == [other]
    assert cleaned == [(world.anna.principal, None, record)]
    (opened,) = await world.a.reader.open(world.a.requester(), [other])
    assert opened.content == b"stays"


async def test_nothing_is_deleted_before_the_erasure_is_done(consumers: Consumers) -> None:
    world = consumers.world
    records = await world.register(*(b"%d" % each for each in range(80)))
    async with consumers.following():
        erasure = await ask(world)
        administrator = world.hospitals.staff["hospital-a"]["administrator"]
        assert (await world.submit(administrator, ErasureApprove(erasure))).ok
        await consumers.settled()
        assert len(ciphertexts(world, *records)) == 80
        assert not attested(world, erasure)
        await approve(world, erasure)
        await soon(lambda: attested(world, erasure))


@pytest.mark.parametrize("line", ["erase", "forget", "commit"])
async def test_a_crash_at_any_line_is_made_good_at_the_next_start(
    consumers: Consumers, line: str
) -> None:
    world = consumers.world
    (record,) = await world.register(TEXT)
    (raw,) = ciphertexts(world, record).values()
    erasure = await ask(world)

    def crash(*_: object) -> None:
        raise Crashed

    if line == "erase":
        whole = world.solo.attachments.erase
        world.solo.attachments.erase = lambda part: (whole(part), crash())[0]  # type: ignore[method-assign]
    elif line == "forget":
        consumers.eraser._forget.insert(0, crash)
    else:
        consumers.eraser._submitter.commit = crash  # type: ignore[union-attr,method-assign,assignment]
    await approve(world, erasure)
    with pytest.raises(BaseExceptionGroup):
        await Follower(world.solo, world.a.vault, [consumers.eraser], consumers.failures).run()
    if line == "erase":
        world.solo.attachments.erase = whole  # type: ignore[method-assign]
    if line == "commit":
        del consumers.eraser._submitter.commit  # type: ignore[union-attr]
    assert not attested(world, erasure)
    again = Consumers(world, world.a)
    async with again.following():
        await soon(lambda: attested(world, erasure))
    assert is_gone(world, raw)


async def test_it_goes_in_pieces_and_waits_for_a_busy_node(
    consumers: Consumers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "HASHES_MAX", 3)
    monkeypatch.setattr(module, "CHUNK_HASHES_MAX", 2)
    world = consumers.world
    records = await world.register(*(b"%d" % each for each in range(10)))
    contents = ciphertexts(world, *records)
    async with consumers.following():
        erasure = await ask(world)
        administrator = world.hospitals.staff["hospital-a"]["administrator"]
        assert (await world.submit(administrator, ErasureApprove(erasure))).ok
        world.solo.busy = Busy("node.busy", "full")
        await soon(lambda: all(world.solo.attachments.erased(each) for each in contents))
        assert not attested(world, erasure)
        world.solo.busy = None
        await soon(lambda: attested(world, erasure))


async def test_a_node_without_a_gateway_deletes_and_attests_nothing(world: World) -> None:
    (record,) = await world.register(TEXT)
    (digest,) = ciphertexts(world, record)
    erasure = await ask(world)
    await approve(world, erasure)
    folder = world.path / "node"
    folder.mkdir()
    before = world.height()
    for _ in range(2):
        erasing = ErasingOnly(folder, world.solo)
        task = asyncio.create_task(erasing.run())
        await soon(lambda: world.solo.attachments.erased(digest))
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
        erasing.close()
    assert world.height() == before
    assert not attested(world, erasure)
