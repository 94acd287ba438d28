"""A committed access by another organisation is answered with the keys that it needs, and no
others."""

import asyncio

import pytest

from client.builder import ProxyScope
from client.wallets.wallet import card, new_wallet, recipient
from ledger.schema.care import EmergencyClose, EmergencyOpen
from ledger.schema.consent import ConsentRevoke
from ledger.schema.policies import Policies
from node.backend import Busy
from tests.gateway.following import Consumers, epochs, log, released, soon
from tests.gateway.harness import DAY_MS, World

TEXT = b'{"resourceType":"Condition"}'


@pytest.fixture
def consumers(world: World) -> Consumers:
    return Consumers(world, world.a)


async def test_a_consented_access_is_answered_at_once_and_the_reader_opens(
    consumers: Consumers,
) -> None:
    world = consumers.world
    (record,) = await world.register(TEXT)
    consent = await world.grant()
    async with consumers.following():
        (opened,) = await world.b.reader.open(world.b.requester(), [record])
        assert opened.content == TEXT
        await consumers.settled()
        (entry,) = world.accesses()
        assert entry.cited == consent
        assert released(world) == [(world.name(record), opened.access)]
        before = world.height()
        await world.b.reader.open(world.b.requester(), [record])
        await consumers.settled()
        assert world.height() == before + 1, "the access; the key is there already"


async def test_the_key_is_found_on_the_chain_where_the_vault_has_lost_it(world: World) -> None:
    (record,) = await world.register(TEXT, keep=False)
    consent = await world.grant()
    consumers = Consumers(world, world.a)
    async with consumers.following():
        await log(world, world.b, consent, records=[record])
        await soon(lambda: epochs(world) == [0])


async def test_records_get_the_epochs_of_their_versions_and_no_other(consumers: Consumers) -> None:
    world = consumers.world
    (old,) = await world.register(TEXT)
    assert world.general is not None
    keys = [world.general]
    for _ in range(3):
        keys.append(await world.rotate(keys[-1]))
        world.a.vault.keep_keys(keys[-1])
    record = await world.put(TEXT, keys[3])
    builder = world.a.submitter.builder()
    builder.amend(old, 2, TEXT, keys[3])
    consent = await world.grant()
    async with consumers.following():
        await log(world, world.b, consent, records=[record])
        await soon(lambda: epochs(world) == [3])
        assert (await world.finish(builder)).ok
        await log(world, world.b, consent, records=[old])
        await soon(lambda: epochs(world) == [0, 3])


async def test_a_category_gets_the_current_epoch_and_those_that_hold_records(
    consumers: Consumers,
) -> None:
    world = consumers.world
    await world.register()
    assert world.general is not None
    keys = [world.general]
    for each in range(3):
        keys.append(await world.rotate(keys[-1]))
        world.a.vault.keep_keys(keys[-1])
        if each == 0:
            await world.put(TEXT, keys[-1])
    consent = await world.grant()
    async with consumers.following():
        access = await log(world, world.b, consent, key=keys[0])
        await soon(lambda: epochs(world) == [1, 3])
    assert {each for _, each in released(world)} == {access}


async def test_releases_of_one_block_go_in_one_transaction(consumers: Consumers) -> None:
    world = consumers.world
    (record,) = await world.register(TEXT)
    other = await world.open_category()
    second = await world.put(TEXT, other)
    await world.grant()
    async with consumers.following():
        await consumers.settled()
        world.solo.autocommit = False
        logging = [
            asyncio.create_task(world.b.reader.open(world.b.requester(), [each]))
            for each in (record, second, record)
        ]
        await soon(lambda: len(world.solo._pool) >= 1)
        before = world.solo.commit()
        world.solo.autocommit = True
        if world.solo._pool:
            world.solo.commit()
        await asyncio.gather(*logging)
        await consumers.settled()
    assert len(released(world)) == 2
    releasing = [
        height
        for height in range(before + 1, world.height() + 1)
        if (block := world.solo.store.block(height)) is not None
        and any(b"key.release" in raw for raw in block.transactions)
    ]
    assert len(releasing) <= 2


async def test_no_release_for_ones_own_for_others_contents_or_without_a_consent(
    consumers: Consumers,
) -> None:
    world = consumers.world
    (record,) = await world.register(TEXT)
    theirs = await world.open_category(hospital=world.b)
    await world.put(TEXT, theirs, world.b)
    async with consumers.following():
        before = world.height()
        await log(world, world.a, None, records=[record], basis="author")
        await log(world, world.b, None, key=theirs, basis="author")
        await log(world, world.b, None, records=[record], basis="patient", signer=world.anna)
        await consumers.settled()
        assert world.height() == before + 3
    assert released(world) == []


async def test_what_was_revoked_before_the_answer_is_not_released(consumers: Consumers) -> None:
    """The ledger would refuse the release too, but the gateway does not even submit it."""
    world = consumers.world
    (record,) = await world.register(TEXT)
    consent = await world.grant()
    await log(world, world.b, consent, records=[record])
    assert (await world.submit(world.anna, ConsentRevoke(consent))).ok
    before = world.height()
    async with consumers.following(consumers.key_releaser):
        await consumers.settled()
    assert released(world) == []
    assert world.height() == before


