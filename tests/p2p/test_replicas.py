"""A member's replicas connect with its certificate, beside its own node."""

from dataclasses import replace

import pytest

from chain.errors import InvalidMessage
from p2p.handshake import HANDSHAKE, Hello
from p2p.mesh import Channel
from tests.p2p.conftest import GENESIS, SOFTWARE, Harness, Node, identity_of
from tests.support.waiting import async_until


async def replica(harness: Harness, name: str, *dialed: Node, key_of: str = "a") -> Node:
    node = await harness.node(name, identity=identity_of(key_of))
    node.network.set_members([other.card for other in dialed])
    return node


def peers_of(node: Node) -> list[str]:
    return [peer.member for peer in node.network.peers() if len(peer.channels) == len(Channel)]


async def test_replicas_reach_every_member_and_each_other_and_displace_nobody(harness) -> None:
    a, b = await harness.mesh("a", "b")
    first, second = await replica(harness, "a/1", a, b), await replica(harness, "a/2")
    fellow = replace(first.card, certificate_der=identity_of("a").certificate_der)
    second.network.set_members([a.card, b.card, fellow])
    for node, peers in ((a, "a/1 a/2 b"), (b, "a a/1 a/2"), (first, "a a/2 b")):
        await async_until(lambda node=node, peers=peers: peers_of(node) == peers.split())
    b.network.set_members([replace(a.card, addresses=())])  # As after a change of the members.
    assert b.send("a/2", b"to the replica")
    assert first.send("b", b"from the replica")
    await async_until(lambda: second.payloads and b.payloads)
    assert [sender for sender, *_ in b.events.frames] == ["a/1"]
    assert a.payloads + first.payloads == []
    assert a.events.downs + b.events.downs == []

    await second.stop()
    await async_until(lambda: [peer.member for peer in b.network.peers()] == ["a", "a/1"])


@pytest.mark.parametrize("change", ["member leaves", "node is replaced"])
async def test_replicas_are_dropped_with_their_members_certificate(harness, change: str) -> None:
    a, b = await harness.mesh("a", "b")
    await replica(harness, "a/1", b)
    await async_until(lambda: "a/1" in peers_of(b))
    new = replace(a.card, certificate_der=identity_of("new").certificate_der, consensus_key=b"new")
    b.network.set_members([] if change == "member leaves" else [new])
    assert not peers_of(b)


async def test_a_member_cannot_connect_as_the_replica_of_another(harness) -> None:
    _, b, _ = await harness.mesh("a", "b", "c")
    impostor = await replica(harness, "a/1", b, key_of="c")
    await async_until(lambda: "hello.wrong_member" in (impostor.view("b").last_error or ""))
    assert "a/1" not in peers_of(b)


async def test_a_replica_that_breaks_the_protocol_is_banned_alone(harness) -> None:
    _, b = await harness.mesh("a", "b")
    banned = await replica(harness, "a/1", b)
    await async_until(lambda: "a/1" in peers_of(b))
    b.network.penalize("a/1", 1_000, "a test")
    await async_until(lambda: "hello.banned" in (banned.view("b").last_error or ""))
    assert peers_of(b) == ["a"]


async def test_a_node_refuses_a_second_one_with_its_own_number(harness) -> None:
    first = await replica(harness, "a/1")
    twin = await harness.node("a/1", identity=identity_of("a"))
    card = replace(first.card, member="a/2", certificate_der=identity_of("a").certificate_der)
    twin.network.set_members([card])
    await async_until(lambda: "hello.duplicate" in (twin.view("a/2").last_error or ""))
    assert not first.network.peers()


def test_a_member_has_three_replicas_at_most() -> None:
    hello = Hello(GENESIS, "a", "bulk", bytes(16), SOFTWARE, 4)
    with pytest.raises(InvalidMessage, match="<= 3"):
        HANDSHAKE.decode(HANDSHAKE.encode(hello))
