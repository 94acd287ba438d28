"""A replica detects votes under its key that it did not cast, and never mistakes its own votes for
them (rule 28 of docs/internals/consensus.md)."""

from copy import deepcopy
from random import Random

import pytest

from chain.certificate import Commit
from consensus.effects import Distrust, Send
from consensus.messages import (
    Message,
    NewView,
    Packet,
    Prepare,
    PreparedCertificate,
    PrePrepare,
    SignedPrepare,
    ViewChange,
)
from consensus.own_votes import rules_out
from consensus.votes import Accepted, VoteRecord
from tests.consensus.builders import nested, new_view, signed
from tests.consensus.cluster import Cluster, Faults
from tests.consensus.driver import Driver, adopt, committed, of, sent, status
from tests.support.signatures import BLANK_SIGNATURE

X, Y = b"x" * 32, b"y" * 32
EMPTY = VoteRecord(1, 0)
ASKED = signed("b", ViewChange(1, 2, None)).signed
VOTED = VoteRecord(
    1,
    3,
    accepted=Accepted(3, X),
    proposal=signed("b", NewView(1, 3, (), X, BLANK_SIGNATURE)).signed,
    prepared=PreparedCertificate(1, Y, ()),
    committed=True,
    view_change=ASKED,
)


@pytest.mark.parametrize(
    ("record", "vote", "unknown"),
    [
        (EMPTY, PrePrepare(1, 0, X), True),
        (EMPTY, Prepare(1, 0, X), True),
        (EMPTY, Commit(1, 0, X), True),
        (EMPTY, ViewChange(1, 1, None), True),
        (EMPTY, status(1), False),
        (VOTED, Prepare(1, 2, Y), False),
        (VOTED, Prepare(1, 3, X), False),
        (VOTED, Prepare(1, 3, Y), True),
        (VOTED, Prepare(1, 4, X), True),
        (VOTED, PrePrepare(1, 0, Y), False),
        (VOTED, PrePrepare(1, 3, X), False),
        (VOTED, PrePrepare(1, 3, Y), True),
        (VOTED, NewView(1, 4, (), X, BLANK_SIGNATURE), True),
        (VOTED, Commit(1, 0, X), False),
        (VOTED, Commit(1, 1, Y), False),
        (VOTED, Commit(1, 1, X), True),
        (VOTED, Commit(1, 2, Y), True),
        (VOTED, ViewChange(1, 1, None), False),
        (VOTED, ViewChange(1, 2, None), False),
        (VOTED, ViewChange(1, 2, PreparedCertificate(1, Y, ())), True),
        (VOTED, ViewChange(1, 3, None), True),
    ],
)
def test_record_rules_out_exactly_the_votes_it_would_contain(
    record: VoteRecord, vote: Message, unknown: bool
) -> None:
    assert rules_out(record, vote) is unknown


