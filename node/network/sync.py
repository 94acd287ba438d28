"""Block synchronization: fetches certified blocks from peers and serves them.

A peer's claimed height is never trusted. The engine verifies each certificate against the
validators of its height and executes the block before committing it (rule 23 of
docs/internals/consensus.md). The next range is fetched while the previous one executes.

The fastest known peer is asked first. If it is slow, the next is asked too, and the first response
wins.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from functools import partial
from typing import Final

from chain.block import BLOCK, Block
from chain.certificate import CERTIFICATE, Certificate
from chain.errors import InvalidMessage
from node.blocks.authentication import check_body
from node.blocks.engine import Certified
from node.network.requests import RESPONSE_S, Requests
from node.workers import Workers
from p2p.mesh import Channel, Mesh
from p2p.wire import (
    BlockByHashRequest,
    BlockRange,
    BlockRequest,
    CertifiedBlock,
    encode,
)
from storage.protocols import Store

RANGE_BLOCKS: Final = 128
RANGE_BYTES: Final = 4 << 20
FAULT_POINTS: Final = 50
PAUSE_S: Final = 0.2
"""The pause before fetching again after a peer's blocks could not be committed."""
PEER_TIMEOUT_S: Final = 0.5
"""How long to wait for one peer's blocks before also asking another. If twice the last response
time is longer, that is used, because two responses on a slow link would delay each other."""
PEER_TIMEOUT_S_MAX: Final = 60.0
ASK_AGAIN_S: Final = RESPONSE_S + 1
"""While a response takes longer than this, the peers that had nothing are asked again at this
interval. A faulty peer could otherwise stop a node from catching up by responding slowly."""

Range = tuple[str, list[tuple[Block, Certificate]]]


