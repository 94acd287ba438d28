"""Tests that a rotated key reaches every remaining reader and no one who lost access."""

import pytest

from client.crypto.category import CategoryName
from client.errors import NotARecipient
from client.wallets.wallet import recipient
from gateway.core import follower
from gateway.core.follower import FollowedBlock
from gateway.database import Database
from gateway.keys import expiry
from gateway.records.writing import Destination, Draft
from ledger import queries
from ledger.access import patient_queries
from ledger.schema.care import EmergencyClose, EmergencyOpen, EmergencyReview
from ledger.schema.consent import ConsentRevoke
from node.backend import Busy
from tests.gateway.following import Consumers, epochs, log, opens
from tests.gateway.harness import DAY_MS, HOUR_MS, Harness
from tests.support.vaults import stored_key
from tests.support.waiting import async_until

TEXT = b'{"resourceType":"Condition"}'


@pytest.fixture
def consumers(harness: Harness) -> Consumers:
    return Consumers(harness, harness.a)


def epoch(consumers: Consumers) -> int:
    assert consumers.harness.general is not None
    name = consumers.harness.general.name
    entry = queries.category(
        consumers.harness.solo.store.state, name.owner, name.category, name.author
    )
    assert entry is not None
    return entry.epoch


def at(consumers: Consumers, number: int) -> CategoryName:
    assert consumers.harness.general is not None
    name = consumers.harness.general.name
    return CategoryName(name.owner, name.category, name.author, number)


async def open_to_b(consumers: Consumers, record: bytes) -> None:
    (opened,) = await consumers.harness.b.reader.open(consumers.harness.b.requester(), [record])
    assert opened.content == TEXT


@pytest.mark.guarantee("P3", "P5", "P7", "P34")
async def test_revocation_rotates_the_key_and_hides_later_records(
    consumers: Consumers,
) -> None:
    """This is true even with all of B's keys, the whole chain and all attachments."""
    harness = consumers.harness
    (record,) = await harness.register(TEXT)
    consent = await harness.grant()
    async with consumers.following():
        await open_to_b(consumers, record)
        assert epochs(harness) == [0]
        await harness.revoke(consent)
        await async_until(lambda: epoch(consumers) == 1)
        written = await consumers.writer.put(harness.anna.principal, b"secret")
        await consumers.settled()
    name = harness.name(written.outcome)
    assert name == at(consumers, 1)
    earlier = opens(harness, harness.anna, harness.name(record))
    assert opens(harness, harness.anna, name).secret != earlier.secret
    assert epochs(harness) == [0]
    assert await harness.b.keyring.find(name) is None
    with pytest.raises(NotARecipient):
        opens(harness, harness.b.chain.wallet, name)
    assert opens(harness, harness.anna, name) == opens(harness, harness.a.chain.wallet, name)
    assert stored_key(harness.a.vault, name) == opens(harness, harness.anna, name)


async def test_denial_rotates_the_key(consumers: Consumers) -> None:
    harness = consumers.harness
    await harness.register(TEXT)
    async with consumers.following():
        await harness.grant(effect="deny")
        await async_until(lambda: epoch(consumers) == 1)


async def test_permit_does_not_rotate_the_key(consumers: Consumers) -> None:
    harness = consumers.harness
    (record,) = await harness.register(TEXT)
    async with consumers.following():
        await harness.grant(until_ms=harness.clock.now_ms + DAY_MS)
        await open_to_b(consumers, record)
        await consumers.settled()
    assert epoch(consumers) == 0


async def test_rotates_only_own_keys_of_the_affected_categories(
    consumers: Consumers,
) -> None:
    harness = consumers.harness
    await harness.register(TEXT)
    assert harness.general is not None
    unaffected = await harness.open_category()
    theirs = await harness.open_category(harness.general.name.category, hospital=harness.b)
    consent = await harness.grant(categories=(harness.general.name.category,))
    async with consumers.following():
        await harness.revoke(consent)
        await async_until(lambda: epoch(consumers) == 1)
        await consumers.settled()
    state = harness.solo.store.state
    for key in (unaffected, theirs):
        entry = queries.category(state, key.name.owner, key.name.category, key.name.author)
        assert entry is not None
        assert entry.epoch == 0


