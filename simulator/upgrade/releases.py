"""What the family has to know of two releases, and the transactions that tell their rules apart."""

from collections.abc import Callable
from typing import NamedTuple

from ledger.actions import Action
from ledger.schema.consortium import RulesActivate
from p2p.versions import SoftwareVersion
from simulator.clients import Submission
from simulator.simulation import Simulation


class Releases(NamedTuple):
    """The running process has the code of both.

    From 16 fresh bytes, `added` makes an action that only the rules of `new` take from an
    administrator, and `withdrawn` one that only those of `old` take.
    """

    old: SoftwareVersion
    new: SoftwareVersion
    added: Callable[[bytes], Action]
    withdrawn: Callable[[bytes], Action]

    def activation(self, after_blocks: int, *, forced: bool) -> RulesActivate:
        """The proposal that leads from the old rules to the new ones."""
        return RulesActivate(self.new.rules_version, self.new.name, after_blocks, forced)


class Samples:
    """The transactions of one run that only one version of the rules takes."""

    def __init__(self, releases: Releases) -> None:
        self.releases = releases
        self.versions: dict[bytes, int] = {}
        """By transaction: that version."""

    def submit(self, simulation: Simulation, node: str, release: SoftwareVersion) -> Submission:
        """A client hands `node` a transaction that only the rules of `release` take."""
        make = self.releases.added if release == self.releases.new else self.releases.withdrawn
        sender = simulation.machines[node].member
        raw = simulation.consortium.bundle(sender, simulation.signing_ms(node), 1, make)
        self.versions[raw] = release.rules_version
        return simulation.submit(node, raw=raw)
