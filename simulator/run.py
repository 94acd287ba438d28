"""Runs one seed: injects faults under load, heals the network, and checks that it recovers.

First only a quorum of validators (the "core") is healed. It must have every transaction for which a
client got a receipt, and commit again within f+2 view changes. Then all honest nodes must converge
on identical state and equal supply views. Some seeds go on to lose their quorum and recover. No
task may be leaked.
"""

import os
import signal
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from chain.errors import InvalidMessage
from chain.receipt import RECEIPT, verify_receipt
from chain.validators import quorum
from node.blocks.admission import EXPIRED
from node.blocks.mempool import Entry
from node.blocks.receipts import ReceiptWriter
from simulator.checks.coverage_goals import CoverageTracker
from simulator.checks.invariants import INVARIANTS
from simulator.checks.observers import Observer
from simulator.clients import Submission
from simulator.cluster import Violation
from simulator.consortium import VALID_MS
from simulator.faults.chaos import Chaos, repair
from simulator.faults.lost_quorum import LostQuorum
from simulator.faults.swarm import FaultProfile, draw
from simulator.runtime.machine import Committed
from simulator.runtime.network import NetworkConditions
from simulator.simulation import NotReached, Simulation

SEED_S_MAX: Final = 300
"""The time limit for one run, in wall-clock seconds."""
RECOVERY_S: Final = 300.0
"""The virtual seconds that the nodes get to pass each recovery check after the faults end."""
ABSTENTION_HEIGHTS: Final = 4
STATUS_S: Final = 4.0
"""How long to wait for every node to announce its latest block in a heartbeat."""
CLEANUP_S: Final = 0.1
"""The time that a canceled task may take to clean up, for example to close a file."""
IDEAL_CONDITIONS: Final = NetworkConditions()


class Run(NamedTuple):
    """A run to execute: its seed, and its scenario file's path or "" for random faults."""

    seed: int
    scenario: str = ""


@dataclass(slots=True)
class Outcome:
    """The result of one run. `violation` is empty if no invariant was violated."""

    seed: int
    n: int = 0
    invariant: str = ""
    violation: str = ""
    harness_error: str = ""
    """An error in the simulator itself or in the scenario."""
    trace_hash: str = ""
    virtual_s: float = 0.0
    heights: int = 0
    acknowledged: int = 0
    faults: Counter[str] = field(default_factory=Counter)
    views: list[int] = field(default_factory=list)
    goals: list[str] = field(default_factory=list)
    last: list[str] = field(default_factory=list)
    """The last trace events of a failed run, as text."""
    scenario: str = ""
    """The path of the scenario file, or "" for a random run."""
    other_hash: str = ""
    """The hash of the events in a second run of the same seed, if it differed from the first
    run's."""
    wall_s: float = 0.0

    @property
    def passed(self) -> bool:
        return not (self.violation or self.harness_error or self.other_hash)


class DecisionViews(Observer):
    """Records, for each height, the highest view in which a node committed a block. This shows how
    many view changes the height needed."""

    def __init__(self) -> None:
        self.highest: dict[int, int] = {}

    def reset(self) -> None:
        self.highest.clear()

    def committed(self, machine: object, committed: Committed) -> None:
        del machine
        certificate = committed.certificate
        view = self.highest.get(certificate.height, 0)
        self.highest[certificate.height] = max(view, certificate.view)


def run_seed(
    seed: int,
    *,
    profile: FaultProfile | None = None,
    keep_trace: bool = False,
    real_signatures: bool = False,
    invariants: Iterable[Callable[[], Observer]] = INVARIANTS,
    finished: Callable[[Simulation], None] = lambda _: None,
    procedure: Callable[[Simulation, FaultProfile, DecisionViews], None] | None = None,
) -> Outcome:
    """Simulates one run with the fault `profile`, by default a random one drawn from `seed`.

    `procedure` replaces the default sequence of faults, healing and checks. `finished` is called
    with the simulation before it is closed. `keep_trace` keeps all events, not only the latest.
    """
    profile = profile or draw(seed)
    goals, views = CoverageTracker(), DecisionViews()
    outcome = Outcome(seed, profile.n)
    simulation = Simulation(
        profile.n,
        seed,
        conditions=profile.conditions,
        observers=(goals, views),
        invariants=invariants,
        keep_trace=keep_trace,
        real_signatures=real_signatures,
        standbys=profile.standbys,
    )
    try:
        (procedure or _run)(simulation, profile, views)
    except Violation as violation:
        outcome.invariant, outcome.violation = violation.invariant, str(violation)
        outcome.last = list(map(str, simulation.trace.last()))
    finally:
        with simulation:
            outcome.goals = sorted(goals.reached)
            conclude(simulation, outcome)
            finished(simulation)
    return outcome


