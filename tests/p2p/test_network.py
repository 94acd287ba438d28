"""Networks over loopback sockets: they connect, keep one connection per channel, and recover."""

import asyncio
from dataclasses import replace

import pytest

from p2p.faults import LinkFault
from p2p.mesh import Channel, PeerAddress
from tests.support.waiting import TIMEOUT_S, async_until

BOTH = (Channel.CONSENSUS, Channel.BULK)


async def test_three_nodes_connect_and_exchange_frames_in_order(harness):
    alice, bob, carol = await harness.mesh("alice", "bob", "carol")
    sent = [b"%d" % number for number in range(500)]
    for payload in sent:
        assert alice.send("bob", payload, Channel.CONSENSUS)
    assert carol.network.broadcast(Channel.BULK, 40, b"to all") == ("alice", "bob")
    await async_until(lambda: len(bob.payloads) == 501 and len(alice.payloads) == 1)
    assert [p for p in bob.payloads if p != b"to all"] == sent
    assert ("carol", Channel.BULK, 40, b"to all") in bob.events.frames
    assert alice.events.frames == [("carol", Channel.BULK, 40, b"to all")]


async def test_many_small_frames_share_a_message(harness):
    alice, bob = await harness.mesh("alice", "bob")
    before = alice.view("bob").bytes_out
    for _ in range(100):
        assert alice.send("bob", b"x" * 10)
    await async_until(lambda: len(bob.payloads) == 100)
    assert alice.view("bob").bytes_out - before <= 100 * 15 + 2


async def test_frames_of_the_maximum_size_arrive_intact(harness):
    alice, bob = await harness.mesh("alice", "bob", limits={"bulk_frame_bytes_max": 1 << 20})
    assert alice.send("bob", bytes((1 << 20) - 2))
    await async_until(lambda: bob.payloads)
    assert len(bob.payloads[0]) == (1 << 20) - 2
    with pytest.raises(AssertionError):
        alice.send("bob", bytes((1 << 20) - 1))


async def test_both_sides_keep_the_same_of_two_crossing_dials(harness):
    def dialers(node, other):
        links = node.network._peers[other].links.values()
        return {link.connection.dialer for link in links if link.connection}

    async def delivered(sender, receiver, payload, channel):
        """Resends until the frame arrives, as one sent on a superseded connection is lost."""
        entry = (sender.name, channel, 32, payload)

        def heard():
            sender.send(receiver.name, payload, channel)
            return entry in receiver.events.frames

        await async_until(heard)

    alice, bob = await harness.node("alice"), await harness.node("bob")
    harness.introduce([alice, bob])
    await async_until(lambda: alice.sees("bob") == bob.sees("alice") == BOTH)
    crossed = 0
    for round_ in range(8):
        alice.network.cut({"bob"})
        bob.network.cut({"alice"})
        ended = len(alice.events.downs)
        bob.network.set_faults(())
        alice.network.set_faults(())
        await async_until(lambda: alice.sees("bob") == bob.sees("alice") == BOTH)
        for channel in BOTH:
            await delivered(alice, bob, b"%d" % round_, channel)
            await delivered(bob, alice, b"%d" % round_, channel)
        crossed += len(alice.events.downs) - ended
    assert crossed, "some dials must cross"
    await async_until(lambda: dialers(alice, "bob") == dialers(bob, "alice") != set())
    for node, other in ((alice, bob), (bob, alice)):
        assert len(node.events.ups) - len(node.events.downs) == 2, "one connection per channel"
        assert node.view(other.name).score == 0


async def test_second_dial_from_the_larger_id_is_rejected_as_a_duplicate(harness):
    """The smaller ID dialed first, so the other may replace the connection only by restarting."""
    node = await harness.node_that_knows("mallory")
    first = await harness.raw_peer(node)
    await first.handshake(instance=b"1" * 16)
    await async_until(lambda: node.sees("mallory"))
    link = node.network._peers["mallory"].links[Channel.BULK]
    link.connection.dialer = "hospital"
    second = await harness.raw_peer(node)
    answer = await second.handshake(instance=b"1" * 16)
    assert answer.code == "hello.duplicate"
    restarted = await harness.raw_peer(node)
    await restarted.handshake(instance=b"2" * 16)
    await first.hung_up()
    assert node.sees("mallory") == (Channel.BULK,)


