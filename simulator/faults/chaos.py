"""Injects random faults at the rates of a fault profile.

At most f machines, chosen in advance, are Byzantine or lose their disk. Every other fault can hit
any number of machines at any time.
"""

from collections.abc import Callable
from random import Random
from typing import Final

from simulator.faults.adversaries import ADVERSARIES
from simulator.faults.swarm import TWINS, FaultProfile
from simulator.runtime.disk import Loss
from simulator.runtime.filters import Filter
from simulator.simulation import Simulation

_STEP_S_MIN: Final = 0.001
_STEP_S_MAX: Final = 1.0
BURST_ADMISSIONS: Final = 240
"""The size of a burst of transactions, multiplied by the number of validators. Every validator
checks every transaction, so a burst causes the same total work in a network of any size."""
OUTAGE_HOURS: Final = (0.1, 0.6, 2.5, 30.0, 120.0)
"""The possible durations of a loss of quorum. Some outlast the expiry of pending transactions."""
OUTAGE_ATTACHMENT_BYTES: Final = (2_000, 2_000, 300_000)
"""A simulated loss of quorum begins while the nodes vote on a block with an attachment. These are
that attachment's possible sizes. The largest is too big to be sent with its transaction."""
PERIODIC_TASKS_S: Final = 1.5
"""How long to run after skipping time, so that each node's periodic tasks see the new time."""
FILTERED: Final = (
    "pre-prepare",
    "prepare",
    "commit",
    "view-change",
    "new-view",
    "status",
    "transactions",
    "block-range",
)
Fault = Callable[[], None]


