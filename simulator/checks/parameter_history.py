"""The parameters and the version of the rules at each height, according to the chain.

Like the validators, they are taken from what the first honest machine writes when it commits a
height. The first height of a version is counted from the proposal that was enacted, and not read
from what the ledger made of it.
"""

from bisect import bisect_right
from typing import NamedTuple

from chain.genesis import Genesis, Parameters
from ledger.schema.consortium import PROPOSAL, RulesActivate
from ledger.schema.identity import PARAMETERS
from simulator.runtime.machine import Committed, Machine


class Activation(NamedTuple):
    """A rule activation and the height of the block that decided it."""

    subject: RulesActivate
    decided: int

    @property
    def height(self) -> int:
        """The first height at which the new rules apply."""
        return self.decided + self.subject.after_blocks


class ParameterHistory:
    """The parameters and rules version of each height, as the first honest machine commits them.

    The activation height is computed from the proposal, to stay independent of the ledger's logic.
    """

    def __init__(self, genesis: Genesis) -> None:
        self.activation: Activation | None = None
        """The most recently decided activation."""
        self._decided = 0
        self._since = [1]
        self._values = [genesis.parameters]

    def committed(self, machine: Machine, committed: Committed) -> None:
        height = committed.block.header.height
        if not machine.honest or height <= self._decided:
            return
        self._decided = height
        for raw in committed.written(PARAMETERS.key()):
            self._since.append(height + 1)
            self._values.append(PARAMETERS.decode(raw))
        for entry in map(PROPOSAL.decode, committed.written(PROPOSAL.prefix)):
            if entry.status == "enacted" and isinstance(entry.subject, RulesActivate):
                self.activation = Activation(entry.subject, height)

    def at(self, height: int) -> Parameters:
        """Returns the parameters at `height`, or the latest known ones for a future height."""
        return self._values[max(0, bisect_right(self._since, height) - 1)]

    @property
    def current(self) -> Parameters:
        """The parameters of the next height."""
        return self._values[-1]

    def version_at(self, height: int) -> int:
        """Returns the rules version that applies at `height`."""
        activation = self.activation
        if activation is None:
            return self._values[0].rules_version
        if height >= activation.height:
            return activation.subject.version
        return self.at(min(height, activation.decided)).rules_version