def conclude(simulation: Simulation, outcome: Outcome) -> None:
    """Copies a finished simulation's statistics, such as its fault counts, into `outcome`."""
    outcome.heights = max(simulation.heights().values())
    outcome.acknowledged = len(simulation.acknowledged)
    outcome.virtual_s = simulation.now_s
    outcome.faults = simulation.trace.faults
    outcome.views = sorted(simulation.views_seen)
    outcome.trace_hash = simulation.trace.hash


def _run(simulation: Simulation, profile: FaultProfile, views: DecisionViews) -> None:
    chaos = Chaos(simulation, profile)
    chaos.prepare()
    simulation.start()
    chaos.run()
    core = heal_core(simulation)
    require_liveness(simulation, core, views)
    require_convergence(simulation)
    if profile.loses_quorum:
        require_quorum_recovery(simulation)
    require_clean_shutdown(simulation)


def heal_core(
    simulation: Simulation, prepare: Callable[[list[str]], None] = lambda _: None
) -> list[str]:
    """Picks enough honest machines to form a quorum, ends their faults and returns their names.

    `prepare` is called with the names first. All other machines are stopped, except adversaries
    that are set to keep attacking after the faults end.
    """
    simulation.membership.stop()
    simulation.amendments.stop()
    core = _core(simulation)
    prepare(core)
    simulation.network.conditions = IDEAL_CONDITIONS
    for name, machine in simulation.machines.items():
        machine.clock.shift(0)
        machine.clock.drift_ppm = 0
        if machine.slowness > 1:
            simulation.slow(name, 1.0)
        is_needed = name in core or simulation.runs_during_healing(name)
        # A node that started with a slow clock takes the correction for a jump, and must restart.
        if machine.process is not None and not (is_needed and machine.process.node.trusts_clock()):
            simulation.crash(name)
        elif machine.process is not None:
            machine.process.power.disarm()
            if machine.process.owner.paused:
                simulation.resume(name)
    simulation.network.end_late_connections()
    simulation.heal()
    for name in core:
        if simulation.machines[name].device.faults.broken:
            if name in simulation.running:
                simulation.crash(name)
            repair(simulation, name)
        elif name not in simulation.running:
            repair(simulation, name)
        assert name in simulation.running, f"{name} failed to start after its repair"
    return core


def _core(simulation: Simulation) -> list[str]:
    """Picks the machines to heal first: a random quorum of honest validators that still have their
    vote records and the blocks up to their checkpoints.

    The validator set can change while these machines catch up, or when a pending change applies.
    More machines are therefore added until they form a quorum of every set that may apply.
    """
    rng, machines, history = (
        simulation.streams["healing"],
        simulation.machines,
        simulation.validators,
    )
    eligible = [
        name
        for name, machine in machines.items()
        if machine.honest
        and not machine.replica
        and not machine.votes_lost
        and not machine.is_before_checkpoint
        and simulation.administrators.is_known(machine.member)
    ]
    voters = [name for name in eligible if machines[name].member in history.current]
    core = rng.sample(voters, history.current.quorum)
    later = simulation.membership.reachable()
    while not _is_enough(simulation, core, later):
        core.append(rng.choice([name for name in eligible if name not in core]))
    return sorted(core)


def _is_enough(simulation: Simulation, core: list[str], later: list[frozenset[str]]) -> bool:
    machines, history = simulation.machines, simulation.validators
    known = max(machines[name].height for name in core)
    before = [set(history.at(height).members) for height in range(known + 1, history.decided + 2)]
    members = {machines[name].member for name in core}
    return all(
        len(members & validators) >= quorum(len(validators)) for validators in (*before, *later)
    )