async def test_dead_connection_is_probed_and_dropped_when_its_peer_redials(harness):
    node = await harness.node_that_knows("mallory", limits={"probe_s": 0.1, "silence_s": 60.0})
    dead = await harness.raw_peer(node)
    await dead.handshake(instance=b"1" * 16)
    await async_until(lambda: node.sees("mallory"))
    node.network._peers["mallory"].links[Channel.BULK].connection.dialer = "hospital"
    again = await harness.raw_peer(node)
    assert (await again.handshake(instance=b"1" * 16)).code == "hello.duplicate"
    await async_until(lambda: not node.sees("mallory"))
    assert node.view("mallory").last_error == "the peer did not respond to a ping"


async def test_restarted_peer_reconnects(harness):
    alice, bob = await harness.mesh("alice", "bob")
    port = bob.port
    await bob.stop()
    await async_until(lambda: alice.sees("bob") == ())
    assert not alice.send("bob", b"nobody there")
    assert alice.view("bob").last_error
    again = await harness.node("bob", port=port)
    harness.introduce([alice, again])
    await async_until(lambda: alice.sees("bob") == BOTH and again.sees("alice") == BOTH)
    assert alice.send("bob", b"hello again")
    await async_until(lambda: again.payloads == [b"hello again"])


async def test_late_peer_is_found_by_redialing(harness):
    alice, bob = await harness.mesh("alice", "bob")
    card, port = bob.card, bob.port
    await bob.stop()
    await async_until(lambda: alice.view("bob").last_error.startswith("cannot reach"))
    late = await harness.node("bob", port=port)
    late.network.set_members([replace(alice.card, addresses=())])
    alice.network.set_members([card])
    await async_until(lambda: alice.sees("bob") == BOTH)


async def test_cut_blocks_both_directions_until_healed(harness):
    alice, bob, carol = await harness.mesh("alice", "bob", "carol")
    harness.introduce([alice, bob, carol])
    alice.network.cut({"bob"})
    assert alice.sees("bob") == ()
    assert alice.view("bob").cut
    assert not alice.send("bob", b"across")
    await async_until(lambda: "hello.cut" in (bob.view("alice").last_error or ""))
    assert alice.sees("bob") == ()
    assert alice.sees("carol") == BOTH
    alice.network.set_faults(())
    await async_until(lambda: alice.sees("bob") == BOTH and bob.sees("alice") == BOTH)
    assert not alice.view("bob").cut


async def test_removed_member_is_disconnected_and_untrusted(harness):
    alice, bob, carol = await harness.mesh("alice", "bob", "carol")
    harness.introduce([alice, bob, carol])
    alice.network.set_members([alice.card, carol.card])
    assert [peer.member for peer in alice.network.peers()] == ["carol"]
    refused = alice.network.refused_count
    await async_until(lambda: alice.network.refused_count > refused)
    await async_until(lambda: bob.sees("alice") == ())
    assert alice.sees("carol") == BOTH
    alice.network.set_members([bob.card, carol.card])
    await async_until(lambda: alice.sees("bob") == BOTH)


async def test_changed_certificate_applies_immediately(harness, identity):
    alice, bob = await harness.mesh("alice", "bob")
    fresh = identity("the next of bob")
    await bob.stop()
    renewed = await harness.node("bob", identity=fresh, port=0)
    renewed.network.set_members([alice.card])
    await async_until(lambda: renewed.view("alice").last_error is not None)
    assert alice.sees("bob") == ()
    alice.network.set_members(
        [PeerAddress("bob", fresh.certificate_der, (f"127.0.0.1:{renewed.port}",))]
    )
    await async_until(lambda: alice.sees("bob") == BOTH)


@pytest.mark.guarantee("H4")
@pytest.mark.parametrize("ending", ["time", "new certificate", "new key", "second change"])
async def test_replaced_certificate_is_accepted_until_the_overlap_ends(harness, identity, ending):
    alice = await harness.node("alice", clock="fake", limits={"certificate_overlap_s": 0.01})
    bob, fresh = await harness.node("bob"), identity("the next of bob")
    alice.network.set_members([replace(bob.card, addresses=())])
    bob.network.set_members([alice.card])
    await async_until(lambda: alice.sees("bob") == BOTH)
    announced = PeerAddress("bob", fresh.certificate_der, ())
    alice.network.set_members([announced])
    assert alice.sees("bob") == BOTH, "the node must get the block with its own announcement"
    bob.network.cut(["alice"])
    await async_until(lambda: alice.sees("bob") == ())
    bob.network.set_faults(())
    await async_until(lambda: alice.sees("bob") == bob.sees("alice") == BOTH)

    if ending == "time":
        alice.now_s = 0.01
    elif ending == "new certificate":
        renewed = await harness.node("bob", identity=fresh)
        renewed.network.set_members([alice.card])
    elif ending == "new key":
        alice.network.set_members([replace(announced, consensus_key=b"new")])
    else:
        alice.network.set_members(
            [replace(announced, certificate_der=identity("x").certificate_der)]
        )
    refused = alice.network.refused_count
    await async_until(lambda: alice.network.refused_count > refused and bob.sees("alice") == ())


