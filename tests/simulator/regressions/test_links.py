"""Lossy or one-way links and false height claims: R20 to R23, R29, R32 and R34."""

from functools import partial

import pytest
from msgspec.structs import replace

from chain.certificate import Certificate, Commit, Seal
from consensus.messages import Packet, Prepare, PrePrepare, Status
from simulator.adversary import Adversary
from simulator.runtime.network import Frame
from tests.simulator.regressions import switches
from tests.simulator.regressions.scripted_simulation import Perturbation, ScriptedSimulation


class OneHeightAhead(Adversary):
    """As primary, sends the victim a block for the next height instead of the current one."""

    def __init__(self, victim: str) -> None:
        super().__init__()
        self.victim = victim
        self.ahead: set[bytes] = set()

    def consensus(self, frame: Frame, packet: Packet) -> tuple[Frame, ...]:
        message, block = packet.signed.message, packet.block
        if packet.signed.sender != self.me or not isinstance(message, PrePrepare):
            return (frame,)
        if frame.target != self.victim or block is None:
            return (frame,)
        header = replace(
            block.header,
            height=block.header.height + 1,
            parent_hash=block.header.hash,
            timestamp_ms=block.header.timestamp_ms + 1,
        )
        ahead = replace(block, header=header)
        self.ahead.add(header.hash)
        proposal = PrePrepare(header.height, 0, header.hash)
        return (
            self.frame(frame.target, self.sign(proposal), ahead),
            self.frame(frame.target, self.sign(Prepare(header.height, 0, header.hash))),
            self.frame(frame.target, self.sign(Commit(header.height, 0, header.hash))),
        )


def test_r20_backup_ignores_a_proposal_for_the_next_height(
    perturbation: Perturbation,
) -> None:
    """ByzzFuzz: a backup executes the block at height+1 before or without the one at its height."""
    with ScriptedSimulation(perturbation) as simulation:
        first, second, third, fourth = simulation.roles
        adversary = OneHeightAhead(fourth)
        simulation.corrupt(first, adversary)
        simulation.begin()
        for cut in ((), (second,), (second, third)):
            for name in cut:
                simulation.cut_one_way(name, fourth)
            simulation.submit(second)
            simulation.advance(4)
            simulation.heal()
        simulation.commit(by=second)
        assert adversary.ahead
        decided = {
            committed.block.header.hash
            for (name, _), times in simulation.history.commits.items()
            for committed in times
            if name != first
        }
        assert not decided & adversary.ahead
        voted = {
            getattr(messages, "block_hash", b"")
            for messages in simulation.history.sent_messages[fourth]
        }
        assert not voted & adversary.ahead


@pytest.mark.parametrize("role", [0, 2])
def test_r21_node_that_cannot_receive_does_not_disrupt_the_others(
    role: int, perturbation: Perturbation
) -> None:
    """The node times out alone. As a backup it must cause no view change, and as primary one."""
    with ScriptedSimulation(perturbation) as simulation:
        deaf = simulation.roles[role]
        begun = simulation.begin()
        simulation.drop(lambda frame, packet: frame.target == deaf)
        if role == 0:
            simulation.submit(deaf)
        others = [name for name in simulation.roles if name != deaf]
        simulation.advance(20)
        for _ in range(4):
            simulation.commit(among=others, within_s=4)
        above = [
            height
            for height in range(begun, simulation.height(others[0]) + 1)
            if simulation.certificate(others[0], height).view > 0
        ]
        assert len(above) <= (2 if role == 0 else 0)
        assert all(simulation.requested_view(name) <= 1 for name in simulation.roles)


def test_r22_commits_once_when_catch_up_races_with_a_decision(perturbation: Perturbation) -> None:
    """SmartBFT 622: a block is delivered twice if it arrives together with its Commits."""
    with ScriptedSimulation(perturbation) as simulation:
        first, late = simulation.roles[0], simulation.roles[3]
        begun = simulation.begin()
        for _ in range(6):
            held: list[Frame] = []

            def hold(frame: Frame, packet: Packet | None, held: list[Frame] = held) -> bool:
                is_held = frame.target == late and not (
                    packet is not None and isinstance(packet.signed.message, PrePrepare | Prepare)
                )
                if is_held:
                    held.append(frame)
                return is_held

            simulation.drop(hold)
            others = [name for name in simulation.roles if name != late]
            submission = simulation.submit(first)
            simulation.until_committed(submission, others)
            simulation.advance(simulation.rng.choice((0.0, 0.3, 1.2, 3.1)))
            simulation.heal()
            for frame in held:
                process = simulation.machines[frame.source].process
                assert process is not None
                simulation.network.inject(process.endpoint, frame)
            simulation.until_committed(submission)
        for height in range(begun, begun + 6):
            for name in simulation.roles:
                assert len(simulation.history.commits[name, height]) == 1