def require_liveness(simulation: Simulation, core: list[str], views: DecisionViews) -> None:
    """Checks that the quorum of recovered nodes in `core` reaches one tip, and commits a
    transaction within f+2 view changes. `views` records the view in which each block commits."""
    require(
        simulation,
        lambda: len({simulation.height(name) for name in core}) == 1,
        core[0],
        "the honest nodes do not reach the same height after the faults end",
    )
    start_positions = {name: (simulation.height(name) + 1, simulation.view(name)) for name in core}
    # A running adversary may still be catching up on heights that were decided earlier.
    decided = max(map(simulation.height, simulation.running))
    views.reset()
    _require_pending_commits(simulation, core)
    submission = _submit_and_wait(simulation, core)
    if submission.state == "pending" or submission.error in {EXPIRED, "mempool.dropped"}:
        submission = _submit_and_wait(simulation, core)
    if submission.state != "acknowledged":
        cause = submission.error or submission.state
        description = f"the honest nodes reject a transaction after the faults end: {cause}"
        raise Violation("live", core[0], simulation.height(core[0]), description)
    for height, view in views.highest.items():
        begun = max(
            (at for reached, at in start_positions.values() if reached == height), default=0
        )
        if height > decided and view > begun + simulation.validators.at(height).f + 2:
            description = f"a block needed view {view} after the faults ended in view {begun}"
            raise Violation("live", core[0], height, description)
    require_acknowledged_on_chain(simulation, core)


def _require_pending_commits(simulation: Simulation, core: list[str]) -> None:
    """Checks that the `core` nodes commit their pending transactions without new submissions.

    Transactions are exempt if they have expired, if they were signed too far in the future, or if
    none of these nodes has their attachment.
    """
    latest_ms = (
        max(map(simulation.signing_ms, core)) + simulation.parameters.current.validity_ms_max
    )

    processes = [simulation.machines[name].process for name in core]
    stores = [process.node.parts.attachments for process in processes if process is not None]

    def is_complete(entry: Entry) -> bool:
        return entry.inline is not None or all(
            any(store.has(digest) for store in stores) for digest in entry.attachments
        )

    def waits(submission: Submission) -> bool:
        process = simulation.machines[submission.node].process
        entry = process.node.parts.mempool.find(submission.raw) if process is not None else None
        return (
            entry is not None
            and simulation.now_ms < entry.prepared.transaction.valid_until_ms <= latest_ms
            and is_complete(entry)
        )

    waiting = [
        submission
        for submission in simulation.submissions
        if submission.node in core and waits(submission)
    ]
    require(
        simulation,
        lambda: not any(map(waits, waiting)),
        core[0],
        "a pending transaction is not committed after the faults end",
    )


def _submit_and_wait(simulation: Simulation, core: list[str]) -> Submission:
    """Submits a transaction and waits until all `core` nodes commit it, or it fails or expires.

    It can expire if a block from a time when the validators' clocks were set ahead commits first.
    """
    submission = simulation.submit(core[0])
    end_ms = simulation.signing_ms(core[0]) + VALID_MS
    require(
        simulation,
        lambda: (
            submission.state == "rejected"
            or submission.error == "mempool.dropped"
            or (submission.state == "pending" and simulation.signing_ms(core[0]) >= end_ms)
            or (
                submission.state != "pending"
                and all(simulation.has_transaction(name, submission.id) for name in core)
            )
        ),
        core[0],
        "the honest nodes commit nothing after the faults end",
    )
    return submission


def require_acknowledged_on_chain(simulation: Simulation, core: list[str]) -> None:
    """Checks that each node in `core` has every transaction for which a client got a receipt, at
    the position that the receipt states."""
    receipts = simulation.acknowledged
    _await_receipt_heights(simulation, receipts, core)
    for acknowledged in receipts:
        place = acknowledged.place
        assert place is not None, "an acknowledged transaction must have a chain position"
        for name in core:
            if not simulation.has_transaction(name, acknowledged.id):
                description = f"a transaction acknowledged by {acknowledged.node} is lost"
                raise Violation("live", name, place.height, description)
            found = simulation.position(name, acknowledged.id)
            if found != (place.height, place.index):
                description = (
                    f"a transaction is at {found}, but {acknowledged.node} acknowledged another "
                    "position"
                )
                raise Violation("live", name, place.height, description)


