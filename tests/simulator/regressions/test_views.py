"""Missing, excessive or forgetful view changes: R5 to R8, R11 to R13, R16, R28, R30 and R35."""

from collections.abc import Collection, Iterable
from functools import partial

import pytest

from chain.certificate import Commit
from consensus.messages import (
    NewView,
    Packet,
    Prepare,
    PreparedCertificate,
    PrePrepare,
    Signed,
    SignedPrepare,
    SignedViewChange,
    Status,
    ViewChange,
)
from consensus.votes import VoteRecord
from p2p.mesh import Channel
from simulator.adversary import Adversary
from simulator.runtime.network import Frame
from tests.consensus.builders import signed
from tests.consensus.driver import Driver
from tests.simulator.regressions import switches
from tests.simulator.regressions.scripted_simulation import (
    Perturbation,
    ScriptedSimulation,
    rival_block,
)


@pytest.mark.parametrize("way", ["cut", "filtered"])
def test_r05_retransmits_view_changes_after_healing(way: str, perturbation: Perturbation) -> None:
    """Fabric 0.6: every node sends its ViewChange once, during a partition, and never again."""
    with ScriptedSimulation(perturbation) as simulation:
        simulation.begin()
        if way == "cut":
            simulation.partition(*[{name} for name in simulation.roles])
        else:
            simulation.drop(lambda frame, packet: True)
        submission = simulation.submit(simulation.roles[1])
        simulation.submit(simulation.roles[0])
        simulation.advance(60)
        assert {simulation.view(name) for name in simulation.roles} == {1}
        simulation.heal()
        simulation.until_committed(submission, within_s=4)


class ShortCertificate(Adversary):
    """Sends ViewChanges whose certificate has too few Prepares, for a block only it prepared."""

    def consensus(self, frame: Frame, packet: Packet) -> tuple[Frame, ...]:
        message = packet.signed.message
        if packet.signed.sender != self.me or not isinstance(message, ViewChange):
            return (frame,)
        block = rival_block(self)
        invented = Prepare(message.height, message.view - 1, block.header.hash)
        own = SignedPrepare(self.me, self.sign(invented).signature)
        certificate = PreparedCertificate(invented.view, invented.block_hash, (own,))
        false = ViewChange(message.height, message.view, certificate)
        return (self.frame(frame.target, self.sign(false), block),)


def test_r06_drops_only_the_view_change_with_an_invalid_certificate(
    perturbation: Perturbation,
) -> None:
    """Concord: one invalid certificate makes the new primary give up, or hides a valid one."""
    with ScriptedSimulation(perturbation) as simulation:
        first, second, third, fourth = simulation.roles
        simulation.corrupt(fourth, ShortCertificate())
        delayed: list[Frame] = []
        cited: set[str] = set()

        def is_lost(frame: Frame, packet: Packet | None) -> bool:
            """Loses one ViewChange, so that the invalid one is among the first three to arrive."""
            message = None if packet is None else packet.signed.message
            if isinstance(message, NewView):
                cited.update(each.sender for each in message.view_changes)
            is_view_change = isinstance(message, ViewChange)
            if delayed or not is_view_change or (frame.source, frame.target) != (first, second):
                return False
            delayed.append(frame)
            return True

        simulation.drop(is_lost)
        height = simulation.begin()
        simulation.show_only(Prepare, third, height=height, view=0)
        simulation.show_only(Commit, height=height, view=0)
        submission = simulation.submit(first)
        simulation.until(lambda: simulation.prepared(third) is not None, 0.9)
        locked = simulation.prepared(third)
        simulation.until_committed(submission, within_s=10)
        assert cited == {first, second, third}
        assert simulation.block(second, height).header.hash == locked
        assert simulation.certificate(second, height).view == 1


class UnjustifiedNewView(Adversary):
    """Sends a NewView for view 1 that is justified only by `copies` of its own ViewChange."""

    def __init__(self, copies: int) -> None:
        super().__init__()
        self.copies = copies

    def consensus(self, frame: Frame, packet: Packet) -> tuple[Frame, ...]:
        message = packet.signed.message
        if packet.signed.sender != self.me or not isinstance(message, Prepare) or message.view:
            return (frame,)
        view_change = ViewChange(message.height, 1, None)
        proposal = PrePrepare(message.height, 1, message.block_hash)
        own = SignedViewChange(self.me, view_change, self.sign(view_change).signature)
        new_view = NewView(
            message.height,
            1,
            (own,) * self.copies,
            message.block_hash,
            self.sign(proposal).signature,
        )
        copies = [self.frame(frame.target, self.sign(view_change))] * self.copies
        return (self.frame(frame.target, self.sign(new_view)), *copies, frame)