def test_r22_commits_once_when_a_view_change_races_with_commits(perturbation: Perturbation) -> None:
    """SmartBFT 663: the Commits arrive after the node has requested the next view."""
    with ScriptedSimulation(perturbation) as simulation:
        first, _, _, late = simulation.roles
        height = simulation.begin()
        held: list[Frame] = []
        is_over: list[bool] = []

        def hold(frame: Frame, packet: Packet | None) -> bool:
            message = packet.signed.message if packet is not None else None
            if frame.target != late or not (
                message is None or isinstance(message, Commit | Status)
            ):
                return False
            if isinstance(message, Commit) and is_over:
                return False
            held.append(frame)
            return True

        simulation.drop(hold)
        simulation.submit(first)
        simulation.until(lambda: simulation.requested_view(late) == 1, 10)
        assert simulation.height(late) == height - 1
        is_over.append(True)
        for frame in held.copy():
            process = simulation.machines[frame.source].process
            assert process is not None
            simulation.network.inject(process.endpoint, frame)
        simulation.until(lambda: simulation.height(late) == height, 2)
        simulation.heal()
        simulation.commit()
        assert len(simulation.history.commits[late, height]) == 1


class FalseStatus(Adversary):
    """Sends Status messages with a false height or invalid seals, as selected by `lie`."""

    def __init__(self, lie: str) -> None:
        super().__init__()
        self.lie = lie

    def consensus(self, frame: Frame, packet: Packet) -> tuple[Frame, ...]:
        message = packet.signed.message
        if packet.signed.sender != self.me or not isinstance(message, Status):
            return (frame,)
        tip = message.tip
        if tip is None:
            return (frame,)
        seals = tip.seals
        match self.lie:
            case "lowered":
                lie = replace(message, height=1 + self.rng.randrange(2), tip=None)
            case "strangers":
                strangers = (replace(seal, validator=f"x{seal.validator}") for seal in seals)
                lie = _claim(message, 1, tuple(strangers))
            case "old":
                strangers = (replace(seal, validator=f"x{seal.validator}") for seal in seals)
                lie = _claim(message, 0, tuple(strangers))
            case "repeated":
                lie = _claim(message, 1, seals[:1] * 3)
            case "oversize":
                lie = _claim(message, 1, seals[:1] * 101)
            case _:
                lie = _claim(message, 1_000, seals)
        return (self.frame(frame.target, self.sign(lie)),)


def _claim(status: Status, heights: int, seals: tuple[Seal, ...]) -> Status:
    """Returns `status` with a forged tip that is `heights` further ahead."""
    tip = Certificate(status.height - 1 + heights, 0, b"\7" * 32, seals)
    return replace(status, height=tip.height + 1, tip=tip)


@pytest.mark.parametrize("lie", ["lowered", "strangers", "repeated", "oversize"])
def test_r23_tolerates_a_peer_with_a_false_height_or_invalid_seals(
    lie: str, perturbation: Perturbation
) -> None:
    """In other systems these cause index errors, memory exhaustion or stalled peers."""
    with ScriptedSimulation(perturbation) as simulation:
        first, _, _, byzantine = simulation.roles
        simulation.corrupt(byzantine, FalseStatus(lie))
        begun = simulation.begin()
        for _ in range(4):
            simulation.commit(by=first, within_s=5)
            simulation.advance(3)
        honest = simulation.roles[:3]
        assert {
            simulation.certificate(first, height).view for height in range(begun, begun + 4)
        } == {0}
        penalized = {member for by, member, _ in simulation.history.penalties if by in honest}
        assert penalized == (set() if lie == "lowered" else {byzantine})


