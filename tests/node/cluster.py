"""Four complete nodes in one process: the production classes, connected by function calls."""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

from chain.errors import InvalidMessage
from chain.genesis import Genesis, GenesisPrincipal, Member, NodeEntry, Parameters
from chain.keys import SigningKey
from chain.ownership import attachment_hash
from chain.transaction import SIGNED, AttachmentRef, Transaction, sign_transaction
from chain.transport import transport_certificate
from ledger.actions import ACTION, Action
from ledger.ids import member_owned, organization_owner
from ledger.schema.identity import PrincipalEnroll
from ledger.schema.record import CategoryOpen
from node.assembly import assemble, begin_chain
from node.blocks.mempool import Mempool, MempoolLimits
from node.blocks.objects import ObjectMover
from node.clock import SystemClock
from node.health.metrics import Metrics
from node.member import MemberNode
from node.node_backend import NodeBackend
from node.parts import Parts
from node.process.peer_events import PeerEvents
from node.workers import ThreadWorkers
from p2p.mesh import Channel, PeerAddress, PeerView
from storage.attachments import AttachmentStore
from storage.memory import MemoryKeyValues
from storage.store import LedgerStore
from storage.votes import VoteStore
from tests.support.encryption import hybrid_key
from tests.support.waiting import TIMEOUT_S

NAMES = ("hospital-a", "hospital-b", "manufacturer", "wholesaler")
ENCRYPTION = hybrid_key(b"e" * 32)
PARAMETERS = Parameters(
    rules_version=3, timeout_base_ms=200, timeout_ms_max=2_000, idle_timeout_ms=1_000
)


class Switchboard:
    """Delivers frames in order between the nodes of one event loop, unless their link is cut."""

    def __init__(self) -> None:
        self.events: dict[str, PeerEvents] = {}
        self.cut: set[frozenset[str]] = set()
        self.penalties: list[tuple[str, str, str]] = []

    def linked(self, one: str, other: str) -> bool:
        return (
            one != other
            and {one, other} <= self.events.keys()
            and frozenset((one, other)) not in self.cut
        )

    def join(self, name: str, events: PeerEvents) -> None:
        self.events[name] = events
        for other in list(self.events):
            if self.linked(name, other) and other != name:
                self._notify_both(name, other, up=True)

    def leave(self, name: str) -> None:
        for other in list(self.events):
            if other != name and self.linked(name, other):
                self._notify(other, name, up=False)
        del self.events[name]

    def sever(self, one: str, other: str) -> None:
        if self.linked(one, other):
            self._notify_both(one, other, up=False)
        self.cut.add(frozenset((one, other)))

    def heal(self) -> None:
        cut, self.cut = self.cut, set()
        for pair in cut:
            one, other = sorted(pair)
            if self.linked(one, other):
                self._notify_both(one, other, up=True)

    def _notify_both(self, one: str, other: str, *, up: bool) -> None:
        self._notify(one, other, up=up)
        self._notify(other, one, up=up)

    def _notify(self, to: str, about: str, *, up: bool) -> None:
        for channel in Channel:
            call = self.events[to].connected if up else self.events[to].disconnected
            call(about, channel)


