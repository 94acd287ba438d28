"""A Byzantine member that never votes and floods its peers. Its real node must be stopped.

    python -m tests.network.overload.flooding_peer DIRECTORY

Prints "connected" once it is. Each line of input then names a table of its peers, which it fills
until the next line arrives. A line can also be `COUNT FILE`, to gossip the file's transactions in a
cycle, COUNT to a message. An empty line pauses the flood.
"""

import asyncio
import sys
import time
from collections.abc import Awaitable, Callable, Iterable
from itertools import cycle, islice
from pathlib import Path

from msgspec import msgpack

from node.operator.config import split_address
from node.operator.directory import Directory
from node.operator.software import installed_software
from p2p.limits import Limits
from p2p.mesh import Channel, PeerAddress
from p2p.network import Network
from p2p.wire import (
    ANNOUNCED_IDS_MAX,
    Announce,
    AttachmentHave,
    AttachmentOffer,
    BulkMessage,
    TransactionBatch,
    TransactionItem,
    encode,
)
from tests.support.randomness import random_bytes, rng

PAUSE_S = 1 / 12


def hashes(count: int = ANNOUNCED_IDS_MAX) -> tuple[bytes, ...]:
    raw = random_bytes(32 * count)
    return tuple(raw[start : start + 32] for start in range(0, len(raw), 32))


MESSAGES: dict[str, Callable[[], Iterable[BulkMessage]]] = {
    "announced transactions": lambda: [Announce(hashes()) for _ in range(5)],
    "offered attachments": lambda: [AttachmentOffer(each, 1_000) for each in hashes(100)],
    "announced attachments": lambda: [AttachmentHave(hashes())],
}
"""The messages that are sent twelve times a second. The last kind exceeds any honest node's
rate."""


def messages_for(line: str) -> Callable[[], Iterable[BulkMessage]]:
    """Returns the source of the messages that a line of input asks for."""
    if not line:
        return list
    if line in MESSAGES:
        return MESSAGES[line]
    count, path = line.split(maxsplit=1)
    items = cycle(TransactionItem(raw, ()) for raw in msgpack.decode(Path(path).read_bytes()))
    return lambda: [TransactionBatch(tuple(islice(items, int(count))))]


class IgnoringHandler:
    """A peer handler that ignores everything."""

    def frame(
        self, member: str, channel: Channel, kind: int, payload: bytes
    ) -> Awaitable[None] | None:
        del member, channel, kind, payload

    def connected(self, member: str, channel: Channel) -> None: ...

    def disconnected(self, member: str, channel: Channel) -> None: ...


async def flood(path: Path) -> None:
    directory = Directory(path)
    config = directory.load_config({}, {}).config
    keys, genesis = directory.load_keys(config), directory.genesis()
    mesh = Network(
        keys.member,
        keys.transport,
        genesis.hash,
        installed_software(),
        split_address(config.p2p_listen),
        time.monotonic,
        lambda: time.time_ns() // 1_000_000,
        rng,
        Limits(),
        IgnoringHandler(),
    )
    await mesh.start()
    mesh.set_members(
        [
            PeerAddress(each.id, each.node.transport_certificate, each.node.addresses)
            for each in genesis.members
            if each.node is not None and each.id != keys.member
        ]
    )
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(mesh.run())
        while not all(  # noqa: ASYNC110 - the mesh has no event for this
            Channel.BULK in peer.channels for peer in mesh.peers()
        ):
            await asyncio.sleep(0.01)
        sys.stdout.write("connected\n")
        sys.stdout.flush()
        following = asyncio.ensure_future(asyncio.to_thread(sys.stdin.readline))
        while True:
            messages = messages_for((await following).strip())
            following = asyncio.ensure_future(asyncio.to_thread(sys.stdin.readline))
            due_s = time.monotonic()
            while not following.done():
                for message in messages():
                    mesh.broadcast(Channel.BULK, *encode(message))
                # A fixed schedule keeps the rate above the peers' limit on a busy machine.
                due_s += PAUSE_S
                await asyncio.sleep(due_s - time.monotonic())


if __name__ == "__main__":
    asyncio.run(flood(Path(sys.argv[1])))
