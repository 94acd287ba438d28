"""Looks up the validator set by height, and decides when a removed validator can shut down safely.

The block that removes a validator may need that validator's own vote. If it shut down right after
deciding the block, the others could be left without a quorum forever. So it must stay up until they
have the block too.
"""

from typing import Any

from chain.genesis import Genesis
from chain.validators import ValidatorSet
from consensus.replica import Replica
from storage.protocols import Store


def validators_at(store: Store, genesis: Genesis, height: int) -> ValidatorSet:
    """Returns the validator set of `height`, which must be at most one above the tip."""
    raw = store.validators_at(height)
    return genesis.validators if raw is None else ValidatorSet.decode(raw)


class RemovalStatus:
    """Finds the block that removed this member from the validator set, and caches the result."""

    def __init__(self, me: str, genesis: Genesis, store: Store) -> None:
        self._me = me
        self._genesis = genesis
        self._store = store
        self._seen: tuple[ValidatorSet, int | None] | None = None

    def document(self, replica: Replica) -> dict[str, Any] | None:
        """Returns the height of the removal and whether the node can stop safely, for `status`.
        Returns None if the member is a validator or never was one."""
        validators = replica.tip.validators
        if self._seen is None or self._seen[0] != validators:
            self._seen = validators, self._lost_at(validators, replica.tip.header.height)
        height = self._seen[1]
        if height is None:
            return None
        return {"height": height, "safe_to_stop": replica.quorum_has_decided(height)}

    def _lost_at(self, validators: ValidatorSet, tip_height: int) -> int | None:
        if self._me in validators:
            return None
        changes = reversed(self._store.lineage(tip_height + 1))
        return next((each for each in changes if self._me in self._before(each)), None)

    def _before(self, height: int) -> ValidatorSet:
        return validators_at(self._store, self._genesis, height)
