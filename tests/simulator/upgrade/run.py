"""Simulates one run in which the members upgrade their software under random faults.

In addition to the usual checks, a quorum must activate the new rules once the faults end. Nodes
with the old software must stop at the activation and continue once upgraded, and every client must
get a response.
"""

from functools import partial
from operator import attrgetter
from typing import Final

from chain.transaction import BODY, SIGNED
from simulator.checks.invariants import INVARIANTS
from simulator.clients import Submission, SubmissionState
from simulator.cluster import Violation
from simulator.faults.chaos import repair
from simulator.faults.swarm import FaultProfile, draw
from simulator.run import (
    DecisionViews,
    Outcome,
    heal_core,
    honest_known_nodes,
    require,
    require_clean_shutdown,
    require_convergence,
    require_liveness,
    run_seed,
)
from simulator.simulation import Simulation
from tests.simulator.upgrade.chaos import UpgradeChaos
from tests.simulator.upgrade.coverage_goals import UpgradeCoverageTracker
from tests.simulator.upgrade.invariants import upgrade_invariants
from tests.simulator.upgrade.releases import Releases, Samples

CHAOS_S_MIN: Final = 15.0
"""The minimum virtual seconds of fault injection, during which members upgrade and vote. It does
not apply to networks of more than `SMALL` members, which are too slow to simulate that long."""
SMALL: Final = 7


def run_upgrade(
    seed: int, releases: Releases, *, profile: FaultProfile | None = None, keep_trace: bool = False
) -> Outcome:
    """Simulates an upgrade from the old to the new software in `releases`. By default, the fault
    `profile` is drawn from `seed`. `keep_trace` keeps all events, not only the latest."""
    if profile is None:
        profile = draw(seed)
        if profile.n + profile.standbys <= SMALL:
            profile.chaos_s = max(profile.chaos_s, CHAOS_S_MIN)
    samples = Samples(releases)
    goals = UpgradeCoverageTracker(samples)
    outcome = run_seed(
        seed,
        profile=profile,
        keep_trace=keep_trace,
        invariants=(*INVARIANTS, *upgrade_invariants(samples), lambda: goals),
        procedure=partial(_run, samples),
    )
    outcome.goals = sorted({*outcome.goals, *goals.reached()})
    return outcome


def _run(
    samples: Samples, simulation: Simulation, profile: FaultProfile, views: DecisionViews
) -> None:
    chaos = UpgradeChaos(simulation, profile, samples)
    chaos.prepare()
    simulation.start()
    chaos.run()
    upgrade = partial(_upgrade, simulation, samples.releases)
    # If an activation might be decided, the core needs the new rules to make progress. Otherwise
    # its versions stay mixed.
    core = heal_core(simulation, lambda names: upgrade(names if chaos.is_proposed else []))
    require_liveness(simulation, core, views)
    upgrade(core)
    _require_activation(simulation, core, samples)
    _require_old_nodes_stop(simulation, samples.releases)
    require_convergence(simulation)
    require_responses(simulation)
    require_clean_shutdown(simulation)


def _upgrade(simulation: Simulation, releases: Releases, names: list[str]) -> None:
    for name in names:
        if simulation.machines[name].release != releases.new:
            simulation.install(name, releases.new)


def _require_activation(simulation: Simulation, core: list[str], samples: Samples) -> None:
    """Checks that the quorum of recovered nodes in `core` activates and enforces the new rules.
    `samples` provides test transactions that are valid under only one rules version."""
    releases, history, node = samples.releases, simulation.parameters, core[0]
    if history.activation is None:
        simulation.amendments.activate(releases.activation(1, forced=True))
        require(
            simulation,
            lambda: not simulation.amendments.pending,
            node,
            "the honest nodes do not activate the new rules",
        )
    assert history.activation is not None
    simulation.advance(max(0, history.activation.at_ms - simulation.now_ms) / 1_000)
    while history.version_at(simulation.height(node) + 1) != releases.new.rules_version:
        _require_response(simulation, simulation.submit(node), "acknowledged")
    _require_response(simulation, samples.submit(simulation, node, releases.new), "acknowledged")
    _require_response(simulation, samples.submit(simulation, node, releases.old), "rejected")


def _require_response(simulation: Simulation, submission: Submission, due: SubmissionState) -> None:
    node = submission.node
    require(
        simulation,
        lambda: submission.state != "pending",
        node,
        "the upgraded nodes leave a transaction pending",
    )
    if submission.state != due:
        description = f"a transaction is {submission.state} instead of {due}: {submission.error}"
        raise Violation("live", node, simulation.height(node), description)


def _require_old_nodes_stop(simulation: Simulation, releases: Releases) -> None:
    """Checks that the honest nodes with the old software stop when they reach the first block under
    the new rules, and then upgrades them."""
    machines = simulation.machines
    old = [name for name, each in machines.items() if each.honest and each.release == releases.old]
    following = [
        name
        for name in old
        if simulation.administrators.is_known(name) and not machines[name].ledger.corrupted
    ]
    for name in following:
        repair(simulation, name)
    for name in following:
        stopped = partial(attrgetter("outdated"), machines[name])
        require(simulation, stopped, name, "an old-version node does not stop at the activation")
    _upgrade(simulation, releases, old)


def require_responses(simulation: Simulation) -> None:
    """Requires every transaction that a running node accepted to be committed or rejected.

    Expired transactions and those that are not valid yet are exempt.
    """
    names = honest_known_nodes(simulation)

    def is_unanswered(submission: Submission) -> bool:
        if submission.state != "pending" or submission.node not in names:
            return False
        valid_until_ms = BODY.decode(SIGNED.decode(submission.raw).body).valid_until_ms
        left_ms = valid_until_ms - simulation.signing_ms(submission.node)
        return 0 < left_ms <= simulation.parameters.current.validity_ms_max

    for each in (*simulation.submissions, *simulation.administrators.submissions):
        if is_unanswered(each):
            description = f"{each.name} was accepted but is neither committed nor rejected"
            require(simulation, lambda: not is_unanswered(each), each.node, description)  # noqa: B023 - not stored
