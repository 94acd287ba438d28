"""View changes that never came, came too often, or forgot something.

R5 to R8, R11 to R13, R16, R28, R30, R35 of the catalogue. In a `roles` the first is the primary of
view 0, the second of view 1, and so on.
"""

from collections.abc import Collection, Iterable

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
from tests.consensus.forms import signed
from tests.consensus.seat import Seat
from tests.simulator.regressions.scripted_simulation import (
    Perturbation,
    ScriptedSimulation,
    rival_block,
)


@pytest.mark.parametrize("way", ["cut", "filtered"])
def test_r05_view_changes_sent_once_into_a_cut_network(
    way: str, perturbation: Perturbation
) -> None:
    """Fabric 0.6: everyone sends the view change once, into a cut network, and nobody ever again.
    Here they go out again after healing, on new links as on old ones."""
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
    """Its view changes carry a prepared certificate of too few Prepares, all of them genuine, for
    a valid block that nobody else prepared."""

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


def test_r06_one_invalid_prepared_certificate_among_the_view_changes(
    perturbation: Perturbation,
) -> None:
    """Concord: one invalid certificate makes the new primary give up, or hides a valid one. Here it
    is dropped singly, and what another prepared is proposed again."""
    with ScriptedSimulation(perturbation) as simulation:
        first, second, third, fourth = simulation.roles
        simulation.corrupt(fourth, ShortCertificate())
        height = simulation.begin()
        simulation.show_only(Prepare, third, height=height, view=0)
        simulation.show_only(Commit, height=height, view=0)
        submission = simulation.submit(first)
        simulation.until(lambda: simulation.prepared(third) is not None, 0.9)
        locked = simulation.prepared(third)
        simulation.until_committed(submission, within_s=10)
        assert simulation.block(second, height).header.hash == locked
        assert simulation.certificate(second, height).view == 1


class UnjustifiedNewView(Adversary):
    """Sends a NewView for view 1 as soon as a proposal comes, on the strength of its own
    ViewChange, once or five times over."""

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
def test_r07_a_lone_new_view_and_one_view_change_five_times(
    copies: int, perturbation: Perturbation
) -> None:
    """A NewView that nobody asked for is ignored; a ViewChange counts once however often it comes.
    The block is decided in view 0."""
    with ScriptedSimulation(perturbation) as simulation:
        first, second, *others = simulation.roles
        simulation.corrupt(second, UnjustifiedNewView(copies))
        simulation.begin()
        for height in (2, 3):
            simulation.commit(by=first)
            assert simulation.certificate(first, height).view == 0
        assert [simulation.requested_view(name) for name in (first, *others)] == [0, 0, 0]


def test_r08_a_block_proposed_again_keeps_its_hash_and_its_proposer(
    perturbation: Perturbation,
) -> None:
    """Besu 7875: prepared in view 1, Commits lost, proposed again by the primary of view 2, and
    refused, for the proposer in the header is another. Here it is accepted, its hash unchanged."""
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


def test_r11_nodes_come_back_in_different_views(perturbation: Perturbation) -> None:
    """Polygon 187, Besu 7642: the quorum was lost for hours, the nodes come back in views 6, 9, 10
    and 10, and chase each other. Here they join the highest
    at once and commit, well within one capped time-out of meeting."""
    with ScriptedSimulation(perturbation) as simulation:
        views = [6, 9, 10, 10]
        simulation.rng.shuffle(views)
        for name, view in zip(simulation.roles, views, strict=True):
            view_change = ViewChange(1, view, None)
            message = SignedBy(simulation, name)(view_change)
            simulation.write_record(name, VoteRecord(1, view, view_change=message))
        simulation.start()
        # Connections take 0.3 s; a capped time-out would take 8.
        simulation.commit(within_s=2)


class SignedBy:
    """The pen of a member."""

    def __init__(self, simulation: ScriptedSimulation, name: str) -> None:
        self._tool = Adversary()
        self._tool.attach(simulation, simulation.machines[name], simulation.rng)

    def __call__(self, message: ViewChange) -> Signed:
        return self._tool.sign(message)


class FarViewRequester(Adversary):
    """Asks for one and the same far view, again and again."""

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


def test_r12_f_byzantine_members_ask_for_different_views(perturbation: Perturbation) -> None:
    """f liars want view 50 and view 1,000,000 at n = 7: nobody moves."""
    with ScriptedSimulation(perturbation, 7) as simulation:
        byzantine = simulation.roles[5:]
        for name, view in zip(byzantine, (50, 10**6), strict=True):
            simulation.corrupt(name, FarViewRequester(view))
        simulation.begin()
        for height in (2, 3, 4):
            simulation.commit(by=simulation.roles[0], within_s=1)
            assert simulation.certificate(simulation.roles[0], height).view == 0
        assert {simulation.requested_view(name) for name in simulation.roles[:5]} == {0}