def test_r23_does_not_penalize_the_relayer_of_a_false_status(
    perturbation: Perturbation,
) -> None:
    """The relayers are too far ahead to verify the claim, so only its author may be penalized."""
    with ScriptedSimulation(perturbation) as simulation:
        first, second, late, byzantine = simulation.roles
        simulation.corrupt(byzantine, FalseStatus("old"))
        simulation.begin()
        simulation.network.block([(byzantine, late), (late, byzantine)], abrupt=True)
        simulation.drop(
            lambda frame, packet: (
                frame.target == late and (packet is None or packet.signed.sender != byzantine)
            )
        )
        simulation.commit(by=first, among=(first, second))
        simulation.until(lambda: any(by == late for by, _, _ in simulation.history.penalties), 15)
        assert {member for _, member, _ in simulation.history.penalties} == {byzantine}
        simulation.heal()
        simulation.commit(by=first)


def test_r32_ignores_certificates_for_far_heights(perturbation: Perturbation) -> None:
    """Their validators are unknown, so no node may stop voting in order to catch up."""
    with ScriptedSimulation(perturbation) as simulation:
        first, _, _, byzantine = simulation.roles
        simulation.corrupt(byzantine, FalseStatus("far"))
        begun = simulation.begin()
        for _ in range(4):
            simulation.commit(by=first, within_s=5)
            simulation.advance(3)
        assert {
            simulation.certificate(first, height).view for height in range(begun, begun + 4)
        } == {0}


def test_r29_commits_over_a_broken_link_with_lossy_relays(
    perturbation: Perturbation,
) -> None:
    """Every vote is needed and some arrive only by relay, so retransmissions must be relayed
    too."""
    with ScriptedSimulation(perturbation) as simulation:
        first, second, third, dead = simulation.roles
        simulation.begin()
        simulation.crash(dead)
        simulation.cut_one_way(first, second)
        simulation.cut_one_way(second, first)
        simulation.advance(14)
        simulation.drop(
            lambda frame, packet: (
                packet is not None
                and frame.source != packet.signed.sender
                and simulation.rng.random() < 0.5
            )
        )
        for _ in range(4):
            simulation.commit(by=third, within_s=40)


@pytest.mark.slow
def test_r34_commits_promptly_after_a_long_idle_isolation(
    perturbation: Perturbation,
) -> None:
    """A node isolated for ten minutes must not race through the views.

    When it returns and two primaries stop, a commit takes one timeout for each, plus one more.
    """
    with ScriptedSimulation(perturbation, 7) as simulation:
        first, second, *_, isolated = simulation.roles
        simulation.begin()
        simulation.isolate(isolated)
        simulation.advance(600 if perturbation.seed == 0 else 60)
        assert simulation.requested_view(isolated) <= 1
        simulation.crash(first)
        simulation.crash(second)
        simulation.heal()
        rest = simulation.roles[2:]
        submission = simulation.submit(rest[0])
        base_s = simulation.genesis.parameters.timeout_base_ms / 1_000
        assert simulation.until_committed(submission, rest) <= base_s * (1 + 2 + 4) + 0.5


@switches.cases(
    (
        "r20",
        test_r20_backup_ignores_a_proposal_for_the_next_height,
        switches.executes_out_of_order,
        0,
    ),
    (
        "r21 primary",
        partial(test_r21_node_that_cannot_receive_does_not_disrupt_the_others, 0),
        switches.races_alone,
        0,
    ),
    (
        "r21 backup",
        partial(test_r21_node_that_cannot_receive_does_not_disrupt_the_others, 2),
        switches.jumps_for_anyone,
        0,
    ),
    (
        "r22 sync",
        test_r22_commits_once_when_catch_up_races_with_a_decision,
        switches.commits_twice,
        0,
    ),
    (
        "r22 view change",
        test_r22_commits_once_when_a_view_change_races_with_commits,
        switches.ignores_commits_after_view_change,
        0,
    ),
    *(
        (
            f"r23 {lie}",
            partial(test_r23_tolerates_a_peer_with_a_false_height_or_invalid_seals, lie),
            switches.trusts_certificates,
            0,
        )
        for lie in ("strangers", "repeated")
    ),
    ("r29", test_r29_commits_over_a_broken_link_with_lossy_relays, switches.never_relays, 0),
    ("r32", test_r32_ignores_certificates_for_far_heights, switches.trusts_far_heights, 0),
    ("r34", test_r34_commits_promptly_after_a_long_idle_isolation, switches.races_alone, 1),
)
def test_regression_fails_without_its_rule(
    case: switches.Case, monkeypatch: pytest.MonkeyPatch
) -> None:
    switches.assert_fails(case, monkeypatch)
