"""The consensus engine: one task that feeds the replica its inputs and performs its effects.

The engine takes one input, calls the replica and completes the returned effects in order before it
takes the next. No locks are needed, and *persist before send* (rule 16 of
docs/internals/consensus.md) follows from the order of the effects. Validating and building blocks
is slow, so it runs in side tasks that change nothing and report back as inputs, which may be stale
by then.

Local results take priority over packets. Packets are queued fairly, so that one peer cannot delay
the votes of the others.

Every decided block, whether voted on or fetched, is committed in the same steps:
- `EngineHost.commit` syncs the attachments, then writes block, certificate, results, state and tip
  in one batch, and only then notifies clients.
- Blocks executed on the old tip are discarded, because their results are out of date.
- `Replica.adopt` starts the next height.

After a crash:
- During a save of the vote record, the old or the new one is on disk, and nothing that depends on
  the new one was sent.
- Between two sends, the votes are in the record and are resent after the restart.
- Before the commit batch, the node fetches the block again from peers.
- After the batch, the node restarts at the next height, whether or not clients were notified.

If a write fails or a certified block yields different Merkle roots than its header has, the engine
raises an exception and the node stops. The simulator runs this same class with its own clock,
network and disk.
"""

import asyncio
import logging
import math
from collections import OrderedDict, deque
from collections.abc import Sequence
from functools import partial
from typing import Protocol, assert_never

from chain.block import BLOCK, Block
from chain.certificate import NEEDS_STATEMENT, Certificate, check_certificate
from chain.codec import Value
from chain.errors import InvalidMessage
from chain.lineage import Checkpoint, recovered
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
from node.blocks.switch_votes import voted_blocks
from node.clock import Clock
from node.operator.errors import Diverged, OtherHistory, SwitchRefused
from node.workers import Workers
from storage.votes import Condition, VoteStore

_LOG = logging.getLogger("medlock.consensus")
PACKET_BYTES_MEMBER_MAX = 64 << 20
"""The maximum number of bytes of one peer's packets that can wait in the engine's queue. Excess
packets are dropped and later retransmitted."""
CHECK_BYTES = 16 << 10
"""The bytes that each signature or transaction adds to a packet's size when the engine checks the
sender's queue limit. This accounts for the time that verifying the packet takes."""
CHECKS_COUNTED_MAX = 1_024
"""Each signature or transaction in a packet counts as extra bytes toward the sender's queue limit,
but only up to this many, so that the largest block or NewView message still fits in the queue."""
OWN_INPUTS_MAX = 1_000
"""The nominal limit of the engine's queue of local events, used only in usage reports. It is not
enforced, because these events must never be dropped."""
INLINE_CHECKS_MAX = 8
"""A packet with at most this many signatures and transactions in total is verified on the event
loop. That takes under half a millisecond, about as long as a handoff to a thread."""
VALIDATED_BLOCKS_MAX = 8
"""How many executed proposals are cached for one height. Each view can add one."""
STATEMENT_PAUSE_S = 5.0
"""The pause before fetching blocks again, after some could not be verified because this node has
not installed their recovery statement."""
FLUSH_S = 1.0
"""How long the high-water marks for votes and blocks may stay unsynced."""
TIMER_DELAY_S_MAX = 1.0
"""How long queued inputs may delay a timer that is due. They go first because they may make the
timeout unnecessary, but a peer that keeps the queue filled must not prevent a view change."""


class PacketReceived(Value, frozen=True):
    """A packet from `member`, which may be relaying another validator's message."""

    member: str
    raw: bytes
    packet: Packet


class BlockValidated(Value, frozen=True, gc=True):
    """The result of validating a block. Unlike most structs, this one is tracked by the garbage
    collector, because a stored exception can form a reference cycle."""

    block_hash: bytes
    outcome: Executed | InvalidBlock


class BlockBuilt(Value, frozen=True):
    """A block that this node built, or None if there was nothing to propose."""

    executed: Executed | None


class BlockFetched(Value, frozen=True):
    """A block that was fetched from a peer at the replica's request (`FetchBlock`)."""

    block: Block


class Certified(Value, frozen=True, gc=True):
    """Decided blocks from the peer `source`, in height order. The engine sets the event `done` once
    it has processed them. That event can form a reference cycle, so the class enables GC."""

    blocks: Sequence[tuple[Block, Certificate]]
    source: str
    done: asyncio.Event


