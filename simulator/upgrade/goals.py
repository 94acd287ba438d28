"""What has to happen somewhere in a campaign of upgrades."""

from typing import Final

from simulator.checks.observers import Observer
from simulator.runtime.machine import Committed, Machine
from simulator.simulation import Simulation
from simulator.upgrade.invariants import is_converted
from simulator.upgrade.releases import Samples

UPGRADE_COVERAGE_GOALS: Final[dict[str, str]] = {
    "mixed": "nodes of both releases sealed one block",
    "downgrade": "a node went back to the old release",
    "too early": "a vote for an activation was refused for too little readiness",
    "plain": "an activation was decided with the readiness of all",
    "forced": "an activation was forced while a validator had the old release",
    "late activation": "the first block of the new rules was decided in a view above 0",
    "parted activation": "the first block of the new rules was decided while the network was cut",
    "new seats": "validators changed between the deciding vote and the activation",
    "old node stops": "a node stopped after the last block of its rules",
    "old node refuses": "a node did not start, because it lacks the rules of its next block",
    "continues": "a node that had stopped was upgraded, and committed on its converted store",
    "old rules": "what only the old rules take was committed after the deciding vote",
    "new rules": "what only the new rules take was committed in their first block",
    "rules refuse": "a transaction was accepted, and refused when the rules changed",
    "limits refuse": "a transaction was accepted, and refused when a limit was lowered",
    "short term": "a term ended by a changed term_blocks",
    "validity lowered": "validity_ms_max was raised and lowered again",
}
_OVER_A_LIMIT: Final = {
    "transaction.too_many_actions",
    "transaction.attachment_too_large",
    "transaction.valid_too_long",
}


class UpgradeCoverageTracker(Observer):
    """Which of these goals one run reached."""

    simulation: Simulation

    def __init__(self, samples: Samples) -> None:
        self._samples = samples
        self._reached: set[str] = set()
        self._versions: dict[str, int] = {}
        self._running: set[str] = set()
        self._stopped: set[str] = set()

    def started(self, machine: Machine, height: int, block_hash: bytes) -> None:
        """With which release."""
        del height, block_hash
        version = machine.release.rules_version
        if version < self._versions.get(machine.name, 0):
            self._reached.add("downgrade")
        self._versions[machine.name] = version
        self._running.add(machine.name)

    def ended(self, machine: Machine, reason: str) -> None:
        """Whether for its release."""
        del reason
        if machine.outdated:
            was_running = machine.name in self._running
            self._reached.add("old node stops" if was_running else "old node refuses")
            self._stopped.add(machine.name)
        self._running.discard(machine.name)

    def committed(self, machine: Machine, committed: Committed) -> None:
        """What was decided, and by whom."""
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
        is_between = activation.decided < height < activation.height
        self._note(
            {
                "plain": is_deciding and not activation.subject.forced,
                "forced": is_deciding and activation.subject.forced and has_old,
                "late activation": is_first and committed.certificate.view > 0,
                "parted activation": is_first and simulation.network.is_cut,
                "new seats": is_between and committed.validators is not None,
                "old rules": is_between and releases.old.rules_version in carried,
                "new rules": is_first and releases.new.rules_version in carried,
            }
        )

    def reached(self) -> set[str]:
        """Those that were seen on the way, and those that the answers to clients show."""
        simulation = self.simulation
        votes = simulation.administrators.submissions
        dropped = [each for each in simulation.submissions if each.id and each.state == "rejected"]
        self._note(
            {
                "too early": any(each.error == "rules.not_ready" for each in votes),
                "rules refuse": any(each.raw in self._samples.versions for each in dropped),
                "limits refuse": any(each.error in _OVER_A_LIMIT for each in dropped),
            }
        )
        return self._reached

    def _note(self, goals: dict[str, bool]) -> None:
        self._reached.update(goal for goal, is_reached in goals.items() if is_reached)