@pytest.mark.parametrize("copies", [0, 1, 5])
def test_r07_ignores_an_unjustified_new_view_and_duplicate_view_changes(
    copies: int, perturbation: Perturbation
) -> None:
    """A ViewChange counts once however often it arrives, so the block is decided in view 0."""
    with ScriptedSimulation(perturbation) as simulation:
        first, second, *others = simulation.roles
        simulation.corrupt(second, UnjustifiedNewView(copies))
        simulation.begin()
        for height in (2, 3):
            simulation.commit(by=first)
            assert simulation.certificate(first, height).view == 0
        assert [simulation.requested_view(name) for name in (first, *others)] == [0, 0, 0]


def test_r08_reproposed_block_keeps_its_hash_and_proposer(
    perturbation: Perturbation,
) -> None:
    """Besu 7875: a block proposed again in a later view is rejected for its original proposer."""
    with ScriptedSimulation(perturbation) as simulation:
        first, second, third, fourth = simulation.roles
        height = simulation.begin()
        simulation.show_only(PrePrepare, height=height, view=0)
        simulation.show_only(Commit, height=height, view=1)
        submission = simulation.submit(first)
        simulation.until(lambda: all(map(simulation.prepared, (second, third, fourth))), 10)
        locked = simulation.prepared(second)
        simulation.until_committed(submission, within_s=10)
        block = simulation.block(fourth, height)
        assert block.header.hash == locked
        assert block.header.proposer == second
        assert simulation.certificate(fourth, height).view == 2


def test_r11_nodes_that_restart_in_different_views_converge(perturbation: Perturbation) -> None:
    """Polygon 187, Besu 7642: nodes that return in views 6, 9, 10 and 10 chase each other."""
    with ScriptedSimulation(perturbation) as simulation:
        views = [6, 9, 10, 10]
        simulation.rng.shuffle(views)
        for name, view in zip(simulation.roles, views, strict=True):
            view_change = ViewChange(1, view, None)
            message = SignedBy(simulation, name)(view_change)
            simulation.write_record(name, VoteRecord(1, view, view_change=message))
        simulation.start()
        # Connecting takes 0.3 s, while a capped timeout would take 8 s.
        simulation.commit(within_s=2)


class SignedBy:
    """Signs messages with a member's key."""

    def __init__(self, simulation: ScriptedSimulation, name: str) -> None:
        self._tool = Adversary()
        self._tool.attach(simulation, simulation.machines[name], simulation.rng)

    def __call__(self, message: ViewChange) -> Signed:
        return self._tool.sign(message)


class FarViewRequester(Adversary):
    """Repeatedly requests one distant view."""

    def __init__(self, view: int) -> None:
        super().__init__()
        self.view = view

    def begin(self) -> None:
        process = self.machine.process

        def request() -> None:
            if process is not None and process.alive:
                height = process.node.engine.replica.height
                self.send(ViewChange(height, self.view, None))
                self.simulation.loop.call_later(0.2, request)

        request()


def test_r12_ignores_view_requests_from_f_byzantine_nodes(perturbation: Perturbation) -> None:
    """At n = 7, two Byzantine nodes request views 50 and 1,000,000."""
    with ScriptedSimulation(perturbation, 7) as simulation:
        byzantine = simulation.roles[5:]
        for name, view in zip(byzantine, (50, 10**6), strict=True):
            simulation.corrupt(name, FarViewRequester(view))
        simulation.begin()
        for height in (2, 3, 4):
            simulation.commit(by=simulation.roles[0], within_s=1)
            assert simulation.certificate(simulation.roles[0], height).view == 0
        assert {simulation.requested_view(name) for name in simulation.roles[:5]} == {0}


def test_r12_one_honest_request_does_not_cause_a_jump_to_a_byzantine_view(
    perturbation: Perturbation,
) -> None:
    """A Byzantine node requests view 50 and an honest one view 1, so at most view 1 is joined."""
    with ScriptedSimulation(perturbation) as simulation:
        first, _, third, fourth = simulation.roles
        simulation.corrupt(fourth, FarViewRequester(50))
        simulation.begin()
        simulation.drop(
            lambda frame, packet: (
                frame.target == third and packet is not None and packet.signed.sender == first
            )
        )
        simulation.until(lambda: simulation.requested_view(third) == 1, 10)
        for _ in range(3):
            simulation.submit(first)
            simulation.advance(2)
        assert max(simulation.requested_view(name) for name in simulation.roles[:3]) == 1
        simulation.heal()
        simulation.commit()


