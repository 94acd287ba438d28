"""Coverage goals: situations that a campaign must reach to show that the injected faults have an
effect."""

from typing import Final

from consensus.messages import NewView, Signed, ViewChange
from consensus.view_change import highest_prepared
from simulator.checks.observers import Observer
from simulator.runtime.machine import Committed, Machine

COVERAGE_GOALS: Final[dict[str, str]] = {
    "committed": "a block was committed",
    "view 1": "a height was decided in view 1",
    "view 3": "a node requested view 3 or higher",
    "re-proposal": "a block with a quorum of prepare votes was proposed again in a later view",
    "empty block": "the primary of a new view had no transactions to propose",
    "torn write": "a node restarted after a crash left a write incomplete",
    "evidence": "an equivocation was detected",
    "catch-up": "a node fetched missed blocks from its peers",
    "abstention": "a node that had lost its vote record abstained",
    "abstention ends": "an abstaining node resumed voting",
    "failed start": "a node refused to start on damaged data",
    "ban": "a Byzantine node was penalized",
    "attachment": "an attachment was committed",
    "newcomer": "a validator admitted after genesis signed a block",
    "removed": "a removed validator committed a block as an observer",
    "rotated": "a block was signed with a rotated key",
    "change after view 0": "the validator set changed in a view above 0",
    "change during partition": "the validator set changed during a partition",
    "quorum recovery": "the survivors of a lost quorum continued the chain with a statement",
    "chain ahead": "a block was added to a chain whose time was ahead of every node's clock",
    "hours later": "a block was decided hours after it was proposed",
}
HOUR_MS: Final = 3_600_000
SEEDS_FOR_GOALS: Final = 300
"""A campaign with at least this many seeds fails if it misses a coverage goal. At least 3% of all
seeds must reach each goal, so that fewer than one such campaign in a thousand misses one."""


class CoverageTracker(Observer):
    """Records the coverage goals that one run reaches."""

    def __init__(self) -> None:
        self.reached: set[str] = set()
        self._abstained: set[str] = set()
        self._torn: set[str] = set()
        self._times_ms: dict[bytes, int] = {}

    def started(self, machine: Machine, height: int, block_hash: bytes) -> None:
        del height, block_hash
        if machine.name in self._torn:
            self.reached.add("torn write")
        if (
            machine.process is not None
            and machine.process.node.engine.replica.phase == "abstaining"
        ):
            self.reached.add("abstention")
            self._abstained.add(machine.name)

    def ended(self, machine: Machine, reason: str) -> None:
        if reason == "torn":
            self._torn.add(machine.name)
        if "refuses to start" in reason:
            self.reached.add("failed start")

    def sent(self, machine: Machine, signed: Signed) -> None:
        del machine
        message = signed.message
        if isinstance(message, ViewChange) and message.view >= 3:
            self.reached.add("view 3")
        if isinstance(message, NewView):
            carried = highest_prepared(message.view_changes) is not None
            if carried:
                self.reached.add("re-proposal")

    def committed(self, machine: Machine, committed: Committed) -> None:
        self.reached.add("committed")
        if committed.certificate.is_recovery:
            self.reached.add("quorum recovery")
            return
        if committed.certificate.view >= 1:
            self.reached.add("view 1")
        if not committed.transaction_ids:
            self.reached.add("empty block")
        process = machine.process
        if process is not None and hasattr(process, "node") and process.node.sync.active:
            self.reached.add("catch-up")
        if any(b"category.open" in raw for raw in committed.block.transactions):
            self.reached.add("attachment")
        self._track_validators(machine, committed)
        self._track_time(committed)

    def _track_validators(self, machine: Machine, committed: Committed) -> None:
        history, certificate = self.simulation.validators, committed.certificate
        first, current = history.at(1), history.at(certificate.height)
        for seal in certificate.seals:
            if first.key(seal.validator) != current.key(seal.validator):
                self.reached.add("rotated" if seal.validator in first else "newcomer")
        if machine.peer_name in first and machine.member not in current:
            self.reached.add("removed")
        if committed.validators is not None:
            if certificate.view >= 1:
                self.reached.add("change after view 0")
            if self.simulation.network.is_cut:
                self.reached.add("change during partition")

    def _track_time(self, committed: Committed) -> None:
        header = committed.block.header
        if (
            header.hash not in self._times_ms
            and self.simulation.now_ms > header.timestamp_ms + HOUR_MS
        ):
            self.reached.add("hours later")
        self._times_ms[header.hash] = header.timestamp_ms
        latest_ms = max(machine.clock.wall_ms() for machine in self.simulation.machines.values())
        ahead_ms = header.timestamp_ms - latest_ms
        is_minimal_step = header.timestamp_ms - 1 == self._times_ms.get(header.parent_hash)
        if (
            is_minimal_step
            and ahead_ms > self.simulation.parameters.at(header.height).timestamp_drift_ms_max
        ):
            self.reached.add("chain ahead")

    def penalized(self, machine: Machine, member: str, reason: str) -> None:
        del machine, member, reason
        self.reached.add("ban")

    def sampled(self) -> None:
        for machine in self.simulation.machines.values():
            if machine.process is None:
                continue
            engine = machine.process.node.engine
            if len(engine.evidence):
                self.reached.add("evidence")
            if machine.name in self._abstained and engine.replica.phase != "abstaining":
                self.reached.add("abstention ends")