async def test_what_is_revoked_while_the_answer_is_under_way_is_no_error(
    consumers: Consumers,
) -> None:
    world = consumers.world
    (record,) = await world.register(TEXT)
    consent = await world.grant()
    async with consumers.following(consumers.key_releaser):
        await consumers.settled()
        await world.solo.in_thread(lambda: None)
        world.solo.autocommit = False
        builder = world.builder(world.anna)
        builder.add(ConsentRevoke(consent))
        built = world.sign(builder)
        waiting = asyncio.create_task(world.b.reader.open(world.b.requester(), [record]))
        await soon(lambda: bool(world.solo._pool))
        world.solo.commit()
        # The revocation stands before the release in the next block.
        await world.solo.submit(built.raw, ())
        await soon(lambda: len(world.solo._pool) == 2)
        world.solo.commit()
        world.solo.autocommit = True
        await consumers.settled()
        assert released(world) == []
        waiting.cancel()
        await asyncio.gather(waiting, return_exceptions=True)


async def test_an_emergency_is_answered_by_the_escrow(consumers: Consumers) -> None:
    world = consumers.world
    await world.register(TEXT)
    summary = await world.open_summary()
    await world.put(b"allergic", summary)
    builder = world.builder(world.b.clinician)
    emergency = builder.new_case(world.anna.principal)
    note = builder.note("unconscious", world.anna.principal, (recipient(world.anna),))
    builder.add(EmergencyOpen(emergency, (), note))
    assert (await world.finish(builder)).ok
    async with consumers.following():
        await log(world, world.b, emergency, key=summary, basis="emergency", purpose="ETREAT")
        await soon(lambda: bool(released(world)))
    assert [name for name, _ in released(world)] == [summary.name]


async def test_unusually_many_emergencies_are_told_before_another_key_is_released(
    consumers: Consumers, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("INFO", "medlock.gateway")
    world = consumers.world
    await world.register(TEXT)
    summary = await world.open_summary()
    for count in range(1, Policies().emergency_surge + 1):
        builder = world.builder(world.b.clinician)
        note = builder.note("unconscious", world.anna.principal, (recipient(world.anna),))
        emergency = builder.open_emergency(world.anna.principal, note)
        assert (await world.finish(builder)).ok
        if count < Policies().emergency_surge:
            assert (await world.submit(world.b.clinician, EmergencyClose(emergency))).ok
    async with consumers.following():
        await log(world, world.b, emergency, key=summary, basis="emergency", purpose="ETREAT")
        await soon(lambda: bool(released(world)))
    told = [each.message for each in caplog.records if each.name == "medlock.gateway"]
    surge = next(place for place, each in enumerate(told) if "opened 10 emergencies" in each)
    assert told[surge].startswith("hospital-b ")
    release = next(place for place, each in enumerate(told) if "released 1 keys" in each)
    assert surge < release


async def test_a_proxy_gets_the_key_for_himself(consumers: Consumers) -> None:
    world = consumers.world
    (record,) = await world.register(TEXT)
    proxy = new_wallet("proxy", None, world.hospitals.random)
    builder = world.builder(world.anna)
    builder.appoint_proxy(card(proxy), proxy.signing_key, ProxyScope(("read",)), new=True)
    assert (await world.finish(builder)).ok
    async with consumers.following():
        await log(world, world.b, None, records=[record], basis="proxy", signer=proxy)
        await soon(lambda: epochs(world, proxy.principal) == [0])


async def test_a_busy_node_is_asked_again_and_nothing_is_lost(consumers: Consumers) -> None:
    world = consumers.world
    (record,) = await world.register(TEXT)
    consent = await world.grant()
    async with consumers.following():
        await log(world, world.b, consent, records=[record])
        world.solo.busy = Busy("mempool.full", "full")
        await asyncio.sleep(0)
        world.solo.busy = None
        await soon(lambda: epochs(world) == [0])


async def test_after_a_restart_everything_is_looked_at_again_and_nothing_done_twice(
    consumers: Consumers,
) -> None:
    world = consumers.world
    (record,) = await world.register(TEXT)
    consent = await world.grant()
    await log(world, world.b, consent, records=[record])
    async with consumers.following():
        await soon(lambda: epochs(world) == [0])
        await consumers.settled()
    assert world.a.vault.cursor("release") == world.height()
    world.a.vault.rewind("release")
    before = world.height()
    async with consumers.following():
        await consumers.settled()
    assert world.height() == before


async def test_the_key_is_sealed_to_the_key_that_the_state_names(consumers: Consumers) -> None:
    world = consumers.world
    (record,) = await world.register(TEXT)
    consent = await world.grant(until_ms=world.clock.now_ms + DAY_MS)
    async with consumers.following():
        await log(world, world.b, consent, records=[record])
        await soon(lambda: epochs(world) == [0])
    key = await world.b.keyring.find(world.name(record))
    assert key == world.general