class Mesh:
    """Implements `p2p.mesh.Mesh` for one node on a `Switchboard`."""

    def __init__(self, me: str, board: Switchboard) -> None:
        self._me = me
        self._board = board

    def set_members(self, peers: Sequence[PeerAddress]) -> None:
        assert {peer.member for peer in peers} < set(NAMES), "the board knows its members"

    def send(self, member: str, channel: Channel, kind: int, payload: bytes) -> bool:
        if not self._board.linked(self._me, member):
            return False
        loop = asyncio.get_running_loop()
        loop.call_soon(self._deliver, self._board.events[member], member, channel, kind, payload)
        return True

    def _deliver(
        self, events: PeerEvents, member: str, channel: Channel, kind: int, payload: bytes
    ) -> None:
        if self._board.events.get(member) is not events:
            return
        try:
            events.frame(self._me, channel, kind, payload)
        except InvalidMessage as error:
            self._board.penalties.append((member, self._me, error.code))

    def broadcast(self, channel: Channel, kind: int, payload: bytes) -> tuple[str, ...]:
        return tuple(name for name in NAMES if self.send(name, channel, kind, payload))

    def connected(self, channel: Channel) -> list[str]:
        return [peer.member for peer in self.peers() if channel in peer.channels]

    def peers(self) -> list[PeerView]:
        return [
            PeerView(
                name,
                tuple(Channel) if self._board.linked(self._me, name) else (),
                0.0,
                None,
                0.0,
                None,
                frozenset((self._me, name)) in self._board.cut,
                0,
                0,
                0,
                None,
                None,
                None,
            )
            for name in NAMES
            if name != self._me
        ]

    def part_bytes(self, member: str) -> int:
        return 0

    def clock_offsets_ms(self) -> dict[str, int]:
        clocks = {
            name: each.node.parts.clock.wall_ms() for name, each in self._board.events.items()
        }
        return {
            name: at_ms - clocks[self._me]
            for name, at_ms in clocks.items()
            if self._board.linked(self._me, name)
        }

    def penalize(self, member: str, points: int, reason: str) -> None:
        self._board.penalties.append((self._me, member, reason))


@dataclass
class Running:
    """A running node. `Cluster.stop` ends it like a crash, without an orderly shutdown."""

    node: MemberNode
    backend: NodeBackend
    task: asyncio.Task[None]
    workers: ThreadWorkers


