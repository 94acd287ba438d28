"""Each protocol violation costs a peer points and its connection, and enough points ban it."""

import asyncio
import struct
import time

import pytest

from chain.errors import InvalidMessage
from p2p import frames
from p2p.handshake import Hello
from p2p.mesh import Channel
from p2p.scores import MALFORMED_POINTS
from tests.support.waiting import async_until

SMALL = {"bulk_frame_bytes_max": 4_096, "batch_frames_max": 4}


def batch(*entries: tuple[int, bytes]) -> bytes:
    rows = (struct.pack(">BI", kind, len(payload)) + payload for kind, payload in entries)
    return b"\x02\x02" + b"".join(rows)


GARBAGE = {
    "empty": (b"", "frame.malformed"),
    "one byte": (b"\x02", "frame.malformed"),
    "another version": (b"\x03\x20abc", "frame.version_unsupported"),
    "a reserved kind": (b"\x02\x07abc", "frame.malformed"),
    "a ping too long": (b"\x02\x00" + bytes(9), "frame.malformed"),
    "a pong unasked": (b"\x02\x01" + b"\xff" * 16, "frame.unasked_pong"),
    "an empty batch": (batch(), "frame.malformed"),
    "a batch of one": (batch((32, b"x")), "frame.malformed"),
    "a batch cut short": (batch((32, b"x"), (32, b"y"))[:-1], "frame.malformed"),
    "a batch cut in an entry": (batch((32, b"x"), (32, b"y")) + b"\x20", "frame.malformed"),
    "a batch that lies": (b"\x02\x02" + b"\x20\xff\xff\xff\xff", "frame.malformed"),
    "a ping in a batch": (batch((32, b"x"), (0, bytes(8))), "frame.malformed"),
    "a batch in a batch": (batch((32, b"x"), (2, b"")), "frame.malformed"),
    "a short part": (b"\x02\x03x", "frame.malformed"),
    "a part in a part": (b"\x02\x04\x02\x04\x02\x20x", "frame.malformed"),
    "too many in a batch": (batch(*[(32, b"")] * 5), "frame.too_many"),
}


@pytest.mark.parametrize("what", GARBAGE)
async def test_malformed_frame_is_penalized_and_disconnects(harness, what):
    raw, code = GARBAGE[what]
    node = await harness.node_that_knows("mallory", limits=SMALL)
    peer = await harness.raw_peer(node)
    await peer.handshake()
    peer.message(raw)
    await peer.hung_up()
    await async_until(lambda: node.view("mallory").score > 0)
    assert code in node.view("mallory").last_error
    assert node.events.frames == []
    assert node.events.downs == node.events.ups == [("mallory", Channel.BULK)]


@pytest.mark.parametrize(("kind", "code"), [(3, "frame.too_large"), (32, "frame.malformed")])
async def test_split_message_may_be_neither_endless_nor_interrupted(harness, kind, code):
    node = await harness.node_that_knows("mallory", limits={"bulk_frame_bytes_max": 40_000})
    peer = await harness.raw_peer(node)
    await peer.handshake()
    for each in (3, 3, kind):
        peer.message(bytes((2, each)) + bytes(frames.PART_BYTES))
    await async_until(lambda: node.view("mallory").score > 0)
    assert code in node.view("mallory").last_error
    assert node.events.frames == []


async def _offend(peer, how: str) -> None:
    match how:
        case "text":
            peer.message(b"\x02\x20text", opcode=1)
        case "a WebSocket ping":
            peer.message(b"", opcode=9)
        case "oversize":
            peer.message(b"\x02\x20" + bytes(4_096))
        case "oversize in fragments":
            for opcode in (2, 0, 0):
                peer.write(bytes([opcode, 0xFE, 0x08, 0x00]) + bytes(4) + bytes(2_048))
        case "a length of four gigabytes":
            peer.write(b"\x82\xff" + struct.pack(">Q", 1 << 32) + bytes(4))
        case "a length of the whole address space":
            peer.write(b"\x82\xff" + b"\xff" * 8 + bytes(4))
        case "an unknown opcode":
            peer.message(b"", opcode=5)
        case "a compressed frame":
            peer.write(bytes([0xC2, 0x81]) + bytes(4) + b"x")


@pytest.mark.parametrize(
    "how",
    [
        "text",
        "a WebSocket ping",
        "oversize",
        "oversize in fragments",
        "a length of four gigabytes",
        "a length of the whole address space",
        "an unknown opcode",
        "a compressed frame",
    ],
)
async def test_websocket_violation_is_penalized_and_disconnects(harness, how):
    node = await harness.node_that_knows("mallory", limits=SMALL)
    peer = await harness.raw_peer(node)
    await peer.handshake()
    await _offend(peer, how)
    await peer.hung_up()
    await async_until(lambda: node.view("mallory").score > 0)
    assert node.view("mallory").last_error.startswith("frame.")
    assert node.sees("mallory") == ()
    assert node.events.frames == []


async def test_invalid_message_from_the_handler_penalizes_the_sender(harness):
    node = await harness.node_that_knows("mallory", clock="fake")

    def refuse(kind, payload):
        raise InvalidMessage("announce.malformed", "ids")

    node.events.answer = refuse
    peer = await harness.raw_peer(node)
    await peer.handshake()
    peer.message(b"\x02\x20anything")
    await peer.hung_up()
    await async_until(lambda: node.view("mallory").score == MALFORMED_POINTS)
    assert "announce.malformed" in node.view("mallory").last_error


