"""Looks up validator sets, checks them against a checkpoint, and decides when a removed validator
can shut down safely.

The block that removes a validator may need that validator's own vote. If it shut down right after
deciding the block, the others could be left without a quorum forever. So it must stay up until they
have the block too.
"""

from typing import Any

from chain.errors import InvalidMessage
from chain.genesis import Genesis
from chain.lineage import Checkpoint
from chain.validators import ValidatorSet
from consensus.replica import Replica
from node.operator.errors import InvalidCheckpoint
from storage.protocols import Store


def validators_at(store: Store, genesis: Genesis, height: int) -> ValidatorSet:
    """Returns the validator set of `height`, which must be at most one above the tip."""
    raw = store.validators_at(height)
    return genesis.validators if raw is None else ValidatorSet.decode(raw)


def check_store(store: Store, checkpoint: Checkpoint) -> None:
    """Raises `InvalidCheckpoint` if the stored blocks contradict `checkpoint`."""
    tip = store.tip()
    assert tip is not None, "the store has no genesis block"
    header = store.header(checkpoint.header.height) or tip.header
    try:
        checkpoint.check_history(header, store.lineage_steps(header.height))
    except InvalidMessage as error:
        raise InvalidCheckpoint(
            f"this node's {error.cause}",
            why="former validators have signed a second history, and one of the two is forged",
            fix=(
                "compare both with other members. If the checkpoint is forged, do not use it, and "
                "delete DIR/members.json if it is there. Otherwise, move DIR/data away and sync "
                "again"
            ),
        ) from None


class RemovalStatus:
    """Finds the block that removed this member from the validator set, and caches the result."""

    def __init__(self, me: str, genesis: Genesis, store: Store) -> None:
        self._me = me
        self._genesis = genesis
        self._store = store
        self._seen: tuple[ValidatorSet, int | None] | None = None

    def document(self, replica: Replica) -> dict[str, Any] | None:
        """Returns a JSON object for the node's status report: the height at which this member was
        removed from the validator set, and whether its node can stop safely. Returns None if the
        member is a validator or never was one."""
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
        return next((height for height in changes if self._me in self._before(height)), None)

    def _before(self, height: int) -> ValidatorSet:
        return validators_at(self._store, self._genesis, height)
