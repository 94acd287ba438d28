"""A node's behavior when the parameters or rules change, in virtual time."""

from collections.abc import Iterator

import pytest

from chain.errors import InvalidMessage
from chain.ownership import owned
from chain.readiness import Readiness, SignedReadiness, sign_readiness
from ledger.actions import Action
from ledger.ids import member_owned
from ledger.schema.consortium import (
    ParametersChange,
    ParameterValue,
    ProposalOpen,
    ProposalVote,
    RulesActivate,
    Subject,
)
from ledger.schema.identity import PrincipalEnroll
from node.backend import Busy
from node.blocks.active_parameters import ActiveParameters
from node.node_backend import NodeBackend
from node.operator.errors import OperatorError
from node.operator.software import warnings_of
from node.peer_messages import dispatch_frame
from p2p.mesh import Channel, PeerView
from p2p.versions import SoftwareVersion, common_version
from p2p.wire import TransactionBatch, TransactionItem, encode
from simulator.consortium import VALID_MS, administrator_id, enroll_action
from tests.ledger.harness import ENCRYPTION, digest, key, person
from tests.node.lone_validator import OTHERS, LoneValidator
from tests.support import next_version
from tests.support.next_version import NEW, OLD, BulletinPost
from tests.support.signatures import BLANK_SIGNATURE

HOUR_MS = 3_600_000
FAR_AHEAD = SoftwareVersion("0.3.0", 5, 3, 4)
DEVICE = PrincipalEnroll(
    member_owned(person("sensor"), "a"), "device", key("sensor").public, ENCRYPTION
)


class Voted(LoneValidator):
    """A lone validator whose three peers can pass governance proposals."""

    def signed(self, *actions: Action, sender: str = "a", valid_ms: int = VALID_MS) -> bytes:
        consortium = self.simulation.consortium
        at_ms = self.now_ms + valid_ms - VALID_MS
        return consortium._signed(sender, consortium._next_nonce(), at_ms, actions, ())

    def apply_proposal(self, subject: Subject) -> None:
        consortium = self.simulation.consortium
        proposal = owned(consortium._next_nonce(), administrator_id("a"))
        shown = []
        for member in OTHERS if isinstance(subject, RulesActivate) else ():
            signing = consortium.keys[member].newest
            said = Readiness(member, signing.public, 0, self.now_ms, 4)
            shown.append(sign_readiness(said, signing, self.simulation.genesis.hash))
        vote = ProposalVote(proposal, "for", tuple(shown))
        votes = [self.signed(vote, sender=each) for each in OTHERS]
        executed = self.executed(self.signed(ProposalOpen(proposal, subject)), *votes)
        assert all(each.ok for each in executed.results)
        self.decide(executed.block)

    def set(self, **values: int) -> None:
        self.apply_proposal(
            ParametersChange(tuple(ParameterValue(*it) for it in sorted(values.items())))
        )

    def gossiped(self, raw: bytes) -> bool:
        """Gossips a transaction to the node and returns whether it was admitted."""
        dispatch_frame(
            self.node, "b", Channel.BULK, *encode(TransactionBatch((TransactionItem(raw, ()),)))
        )
        self.settle()
        return self.node.parts.mempool.find(raw) is not None

    def awaited(self, raw: bytes):
        """Submits a transaction and returns the task that waits for its commit."""
        backend = NodeBackend(self.node)
        waiting = backend.committed(self.result(backend.submit(raw, ())), 60)
        task = self.simulation.loop.create_task(waiting, context=self._process.context)
        self.settle()
        return task


@pytest.fixture
def one() -> Iterator[Voted]:
    with next_version.installed(), Voted() as made:
        yield made


def enrollments(count: int) -> list[Action]:
    return [enroll_action(bytes([number]) * 16) for number in range(count)]


def test_timeouts_and_terms_follow_the_parameters(one: Voted) -> None:
    one.set(timeout_base_ms=7_000, term_blocks=2, censorship_ms=9_000)
    replica = one.node.engine.replica
    assert (replica.height, replica.primary) == (2, "b"), "the first primary's term is over"
    one.pool(one.transaction())
    one.simulation.advance(4)
    assert replica.view == 0, "the old timeout would have ended the view after one second"
    assert one.node._censorship.timeout_s == 9


@pytest.mark.parametrize(
    ("before", "after", "code"),
    [
        ({}, {"actions_max": 64}, "transaction.too_many_actions"),
        (
            {"validity_ms_max": 3 * HOUR_MS},
            {"validity_ms_max": HOUR_MS},
            "transaction.valid_too_long",
        ),
    ],
)
def test_pending_transaction_that_no_longer_fits_is_rejected_with_a_code(
    one: Voted, before, after, code
) -> None:
    if before:
        one.set(**before)
    valid_ms = 2 * HOUR_MS if before else VALID_MS
    fitting = one.pool(one.transaction())
    client = one.awaited(one.signed(*enrollments(65), valid_ms=valid_ms))
    one.set(**after)
    assert client.exception().code == code
    assert [entry.id for entry in one.node.parts.mempool] == [fitting.id]


def test_transaction_admitted_before_a_change_is_rechecked(one: Voted) -> None:
    entry = one.pool(one.signed(*enrollments(65)))
    one.set(actions_max=64)
    with pytest.raises(InvalidMessage, match="too_many_actions"):
        one.node.parts.mempool.add(entry)


