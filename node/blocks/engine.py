"""The engine: one task that owns the replica, gives it inputs and performs its effects.

How it works. Everything that may change the replica is an `Input`. `run` takes one input, calls the
replica, and performs the effects that it returns, strictly in their order and each to its end,
before it takes the next one. So nothing here needs a lock, and *persist before send* (rule 16 of
docs/consensus.md) holds because the replica lists the effects so. What takes long, validating and
building blocks, runs in tasks beside, changes nothing, and comes back as an input; by then it may
be out of date, which the replica or `_remember` sees.

Own results go before packets, and packets are taken from the peers in turn, so that none of them
delays the votes of the others.

A decided block goes through `_commit` alone, whether own votes or a peer brought it:
1. `EngineHost.commit` makes attachments durable, then block, certificate, results, state and tip in
   one batch, and only then answers those who wait for a receipt;
2. blocks executed on the old tip are forgotten, for their staged state no longer fits;
3. `Replica.adopt` begins the next height, and its effects are performed.

What a crash leaves:
- while `Persist` is performed: the old vote record or the new one, and nothing sent that needs the
  new one;
- between two sends: the record holds the votes, and they are sent again after the restart;
- in `_commit` before the batch: the height is open here and decided elsewhere; the block is learnt
  again;
- after the batch: the restart begins above the block, whoever was told of it.

Where a write fails, or a certified block gives other roots here (`Diverged`), `run` ends with the
error, and the node with it. The simulator drives this very class over its own clock, mesh and disk.
"""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Sequence
from functools import partial
from typing import Protocol, assert_never

from chain.block import BLOCK, Block
from chain.certificate import Certificate, check_certificate
from chain.codec import Value
from chain.errors import InvalidMessage
from consensus.effects import (
    Broadcast,
    CatchUp,
    Distrust,
    Effect,
    FetchBlock,
    Finalize,
    Persist,
    PollPeers,
    Regossip,
    Send,
    SendDecided,
    Validate,
)
from consensus.evidence import EVIDENCE_AUTHOR_MAX, Evidence, EvidenceLog
from consensus.messages import PACKET, Message, Packet, Status
from consensus.relay import RelayTable
from consensus.replica import Replica
from consensus.tip import Tip
from consensus.votes import VOTE_RECORD
from limits.queue import FairQueue
from limits.usage import Producer, Usage
from node.blocks.authentication import Unverified, authenticate, check_body, checks, proof_of
from node.blocks.execution import Executed, InvalidBlock
from node.clock import Clock
from node.workers import Workers
from storage.votes import Condition, VoteStore

PACKET_BYTES_MEMBER_MAX = 64 << 20
"""Waiting packets of one member. More are dropped (they are sent again); own results never are."""
CHECK_BYTES = 16 << 10
"""What each signature or transaction in a packet counts for: checking it takes time, for which the
packets of others wait."""
CHECKS_COUNTED_MAX = 1_024
"""More in one packet count for no more: the largest block, and the largest new view of 100
validators, must find room in their sender's share."""
OWN_INPUTS_MAX = 1_000
"""Results of this node's own work and news of its links, which are never dropped."""
INLINE_CHECKS_MAX = 8
"""Signatures and hashes of a packet that are checked on the spot, in under half a millisecond; more
go to a thread, which costs about as much."""
VALIDATED_BLOCKS_MAX = 8
"""Executed candidates of one height that are kept: one a view, the latest."""


class PacketReceived(Value, frozen=True):
    """A frame from `member`, who may be relaying another's message."""

    member: str
    raw: bytes
    packet: Packet


class BlockValidated(Value, frozen=True, gc=True):
    """The answer to `Validate`. A refusal's traceback leads back to the engine."""

    block_hash: bytes
    outcome: Executed | InvalidBlock


class BlockBuilt(Value, frozen=True):
    """An own proposal, where there is something to propose."""

    executed: Executed | None


class BlockFetched(Value, frozen=True):
    """The answer to `FetchBlock`."""

    block: Block


class Certified(Value, frozen=True, gc=True):
    """Decided blocks, learnt from `source`, in order of height; `done` when they are dealt with,
    which leads to the event loop and from there to the engine."""

    blocks: Sequence[tuple[Block, Certificate]]
    source: str
    done: asyncio.Event


class PeerConnected(Value, frozen=True):
    """The consensus connection with `member` is up."""

    member: str


