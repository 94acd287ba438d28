"""An in-memory cluster of replicas with virtual time, seeded faults and crashes between effects.

Its minimal engine performs effects in order, keeps what was persisted, and verifies signatures
(keyed hashes). A violated invariant raises AssertionError at the step that violated it.
"""

import heapq
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import lru_cache, partial
from hashlib import sha256
from math import inf
from random import Random

from chain.block import Block
from chain.certificate import Certificate, Commit
from chain.validators import ValidatorSet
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
from consensus.messages import (
    NewView,
    Packet,
    Prepare,
    PrePrepare,
    Signed,
    Status,
    ViewChange,
)
from consensus.relay import RelayTable
from consensus.replica import Replica
from consensus.timing import Timing
from consensus.tip import Tip
from consensus.votes import VOTE_RECORD, VoteRecord
from tests.consensus.builders import (
    NAMES,
    TERM_BLOCKS,
    block_on,
    genesis_tip,
    is_certified,
    is_genuine,
    key_name,
    seal,
    state_root,
    validators_after,
)

TWIN = "*"
TWINS_SWAP_S = 5.0


def member_of(node: str) -> str:
    return node.removesuffix(TWIN)


@lru_cache(maxsize=1_024)
def _twins_see(twins: frozenset[str], seed: int, period: int, source: str, target: str) -> bool:
    for copy, other in ((source, target), (target, source)):
        if member_of(copy) in twins:
            turn = f"{seed} {period} {member_of(copy)} {other}"
            sees_first = sha256(turn.encode()).digest()[0] % 2 == 0
            if sees_first == copy.endswith(TWIN):
                return False
    return True


class PowerCutError(Exception):
    """The node crashed between two effects."""


@dataclass
class Node:
    """One node's state. Only `chain`, `record` and `blocks` survive a crash."""

    name: str
    chain: list[tuple[Block, Certificate]] = field(default_factory=list)
    transactions: set[bytes] = field(default_factory=set)
    """The transactions in `chain`."""
    validators: ValidatorSet | None = None
    record: bytes | None = None
    blocks: dict[bytes, Block] = field(default_factory=dict)
    replica: Replica | None = None
    relay: RelayTable | None = None
    starts: int = 0
    valid: dict[bytes, bool] = field(default_factory=dict)
    abstaining: bool = False


@dataclass
class Faults:
    """Fault probabilities per message or effect, and the maximum delay."""

    loss: float = 0.0
    duplicate: float = 0.0
    crash: float = 0.0
    delay_s: float = 0.01


