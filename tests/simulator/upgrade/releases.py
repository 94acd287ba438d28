"""The two software versions of an upgrade, and sample transactions that tell their rules apart."""

from collections.abc import Callable
from typing import NamedTuple

from ledger.actions import Action
from ledger.schema.consortium import RulesActivate
from p2p.versions import SoftwareVersion
from simulator.clients import Submission
from simulator.simulation import Simulation


class Releases(NamedTuple):
    """An old and a new software version, both of which this process can run.

    `added` builds an action that only the new rules accept, and `withdrawn` one that only the old
    rules accept. Both take a 16-byte nonce.
    """

    old: SoftwareVersion
    new: SoftwareVersion
    added: Callable[[bytes], Action]
    withdrawn: Callable[[bytes], Action]

    def activation(self, after_ms: int, *, forced: bool) -> RulesActivate:
        """Returns the subject of a proposal to activate the new rules `after_ms` after the vote.
        With `forced`, only a quorum of validators, rather than all, must support those rules."""
        return RulesActivate(self.new.rules_version, self.new.name, after_ms, forced)


class Samples:
    """Submits and tracks test transactions that are valid under only one rules version."""

    def __init__(self, releases: Releases) -> None:
        self.releases = releases
        self.versions: dict[bytes, int] = {}
        """The rules version that each of the encoded test transactions needs."""

    def submit(self, simulation: Simulation, node: str, release: SoftwareVersion) -> Submission:
        """Submits a transaction to `node` that only the rules of `release` accept."""
        make = self.releases.added if release == self.releases.new else self.releases.withdrawn
        sender = simulation.machines[node].member
        raw = simulation.consortium.bundle(sender, simulation.signing_ms(node), 1, make)
        self.versions[raw] = release.rules_version
        return simulation.submit(node, raw=raw)