def _await_receipt_heights(
    simulation: Simulation, receipts: list[Submission], names: list[str]
) -> None:
    """Waits until the nodes in `names` reach the highest block height among `receipts`."""
    highest = max((receipt.place.height for receipt in receipts if receipt.place), default=0)
    require(
        simulation,
        lambda: all(simulation.height(name) >= highest for name in names),
        names[0],
        f"some nodes do not reach the acknowledged height {highest}",
    )


def require_convergence(simulation: Simulation) -> None:
    """Starts the stopped honest machines, and requires all honest nodes to reach the same state."""
    for name, machine in simulation.machines.items():
        if machine.honest and machine.process is None:
            repair(simulation, name)
    for name in simulation.running:
        if simulation.machines[name].ledger.corrupted:
            # An operator would see the corruption in the log and resynchronize the node.
            simulation.crash(name)
            simulation.wipe(name, "data")
            simulation.start(name)
    honest = honest_known_nodes(simulation)
    require(
        simulation,
        lambda: _all_run_at_one_tip(simulation, honest),
        honest[0],
        "lagging nodes do not catch up",
    )
    _end_abstention(simulation, honest)
    simulation.advance(1.0)
    digests = {simulation.state_digest(name) for name in honest if name in simulation.running}
    if len({simulation.machines[name].tip for name in honest}) == 1 and len(digests) > 1:
        height = simulation.height(honest[0])
        raise Violation("live", honest[0], height, "nodes at the same block have different states")
    require_receipts(simulation, honest)
    require_equal_views(simulation, honest)


def _all_run_at_one_tip(simulation: Simulation, names: list[str]) -> bool:
    """Returns whether all machines in `names` are running and have the same tip."""
    machines = [simulation.machines[name] for name in names]
    height = machines[0].height
    return (
        all(machine.height == height for machine in machines)
        and all(machine.process is not None for machine in machines)
        and len({machine.tip for machine in machines}) == 1
    )


def require_equal_views(simulation: Simulation, honest: list[str]) -> None:
    """Checks that the supply views of the nodes in `honest` catch up, and are then equal."""
    require(
        simulation,
        partial(_all_views_caught_up, simulation, honest),
        honest[0],
        "the supply views do not catch up with the chain",
    )
    digests = {name: simulation.machines[name].view_host.view.digest() for name in honest}
    for name, digest in digests.items():
        if digest != digests[honest[0]]:
            description = f"its supply view differs from that of {honest[0]} at the same block"
            raise Violation("view", name, simulation.height(name), description)


def _all_views_caught_up(simulation: Simulation, names: list[str]) -> bool:
    for name in names:
        machine = simulation.machines[name]
        if machine.process is None or machine.view_host.parked:
            return False
        if not machine.process.node.supply.has_reached(machine.height):
            return False
    return _all_run_at_one_tip(simulation, names)


def require_receipts(simulation: Simulation, honest: list[str]) -> None:
    """Checks that each node can produce a valid receipt for the latest transaction for which a
    client got one."""
    receipts = simulation.acknowledged
    if not receipts:
        return
    _await_receipt_heights(simulation, receipts, honest)
    last = max(receipts, key=lambda receipt: receipt.place.height if receipt.place else 0)
    for name in honest:
        process = simulation.machines[name].process
        assert process is not None, "every node must be running after convergence"
        try:
            raw = ReceiptWriter(process.store).write(last.id)
            verify_receipt(RECEIPT.decode(raw or b""), simulation.genesis)
        except InvalidMessage as error:
            description = f"the last acknowledged transaction's receipt does not verify: {error}"
            raise Violation("live", name, simulation.height(name), description) from error


