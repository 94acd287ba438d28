"""The coverage goals of an upgrade campaign."""

from typing import Final

from simulator.checks.observers import Observer
from simulator.runtime.machine import Committed, Machine
from simulator.simulation import Simulation
from tests.simulator.upgrade.invariants import is_converted
from tests.simulator.upgrade.releases import Samples

UPGRADE_COVERAGE_GOALS: Final[dict[str, str]] = {
    "mixed": "nodes of the old and the new software version signed one block",
    "downgrade": "a node was downgraded to the old version",
    "not ready": "an activation vote was rejected because too few validators were ready",
    "plain": "an activation was decided with all validators ready",
    "forced": "an activation was forced while a validator had the old version",
    "activation after view 0": "the activation block was decided in a view above 0",
    "activation during partition": "the activation block was decided during a partition",
    "validators change": "the validator set changed between the vote and the activation",
    "old node stops": "a node stopped after the last block that its rules support",
    "old node cannot start": "a node could not start because it lacks the next block's rules",
    "continues": "a stopped node was upgraded, converted its store, and committed again",
    "old rules": "a transaction valid only under the old rules committed after the vote",
    "new rules": "a transaction valid only under the new rules was in the activation block",
    "rejected by new rules": "an accepted transaction was rejected when the rules changed",
    "rejected by new limit": "an accepted transaction was rejected when a limit was lowered",
    "short term": "the primary rotated according to a changed term_blocks",
    "validity lowered": "validity_ms_max was raised and lowered again",
}
_OVER_A_LIMIT: Final = {
    "transaction.too_many_actions",
    "transaction.attachment_too_large",
    "transaction.valid_too_long",
}


class UpgradeCoverageTracker(Observer):
    """Records the upgrade coverage goals that one run reaches."""

    simulation: Simulation

    def __init__(self, samples: Samples) -> None:
        self._samples = samples
        self._reached: set[str] = set()
        self._versions: dict[str, int] = {}
        self._running: set[str] = set()
        self._stopped: set[str] = set()

    def started(self, machine: Machine, height: int, block_hash: bytes) -> None:
        del height, block_hash
        version = machine.release.rules_version
        if version < self._versions.get(machine.name, 0):
            self._reached.add("downgrade")
        self._versions[machine.name] = version
        self._running.add(machine.name)

    def ended(self, machine: Machine, reason: str) -> None:
        del reason
        if machine.outdated:
            was_running = machine.name in self._running
            self._reached.add("old node stops" if was_running else "old node cannot start")
            self._stopped.add(machine.name)
        self._running.discard(machine.name)

    def committed(self, machine: Machine, committed: Committed) -> None:
        history, height = self.simulation.parameters, committed.block.header.height
        sealers = {self._versions.get(seal.validator) for seal in committed.certificate.seals}
        now, before = history.at(height), history.at(height - 1)
        self._note(
            {
                "mixed": len(sealers) > 1,
                "continues": machine.name in self._stopped and is_converted(machine),
                "short term": height % now.term_blocks == 0,
                "validity lowered": now.validity_ms_max < before.validity_ms_max,
            }
        )
        if height == self.simulation.validators.decided:
            self._track_activation(committed)

    def _track_activation(self, committed: Committed) -> None:
        simulation, releases = self.simulation, self._samples.releases
        activation, height = simulation.parameters.activation, committed.block.header.height
        if activation is None:
            return
        validators = simulation.validators.at(height).members
        has_old = any(simulation.machines[each].release == releases.old for each in validators)
        carried = {self._samples.versions.get(raw) for raw in committed.block.transactions}
        is_deciding, is_first = height == activation.decided, height == activation.height
        is_between = activation.decided < height and not activation.is_active(height)
        self._note(
            {
                "plain": is_deciding and not activation.subject.forced,
                "forced": is_deciding and activation.subject.forced and has_old,
                "activation after view 0": is_first and committed.certificate.view > 0,
                "activation during partition": is_first and simulation.network.is_cut,
                "validators change": is_between and committed.validators is not None,
                "old rules": is_between and releases.old.rules_version in carried,
                "new rules": is_first and releases.new.rules_version in carried,
            }
        )

    def reached(self) -> set[str]:
        """Returns the coverage goals that this run reached. Some are found only now, from the error
        codes of its rejected transactions."""
        simulation = self.simulation
        votes = simulation.administrators.submissions
        dropped = [
            each
            for each in simulation.submissions
            if each.id and each.state == "rejected" and each.place is None
        ]
        self._note(
            {
                "not ready": any(each.error == "rules.not_ready" for each in votes),
                "rejected by new rules": any(
                    each.raw in self._samples.versions for each in dropped
                ),
                "rejected by new limit": any(each.error in _OVER_A_LIMIT for each in dropped),
            }
        )
        return self._reached

    def _note(self, goals: dict[str, bool]) -> None:
        self._reached.update(goal for goal, is_reached in goals.items() if is_reached)