@pytest.mark.guarantee("H4")
async def test_node_that_is_replaced_as_a_whole_gets_no_overlap(harness, identity):
    alice, _ = await harness.mesh("alice", "bob")
    alice.network.set_members([PeerAddress("bob", identity("x").certificate_der, (), b"new key")])
    assert alice.sees("bob") == ()


async def test_unusable_certificate_does_not_affect_other_peers(harness):
    alice, bob = await harness.mesh("alice", "bob")
    broken = PeerAddress("carol", b"no certificate", ("127.0.0.1:1",))
    alice.network.set_members([bob.card, broken, replace(alice.card, member="dora")])
    assert alice.view("carol").last_error == "the certificate is invalid: certificate.malformed"
    assert alice.view("dora").last_error == "the certificate is the same as this node's"
    assert alice.sees("bob") == BOTH
    assert alice.send("bob", b"still here")
    await async_until(lambda: bob.payloads)


ODD_ADDRESSES = ("3\0\0", "", ":", "a:b", "[::1:7", "\u202e:1", "x" * 70 + ":1", "%00:1", "/?#@:1")


async def test_invalid_address_does_not_affect_other_peers(harness, identity):
    alice, bob = await harness.mesh("alice", "bob")
    odd = [
        PeerAddress(f"odd-{number}", identity(f"odd {number}").certificate_der, (address,))
        for number, address in enumerate(ODD_ADDRESSES)
    ]
    alice.network.set_members([bob.card, *odd])
    for each in odd:
        await async_until(lambda name=each.member: alice.view(name).last_error)
        assert "cannot reach" in alice.view(each.member).last_error
    assert alice.sees("bob") == BOTH
    assert alice.send("bob", b"still here")
    await async_until(lambda: bob.payloads)


async def test_addresses_are_tried_in_order(harness):
    alice, bob = await harness.node("alice"), await harness.node("bob")
    bad = ("127.0.0.1:1", "not an address", "127.0.0.1:99999")
    alice.network.set_members([replace(bob.card, addresses=(*bad, *bob.card.addresses))])
    bob.network.set_members([replace(alice.card, addresses=())])
    await async_until(lambda: alice.sees("bob") == BOTH)


async def test_pings_measure_the_round_trip_and_keep_an_idle_connection_open(harness):
    alice, _bob = await harness.mesh("alice", "bob", limits={"ping_s": 0.05, "silence_s": 1.0})
    await async_until(lambda: alice.view("bob").rtt_s is not None)
    since = alice.view("bob").since
    heard = alice.view("bob").last_heard
    await async_until(lambda: alice.view("bob").last_heard > heard + 1.2)
    assert alice.view("bob").since == since
    assert 0 < alice.view("bob").rtt_s <= alice.view("bob").last_heard - since


async def test_pongs_report_the_clock_offset(harness):
    ahead = await harness.node("ahead", ahead_ms=3_600_000, limits={"ping_s": 0.05})
    right = await harness.node("right", limits={"ping_s": 0.05})
    harness.introduce([ahead, right])
    await async_until(lambda: ahead.network.clock_offsets_ms() and right.network.clock_offsets_ms())
    assert abs(right.network.clock_offsets_ms()["ahead"] - 3_600_000) < 1_000
    assert abs(ahead.network.clock_offsets_ms()["right"] + 3_600_000) < 1_000


async def test_latency_delays_frames_and_keeps_their_order(harness):
    alice, bob = await harness.mesh("alice", "bob")
    loop = asyncio.get_running_loop()
    alice.network.delay(["bob"], 0.15)
    began = loop.time()
    alice.send("bob", b"1")
    alice.send("bob", b"2")
    await async_until(lambda: bob.payloads == [b"1", b"2"])
    assert loop.time() - began >= 0.15


