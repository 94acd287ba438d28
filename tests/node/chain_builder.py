"""Builds a certified chain, including validator set changes, without running consensus."""

import io
from collections.abc import Sequence
from itertools import count
from pathlib import Path

from msgspec.structs import replace

from chain.block import Header
from chain.certificate import COMMIT, Certificate, Commit, Seal
from chain.genesis import Genesis
from chain.keys import Domain
from chain.lineage import Checkpoint, Recovery
from chain.ownership import owned
from chain.receipt import RECEIPT
from chain.transaction import SIGNED, Approval, Transaction, sign_transaction
from chain.validators import ValidatorSet
from client.genesis_file import MemberList
from ledger import queries
from ledger.actions import ACTION, Action
from ledger.request import BlockContext
from ledger.schema.consortium import ProposalOpen, ProposalRecount, ProposalVote
from node.assembly import begin_chain
from node.blocks.admission import Admission, Admitted, Offered, Outcome
from node.blocks.chain_file import export_chain
from node.blocks.execution import Executed, Executor
from node.blocks.mempool import Entry
from node.blocks.receipts import ReceiptWriter
from node.health.metrics import Metrics
from node.validators.lost_quorum import Survivor
from storage.attachments import AttachmentStore
from storage.memory import MemoryKeyValues, memory_store
from storage.protocols import Store
from storage.votes import StoredVotes
from tests.ledger.governance_harness import (
    admission,
    announcement,
    ready,
    removal,
    vote,
    votes_of,
)
from tests.ledger.harness import BLOCK_MS, START_MS, genesis, key, person

GENESIS = genesis()
FIRST = GENESIS.validators.members
FOUR = tuple(sorted((*FIRST, "regulator")))


class Chain:
    """A proposer and a follower with their own stores. Validators sign whatever both agree on."""

    def __init__(self, path: Path) -> None:
        self.stores = [memory_store(), memory_store()]
        for store in self.stores:
            begin_chain(store, GENESIS)
        self.proposer, self.follower = (Executor(GENESIS, store) for store in self.stores)
        self.attachments = AttachmentStore.create(
            path / "attachments", lambda: START_MS, pending_bytes_max=1, pairs=MemoryKeyValues()
        )
        self.admission_check = Admission(
            GENESIS, self.stores[0], self.attachments, self._now_ms, Metrics()
        )
        self.keys = {member: key(votes_of(member)) for member in FOUR}
        self._proposals: dict[bytes, bytes] = {}
        self._nonces = count()
        self.pause_ms = 0

    @property
    def height(self) -> int:
        tip = self.stores[0].tip()
        assert tip is not None
        return tip.header.height

    @property
    def next_block(self) -> BlockContext:
        return BlockContext(self.height + 1, self._now_ms())

    @property
    def validators(self) -> ValidatorSet:
        here, there = (queries.validators(store.state) for store in self.stores)
        assert here == there
        return here

    def _now_ms(self) -> int:
        tip = self.stores[0].tip()
        assert tip is not None
        return tip.header.timestamp_ms + BLOCK_MS + self.pause_ms

    def signed(self, sender: str, *actions: Action) -> bytes:
        transaction = Transaction(
            person(sender),
            next(self._nonces).to_bytes(16, "big"),
            self.next_block.timestamp_ms + 60_000,
            tuple(ACTION.encode(self._owned(action, sender)) for action in actions),
            (),
        )
        return SIGNED.encode(sign_transaction(transaction, key(sender), GENESIS.hash))

    def _owned(self, action: Action, sender: str) -> Action:
        """Gives a proposal's ID the owner tag of the principal who opens it."""
        if isinstance(action, ProposalOpen):
            self._proposals[action.proposal] = owned(action.proposal, person(sender))
        if isinstance(action, ProposalOpen | ProposalVote | ProposalRecount):
            return replace(action, proposal=self._proposals.get(action.proposal, action.proposal))
        return action

    def offered(self, raw: bytes, *, strict: bool = True) -> Outcome:
        (outcome,) = self.admission_check.admit(
            [Offered(raw, ())], GENESIS.parameters, strict=strict
        )
        return outcome

    def admitted(self, raw: bytes) -> Entry:
        outcome = self.offered(raw, strict=False)
        assert isinstance(outcome, Admitted), outcome
        return Entry(outcome.prepared, outcome.key, outcome.member, 0.0)

    def built(self, *transactions: bytes) -> tuple[Executed, list[Entry]]:
        entries = [self.admitted(raw) for raw in transactions]
        tip = self.stores[0].tip()
        assert tip is not None
        executed, stale = self.proposer.build(
            tip.header, self.validators, entries, self._now_ms(), FIRST[0]
        )
        assert not stale
        return executed, entries

    def commit(self, *transactions: bytes, seals: Sequence[str] | None = None) -> Executed:
        """Executes and commits a block on both stores, certified by `seals` or else by a quorum."""
        executed, entries = self.built(*transactions)
        voting = self.validators
        tip = self.stores[1].tip()
        assert tip is not None
        agreed = self.follower.validate(tip.header, voting, executed.block, entries)
        certificate = self.certified(executed, seals or voting.members[: voting.quorum])
        for store, mine in zip(self.stores, (executed, agreed), strict=True):
            changed = mine.validators != voting
            store.commit(
                mine.block,
                certificate,
                mine.results,
                mine.writes,
                mine.staged,
                mine.validators.encode() if changed else None,
                transaction_ids=[each.id for each in mine.prepared],
            )
        return executed

    def certified(self, executed: Executed, seals: Sequence[str]) -> Certificate:
        height, block_hash = executed.block.header.height, executed.block_hash
        word = COMMIT.encode(Commit(height, 0, block_hash))
        signed = (
            Seal(each, self.keys[each].sign(GENESIS.hash, Domain.COMMIT, word)) for each in seals
        )
        return Certificate(height, 0, block_hash, tuple(signed))

    def receipt(self, raw: bytes) -> bytes:
        here, there = (ReceiptWriter(store).write(SIGNED.decode(raw).id) for store in self.stores)
        assert here == there
        assert here is not None
        return here

    def export(self) -> io.BytesIO:
        return io.BytesIO(b"".join(export_chain(self.stores[0], GENESIS)))


