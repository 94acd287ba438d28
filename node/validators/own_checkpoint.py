"""Saves the node's own checkpoint after each change to the validator set.

A node that loses its chain starts again from the genesis validators, who may have been replaced.
The checkpoint is kept outside the store, so the node then still knows of every replacement.

The operator's checkpoints and recovery statements use the same file, so that no one has to choose
between two. A failed save is only a warning, but a damaged file stops the node at startup, because
ignoring it would silently remove the protection. A node that loses its chain between a commit and
the save has only the previous checkpoint.
"""

import asyncio
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from chain.lineage import Checkpoint, recovered
from client.genesis_file import MemberList
from ledger.queries import members
from node.health.warnings import NodeWarning
from node.operator.errors import InvalidCheckpoint, OperatorError
from node.workers import Workers
from storage.protocols import Store

PAUSE_S_PER_CHANGE: Final = 0.02
"""The pause after a save, per validator change in the checkpoint. Every save writes all changes, so
without a pause, the work of syncing them would grow with the square of their number."""
RETRY_S: Final = 10.0


class OwnCheckpoint:
    """Keeps the saved checkpoint up to date with the validator changes in `store`. `known` is the
    checkpoint that the node started with. `save` raises `OperatorError` if it fails."""

    def __init__(
        self,
        store: Store,
        genesis_hash: bytes,
        known: Checkpoint | None,
        save: Callable[[MemberList], None],
    ) -> None:
        self._store = store
        self._genesis_hash = genesis_hash
        self._known = known
        self._save = save
        self._warning: NodeWarning | None = None

    async def run(self, changed: asyncio.Event, workers: Workers) -> None:
        """Saves a checkpoint whenever `changed` is set. Also saves one at once if the store has a
        newer change, as it does after an import or a crash between a commit and its save."""
        while True:
            changed.clear()
            tip = self._store.tip()
            assert tip is not None, "the store has no genesis block"
            heights = self._store.lineage(tip.header.height + 1)
            if heights and (self._known is None or self._known.header.height < heights[-1]):
                try:
                    await workers.run(partial(self._save_at, heights[-1]))
                except OperatorError as error:
                    # The chain is intact, so stopping would only cost the network a validator.
                    cause = f"the latest validator change is in no checkpoint: {error.cause}"
                    self._warning = NodeWarning("checkpoint.unsaved", cause, error.fix)
                    await asyncio.sleep(RETRY_S)
                    changed.set()
                else:
                    self._warning = None
            await asyncio.sleep(PAUSE_S_PER_CHANGE * len(heights))
            await changed.wait()

    def warnings(self) -> Iterator[NodeWarning]:
        if self._warning is not None:
            yield self._warning

    def _save_at(self, height: int) -> None:
        steps, vouched = self._store.lineage_steps(height + 1), recovered(self._known)
        if any(step.certificate.is_recovery and step.header.hash not in vouched for step in steps):
            raise InvalidCheckpoint(
                "the node no longer has a recovery statement that its chain relies on",
                fix="install the statement again with medlock quorum install",
            )
        last, recoveries = steps[-1], () if self._known is None else self._known.recoveries
        checkpoint = Checkpoint(
            self._genesis_hash, last.header, last.certificate, steps[:-1], recoveries
        )
        with self._store.snapshot() as state:
            self._save(MemberList(checkpoint, members(state)))
        self._known = checkpoint