class PeerDisconnected(Value, frozen=True):
    """The consensus connection with `member` is gone."""

    member: str


class WorkArrived(Value, frozen=True):
    """The mempool is no longer empty."""


Input = (
    PacketReceived
    | BlockValidated
    | BlockBuilt
    | BlockFetched
    | Certified
    | PeerConnected
    | PeerDisconnected
    | WorkArrived
)


class EngineHost(Protocol):
    """What the engine needs of the rest of the node."""

    def send(self, member: str, raw: bytes) -> None:
        """Hands a packet to the consensus connection with `member`, if it is up."""
        ...

    def connected(self) -> Sequence[str]:
        """Members with a consensus connection."""
        ...

    def penalize(self, member: str, reason: str) -> None:
        """`member` sent what no correct node sends."""
        ...

    def contradicted(self, vote: Message) -> None:
        """`vote` is under this node's own key, and its vote record does not know it."""
        ...

    def record_evidence(self, evidence: Evidence) -> None:
        """A member provably signed two messages that no honest validator signs both."""
        ...

    async def validate(self, block: Block, *, fresh: bool, certified: bool) -> Executed:
        """Checks and executes; raises `InvalidBlock`. Waits for missing attachments and
        transactions unless `certified`."""
        ...

    async def build(self, *, empty_allowed: bool) -> Executed | None:
        """An own proposal on top of the tip; None where there is nothing to propose."""
        ...

    async def commit(self, executed: Executed, certificate: Certificate) -> Tip:
        """Makes the block durable and tells everyone who waits; returns the new tip."""
        ...

    def has_work(self) -> bool:
        """True while there is a transaction that this node could propose."""
        ...

    def suspects(self, now_s: float) -> str | None:
        """The primary that passes over an admissible transaction, if any."""
        ...

    async def fetch_block(self, block_hash: bytes) -> Block | None:
        """An undecided block, from whichever peer has it; None where no peer gives it."""
        ...

    def catch_up(self, certificate: Certificate, source: str) -> None:
        """There is more: fetch it; the answers are `Certified` inputs."""
        ...

    def poll_peers(self) -> None:
        """There may be more: ask the peers; the answers are `Certified` inputs."""
        ...

    def send_decided(self, member: str, height: int) -> None:
        """Sends a decided block with its certificate."""
        ...

    def regossip(self) -> None:
        """Offers pending transactions to all again."""
        ...


