"""Adds upgrades, governance votes and version-specific transactions to a run's random faults."""

from contextlib import suppress
from random import Random
from typing import Final

from msgspec.structs import replace

from chain.errors import InvalidMessage
from chain.genesis import PARAMETER_RANGES, Parameters, check_parameters
from ledger.schema.consortium import ParametersChange
from simulator.faults.chaos import Chaos, repair
from simulator.faults.swarm import FaultProfile
from simulator.simulation import NotReached, Simulation
from tests.simulator.upgrade.releases import Samples

AFTER_MS: Final = (0, 0, 100, 500, 1_500, 4_000)
CHANGE_FACTOR: Final = 4
"""In runs that also change the validator set, the delay between the vote for new rules and their
activation is this many times longer."""
DOWNGRADE_SHARE: Final = 0.2
"""The probability that an operator downgrades a machine, if one can be downgraded."""
ALL_IN_TIME_SHARE: Final = 0.4
"""The fraction of runs in which all operators upgrade before the new rules stop their node."""
TIMEOUT_MS_MAX: Final = 20_000
"""The highest value drawn for a timeout parameter, since a run must recover within minutes."""
_TIMEOUTS: Final = ("timeout_base_ms", "timeout_ms_max", "idle_timeout_ms", "censorship_ms")
_EXERCISED: Final = (
    *_TIMEOUTS,
    "term_blocks",
    "block_transactions_max",
    "actions_max",
    "attachment_bytes_max",
    "inline_attachment_bytes_max",
    "validity_ms_max",
)
"""The network parameters that affect the simulated load, and that random changes favor."""
BUNDLE_ACTIONS: Final = PARAMETER_RANGES["actions_max"].lowest + 1
ATTACHMENT_BYTES: Final = (1_000, PARAMETER_RANGES["attachment_bytes_max"].lowest + 1)