class PeerConnected(Value, frozen=True):
    """The consensus connection to `member` was opened."""

    member: str


class PeerDisconnected(Value, frozen=True):
    """The consensus connection to `member` was closed."""

    member: str


class WorkArrived(Value, frozen=True):
    """Tells the consensus engine that there may be a new transaction to propose."""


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
    """The services that the engine needs from the rest of the node."""

    def send(self, member: str, raw: bytes) -> None:
        """Sends a packet to `member` if its consensus connection is open."""

    def connected(self) -> Sequence[str]:
        """Returns the members that have an open consensus connection."""

    def penalize(self, member: str, reason: str) -> None:
        """Penalizes `member` for sending something that a correct node never sends."""

    def contradicted(self, vote: Message) -> None:
        """Reports a vote that is signed with this node's key but missing from its vote record."""

    def record_evidence(self, evidence: Evidence) -> None:
        """Stores and shares evidence that a validator equivocated."""

    async def compare_history(self, member: str, certificate: Certificate) -> None:
        """Checks whether an unverified certificate from `member` proves that a quorum decided a
        different block than the one that this node has at that height."""

    async def validate(self, block: Block, *, fresh: bool, certified: bool) -> Executed:
        """Checks and executes `block`, or raises `InvalidBlock`. A `fresh` (newly proposed) block
        must have a current timestamp. A `certified` one is executed without waiting for
        attachments."""

    async def build(self, *, empty_allowed: bool) -> Executed | None:
        """Builds a proposal on the tip. Returns None for an empty block unless `empty_allowed`."""

    def sync_attachments(self, executed: Executed | None) -> None:
        """Makes the attachments of the block `executed` durable, or all attachments if `executed`
        is None. Called in a thread."""

    async def commit(self, executed: Executed, certificate: Certificate) -> Tip:
        """Makes the block durable, notifies waiting clients and returns the new tip."""

    def adopted(self) -> None:
        """Tells the node that the replica has moved on to the next height after a commit."""

    def flush(self) -> None:
        """Syncs the store's high-water mark. Called in a thread."""

    def trusts_clock(self) -> bool:
        """Returns whether the node's clock may date a new block."""

    def has_work(self) -> bool:
        """Returns whether this node has a transaction that it could propose."""

    def suspects(self, now_s: float) -> str | None:
        """Returns the member ID of a primary that seems to be censoring transactions, if any."""

    async def fetch_block(self, block_hash: bytes) -> Block | None:
        """Fetches a block, decided or not, from any peer. Returns None if no peer has it."""

    def catch_up(self, certificate: Certificate, source: str) -> None:
        """Starts fetching the blocks up to the height of `certificate`, which came from the peer
        `source`. They are queued for the engine."""

    def poll_peers(self) -> None:
        """Asks peers whether they have newer decided blocks. Any that arrive are queued for the
        engine."""

    def send_decided(self, member: str, height: int) -> None:
        """Sends `member` the decided block at `height` with its certificate."""

    def regossip(self) -> None:
        """Offers pending transactions to all peers again."""