def admit_regulator(chain: Chain) -> Executed:
    """Announces, proposes and admits the regulator. Returns the block with the deciding vote."""
    chain.commit(chain.signed("admin-r", announcement(chain, "regulator")))
    chain.commit(chain.signed("admin-a", admission("in", "regulator"), vote("in")))
    chain.commit(chain.signed("admin-b", vote("in")))
    return chain.commit(chain.signed("admin-w", vote("in", "for", ready(chain, "regulator"))))


def plain(chain: Chain) -> bytes:
    """Returns an arbitrary valid transaction."""
    return chain.signed("admin-a", removal(f"{chain.height}", "wholesaler"))


def member_list(store: Store, height: int, genesis_hash: bytes = GENESIS.hash) -> MemberList:
    """Returns the current members of `store`, with its block at `height` as the checkpoint."""
    header, certificate = store.header(height), store.certificate(height)
    assert header is not None
    assert certificate is not None
    checkpoint = Checkpoint(genesis_hash, header, certificate, store.lineage_steps(height))
    return MemberList(checkpoint, queries.members(store.state))


class History(Chain):
    """A chain with one block for each letter of `script`, and the `receipts` of those blocks.

    "a", "b" and "w" replace that validator's key, "." and "x" are two different transactions, and
    "t" is a transaction after a long pause. Scripts that start alike share those blocks, so a
    second script can describe what former validators sign with their old keys.
    """

    def __init__(self, path: Path, script: str) -> None:
        super().__init__(path / script.replace(".", "-"))
        self.receipts: dict[int, bytes] = {}
        for height, letter in enumerate(script, 1):
            self.pause_ms = 3_600_000 if letter == "t" else 0
            member = {"a": "hospital-a", "b": "hospital-b", "w": "wholesaler"}.get(letter)
            if member is None:
                sent = self.signed("admin-a", removal(f"{letter} {height}", "wholesaler"))
            else:
                sent = self.signed(f"admin-{letter}", announcement(self, member, height))
            assert self.commit(sent).results[0].ok
            if member is not None:
                self.keys[member] = key(votes_of(member, height))
            self.receipts[height] = self.receipt(sent)

    def members_at(self, height: int) -> MemberList:
        return member_list(self.stores[0], height)


REAL = "...a...b.."
"""A history in which the validator set changes after blocks 4 and 8."""
FORGERIES = {
    "xxxxxxxxxxx": {1, 2},
    "...xxxxxxxx": set(),
    "txx": {1, 2},
    "...w......x": set(),
    ".w.a......x": set(),
    "...axxxxxxx": {5, 6},
    "...atxx": {5, 6},
    "...a...bx.x": set(),
}
"""Other histories, each with the heights of its forged blocks that a checkpoint at the end of
`REAL` exposes only with a history proof: they have the right validators for their height."""


def shortened(raw: bytes, steps: int) -> bytes:
    """Returns the receipt `raw` without the first `steps` of its lineage."""
    receipt = RECEIPT.decode(raw)
    return RECEIPT.encode(replace(receipt, lineage=receipt.lineage[steps:]))


def self_signed(header: Header, network: Genesis = GENESIS) -> Recovery:
    """Returns a recovery statement for `header` that anyone could have made."""
    forger = key("forger")
    signature = forger.sign(network.hash, Domain.RECOVERY, header.hash)
    return Recovery(header, ("forger",), (Approval(person("forger"), forger.public, signature),))


def recover(chain: Chain, *survivors: str, saved: MemberList | None = None) -> MemberList:
    """Signs and commits a recovery statement in which all but the `survivors` are gone."""
    gone, now_ms = set(chain.validators.members) - set(survivors), chain.next_block.timestamp_ms
    nodes = [
        Survivor(it, GENESIS, chain.stores[0], StoredVotes(None, {}, "ok")) for it in survivors
    ]
    statement = nodes[0].draft(gone, saved, now_ms)
    for member, node in zip(survivors, nodes, strict=True):
        name = f"admin-{member.removeprefix('hospital-')[0]}"
        statement = node.sign(statement, [chain.keys[member]], (person(name), key(name)), now_ms)
    ((block, certificate),) = nodes[0].blocks_of(statement)
    tip, validators = chain.stores[0].header(chain.height), chain.validators
    assert tip is not None
    for store in chain.stores:
        executor = Executor(GENESIS, store, checkpoint=statement.checkpoint)
        done = executor.replay(tip, validators, block, ())
        store.commit(block, certificate, (), done.writes, done.staged, done.validators.encode())
    return statement
