"""Tests that without a quorum, a node decrypts only with keys it has and only after logging."""

import pytest

from client.builder import Provision
from client.wallets.wallet import recipient
from gateway.core.errors import Unavailable
from ledger.access import patient_queries
from ledger.ids import new_case_id
from ledger.schema.care import EmergencyOpen
from tests.gateway.harness import DAY_MS, Harness

TEXT = b'{"resourceType":"Condition"}'


async def test_own_records_are_readable_through_the_local_log(
    harness: Harness,
) -> None:
    (record,) = await harness.register(TEXT)
    harness.solo.is_ready = False
    height = harness.height()
    (opened,) = await harness.a.reader.open(harness.a.requester(), [record])
    assert opened.content == TEXT
    assert (opened.access, opened.transaction) == (None, None)
    assert harness.height() == height
    state = harness.solo.store.state
    (action,) = harness.a.local_log.pending(patient_queries.local_log(state, "hospital-a"))
    assert (action.basis, action.records) == ("author", (record,))
    harness.solo.is_ready = True
    builder = harness.a.chain.builder()
    builder.add(action)
    await harness.a.chain.commit(builder)
    (entry,) = harness.accesses()
    assert entry.deferred is not None
    known = patient_queries.local_log(state, "hospital-a")
    assert harness.a.local_log.pending(known) == ()


@pytest.mark.guarantee("P62", "C3")
async def test_nothing_is_decrypted_if_the_local_log_fails(
    harness: Harness,
) -> None:
    (record,) = await harness.register(TEXT)
    harness.solo.is_ready = False

    def full(*arguments: object) -> None:
        raise OSError(28, "no space left on device")

    harness.a.local_log.append = full  # type: ignore[method-assign]
    with pytest.raises(Unavailable) as refused:
        await harness.a.reader.open(harness.a.requester(), [record])
    assert refused.value.code == "local_log.unwritable"


async def test_commit_timeout_falls_back_to_the_local_log(
    harness: Harness,
) -> None:
    (record,) = await harness.register(TEXT)
    harness.solo.autocommit = False
    hospital = harness.hospital("hospital-a", commit_s=0.05)
    (opened,) = await hospital.reader.open(hospital.requester(), [record])
    assert opened.access is None
    hospital.local_log.close()
    harness.solo.commit()


async def test_author_does_no_research_without_a_quorum(harness: Harness) -> None:
    """A node that is cut off, or restored from a backup, may have missed the revocation."""
    (record,) = await harness.register(TEXT)
    builder = harness.builder(harness.anna)
    research = Provision(purposes=("HRESCH",))
    builder.grant_consent(harness.anna.principal, harness.a.chain.owner, research)
    assert (await harness.finish(builder)).ok
    await harness.a.reader.open(harness.a.requester("HRESCH"), [record])
    harness.solo.is_ready = False
    with pytest.raises(Unavailable) as refused:
        await harness.a.reader.open(harness.a.requester("HRESCH"), [record])
    assert refused.value.code == "network.no_quorum"
    await harness.a.reader.open(harness.a.requester(), [record])


async def test_consent_is_not_enough_without_a_quorum(harness: Harness) -> None:
    (record,) = await harness.register(TEXT)
    assert harness.general is not None
    await harness.grant(standing=(harness.general,))
    await harness.b.reader.open(harness.b.requester(), [record])
    harness.solo.is_ready = False
    with pytest.raises(Unavailable) as refused:
        await harness.b.reader.open(harness.b.requester(), [record])
    assert refused.value.code == "network.no_quorum"


@pytest.mark.guarantee("C3")
async def test_emergency_summary_is_readable_only_with_a_stored_key(
    harness: Harness,
) -> None:
    await harness.register(TEXT)
    key = await harness.open_summary()
    summary = await harness.put(b"allergic to penicillin", key)
    case = new_case_id(harness.anna.principal, b"broken glass 016", harness.b.clinician.principal)
    builder = harness.builder(harness.b.clinician)
    note = builder.note("why", harness.anna.principal, (recipient(harness.anna),))
    builder.add(EmergencyOpen(case, (), note))
    assert (await harness.finish(builder)).ok
    harness.solo.is_ready = False
    requester = harness.b.requester("ETREAT")
    with pytest.raises(Unavailable):
        await harness.b.reader.open(requester, [summary])
    harness.b.vault.store_write_keys(key)
    (opened,) = await harness.b.reader.open(requester, [summary])
    assert opened.content == b"allergic to penicillin"
    known = patient_queries.local_log(harness.solo.store.state, "hospital-b")
    (action,) = harness.b.local_log.pending(known)
    assert (action.basis, action.cited) == ("emergency", case)
    # The ledger accepts the line even though the quorum returns after the emergency has ended.
    harness.clock.now_s += DAY_MS / 1_000
    harness.solo.is_ready = True
    builder = harness.b.chain.builder()
    builder.add(action)
    await harness.b.chain.commit(builder)
    assert [each.basis for each in harness.accesses()] == ["emergency"]


async def test_tampered_local_log_disables_deferred_reads(harness: Harness) -> None:
    (record,) = await harness.register(TEXT)
    harness.solo.is_ready = False
    await harness.a.reader.open(harness.a.requester(), [record])
    harness.a.local_log.close()
    path = harness.a.directory / "local.log"
    raw = bytearray(path.read_bytes())
    raw[-40] ^= 1
    path.write_bytes(raw)
    restarted = harness.hospital("hospital-a")
    with pytest.raises(Unavailable) as refused:
        await restarted.reader.open(restarted.requester(), [record])
    assert refused.value.code == "local_log.broken"
    assert "line 1" in refused.value.cause
    harness.solo.is_ready = True
    assert (await restarted.reader.open(restarted.requester(), [record]))[0].content == TEXT
    restarted.local_log.close()


async def test_a_late_log_entry_is_not_blamed_on_the_quorum(harness: Harness) -> None:
    (record,) = await harness.register(TEXT)
    await harness.grant()
    harness.solo.autocommit = False
    hospital = harness.hospital("hospital-b", commit_s=0)
    with pytest.raises(Unavailable) as refused:
        await hospital.reader.open(hospital.requester(), [record])
    assert refused.value.code == "network.timeout"