def honest_known_nodes(simulation: Simulation) -> list[str]:
    """Returns the running honest machines whose node is registered on the ledger."""
    machines, is_known = simulation.machines, simulation.administrators.is_known
    return [
        name
        for name in simulation.running
        if machines[name].honest and is_known(machines[name].member)
    ]


def _end_abstention(simulation: Simulation, honest: list[str]) -> None:
    """Commits blocks until the nodes that lost their vote record stop abstaining. Raises
    `Violation` if one still abstains after `ABSTENTION_HEIGHTS` blocks."""
    for _ in range(ABSTENTION_HEIGHTS):
        if not any(simulation.is_abstaining(name) for name in honest):
            return
        simulation.advance(STATUS_S)
        height = simulation.height(honest[0])
        simulation.submit(honest[0])
        require(
            simulation,
            partial(_all_above, simulation, honest, height),
            honest[0],
            "nothing commits while a node abstains",
        )
    for name in honest:
        if simulation.is_abstaining(name):
            raise Violation(
                "live", name, simulation.height(name), "the node never stops abstaining"
            )


def _all_above(simulation: Simulation, names: list[str], height: int) -> bool:
    return all(simulation.height(name) > height for name in names)


def require_quorum_recovery(simulation: Simulation) -> None:
    """Declares up to half of a healthy network's validators gone, by mistake. After the recovery,
    all honest nodes must commit again, and have every acknowledged transaction. Does nothing with
    one or three validators, since any survivors that could sign would still be a quorum."""
    validators = simulation.validators.current
    if validators.half >= validators.quorum:
        return
    honest = honest_known_nodes(simulation)
    recovery = LostQuorum(simulation, honest)
    if not recovery.run():
        return
    first = recovery.survivors[0]
    is_level = partial(_all_run_at_one_tip, simulation, honest)
    simulation.advance(STATUS_S)
    require(simulation, is_level, first, "the nodes do not catch up after a quorum recovery")
    if _submit_and_wait(simulation, recovery.survivors).state != "acknowledged":
        description = "the survivors reject a transaction after a quorum recovery"
        raise Violation("live", first, simulation.height(first), description)
    require_acknowledged_on_chain(simulation, honest)


def require_clean_shutdown(simulation: Simulation) -> None:
    """Stops every node and requires that no task is left running."""
    for name in simulation.running:
        simulation.crash(name, "kept")
    simulation.advance(0.001)
    if simulation.leaked_tasks():
        simulation.advance(CLEANUP_S)
    if left := simulation.leaked_tasks():
        raise Violation("leak", left[0], -1, f"{len(left)} tasks outlived their node")


def require(
    simulation: Simulation, condition: Callable[[], bool], node: str, description: str
) -> None:
    """Waits for `condition`. On a timeout, raises a liveness `Violation` that blames `node`, with
    `description` as its message."""
    try:
        simulation.until(condition, RECOVERY_S)
    except NotReached as late:
        raise Violation("live", node, simulation.height(node), f"{description}: {late}") from late


def guarded(run: Run, function: Callable[[], Outcome], seconds_max: int | None = None) -> Outcome:
    """Calls `function`, which executes the simulation `run`, and returns its outcome. An exception,
    or running longer than `seconds_max` (by default `SEED_S_MAX`), gives a failed outcome."""
    try:
        with _alarm(seconds_max or SEED_S_MAX):
            return function()
    except _TimedOut as timeout:
        return Outcome(run.seed, scenario=run.scenario, harness_error=str(timeout))
    except Exception as error:
        if os.environ.get("MEDLOCK_DEBUG"):
            raise
        return Outcome(
            run.seed, scenario=run.scenario, harness_error=f"{type(error).__name__}: {error}"
        )


class _TimedOut(SystemExit):
    """A run exceeded its time limit. Derives from `SystemExit` so that asyncio propagates it."""


@contextmanager
def _alarm(seconds: int) -> Iterator[None]:
    def on_alarm(*_: object) -> None:
        raise _TimedOut(f"the run did not finish in {seconds} wall-clock seconds")

    before = signal.signal(signal.SIGALRM, on_alarm)
    signal.alarm(seconds)
    try:
        yield
    finally:
        signal.alarm(0)
        signal.signal(signal.SIGALRM, before)