class Engine:
    """Runs one replica."""

    def __init__(  # noqa: PLR0913 - its ports, each by name
        self,
        *,
        me: str,
        genesis_hash: bytes,
        replica: Replica,
        tip: Tip,
        host: EngineHost,
        votes: VoteStore,
        clock: Clock,
        workers: Workers,
        relay: RelayTable,
        evidence: EvidenceLog,
    ) -> None:
        self._me = me
        self._genesis_hash = genesis_hash
        self.replica = replica
        self.tip = tip
        self._host = host
        self._votes = votes
        self._clock = clock
        self._workers = workers
        self._relay = relay
        self.evidence = evidence
        self._inputs: deque[Input] = deque()
        self._packets: FairQueue[str, PacketReceived] = FairQueue(PACKET_BYTES_MEMBER_MAX)
        self._sleep: asyncio.Future[None] | None = None
        """While there is nothing to do."""
        self._timer: tuple[float, asyncio.TimerHandle] | None = None
        """The moment for which it is set; while it sleeps, no later than the replica's deadline."""
        self._executed: OrderedDict[bytes, Executed] = OrderedDict()
        self._building: tuple[int, int] | None = None
        self._validators_since = _validators_since(tip)
        self.dropped_inputs = 0

    @property
    def vote_record(self) -> Condition:
        """What makes the replica abstain; "ok" where it does not."""
        if self.replica.phase != "abstaining":
            return "ok"
        # Where the store is still well, it is being told at this moment.
        return self._votes.condition if self._votes.lost else "contradicted"

    @property
    def waiting_inputs(self) -> int:
        """How many inputs are still to be taken."""
        return len(self._inputs) + len(self._packets)

    def usage(self, peers: int) -> tuple[Usage, ...]:
        """How full the tables of the engine and its replica are, with so many `peers`."""
        share, pairs = PACKET_BYTES_MEMBER_MAX, EVIDENCE_AUTHOR_MAX
        return (
            Usage("results", Producer.NODE, len(self._inputs), OWN_INPUTS_MAX, OWN_INPUTS_MAX),
            Usage("packets", Producer.MEMBERS, self._packets.size, share, share * peers),
            Usage("evidence", Producer.MEMBERS, len(self.evidence), pairs, pairs * (peers + 1)),
            *self.replica.usage(),
        )

    def offer(self, item: Input) -> None:
        """Takes an input. Of packets, those are dropped that exceed their member's share."""
        if not isinstance(item, PacketReceived):
            self._inputs.append(item)
        elif not self._packets.put(item.member, item, _cost_bytes(item)):
            self.dropped_inputs += 1
            return
        self._wake()

    def _next_input(self) -> Input | None:
        if self._inputs:
            return self._inputs.popleft()
        turn = self._packets.take()
        return None if turn is None else turn[1]

    def receive(self, member: str, raw: bytes) -> None:
        """Takes a consensus frame; a malformed one costs its sender."""
        try:
            packet = PACKET.decode(raw)
        except InvalidMessage as error:
            self._host.penalize(member, error.code)
            return
        self.offer(PacketReceived(member, raw, packet))

    async def run(self) -> None:
        """Until cancelled. A failure to persist ends it, and with it the node."""
        try:
            async with asyncio.TaskGroup() as tasks:
                await self._perform(self.replica.start(self._clock.monotonic_s()), tasks)
                while True:
                    if effects := await self._next_effects(tasks):
                        await self._perform(effects, tasks)
                    if effects := self._start_due_work(tasks):
                        await self._perform(effects, tasks)
        finally:
            self._cancel_timer()

    async def _next_effects(self, tasks: asyncio.TaskGroup) -> list[Effect]:
        """What follows from the next input or, where the replica's deadline comes first, from
        that."""
        while (item := self._next_input()) is None:
            deadline, now = self.replica.deadline, self._clock.monotonic_s()
            if deadline is not None and deadline <= now:
                return self.replica.on_timeout(now)
            await self._wait(deadline, now)
        return await self._step(item, tasks)

    async def _wait(self, deadline: float | None, now: float) -> None:
        """Until there is an input, or it is time to look at the deadline."""
        if deadline is not None and (self._timer is None or self._timer[0] > deadline):
            self._set_timer(deadline, now)
        self._sleep = asyncio.get_running_loop().create_future()
        try:
            await self._sleep
        finally:
            self._sleep = None

    def _wake(self) -> None:
        if self._sleep is not None and not self._sleep.done():
            self._sleep.set_result(None)

    def _set_timer(self, deadline: float, now: float) -> None:
        """Most inputs put the deadline off. An alarm that is set for earlier may ring: that costs
        less than setting it anew for every input."""
        self._cancel_timer()
        self._timer = (
            deadline,
            asyncio.get_running_loop().call_later(deadline - now, self._on_timer),
        )

    def _on_timer(self) -> None:
        self._timer = None
        self._wake()

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer[1].cancel()
            self._timer = None

    async def _step(self, item: Input, tasks: asyncio.TaskGroup) -> list[Effect]:  # noqa: PLR0911 - one visible match
        now = self._clock.monotonic_s()
        match item:
            case PacketReceived():
                return await self._on_packet(item)
            case BlockValidated():
                return self._on_validated(item, now)
            case BlockBuilt():
                return self._on_built(item, now)
            case BlockFetched(block=block):
                return self.replica.fetched(block, now)
            case Certified():
                await self._on_certified(item, tasks)
                item.done.set()
                return []
            case PeerConnected(member=member):
                self._relay.connected(member)
                return self.replica.connected(member, now)
            case PeerDisconnected(member=member):
                self._relay.disconnected(member)
                return self.replica.disconnected(member, now)
            case WorkArrived():
                return self.replica.set_work(self._host.has_work(), now)
            case _:
                assert_never(item)

    async def _on_packet(self, item: PacketReceived) -> list[Effect]:
        packet, validators = item.packet, self.tip.validators
        sender, height = packet.signed.sender, packet.signed.message.height
        if sender not in validators:
            return self._receive_unverified(item)
        # Of these heights everyone who speaks knows the validators, and passes on nothing else: a
        # peer that does not check what it passes on is as much at fault as the author.
        is_known = self._validators_since <= height <= self.replica.height
        inline = checks(packet) <= INLINE_CHECKS_MAX
        try:
            if inline:
                authenticate(packet, validators, self._genesis_hash)
            else:
                await self._workers.run(
                    partial(authenticate, packet, validators, self._genesis_hash)
                )
        except InvalidMessage as error:
            if isinstance(error, Unverified) and not is_known:
                return self._receive_unverified(item)
            self._host.penalize(item.member, error.code)
            return []
        proof = proof_of(packet.signed.message, self.replica.height)
        if proof is not None and not await self._is_valid_certificate(proof, sender, inline=inline):
            return []
        return self._deliver(item, is_known=is_known)

    async def _is_valid_certificate(self, proof: Certificate, author: str, *, inline: bool) -> bool:
        """Whether the height being decided is decided; `author` vouches for it."""
        check = partial(check_certificate, proof, self.tip.validators, self._genesis_hash)
        try:
            if inline:
                check()
            else:
                await self._workers.run(check)
        except InvalidMessage as error:
            self._host.penalize(author, error.code)
            return False
        return True

    def _deliver(self, item: PacketReceived, *, is_known: bool) -> list[Effect]:
        packet, sender, now = item.packet, item.packet.signed.sender, self._clock.monotonic_s()
        if (found := self.evidence.observe(packet.signed)) is not None:
            self._host.record_evidence(found)
        if sender == item.member and isinstance(packet.signed.message, Status):
            self._relay.heard(sender, packet.signed.message.heard)
        if is_known:
            for target in self._relay.targets(sender, item.member, packet.signed.signature, now):
                self._host.send(target, item.raw)
        # TLS makes what comes over the author's own connection fresh; its copies may be old.
        return self.replica.receive(packet, now, direct=sender == item.member)

    def _receive_unverified(self, item: PacketReceived) -> list[Effect]:
        """Signed by nobody who votes here; that it is said by `item.member`, TLS knows."""
        signed = item.packet.signed
        if signed.sender != item.member:
            return []
        return self.replica.receive_unverified(
            item.member, signed.message, self._clock.monotonic_s()
        )

    def _on_validated(self, item: BlockValidated, now: float) -> list[Effect]:
        match item.outcome:
            case Executed() as executed:
                self._remember(executed)
                return self.replica.validated(item.block_hash, True, now)
            case InvalidBlock():
                return self.replica.validated(item.block_hash, False, now)

    def _on_built(self, item: BlockBuilt, now: float) -> list[Effect]:
        self._building = None
        if item.executed is None:
            return self.replica.set_work(self._host.has_work(), now)
        self._remember(item.executed)
        return self.replica.propose(item.executed.block, now)

    async def _on_certified(self, item: Certified, tasks: asyncio.TaskGroup) -> None:
        """Commits decided blocks from elsewhere, each checked in full."""
        for block, certificate in item.blocks:
            # Own votes may have decided it while it was on its way: a block is committed once.
            if block.header.height != self.replica.height:
                continue
            try:
                await self._workers.run(partial(self._check_certificate, block, certificate))
            except InvalidMessage as error:
                self._host.penalize(item.source, error.code)
                return
            await self._commit(await self._replay(block, certificate), certificate, tasks)

    async def _replay(self, block: Block, certificate: Certificate) -> Executed:
        """What a quorum has certified is executed as it is, whatever this node said of it before;
        raises `Diverged` where that gives other roots."""
        executed = self._executed.get(certificate.block_hash)
        if executed is not None:
            return executed
        try:
            return await self._host.validate(block, fresh=False, certified=True)
        except InvalidBlock as error:
            raise Diverged(block.header.height, error) from error

    def _check_certificate(self, block: Block, certificate: Certificate) -> None:
        if certificate.block_hash != block.header.hash:
            raise InvalidMessage("sync.other_block", "certificate.block_hash")
        check_certificate(certificate, self.tip.validators, self._genesis_hash)
        # Another body under an honest header is the sender's fault, not a divergence of this node.
        check_body(block)

    async def _perform(  # noqa: C901, PLR0912 - one visible match
        self, effects: Sequence[Effect], tasks: asyncio.TaskGroup
    ) -> None:
        for effect in effects:
            match effect:
                case Persist():
                    # Awaited, not started: the effects that follow send what this makes durable.
                    await self._persist(effect)
                case Send(to=member, packet=packet):
                    self._host.send(member, PACKET.encode(packet))
                case Broadcast(packet=packet):
                    raw = PACKET.encode(packet)
                    for member in self._host.connected():
                        self._host.send(member, raw)
                case Validate(block=block, fresh=fresh):
                    tasks.create_task(self._validate(block, fresh=fresh))
                case Finalize(block=block, certificate=certificate):
                    await self._commit(await self._replay(block, certificate), certificate, tasks)
                case FetchBlock(block_hash=block_hash):
                    tasks.create_task(self._fetch(block_hash))
                case CatchUp(certificate=certificate, source=source):
                    self._host.catch_up(certificate, source)
                case PollPeers():
                    self._host.poll_peers()
                case SendDecided(to=member, height=height):
                    self._host.send_decided(member, height)
                case Regossip():
                    self._host.regossip()
                case Distrust(vote=vote):
                    await self._workers.run(self._votes.distrust)
                    self._host.contradicted(vote)
                case _:
                    assert_never(effect)

    async def _persist(self, effect: Persist) -> None:
        await self._workers.run(partial(self._save, effect))

    def _save(self, effect: Persist) -> None:
        if self._votes.lost:
            # The replica persists again only when its abstention is over.
            self._votes.renew()
        blocks = {block.header.hash: BLOCK.encode(block) for block in effect.blocks}
        self._votes.save(VOTE_RECORD.encode(effect.record), blocks, effect.keep)

    async def _validate(self, block: Block, *, fresh: bool) -> None:
        block_hash = block.header.hash
        outcome: Executed | InvalidBlock | None = self._executed.get(block_hash)
        if outcome is None:
            try:
                outcome = await self._host.validate(block, fresh=fresh, certified=False)
            except InvalidBlock as error:
                outcome = error
        self.offer(BlockValidated(block_hash, outcome))

    async def _fetch(self, block_hash: bytes) -> None:
        block = await self._host.fetch_block(block_hash)
        if block is not None:
            self.offer(BlockFetched(block))

    async def _commit(
        self, executed: Executed, certificate: Certificate, tasks: asyncio.TaskGroup
    ) -> None:
        before = self.tip.validators
        # Durable before `adopt`: what the replica sends at the next height rests on this block.
        self.tip = await self._host.commit(executed, certificate)
        if self.tip.validators != before:
            self._validators_since = _validators_since(self.tip)
            self.evidence.forget_from(self._validators_since)
        self._executed.clear()
        self._building = None
        now = self._clock.monotonic_s()
        await self._perform(self.replica.adopt(self.tip, now), tasks)
        await self._perform(self.replica.set_work(self._host.has_work(), now), tasks)

    def _start_due_work(self, tasks: asyncio.TaskGroup) -> list[Effect]:
        """What follows where the primary censors, and begins to build what is due: suspecting a
        primary decides nothing, so this need not wait for that."""
        now = self._clock.monotonic_s()
        suspect = self._host.suspects(now)
        effects = self.replica.suspect_primary(suspect, now) if suspect is not None else []
        due = self.replica.proposal_due
        if due is None or self._building == (due.height, due.view):
            return effects
        if due.empty_allowed or self._host.has_work():
            self._building = (due.height, due.view)
            tasks.create_task(self._build(empty_allowed=due.empty_allowed))
        return effects

    async def _build(self, *, empty_allowed: bool) -> None:
        self.offer(BlockBuilt(await self._host.build(empty_allowed=empty_allowed)))

    def _remember(self, executed: Executed) -> None:
        # What was executed while the tip moved is staged on a state that is gone.
        if executed.block.header.height == self.replica.height:
            while len(self._executed) >= VALIDATED_BLOCKS_MAX:
                self._executed.popitem(last=False)
            self._executed[executed.block_hash] = executed


def _cost_bytes(item: PacketReceived) -> int:
    """What a packet takes of its sender's share."""
    return len(item.raw) + CHECK_BYTES * min(checks(item.packet), CHECKS_COUNTED_MAX)


def _validators_since(tip: Tip) -> int:
    """The first height, as far as the tip tells, that has the validators after `tip`."""
    header = tip.header
    return header.height + (header.validators_hash != header.next_validators_hash)


class Diverged(Exception):  # noqa: N818 - a state, and the worst one
    """A certified block does not execute here to the roots that a quorum signed.

    Either this node's store or its software differs from the quorum's: it must stop.
    """

    def __init__(self, height: int, error: InvalidBlock) -> None:
        super().__init__(f"certified block {height} does not execute here: {error}")
        self.height = height
        self.error = error