class TestUnknownVotes:
    """A replica that has not voted at this height receives a vote signed with its key."""

    def silenced(self, driver: Driver) -> None:
        assert len(of(driver.effects, Distrust)) == 1
        assert driver.replica.phase == "abstaining"
        driver.effects.clear()
        driver.propose_by("a", driver.block("a", b"y"))
        driver.sleep(60)
        assert sent(driver.effects, Prepare) == sent(driver.effects, ViewChange) == []

    def test_detects_a_relayed_vote(self) -> None:
        driver = Driver("b")
        driver.take(signed("b", Prepare(1, 0, X)), direct=False)
        self.silenced(driver)

    def test_detects_a_vote_inside_a_prepared_certificate(self) -> None:
        driver = Driver("b")
        prepares = tuple(SignedPrepare(member, BLANK_SIGNATURE) for member in "abc")
        driver.hear("c", ViewChange(1, 1, PreparedCertificate(0, X, prepares)))
        self.silenced(driver)

    def test_detects_a_vote_inside_a_new_view(self) -> None:
        driver = Driver("d")
        changes = [nested(member, ViewChange(1, 1, None)) for member in "acd"]
        driver.take(new_view("b", 1, 1, driver.block("b", b"x"), *changes))
        self.silenced(driver)

    def test_detects_a_vote_inside_a_commit_certificate(self) -> None:
        driver = Driver("b")
        block = driver.block("a", b"x")
        tip_before = driver.replica.tip
        adopt(driver, block)
        assert of(driver.effects, Distrust) == [], (
            "the certificate has only other validators' seals"
        )
        other = Driver("b", tip=tip_before)
        seals = committed(other, block, members="abc")
        other.perform(
            other.replica.adopt(type(tip_before)(block.header, seals, tip_before.validators), 0)
        )
        self.silenced(other)

    def test_ignores_votes_for_other_heights(self) -> None:
        driver = Driver("b")
        adopt(driver, driver.block("a", b"x"))
        for height in (1, 3):
            driver.take(signed("b", Prepare(height, 0, X)), direct=False)
        assert driver.replica.phase == "new"

    @pytest.mark.parametrize("height", [1, 3])
    def test_ignores_a_view_change_of_another_height_inside_a_new_view(self, height: int) -> None:
        """A Byzantine validator can quote any ViewChange that this replica has ever signed."""
        driver = Driver("b")
        adopt(driver, driver.block("a", b"x"))
        quoted = nested("b", ViewChange(height, 1, None))
        driver.hear("c", NewView(2, 1, (quoted,), X, BLANK_SIGNATURE))
        assert driver.replica.phase == "new"

    def test_ignores_votes_from_before_an_accepted_loss(self) -> None:
        driver = Driver("b")
        driver.replica.unrecorded_ms = driver.replica.tip.header.timestamp_ms
        driver.take(signed("b", Prepare(1, 0, X)), direct=False)
        assert driver.replica.phase == "new"
        adopt(driver, driver.block("a", b"x"))
        driver.take(signed("b", Prepare(2, 0, X)), direct=False)
        self.silenced(driver)


def test_sends_a_peer_the_votes_that_its_status_denies() -> None:
    driver = Driver("b")
    vote = signed("c", Prepare(1, 0, X))
    driver.take(vote)
    assert of(driver.hear("c", status(1, phase="accepted", sequence=2)), Send) == []
    assert of(driver.hear("c", status(1, sequence=3)), Send) == [Send("c", vote)]
    told_by_another = signed("c", status(1, sequence=4))
    assert of(driver.take(told_by_another, direct=False), Send) == []


class Echoing(Cluster):
    """A cluster that also echoes some messages back to their author, up to 32 seconds later."""

    def _deliver(self, source: str, target: str, packet: Packet) -> None:
        author = packet.signed.sender
        if author not in {target, ""} and packet.signed.signature[1] % 4 == 0:
            delay_s = packet.signed.signature[2] / 8
            self._later(delay_s, lambda: super(Echoing, self)._deliver(target, author, packet))
        super()._deliver(source, target, packet)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(40))
def test_honest_replica_never_distrusts_its_own_replayed_votes(seed: int) -> None:
    """The cluster raises an assertion error if a replica distrusts its record."""
    rng = Random(seed)
    cluster = Echoing(4, seed=seed)
    cluster.faults = Faults(loss=0.1, duplicate=0.2, crash=0.005, delay_s=0.5)
    for step in range(12):
        cluster.submit(b"%d" % step)
        if rng.random() < 0.5:
            cluster.isolate(rng.choice(cluster.names))
        else:
            cluster.heal()
        cluster.run(rng.choice([0.5, 3.0, 8.0]))
    cluster.faults = Faults()
    cluster.heal()
    cluster.run_until_committed(*cluster.pending, within=60)


@pytest.mark.parametrize("votes", [b"before it ever voted", b"after some blocks"])
def test_node_restored_from_a_backup_abstains_until_voting_is_safe(votes: bytes) -> None:
    cluster = Cluster(4)
    if votes.startswith(b"after"):
        cluster.submit(b"1")
        cluster.run_until_committed(b"1", within=5)
    copy = deepcopy(
        {k: v for k, v in vars(cluster.nodes["d"]).items() if k not in {"replica", "relay"}}
    )
    cluster.isolate("a")  # so that every certificate needs the vote of d
    for number in range(5):
        cluster.submit(b"more %d" % number)
        cluster.run(3)
    cluster.crash("d")
    cluster.restored.add("d")
    vars(cluster.nodes["d"]).update(copy, starts=9)
    cluster.heal()
    cluster.start("d")
    cluster.run_until(lambda: cluster.replica("d").phase == "abstaining", within=5)
    for number in range(5):
        cluster.submit(b"later %d" % number)
        cluster.run(3)
    assert cluster.replica("d").phase == "new"