async def test_standing_key_extends_to_new_epochs_until_revoked(consumers: Consumers) -> None:
    harness = consumers.harness
    await harness.register(TEXT)
    assert harness.general is not None
    standing = await harness.grant(standing=(harness.general,))
    other = await harness.grant()
    async with consumers.following():
        await harness.revoke(other)
        await async_until(lambda: epoch(consumers) == 1)
        assert await harness.b.keyring.find(at(consumers, 1)) is not None
        again = await harness.grant()
        await harness.revoke(again)
        await async_until(lambda: epoch(consumers) == 2)
        assert await harness.b.keyring.find(at(consumers, 2)) is not None, (
            "the standing key applies without a new grant"
        )
        await harness.revoke(standing)
        await async_until(lambda: epoch(consumers) == 3)
        assert await harness.b.keyring.find(at(consumers, 3)) is None


@pytest.mark.parametrize("is_closer", [False, True])
async def test_denial_ends_a_standing_key_despite_an_active_consent(
    consumers: Consumers, is_closer: bool
) -> None:
    """Covers a more specific denial and one that merely contradicts the consent."""
    harness = consumers.harness
    await harness.register(TEXT)
    assert harness.general is not None
    await harness.grant(standing=(harness.general,))
    categories = (harness.general.name.category,) if is_closer else ()
    async with consumers.following():
        await harness.grant(effect="deny", categories=categories)
        await async_until(lambda: epoch(consumers) == 1)
    assert await harness.b.keyring.find(at(consumers, 1)) is None


@pytest.mark.parametrize("standing", [False, True])
async def test_expired_consent_rotates_the_key_with_the_next_block(
    consumers: Consumers, standing: bool
) -> None:
    harness = consumers.harness
    (record,) = await harness.register(TEXT)
    assert harness.general is not None
    until_ms = harness.clock.now_ms + DAY_MS
    async with consumers.following():
        await harness.grant(until_ms=until_ms, standing=(harness.general,) if standing else ())
        await open_to_b(consumers, record)
        await consumers.settled()
        assert epoch(consumers) == 0
        harness.clock.now_s += DAY_MS / 1_000
        await harness.put(TEXT)
        await async_until(lambda: epoch(consumers) == 1)
        await consumers.settled()
    assert epoch(consumers) == 1
    assert await harness.b.keyring.find(at(consumers, 1)) is None


async def test_extended_standing_key_ends_with_its_consent(
    consumers: Consumers,
) -> None:
    """The chain has no key grant for that epoch, because it was sealed to the reader directly."""
    harness = consumers.harness
    await harness.register(TEXT)
    assert harness.general is not None
    await harness.grant(until_ms=harness.clock.now_ms + DAY_MS, standing=(harness.general,))
    await harness.revoke(await harness.grant())
    await consumers.writer.put(harness.anna.principal, TEXT)
    assert await harness.b.keyring.find(at(consumers, 1)) is not None
    harness.clock.now_s += DAY_MS / 1_000
    for _ in range(2):
        await consumers.writer.put(harness.anna.principal, TEXT)
        assert epoch(consumers) == 2
    assert await harness.b.keyring.find(at(consumers, 2)) is None


async def test_consent_expiries_survive_a_restart(consumers: Consumers) -> None:
    harness = consumers.harness
    (record,) = await harness.register(TEXT)
    async with consumers.following():
        await harness.grant(until_ms=harness.clock.now_ms + DAY_MS)
        await open_to_b(consumers, record)
        await consumers.settled()
    again = Consumers(harness, harness.hospital("hospital-a"))
    async with again.following():
        harness.clock.now_s += DAY_MS / 1_000
        await harness.put(TEXT)
        await async_until(lambda: epoch(consumers) == 1)