class Cluster:
    """A cluster of `n` validators, initially connected. Times are virtual seconds."""

    def __init__(
        self,
        n: int,
        *,
        seed: int = 0,
        timing: Timing | None = None,
        silent: tuple[str, ...] = (),
        tip: Tip | None = None,
        twins: tuple[str, ...] = (),
        observers: int = 0,
    ) -> None:
        """Starts all nodes except the `silent` ones. `observers` is the number of non-validators.

        Each of `twins` runs as two honest copies that share a key and are seen by different peers,
        which produces Byzantine behavior without scripting it.
        """
        self.n = n
        self.names = (*NAMES[: n + observers], *(f"{name}{TWIN}" for name in twins))
        self.twins = frozenset(twins)
        self.seed = seed
        self.genesis = tip or genesis_tip(n)
        self.timing = timing or Timing()
        self.random = Random(seed)
        self.faults = Faults()
        self.now = 0.0
        self.nodes = {name: Node(name) for name in self.names}
        self.cut: set[tuple[str, str]] = set()
        self.pending: list[bytes] = []
        self.restored: set[str] = set()
        """The nodes that were restored from an old backup."""
        self.clock_skew_ms: dict[str, int] = {}
        self.effects_left: dict[str, int] = {}
        """For each node, the number of effects after which it crashes."""
        self.withholding: set[str] = set()
        """The members that never serve a block, whether decided or not."""
        self.faces = self._can_see
        self.filter: Callable[[str, str, Packet], bool] = lambda source, target, packet: True
        self._queue: list[tuple[float, int, Callable[[], None]]] = []
        self._order = 0
        self._deadlines: dict[str, tuple[float, str]] = {}
        """Each running node's deadline after its latest input, with its name to break ties."""
        self._spoken: dict[tuple[str, type, int, int], bytes] = {}
        self._decided: dict[int, bytes] = {}
        for name in self.names:
            if name not in silent:
                self.start(name)

    # Faults.

    def crash(self, name: str) -> None:
        self.nodes[name].replica = None
        self._deadlines.pop(name, None)
        for other in self.up():
            self._lose(other, name)

    def start(self, name: str, *, abstaining: bool = False) -> None:
        node = self.nodes[name]
        node.starts += 1
        node.valid = {}
        node.abstaining = node.abstaining or abstaining
        record = VOTE_RECORD.decode(node.record) if node.record is not None else None
        member = member_of(name)
        node.replica = Replica(
            member,
            self.tip(name),
            self.timing,
            TERM_BLOCKS,
            lambda validators: partial(seal, key_name(validators, member)),
            record,
            dict(node.blocks),
            abstaining=node.abstaining,
            first_sequence=node.starts << 32,
            # A twin must keep voting when it sees its other copy's votes.
            unrecorded_ms=1 << 62 if member in self.twins else 0,
        )
        node.relay = RelayTable(member)
        self._perform(name, node.replica.start(self.now))
        for other in self.up():
            if member_of(other) != member and not self.is_cut(other, name):
                self._connect(name, other)
        self._update_work(name)

    def restart(self, name: str) -> None:
        self.crash(name)
        self.start(name)

    def isolate(self, *names: str) -> None:
        self.partition(tuple(name for name in self.names if name not in names), names)

    def partition(self, *groups: tuple[str, ...]) -> None:
        side = {name: index for index, group in enumerate(groups) for name in group}
        for source in self.names:
            for target in self.names:
                if member_of(source) != member_of(target) and side.get(source) != side.get(target):
                    self.cut_link(source, target)

    def cut_link(self, source: str, target: str, *, one_way: bool = False) -> None:
        """Cuts a link. A one-way cut drops messages but still looks connected."""
        self.cut.add((source, target))
        if not one_way:
            self.cut.add((target, source))
            self._lose(source, target)
            self._lose(target, source)

    def heal(self) -> None:
        healed = {tuple(sorted(pair)) for pair in self.cut}
        self.cut.clear()
        for one, other in sorted(healed):
            if self.nodes[one].replica is not None and self.nodes[other].replica is not None:
                self._connect(one, other)

    def is_cut(self, source: str, target: str) -> bool:
        return (source, target) in self.cut or not self.faces(source, target)

    def _can_see(self, source: str, target: str) -> bool:
        """Returns whether two nodes see each other now, given that peers alternate between
        twins."""
        if not self.twins:
            return True
        return _twins_see(self.twins, self.seed, int(self.now / TWINS_SWAP_S), source, target)

    def wipe_chain(self, name: str) -> None:
        node = self.nodes[name]
        node.chain, node.transactions, node.validators = [], set(), None

    # Work and progress.

    def submit(self, *transactions: bytes) -> None:
        self.pending.extend(transactions)
        for name in self.up():
            self._update_work(name)

    def up(self) -> list[str]:
        return [name for name in self.names if self.nodes[name].replica is not None]

    def replica(self, name: str) -> Replica:
        return self._replica(name)

    def height(self, name: str) -> int:
        """Returns the node's highest decided height."""
        return len(self.nodes[name].chain)

    def committed(self, name: str) -> list[bytes]:
        return [one for block, _ in self.nodes[name].chain for one in block.transactions]

    def decided(self, name: str, height: int) -> tuple[Block, Certificate]:
        return self.nodes[name].chain[height - 1]

    def tip(self, name: str) -> Tip:
        chain = self.nodes[name].chain
        if not chain:
            return self.genesis
        block, certificate = chain[-1]
        return Tip(block.header, certificate, self.validators(name))

    def validators(self, name: str) -> ValidatorSet:
        """Returns the validator set of the next height according to the node's chain."""
        return self.nodes[name].validators or self.genesis.validators

    def run(self, seconds: float) -> None:
        end = self.now + seconds
        while self._advance(end):
            pass
        self.now = max(self.now, end)

    def run_until(self, condition: Callable[[], bool], *, within: float, why: str = "") -> float:
        """Runs until `condition` is true and returns the elapsed time."""
        begun, end = self.now, self.now + within
        while not condition():
            assert self._advance(end), f"not within {within} s: {why or self.report()}"
        return self.now - begun

    def run_until_committed(self, *transactions: bytes, within: float) -> float:
        """Runs until every running honest node has committed `transactions`."""
        wanted = set(transactions)
        honest = [node for node in self.nodes.values() if member_of(node.name) not in self.twins]
        return self.run_until(
            lambda: all(node.replica is None or wanted <= node.transactions for node in honest),
            within=within,
        )

    def report(self) -> str:
        lines = []
        for name in self.up():
            seen = self._replica(name).explain()
            lines.append(
                f"{name}: height {seen.height} view {seen.view} {seen.phase}, waits for "
                f"{seen.waiting_for} {seen.missing}, timer {seen.timer} {seen.timer_at}"
            )
        return "; ".join(lines) + f" at {self.now:.2f}"

    # Delivers a forged packet, as a Byzantine member would send it.

    def inject(self, target: str, packet: Packet) -> None:
        self._deliver(packet.signed.sender, target, packet)

    # The engine.

    def _replica(self, name: str) -> Replica:
        replica = self.nodes[name].replica
        assert replica is not None, f"{name} is down"
        return replica

    def _relay(self, name: str) -> RelayTable:
        relay = self.nodes[name].relay
        assert relay is not None, f"{name} is down"
        return relay

    def _connect(self, one: str, other: str) -> None:
        for here, there in ((one, other), (other, one)):
            if self.nodes[here].replica is not None:
                self._relay(here).connected(member_of(there))
                self._perform(here, self._replica(here).connected(member_of(there), self.now))

    def _lose(self, name: str, other: str) -> None:
        if self.nodes[name].replica is not None:
            self._relay(name).disconnected(member_of(other))
            self._perform(name, self._replica(name).disconnected(member_of(other), self.now))

    def _later(self, delay_s: float, action: Callable[[], None]) -> None:
        self._order += 1
        heapq.heappush(self._queue, (self.now + delay_s, self._order, action))

    def _advance(self, end: float) -> bool:
        """Runs the next event or timeout. Returns False if none is due before `end`."""
        at, name = min(self._deadlines.values(), default=(inf, ""))
        if self._queue and self._queue[0][0] <= min(at, end):
            due_s, _, action = heapq.heappop(self._queue)
            self.now = max(self.now, due_s)
            action()
            return True
        if at > end:
            return False
        self.now = max(self.now, at)
        self._perform(name, self._replica(name).on_timeout(self.now))
        later = self._replica(name).deadline if self.nodes[name].replica is not None else None
        assert later is None or later > self.now, f"{name} has a deadline that never advances"
        return True

    def _perform(self, name: str, effects: list[Effect]) -> None:
        """Performs the effects of an input that the node's replica has just handled."""
        deadline = self._replica(name).deadline
        self._deadlines[name] = (inf if deadline is None else deadline, name)
        try:
            for effect in effects:
                self._maybe_cut_power(name)
                self._effect(name, effect)
            self._offer(name)
        except PowerCutError:
            self._lose_power(name)

    def _lose_power(self, name: str) -> None:
        if self.nodes[name].replica is not None:
            self.crash(name)
            self._later(self.random.uniform(0.1, 3.0), lambda: self._restart_later(name))

    def _maybe_cut_power(self, name: str) -> None:
        left = self.effects_left.pop(name, None)
        if left is not None and left > 0:
            self.effects_left[name] = left - 1
        if left == 0:
            raise PowerCutError
        if self.faults.crash and self.random.random() < self.faults.crash:
            raise PowerCutError

    def _restart_later(self, name: str) -> None:
        if self.nodes[name].replica is None:
            self.start(name)

    def _effect(self, name: str, effect: Effect) -> None:  # noqa: C901, PLR0912 - a closed union
        node = self.nodes[name]
        match effect:
            case Persist(record, blocks):
                node.record = VOTE_RECORD.encode(record)
                node.blocks = {block.header.hash: block for block in blocks}
                node.abstaining = False
            case Send(to, packet):
                self._check_sent(name, packet)
                for copy in self.copies(to):
                    self._transmit(name, copy, packet)
            case Broadcast(packet):
                self._check_sent(name, packet)
                for to in self.names:
                    self._transmit(name, to, packet)
            case Validate(block, fresh):
                self._later(0.001, lambda: self._validated(name, node.starts, block, fresh))
            case Finalize(block, certificate):
                self._commit(name, block, certificate)
            case FetchBlock(height, block_hash):
                for other in self.names:
                    self._ask_block(name, other, height, block_hash)
            case CatchUp(certificate, source):
                for copy in self.copies(source):
                    self._later(0.01, lambda copy=copy: self._synchronize(name, copy))
            case PollPeers():
                for other in self.names:
                    self._later(0.01, lambda other=other: self._synchronize(name, other))
            case SendDecided(to, height):
                for copy in self.copies(to):
                    self._send_decided(name, copy, height)
            case Regossip():
                pass
            case Distrust(vote):
                assert name in self.restored, f"{name} does not recognize its own vote {vote}"
                node.abstaining = True

    def copies(self, member: str) -> list[str]:
        return [name for name in (member, member + TWIN) if name in self.nodes]

    def _send_decided(self, name: str, to: str, height: int) -> None:
        block, certificate = self.nodes[name].chain[height - 1]
        if self._gives(name, to):
            self._later(self._delay(), lambda: self._learn(to, name, block, certificate))

    def _transmit(self, source: str, target: str, packet: Packet) -> None:
        if member_of(source) == member_of(target) or not self.filter(source, target, packet):
            return
        copies = 1 + (self.random.random() < self.faults.duplicate)
        for _ in range(copies):
            if self._passes(source, target):
                self._later(self._delay(), lambda: self._deliver(source, target, packet))

    def _passes(self, source: str, target: str) -> bool:
        return not self.is_cut(source, target) and self.random.random() >= self.faults.loss

    def _gives(self, source: str, target: str) -> bool:
        return source not in self.withholding and self._passes(source, target)

    def _delay(self) -> float:
        return self.random.uniform(0.001, self.faults.delay_s)

    def _deliver(self, source: str, target: str, packet: Packet) -> None:
        node = self.nodes[target]
        message = packet.signed.message
        if node.replica is None or self.is_cut(source, target):
            return
        direct = member_of(source) == packet.signed.sender
        if not is_genuine(packet, self.validators(target)):
            if direct:
                said = node.replica.receive_unverified(packet.signed.sender, message, self.now)
                self._perform(target, said)
            return
        if isinstance(message, Status):
            if not self._status_holds(target, message):
                return
            if direct:
                self._relay(target).heard(packet.signed.sender, message.heard)
        self._forward(source, target, packet.signed)
        self._perform(target, node.replica.receive(packet, self.now, direct=direct))

    def _forward(self, source: str, name: str, signed: Signed) -> None:
        """Relays a message without its block (rule 12 of docs/internals/consensus.md)."""
        relay = self._relay(name)
        for to in relay.targets(signed.sender, member_of(source), signed.signature, self.now):
            for copy in self.copies(to):
                self._transmit(name, copy, Packet(signed, None))

    def _status_holds(self, name: str, status: Status) -> bool:
        """Verifies a Status's certificate if it is for the current height. Others pass as hints."""
        if status.tip is None or status.tip.height > self._replica(name).height:
            return True
        if status.tip.height < self._replica(name).height:
            return True
        return is_certified(status.tip, self.validators(name))

    def _validated(self, name: str, starts: int, block: Block, fresh: bool) -> None:
        node = self.nodes[name]
        if node.replica is None or node.starts != starts:
            return
        ok = self._is_valid(name, block, fresh)
        self._perform(name, node.replica.validated(block.header.hash, ok, self.now))

    def _is_valid(self, name: str, block: Block, fresh: bool) -> bool:
        parent = self.tip(name).header
        root = state_root(parent.state_root, block.transactions)
        skew = self.clock_skew_ms.get(name, 0)
        in_time = abs(block.header.timestamp_ms - parent.timestamp_ms - skew) <= 10_000
        ok = block.header.parent_hash == parent.hash and block.header.state_root == root
        following = validators_after(self.validators(name), block.transactions)
        ok = ok and block.header.next_validators_hash == following.hash
        return ok and (in_time or not fresh) and b"invalid" not in block.transactions

    def _ask_block(self, name: str, other: str, height: int, block_hash: bytes) -> None:
        node = self.nodes[other]
        if name == other or node.replica is None or not self._gives(other, name):
            return
        block = node.replica.block(block_hash)
        if block is None and height <= len(node.chain):
            block = node.chain[height - 1][0]
        if block is not None and block.header.hash == block_hash:
            found = block
            self._later(self._delay() * 2, lambda: self._fetched(name, other, found))

    def _fetched(self, name: str, other: str, block: Block) -> None:
        node = self.nodes[name]
        if node.replica is not None and not self.is_cut(other, name):
            self._perform(name, node.replica.fetched(block, self.now))

    def _synchronize(self, name: str, source: str) -> None:
        """Fetches the missing blocks from `source` and verifies their certificates."""
        if not self._gives(source, name) or self.nodes[source].replica is None:
            return
        for block, certificate in list(self.nodes[source].chain[self.height(name) :]):
            self._learn(name, source, block, certificate)

    def _learn(self, name: str, source: str, block: Block, certificate: Certificate) -> None:
        node = self.nodes[name]
        if node.replica is None or self.is_cut(source, name):
            return
        if block.header.height != len(node.chain) + 1:
            return
        assert certificate.block_hash == block.header.hash
        if is_certified(certificate, self.validators(name)):
            try:
                self._commit(name, block, certificate)
            except PowerCutError:
                self._lose_power(name)

    def _commit(self, name: str, block: Block, certificate: Certificate) -> None:
        node = self.nodes[name]
        if block.header.height != len(node.chain) + 1:
            return
        self._check_decided(name, block, certificate)
        node.validators = validators_after(self.validators(name), block.transactions)
        node.chain.append((block, certificate))
        node.transactions.update(block.transactions)
        self._maybe_cut_power(name)
        self._perform(name, self._replica(name).adopt(self.tip(name), self.now))
        if node.replica is not None:
            self._update_work(name)

    def _update_work(self, name: str) -> None:
        if self.nodes[name].replica is None:
            return
        waiting = not self.nodes[name].transactions.issuperset(self.pending)
        self._perform(name, self._replica(name).set_work(waiting, self.now))

    def _offer(self, name: str) -> None:
        """Builds and proposes a block if the replica has one due."""
        node = self.nodes[name]
        due = node.replica.proposal_due if node.replica is not None else None
        if due is None:
            return
        transactions = [one for one in self.pending if one not in node.transactions][:3]
        if transactions or due.empty_allowed:
            late_ms = 1 + due.view + self.clock_skew_ms.get(name, 0) + 100 * name.endswith(TWIN)
            block = block_on(self.tip(name), member_of(name), *transactions, late_ms=late_ms)
            self._perform(name, self._replica(name).propose(block, self.now))

    # Invariants.

    def _check_sent(self, name: str, packet: Packet) -> None:
        """Checks a sent message: no equivocation (S4), persisted before sending (S7), and signed by
        a validator with the key of the current height."""
        message = packet.signed.message
        if member_of(name) == packet.signed.sender:
            key = key_name(self.validators(name), member_of(name))
            assert key, f"{name} signs but is not a validator: {message}"
            assert packet.signed.signature == seal(key, message), f"{name} uses the wrong key"
        if isinstance(message, Status) or packet.signed.sender != name or name in self.twins:
            return
        slot = (name, type(message), message.height, message.view)
        said = self._spoken.setdefault(slot, packet.signed.signature)
        assert said == packet.signed.signature, f"{name} contradicts itself: {message}"
        raw = self.nodes[name].record
        assert raw is not None, f"{name} sent a vote before persisting anything"
        record = VOTE_RECORD.decode(raw)
        assert record.height == message.height, f"{name} sent {message} but persisted {record}"
        assert record.view >= message.view, f"{name} sent {message} but persisted {record}"
        if record.view > message.view:
            return
        match message:
            case Prepare():
                assert record.accepted is not None
                assert record.accepted.block_hash == message.block_hash
            case Commit():
                assert record.prepared is not None
                assert record.prepared.block_hash == message.block_hash
                assert message.block_hash in self.nodes[name].blocks
            case PrePrepare() | NewView():
                assert record.proposal == packet.signed
                assert message.block_hash in self.nodes[name].blocks
            case ViewChange():
                assert record.view_change == packet.signed
            case _:
                raise AssertionError(message)

    def _check_decided(self, name: str, block: Block, certificate: Certificate) -> None:
        """Checks a decision: one block per height (S1), and a quorum of distinct seals (S5)."""
        assert is_certified(certificate, self.validators(name)), f"{name}: {certificate}"
        assert certificate.block_hash == block.header.hash
        first = self._decided.setdefault(block.header.height, block.header.hash)
        assert first == block.header.hash, f"{name} decides another block at {block.header.height}"
        if self.height(name):
            assert block.header.parent_hash == self.tip(name).hash
        assert self._is_valid(name, block, fresh=False), f"{name} decides an invalid block"


def record_of(node: Node) -> VoteRecord:
    assert node.record is not None
    return VOTE_RECORD.decode(node.record)
