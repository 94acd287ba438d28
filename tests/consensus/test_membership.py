"""Observers, and changes to the validator set between heights.

The transactions `+e`, `-e` and `~e` add e as a validator, remove it and rotate its key. Rule
numbers refer to docs/internals/consensus.md.
"""

from collections.abc import Callable
from functools import partial
from random import Random

import pytest

from chain.certificate import Certificate, Commit
from chain.validators import ValidatorSet, faults_max
from consensus.abstention import HEIGHTS_BEYOND
from consensus.effects import Broadcast, CatchUp, Effect, Persist, PollPeers, Send, SendDecided
from consensus.messages import Message, Prepare, Status, ViewChange
from tests.consensus.builders import (
    NAMES,
    genesis_tip,
    key_name,
    nested,
    new_view,
    seal,
    validator_set,
    validators_of,
)
from tests.consensus.cluster import Cluster, Faults
from tests.consensus.driver import (
    Driver,
    adopt,
    adopt_change,
    committed,
    finalized,
    of,
    sent,
    status,
)

FOUR = {name: name for name in "abcd"}
SEEDS_A_BATCH = 12


def holding(member: str, *keys: str) -> Callable[[ValidatorSet], Callable[[Message], bytes] | None]:
    """Returns the signer of a member that has only the named keys."""

    def signer(validators: ValidatorSet) -> Callable[[Message], bytes] | None:
        name = key_name(validators, member)
        return partial(seal, name) if name in keys else None

    return signer


def keys_used(effects: list[Effect], *names: str) -> set[str]:
    """Returns which of the named keys signed the broadcast messages."""
    return {
        name
        for effect in of(effects, Broadcast)
        for name in names
        if effect.packet.signed.signature == seal(name, effect.packet.signed.message)
    }


def receive_unverified(driver: Driver, member: str, message: Message) -> list[Effect]:
    return driver.perform(driver.replica.receive_unverified(member, message, driver.now))


def is_silent(effects: list[Effect]) -> bool:
    return not any(isinstance(each, Broadcast | Send | Persist | SendDecided) for each in effects)


class TestObserver:
    def test_follows_decisions_without_sending_anything(self) -> None:
        driver = Driver("e")
        driver.perform(driver.replica.connected("a", driver.now))
        block = driver.block("a", b"x")
        driver.propose_by("a", block)
        driver.prepare_by("abc", block)
        assert finalized(driver.hear_all("ab", Commit(1, 0, block.header.hash))) == []
        assert finalized(driver.hear("c", Commit(1, 0, block.header.hash))) == [block.header.hash]
        adopt(driver, block)
        driver.perform(driver.replica.set_work(True, driver.now))
        driver.sleep(120)
        assert is_silent(driver.effects)
        assert driver.replica.height == 2

    def test_stays_silent_on_view_changes_suspicion_and_old_messages(self) -> None:
        driver = Driver("e")
        adopt(driver, driver.block("a", b"x"))
        driver.perform(driver.replica.connected("a", driver.now))
        driver.sleep(2)
        driver.ask_by("abc", 3)
        driver.hear("a", Prepare(1, 0, bytes(32)))
        driver.perform(driver.replica.suspect_primary("a", driver.now))
        adopt(driver, driver.block("a", b"y"), view=1)
        driver.sleep(60)
        spoken = [each for each in driver.effects if not isinstance(each, SendDecided)]
        assert is_silent(spoken)
        assert driver.replica.proposal_due is None

    def test_observer_votes_are_not_counted(self) -> None:
        driver = Driver("a", n=4)
        block = driver.block("b", b"x")
        assert finalized(driver.hear_all("efg", Commit(1, 0, block.header.hash))) == []

    def test_follows_a_new_view(self) -> None:
        driver = Driver("e")
        block = driver.block("b", b"x")
        asked = [nested(member, ViewChange(1, 1, None)) for member in "acd"]
        driver.take(new_view("b", 1, 1, block, *asked))
        assert driver.replica.view == 1
        driver.hear_all("abc", Commit(1, 1, block.header.hash))
        assert finalized(driver.effects) == [block.header.hash]

    def test_catches_up_from_a_certificate_in_a_status(self) -> None:
        driver = Driver("e")
        proof = committed(driver, driver.block("a", b"x"))
        assert of(driver.hear("b", status(2, tip=proof)), CatchUp) == [CatchUp(proof, "b")]

    def test_polls_peers_when_idle(self) -> None:
        driver = Driver("e")
        assert len(of(driver.sleep(16), PollPeers)) == 3
        adopt(driver, driver.block("a", b"x"))
        driver.effects.clear()
        assert of(driver.sleep(4), PollPeers) == []

    def test_explains_that_it_observes_and_what_it_waits_for(self) -> None:
        driver = Driver("e")
        assert (driver.replica.phase, driver.replica.explain().waiting_for) == ("observing", "work")
        block = driver.block("a", b"x")
        driver.propose_by("a", block)
        driver.hear_all("ab", Commit(1, 0, block.header.hash))
        said = driver.replica.explain()
        assert (said.waiting_for, said.missing, said.needed) == ("commits", ("c", "d"), 1)

    def test_validator_without_its_key_observes(self) -> None:
        driver = Driver("b", signer=holding("b", "B"))
        block = driver.block("a", b"x")
        driver.propose_by("a", block)
        driver.hear_all("acd", Commit(1, 0, block.header.hash))
        assert finalized(driver.effects) == [block.header.hash]
        driver.sleep(60)
        assert is_silent(driver.effects)