class UpgradeChaos(Chaos):
    """Injects faults during an upgrade. Every machine starts with the old version."""

    def __init__(self, simulation: Simulation, profile: FaultProfile, samples: Samples) -> None:
        super().__init__(simulation, profile)
        self._samples = samples
        self._releases = samples.releases
        self._upgrades = rng = simulation.streams["upgrades"]
        members = simulation.consortium.names
        late = 0 if rng.random() < ALL_IN_TIME_SHARE else rng.randint(1, len(members) // 2 + 1)
        self._late = set(rng.sample(members, late))
        self._forced = [False, True] if rng.random() < 0.7 else [True]
        """For each rules activation still to be proposed, whether it needs only a quorum of
        validators to have upgraded (`forced`)."""
        self.is_proposed = False
        """Whether an activation was proposed and might therefore be decided."""
        once = 60 / profile.chaos_s
        self._faults += [
            (5 * len(members) * once, self._change_version),
            (5 * once, self._propose),
            (rng.choice((0, 4, 12)) * once, self._change_parameters),
            (12 * once, self._submit_sample),
            (20 * once, self._submit_near_limits),
            (20.0, simulation.heal),
        ]

    def prepare(self) -> None:
        super().prepare()
        for machine in self._simulation.machines.values():
            machine.release = self._releases.old

    def _wait(self, seconds: float) -> None:
        """Lets up to `seconds` of virtual time pass. If a block commits between the vote for new
        rules and their activation, stops waiting, submits transactions and may inject a fault."""
        simulation, rng = self._simulation, self._upgrades
        before = simulation.validators.decided
        with suppress(NotReached):
            simulation.until(
                lambda: simulation.validators.decided > before and self._is_near(), seconds
            )
            for _ in range(rng.randint(1, 4)):
                rng.choice((self._submit_sample, self._submit_sample, self._submit_plain))()
                simulation.advance(rng.random() * 0.004)
            faults = (self._crash, self._arm, self._partition, self._filter, self._pause)
            if rng.random() < 0.6:
                rng.choice((*faults, self._change_version, self._change_version, self._cut_power))()

    def _is_near(self) -> bool:
        """Returns whether the members have approved new rules that do not apply yet."""
        activation = self._simulation.parameters.activation
        decided = self._simulation.validators.decided
        return activation is not None and not activation.is_active(decided - 1)

    def _change_version(self) -> None:
        """Downgrades or upgrades one machine, preferring one that stopped for an upgrade."""
        simulation, rng = self._simulation, self._upgrades
        old, new = self._releases.old, self._releases.new
        machines = list(simulation.machines.values())
        stopped = [each for each in machines if each.outdated]
        due = [each for each in machines if each.release == old and each.member not in self._late]
        downgradable = [
            each
            for each in machines
            if each.release == new
            and simulation.parameters.version_at(each.height + 1) == old.rules_version
            and simulation.validators.decided >= each.height
        ]
        if downgradable and rng.random() < DOWNGRADE_SHARE:
            simulation.install(rng.choice(downgradable).name, old)
        elif stopped or due:
            machine = rng.choice(stopped or due)
            simulation.install(machine.name, new)
            if machine.outdated:
                repair(simulation, machine.name)

    def _propose(self) -> None:
        """Proposes to activate the new rules version, even if no node runs the new software yet."""
        if self._forced and self._simulation.parameters.activation is None:
            after_ms = self._upgrades.choice(AFTER_MS)
            if self._profile.membership:
                after_ms *= CHANGE_FACTOR
            subject = self._releases.activation(after_ms, forced=self._forced.pop(0))
            self._simulation.amendments.activate(subject)
            self.is_proposed = True

    def _change_parameters(self) -> None:
        """Proposes a random parameter change, unless one is pending, as the two could conflict."""
        simulation = self._simulation
        if any(
            isinstance(each.subject, ParametersChange) for each in simulation.amendments.pending
        ):
            return
        if values := draw_parameters(simulation.parameters.current, self._upgrades):
            simulation.amendments.change(**values)

    def _client_node(self) -> str | None:
        node = self._random_running()
        return node if node is not None and self._is_known(node) else None

    def _submit_plain(self) -> None:
        if (node := self._client_node()) is not None:
            self._simulation.submit(node)

    def _submit_sample(self) -> None:
        if (node := self._client_node()) is not None:
            release = self._upgrades.choice((self._releases.old, self._releases.new))
            self._samples.submit(self._simulation, node, release)

    def _submit_near_limits(self) -> None:
        """Submits a transaction whose action count, attachment size or validity period is large
        enough that a parameter change could make it invalid."""
        simulation, rng, node = self._simulation, self._upgrades, self._client_node()
        if node is None:
            return
        sender, now_ms = simulation.machines[node].member, simulation.signing_ms(node)
        match rng.randrange(3):
            case 0:
                simulation.submit(
                    node, raw=simulation.consortium.bundle(sender, now_ms, BUNDLE_ACTIONS)
                )
            case 1:
                simulation.submit(node, attachment_bytes=rng.choice(ATTACHMENT_BYTES))
            case _:
                valid_ms = simulation.parameters.current.validity_ms_max * 9 // 10
                raw = simulation.consortium.transaction(sender, now_ms, valid_ms=valid_ms)
                simulation.submit(node, raw=raw)


def draw_parameters(current: Parameters, rng: Random) -> dict[str, int]:
    """Returns new, often extreme, values for a few network parameters, or {} if the ledger would
    reject them in combination with the `current` ones."""
    values: dict[str, int] = {}
    for name in (*rng.sample(_EXERCISED, 3), rng.choice(list(PARAMETER_RANGES))):
        lowest, highest, _ = PARAMETER_RANGES[name]
        if name in _TIMEOUTS:
            highest = min(highest, TIMEOUT_MS_MAX)
        between = rng.randint(lowest, min(highest, 4 * lowest + 1))
        values[name] = rng.choice((lowest, between, highest))
    try:
        check_parameters(replace(current, **values))
    except InvalidMessage:
        return {}
    return values