async def test_failed_expiry_blocks_no_other_and_survives_a_restart(
    harness: Harness, database: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(expiry, "PAGE_ENDS", 2)
    rotated, broken = [], {1, 2}

    async def rotate(names: list[CategoryName]) -> None:
        if any(name.owner[0] in broken for name in names):
            raise ValueError
        rotated.extend(name.owner[0] for name in names)

    first, restarted = (expiry.ConsentExpiry(harness.a.chain, database, rotate) for _ in range(2))
    first._store([expiry.ConsentEnd(n, bytes([n]) * 16, bytes(16)) for n in (0, 1, 2, 3, 4, 99)])
    with pytest.raises(ValueError):
        await first.consume(FollowedBlock(1, 10, ()))
    assert rotated == [0, 3, 4]
    assert [first.wants(FollowedBlock(2, at_ms, ())) for at_ms in (98, 99)] == [False, True]
    broken.clear()
    await restarted.consume(FollowedBlock(2, 11, ()))
    assert rotated == [0, 3, 4, 1, 2]


async def test_closing_or_reviewing_an_emergency_rotates_the_summary_key(
    consumers: Consumers,
) -> None:
    harness = consumers.harness
    await harness.register(TEXT)
    summary = await harness.open_summary()
    await harness.put(b"allergic", summary)

    def number() -> int:
        name = summary.name
        entry = queries.category(harness.solo.store.state, name.owner, name.category, name.author)
        assert entry is not None
        return entry.epoch

    async def break_glass() -> bytes:
        builder = harness.builder(harness.b.clinician)
        emergency = builder.new_case(harness.anna.principal)
        note = builder.note("unconscious", harness.anna.principal, (recipient(harness.anna),))
        builder.add(EmergencyOpen(emergency, (), note))
        assert (await harness.finish(builder)).ok
        return emergency

    async with consumers.following():
        first = await break_glass()
        await log(harness, harness.b, first, key=summary, basis="emergency", purpose="ETREAT")
        assert (await harness.submit(harness.b.clinician, EmergencyClose(first))).ok
        await async_until(lambda: number() == 1)
        harness.clock.now_s += 1
        second = await break_glass()
        harness.clock.now_s += 4 * HOUR_MS / 1_000
        auditor = harness.hospitals.staff["hospital-a"]["auditor"]
        assert (await harness.submit(auditor, EmergencyReview(second, "justified", None))).ok
        await async_until(lambda: number() == 2)
        await consumers.settled()


async def test_write_rotates_an_ended_epoch_without_a_follower(
    consumers: Consumers,
) -> None:
    harness = consumers.harness
    await harness.register(TEXT)
    consent = await harness.grant()
    await harness.revoke(consent)
    written = await consumers.writer.put(harness.anna.principal, TEXT)
    assert harness.name(written.outcome).epoch == 1


async def test_write_rotates_a_key_whose_reader_lost_access(
    consumers: Consumers,
) -> None:
    """The consent merely expired, so no ledger rule requires this rotation."""
    harness = consumers.harness
    (record,) = await harness.register(TEXT)
    await harness.grant(until_ms=harness.clock.now_ms + DAY_MS)
    async with consumers.following(consumers.key_granter):
        await open_to_b(consumers, record)
    harness.clock.now_s += DAY_MS / 1_000
    written = await consumers.writer.put(harness.anna.principal, TEXT)
    assert harness.name(written.outcome).epoch == 1
    assert await harness.b.keyring.find(at(consumers, 1)) is None
    again = await consumers.writer.put(harness.anna.principal, TEXT)
    assert harness.name(again.outcome).epoch == 1, "the key is rotated only once"


async def test_write_is_encrypted_again_after_a_concurrent_revocation(
    consumers: Consumers, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The epoch ends between choosing the key and committing the block."""
    harness = consumers.harness
    await harness.register(TEXT)
    consent = await harness.grant()
    chain, destination = harness.a.chain, Destination(harness.anna.principal)
    send, epochs = chain.send, []

    async def overtaken(*arguments: object) -> object:
        monkeypatch.setattr(chain, "send", send)
        assert (await harness.submit(harness.anna, ConsentRevoke(consent))).ok
        return await send(*arguments)

    def compose(draft: Draft) -> bytes:
        epochs.append(draft.key(destination).name.epoch)
        return draft.put(destination, TEXT)

    monkeypatch.setattr(chain, "send", overtaken)
    written = await consumers.writer.write([destination], compose)
    assert epochs == [0, 1]
    assert harness.name(written.outcome).epoch == 1


async def test_rotation_waits_for_a_busy_node_without_advancing_its_cursor(
    consumers: Consumers, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "medlock.gateway")
    monkeypatch.setattr(follower, "RETRY_S_MIN", 0.005)
    harness = consumers.harness
    await harness.register(TEXT)
    consent = await harness.grant()
    async with consumers.following():
        await consumers.settled()
        await harness.revoke(consent)
        reached = harness.height()
        harness.solo.busy = Busy("node.busy", "full")
        await async_until(lambda: caplog.text.count("rotation is waiting") > 1)
        assert epoch(consumers) == 0
        assert consumers.follower.heights()["rotation"] < reached
        harness.solo.busy = None
        await async_until(lambda: epoch(consumers) == 1)


async def test_lost_key_is_replaced_by_a_new_epoch(consumers: Consumers) -> None:
    harness = consumers.harness
    await harness.register(TEXT, keep=False)
    assert harness.general is not None
    seals = harness.solo.attachments
    name = harness.general.name
    entry = patient_queries.epoch(
        harness.solo.store.state, name.owner, name.category, name.author, 0
    )
    assert entry is not None
    seals.erase([entry.seals])
    written = await consumers.writer.put(harness.anna.principal, TEXT)
    assert harness.name(written.outcome).epoch == 1
