"""Reading without a quorum: a node decrypts with its own keys only, and never before an entry in
its local log."""

import pytest

from client.wallets.wallet import recipient
from gateway.errors import Unavailable
from ledger.access import patient_queries
from ledger.ids import new_case_id
from ledger.schema.care import EmergencyOpen
from tests.gateway.harness import DAY_MS, World

TEXT = b'{"resourceType":"Condition"}'


async def test_without_a_quorum_own_records_are_read_after_a_line_in_the_local_log(
    world: World,
) -> None:
    (record,) = await world.register(TEXT)
    world.solo.is_ready = False
    height = world.height()
    (opened,) = await world.a.reader.open(world.a.requester(), [record])
    assert opened.content == TEXT
    assert (opened.access, opened.transaction) == (None, None)
    assert world.height() == height
    state = world.solo.store.state
    (action,) = world.a.local_log.pending(patient_queries.local_log(state, "hospital-a"))
    assert (action.basis, action.records) == ("author", (record,))
    world.solo.is_ready = True
    builder = world.a.submitter.builder()
    builder.add(action)
    await world.a.submitter.commit(builder)
    (entry,) = world.accesses()
    assert entry.deferred is not None
    known = patient_queries.local_log(state, "hospital-a")
    assert world.a.local_log.pending(known) == ()


async def test_without_a_quorum_nothing_is_opened_that_was_not_written_down(
    world: World,
) -> None:
    (record,) = await world.register(TEXT)
    world.solo.is_ready = False

    def full(*arguments: object) -> None:
        raise OSError(28, "no space left on device")

    world.a.local_log.append = full  # type: ignore[method-assign]
    with pytest.raises(Unavailable) as refused:
        await world.a.reader.open(world.a.requester(), [record])
    assert refused.value.code == "local_log.unwritable"


async def test_a_commit_that_does_not_come_in_time_is_as_good_as_no_quorum(
    world: World,
) -> None:
    (record,) = await world.register(TEXT)
    world.solo.autocommit = False
    hospital = world.hospital("hospital-a", commit_s=0.05)
    (opened,) = await hospital.reader.open(hospital.requester(), [record])
    assert opened.access is None
    hospital.local_log.close()
    world.solo.commit()


async def test_without_a_quorum_a_consent_does_not_do(world: World) -> None:
    (record,) = await world.register(TEXT)
    assert world.general is not None
    await world.grant(standing=(world.general,))
    await world.b.reader.open(world.b.requester(), [record])
    world.solo.is_ready = False
    with pytest.raises(Unavailable) as refused:
        await world.b.reader.open(world.b.requester(), [record])
    assert refused.value.code == "network.no_quorum"


async def test_without_a_quorum_an_open_emergency_shows_an_escrowed_summary_only(
    world: World,
) -> None:
    await world.register(TEXT)
    key = await world.open_summary()
    summary = await world.put(b"allergic to penicillin", key)
    case = new_case_id(world.anna.principal, b"broken glass 016")
    builder = world.builder(world.b.clinician)
    note = builder.note("why", world.anna.principal, (recipient(world.anna),))
    builder.add(EmergencyOpen(case, (), note))
    assert (await world.finish(builder)).ok
    world.solo.is_ready = False
    requester = world.b.requester("ETREAT")
    with pytest.raises(Unavailable):
        await world.b.reader.open(requester, [summary])
    world.b.vault.keep_keys(key)
    (opened,) = await world.b.reader.open(requester, [summary])
    assert opened.content == b"allergic to penicillin"
    known = patient_queries.local_log(world.solo.store.state, "hospital-b")
    (action,) = world.b.local_log.pending(known)
    assert (action.basis, action.cited) == ("emergency", case)
    # The quorum is back after the emergency's end: the chain takes the line up all the same.
    world.clock.now_s += DAY_MS / 1_000
    world.solo.is_ready = True
    builder = world.b.submitter.builder()
    builder.add(action)
    await world.b.submitter.commit(builder)
    assert [each.basis for each in world.accesses()] == ["emergency"]


async def test_a_local_log_that_was_tampered_with_ends_deferred_reading(world: World) -> None:
    (record,) = await world.register(TEXT)
    world.solo.is_ready = False
    await world.a.reader.open(world.a.requester(), [record])
    world.a.local_log.close()
    path = world.a.directory / "local.log"
    raw = bytearray(path.read_bytes())
    raw[-40] ^= 1
    path.write_bytes(raw)
    restarted = world.hospital("hospital-a")
    with pytest.raises(Unavailable) as refused:
        await restarted.reader.open(restarted.requester(), [record])
    assert refused.value.code == "local_log.broken"
    assert "line 1" in refused.value.cause
    world.solo.is_ready = True
    assert (await restarted.reader.open(restarted.requester(), [record]))[0].content == TEXT
    restarted.local_log.close()
