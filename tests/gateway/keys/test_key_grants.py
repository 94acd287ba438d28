"""Tests that another organization's committed access is granted exactly the keys it needs."""

import asyncio

import pytest

from client.builder import ProxyScope
from client.wallets.wallet import card, new_wallet, recipient
from gateway.core.follower import BlockReader
from ledger.access.accesses import REPEAT_MS
from ledger.schema.care import EMERGENCY_SURGE, EmergencyClose, EmergencyOpen
from ledger.schema.consent import ConsentRevoke
from node.backend import Busy
from tests.gateway.following import Consumers, epochs, granted_keys, log
from tests.gateway.harness import DAY_MS, Harness
from tests.support.waiting import async_until

TEXT = b'{"resourceType":"Condition"}'


@pytest.fixture
def consumers(harness: Harness) -> Consumers:
    return Consumers(harness, harness.a)


async def test_consented_access_is_granted_the_key(
    consumers: Consumers,
) -> None:
    harness = consumers.harness
    (record,) = await harness.register(TEXT)
    consent = await harness.grant()
    async with consumers.following():
        (opened,) = await harness.b.reader.open(harness.b.requester(), [record])
        assert opened.content == TEXT
        await consumers.settled()
        (entry,) = harness.accesses()
        assert entry.cited == consent
        assert granted_keys(harness) == [(harness.name(record), opened.access)]
        before = harness.height()
        harness.clock.now_s += REPEAT_MS / 1_000 + 1
        await harness.b.reader.open(harness.b.requester(), [record])
        await consumers.settled()
        assert harness.height() == before + 1, (
            "only the access is committed, because the key was already granted"
        )


async def test_key_is_recovered_from_the_chain_if_the_vault_lost_it(harness: Harness) -> None:
    (record,) = await harness.register(TEXT, keep=False)
    consent = await harness.grant()
    consumers = Consumers(harness, harness.a)
    async with consumers.following():
        await log(harness, harness.b, consent, records=[record])
        await async_until(lambda: epochs(harness) == [0])


@pytest.mark.guarantee("P33")
async def test_record_access_gets_only_the_epochs_of_its_versions(consumers: Consumers) -> None:
    harness = consumers.harness
    (old,) = await harness.register(TEXT)
    assert harness.general is not None
    keys = [harness.general]
    for _ in range(3):
        keys.append(await harness.rotate(keys[-1]))
        harness.a.vault.store_write_keys(keys[-1])
    record = await harness.put(TEXT, keys[3])
    builder = harness.a.chain.builder()
    builder.amend(old, 2, TEXT, keys[3])
    consent = await harness.grant()
    async with consumers.following():
        await log(harness, harness.b, consent, records=[record])
        await async_until(lambda: epochs(harness) == [3])
        assert (await harness.finish(builder)).ok
        await log(harness, harness.b, consent, records=[old])
        await async_until(lambda: epochs(harness) == [0, 3])


async def test_category_access_gets_the_current_epoch_and_those_in_use(
    consumers: Consumers,
) -> None:
    harness = consumers.harness
    await harness.register()
    assert harness.general is not None
    keys = [harness.general]
    for each in range(3):
        keys.append(await harness.rotate(keys[-1]))
        harness.a.vault.store_write_keys(keys[-1])
        if each == 0:
            await harness.put(TEXT, keys[-1])
    consent = await harness.grant()
    async with consumers.following():
        access = await log(harness, harness.b, consent, key=keys[0])
        await async_until(lambda: epochs(harness) == [1, 3])
    assert {each for _, each in granted_keys(harness)} == {access}