async def test_ban_closes_both_connections_and_then_expires(harness):
    node = await harness.node_that_knows("mallory", clock="fake", limits={"ban_s": 60.0})
    both = [await harness.raw_peer(node) for _ in Channel]
    for peer, channel in zip(both, Channel, strict=True):
        await peer.handshake(channel)
    await async_until(lambda: len(node.sees("mallory")) == 2)
    node.network.penalize("mallory", 99, "a reason")
    assert len(node.sees("mallory")) == 2
    node.network.penalize("mallory", 1, "the last straw")
    assert node.sees("mallory") == ()
    assert node.view("mallory").banned_until == 60.0
    for peer in both:
        await peer.hung_up()
    node.now_s = 59.9
    refused = await harness.raw_peer(node)
    assert (await refused.handshake()).code == "hello.banned"
    node.now_s = 60.0
    forgiven = await harness.raw_peer(node)
    assert isinstance(await forgiven.handshake(), Hello)
    assert node.view("mallory").banned_until is None


async def test_banned_peer_is_redialed_after_the_ban(harness):
    alice = await harness.node("alice", clock="fake")
    bob = await harness.node("bob")
    harness.introduce([alice, bob])
    await async_until(lambda: len(alice.sees("bob")) == 2)
    alice.network.penalize("bob", 100, "a reason")
    await async_until(lambda: "hello.banned" in (bob.view("alice").last_error or ""))
    alice.now_s = 61.0
    await async_until(lambda: len(alice.sees("bob")) == len(bob.sees("alice")) == 2)


async def test_full_consensus_queue_closes_the_connection(harness):
    node = await harness.node_that_knows("mallory", limits={"consensus_queue_bytes_max": 1 << 20})
    peer = await harness.raw_peer(node)
    await peer.handshake(Channel.CONSENSUS)
    await async_until(lambda: node.sees("mallory"))
    peer.writer.transport.pause_reading()
    payload = bytes(100_000)
    sent = 0
    while node.network.send("mallory", Channel.CONSENSUS, 16, payload):
        sent += 1
        assert node.view("mallory").queue_bytes <= 1 << 20
        assert sent < 1_000, "the queue is bounded"
        await asyncio.sleep(0)
    await async_until(lambda: node.sees("mallory") == ())
    assert node.view("mallory").last_error == "queue full"
    assert node.view("mallory").score == 0


async def test_full_bulk_queue_rejects_frames_until_it_drains(harness):
    node = await harness.node_that_knows("mallory", limits={"bulk_queue_bytes_max": 1 << 20})
    peer = await harness.raw_peer(node)
    await peer.handshake()
    await async_until(lambda: node.sees("mallory"))
    peer.writer.transport.pause_reading()
    payload = bytes(100_000)
    sent = 0
    while node.send("mallory", payload):
        sent += 1
        assert sent < 1_000, "the queue is bounded"
        await asyncio.sleep(0)
    assert node.sees("mallory") == (Channel.BULK,)
    peer.writer.transport.resume_reading()
    received, joiner = 0, frames.Joiner(1 << 20, 2)
    while received < sent:
        if raw := joiner.add(await peer.read_message()):
            received += len([f for f in frames.decode(raw, 1_024, 2) if f[0] == 32])
    assert node.send("mallory", payload)


async def test_stalled_or_silent_peer_is_dropped(harness):
    node = await harness.node_that_knows("mallory", clock="fake")
    stuck = await harness.raw_peer(node)
    await stuck.handshake()
    await async_until(lambda: node.sees("mallory"))
    stuck.writer.transport.pause_reading()
    for _ in range(400):
        node.send("mallory", bytes(100_000))
    while node.sees("mallory"):  # it takes a while until the kernel's buffers are full
        node.now_s += 9.0
        seen = len(node.payloads)
        stuck.message(b"\x02\x20alive")
        await async_until(lambda n=seen: len(node.payloads) > n or not node.sees("mallory"))
    assert node.view("mallory").last_error == "write stalled"

    mute = await harness.raw_peer(node)
    await mute.handshake()
    await async_until(lambda: node.sees("mallory"))
    node.now_s += 10.1
    await async_until(lambda: node.sees("mallory") == ())
    assert node.view("mallory").last_error == "silent"


async def test_reading_is_throttled_to_the_rate_limit(harness):
    loop = asyncio.get_running_loop()
    node = await harness.node_that_knows("mallory", limits={"bulk_receive_bytes_per_s": 1_000_000})
    peer = await harness.raw_peer(node)
    await peer.handshake()
    began = loop.time()
    for _ in range(15):
        peer.message(b"\x02\x20" + bytes(100_000))
    await async_until(lambda: len(node.payloads) == 15)
    assert loop.time() - began >= 0.3, "only one second's worth may arrive unthrottled"
    assert node.view("mallory").score == 0


async def test_slow_frames_do_not_monopolize_the_event_loop(harness):
    """The frames are tiny, so only their processing time can throttle them."""
    node = await harness.node_that_knows("mallory", limits={"work_share": 0.2})
    node.events.answer = lambda kind, payload: time.sleep(0.01)
    peer = await harness.raw_peer(node)
    await peer.handshake()
    began_s, turns = time.monotonic(), 0
    peer.message(batch(*[(32, b"")] * 50))
    while len(node.payloads) < 50:
        await asyncio.sleep(0)
        turns += 1
    assert time.monotonic() - began_s >= 1.0, "half a second of work at a 20% share"
    assert turns >= 50
    assert node.view("mallory").score == 0
