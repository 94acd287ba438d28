"""Scripted runs that steer a network into the state in which one broken rule matters.

The seed still varies all delays. On unpatched code, every script passes with every seed and ends by
requiring the network to make progress.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import Final, Literal

from chain.certificate import Commit
from consensus.messages import Message, Packet, Prepare, PrePrepare, ViewChange
from simulator.adversary import Adversary
from simulator.checks.invariants import INVARIANTS
from simulator.checks.observers import Observer
from simulator.cluster import Violation
from simulator.faults.adversaries import CertificateHider, SelectiveSender
from simulator.faults.counterfeits import Counterfeiter
from simulator.run import DecisionViews, Outcome, conclude, require_liveness
from simulator.runtime.network import Frame, NetworkConditions
from simulator.simulation import NotReached, Simulation
from tests.simulator.seeded_bugs.adversaries import (
    Fabricator,
    FarViewRequester,
    FutureVoter,
    Impersonator,
    SerialEquivocator,
    SinglePrepareClaimer,
    TimestampShifter,
    Usurper,
)
from tests.simulator.seeded_bugs.bug import Play

LOSSY_S: Final = 60.0
"""The time limit for a block while 30% of frames are lost."""
Invariants = Iterable[Callable[[], Observer]]
Script = Callable[[Simulation, DecisionViews], None]
HOUR_MS: Final = 3_600_000
FAST_PPM: Final = 50_000
"""A clock drift that makes a node's timers expire before those of the others."""


def scripted(
    script: Script,
    n: int = 4,
    adversaries: Callable[[], Mapping[str, Adversary]] = dict,
    invariants: Invariants = INVARIANTS,
    standbys: int = 0,
) -> Play:
    """Returns a function that runs `script` with a seed in a simulation of `n` validators."""

    def play(seed: int) -> Outcome:
        outcome, views = Outcome(seed, n), DecisionViews()
        with Simulation(
            n,
            seed,
            byzantine=adversaries(),
            observers=(views,),
            invariants=invariants,
            standbys=standbys,
        ) as simulation:
            try:
                script(simulation, views)
            except NotReached as late:
                outcome.harness_error = f"the script did not reach its state: {late}"
            except Violation as violation:
                outcome.invariant, outcome.violation = violation.invariant, str(violation)
                outcome.last = list(map(str, simulation.trace.last()))
            conclude(simulation, outcome)
        return outcome

    return play


def best_of(play: Play, count: int) -> Play:
    """Returns a function that tries `count` seeds per seed and stops at the first failure."""

    def play_all(seed: int) -> Outcome:
        for each in range(seed * count, (seed + 1) * count):
            outcome = play(each)
            if not outcome.passed:
                break
        return outcome

    return play_all


def lose(
    simulation: Simulation,
    kind: type[Message],
    *,
    view: int,
    of: Iterable[str] = (),
    to: Iterable[str] = (),
) -> None:
    """Drops messages of `kind` and `view` until healing, optionally only `of` or `to` some
    nodes."""
    authors = frozenset(of) or frozenset(simulation.names)
    targets = frozenset(to) or frozenset(simulation.names)

    def is_lost(frame: Frame, packet: Packet | None) -> bool:
        if packet is None or frame.target not in targets or packet.signed.sender not in authors:
            return False
        message = packet.signed.message
        return isinstance(message, kind) and message.view == view

    simulation.drop(is_lost)


def hold(simulation: Simulation, kind: type[Message], view: int) -> list[Frame]:
    """Diverts messages of `kind` and `view` into the returned list, for `release` to deliver."""
    held: list[Frame] = []

    def is_held(frame: Frame, packet: Packet | None) -> bool:
        if packet is None:
            return False
        message = packet.signed.message
        if not isinstance(message, kind) or message.view != view:
            return False
        held.append(frame)
        return True

    simulation.drop(is_held)
    return held


def release(simulation: Simulation, held: list[Frame]) -> None:
    """Delivers the frames that `hold` diverted."""
    for frame in held:
        process = simulation.machines[frame.source].process
        assert process is not None, "the sender must be running"
        simulation.network.inject(process.endpoint, frame)


def have_sent(simulation: Simulation, kind: type[Message], view: int, names: Iterable[str]) -> bool:
    """Returns whether all of `names` have sent a message of `kind` in `view`."""
    for name in names:
        process = simulation.machines[name].process
        own = process.node.engine.replica._state.own if process is not None else {}
        if kind not in own or own[kind].message.view != view:
            return False
    return True


def honest(simulation: Simulation) -> list[str]:
    return [name for name, machine in simulation.machines.items() if machine.honest]