class TestVotesFromOtherHeights:
    """Messages that come directly from a member but cannot be verified at this height."""

    def test_lagging_sender_gets_the_decided_block_once_a_second(self) -> None:
        driver = Driver("b")
        adopt(driver, driver.block("a", b"x"))
        driver.perform(driver.replica.connected("z", driver.now))
        driver.sleep(1)
        said = [
            *receive_unverified(driver, "z", Prepare(1, 0, bytes(32))),
            *receive_unverified(driver, "z", status(1)),
        ]
        assert of(said, SendDecided) == [SendDecided("z", 1)]
        assert receive_unverified(driver, "y", Prepare(1, 0, bytes(32))) == [], "y is not connected"

    def test_sender_that_claims_to_be_ahead_is_polled_once_a_second_but_not_trusted(self) -> None:
        driver = Driver("b")
        far = Certificate(900, 0, bytes(32), ())
        assert receive_unverified(driver, "z", status(901, tip=far)) == [CatchUp(far, "z")]
        assert receive_unverified(driver, "y", status(901, tip=far)) == []
        driver.sleep(1)
        assert of(receive_unverified(driver, "y", status(901, tip=far)), CatchUp) == [
            CatchUp(far, "y")
        ]
        assert driver.replica.phase == "new"

    def test_unverified_votes_are_not_counted(self) -> None:
        driver = Driver("b")
        block = driver.block("a", b"x")
        driver.propose_by("a", block)
        for member in "acd":
            receive_unverified(driver, member, Prepare(1, 0, block.header.hash))
            receive_unverified(driver, member, Commit(1, 0, block.header.hash))
            receive_unverified(driver, member, ViewChange(1, 3, None))
        assert (driver.replica.phase, driver.replica.view, driver.replica.height) == (
            "accepted",
            0,
            1,
        )


