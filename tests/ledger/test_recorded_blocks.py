"""Blocks recorded under each rules version replay to the same roots in every software version.

`recorded/rules-N` contains the edge-case scenarios, including rejected transactions. If this test
fails, the change would fork existing chains, so it belongs in a new rules version. Only an
unpublished version may be recorded again, with `--rewrite-transcripts`. Version 4 comes from
`tests.support.next_version`. Version 1 is retired, so its blocks are only read.
"""

import lzma
from collections.abc import Iterable, Iterator
from contextlib import nullcontext
from pathlib import Path

import msgspec
import pytest

from chain.block import Block
from chain.certificate import Certificate, Seal
from chain.errors import Rejected
from chain.genesis import Genesis
from chain.readiness import Readiness, sign_readiness
from chain.transaction import BODY, SIGNED
from ledger import queries
from ledger.actions import ACTION, kind_of
from ledger.additions import added_after
from ledger.codes import REJECTIONS
from ledger.execute import Execution, admissible, check_standing
from ledger.governance.queries import proposal as proposal_of
from ledger.prepare import Prepared, prepare
from ledger.schema.consortium import ProposalVote
from ledger.state import decoded
from ledger.switch import RETIRED_VERSION
from ledger.versions import RULE_SETS
from node.assembly import begin_chain
from node.blocks.execution import Executed, Executor
from node.blocks.mempool import Entry
from storage.memory import memory_store
from tests.ledger.edge_cases.harness import EdgeCaseHarness, Step, by, members
from tests.ledger.edge_cases.scenarios import (
    SCENARIOS,
    UNREPEATABLE,
    ScenarioFactory,
    founding,
    rekey,
)
from tests.ledger.edge_cases.trials import Case
from tests.ledger.edge_cases.values import edge_values, locations_of
from tests.ledger.governance_harness import activation, card_of, change, joining
from tests.ledger.harness import START_MS, digest, key
from tests.support import next_version
from tests.support.signatures import BLANK_SIGNATURE

RECORDED = Path(__file__).with_name("recorded")


class Recording(msgspec.Struct):
    genesis: Genesis
    blocks: list[Block]


class Chain:
    """A store with a node's executor."""

    def __init__(self, genesis: Genesis) -> None:
        self.store = memory_store()
        begin_chain(self.store, genesis)
        self.executor = Executor(genesis, self.store)

    def replay(self, block: Block) -> Executed:
        """Raises `InvalidBlock` if a root differs."""
        tip, state = self.store.tip(), self.store.state
        prepared = [prepare(raw, queries.parameters(state)) for raw in block.transactions]
        return self.commit(
            self.executor.replay(tip.header, queries.validators(state), block, prepared)
        )

    def commit(self, executed: Executed) -> Executed:
        header = executed.block.header
        certificate = Certificate(
            header.height, 0, executed.block_hash, (Seal("a", BLANK_SIGNATURE),)
        )
        self.store.commit(
            executed.block, certificate, executed.results, executed.writes, executed.staged, None
        )
        return executed


class Recorder(EdgeCaseHarness):
    """A harness that also builds a real block for each commit."""

    def __init__(self) -> None:
        super().__init__()
        self.recording = Recording(
            Genesis("net", START_MS, self.parameters, members(), "hospital-a"), []
        )
        self._chain = Chain(self.recording.genesis)
        self._codes: set[str] = set()

    def commit(self, *transactions: Prepared) -> Execution:
        store, at_ms = self._chain.store, self.next_block.timestamp_ms
        entries = [
            Entry(each, queries.sender_keys(store.state, each.transaction.sender, at_ms)[-1], "", 0)
            for each in transactions
        ]
        executed, stale = self._chain.executor.build(
            store.tip().header, queries.validators(store.state), entries, at_ms, "hospital-a"
        )
        assert not stale
        self.recording.blocks.append(self._chain.commit(executed).block)
        return super().commit(*transactions)

    def run_scenarios(self) -> None:
        self.apply(self.run_until_example(founding(self)))
        # The other scenarios do not expect ended epochs or other voters, so these run last.
        last = (rekey, *UNREPEATABLE)
        for run, scenario in enumerate(sorted(SCENARIOS, key=lambda each: each in last), 1):
            step = self.run_until_example(scenario(self, str(run)))
            self._commit_rejected(variants(scenario, step))
            self.commit(prepare(self.signed(step), self.parameters))
            self._commit_rejected([step])

    def _commit_rejected(self, steps: Iterable[Step]) -> None:
        """Commits the steps that are rejected with a code not seen before."""
        for step in steps:
            code = self.outcome(step)
            if code in REJECTIONS and code not in self._codes:
                prepared = prepare(self.signed(step), self.parameters)
                try:
                    admissible(self.state, self.next_block, prepared)
                    check_standing(decoded(self.state), self.next_block, prepared)
                except Rejected:
                    continue  # No block may contain it, because its sender may not send it.
                self._codes.add(code)
                self.commit(prepared)

    def decide(self, proposal, shown=()) -> None:
        """Has all eligible members vote until the proposal is decided."""
        self.apply(by("hospital-a-admin", proposal))
        for member in queries.members(self.state):
            voter = f"{member.id}-admin"
            cast = by(voter, ProposalVote(proposal.proposal, "for", tuple(shown)))
            if self.outcome(cast) == "ok":
                self.apply(cast)
        assert proposal_of(self.state, proposal.proposal).status == "enacted"