async def test_latency_spares_other_links_and_healing_releases_the_delayed_frames(harness):
    alice, bob, carol = await harness.mesh("alice", "bob", "carol")
    alice.network.delay(["bob"], 3_600)
    alice.send("bob", b"1")
    alice.send("carol", b"1")
    await async_until(lambda: carol.payloads == [b"1"])
    assert bob.payloads == []
    alice.network.set_faults(())
    alice.send("bob", b"2")
    await async_until(lambda: bob.payloads == [b"1", b"2"])


async def test_a_short_silence_in_one_direction_loses_no_frame(harness):
    alice, bob = await harness.mesh("alice", "bob")
    alice.network.set_faults([LinkFault("bob", "silent", 0, None)])
    alice.send("bob", b"1")
    bob.send("alice", b"2")
    await async_until(lambda: alice.payloads == [b"2"])
    assert bob.payloads == []
    alice.network.set_faults(())
    await async_until(lambda: bob.payloads == [b"1"])
    assert bob.events.downs == []


async def test_a_peer_must_time_out_on_a_silent_link(harness):
    alice, bob = await harness.mesh("alice", "bob", clock="fake")
    alice.network.set_faults([LinkFault("bob", "silent", 0, None)])
    bob.network.set_faults([LinkFault("alice", "unheard", 0, None)])
    assert len(bob.sees("alice")) == 2
    bob.now_s += 60
    await async_until(lambda: not bob.sees("alice") and not alice.sees("bob"))
    assert bob.view("alice").last_error == "silent"
    bob.network.set_faults(())
    alice.network.set_faults(())
    await async_until(lambda: len(bob.sees("alice")) == 2)


async def test_a_rate_limit_holds_a_large_frame_until_it_is_lifted(harness):
    alice, bob, carol = await harness.mesh("alice", "bob", "carol")
    alice.network.set_faults([LinkFault("bob", "open", 0, 1_000)])
    alice.send("bob", b"1")
    await async_until(lambda: bob.payloads == [b"1"])
    alice.send("bob", bytes(1 << 20))
    alice.send("carol", bytes(2 << 20))
    await async_until(lambda: carol.payloads)
    assert len(bob.payloads) == 1
    alice.network.set_faults(())
    await async_until(lambda: len(bob.payloads) == 2)


async def test_reading_pauses_until_the_handlers_awaitable_completes(harness):
    alice, bob = await harness.mesh("alice", "bob")
    gate = asyncio.Event()

    async def opened() -> None:
        await gate.wait()

    bob.events.answer = lambda kind, payload: opened() if payload == b"slow" else None
    for payload in (b"slow", b"next"):
        alice.send("bob", payload)
    alice.send("bob", b"vote", Channel.CONSENSUS)
    await async_until(lambda: b"vote" in bob.payloads and b"slow" in bob.payloads)
    assert b"next" not in bob.payloads
    gate.set()
    await async_until(lambda: b"next" in bob.payloads)


async def test_internal_error_stops_the_network_with_its_cause(harness):
    alice, bob = await harness.mesh("alice", "bob")

    def broken(kind, payload):
        raise ZeroDivisionError

    bob.events.answer = broken
    alice.send("bob", b"anything")
    with pytest.raises(ExceptionGroup) as caught:
        await bob.task
    bob.task = None
    assert caught.group_contains(ZeroDivisionError)


async def test_canceling_run_closes_every_connection(harness):
    alice, bob = await harness.mesh("alice", "bob")
    bob.task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await bob.task
    bob.task = None
    assert len(bob.events.ups) == len(bob.events.downs)
    await async_until(lambda: alice.sees("bob") == ())


async def test_network_stops_if_canceled_while_a_connection_closes(harness):
    """The connection ends in the same loop iteration in which the task is canceled."""
    alice, _bob = await harness.mesh("alice", "bob")
    for link in alice.network._peers["bob"].links.values():
        link.connection.close("lost")
    await asyncio.sleep(0)
    alice.task.cancel()
    async with asyncio.timeout(TIMEOUT_S):
        with pytest.raises(asyncio.CancelledError):
            await alice.task
    alice.task = None


async def test_stopping_repeatedly_is_harmless(harness):
    alice, bob = await harness.mesh("alice", "bob")
    await asyncio.gather(alice.network.stop(), alice.network.stop())
    await alice.network.stop()
    await alice.task
    alice.task = None
    await async_until(lambda: bob.sees("alice") == ())