class TestChange:
    def test_new_validator_votes_from_its_first_height(self) -> None:
        driver = Driver("e")
        assert is_silent(driver.effects)
        adopt_change(driver, validators_of(5))
        block = driver.block("a", b"x")
        effects = driver.propose_by("a", block)
        assert sent(effects, Prepare) == [Prepare(2, 0, block.header.hash)]
        driver.sleep(0.1)
        assert [each.height for each in sent(driver.effects, Status)] == [2]

    def test_removed_validator_is_silent_and_not_counted(self) -> None:
        out, rest = Driver("b"), Driver("a")
        for driver in (out, rest):
            adopt_change(driver, validator_set({name: name for name in "acd"}))
            driver.effects.clear()
        block = out.block("a", b"x")
        out.propose_by("a", block)
        out.prepare_by("acd", block)
        out.sleep(60)
        assert is_silent(out.effects)
        rest.perform(rest.replica.set_work(True, rest.now))
        rest.perform(rest.replica.propose(block, rest.now))
        rest.hear("b", Prepare(2, 0, block.header.hash))
        assert sent(rest.effects, Commit) == [], (
            "the quorum is two of three, and b is not one of the three"
        )
        rest.hear("c", Prepare(2, 0, block.header.hash))
        rest.hear("b", Commit(2, 0, block.header.hash))
        assert finalized(rest.effects) == []
        rest.hear("c", Commit(2, 0, block.header.hash))
        assert finalized(rest.effects) == [block.header.hash]

    def test_drops_buffered_votes_of_a_removed_validator(self) -> None:
        driver = Driver("a")
        driver.hear("b", ViewChange(2, 1, None))
        adopt_change(driver, validator_set({name: name for name in "acd"}))
        driver.hear("c", ViewChange(2, 1, None))
        assert driver.replica.view == 1, "with f = 0, one validator is enough to trigger a jump"
        again = Driver("a")
        again.hear("b", ViewChange(2, 1, None))
        adopt_change(again, validator_set({name: name for name in "acd"}))
        assert again.replica.view == 0

    def test_removed_primary_is_replaced_by_its_successor(self) -> None:
        for name, is_primary in (("c", True), ("d", False), ("a", False)):
            driver = Driver(name)
            adopt_change(
                driver, validator_set({name: name for name in "acd"}), proposer="b", view=1
            )
            driver.perform(driver.replica.set_work(True, driver.now))
            assert (driver.replica.primary, driver.replica.view) == ("c", 0)
            assert (driver.replica.proposal_due is not None) == is_primary

    def test_rule_13_replaces_the_old_proposer_only_if_it_would_still_lead(self) -> None:
        for after, view in ((FOUR, 1), ({name: name for name in "bcd"}, 0)):
            driver = Driver("c")
            adopt_change(driver, validator_set(after), proposer="a", view=1)
            assert driver.replica.view == view


class TestRotation:
    def test_signs_with_the_key_of_each_height(self) -> None:
        driver = Driver("b", signer=holding("b", "b", "B"))
        block = driver.block("a", b"x")
        driver.propose_by("a", block)
        assert keys_used(driver.effects, "b", "B") == {"b"}
        adopt_change(driver, validator_set({**FOUR, "b": "B"}))
        driver.effects.clear()
        driver.propose_by("a", driver.block("a", b"y"))
        driver.sleep(4)
        assert {type(each.packet.signed.message) for each in of(driver.effects, Broadcast)} == {
            Prepare,
            Status,
            ViewChange,
        }
        assert keys_used(driver.effects, "b", "B") == {"B"}

    def test_restart_repeats_votes_with_the_key_of_their_height(
        self,
    ) -> None:
        before = Driver("b", signer=holding("b", "b", "B"))
        before.propose_by("a", before.block("a", b"x"))
        said = {each.packet.signed for each in of(before.effects, Broadcast)}
        again = before.restart(holding("b", "B", "b"))
        repeated = {each.packet.signed for each in of(again.sleep(1.01), Broadcast)}
        votes = {each for each in repeated if isinstance(each.message, Prepare)}
        assert votes
        assert votes <= said

    def test_restart_without_the_old_key_is_silent_until_the_new_key_is_active(
        self,
    ) -> None:
        before = Driver("b", signer=holding("b", "b"))
        before.propose_by("a", before.block("a", b"x"))
        again = before.restart(holding("b", "B"))
        block = again.block("a", b"y")
        again.propose_by("a", block)
        again.prepare_by("acd", block)
        again.sleep(60)
        assert is_silent(again.effects)
        adopt_change(again, validator_set({**FOUR, "b": "B"}))
        assert len(sent(again.propose_by("a", again.block("a", b"z")), Prepare)) == 1

    def test_stays_silent_below_its_vote_record_across_a_key_change(self) -> None:
        before = Driver("b")
        adopt(before, before.block("a", b"x"))
        before.propose_by("a", before.block("a", b"y"))
        wiped = Driver("b", record=before.record, tip=genesis_tip(4), signer=holding("b", "b", "B"))
        wiped.propose_by("a", wiped.block("a", b"x"))
        wiped.sleep(30)
        assert sent(wiped.effects, Prepare) == sent(wiped.effects, ViewChange) == []
        adopt_change(wiped, validator_set({**FOUR, "b": "B"}))
        assert wiped.replica.phase == "accepted", "it must resume from its record"