@pytest.mark.threads
async def test_grants_for_one_block_share_a_transaction(consumers: Consumers) -> None:
    harness = consumers.harness
    (record,) = await harness.register(TEXT)
    other = await harness.open_category()
    second = await harness.put(TEXT, other)
    await harness.grant()
    async with consumers.following():
        await consumers.settled()
        harness.solo.autocommit = False
        logging = [
            asyncio.create_task(harness.b.reader.open(harness.b.requester(), [each]))
            for each in (record, second, record)
        ]
        await async_until(lambda: len(harness.solo._pool) >= 1)
        before = harness.solo.commit()
        harness.solo.autocommit = True
        if harness.solo._pool:
            harness.solo.commit()
        await asyncio.gather(*logging)
        await consumers.settled()
    assert len(granted_keys(harness)) == 2
    granting = [
        height
        for height in range(before + 1, harness.height() + 1)
        if (block := harness.solo.store.block(height)) is not None
        and any(b"key.grant" in raw for raw in block.transactions)
    ]
    assert len(granting) <= 2


async def test_no_grant_for_reads_by_the_author_or_the_patient(
    consumers: Consumers,
) -> None:
    harness = consumers.harness
    (record,) = await harness.register(TEXT)
    theirs = await harness.open_category(hospital=harness.b)
    await harness.put(TEXT, theirs, harness.b)
    async with consumers.following():
        before = harness.height()
        await log(harness, harness.a, None, records=[record], basis="author")
        await log(harness, harness.b, None, key=theirs, basis="author")
        await log(harness, harness.b, None, records=[record], basis="patient", signer=harness.anna)
        await consumers.settled()
        assert harness.height() == before + 3
    assert granted_keys(harness) == []


async def test_no_grant_after_a_revocation(consumers: Consumers) -> None:
    """The ledger would reject the grant too, but the gateway does not even submit it."""
    harness = consumers.harness
    (record,) = await harness.register(TEXT)
    consent = await harness.grant()
    await log(harness, harness.b, consent, records=[record])
    assert (await harness.submit(harness.anna, ConsentRevoke(consent))).ok
    before = harness.height()
    async with consumers.following(consumers.key_granter):
        await consumers.settled()
    assert granted_keys(harness) == []
    assert harness.height() == before


@pytest.mark.threads
async def test_revocation_during_a_grant_is_not_an_error(
    consumers: Consumers,
) -> None:
    harness = consumers.harness
    (record,) = await harness.register(TEXT)
    consent = await harness.grant()
    async with consumers.following(consumers.key_granter):
        await consumers.settled()
        await harness.solo.in_thread(lambda: None)
        harness.solo.autocommit = False
        builder = harness.builder(harness.anna)
        builder.add(ConsentRevoke(consent))
        built = harness.sign(builder)
        waiting = asyncio.create_task(harness.b.reader.open(harness.b.requester(), [record]))
        await async_until(lambda: bool(harness.solo._pool))
        harness.solo.commit()
        # The revocation precedes the key grant in the next block.
        await harness.solo.submit(built.raw, ())
        await async_until(lambda: len(harness.solo._pool) == 2)
        harness.solo.commit()
        harness.solo.autocommit = True
        await consumers.settled()
        assert granted_keys(harness) == []
        waiting.cancel()
        await asyncio.gather(waiting, return_exceptions=True)


async def test_emergency_access_is_granted_the_summary_key(consumers: Consumers) -> None:
    harness = consumers.harness
    await harness.register(TEXT)
    summary = await harness.open_summary()
    await harness.put(b"allergic", summary)
    builder = harness.builder(harness.b.clinician)
    emergency = builder.new_case(harness.anna.principal)
    note = builder.note("unconscious", harness.anna.principal, (recipient(harness.anna),))
    builder.add(EmergencyOpen(emergency, (), note))
    assert (await harness.finish(builder)).ok
    async with consumers.following():
        await log(harness, harness.b, emergency, key=summary, basis="emergency", purpose="ETREAT")
        await async_until(lambda: bool(granted_keys(harness)))
    assert [name for name, _ in granted_keys(harness)] == [summary.name]


