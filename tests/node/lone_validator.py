"""One validator of four, alone in a simulated simulation: a test plays the other three."""

from collections.abc import Coroutine
from contextlib import AbstractContextManager
from hashlib import sha256
from types import TracebackType
from typing import Any, Final, TypeVar

from chain.block import BLOCK, Block
from chain.certificate import CERTIFICATE, COMMIT, Certificate, Commit, Seal
from chain.keys import Domain
from chain.transaction import AttachmentRef
from ledger.execute import execute_admissible
from ledger.ids import organization_owner
from ledger.prepare import prepare
from ledger.request import BlockContext
from ledger.schema.record import CategoryOpen
from node.blocks.execution import Executed
from node.blocks.mempool import Entry
from node.clock import next_block_ms
from p2p.mesh import Channel
from p2p.wire import BlockRange, CertifiedBlock, TransactionBatch, TransactionItem, encode
from simulator.checks.observers import Observer
from simulator.consortium import VALID_MS
from simulator.runtime.machine import Machine
from simulator.simulation import Simulation

OTHERS: Final = ("a", "b", "c")
"""A quorum; the first is the primary of the first view."""
T = TypeVar("T")


class _Blame(Observer):
    def __init__(self) -> None:
        self.found: list[tuple[str, str]] = []

    def punished(self, machine: Machine, member: str, reason: str) -> None:
        """See `Observer`."""
        self.found.append((member, reason))


class LoneValidator(AbstractContextManager["LoneValidator"]):
    """`node` is that of member `d`; `punished` are (member, reason)."""

    def __init__(self) -> None:
        blame = _Blame()
        self.punished = blame.found
        # The invariants would blame the node for punishing those whose words a test forges.
        self.simulation = Simulation(4, invariants=(), observers=(blame,))
        self.simulation.start("d")
        process = self.simulation.machines["d"].process
        assert process is not None
        self._process = process
        self.node = process.node

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.simulation.close()

    @property
    def now_ms(self) -> int:
        """By the node's clock, which is right."""
        return self.node.parts.clock.wall_ms()

    def result(self, work: Coroutine[Any, Any, T]) -> T:
        """Of `work`, for which the node takes the time that it needs."""
        task = self.simulation.loop.create_task(work, context=self._process.context)
        self.simulation.until(task.done)
        return task.result()

    def transaction(self, valid_ms: int = VALID_MS) -> bytes:
        """One that enrols somebody, and is valid for that long from now."""
        return self.simulation.consortium.transaction("a", self.now_ms + valid_ms - VALID_MS)

    def naming(self, content: bytes) -> bytes:
        """A transaction that names `content` as its attachment."""
        consortium, digest = self.simulation.consortium, sha256(content).digest()
        nonce = consortium._next_nonce()
        opening = CategoryOpen(organization_owner("a"), nonce, digest)
        named = (AttachmentRef(digest, len(content)),)
        return consortium._signed("a", nonce, self.now_ms, (opening,), named)

    def hold(self, content: bytes) -> None:
        """The node has `content` as an attachment."""
        self.node.parts.attachments.put(sha256(content).digest(), content)

    def pool(self, raw: bytes) -> Entry:
        """A peer sends `raw`, and the node takes it into its mempool."""
        batch = TransactionBatch((TransactionItem(raw, ()),))
        self.node.frame(OTHERS[1], Channel.BULK, *encode(batch))
        self.settle()
        entry = self.node.parts.mempool.find(raw)
        assert entry is not None
        return entry

    def executed(self, *transactions: bytes, time_ms: int | None = None) -> Executed:
        """What a primary proposes that executes its block as all do, and checks nothing."""
        tip, proposals = self.node.engine.tip, self.node.proposals
        due_ms = next_block_ms(self.now_ms, tip.header) if time_ms is None else time_ms
        context = BlockContext(tip.header.height + 1, due_ms)
        prepared = [prepare(raw, self.node.parameters) for raw in transactions]
        execution = execute_admissible(self.node.parts.store.state, context, prepared)
        return proposals._executor._assemble(
            tip.header, tip.validators, context, OTHERS[0], prepared, execution
        )

    def certificate(self, block: Block) -> Certificate:
        """By all others."""
        height, block_hash = block.header.height, block.header.hash
        word, genesis = COMMIT.encode(Commit(height, 0, block_hash)), self.simulation.genesis.hash
        keys = [(each, self.simulation.consortium.keys[each].newest) for each in OTHERS]
        seals = [Seal(each, key.sign(genesis, Domain.COMMIT, word)) for each, key in keys]
        return Certificate(height, 0, block_hash, tuple(seals))

    def send_decided(self, block: Block, certificate: Certificate, source: str = OTHERS[0]) -> None:
        """A peer sends a block, and what it says to be the proof that it is decided."""
        decided = CertifiedBlock(BLOCK.encode(block), CERTIFICATE.encode(certificate))
        self.node.frame(source, Channel.BULK, *encode(BlockRange(0, (decided,))))

    def decide(self, block: Block) -> None:
        """The others have decided `block`, and the node learns it."""
        self.send_decided(block, self.certificate(block))
        self.settle()
        assert self.node.engine.tip.hash == block.header.hash

    def settle(self) -> None:
        """The node deals with what it has heard."""
        self.simulation.advance(0.005)
