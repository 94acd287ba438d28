"""Random faults, drawn from the knobs of a seed: what happens to which machine, and when.

It never exceeds the fault model: the machines that lie or lose their disk are chosen beforehand, at
most f of them. Every other fault can happen to every machine, at any time, all at once.
"""

from collections.abc import Callable
from random import Random
from typing import Final

from simulator.faults.adversaries import ADVERSARIES
from simulator.faults.filters import Filter
from simulator.faults.swarm import TWINS, Knobs
from simulator.runtime.disk import Loss
from simulator.simulation import World

_STEP_S_MIN: Final = 0.001
_STEP_S_MAX: Final = 1.0
BURST_ADMISSIONS: Final = 240
"""Transactions of a burst, times the members that have to look at them."""
OUTAGE_HOURS: Final = (0.1, 0.6, 2.5, 30.0, 120.0)
"""Transactions expire after half an hour, abandoned uploads after two hours."""
OUTAGE_ATTACHMENT_BYTES: Final = (2_000, 2_000, 300_000)
"""Larger ones are uploaded before the transaction that names them."""
LOOKED_AT_S: Final = 1.5
"""Until every periodic task has looked at the clock."""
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
    """Injects faults into one world."""

    def __init__(self, world: World, knobs: Knobs) -> None:
        self._world = world
        self._knobs = knobs
        self._chance: Random = world.streams["chaos"]
        self._clients: Random = world.streams["clients"]
        self._changes: Random = world.streams["changes"]
        self._pending = knobs.transactions
        self._faults: list[tuple[float, Fault]] = [
            (knobs.partitions, self._partition),
            (knobs.filters, self._filter),
            (knobs.partitions + knobs.filters, world.heal),
            (knobs.crashes, self._crash),
            (knobs.armed_crashes, self._arm),
            (knobs.pauses, self._pause),
            (knobs.slowness, self._slow),
            (knobs.clock_jumps, self._jump),
            (knobs.disk_errors, self._break_disk),
            (knobs.membership, self._change_members),
            (knobs.bursts, self._burst),
            (knobs.outages, self._outage),
            (60.0 if knobs.disk_losers else 0.0, self._lose_disk),
            (40.0 if TWINS in knobs.byzantine.values() else 0.0, self._swap_twins),
            (120.0, self._mend),
        ]

    def prepare(self) -> None:
        """Before the start: who lies, whose quartz drifts."""
        world, knobs = self._world, self._knobs
        for name, kind in knobs.byzantine.items():
            if kind == TWINS:
                world.twin(name)
            else:
                world.corrupt(name, ADVERSARIES[kind]())
            world.trace.faults[kind] += 1
        if knobs.drift_ppm_max:
            for machine in world.machines.values():
                machine.clock.drift_ppm = self._chance.randint(
                    -knobs.drift_ppm_max, knobs.drift_ppm_max
                )

    def run(self) -> None:
        """Until the chaotic time is over."""
        end_s = self._world.now_s + self._knobs.chaos_s
        faults = [(rate / 60, fault) for rate, fault in self._faults if rate]
        clients_rate = self._knobs.transactions / self._knobs.chaos_s
        total = sum(rate for rate, _ in faults) + clients_rate
        while self._world.now_s < end_s:
            wait_s = self._chance.expovariate(total)
            self._wait(max(_STEP_S_MIN, min(wait_s, _STEP_S_MAX)))
            self._do(self._chance.random() * total, faults)

    def _wait(self, seconds: float) -> None:
        self._world.advance(seconds)

    def _do(self, draw: float, faults: list[tuple[float, Fault]]) -> None:
        for rate, fault in faults:
            if draw < rate:
                fault()
                return
            draw -= rate
        self._submit()

    # Who.

    def _up(self) -> str | None:
        """A machine whose process runs and is not stopped."""
        world = self._world
        up = [name for name in world.running if not self._is_paused(name)]
        return self._chance.choice(up) if up else None

    def _is_paused(self, name: str) -> bool:
        process = self._world.machines[name].process
        return process is not None and process.owner.paused

    def _is_known(self, name: str) -> bool:
        world = self._world
        return world.administrators.is_known(world.machines[name].member)

    # What.

    def _submit(self) -> None:
        world, clients = self._world, self._clients
        up = [name for name in world.running if not self._is_paused(name) and self._is_known(name)]
        if not up or not self._pending:
            return
        self._pending -= 1
        node = clients.choice(up)
        old = clients.choice(world.submissions) if world.submissions else None
        if old is not None and clients.random() < 0.1:
            world.submit(node, raw=old.raw, attachments=old.attachments)
            return
        by_node_clock = clients.random() < 0.2
        if clients.random() < self._knobs.attachments:
            size = clients.choice((10, 1_000, 20_000))
            world.submit(node, attachment_bytes=size, by_node_clock=by_node_clock)
        else:
            world.submit(node, by_node_clock=by_node_clock)

    def _partition(self) -> None:
        world, chance = self._world, self._chance
        names = list(world.names)
        abrupt = chance.random() < 0.5
        if len(names) == 1:
            return
        match chance.randrange(6):
            case 0:
                groups = [[name for name in names if chance.random() < 0.5]]
                groups.append([name for name in names if name not in groups[0]])
                world.partition(*groups, abrupt=abrupt)
            case 1:
                world.isolate(chance.choice(names), abrupt=abrupt)
            case 2:
                world.cut_one_way(*chance.sample(names, 2))
            case 3:
                world.ring()
            case 4:
                world.bridge(chance.choice(names))
            case _:
                self._swizzle()

    def _filter(self) -> None:
        """Whoever draws this loses one kind of message from some, or to some."""
        world, chance = self._world, self._chance
        kind = chance.choice(FILTERED)
        deaf = [name for name in world.names if chance.random() < 0.5]
        mute = [name for name in world.names if chance.random() < 0.5]
        world.drop(Filter({"message": kind, "source": mute, "target": deaf}))

    def _swizzle(self) -> None:
        """One after the other is cut off, and comes back in another order."""
        world, chance = self._world, self._chance
        out = chance.sample(world.names, chance.randint(1, len(world.names)))
        for count in range(1, len(out) + 1):
            world.isolate(*out[:count], abrupt=True)
            world.advance(chance.random())
        chance.shuffle(out)
        for count in range(1, len(out) + 1):
            world.isolate(*out[count:], abrupt=True)
            world.advance(chance.random())
        world.heal()

    def _burst(self) -> None:
        """More than the node can hand on at once."""
        node = self._up()
        if node is not None and self._is_known(node):
            for _ in range(BURST_ADMISSIONS // self._knobs.n):
                self._world.submit(node)

    def _outage(self) -> None:
        """A block with an attachment is prepared, by some or by all, when the quorum is lost: once,
        or again and again, for minutes to days."""
        world, chance = self._world, self._chance
        node = self._up()
        if node is None:
            return
        world.drop(Filter({"message": chance.choice(("commit", "commit", "prepare"))}))
        if self._is_known(node):
            world.submit(node, attachment_bytes=chance.choice(OUTAGE_ATTACHMENT_BYTES))
        world.advance(chance.uniform(0.1, 1.5))
        for _ in range(chance.randint(1, 2)):
            chance.choice((self._part_all, self._cut_power, self._restart_all))()
            world.advance(chance.uniform(0, 3))
            world.skip(chance.choice(OUTAGE_HOURS))
            world.advance(LOOKED_AT_S)
        world.heal()

    def _part_all(self) -> None:
        """No two thirds hear each other."""
        names = list(self._world.names)
        self._chance.shuffle(names)
        third = len(names) // 3 + 1
        groups = [names[at : at + third] for at in range(0, len(names), third)]
        self._world.partition(*groups, abrupt=self._chance.random() < 0.5)

    def _cut_power(self) -> None:
        """Of all at once; some come back at once, the others when somebody looks after them."""
        for name in self._world.running:
            self._world.crash(name, "torn")
        for name in self._world.names:
            if self._chance.random() < 0.7:
                mend(self._world, name)

    def _restart_all(self) -> None:
        """One after the other, as for an upgrade that goes wrong."""
        for name in self._world.names:
            if name in self._world.running:
                self._world.crash(name, "kept")
                self._world.advance(self._chance.random())
            if name not in self._world.running:
                mend(self._world, name)

    def _crash(self) -> None:
        name = self._up()
        if name is not None:
            torn = self._chance.random() < self._knobs.torn
            self._world.crash(name, "torn" if torn else self._chance.choice(("lost", "kept")))

    def _arm(self) -> None:
        name = self._up()
        if name is not None:
            kind = self._chance.choice((None, None, "send", "write", "sync", "work"))
            loss: Loss = "torn" if self._chance.random() < self._knobs.torn else "lost"
            self._world.crash_after(name, self._chance.randint(0, 30), kind, loss)

    def _pause(self) -> None:
        name = self._up()
        if name is not None:
            self._world.pause(name)

    def _slow(self) -> None:
        name = self._up()
        if name is not None:
            self._world.slow(name, self._chance.choice((10.0, 30.0, 100.0)))

    def _jump(self) -> None:
        """One clock is wrong, or the source of time that all of them follow."""
        offset_ms = self._chance.choice((-3_600_000, -20_000, -3_000, 3_000, 20_000, 3_600_000))
        one = self._chance.choice(self._world.names)
        follows_wrong_source = self._chance.random() < 0.25
        for name in self._world.names if follows_wrong_source else [one]:
            self._world.shift_clock(name, offset_ms)

    def _break_disk(self) -> None:
        name = self._up()
        if name is not None and not self._world.machines[name].platter.faults.broken:
            if self._chance.random() < 0.5:
                self._world.fill_disk(name)
            else:
                self._world.fail_syncs(name)

    def _lose_disk(self) -> None:
        """Of those whose disk is to fail them: crash, then the loss; or rot while they run."""
        name = self._chance.choice(list(self._knobs.disk_losers))
        world, chance = self._world, self._chance
        machine, kind = world.machines[name], self._knobs.disk_losers[name]
        if kind == "backup" and not machine.has_backup:
            world.back_up(name)
        elif chance.random() < 0.2:
            if kind == "rot":
                world.rot(name)
                return
            if machine.process is not None:
                world.crash(name)
            if kind == "backup":
                world.restore_backup(name, chance.choice(("kept", "slots", "image")))
            else:
                world.wipe(name, chance.choice(("data", "votes", "all")))

    def _swap_twins(self) -> None:
        world = self._world
        for name, kind in self._knobs.byzantine.items():
            if kind == TWINS:
                others = [each for each in world.names if each not in {name, f"{name}2"}]
                world.show(name, [each for each in others if self._chance.random() < 0.5])

    def _change_members(self) -> None:
        """Requests a change of the validators or of a key, if it leaves at most f validators who
        lie or lose their disk, whatever becomes of the pending changes."""
        membership, chance = self._world.membership, self._changes
        faulty = {*self._knobs.byzantine, *self._knobs.disk_losers}
        wanted = membership.draw_change(chance)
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
                membership.remove(member, forced=chance.random() < 0.3)

    def _mend(self) -> None:
        """Operators restart what is down, and repair what they find."""
        down = [name for name in self._world.names if name not in self._world.running]
        paused = [name for name in self._world.running if self._is_paused(name)]
        if down and self._chance.random() < 0.7:
            mend(self._world, self._chance.choice(down))
        elif paused:
            self._world.resume(self._chance.choice(paused))


def mend(world: World, name: str) -> None:
    """What an operator does with a node that is down: repairs the disk, starts it, and where it
    refuses to start for its data, deletes these, so that it synchronises again."""
    machine = world.machines[name]
    if machine.platter.faults.full:
        world.fill_disk(name, full=False)
    if machine.platter.faults.sync_fails:
        world.fail_syncs(name, fail=False)
    world.start(name)
    if machine.process is None and machine.refused:
        world.wipe(name, "data")
        world.start(name)