def test_r13_memory_stays_bounded_under_votes_for_many_views_and_heights(
    perturbation: Perturbation,
) -> None:
    rng = perturbation.rng()
    n = rng.choice((4, 5, 6, 7))
    driver = Driver("a", n)
    assert all(table.limit <= 100 * n for table in driver.replica.usage())
    for _ in range(3_000):
        sender = rng.choice("bcdefg"[: n - 1])
        height, view = 1 + rng.choice((0, 0, 1, 5, 11, 10**6)), rng.randrange(1, 2**32)
        kind = rng.choice((Prepare, Commit, ViewChange))
        message = ViewChange(height, view, None)
        if kind is not ViewChange:
            message = kind(height, view, rng.randbytes(32))
        driver.take(signed(sender, message))
        for table in driver.replica.usage():
            assert table.used <= table.limit, table


def test_r16_commits_after_all_nodes_restart_during_a_view_change(
    perturbation: Perturbation,
) -> None:
    """Radix 243: all nodes restart after a timeout, and none can vote any more."""
    with ScriptedSimulation(perturbation) as simulation:
        height = simulation.begin()
        simulation.show_only((PrePrepare, NewView), height=height)
        submission = simulation.submit(simulation.roles[1])
        simulation.until(
            lambda: all(
                3 <= simulation.view(name) == simulation.requested_view(name)
                for name in simulation.roles
            )
        )
        views = {name: simulation.view(name) for name in simulation.roles}
        for name in simulation.roles:
            simulation.crash(name, simulation.rng.choice(("kept", "lost", "torn")))
        simulation.heal()
        simulation.start()
        assert {name: simulation.view(name) for name in simulation.roles} == views
        fresh = simulation.submit(simulation.roles[1], raw=submission.raw)
        simulation.until_committed(fresh)


class OneNewViewThenMute(Adversary):
    """Sends its NewView to one backup and then goes silent."""

    def __init__(self, only: str) -> None:
        super().__init__()
        self.only = only
        self.is_mute = False

    def consensus(self, frame: Frame, packet: Packet) -> tuple[Frame, ...]:
        is_new_view = isinstance(packet.signed.message, NewView)
        if is_new_view and frame.target == self.only and not self.is_mute:
            self.is_mute = True
            return (frame,)
        return () if self.is_mute or is_new_view else (frame,)


def test_r28_commits_after_the_only_recipient_of_a_new_view_restarts(
    perturbation: Perturbation,
) -> None:
    """No node has the NewView any more, so a quorum of ViewChanges must start the view's timer."""
    with ScriptedSimulation(perturbation) as simulation:
        first, second, third, _ = simulation.roles
        simulation.corrupt(second, OneNewViewThenMute(third))
        height = simulation.begin()
        simulation.show_only(PrePrepare, height=height, view=0)
        submission = simulation.submit(first)
        simulation.until(lambda: has_sent_prepare(simulation, third, height, 1), 10)
        simulation.crash(third, "torn")
        simulation.start(third)
        simulation.until_committed(submission, within_s=20)


def has_sent_prepare(simulation: ScriptedSimulation, name: str, height: int, view: int) -> bool:
    return any(
        isinstance(each, Prepare) and (each.height, each.view) == (height, view)
        for each in simulation.history.sent_messages.get(name, ())
    )


class BlockWithholder(Adversary):
    """As primary, sends its block only to `shown` and withholds its Commit and Status."""

    def __init__(self, shown: Collection[str]) -> None:
        super().__init__()
        self.shown = shown
        self.is_active = False

    def consensus(self, frame: Frame, packet: Packet) -> tuple[Frame, ...]:
        message = packet.signed.message
        if packet.signed.sender != self.me or not self.is_active:
            return (frame,)
        hidden = isinstance(message, PrePrepare) and frame.target not in self.shown
        return () if hidden or isinstance(message, Commit | Status) else (frame,)

    def outgoing(self, frame: Frame) -> Iterable[Frame]:
        is_withheld = frame.channel is Channel.BULK and self.is_active
        return () if is_withheld else super().outgoing(frame)


def test_r30_replaces_a_primary_that_always_withholds_its_commit(
    perturbation: Perturbation,
) -> None:
    """Its block is decided in view 1, so a sticky primary would cost a timeout at every height."""
    with ScriptedSimulation(perturbation) as simulation:
        first, second, third, fourth = simulation.roles
        adversary = BlockWithholder((second, third))
        simulation.corrupt(first, adversary)
        begun = simulation.begin()
        simulation.advance(3)  # Let the Status messages from before all links were up drain.
        simulation.until(lambda: all(map(simulation.needs_no_relay, simulation.roles)), 10)
        adversary.is_active = True
        honest = (second, third, fourth)
        for _ in range(5):
            simulation.commit(by=second, among=honest)
        blocks = [
            simulation.block(fourth, height)
            for height in range(begun, simulation.height(fourth) + 1)
        ]
        kept = [block for block in blocks if block.header.proposer == first]
        assert len(kept) == 1, "the Byzantine primary should get exactly one block decided"
        views = [simulation.certificate(fourth, block.header.height).view for block in blocks]
        assert sum(view > 0 for view in views) <= 2