class TestAbstention:
    def test_proofs_from_a_previous_validator_set_do_not_end_an_abstention(self) -> None:
        """Three of four validators reported height 1 and were then replaced. The fourth may have
        kept voting with the new ones, which are far ahead."""
        driver = Driver("d", abstaining=True)
        driver.hear_all("abc", status(1))
        assert driver.replica.explain().abstains_until == HEIGHTS_BEYOND
        adopt_change(driver, validator_set({name: name for name in "defg"}))
        assert driver.replica.explain().abstains_until is None
        for _ in range(HEIGHTS_BEYOND + 1):
            adopt(driver, driver.block("e", b"x"))
        assert driver.replica.phase == "abstaining"

    def test_observer_without_a_record_abstains_until_validators_prove_their_tips(self) -> None:
        driver = Driver("e", abstaining=True)
        assert driver.replica.phase == "abstaining"
        driver.hear_all("abc", status(1))
        for _ in range(HEIGHTS_BEYOND):
            adopt(driver, driver.block("a", b"x"))
        assert driver.replica.phase == "observing"


class TestInStep:
    def heard(self, driver: Driver, members: str, height: int = 1) -> None:
        for member in members:
            driver.perform(driver.replica.connected(member, driver.now))
            proof = committed(driver, driver.block("a", b"x")) if height > 1 else None
            driver.hear(member, status(height, tip=proof))

    def test_counts_connected_validators_that_are_not_ahead(self) -> None:
        for me, own in (("b", 1), ("e", 0)):
            driver = Driver(me)
            assert driver.replica.validators_in_sync == own
            driver.perform(driver.replica.connected("a", driver.now))
            assert driver.replica.validators_in_sync == own, "a peer counts only after its Status"
            self.heard(driver, "ac")
            assert driver.replica.validators_in_sync == own + 2
            self.heard(driver, "d", height=2)
            assert driver.replica.validators_in_sync == own + 2, "d is ahead"
            driver.perform(driver.replica.disconnected("a", driver.now))
            assert driver.replica.validators_in_sync == own + 1


@pytest.mark.parametrize(
    ("n", "change", "after"),
    [(1, b"+b", 2), (4, b"+e", 5), (4, b"-d", 3), (4, b"-a", 3), (2, b"-b", 1), (2, b"-a", 1)],
)
def test_consensus_continues_after_a_validator_is_added_or_removed(
    n: int, change: bytes, after: int
) -> None:
    cluster = Cluster(n, observers=1)
    cluster.submit(change)
    cluster.run_until_committed(change, within=5)
    cluster.submit(b"x")
    cluster.run_until_committed(b"x", within=10)
    name = "b" if n > 1 else "a"
    assert cluster.validators(name).n == after
    _, certificate = cluster.decided(name, cluster.height(name))
    assert len(certificate.seals) >= cluster.validators(name).quorum


def test_growing_from_one_validator_to_two_requires_both_votes() -> None:
    cluster = Cluster(1, observers=1)
    cluster.submit(b"+b")
    cluster.run_until_committed(b"+b", within=5)
    cluster.crash("b")
    cluster.submit(b"x")
    cluster.run(30)
    assert cluster.committed("a") == [b"+b"]
    cluster.start("b")
    cluster.run_until_committed(b"x", within=40)


def test_last_remaining_validator_catches_up_from_observers() -> None:
    """It lacks the block that removed the others and rotated its key, so no node that is ahead
    still votes, and none recognizes the key that it signs with."""
    cluster = Cluster(2)
    cluster.filter = lambda source, target, packet: (
        target != "b" or not isinstance(packet.signed.message, Commit)
    )
    cluster.withholding = {"a"}
    cluster.submit(b"-a", b"~b")
    cluster.run_until(lambda: cluster.height("a") == 1, within=5)
    cluster.filter = lambda source, target, packet: True
    cluster.withholding = set()
    assert cluster.height("b") == 0
    cluster.submit(b"x")
    cluster.run_until_committed(b"x", within=20)


