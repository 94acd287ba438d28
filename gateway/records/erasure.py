"""Deletes erased data and old copies of moved records, and confirms each erasure on the chain.

This runs on every node, but only a gateway has a key to sign the confirmation (an attestation).
Every step is idempotent, so the work is simply repeated after a crash.
"""

import logging
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from chain.errors import Rejected
from gateway.database import Database
from gateway.follower import FollowedBlock
from gateway.submitter import Submitter
from ledger.access import patient_queries
from ledger.actions import Action
from ledger.ids import owner_of
from ledger.records.moves import ciphertexts
from ledger.schema.care import ErasureApprove, ErasureAttest, ErasureEntry
from ledger.schema.person import RecordMove
from ledger.schema.record import RECORD, RecordReseal
from ledger.state import decoded
from node.backend import Backend

_LOG: Final = logging.getLogger("medlock.gateway")
HASHES_MAX: Final = 65_536
"""How many of the attachments that an erasure covers are listed at a time."""
CHUNK_HASHES_MAX: Final = 128
"""Maximum number of attachments overwritten per call, because the store is locked meanwhile."""

Forget = Callable[[bytes, bytes | None, bytes | None], None]
"""A function that durably deletes local data about an owner, category or record. It may block."""


class Eraser:
    """A block consumer that executes erasures. It calls `forget` callbacks to clear the vault and
    the index."""

    name = "erasure"
    kinds: frozenset[type[Action]] = frozenset({ErasureApprove, RecordMove, RecordReseal})

    def __init__(
        self,
        backend: Backend,
        submitter: Submitter | None = None,
        forget: Sequence[Forget] = (),
        database: Database | None = None,
    ) -> None:
        """`submitter` confirms erasures on the chain. `database` is purged after each erasure."""
        self._database = database
        self._backend = backend
        self._submitter = submitter
        self._forget = list(forget)

    def add_forget_hook(self, forget: Forget) -> None:
        self._forget.append(forget)

    def wants(self, block: FollowedBlock) -> bool:
        return any(type(each.action) in self.kinds for each in block.actions)

    async def consume(self, block: FollowedBlock) -> None:
        """Deletes the data that `block` erased, moved or resealed, and confirms each erasure."""
        for erasure in _approved(block):
            entry = await self._entry(erasure)
            if entry is not None and entry.status == "erased":
                await self._erase(erasure, entry)
        actions = [each.action for each in block.actions]
        await self._overwrite([each.replaces for each in actions if isinstance(each, RecordReseal)])
        moved = [each for each in actions if isinstance(each, RecordMove)]
        for move in moved:
            await self._delete_moved(move.record)
        if moved:
            await self._purge()

    async def _purge(self) -> None:
        if self._database is not None:
            await self._backend.in_thread(self._database.purge)

    async def _delete_moved(self, record: bytes) -> None:
        """Deletes the old copy of a record that was moved to another patient."""

        def contents() -> tuple[bytes, ...]:
            state = decoded(self._backend.store.state)
            entry = RECORD.get(state, record)
            return () if entry is None else tuple(ciphertexts(state, record, entry))

        await self._overwrite(await self._backend.in_thread(contents))
        for forget in self._forget:
            await self._backend.in_thread(partial(forget, owner_of(record), None, record))

    async def _entry(self, erasure: bytes) -> ErasureEntry | None:
        store = self._backend.store
        return await self._backend.in_thread(lambda: patient_queries.erasure(store.state, erasure))

    async def _erase(self, erasure: bytes, entry: ErasureEntry) -> None:
        deleted = await self._delete(erasure)
        await self._backend.in_thread(lambda: self._forget_all(erasure, entry))
        await self._purge()
        _LOG.info("erased %d attachments", deleted)
        if self._submitter is not None:
            await self._attest(self._submitter, erasure)

    async def _delete(self, erasure: bytes) -> int:
        """Overwrites every attachment that the erasure covers and returns their count."""
        deleted, after = 0, b""
        while True:
            hashes = await self._backend.in_thread(partial(self._covered, erasure, after))
            await self._overwrite(hashes)
            deleted += len(hashes)
            if len(hashes) < HASHES_MAX:
                return deleted
            after = hashes[-1]

    async def _overwrite(self, hashes: Sequence[bytes]) -> None:
        for start in range(0, len(hashes), CHUNK_HASHES_MAX):
            part = hashes[start : start + CHUNK_HASHES_MAX]
            await self._backend.in_thread(partial(self._backend.attachments.erase, part))

    def _covered(self, erasure: bytes, after: bytes) -> tuple[bytes, ...]:
        with self._backend.store.snapshot() as state:
            return patient_queries.erased_hashes(state, erasure, HASHES_MAX, after)

    def _forget_all(self, erasure: bytes, entry: ErasureEntry) -> None:
        for forget in self._forget:
            forget(owner_of(erasure), entry.category, entry.record)

    async def _attest(self, submitter: Submitter, erasure: bytes) -> None:
        def is_required() -> bool:
            """Returns whether this member must confirm the erasure on the chain. Members that
            joined later need not."""
            listed = patient_queries.attestations(self._backend.store.state, erasure)
            return (submitter.member, None) in listed

        if not await self._backend.in_thread(is_required):
            return
        try:
            await submitter.commit_actions(ErasureAttest(erasure))
        except Rejected as error:
            # Either it was attested before a restart, or the organization no longer stores data.
            _LOG.info("the ledger rejected an erasure attestation: %s", error.code)
        else:
            _LOG.info("attested an erasure")


def _approved(block: FollowedBlock) -> list[bytes]:
    return list(
        dict.fromkeys(
            each.action.erasure for each in block.actions if isinstance(each.action, ErasureApprove)
        )
    )
