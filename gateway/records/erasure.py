"""Erasures: deletes from this machine what the chain has erased, then attests the deletion; and
records that were moved to the patient whom they are about.

Runs on every node; without a gateway there is no key to sign an attestation with. Every step can be
repeated, so after a crash the work is simply done again.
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
from ledger.identity.persons import ciphertexts
from ledger.ids import owner_of
from ledger.schema.care import (
    ErasureApprove,
    ErasureAttest,
    ErasureEntry,
)
from ledger.schema.person import RecordMove
from ledger.schema.record import RECORD
from ledger.state import decoded
from node.backend import Backend

_LOG: Final = logging.getLogger("medlock.gateway")
HASHES_MAX: Final = 65_536
"""Attachments that one query for the scope of an erasure returns."""
CHUNK_HASHES_MAX: Final = 128
"""Attachments that are overwritten in one call; the store is locked meanwhile."""

Forget = Callable[[bytes, bytes | None, bytes | None], None]
"""Durably deletes what is kept of an owner, or of one of the owner's categories or records. Must be
repeatable. Blocks."""


class Eraser:
    """A `gateway.follower.BlockConsumer`. `forget` delete what is kept outside of the attachments,
    in the vault and in the index."""

    name = "erasure"
    kinds: frozenset[type[Action]] = frozenset({ErasureApprove, RecordMove})

    def __init__(
        self,
        backend: Backend,
        submitter: Submitter | None = None,
        forget: Sequence[Forget] = (),
        database: Database | None = None,
    ) -> None:
        """Without a `submitter` nothing is attested. `database` is purged after `forget`."""
        self._database = database
        self._backend = backend
        self._submitter = submitter
        self._forget = list(forget)

    def add_forget_hook(self, forget: Forget) -> None:
        """Calls `forget` too, from the next erasure on."""
        self._forget.append(forget)

    def wants(self, block: FollowedBlock) -> bool:
        """True if an erasure was approved, or a record moved."""
        return any(isinstance(each.action, ErasureApprove | RecordMove) for each in block.actions)

    async def consume(self, block: FollowedBlock) -> None:
        """Deletes and attests the erasures that `block` completed."""
        for erasure in _approved(block):
            entry = await self._entry(erasure)
            if entry is not None and entry.status == "erased":
                await self._erase(erasure, entry)
        moved = [each.action for each in block.actions if isinstance(each.action, RecordMove)]
        for move in moved:
            await self._clear(move.record)
        if moved:
            await self._purge()

    async def _purge(self) -> None:
        if self._database is not None:
            await self._backend.in_thread(self._database.purge)

    async def _clear(self, record: bytes) -> None:
        """Deletes a record that stands under another id now."""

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
        """Overwrites every attachment that the erasure covers; returns their number."""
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
        def is_owed() -> bool:
            """False for what was erased before our admission: we never had it."""
            listed = patient_queries.attestations(self._backend.store.state, erasure)
            return (submitter.member, None) in listed

        if not await self._backend.in_thread(is_owed):
            return
        builder = submitter.builder()
        builder.add(ErasureAttest(erasure))
        try:
            await submitter.commit(builder)
        except Rejected as refusal:
            # We attested it before a restart, or the organization no longer stores data.
            _LOG.info("the ledger refused the attestation of an erasure: %s", refusal.code)
        else:
            _LOG.info("attested an erasure")


def _approved(block: FollowedBlock) -> list[bytes]:
    return list(
        dict.fromkeys(
            each.action.erasure for each in block.actions if isinstance(each.action, ErasureApprove)
        )
    )