def require_progress(simulation: Simulation, views: DecisionViews) -> None:
    """Requires the honest nodes to commit a new transaction while adversaries keep running."""
    require_liveness(simulation, honest(simulation), views)


def start_connected(simulation: Simulation) -> None:
    """Starts all nodes and lets them connect."""
    simulation.start()
    simulation.advance(1)


# Scripts with a view change after a block could have been decided


def locked_by_all(simulation: Simulation, views: DecisionViews) -> None:
    """Lets all honest nodes prepare in view 0 and drops every Commit, forcing a view change."""
    start_connected(simulation)
    lose(simulation, Commit, view=0)
    simulation.submit("a")
    simulation.until(lambda: have_sent(simulation, Commit, 0, honest(simulation)))
    simulation.until(lambda: all(simulation.view(name) > 0 for name in honest(simulation)))
    simulation.heal()
    require_progress(simulation, views)


def locked_by_two(simulation: Simulation, views: DecisionViews) -> None:
    """Lets two honest nodes prepare a Byzantine primary's block, then jump to the next view.

    The primary and the node that never saw the block request that view first.
    """
    for name in ("a", "d"):
        simulation.machines[name].clock.drift_ppm = FAST_PPM
    start_connected(simulation)
    lose(simulation, PrePrepare, view=0, to="d")
    lose(simulation, Commit, view=0)
    simulation.submit("a")
    simulation.until(lambda: have_sent(simulation, Commit, 0, "bc"))
    simulation.until(lambda: all(simulation.view(name) > 0 for name in honest(simulation)))
    simulation.heal()
    require_progress(simulation, views)


def prepared_twice(simulation: Simulation, views: DecisionViews) -> None:
    """Lets d alone prepare a block in view 0, and the others another in view 1.

    Neither is decided. In view 2, a is down and d is reconnected.
    """
    start_connected(simulation)
    lose(simulation, Prepare, view=0, to="abc")
    lose(simulation, Commit, view=0)
    lose(simulation, Commit, view=1)
    simulation.submit("a")
    simulation.until(lambda: have_sent(simulation, Commit, 0, "d"))
    simulation.isolate("d", abrupt=True)
    simulation.until(lambda: have_sent(simulation, Commit, 1, "abc"))
    simulation.crash("a")
    simulation.until(lambda: simulation.view("b") == simulation.view("c") == 2)
    simulation.heal()
    require_progress_without(simulation, views, "a")


def require_progress_without(simulation: Simulation, views: DecisionViews, *down: str) -> None:
    """Requires the honest nodes other than `down` to commit a new transaction."""
    require_liveness(simulation, [name for name in honest(simulation) if name not in down], views)


def two_commits(simulation: Simulation, views: DecisionViews) -> None:
    """Lets all nodes prepare but delivers only two Commits, each in duplicate."""
    start_connected(simulation)
    simulation.network.conditions = replace(simulation.network.conditions, duplicates=1.0)
    lose(simulation, Commit, view=0, of="cd")
    simulation.submit("a")
    simulation.until(lambda: have_sent(simulation, Commit, 0, "ab"))
    simulation.advance(0.5)
    simulation.heal()
    require_progress(simulation, views)


def two_commits_twice(simulation: Simulation, views: DecisionViews) -> None:
    """Lets all nodes prepare a block in views 0 and 1, and delivers one Commit from each view."""
    start_connected(simulation)
    lose(simulation, Commit, view=0, of="bcd")
    lose(simulation, Commit, view=1, of="abc")
    simulation.submit("a")
    simulation.until(lambda: have_sent(simulation, Commit, 1, "abcd"))
    simulation.advance(0.5)
    simulation.heal()
    require_progress(simulation, views)


def restarted(simulation: Simulation, views: DecisionViews) -> None:
    """Restarts the primary between its proposal and the decision, and gives it new work."""
    start_connected(simulation)
    lose(simulation, Commit, view=0)
    simulation.submit("a")
    simulation.until(lambda: have_sent(simulation, Commit, 0, "b"))
    simulation.crash("a")
    simulation.start("a")
    simulation.submit("a")
    simulation.advance(2)
    simulation.heal()
    require_progress(simulation, views)


def restarted_in_view_1(simulation: Simulation, views: DecisionViews) -> None:
    """Restarts the first primary after it requested view 1, and gives it new work."""
    start_connected(simulation)
    lose(simulation, Prepare, view=0)
    simulation.submit("a")
    simulation.until(lambda: all(simulation.view(name) == 1 for name in simulation.names))
    lose(simulation, Commit, view=1)
    simulation.advance(0.1)
    simulation.crash("a")
    simulation.start("a")
    simulation.submit("a")
    simulation.advance(1)
    simulation.heal()
    require_progress(simulation, views)