class Cluster:
    """Four nodes and their keys. Use it through `async with cluster(tmp_path) as four`."""

    def __init__(
        self,
        path: Path,
        offsets: dict[str, int] | None = None,
        next_keys: dict[str, tuple[SigningKey, ...]] | None = None,
    ) -> None:
        self.path = path
        self.offsets = offsets or {}
        self.next_keys = next_keys or {}
        self.board = Switchboard()
        self.keys = {name: SigningKey(name.encode().ljust(32, b".")) for name in NAMES}
        self.administrators = {name: SigningKey(name.encode().ljust(32, b"a")) for name in NAMES}
        self.genesis = Genesis(
            "net",
            1_700_000_000_000,
            PARAMETERS,
            tuple(self._member(name) for name in NAMES),
            NAMES[0],
        )
        self.pairs = {name: MemoryKeyValues() for name in NAMES}
        self.nodes: dict[str, Running] = {}
        self.movers: dict[str, Callable[[AttachmentStore], ObjectMover]] = {}
        """For each node that is to start with an object store, a function that connects to it."""
        self._nonce = 0

    def _member(self, name: str) -> Member:
        administrator = GenesisPrincipal(
            self.principal(name), "administrator", self.administrators[name].public, ENCRYPTION
        )
        entry = NodeEntry(
            self.keys[name].public, transport_certificate(self.keys[name]), ("127.0.0.1:1",)
        )
        return Member(name, name, "hospital", ENCRYPTION, (administrator,), entry)

    @staticmethod
    def principal(name: str) -> bytes:
        return name.encode().ljust(16, b".")[:16]

    def start(self, name: str) -> Running:
        directory = self.path / name
        directory.mkdir(exist_ok=True)
        votes = VoteStore(directory / "votes")
        pairs = self.pairs[name]
        if not (directory / "votes").exists():
            votes.create()
            begin_chain(LedgerStore.create(pairs), self.genesis)
            AttachmentStore.create(directory / "attachments", SystemClock().wall_ms).close()
        events = PeerEvents()
        workers = ThreadWorkers(2)
        attachments = AttachmentStore.open(directory / "attachments", SystemClock().wall_ms)
        parts = Parts(
            name,
            self.genesis,
            LedgerStore.open(pairs),
            attachments,
            Mesh(name, self.board),
            Mempool(MempoolLimits()),
            SystemClock(self.offsets.get(name, 0)),
            workers,
            workers,
            Metrics(),
            objects=self.movers[name](attachments) if name in self.movers else None,
        )
        events.node = node = assemble(
            parts, (self.keys[name], *self.next_keys.get(name, ())), votes
        )
        task = asyncio.get_running_loop().create_task(node.run(), name=name)
        self.nodes[name] = running = Running(node, NodeBackend(node), task, workers)
        self.board.join(name, events)
        return running

    async def stop(self, name: str) -> None:
        running = self.nodes.pop(name)
        self.board.leave(name)
        running.task.cancel()
        await asyncio.gather(running.task, return_exceptions=True)
        running.workers.close()
        if (objects := running.node.parts.objects) is not None:
            objects.close()
        running.node.parts.attachments.close()

    def transaction(self, sender: str = "hospital-a", *actions: Action) -> bytes:
        """Returns an encoded transaction, which by default enrolls a principal."""
        self._nonce += 1
        nonce = self._nonce.to_bytes(16, "big")
        return self.sign(
            sender,
            Transaction(
                self.principal(sender),
                nonce,
                SystemClock().wall_ms() + 600_000,
                tuple(ACTION.encode(each) for each in actions or (self.enrollment(nonce, sender),)),
                (),
            ),
        )

    def sealed(self, *seals: bytes) -> bytes:
        """Returns a transaction that opens one category of hospital A for each attachment in
        `seals`."""
        self._nonce += 1
        owner = organization_owner("hospital-a")
        digests = [hash_of(each) for each in seals]
        actions = [CategoryOpen(owner, each[:16], each) for each in digests]
        sizes = zip(digests, map(len, seals), strict=True)
        return self.sign(
            "hospital-a",
            Transaction(
                self.principal("hospital-a"),
                self._nonce.to_bytes(16, "big"),
                SystemClock().wall_ms() + 600_000,
                tuple(ACTION.encode(each) for each in actions),
                tuple(AttachmentRef(digest, size) for digest, size in sizes),
            ),
        )

    def sign(self, sender: str, transaction: Transaction) -> bytes:
        return SIGNED.encode(
            sign_transaction(transaction, self.administrators[sender], self.genesis.hash)
        )

    @staticmethod
    def enrollment(seed: bytes, member: str = "hospital-a") -> PrincipalEnroll:
        return PrincipalEnroll(
            member_owned(seed, member),
            "clinician",
            SigningKey(seed.ljust(32, b"p")).public,
            ENCRYPTION,
        )

    async def height(self, height: int, names: Sequence[str] = NAMES) -> None:
        """Waits until all of `names` have committed `height`."""

        async def reached(name: str) -> None:
            async for each in self.nodes[name].node.waiting.heights(-1):
                if each >= height:
                    return

        async with asyncio.timeout(TIMEOUT_S):
            await asyncio.gather(*(reached(name) for name in names))

    def tips(self, names: Sequence[str] = NAMES) -> set[tuple[bytes, bytes]]:
        """Returns the distinct (block hash, state root) pairs of the nodes' tips."""
        headers = [self.nodes[name].node.engine.tip.header for name in names]
        return {(header.hash, header.state_root) for header in headers}


@asynccontextmanager
async def cluster(
    path: Path,
    offsets: dict[str, int] | None = None,
    next_keys: dict[str, tuple[SigningKey, ...]] | None = None,
) -> AsyncIterator[Cluster]:
    """Runs four nodes for the duration of the context, and fails if any of them crashed."""
    four = Cluster(path, offsets, next_keys)
    for name in NAMES:
        four.start(name)
    try:
        yield four
    finally:
        failed = [
            running.task.exception()
            for running in four.nodes.values()
            if running.task.done() and not running.task.cancelled()
        ]
        for name in list(four.nodes):
            await four.stop(name)
    assert not failed, failed


def hash_of(content: bytes, member: str = "hospital-a") -> bytes:
    """Returns the hash of an attachment that belongs to the administrator of `member`."""
    return attachment_hash(content, Cluster.principal(member))