def test_removing_the_primary_or_rotating_a_key_needs_no_view_change() -> None:
    cluster = Cluster(4)
    for change in (b"~b", b"-a", b"~c"):
        cluster.submit(change)
        cluster.run_until_committed(change, within=5)
    cluster.submit(b"x")
    cluster.run_until_committed(b"x", within=5)
    assert {certificate.view for _, certificate in cluster.nodes["b"].chain} == {0}


def run_with_faults(seed: int, victim: str = "") -> Cluster:
    """Returns a cluster after twelve random faults and validator changes. If there is a `victim`,
    only it loses its chain, and it loses its vote record too."""
    rng = Random(f"membership {seed}")
    n = rng.randint(1, 5)
    cluster = Cluster(n, seed=seed, observers=len(NAMES) - n)
    cluster.faults = Faults(
        loss=rng.choice([0.0, 0.1, 0.3]),
        duplicate=rng.choice([0.0, 0.3]),
        crash=rng.choice([0.0, 0.003, 0.01]),
        delay_s=rng.choice([0.01, 0.1, 1.5]),
    )
    for _ in range(12):
        name = rng.choice(cluster.names)
        cluster.submit(rng.choice([b"+", b"-", b"~"]) + name.encode())
        event = rng.random()
        if event < 0.2:
            cluster.isolate(name)
        elif event < 0.35:
            cluster.partition(cluster.names[: rng.randint(0, len(NAMES))])
        elif event < 0.6:
            cluster.heal()
        elif event < 0.75 and name in cluster.up():
            cluster.crash(name)
        elif event < 0.85 and victim:
            lose_everything(cluster, victim)
        elif event < 0.85 and name not in cluster.up():
            cluster.wipe_chain(name)
        elif name not in cluster.up():
            cluster.start(name)
        cluster.run(rng.choice([0.05, 0.5, 3.0, 8.0]))
    return cluster


def lose_everything(cluster: Cluster, victim: str) -> None:
    if victim in cluster.up():
        cluster.crash(victim)
    cluster.wipe_chain(victim)
    cluster.nodes[victim].record = None
    cluster.start(victim, abstaining=True)


def recover(cluster: Cluster, seed: int) -> None:
    """Heals the cluster, crashes up to f current validators and waits for all commits."""
    rng = Random(seed)
    cluster.faults = Faults()
    cluster.heal()
    for name in cluster.names:
        if name not in cluster.up():
            cluster.start(name)
    cluster.submit(b"healed")
    cluster.run_until_committed(*cluster.pending, within=90)
    voting = cluster.validators("a").members
    for name in rng.sample(voting, rng.randint(0, faults_max(len(voting)))):
        cluster.crash(name)
    cluster.submit(b"last")
    cluster.run_until_committed(b"last", within=60)


@pytest.mark.parametrize("batch", range(2))
def test_validator_changes_survive_crashes_partitions_loss_and_wiped_chains(
    batch: int,
) -> None:
    sizes: set[int] = set()
    views: set[int] = set()
    for seed in range(batch * SEEDS_A_BATCH, (batch + 1) * SEEDS_A_BATCH):
        cluster = run_with_faults(seed)
        recover(cluster, seed)
        sizes.add(cluster.validators("a").n)
        views |= {
            certificate.view
            for block, certificate in cluster.nodes["a"].chain
            if block.header.next_validators_hash != block.header.validators_hash
        }
    assert len(sizes) >= 3
    assert views >= {0, 1}, "some set must change in a later view"


@pytest.mark.slow
@pytest.mark.gate
def test_node_that_lost_its_votes_never_equivocates_across_validator_changes() -> None:
    """The cluster records every signed message and fails on a contradiction."""
    ended = 0
    for seed in range(2 * SEEDS_A_BATCH):
        victim = Random(seed).choice(NAMES)
        cluster = run_with_faults(seed, victim)
        cluster.run(60)
        spoke = {name for name, *_ in cluster._spoken}
        ended += victim in spoke and not cluster.nodes[victim].abstaining
    assert ended > 0, "no victim ever voted again"
