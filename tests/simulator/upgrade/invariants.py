"""The invariants that apply while software versions, rules and parameters change."""

from collections.abc import Callable
from functools import partial
from itertools import combinations

from chain.transaction import BODY, SIGNED
from consensus.messages import Message, PrePrepare
from simulator.checks.invariants import Invariant, quorum_of
from simulator.runtime.machine import Committed, Machine
from storage import keyspace
from tests.simulator.upgrade.releases import Samples


class ActivatedWhenReady(Invariant):
    """Invariant: new rules are approved only if every validator has at some time run software that
    supports them. If the proposal is marked as forced, a quorum of validators is enough."""

    name = "ready"

    def __init__(self) -> None:
        self._highest: dict[str, int] = {}

    def started(self, machine: Machine, height: int, block_hash: bytes) -> None:
        del height, block_hash
        before = self._highest.get(machine.member, 0)
        self._highest[machine.member] = max(before, machine.release.rules_version)

    def committed(self, machine: Machine, committed: Committed) -> None:
        activation, height = self.simulation.parameters.activation, committed.block.header.height
        if activation is None or activation.decided != height:
            return
        subject = activation.subject
        ready = {name for name, version in self._highest.items() if version >= subject.version}
        if not any(
            len(ready & voters) >= (quorum_of(len(voters)) if subject.forced else len(voters))
            for voters in self._validators_within(height)
        ):
            description = (
                f"rules version {subject.version} was activated, but only {sorted(ready)} have "
                "supported it"
            )
            self.fail(machine.name, height, description)

    def _validators_within(self, height: int) -> list[set[str]]:
        """Returns each validator set that could exist partway through the block at `height`, when
        only some of that block's admissions and removals have been applied."""
        before, after = (
            set(self.simulation.validators.at(height + each).members) for each in (0, 1)
        )
        changed = sorted(before ^ after)
        return [
            before.symmetric_difference(some)
            for count in range(len(changed) + 1)
            for some in combinations(changed, count)
        ]


class ActiveRulesApply(Invariant):
    """Invariant: each block obeys the rules version that is active at its height, and the ledger's
    state names the right version for the next block."""

    name = "rules"

    def __init__(self, samples: Samples) -> None:
        self._samples = samples

    def committed(self, machine: Machine, committed: Committed) -> None:
        if not machine.honest:
            return
        history, height = self.simulation.parameters, committed.block.header.height
        version = history.version_at(height)
        for raw in committed.block.transactions:
            if (needed := self._samples.versions.get(raw, version)) != version:
                description = (
                    f"a block under rules version {version} has a transaction that needs version "
                    f"{needed}"
                )
                self.fail(machine.name, height, description)
        named, due = history.at(height + 1).rules_version, history.version_at(height + 1)
        if named != due:
            description = f"the state names version {named} for the next block instead of {due}"
            self.fail(machine.name, height, description)


class WithinSoftwareVersion(Invariant):
    """A node never votes on or commits a block under rules that its software lacks, and never
    converts its database to a newer format while a downgrade is still allowed."""

    name = "release"

    def signed(self, machine: Machine, message: Message) -> None:
        self._check(machine, message.height, f"signed a {type(message).__name__}")

    def committed(self, machine: Machine, committed: Committed) -> None:
        self._check(machine, committed.block.header.height, "committed a block")

    def started(self, machine: Machine, height: int, block_hash: bytes) -> None:
        del block_hash
        history = self.simulation.parameters
        is_early = history.version_at(height + 1) == history.version_at(1)
        if machine.honest and is_early and is_converted(machine):
            self.fail(machine.name, height, "the store was converted before the activation")

    def _check(self, machine: Machine, height: int, action: str) -> None:
        version = self.simulation.parameters.version_at(height)
        if machine.honest and version > machine.release.rules_version:
            self.fail(machine.name, height, f"{action} without supporting rules version {version}")


class ActiveParametersApply(Invariant):
    """Each block obeys the size limits and the primary rotation interval active at its height."""

    name = "parameters"

    def __init__(self) -> None:
        self._proposers: dict[int, str] = {}

    def committed(self, machine: Machine, committed: Committed) -> None:
        header, raws = committed.block.header, committed.block.transactions
        if not machine.honest or header.height in self._proposers:
            return
        self._proposers[header.height] = header.proposer
        measured = [("block_transactions_max", len(raws)), ("block_bytes_max", sum(map(len, raws)))]
        for raw in raws:
            transaction = BODY.decode(SIGNED.decode(raw).body)
            measured += [
                ("transaction_bytes_max", len(raw)),
                ("actions_max", len(transaction.actions)),
                ("validity_ms_max", transaction.valid_until_ms - header.timestamp_ms),
                *(("attachment_bytes_max", ref.size) for ref in transaction.attachments),
            ]
        limits = self.simulation.parameters.at(header.height)
        for name, value in measured:
            if value > getattr(limits, name):
                description = f"{value} exceeds the limit {name} = {getattr(limits, name)}"
                self.fail(machine.name, header.height, description)

    def signed(self, machine: Machine, message: Message) -> None:
        """Checks that a proposal in view 0 is signed by the right primary. The previous block's
        proposer stays primary, unless it was removed or the role is due to rotate. In those cases,
        the next validator takes over."""
        height = message.height
        last = self._proposers.get(height - 1)
        if not machine.honest or not isinstance(message, PrePrepare) or message.view or not last:
            return
        term = self.simulation.parameters.at(height).term_blocks
        validators = sorted(self.simulation.validators.at(height).members)
        following = next((each for each in validators if each > last), validators[0])
        due = last if height % term and last in validators else following
        if machine.member != due:
            self.fail(
                machine.name, height, f"it was {due}'s turn to propose (term_blocks = {term})"
            )


def is_converted(machine: Machine) -> bool:
    """Returns whether a software upgrade has converted the machine's database to a newer format."""
    return machine.ledger.pairs.get(keyspace.FORMAT) != bytes([keyspace.FORMAT_VERSION])


def upgrade_invariants(samples: Samples) -> tuple[Callable[[], Invariant], ...]:
    """Returns the invariants to check during an upgrade. `samples` tracks the test transactions
    that are valid under only one rules version."""
    return (
        ActivatedWhenReady,
        partial(ActiveRulesApply, samples),
        WithinSoftwareVersion,
        ActiveParametersApply,
    )
