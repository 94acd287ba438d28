"""One run of the family: the faults of a seed of the swarm, amid which the members upgrade.

Beyond what every run demands, the healed core finishes the activation and goes on under the new
rules; nodes of the old release stop there, and continue once they are upgraded; and no client is
left without an answer.
"""

from functools import partial
from operator import attrgetter
from typing import Final

from chain.transaction import BODY, SIGNED
from simulator.checks.invariants import INVARIANTS
from simulator.checks.violation import Violation
from simulator.clients import Submission, SubmissionState
from simulator.faults.chaos import mend
from simulator.faults.swarm import Knobs, draw
from simulator.run import (
    DecisionViews,
    Outcome,
    demand,
    demand_clean_end,
    demand_convergence,
    demand_liveness,
    heal_core,
    known_and_honest,
    run_seed,
)
from simulator.simulation import Simulation
from simulator.upgrade.chaos import UpgradeChaos
from simulator.upgrade.goals import UpgradeGoalWatch
from simulator.upgrade.invariants import upgrade_invariants
from simulator.upgrade.releases import Releases, Samples

CHAOS_S_MIN: Final = 15.0
"""Time for all to upgrade and vote. Networks of more than `SMALL` machines cost too much for that,
and mostly activate when they have healed."""
SMALL: Final = 7


def run_upgrade(
    seed: int, releases: Releases, *, knobs: Knobs | None = None, keep_trace: bool = False
) -> Outcome:
    """Runs `seed`, with the knobs that it has in the swarm unless others are given."""
    if knobs is None:
        knobs = draw(seed)
        if knobs.n + knobs.spares <= SMALL:
            knobs.chaos_s = max(knobs.chaos_s, CHAOS_S_MIN)
    samples = Samples(releases)
    goals = UpgradeGoalWatch(samples)
    outcome = run_seed(
        seed,
        knobs=knobs,
        keep_trace=keep_trace,
        invariants=(*INVARIANTS, *upgrade_invariants(samples), lambda: goals),
        course=partial(_run, samples),
    )
    outcome.goals = sorted({*outcome.goals, *goals.reached()})
    return outcome


def _run(samples: Samples, simulation: Simulation, knobs: Knobs, views: DecisionViews) -> None:
    chaos = UpgradeChaos(simulation, knobs, samples)
    chaos.prepare()
    simulation.start()
    chaos.run()
    upgrade = partial(_upgrade, simulation, samples.releases)
    # A quorum that lacks rules which may be decided owes nothing; any other stays mixed.
    core = heal_core(simulation, lambda names: upgrade(names if chaos.is_proposed else []))
    demand_liveness(simulation, core, views)
    upgrade(core)
    _demand_activation(simulation, core, samples)
    _demand_stops(simulation, samples.releases)
    demand_convergence(simulation)
    demand_answers(simulation)
    demand_clean_end(simulation)


def _upgrade(simulation: Simulation, releases: Releases, names: list[str]) -> None:
    for name in names:
        if simulation.machines[name].release != releases.new:
            simulation.install(name, releases.new)


def _demand_activation(simulation: Simulation, core: list[str], samples: Samples) -> None:
    """The core activates the new rules if nobody has, comes to their height, and applies them."""
    releases, history, node = samples.releases, simulation.parameters, core[0]
    if history.activation is None:
        simulation.amendments.activate(releases.activation(2, forced=True))
        demand(
            simulation,
            lambda: not simulation.amendments.pending,
            node,
            "the core does not activate",
        )
    while history.version_at(simulation.height(node) + 1) != releases.new.rules_version:
        _demand_answer(simulation, simulation.submit(node), "acknowledged")
    _demand_answer(simulation, samples.submit(simulation, node, releases.new), "acknowledged")
    _demand_answer(simulation, samples.submit(simulation, node, releases.old), "refused")


def _demand_answer(simulation: Simulation, submission: Submission, due: SubmissionState) -> None:
    node = submission.node
    demand(
        simulation, lambda: submission.state != "pending", node, "the upgraded core does not answer"
    )
    if submission.state != due:
        sentence = f"a transaction is {submission.state} and not {due}: {submission.refusal}"
        raise Violation("live", node, simulation.height(node), sentence)


def _demand_stops(simulation: Simulation, releases: Releases) -> None:
    """The other honest machines come back. Those of the old release follow the chain as far as
    they can, and stop; only then they are upgraded."""
    machines = simulation.machines
    old = [name for name, each in machines.items() if each.honest and each.release == releases.old]
    following = [
        name
        for name in old
        if simulation.administrators.is_known(name) and not machines[name].ledger.rotten
    ]
    for name in following:
        mend(simulation, name)
    for name in following:
        stopped = partial(attrgetter("outdated"), machines[name])
        demand(
            simulation, stopped, name, "a node of the old release does not stop at the activation"
        )
    _upgrade(simulation, releases, old)


def demand_answers(simulation: Simulation) -> None:
    """What a node that still runs has accepted is committed, or refused with a code. That excludes
    what has expired, of which a client knows by itself, and what no block may carry yet."""
    names = known_and_honest(simulation)

    def is_owed(submission: Submission) -> bool:
        if submission.state != "pending" or submission.node not in names:
            return False
        valid_until_ms = BODY.decode(SIGNED.decode(submission.raw).body).valid_until_ms
        left_ms = valid_until_ms - simulation.signing_ms(submission.node)
        return 0 < left_ms <= simulation.parameters.present.validity_ms_max

    for each in (*simulation.submissions, *simulation.administrators.submissions):
        if is_owed(each):
            sentence = f"{each.name} was accepted, and is neither committed nor refused"
            demand(simulation, lambda: not is_owed(each), each.node, sentence)  # noqa: B023 - called at once
