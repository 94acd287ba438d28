"""Loses a quorum in the middle of a height, and plays the operators who recover from it (ADR 0056).

The operators take the steps of `medlock quorum sign` and `medlock quorum install`. Meanwhile,
signers reboot, and the validators that were declared gone turn out to be alive.
"""

from typing import Final

from client.genesis_file import MemberList
from node.operator.errors import RecoveryRefused
from node.validators.lost_quorum import Survivor, check_peers, record_seal
from simulator.cluster import Violation
from simulator.runtime.filters import Filter
from simulator.simulation import Simulation

SETTLE_S: Final = 8.0
"""How long the nodes get to notice who is running, and to exchange their latest blocks."""
REBOOT_SHARE: Final = 0.6
RETURN_SHARE: Final = 0.3
"""The probability that the lost validators return between two signatures."""


class LostQuorum:
    """One quorum recovery among the `honest` machines, which must be running and up to date."""

    def __init__(self, simulation: Simulation, honest: list[str]) -> None:
        self._simulation = simulation
        self._rng = simulation.streams["recovery"]
        self._honest = honest
        self._validators = validators = simulation.validators.current
        voters = [name for name in honest if name in validators]
        self.survivors = self._rng.sample(voters, validators.half)
        self._gone = [name for name in validators.members if name not in self.survivors]
        self._may_be_overtaken = False
        """Whether a quorum could still vote after the first signature."""

    def run(self) -> bool:
        """Returns whether the operators installed a statement, which is impossible only if a quorum
        voted after the first signature. Raises `Violation` if they fail for another reason."""
        self._lose()
        try:
            try:
                statement = self._collect(RETURN_SHARE)
            except RecoveryRefused:
                statement = self._collect(0.0)
        except RecoveryRefused as error:
            if self._may_be_overtaken:
                return False
            raise Violation("live", "", -1, f"the survivors cannot sign: {error}") from error
        self._return()
        # A node that has been stopped since it signed cannot notice that the chain has gone on.
        for name in sorted(self._honest, key=lambda name: name not in self._stopped_survivors()):
            self._install(name, statement)
        self._start(self._honest)
        return True

    def _lose(self) -> None:
        simulation, rng = self._simulation, self._rng
        simulation.fault("lost quorum", "", " ".join(self._gone))
        self._stop([name for name in simulation.names if name not in self._honest])
        for kind in ("prepare", "commit"):
            targets = [name for name in self._honest if rng.random() < 0.6]
            simulation.drop(Filter({"message": kind, "target": targets}))
        simulation.submit(rng.choice(self._honest))
        simulation.advance(rng.choice((0.0, 0.1, 0.3, 2.0)))
        self._stop(self._gone)
        simulation.heal()

    def _collect(self, return_share: float) -> MemberList:
        """Has all survivors sign a new statement. Raises `RecoveryRefused` if one of them won't."""
        self._start(self.survivors)
        self._simulation.advance(SETTLE_S)
        statement = None
        for signed, name in enumerate(sorted(self.survivors, key=self._precedence, reverse=True)):
            if signed and self._rng.random() < return_share:
                self._may_be_overtaken |= self._validators.n - signed >= self._validators.quorum
                self._return()
            statement = self._sign(name, statement)
            if self._rng.random() < REBOOT_SHARE:
                self._simulation.start(name)
        assert statement is not None, "a recovery needs a survivor"
        return statement

    def _precedence(self, name: str) -> tuple[bool, int]:
        """Ranks a survivor for creating the statement. As in the runbook, one that has signed comes
        first, and then the one that has prepared the latest block."""
        machine = self._simulation.machines[name]
        assert machine.process is not None, f"{name} is down"
        replica = machine.process.node.engine.replica
        view = next(
            voter.prepared_view for voter in replica.explain().voters if voter.member == name
        )
        return replica.sealed is not None, -1 if view is None else view

    def _sign(self, name: str, draft: MemberList | None) -> MemberList:
        simulation, machine = self._simulation, self._simulation.machines[name]
        assert machine.process is not None, f"{name} is down"
        check_peers(machine.process.backend.consensus(), name, draft, self._gone)
        survivor, now_ms = self._open(name), machine.clock.wall_ms()
        draft = draft or survivor.draft(self._gone, machine.later_members, now_ms)
        administrator = simulation.consortium.administrator(name)
        statement = survivor.sign(draft, machine.keyring.held, administrator, now_ms)
        record_seal(machine.vote_store(machine.device), statement)
        machine.lose_power("lost")
        simulation.fault("statement signed", name)
        return statement

    def _return(self) -> None:
        """Runs the lost validators for a while, until their operators are told to stop them."""
        self._start([name for name in self._gone if name in self._honest])
        if running := self._simulation.running:
            self._simulation.submit(self._rng.choice(running))
        self._simulation.advance(self._rng.uniform(1, 2 * SETTLE_S))
        self._stop(self._gone)
        self._simulation.advance(SETTLE_S)

    def _install(self, name: str, statement: MemberList) -> None:
        simulation, survivor = self._simulation, self._open(name)
        try:
            survivor.check_history(statement.checkpoint)
            survivor.blocks_of(statement)
        except RecoveryRefused as error:
            description = f"the node has left the history that all survivors signed: {error}"
            raise Violation("S1", name, simulation.height(name), description) from error
        simulation.machines[name].save_members(statement)
        simulation.start(name)
        simulation.crash_after(name, self._rng.randint(1, 30))
        simulation.advance(self._rng.random())
        self._stop([name])

    def _open(self, name: str) -> Survivor:
        self._stop([name])
        machine = self._simulation.machines[name]
        votes = machine.vote_store(machine.device).load()
        return Survivor(name, machine.genesis, machine.stopped_store(), votes)

    def _stopped_survivors(self) -> list[str]:
        return [name for name in self.survivors if name not in self._simulation.running]

    def _start(self, names: list[str]) -> None:
        for name in names:
            if name not in self._simulation.running:
                self._simulation.start(name)

    def _stop(self, names: list[str]) -> None:
        for name in names:
            if name in self._simulation.running:
                self._simulation.crash(name, "torn")