@pytest.mark.guarantee("P41")
async def test_emergency_surge_is_logged_before_the_next_grant(
    consumers: Consumers, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "medlock.gateway")
    harness = consumers.harness
    await harness.register(TEXT)
    summary = await harness.open_summary()
    for count in range(1, EMERGENCY_SURGE + 1):
        builder = harness.builder(harness.b.clinician)
        note = builder.note("unconscious", harness.anna.principal, (recipient(harness.anna),))
        emergency = builder.open_emergency(harness.anna.principal, note)
        assert (await harness.finish(builder)).ok
        if count < EMERGENCY_SURGE:
            assert (await harness.submit(harness.b.clinician, EmergencyClose(emergency))).ok
    async with consumers.following():
        await log(harness, harness.b, emergency, key=summary, basis="emergency", purpose="ETREAT")
        await async_until(lambda: bool(granted_keys(harness)))
    reported = [each.message for each in caplog.records if each.name == "medlock.gateway"]
    surge = next(place for place, each in enumerate(reported) if "opened 10 emergencies" in each)
    assert reported[surge].startswith("hospital-b ")
    key_grant = next(place for place, each in enumerate(reported) if "granted 1 keys" in each)
    assert surge < key_grant


async def test_proxy_is_granted_the_key_personally(consumers: Consumers) -> None:
    harness = consumers.harness
    (record,) = await harness.register(TEXT)
    proxy = new_wallet("proxy", None, harness.hospitals.random)
    builder = harness.builder(harness.anna)
    builder.appoint_proxy(card(proxy), proxy.signing_key, ProxyScope(("read",)), new=True)
    assert (await harness.finish(builder)).ok
    async with consumers.following():
        await log(harness, harness.b, None, records=[record], basis="proxy", signer=proxy)
        await async_until(lambda: epochs(harness, proxy.principal) == [0])


async def test_grant_is_retried_when_the_node_is_busy(consumers: Consumers) -> None:
    harness = consumers.harness
    (record,) = await harness.register(TEXT)
    consent = await harness.grant()
    async with consumers.following():
        await log(harness, harness.b, consent, records=[record])
        harness.solo.busy = Busy("mempool.full", "full")
        await asyncio.sleep(0)
        harness.solo.busy = None
        await async_until(lambda: epochs(harness) == [0])


async def test_replay_after_a_restart_grants_nothing_twice(
    consumers: Consumers,
) -> None:
    harness = consumers.harness
    (record,) = await harness.register(TEXT)
    consent = await harness.grant()
    await log(harness, harness.b, consent, records=[record])
    async with consumers.following():
        await async_until(lambda: epochs(harness) == [0])
        await consumers.settled()
    assert harness.a.vault.cursor("grants") == harness.height()
    with harness.a.vault.database.writing() as rows:
        rows.run("DELETE FROM cursor WHERE name = ?", ("grants",))
    before = harness.height()
    async with consumers.following():
        await consumers.settled()
    assert harness.height() == before


async def test_grant_is_sealed_to_the_key_on_the_ledger(consumers: Consumers) -> None:
    harness = consumers.harness
    (record,) = await harness.register(TEXT)
    consent = await harness.grant(until_ms=harness.clock.now_ms + DAY_MS)
    async with consumers.following():
        await log(harness, harness.b, consent, records=[record])
        await async_until(lambda: epochs(harness) == [0])
    key = await harness.b.keyring.find(harness.name(record))
    assert key == harness.general


async def test_gateway_without_a_key_to_grant_looks_only_at_emergencies(harness: Harness) -> None:
    (record,) = await harness.register(TEXT)
    summary, anna = await harness.open_summary(), harness.anna.principal
    builder = harness.builder(harness.b.clinician)
    emergency = builder.open_emergency(anna, builder.note("why", anna, (recipient(harness.anna),)))
    assert (await harness.finish(builder)).ok
    await log(harness, harness.b, await harness.grant(), records=[record])
    await log(harness, harness.b, emergency, key=summary, basis="emergency", purpose="ETREAT")
    granter = Consumers(harness, harness.b).key_granter
    blocks = map(
        BlockReader(harness.a.chain, granter.kinds).read, (harness.height() - 1, harness.height())
    )
    assert [granter.wants(each) for each in blocks] == [False, True]