class Sync:
    """Fetches the blocks that this node lacks from peers, and serves their block requests."""

    def __init__(  # noqa: PLR0913 - dependencies are injected by keyword
        self,
        *,
        mesh: Mesh,
        store: Store,
        requests: Requests,
        workers: Workers,
        serving: Workers,
        height: Callable[[], int],
        deliver: Callable[[Certified], None],
        candidate: Callable[[bytes], Block | None],
        validators: Callable[[], Collection[str]],
    ) -> None:
        """Of the two thread pools, `workers` decodes fetched blocks, and `serving` reads blocks for
        peers. `deliver` passes fetched blocks to the engine, `height` returns the height being
        decided, and `candidate` looks up an undecided block by hash."""
        self._mesh = mesh
        self._store = store
        self._requests = requests
        self._workers = workers
        self._serving = serving
        self._height = height
        self._deliver = deliver
        self._candidate = candidate
        self._validators = validators
        self._polls = 0
        self._target = 0
        self._source = ""
        """The peer that sent the certificate for the current height, which is asked first."""
        self._block_s: dict[str, float] = {}
        """Each peer's latest time to deliver requested blocks, in seconds per block."""
        self._timeout_s = PEER_TIMEOUT_S
        self._unrequested: dict[str, asyncio.Event] = {}
        """For each peer, an event that is set once its latest unsolicited block is processed."""
        self._woken = asyncio.Event()
        self.active = False

    @property
    def target(self) -> int:
        """The highest height for which a peer has sent a certificate, which may be unverified."""
        return self._target

    def wake(self, certificate: Certificate, source: str) -> None:
        """Starts fetching blocks up to the height of `certificate`, which the peer `source` sent.
        That peer is asked first only if the certificate is for the height being decided, because
        certificates for later heights cannot be verified yet."""
        self._target = max(self._target, certificate.height)
        if certificate.height == self._height():
            self._source = source
        self._woken.set()

    def poll_peers(self) -> None:
        """Asks peers for the next block, in case it was decided without this node noticing."""
        self._woken.set()

    async def run(self) -> None:
        """Catches up with peers each time that `wake` or `poll_peers` is called, until canceled."""
        while True:
            await self._woken.wait()
            self._woken.clear()
            try:
                await self._catch_up()
            finally:
                self.active = False

    async def _catch_up(self) -> None:
        ahead: Range | None = await self._fetch(self._height(), self._not_polled())
        while ahead is not None:
            source, blocks = ahead
            done = asyncio.Event()
            before = self._height()
            self._deliver(Certified(blocks, source, done))
            after = blocks[-1][0].header.height + 1
            self.active = after > before
            async with asyncio.TaskGroup() as tasks:
                following = tasks.create_task(self._fetch(after))
                await done.wait()
            if self._height() == before:
                # The blocks were invalid, and the engine has penalized their source.
                await asyncio.sleep(PAUSE_S)
                ahead = await self._fetch(self._height())
            elif self._height() >= after:
                ahead = following.result()
            else:
                ahead = await self._fetch(self._height())

    def _not_polled(self) -> list[str]:
        """Returns the peers not to ask when this node polls for a block that may not exist yet.
        These are the observers, which would otherwise all poll each other while idle. A different
        observer is still asked each time, in case it has become a validator."""
        connected = self._mesh.connected(Channel.BULK)
        observers = [peer for peer in connected if peer not in self._validators()]
        if self._target >= self._height() or len(observers) in {0, len(connected)}:
            return []
        self._polls += 1
        del observers[self._polls % len(observers)]
        return observers

    async def _fetch(self, height: int, skipped: Collection[str] = ()) -> Range | None:
        """Fetches blocks from `height` on, from the first peer not in `skipped` that has any."""
        now_s = asyncio.get_running_loop().time
        began_s = now_s()

        async def ask(member: str) -> Range | None:
            response = await self._requests.ask(
                member, BlockRequest(self._requests.number(), height, RANGE_BLOCKS)
            )
            if not isinstance(response, BlockRange) or not response.blocks:
                if response and height <= self._height() and now_s() - began_s > RESPONSE_S:
                    self.active = False  # One slow peer must not keep this node unready.
                return None
            blocks = await self._workers.run(partial(_decode, response, height))
            return member, blocks

        return await self._ask_peers(ask, lambda found: len(found[1]), skipped)

    async def fetch_candidate(self, block_hash: bytes) -> Block | None:
        """Fetches a possibly undecided block from any peer that has it."""

        async def ask(member: str) -> Block | None:
            response = await self._requests.ask(
                member, BlockByHashRequest(self._requests.number(), block_hash)
            )
            if not isinstance(response, BlockRange) or not response.blocks:
                return None
            block = BLOCK.decode(response.blocks[0].block)
            check_body(block)
            return block if block.header.hash == block_hash else None

        return await self._ask_peers(ask, lambda _: 1)

    async def _ask_peers[Found](
        self,
        ask: Callable[[str], Awaitable[Found | None]],
        count: Callable[[Found], int],
        skipped: Collection[str] = (),
    ) -> Found | None:
        """Calls `ask` for the peers not in `skipped`, fastest first, and returns the first result.
        `count` returns the number of blocks in a result, to measure the peer's speed."""
        loop = asyncio.get_running_loop()
        tried, round_s = set(skipped), loop.time()
        asked: dict[asyncio.Task[Found | None], tuple[str, float]] = {}
        try:
            while (member := self._fastest(tried)) is not None or asked:
                if member is not None:
                    tried.add(member)
                    asked[loop.create_task(self._ask_one(member, ask))] = (member, loop.time())
                wait_s = PEER_TIMEOUT_S if member is None else self._timeout_s
                await asyncio.wait(asked, timeout=wait_s, return_when=asyncio.FIRST_COMPLETED)
                for task in [task for task in asked if task.done()]:
                    member, since_s = asked.pop(task)
                    if (found := task.result()) is not None:
                        took_s = loop.time() - since_s
                        self._block_s[member] = took_s / count(found)
                        self._timeout_s = min(max(PEER_TIMEOUT_S, 2 * took_s), PEER_TIMEOUT_S_MAX)
                        return found
                waiting = dict(asked.values())
                if waiting and loop.time() - max(round_s, min(waiting.values())) > ASK_AGAIN_S:
                    tried, round_s = {*skipped, *waiting}, loop.time()
            return None
        finally:
            for task, (member, since_s) in asked.items():
                # This peer lost the race, so it is at least this slow.
                self._block_s[member] = max(self._block_s.get(member, 0.0), loop.time() - since_s)
                task.cancel()
            await asyncio.gather(*asked, return_exceptions=True)

    def _fastest(self, tried: Collection[str]) -> str | None:
        """Returns the fastest connected peer not in `tried`. Unmeasured peers come first."""
        members = [
            peer.member
            for peer in self._mesh.peers()
            if Channel.BULK in peer.channels and peer.member not in tried
        ]
        return min(
            members,
            key=lambda peer: (self._block_s.get(peer, 0.0), peer != self._source),
            default=None,
        )

    async def _ask_one[Found](
        self, member: str, ask: Callable[[str], Awaitable[Found | None]]
    ) -> Found | None:
        """Returns the result of `ask(member)`, which requests blocks from that peer. If the
        response is invalid, penalizes the peer and returns None."""
        try:
            return await ask(member)
        except InvalidMessage as error:
            self._mesh.penalize(member, FAULT_POINTS, error.code)
            return None

    # Serving.

    async def serve_range(self, member: str, request: BlockRequest) -> None:
        """Responds with the stored blocks starting at the requested height."""
        blocks = await self._serving.run(
            lambda: self._read(request.from_height, min(request.limit, RANGE_BLOCKS))
        )
        self._send(member, BlockRange(request.request, tuple(blocks)))

    def _read(self, first: int, limit: int) -> Sequence[CertifiedBlock]:
        blocks: list[CertifiedBlock] = []
        size = 0
        for height in range(max(first, 1), first + limit):
            raw = self._store.block_bytes(height)
            certificate = self._store.certificate_bytes(height)
            if raw is None or certificate is None:
                break
            size += len(raw)
            if blocks and size > RANGE_BYTES:
                break
            blocks.append(CertifiedBlock(raw, certificate))
        return blocks

    async def serve_by_hash(self, member: str, request: BlockByHashRequest) -> None:
        """Responds with the block that has the requested hash, whether decided or not."""
        candidate = self._candidate(request.block_hash)
        if candidate is not None:
            found: tuple[CertifiedBlock, ...] = (CertifiedBlock(BLOCK.encode(candidate), None),)
        else:
            found = await self._serving.run(lambda: self._read_by_hash(request.block_hash))
        self._send(member, BlockRange(request.request, found))

    def _read_by_hash(self, block_hash: bytes) -> tuple[CertifiedBlock, ...]:
        height = self._store.height_of(block_hash)
        return tuple(self._read(height, 1)) if height else ()

    async def send_decided(self, member: str, height: int) -> None:
        """Sends the decided block at `height` to a member that is still voting on it."""
        blocks = await self._serving.run(lambda: self._read(height, 1))
        if blocks:
            self._send(member, BlockRange(0, tuple(blocks)))

    def on_decided(self, member: str, response: BlockRange) -> None:
        """Handles an unsolicited decided block (rule 10 of docs/internals/consensus.md). Blocks can
        be large, so at most one from each peer is queued for the engine."""
        waiting = self._unrequested.get(member)
        if len(response.blocks) != 1 or (waiting is not None and not waiting.is_set()):
            return
        try:
            blocks = _decode(response, self._height())
        except InvalidMessage:
            return  # this node is no longer at that height
        self._unrequested[member] = done = asyncio.Event()
        self._deliver(Certified(blocks, member, done))

    def _send(self, member: str, response: BlockRange) -> None:
        self._mesh.send(member, Channel.BULK, *encode(response))


def _decode(response: BlockRange, height: int) -> list[tuple[Block, Certificate]]:
    blocks: list[tuple[Block, Certificate]] = []
    for index, certified in enumerate(response.blocks):
        block = BLOCK.decode(certified.block)
        if certified.certificate is None:
            raise InvalidMessage("sync.no_certificate", f"blocks[{index}].certificate")
        certificate = CERTIFICATE.decode(certified.certificate)
        if block.header.height != height + index:
            raise InvalidMessage("sync.other_height", f"blocks[{index}].header.height")
        blocks.append((block, certificate))
    return blocks