def test_no_replay_after_the_validity_limit_is_raised_and_lowered(
    one: Voted,
) -> None:
    one.set(validity_ms_max=12 * HOUR_MS)
    raw = one.signed(*enrollments(1), valid_ms=10 * HOUR_MS)
    executed = one.executed(raw)
    one.decide(executed.block)
    one.set(validity_ms_max=HOUR_MS)
    begun_ms = one.now_ms
    for hours in (3, 6, 9):
        one.decide(one.executed(time_ms=begun_ms + hours * HOUR_MS + 60_000).block)
    store, repeated = one.node.parts.store, executed.prepared[0].id
    assert store.is_recent(repeated)
    store.remember_recent(ActiveParameters(store, OLD).window_ms)
    assert store.is_recent(repeated), "also after a restart"


def test_larger_attachments_of_earlier_blocks_are_still_fetched(one: Voted) -> None:
    one.set(attachment_bytes_max=2 << 20)
    assert one.node.replication._bytes_max() == 1 << 30


def test_peer_with_other_parameters_or_rules_is_not_penalized(one: Voted) -> None:
    one.set(actions_max=64)
    for raw in (one.signed(*enrollments(65)), one.signed(BulletinPost(digest("notice")))):
        assert not one.gossiped(raw)
    assert one.penalties == []
    assert not one.gossiped(one.transaction()[:-1] + b"?")
    assert one.penalties == [], "the sender may have another key at the peer's height"
    forged = SignedReadiness(Readiness("a", key("a").public, 0, one.now_ms, 1), BLANK_SIGNATURE)
    assert not one.gossiped(one.signed(ProposalVote(bytes(16), "for", (forged,))))
    codes = [code for _, code in one.penalties]
    assert codes == ["readiness.wrong_signature"]


def test_pending_transactions_are_rechecked_under_newly_active_rules(one: Voted) -> None:
    usual, strict = one.awaited(one.transaction()), one.awaited(one.signed(DEVICE))
    one.apply_proposal(RulesActivate(4, NEW.name, 0, forced=True))
    assert strict.exception().code == next_version.STRICTER
    (waiting,) = one.node.parts.mempool
    one.decide(one.executed(waiting.prepared.raw, one.signed(BulletinPost(digest("n")))).block)
    assert usual.result().result.ok


def test_client_is_told_to_retry_if_the_rules_change_during_admission(one: Voted) -> None:
    before = one.node.parameters
    one.apply_proposal(RulesActivate(4, NEW.name, 0, forced=True))
    one.node.parameters = before
    with pytest.raises(Busy, match=r"rules\.changed"):
        one.result(NodeBackend(one.node).submit(one.transaction(), ()))


def test_build_overtaken_by_an_activation_drops_no_transaction(one: Voted) -> None:
    entry, tip = one.pool(one.transaction()), one.node.engine.tip
    one.apply_proposal(RulesActivate(4, NEW.name, 0, forced=True))
    executor = one.node.proposals._executor
    executed, stale = executor.build(tip.header, tip.validators, [entry], one.now_ms, "d")
    assert (executed.prepared, stale) == ([], [])


def test_old_software_warns_after_the_vote_and_stops_at_the_activation(
    one: Voted,
) -> None:
    store = one.node.parts.store
    one.apply_proposal(RulesActivate(4, NEW.name, 1, forced=True))
    one.node.active = ActiveParameters(store, OLD)
    (warning,) = one.node.health.warnings()
    assert warning.cause.startswith("this chain needs Medlock 0.2.0 or later from 20")
    one.decide(one.executed().block)
    assert one.node.health.warnings() == ()
    with pytest.raises(
        OperatorError,
        match=r"E037.*from height 3; install that software version and start the node again",
    ):
        ActiveParameters(store, OLD)


def test_stopping_node_waits_for_accepted_transactions_and_takes_no_more(one: Voted) -> None:
    raw = one.transaction()
    client = one.awaited(raw)
    draining = one.simulation.loop.create_task(one.node.drain(), context=one._process.context)
    one.simulation.advance(0.5)
    assert not draining.done()
    with pytest.raises(Busy, match=r"node\.stopping"):
        one.result(NodeBackend(one.node).submit(one.transaction(), ()))
    one.decide(one.executed(raw).block)
    assert draining.done()
    assert client.result().result.ok


@pytest.mark.parametrize(("ours", "older"), [(OLD, "this node"), (FAR_AHEAD, "b")])
def test_incompatible_versions_cause_a_warning_that_names_the_older_node(ours, older: str) -> None:
    theirs = FAR_AHEAD if ours is OLD else OLD
    peer = PeerView("b", (), None, None, 0, None, False, 0, 0, 0, None, None, None, theirs, b"g")
    (warning,) = warnings_of(ours, b"g", None, [peer])
    assert (warning.code, warning.fix) == (
        "peer.other_version",
        f"upgrade {older}; the upgrade keeps its data",
    )


def test_a_peer_with_the_retired_rules_causes_a_warning_that_names_both_ways_forward() -> None:
    theirs = SoftwareVersion("0.1.0rc1", 1, 1, 1)
    peer = PeerView("b", (), None, None, 0, None, False, 0, 0, 0, None, None, None, theirs, b"g")
    (warning,) = warnings_of(OLD, b"g", None, [peer])
    assert common_version(OLD, theirs) is None
    assert warning.code == "peer.other_version"
    assert "upgrade b, with the same switch_after" in warning.fix
    assert "remove switch_after and run Medlock 0.1.0rc1" in warning.fix
