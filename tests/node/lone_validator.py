"""One simulated validator out of four, with the test playing the other three."""

from collections.abc import Coroutine
from contextlib import AbstractContextManager
from types import TracebackType
from typing import Any, Final

from chain.block import BLOCK, Block
from chain.certificate import CERTIFICATE, COMMIT, Certificate, Commit, Seal
from chain.keys import Domain
from chain.ownership import attachment_hash
from chain.transaction import AttachmentRef
from ledger.execute import execute_admissible
from ledger.ids import organization_owner
from ledger.prepare import prepare
from ledger.request import BlockContext
from ledger.schema.record import CategoryOpen
from node.blocks.execution import Executed
from node.blocks.mempool import Entry
from node.clock import next_block_ms
from node.peer_messages import dispatch_frame
from p2p.mesh import Channel
from p2p.wire import BlockRange, CertifiedBlock, TransactionBatch, TransactionItem, encode
from simulator.checks.observers import Observer
from simulator.consortium import VALID_MS, administrator_id
from simulator.runtime.machine import Machine
from simulator.simulation import Simulation

OTHERS: Final = ("a", "b", "c")
"""The other validators, which form a quorum. The first is the primary of view 0."""


class _PenaltyRecorder(Observer):
    def __init__(self) -> None:
        self.found: list[tuple[str, str]] = []

    def penalized(self, machine: Machine, member: str, reason: str) -> None:
        """Records a penalty."""
        self.found.append((member, reason))


class LoneValidator(AbstractContextManager["LoneValidator"]):
    """Runs the node of member `d`, and records the (member, reason) of each penalty."""

    def __init__(self) -> None:
        recorder = _PenaltyRecorder()
        self.penalties = recorder.found
        # Disable the invariants, which would blame the node for penalizing forged senders.
        self.simulation = Simulation(4, invariants=(), observers=(recorder,))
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
        """The current time on the node's clock."""
        return self.node.parts.clock.wall_ms()

    def result[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Runs the simulation until `work` completes, and returns its result."""
        task = self.simulation.loop.create_task(work, context=self._process.context)
        self.simulation.until(task.done)
        return task.result()

    def transaction(self, valid_ms: int = VALID_MS) -> bytes:
        """Returns a transaction that enrolls a principal and is valid for `valid_ms` from now."""
        return self.simulation.consortium.transaction("a", self.now_ms + valid_ms - VALID_MS)

    def naming(self, content: bytes) -> bytes:
        """Returns a transaction that names `content` as its attachment."""
        consortium, digest = (
            self.simulation.consortium,
            attachment_hash(content, administrator_id("a")),
        )
        nonce = consortium._next_nonce()
        opening = CategoryOpen(organization_owner("a"), nonce, digest)
        named = (AttachmentRef(digest, len(content)),)
        return consortium._signed("a", nonce, self.now_ms, (opening,), named)

    def hold(self, content: bytes) -> None:
        """Stores `content` as an attachment on the node."""
        self.node.parts.attachments.put(attachment_hash(content, administrator_id("a")), content)

    def pool(self, raw: bytes) -> Entry:
        """Gossips `raw` to the node and returns its mempool entry."""
        batch = TransactionBatch((TransactionItem(raw, ()),))
        dispatch_frame(self.node, OTHERS[1], Channel.BULK, *encode(batch))
        self.settle()
        entry = self.node.parts.mempool.find(raw)
        assert entry is not None
        return entry

    def executed(self, *transactions: bytes, time_ms: int | None = None) -> Executed:
        """Returns the block that a primary would build by executing without any validation."""
        tip, proposals = self.node.engine.tip, self.node.proposals
        due_ms = next_block_ms(self.now_ms, tip.header) if time_ms is None else time_ms
        context = BlockContext(tip.header.height + 1, due_ms)
        prepared = [prepare(raw, self.node.parameters) for raw in transactions]
        execution = execute_admissible(self.node.parts.store.state, context, prepared)
        return proposals._executor._assemble(
            tip.header, tip.validators, context, OTHERS[0], prepared, execution
        )

    def certificate(self, block: Block) -> Certificate:
        """Returns a commit certificate signed by the other three validators."""
        height, block_hash = block.header.height, block.header.hash
        word, genesis = COMMIT.encode(Commit(height, 0, block_hash)), self.simulation.genesis.hash
        keys = [(each, self.simulation.consortium.keys[each].newest) for each in OTHERS]
        seals = [Seal(each, key.sign(genesis, Domain.COMMIT, word)) for each, key in keys]
        return Certificate(height, 0, block_hash, tuple(seals))

    def send_decided(self, block: Block, certificate: Certificate, source: str = OTHERS[0]) -> None:
        """Delivers a block and a certificate to the node as an unsolicited message from
        `source`."""
        decided = CertifiedBlock(BLOCK.encode(block), CERTIFICATE.encode(certificate))
        dispatch_frame(self.node, source, Channel.BULK, *encode(BlockRange(0, (decided,))))

    def decide(self, block: Block) -> None:
        """Makes the node commit `block` as decided by the others."""
        self.send_decided(block, self.certificate(block))
        self.settle()
        assert self.node.engine.tip.hash == block.header.hash

    def settle(self) -> None:
        """Lets the node process its pending inputs."""
        self.simulation.advance(0.005)