def disk_lost(what: Literal["data", "all"]) -> Script:
    """Restarts the first primary with a wiped disk and new work, and delays its catch-up."""

    def script(simulation: Simulation, views: DecisionViews) -> None:
        start_connected(simulation)
        for height in (1, 2):
            simulation.submit("a")
            simulation.until(lambda height=height: min(simulation.heights().values()) == height)
        simulation.crash("a")
        simulation.wipe("a", what)
        simulation.drop(lambda frame, packet: packet is None and frame.target == "a")
        simulation.start("a")
        simulation.submit("a")
        simulation.advance(2)
        simulation.heal()
        require_progress(simulation, views)

    return script


def restored_copy(simulation: Simulation, views: DecisionViews) -> None:
    """Rolls a backup's disk back to before heights that needed its vote."""
    start_connected(simulation)
    simulation.back_up("b")
    simulation.crash("d")
    for height in (1, 2):
        simulation.submit("a")
        simulation.until(lambda height=height: simulation.height("b") == height)
    simulation.crash("b")
    simulation.restore_backup("b", "image")
    simulation.start("b", "d")
    simulation.until(lambda: simulation.height("b") == 2)
    require_progress(simulation, views)


def late_prepares(simulation: Simulation, views: DecisionViews) -> None:
    """Delays all Prepares until every node has left their view."""
    start_connected(simulation)
    held = hold(simulation, Prepare, 0)
    simulation.submit("a")
    simulation.until(lambda: all(simulation.view(name) == 1 for name in simulation.names))
    simulation.heal()
    release(simulation, held)
    require_progress(simulation, views)


def learns_by_catching_up(simulation: Simulation, views: DecisionViews) -> None:
    """Makes a node that was down catch up with only the Byzantine node responding."""
    start_connected(simulation)
    simulation.crash("d")
    submission = simulation.submit("b")
    simulation.until(lambda: submission.state == "acknowledged")
    simulation.drop(lambda frame, packet: packet is None and frame.source in "bc")
    simulation.start("d")
    simulation.advance(15)
    simulation.heal()
    require_progress(simulation, views)


hidden_certificate = scripted(locked_by_two, adversaries=lambda: {"a": CertificateHider()})
all_locked = scripted(locked_by_all)
two_certificates = scripted(prepared_twice)
bare_usurper = scripted(locked_by_all, adversaries=lambda: {"b": Usurper(bare=True)})
unproven_usurper = scripted(locked_by_all, adversaries=lambda: {"b": Usurper(bare=False)})
mixed_views = scripted(two_commits_twice)
restarted_primary = scripted(restarted)
restarted_later = scripted(restarted_in_view_1)
data_lost = scripted(disk_lost("data"))
all_lost = scripted(disk_lost("all"))
old_copy = scripted(restored_copy)
duplicate_commits = scripted(two_commits)
prepares_too_late = scripted(late_prepares)
false_source = scripted(learns_by_catching_up, adversaries=lambda: {"a": Counterfeiter()})


# Liveness scripts in which an adversary keeps running


def first_blocks(simulation: Simulation, views: DecisionViews) -> None:
    """Commits two transactions."""
    start_connected(simulation)
    simulation.submit(honest(simulation)[0])
    require_progress(simulation, views)


def requests_view_first(simulation: Simulation, views: DecisionViews) -> None:
    """Makes the Byzantine first primary request the next view before the others."""
    simulation.machines["a"].clock.drift_ppm = FAST_PPM
    start_connected(simulation)
    simulation.submit("b")
    require_progress(simulation, views)


def view_changes_lost(simulation: Simulation, views: DecisionViews) -> None:
    """Drops the ViewChanges that carry the prepared block; retransmissions do not carry it."""
    start_connected(simulation)
    simulation.advance(3)
    simulation.drop(
        lambda _, packet: (
            packet is not None
            and packet.block is not None
            and isinstance(packet.signed.message, ViewChange)
        )
    )
    simulation.submit("b")
    simulation.advance(2.5)
    simulation.heal()
    require_progress(simulation, views)


selective_sending = best_of(
    scripted(view_changes_lost, adversaries=lambda: {"a": SelectiveSender()}), 8
)
single_prepare_claim = scripted(
    requests_view_first, adversaries=lambda: {"a": SinglePrepareClaimer()}
)


def two_heights(simulation: Simulation, views: DecisionViews) -> None:
    """Commits two blocks in quick succession."""
    start_connected(simulation)
    simulation.submit("b")
    simulation.until(lambda: simulation.height("b") > 0)
    require_progress(simulation, views)


backdated = scripted(two_heights, adversaries=lambda: {"a": TimestampShifter(-1_000)})


