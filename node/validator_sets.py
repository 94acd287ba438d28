"""Who had a seat in consensus at which height, and when the node of a member that lost its own may
be switched off.

The vote that removes a validator may need that validator itself: of two, both decide it. If it has
decided the block and is switched off at once, those who remain may lack its vote, and can never
decide anything any more. So it stays until they have the block.
"""

from typing import Any

from chain.genesis import Genesis
from chain.validators import ValidatorSet
from consensus.replica import Replica
from storage.protocols import Store


def validators_at(store: Store, genesis: Genesis, height: int) -> ValidatorSet:
    """Who votes at `height`, which is at most one above the tip."""
    raw = store.validators_at(height)
    return genesis.validators if raw is None else ValidatorSet.decode(raw)


class RemovalStatus:
    """Knows since when this member has no seat; looks anew where the validators change."""

    def __init__(self, me: str, genesis: Genesis, store: Store) -> None:
        self._me = me
        self._genesis = genesis
        self._store = store
        self._seen: tuple[ValidatorSet, int | None] | None = None

    def document(self, replica: Replica) -> dict[str, Any] | None:
        """For `status`: the block that took the seat, and whether the others can go on without this
        node. None for a validator, and for a member that never was one."""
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