def variants(scenario: ScenarioFactory, step: Step) -> Iterator[Step]:
    """Yields the step from other senders, and with each edge-case value."""
    for sender in ("wholesaler-logger", "hospital-b-nurse", "regulator-admin", "pharmacy-admin"):
        yield step._replace(sender=sender)
    for location in locations_of(step.actions[-1]):
        for number in range(len(edge_values(location))):
            yield Case(scenario, location.field, number).change(step)


def record(version: int) -> Recording:
    harness = Recorder()
    if version == 3:
        harness.run_scenarios()
        harness.decide(joining("in", card_of("clinic")))
        harness.decide(change("terms", term_blocks=7))
    shown = [
        sign_readiness(
            Readiness(each.member, each.public_key, harness.height, harness.timestamp_ms, 4),
            key(f"{each.member} votes"),
            harness.genesis_hash,
        )
        for each in queries.validators(harness.state)
    ]
    harness.decide(activation("four", 4, after_ms=1), shown)
    harness.commit()
    if version == 4:
        harness.apply(by("hospital-a-admin", next_version.BulletinPost(digest("notice"))))
    return harness.recording


@pytest.fixture(scope="module", autouse=True)
def _rerecord(request: pytest.FixtureRequest) -> None:
    if request.config.getoption("--rewrite-transcripts"):
        for version, release in ((3, nullcontext), (4, next_version.installed)):
            with release():
                raw = msgspec.msgpack.encode(record(version))
            (RECORDED / f"rules-{version}").write_bytes(lzma.compress(raw))


def recording_of(version: int) -> Recording:
    raw = lzma.decompress((RECORDED / f"rules-{version}").read_bytes())
    return msgspec.msgpack.decode(raw, type=Recording)


@pytest.mark.parametrize(
    ("release", "version"),
    [
        *((nullcontext, each) for each in RULE_SETS),
        *((next_version.installed, each) for each in (3, 4)),
    ],
)
def test_recorded_blocks_replay_to_their_roots(release, version: int) -> None:
    with release():
        recording = recording_of(version)
        chain = Chain(recording.genesis)
        for block in recording.blocks:
            assert chain.replay(block).block_hash == block.header.hash
        assert queries.parameters(chain.store.state).rules_version == min(version + 1, 4)


@pytest.mark.parametrize("version", RULE_SETS)
def test_the_recording_has_every_kind_of_action(version: int) -> None:
    """Fails if an action is added to a published rules version."""
    recorded = {
        kind_of(action)
        for block in recording_of(version).blocks
        for raw in block.transactions
        for action in BODY.decode(SIGNED.decode(raw).body).actions
    }
    assert recorded == set(RULE_SETS[version].rules).difference(added_after(version)), (
        "if the version is unpublished, add the action to SCENARIOS in edge_cases/scenarios.py "
        "and run this file with --rewrite-transcripts"
    )


def test_the_actions_of_the_retired_version_keep_their_encoding() -> None:
    """Gateways and views are built from all blocks, whichever rules executed them."""
    for block in recording_of(RETIRED_VERSION).blocks:
        for raw in block.transactions:
            for action in BODY.decode(SIGNED.decode(raw).body).actions:
                assert ACTION.encode(ACTION.decode(action)) == action
