"""Nodes with different software versions, on real sockets."""

import msgspec
import pytest

from p2p.handshake import HANDSHAKE, Hello
from p2p.mesh import Channel
from p2p.versions import SoftwareVersion
from p2p.wire import Kind, TransactionBatch, TransactionItem, encode
from tests.support import next_version
from tests.support.next_version import NEW, OLD
from tests.support.waiting import async_until

_, BATCH = encode(TransactionBatch((TransactionItem(b"transaction", ()),)))


@pytest.mark.parametrize(
    ("releases", "version"), [((OLD, OLD), 2), ((OLD, NEW), 2), ((NEW, OLD), 2), ((NEW, NEW), 3)]
)
async def test_nodes_use_the_highest_common_wire_version(harness, releases, version):
    with next_version.installed():
        alice = await harness.node("alice", release=releases[0])
        bob = await harness.node("bob", release=releases[1])
        alice.network.set_members([bob.card])
        bob.network.set_members([type(alice.card)("alice", alice.card.certificate_der, ())])
        await async_until(lambda: len(alice.sees("bob")) == len(bob.sees("alice")) == 2)
        assert alice.network.send("bob", Channel.BULK, Kind.TRANSACTIONS, BATCH)
        await async_until(lambda: bob.payloads == [BATCH])
        # The header, the batch, and in version 3 one byte for its new field.
        assert bob.view("alice").bytes_in == 2 + len(BATCH) + (version == 3)
        assert (alice.view("bob").software, bob.view("alice").software) == releases[::-1]


async def test_incompatible_versions_do_not_connect_and_both_report_why(harness):
    later = SoftwareVersion("0.3.0", 4, 3, 4)
    alice, bob = await harness.node("alice", release=OLD), await harness.node("bob", release=later)
    alice.network.set_members([bob.card])
    bob.network.set_members([type(alice.card)("alice", alice.card.certificate_der, ())])
    for node, peer in ((alice, "bob"), (bob, "alice")):
        await async_until(lambda: "too far apart" in (node.view(peer).last_error or ""))  # noqa: B023
        assert node.view(peer).score == 0
        assert node.events.ups == []
    assert (alice.view("bob").software, bob.view("alice").software) == (later, OLD)


async def test_accepts_a_hello_with_extra_fields_from_a_later_version(harness):
    node = await harness.node_that_knows("mallory")
    peer = await harness.raw_peer(node)
    await peer.upgrade()
    known = HANDSHAKE.encode(Hello(b"g" * 32, "mallory", "bulk", b"i" * 16, NEW))
    longer = known[:1] + msgspec.msgpack.encode([*msgspec.msgpack.decode(known[1:]), 1, ["more"]])
    assert isinstance(await peer.say(longer), Hello)
    await async_until(lambda: node.events.ups)