def test_r12_one_honest_member_more_takes_nobody_to_the_view_that_the_liar_wants(
    perturbation: Perturbation,
) -> None:
    """A liar wants view 50, an honest one, which does not hear the primary, view 1: at most view 1
    is joined."""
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


def test_r13_votes_for_endless_distinct_views_and_heights(perturbation: Perturbation) -> None:
    """A liar asks for ever another view and votes at ever other heights: memory stays O(n)."""
    rng = perturbation.rng()
    n = rng.choice((4, 5, 6, 7))
    seat = Seat("a", n)
    assert all(table.limit <= 100 * n for table in seat.replica.usage())
    for _ in range(3_000):
        sender = rng.choice("bcdefg"[: n - 1])
        height, view = 1 + rng.choice((0, 0, 1, 5, 11, 10**6)), rng.randrange(1, 2**32)
        kind = rng.choice((Prepare, Commit, ViewChange))
        message = ViewChange(height, view, None)
        if kind is not ViewChange:
            message = kind(height, view, rng.randbytes(32))
        seat.take(signed(sender, message))
        for table in seat.replica.usage():
            assert table.used <= table.limit, table


def test_r16_a_quorum_timed_out_and_all_restart(perturbation: Perturbation) -> None:
    """Radix 243: after a time-out of the quorum everyone restarts, and nobody can vote any more.
    Here they continue in the view that was persisted, and commit."""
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
    """Its NewView reaches one backup only; then it says nothing any more."""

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


def test_r28_a_new_view_reached_one_backup_which_voted_and_restarted(
    perturbation: Perturbation,
) -> None:
    """The one that voted has no NewView in its second life, the others never had it, the sender is
    mute: who starts the timer? Here it runs for a quorum in the view, and they commit."""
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
    """As primary it shows its block to `shown` only, and never tells that it commits, or did."""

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


def test_r30_the_sticky_primary_withholds_its_commit_at_every_height(
    perturbation: Perturbation,
) -> None:
    """It shows its block to two of three: each height is decided in view 1 with its block, so it
    would lead again, and cost a time-out each. Here it is deposed after the first."""
    with ScriptedSimulation(perturbation) as simulation:
        first, second, third, fourth = simulation.roles
        adversary = BlockWithholder((second, third))
        simulation.corrupt(first, adversary)
        begun = simulation.begin()
        simulation.advance(
            3
        )  # no Status of the time when links were missing is on its way any more
        simulation.until(lambda: all(map(simulation.relays_to_nobody, simulation.roles)), 10)
        adversary.is_active = True
        honest = (second, third, fourth)
        for _ in range(5):
            simulation.commit(by=second, among=honest)
        blocks = [
            simulation.block(fourth, height)
            for height in range(begun, simulation.height(fourth) + 1)
        ]
        kept = [block for block in blocks if block.header.proposer == first]
        assert len(kept) == 1, "it got its block decided once"
        views = [simulation.certificate(fourth, block.header.height).view for block in blocks]
        assert sum(view > 0 for view in views) <= 2


class SelectiveProver(BlockWithholder):
    """Shows its block to some and proves to the others that it is decided; gives nobody a block."""

    def consensus(self, frame: Frame, packet: Packet) -> tuple[Frame, ...]:
        is_own = packet.signed.sender == self.me and self.is_active
        if is_own and isinstance(packet.signed.message, Status):
            return () if frame.target in self.shown else (frame,)
        return super().consensus(frame, packet)


@pytest.mark.parametrize("then", ["goes on", "is gone"])
def test_r35_a_certificate_without_its_block(then: str, perturbation: Perturbation) -> None:
    """Tendermint 861: who knows that a height is decided votes there no more, and waits for a block
    that nobody will give, while the others wait for this very vote. Here the block is fetched by
    its hash from those who hold it undecided."""
    with ScriptedSimulation(perturbation) as simulation:
        first, second, third, fourth = simulation.roles
        adversary = SelectiveProver((second, third))
        simulation.corrupt(first, adversary)
        simulation.begin()
        simulation.advance(3)
        simulation.until(lambda: all(map(simulation.relays_to_nobody, simulation.roles)), 10)
        adversary.is_active = True
        # The view changes that bring the block are lost; they are repeated without it.
        simulation.drop(
            lambda frame, packet: (
                frame.target == fourth and packet is not None and packet.block is not None
            )
        )
        submission = simulation.submit(second)
        simulation.until(lambda: phase(simulation, fourth) == "syncing", 10)
        simulation.until(lambda: simulation.view(second) == simulation.view(third) == 1, 10)
        if then == "is gone":
            simulation.crash(first)
        honest = (second, third, fourth)
        simulation.until_committed(submission, honest, within_s=7)


def phase(simulation: ScriptedSimulation, name: str) -> str:
    process = simulation.machines[name].process
    assert process is not None, f"{name} is down"
    return process.node.engine.replica.phase
