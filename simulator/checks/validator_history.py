"""The validators of each height, according to the chain.

They are taken from what the first honest machine writes when it commits a height; invariant S3
checks that all machines write the same. No node is asked for its own view.
"""

from bisect import bisect_right

from chain.genesis import Genesis
from chain.validators import ValidatorSet
from simulator.runtime.machine import Committed, Machine


class ValidatorHistory:
    """The validator set of each height, as the first honest machine commits it.

    Invariant S3 checks that all other machines commit the same.
    """

    def __init__(self, genesis: Genesis) -> None:
        self.decided = 0
        """The highest height that an honest machine has committed."""
        self._since = [1]
        self._sets = [genesis.validators]

    def committed(self, machine: Machine, committed: Committed) -> None:
        height = committed.block.header.height
        if not machine.honest or height <= self.decided:
            return
        self.decided = height
        if committed.validators is not None:
            self._since.append(height + 1)
            self._sets.append(ValidatorSet.decode(committed.validators))

    def at(self, height: int) -> ValidatorSet:
        """Returns the validators at `height`, or the latest known ones for a future height."""
        return self._sets[max(0, bisect_right(self._since, height) - 1)]

    @property
    def current(self) -> ValidatorSet:
        """The validators of the next height."""
        return self._sets[-1]

    @property
    def past(self) -> tuple[ValidatorSet, ...]:
        """All validator sets so far, including the current one."""
        return tuple(self._sets)