class Chaos:
    """Injects faults and client load into one simulation."""

    def __init__(self, simulation: Simulation, profile: FaultProfile) -> None:
        self._simulation = simulation
        self._profile = profile
        self._rng: Random = simulation.streams["chaos"]
        self._clients: Random = simulation.streams["clients"]
        self._changes: Random = simulation.streams["changes"]
        self._pending = profile.transactions
        self._faults: list[tuple[float, Fault]] = [
            (profile.partitions, self._partition),
            (profile.filters, self._filter),
            (profile.partitions + profile.filters, simulation.heal),
            (profile.crashes, self._crash),
            (profile.armed_crashes, self._arm),
            (profile.pauses, self._pause),
            (profile.slowness, self._slow),
            (profile.clock_jumps, self._shift_clocks),
            (profile.disk_errors, self._break_disk),
            (profile.membership, self._change_members),
            (profile.bursts, self._burst),
            (profile.outages, self._outage),
            (60.0 if profile.disk_failures else 0.0, self._fail_disk),
            (40.0 if TWINS in profile.byzantine.values() else 0.0, self._swap_twins),
            (120.0, self._repair),
        ]

    def prepare(self) -> None:
        """Sets up replicas, Byzantine nodes and clock drift. Call this before the nodes start."""
        simulation, profile = self._simulation, self._profile
        for member, count in profile.replicas.items():
            for _ in range(count):
                simulation.replica(member)
        for name, kind in profile.byzantine.items():
            if kind == TWINS:
                simulation.twin(name)
            else:
                simulation.corrupt(name, ADVERSARIES[kind]())
            simulation.trace.faults[kind] += 1
        if profile.drift_ppm_max:
            for machine in simulation.machines.values():
                machine.clock.drift_ppm = self._rng.randint(
                    -profile.drift_ppm_max, profile.drift_ppm_max
                )

    def run(self) -> None:
        """Injects faults for the profile's `chaos_s` seconds."""
        end_s = self._simulation.now_s + self._profile.chaos_s
        faults = [(rate / 60, fault) for rate, fault in self._faults if rate]
        clients_rate = self._profile.transactions / self._profile.chaos_s
        total = sum(rate for rate, _ in faults) + clients_rate
        while self._simulation.now_s < end_s:
            wait_s = self._rng.expovariate(total)
            self._wait(max(_STEP_S_MIN, min(wait_s, _STEP_S_MAX)))
            self._do(self._rng.random() * total, faults)

    def _wait(self, seconds: float) -> None:
        self._simulation.advance(seconds)

    def _do(self, draw: float, faults: list[tuple[float, Fault]]) -> None:
        for rate, fault in faults:
            if draw < rate:
                fault()
                return
            draw -= rate
        self._submit()

    def _random_running(self) -> str | None:
        """Returns a random machine that is running and not paused, or None if there is none."""
        simulation = self._simulation
        up = [name for name in simulation.running if not self._is_paused(name)]
        return self._rng.choice(up) if up else None

    def _is_paused(self, name: str) -> bool:
        process = self._simulation.machines[name].process
        return process is not None and process.owner.paused

    def _is_known(self, name: str) -> bool:
        simulation = self._simulation
        return simulation.administrators.is_known(simulation.machines[name].member)

    def _submit(self) -> None:
        simulation, clients = self._simulation, self._clients
        up = [
            name
            for name in simulation.running
            if not self._is_paused(name) and self._is_known(name)
        ]
        if not up or not self._pending:
            return
        self._pending -= 1
        node = clients.choice(up)
        old = clients.choice(simulation.submissions) if simulation.submissions else None
        if old is not None and clients.random() < 0.1:
            simulation.submit(node, raw=old.raw, attachments=old.attachments)
            return
        by_node_clock = clients.random() < 0.2
        if clients.random() < self._profile.attachments:
            size = clients.choice((10, 1_000, 20_000))
            simulation.submit(node, attachment_bytes=size, by_node_clock=by_node_clock)
        elif simulation.streams["supply events"].random() < self._profile.supply_events:
            simulation.submit(node, supply_event=True, by_node_clock=by_node_clock)
        else:
            simulation.submit(node, by_node_clock=by_node_clock)

    def _partition(self) -> None:
        simulation, rng = self._simulation, self._rng
        names = list(simulation.names)
        abrupt = rng.random() < 0.5
        if len(names) == 1:
            return
        match rng.randrange(6):
            case 0:
                groups = [[name for name in names if rng.random() < 0.5]]
                groups.append([name for name in names if name not in groups[0]])
                simulation.partition(*groups, abrupt=abrupt)
            case 1:
                simulation.isolate(rng.choice(names), abrupt=abrupt)
            case 2:
                simulation.cut_one_way(*rng.sample(names, 2))
            case 3:
                simulation.ring()
            case 4:
                simulation.bridge(rng.choice(names))
            case _:
                self._swizzle()

    def _filter(self) -> None:
        """Starts dropping all messages of one type between random sets of senders and receivers."""
        simulation, rng = self._simulation, self._rng
        kind = rng.choice(FILTERED)
        targets = [name for name in simulation.names if rng.random() < 0.5]
        sources = [name for name in simulation.names if rng.random() < 0.5]
        simulation.drop(Filter({"message": kind, "source": sources, "target": targets}))

    def _swizzle(self) -> None:
        """Isolates random machines one by one, then reconnects them in a different order."""
        simulation, rng = self._simulation, self._rng
        out = rng.sample(simulation.names, rng.randint(1, len(simulation.names)))
        for count in range(1, len(out) + 1):
            simulation.isolate(*out[:count], abrupt=True)
            simulation.advance(rng.random())
        rng.shuffle(out)
        for count in range(1, len(out) + 1):
            simulation.isolate(*out[count:], abrupt=True)
            simulation.advance(rng.random())
        simulation.heal()

    def _burst(self) -> None:
        """Submits more transactions to one node than it can forward immediately."""
        node = self._random_running()
        if node is not None and self._is_known(node):
            for _ in range(BURST_ADMISSIONS // self._profile.n):
                self._simulation.submit(node)

    def _outage(self) -> None:
        """Leaves the network without a quorum for minutes to days, starting while the nodes vote on
        a block with an attachment."""
        simulation, rng = self._simulation, self._rng
        node = self._random_running()
        if node is None:
            return
        simulation.drop(Filter({"message": rng.choice(("commit", "commit", "prepare"))}))
        if self._is_known(node):
            simulation.submit(node, attachment_bytes=rng.choice(OUTAGE_ATTACHMENT_BYTES))
        simulation.advance(rng.uniform(0.1, 1.5))
        for _ in range(rng.randint(1, 2)):
            rng.choice((self._split_below_quorum, self._cut_power, self._restart_all))()
            simulation.advance(rng.uniform(0, 3))
            simulation.skip(rng.choice(OUTAGE_HOURS))
            simulation.advance(PERIODIC_TASKS_S)
        simulation.heal()

    def _split_below_quorum(self) -> None:
        names = list(self._simulation.names)
        self._rng.shuffle(names)
        third = len(names) // 3 + 1
        groups = [names[at : at + third] for at in range(0, len(names), third)]
        self._simulation.partition(*groups, abrupt=self._rng.random() < 0.5)

    def _cut_power(self) -> None:
        """Cuts the power to all machines, and restarts most of them immediately."""
        for name in self._simulation.running:
            self._simulation.crash(name, "torn")
        for name in self._simulation.names:
            if self._rng.random() < 0.7:
                repair(self._simulation, name)

    def _restart_all(self) -> None:
        for name in self._simulation.names:
            if name in self._simulation.running:
                self._simulation.crash(name, "kept")
                self._simulation.advance(self._rng.random())
            if name not in self._simulation.running:
                repair(self._simulation, name)

    def _crash(self) -> None:
        name = self._random_running()
        if name is not None:
            torn = self._rng.random() < self._profile.torn
            self._simulation.crash(name, "torn" if torn else self._rng.choice(("lost", "kept")))

    def _arm(self) -> None:
        name = self._random_running()
        if name is not None:
            kind = self._rng.choice((None, None, "send", "write", "sync", "work"))
            loss: Loss = "torn" if self._rng.random() < self._profile.torn else "lost"
            self._simulation.crash_after(name, self._rng.randint(0, 30), kind, loss)

    def _pause(self) -> None:
        name = self._random_running()
        if name is not None:
            self._simulation.pause(name)

    def _slow(self) -> None:
        name = self._random_running()
        if name is not None:
            self._simulation.slow(name, self._rng.choice((10.0, 30.0, 100.0)))

    def _shift_clocks(self) -> None:
        """Shifts one clock, or all clocks as if their shared time source were wrong."""
        offset_ms = self._rng.choice((-3_600_000, -20_000, -3_000, 3_000, 20_000, 3_600_000))
        shifted = [self._rng.choice(self._simulation.names)]
        follows_wrong_source = self._rng.random() < 0.25
        if follows_wrong_source:
            shifted = list(self._simulation.names)
        for name in shifted:
            self._simulation.shift_clock(name, offset_ms)

    def _break_disk(self) -> None:
        name = self._random_running()
        if name is not None and not self._simulation.machines[name].device.faults.broken:
            if self._rng.random() < 0.5:
                self._simulation.fill_disk(name)
            else:
                self._simulation.fail_syncs(name)

    def _fail_disk(self) -> None:
        """Picks a machine whose disk is meant to fail in this run, and wipes or corrupts the disk,
        or takes a backup and later reverts the disk to that backup."""
        name = self._rng.choice(list(self._profile.disk_failures))
        simulation, rng = self._simulation, self._rng
        machine, kind = simulation.machines[name], self._profile.disk_failures[name]
        if kind == "backup" and not machine.has_backup:
            simulation.back_up(name)
        elif rng.random() < 0.2:
            keeps_running = kind == "rot" and rng.random() < 0.5
            if machine.process is not None and not keeps_running:
                simulation.crash(name)
            if kind == "rot":
                simulation.rot(name)
            elif kind == "backup":
                simulation.restore_backup(name, rng.choice(("kept", "slots", "image")))
            else:
                simulation.wipe(name, rng.choice(("data", "votes", "all")))

    def _swap_twins(self) -> None:
        simulation = self._simulation
        for name, kind in self._profile.byzantine.items():
            if kind == TWINS:
                others = [other for other in simulation.names if other not in {name, f"{name}2"}]
                simulation.show(name, [other for other in others if self._rng.random() < 0.5])

    def _change_members(self) -> None:
        """Requests a membership change, unless it could leave more than f faulty validators."""
        membership, rng = self._simulation.membership, self._changes
        faulty = {*self._profile.byzantine, *self._profile.disk_failures}
        wanted = membership.draw_change(rng)
        if wanted is None:
            return
        kind, member = wanted
        if not membership.allows(kind, member, faulty):
            return
        match kind:
            case "announce":
                membership.announce(member)
            case "rotate":
                membership.rotate(member)
            case "admit":
                membership.admit(member)
            case "remove":
                membership.remove(member, forced=rng.random() < 0.3)

    def _repair(self) -> None:
        """Repairs a stopped machine or resumes a paused one."""
        down = [name for name in self._simulation.names if name not in self._simulation.running]
        paused = [name for name in self._simulation.running if self._is_paused(name)]
        if down and self._rng.random() < 0.7:
            repair(self._simulation, self._rng.choice(down))
        elif paused:
            self._simulation.resume(self._rng.choice(paused))


def repair(simulation: Simulation, name: str) -> None:
    """Acts as the operator of a stopped node: clears disk faults and starts it. If it refuses to
    start, deletes its data so that it resynchronizes."""
    machine = simulation.machines[name]
    if machine.device.faults.full:
        simulation.fill_disk(name, full=False)
    if machine.device.faults.sync_fails:
        simulation.fail_syncs(name, fail=False)
    simulation.start(name)
    if machine.process is None and machine.failed_to_start:
        simulation.wipe(name, "data")
        simulation.start(name)