def some_time(simulation: Simulation, views: DecisionViews) -> None:
    """Waits long enough for an adversary to flood the others."""
    start_connected(simulation)
    simulation.advance(10)
    require_progress(simulation, views)


future_votes = scripted(some_time, adversaries=lambda: {"b": FutureVoter()})
many_equivocations = scripted(some_time, adversaries=lambda: {"b": SerialEquivocator()})
far_view_requests = scripted(first_blocks, adversaries=lambda: {"b": FarViewRequester()})
fabricated = scripted(some_time, adversaries=lambda: {"b": Fabricator()})
impersonated = scripted(first_blocks, adversaries=lambda: {"b": Impersonator()})
honest_blocks = scripted(first_blocks)


def two_primaries_down(simulation: Simulation, views: DecisionViews) -> None:
    """Crashes the first two primaries and submits a transaction."""
    start_connected(simulation)
    simulation.crash("a")
    simulation.crash("b")
    simulation.submit("c")
    require_progress_without(simulation, views, "a", "b")


dead_primaries = scripted(two_primaries_down, 7)


def proposed_alone(simulation: Simulation, views: DecisionViews) -> None:
    """Isolates the primary, which proposes a block while the others decide another."""
    start_connected(simulation)
    simulation.isolate("a", abrupt=True)
    simulation.submit("a")
    simulation.advance(0.5)
    decided = simulation.submit("b")
    simulation.until(lambda: decided.state == "acknowledged")
    simulation.heal()
    require_progress(simulation, views)


isolated_primary = scripted(proposed_alone)


def lossy(simulation: Simulation, views: DecisionViews) -> None:
    """Crashes one node, so that all others are needed, and loses 30% of frames."""
    start_connected(simulation)
    simulation.crash("d")
    simulation.network.conditions = replace(simulation.network.conditions, loss=0.3)
    submission = simulation.submit("a")
    try:
        simulation.until(lambda: submission.state == "acknowledged", LOSSY_S)
    except NotReached as late:
        raise Violation("live", "a", simulation.height("a"), f"under loss: {late}") from late


steady_loss = scripted(lossy)


def rejected_for_its_timestamp(simulation: Simulation, views: DecisionViews) -> None:
    """Makes a node with a wrong clock reject a block that all others prepare.

    The clock is then corrected and the primary crashes, so the re-proposal needs that node's vote.
    """
    simulation.machines["d"].clock.drift_ppm = -FAST_PPM
    start_connected(simulation)
    simulation.shift_clock("d", -20_000)
    lose(simulation, Commit, view=0)
    simulation.submit("a")
    simulation.until(lambda: have_sent(simulation, Commit, 0, "abc"))
    simulation.advance(0.5)
    simulation.shift_clock("d", 0)
    simulation.crash("a")
    simulation.until(lambda: all(simulation.view(name) > 0 for name in "bcd"))
    simulation.heal()
    require_progress_without(simulation, views, "a")


clock_off = scripted(rejected_for_its_timestamp)


def an_hour_ahead(simulation: Simulation, views: DecisionViews) -> None:
    """Commits a block while all clocks are an hour ahead, and then corrects them."""
    start_connected(simulation)
    for name in simulation.names:
        simulation.shift_clock(name, HOUR_MS)
    raw = simulation.consortium.transaction("b", simulation.now_ms + HOUR_MS)
    submission = simulation.submit("b", raw=raw)
    simulation.until(lambda: submission.state == "acknowledged")
    for name in simulation.names:
        simulation.shift_clock(name, 0)
    require_progress(simulation, views)


ahead = scripted(an_hour_ahead)
ahead_with_byzantine_primary = scripted(
    an_hour_ahead, adversaries=lambda: {"a": TimestampShifter(60_000)}
)
postdated = scripted(two_heights, adversaries=lambda: {"a": TimestampShifter(60_000)})


def broken_link(simulation: Simulation, views: DecisionViews) -> None:
    """Crashes one node and leaves two of the others connected only through the third."""
    start_connected(simulation)
    simulation.crash("d")
    simulation.partition({"a", "c"}, {"b"}, abrupt=True)
    simulation.network.unblock([("b", "c"), ("c", "b")])
    simulation.advance(1)
    require_progress_without(simulation, views, "d")


one_broken_link = scripted(broken_link)


def slowed(work_ms_per_mb: float) -> Play:
    """Returns a run in which work starts to cost CPU time after one minute."""

    def script(simulation: Simulation, views: DecisionViews) -> None:
        start_connected(simulation)
        simulation.advance(60)
        simulation.network.conditions = NetworkConditions(work_ms_per_mb=work_ms_per_mb)
        simulation.advance(10)
        require_progress(simulation, views)

    return scripted(script)