class Engine:
    """Drives one replica and performs its effects."""

    def __init__(  # noqa: PLR0913 - dependencies are injected by keyword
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
        checkpoint: Checkpoint | None,
        is_switching: bool = False,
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
        self._checkpoint = checkpoint
        self._is_switching = is_switching
        """Whether the next block is the first one after the retired rules."""
        self._recovered = recovered(checkpoint)
        self.needs_statement: str | None = None
        """Why the next block was refused, if it needs a recovery statement that this node lacks."""
        self._inputs: deque[Input] = deque()
        self._packets: FairQueue[str, PacketReceived] = FairQueue(PACKET_BYTES_MEMBER_MAX)
        self._sleep: asyncio.Future[None] | None = None
        """The future that the engine awaits while it has no input to process."""
        self._timer: tuple[float, asyncio.TimerHandle] | None = None
        """The engine's wake-up time and timer. It is never later than the replica's deadline."""
        self._due_s = math.inf
        """When the engine found that a timer was due, or infinity if none is."""
        self._executed: OrderedDict[bytes, Executed] = OrderedDict()
        self._flush_s = math.inf
        self._building: tuple[int, int] | None = None
        self._validators_since = _validators_since(tip)
        self._logged_view = (0, 0)
        self.dropped_inputs = 0

    @property
    def vote_record(self) -> Condition:
        """The condition of the vote record: `ok`, or the reason why the replica abstains, such as
        `missing` or `corrupt`."""
        if self.replica.phase != "abstaining":
            return "ok"
        # The store may not have processed the `Distrust` effect yet.
        return self._votes.condition if self._votes.lost else "contradicted"

    @property
    def is_before_checkpoint(self) -> bool:
        """Whether the tip is still below the checkpoint that the node was given. Until the tip
        reaches it, the node only fetches blocks and does not vote: those heights are already
        decided, and their validators may have been replaced."""
        checkpoint = self._checkpoint
        return checkpoint is not None and self.tip.header.height < checkpoint.header.height

    @property
    def waiting_inputs(self) -> int:
        return len(self._inputs) + len(self._packets)

    def usage(self, peers: int) -> tuple[Usage, ...]:
        """Returns the usage and limit of each consensus queue, given the number of `peers`."""
        share = PACKET_BYTES_MEMBER_MAX
        pairs = EVIDENCE_AUTHOR_MAX
        return (
            Usage("results", Producer.NODE, len(self._inputs), OWN_INPUTS_MAX, OWN_INPUTS_MAX),
            Usage("packets", Producer.MEMBERS, self._packets.size, share, share * peers),
            Usage("evidence", Producer.MEMBERS, len(self.evidence), pairs, pairs * (peers + 1)),
            *self.replica.usage(),
        )

    def offer(self, item: Input) -> None:
        """Queues an input for the replica, unless it is a packet whose sender's queue is full."""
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
        """Decodes and queues a consensus frame. The sender of a malformed one is penalized."""
        try:
            packet = PACKET.decode(raw)
        except InvalidMessage as error:
            self._host.penalize(member, error.code)
            return
        self.offer(PacketReceived(member, raw, packet))

    async def run(self) -> None:
        """Runs until canceled. A persistence failure propagates and stops the node."""
        try:
            async with asyncio.TaskGroup() as tasks:
                await self._perform(self.replica.start(self._clock.monotonic_s()), tasks)
                while True:
                    effects = await self._next_effects(tasks)
                    if effects:
                        await self._perform(effects, tasks)
                    effects = self._start_due_work(tasks)
                    if effects:
                        await self._perform(effects, tasks)
                    if self._flush_s <= self._clock.monotonic_s():
                        await self._workers.run(self._flush)
        finally:
            self._cancel_timer()

    async def _next_effects(self, tasks: asyncio.TaskGroup) -> list[Effect]:
        """Waits for the next input or the replica's deadline, and returns the resulting effects.
        Any background work is started in `tasks`."""
        while True:
            replica_deadline = self.replica.deadline
            assert replica_deadline is not None, "the replica has not started"
            deadline = min(replica_deadline, self._flush_s)
            now = self._clock.monotonic_s()
            is_due = deadline <= now
            self._due_s = min(self._due_s, now) if is_due else math.inf
            # Queued inputs go before a timer that is due, but may delay it only for so long.
            if now < self._due_s + TIMER_DELAY_S_MAX:
                item = self._next_input()
                if item is not None:
                    return await self._step(item, tasks)
            if is_due:
                self._due_s = math.inf
                return self.replica.on_timeout(now)
            await self._wait(deadline, now)

    async def _wait(self, deadline: float, now: float) -> None:
        if self._timer is None or self._timer[0] > deadline:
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
        """Sets the timer that wakes the engine. It is left unchanged when an input postpones the
        deadline, because an occasional early wake-up is cheaper than resetting it every time."""
        self._cancel_timer()
        handle = asyncio.get_running_loop().call_later(deadline - now, self._on_timer)
        self._timer = (deadline, handle)

    def _on_timer(self) -> None:
        self._timer = None
        self._wake()

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer[1].cancel()
            self._timer = None

    async def _step(self, item: Input, tasks: asyncio.TaskGroup) -> list[Effect]:  # noqa: PLR0911 - a single exhaustive match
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
                if self.needs_statement is None:
                    item.done.set()
                else:
                    asyncio.get_running_loop().call_later(STATEMENT_PAUSE_S, item.done.set)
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
        packet = item.packet
        sender = packet.signed.sender
        message = packet.signed.message
        validators = self.tip.validators
        peer_tip = message.tip if isinstance(message, Status) else None
        if peer_tip and peer_tip.block_hash != self.tip.hash:
            await self._host.compare_history(item.member, peer_tip)
        if sender not in validators or self.is_before_checkpoint:
            return self._receive_unverified(item)
        # At these heights every sender knows the validator set and must verify what it relays, so a
        # peer that relays a bad signature is as much at fault as its author.
        is_known = self._validators_since <= message.height <= self.replica.height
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
        proof = proof_of(message, self.replica.height)
        if proof is not None and not await self._is_valid_certificate(proof, sender, inline=inline):
            return []
        return self._deliver(item, is_known=is_known)

    async def _is_valid_certificate(self, proof: Certificate, author: str, *, inline: bool) -> bool:
        """Returns whether the current validators signed the certificate `proof`. If not, `author`,
        the signer of the message that contained it, may be penalized. With `inline`, the check runs
        in the event loop instead of a worker thread."""
        check = partial(check_certificate, proof, self.tip.validators, self._genesis_hash)
        try:
            if inline:
                check()
            else:
                await self._workers.run(check)
        except InvalidMessage as error:
            self._refuse(author, error)
            return False
        return True

    def _refuse(self, source: str, error: InvalidMessage) -> None:
        """Penalizes the peer `source` for a certificate that failed verification, unless the cause
        is a recovery statement that this node has not installed yet."""
        if error.code == NEEDS_STATEMENT:
            self.needs_statement = error.cause
        else:
            self._host.penalize(source, error.code)

    def _deliver(self, item: PacketReceived, *, is_known: bool) -> list[Effect]:
        """Relays an authenticated packet if its height's validators are known, and passes it to
        the replica."""
        signed = item.packet.signed
        now = self._clock.monotonic_s()
        is_direct = signed.sender == item.member
        evidence = self.evidence.observe(signed)
        if evidence is not None:
            self._host.record_evidence(evidence)
        if is_direct and isinstance(signed.message, Status):
            self._relay.heard(signed.sender, signed.message.heard)
        if is_known:
            for target in self._relay.targets(signed.sender, item.member, signed.signature, now):
                self._host.send(target, item.raw)
        # TLS guarantees that a message from its author is recent; a relayed one may be a replay.
        return self.replica.receive(item.packet, now, direct=is_direct)

    def _receive_unverified(self, item: PacketReceived) -> list[Effect]:
        """Passes the replica a packet whose signatures could not be verified, for example because
        it is for a height with other validators. Relayed packets are dropped, because only a direct
        connection proves who wrote the message."""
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
        for block, certificate in item.blocks:
            # Voting may have decided this height while the block was in transit.
            if block.header.height != self.replica.height:
                continue
            try:
                await self._workers.run(partial(self._check_certificate, block, certificate))
            except InvalidMessage as error:
                self._refuse(item.source, error)
                return
            executed = await self._replay(block, certificate)
            await self._commit(executed, certificate, tasks)

    async def _replay(self, block: Block, certificate: Certificate) -> Executed:
        """Executes a block that a quorum has decided, even if this node found it invalid as a
        proposal. Raises `Diverged` if the outcome differs from the hashes in its header, and
        `OtherHistory` if its parent is not the tip."""
        height = block.header.height
        if block.header.parent_hash != self.tip.hash:
            raise OtherHistory(
                f"other members have certified a block {height} that does not follow this node's "
                f"block {height - 1}"
            )
        executed = self._executed.get(certificate.block_hash)
        if executed is not None:
            return executed
        try:
            return await self._host.validate(block, fresh=False, certified=True)
        except InvalidBlock as error:
            if self._is_switching:
                raise SwitchRefused(
                    f"switch_after names block {height - 1}, but the other members have certified "
                    f"a block {height} that does not follow the new rules: {error}"
                ) from error
            raise Diverged(
                f"this node cannot reproduce certified block {height}: {error}"
            ) from error

    def _check_certificate(self, block: Block, certificate: Certificate) -> None:
        if certificate.block_hash != block.header.hash:
            raise InvalidMessage("sync.other_block", "certificate.block_hash")
        check_certificate(certificate, self.tip.validators, self._genesis_hash, self._recovered)
        if self._checkpoint is not None:
            self._checkpoint.check_header(block.header)
        # A wrong body under a valid header is the sender's fault, not a local divergence.
        check_body(block)

    async def _perform(  # noqa: C901, PLR0912 - a single exhaustive match
        self, effects: Sequence[Effect], tasks: asyncio.TaskGroup
    ) -> None:
        for effect in effects:
            match effect:
                case Persist():
                    # Must complete here: later effects send the votes that this records (rule 16).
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
                    executed = await self._replay(block, certificate)
                    await self._commit(executed, certificate, tasks)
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

    def _log_view(self) -> None:
        """Logs the replica's view if it is new. The first view of a height is no news."""
        replica = self.replica
        if (replica.height, replica.view) != self._logged_view and replica.view > 0:
            self._logged_view = (replica.height, replica.view)
            _LOG.info(
                "changing to view %d at height %d, with the primary %s, because %s",
                replica.view,
                replica.height,
                replica.primary,
                replica.view_cause,
            )

    async def _persist(self, effect: Persist) -> None:
        if effect.record.view > 0:
            self._log_view()
        await self._workers.run(partial(self._save, effect))
        self._flush_s = min(self._flush_s, self._clock.monotonic_s() + FLUSH_S)

    def _save(self, effect: Persist) -> None:
        if self._votes.lost:
            # An abstaining replica persists nothing, so the abstention must be over.
            self._votes.renew()
        accepted = effect.record.accepted
        if accepted is not None:
            self._host.sync_attachments(self._executed.get(accepted.block_hash))
        if self._is_switching:
            self._votes.add_switch_votes(voted_blocks(effect.record, self.tip.header.height + 1))
        blocks = {block.header.hash: BLOCK.encode(block) for block in effect.blocks}
        self._votes.save(VOTE_RECORD.encode(effect.record), blocks, effect.keep)

    def _flush(self) -> None:
        self._votes.flush()
        self._host.flush()
        self._flush_s = math.inf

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
        # Durable before `adopt`: persisting a vote at the next height overwrites this height's
        # record, which is safe only once the decision itself survives a crash.
        self.tip = await self._host.commit(executed, certificate)
        self._is_switching = False
        if self.tip.validators != before:
            self._validators_since = _validators_since(self.tip)
            self.evidence.forget_from(self._validators_since)
        self._executed.clear()
        self.needs_statement = None
        self._building = None
        now = self._clock.monotonic_s()
        self._flush_s = min(self._flush_s, now + FLUSH_S)
        effects = self.replica.adopt(self.tip, now)
        self._host.adopted()
        await self._perform(effects, tasks)
        effects = self.replica.set_work(self._host.has_work(), now)
        await self._perform(effects, tasks)

    def _start_due_work(self, tasks: asyncio.TaskGroup) -> list[Effect]:
        """Tells the replica if the primary seems to be censoring transactions, and returns the
        resulting effects. Also starts building a proposal if one is due."""
        now = self._clock.monotonic_s()
        suspect = self._host.suspects(now)
        effects: list[Effect] = []
        if suspect is not None:
            effects = self.replica.suspect_primary(suspect, now)
        due = self.replica.proposal_due
        if due is None or self.is_before_checkpoint or self._building == (due.height, due.view):
            return effects
        has_proposal = due.empty_allowed or self._host.has_work()
        if has_proposal and self._host.trusts_clock():
            self._building = (due.height, due.view)
            tasks.create_task(self._build(empty_allowed=due.empty_allowed))
        return effects

    async def _build(self, *, empty_allowed: bool) -> None:
        executed = await self._host.build(empty_allowed=empty_allowed)
        self.offer(BlockBuilt(executed))

    def _remember(self, executed: Executed) -> None:
        # If the tip moved during execution, the staged state is stale.
        if executed.block.header.height == self.replica.height:
            while len(self._executed) >= VALIDATED_BLOCKS_MAX:
                self._executed.popitem(last=False)
            self._executed[executed.block_hash] = executed


def _cost_bytes(item: PacketReceived) -> int:
    """Returns how many bytes a received packet counts for in its sender's queue limit: its size,
    plus a surcharge for each check needed to authenticate it."""
    return len(item.raw) + CHECK_BYTES * min(checks(item.packet), CHECKS_COUNTED_MAX)


def _validators_since(tip: Tip) -> int:
    """Returns the lowest height at which the current validator set is known to apply."""
    header = tip.header
    if header.validators_hash != header.next_validators_hash:
        return header.height + 1
    return header.height