class SelectiveProver(BlockWithholder):
    """Sends its block to some nodes and proof of the decision to the others; serves no blocks."""

    def consensus(self, frame: Frame, packet: Packet) -> tuple[Frame, ...]:
        is_own = packet.signed.sender == self.me and self.is_active
        if is_own and isinstance(packet.signed.message, Status):
            return () if frame.target in self.shown else (frame,)
        return super().consensus(frame, packet)


@pytest.mark.parametrize("then", ["keeps running", "crashes"])
def test_r35_fetches_a_certified_block_that_its_proposer_withholds(
    then: str, perturbation: Perturbation
) -> None:
    """Tendermint 861: a node that knows a height is decided stops voting and waits for the block.

    The others wait for its vote, so it must fetch the block by hash from nodes that have not
    decided.
    """
    with ScriptedSimulation(perturbation) as simulation:
        first, second, third, fourth = simulation.roles
        adversary = SelectiveProver((second, third))
        simulation.corrupt(first, adversary)
        simulation.begin()
        simulation.advance(3)
        simulation.until(lambda: all(map(simulation.needs_no_relay, simulation.roles)), 10)
        adversary.is_active = True
        # Drop the ViewChanges that carry the block; their retransmissions do not carry it.
        simulation.drop(
            lambda frame, packet: (
                frame.target == fourth and packet is not None and packet.block is not None
            )
        )
        submission = simulation.submit(second)
        simulation.until(lambda: phase(simulation, fourth) == "syncing", 10)
        simulation.until(lambda: simulation.view(second) == simulation.view(third) == 1, 10)
        if then == "crashes":
            simulation.crash(first)
        honest = (second, third, fourth)
        simulation.until_committed(submission, honest, within_s=7)


def phase(simulation: ScriptedSimulation, name: str) -> str:
    process = simulation.machines[name].process
    assert process is not None, f"{name} is down"
    return process.node.engine.replica.phase


@switches.cases(
    (
        "r05 cut",
        partial(test_r05_retransmits_view_changes_after_healing, "cut"),
        switches.never_retransmits,
        0,
    ),
    (
        "r05 filtered",
        partial(test_r05_retransmits_view_changes_after_healing, "filtered"),
        switches.never_retransmits,
        0,
    ),
    (
        "r06",
        test_r06_drops_only_the_view_change_with_an_invalid_certificate,
        switches.any_view_change_is_sound,
        1,
    ),
    *(
        (
            f"r07, {copies} copies",
            partial(test_r07_ignores_an_unjustified_new_view_and_duplicate_view_changes, copies),
            switches.replaced(
                switches.replica_module, "is_valid_new_view", switches.constantly(True)
            ),
            0,
        )
        for copies in (0, 1, 5)
    ),
    (
        "r08",
        test_r08_reproposed_block_keeps_its_hash_and_proposer,
        switches.every_proposal_is_fresh,
        0,
    ),
    ("r11", test_r11_nodes_that_restart_in_different_views_converge, switches.never_jumps, 0),
    ("r12", test_r12_ignores_view_requests_from_f_byzantine_nodes, switches.jumps_for_anyone, 0),
    (
        "r12 one more",
        test_r12_one_honest_request_does_not_cause_a_jump_to_a_byzantine_view,
        switches.jumps_to_the_highest,
        0,
    ),
    (
        "r13",
        test_r13_memory_stays_bounded_under_votes_for_many_views_and_heights,
        switches.keeps_every_view,
        0,
    ),
    (
        "r16",
        test_r16_commits_after_all_nodes_restart_during_a_view_change,
        switches.starts_from_nothing,
        0,
    ),
    (
        "r28",
        test_r28_commits_after_the_only_recipient_of_a_new_view_restarts,
        switches.starts_timer_only_on_new_view,
        0,
    ),
    (
        "r30",
        test_r30_replaces_a_primary_that_always_withholds_its_commit,
        switches.never_deposes,
        0,
    ),
    *(
        (
            f"r35 {then}",
            partial(test_r35_fetches_a_certified_block_that_its_proposer_withholds, then),
            switches.never_insists,
            0,
        )
        for then in ("keeps running", "crashes")
    ),
)
def test_regression_fails_without_its_rule(
    case: switches.Case, monkeypatch: pytest.MonkeyPatch
) -> None:
    switches.assert_fails(case, monkeypatch)
