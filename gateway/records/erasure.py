"""Deletes the gateway's data about erased and moved records, and attests each erasure on the chain.

The node erases the attachments, with or without a gateway (`node.blocks.references`).
Every step is idempotent, so the work is simply repeated after a crash.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from contextlib import nullcontext, suppress
from functools import partial
from typing import Final, Protocol

from chain.errors import InvalidMessage, Rejected
from chain.peers import REPLICAS_MAX
from gateway.core.chain import Chain, NoQuorum
from gateway.core.follower import BlockConsumer, FollowedBlock
from gateway.core.shared_map import SharedMap
from gateway.core.shared_state import SharedState
from gateway.database import Database
from gateway.database.encrypted_map import EncryptedMap
from ledger.access import patient_queries
from ledger.actions import Action
from ledger.ids import owner_of
from ledger.records.scopes import is_record_erased
from ledger.schema.care import ErasureApprove, ErasureAttest, ErasureEntry, ErasureRequest
from ledger.schema.consortium import OBJECT_STORE, StorageDeclare
from ledger.schema.person import RecordMove
from ledger.state import decoded
from node.backend import Busy, CopiesRemainError
from node.blocks.objects import fingerprint
from p2p.wire import REPORTED_ERASURES_MAX

_LOG: Final = logging.getLogger("medlock.gateway")
DECLARE_POLL_S: Final = 1.0
_NAMED: Final = "named erasures"

Forget = Callable[[bytes, bytes | None, bytes | None], None]
"""A blocking callback (owner, category, record) that durably deletes local data about the record or
category, or about the whole owner if both are None."""


class ErasedNames(Protocol):
    """Keeps the names of erased records, so that no write brings the records back."""

    def prepare(self, erasure: bytes) -> None: ...

    def remember(self, erasure: bytes) -> None: ...

    async def publish(self) -> None: ...


async def declare_object_store(chain: Chain) -> None:
    """Registers the node's object store on the chain whenever its member has none registered.

    The node moves attachments to the store only after that, so that a node restored from an older
    backup can learn from the chain that the store exists.
    """
    while chain.objects_url is not None:
        if OBJECT_STORE.get(decoded(chain.state), chain.member) is None:
            try:
                await chain.commit_actions(StorageDeclare(fingerprint(chain.objects_url)))
            except (Rejected, InvalidMessage, NoQuorum, Busy) as unavailable:
                _LOG.debug("cannot declare the object store yet: %s", unavailable.code)
        await asyncio.sleep(DECLARE_POLL_S)


class Eraser(BlockConsumer):
    """A block consumer that deletes the gateway's copies of erased data. It does so through
    callbacks from the components that store such data, such as the vault and the record index."""

    name = "erasure"
    kinds: frozenset[type[Action]] = frozenset({ErasureRequest, ErasureApprove, RecordMove})

    def __init__(
        self,
        chain: Chain,
        database: Database,
        names: ErasedNames,
        forget: Sequence[Forget],
        has_former_database: Callable[[], bool],
        indexed: Callable[[], Awaitable[None]],
        shared: SharedState,
    ) -> None:
        """Each `forget` callback deletes one component's data, and `database` is then purged of the
        deleted rows. `indexed()` waits for the record index to catch up. `has_former_database()` is
        true while an old SQLite file remains after a move to PostgreSQL. That file still has the
        data, so no erasure is attested until it is gone."""
        self._indexed = indexed
        self._has_former_database = has_former_database
        self._database = database
        self._names = names
        self._chain = chain
        self._forget = list(forget)
        self._shared = shared
        self._stored_unattested = EncryptedMap(database, "unattested erasures")
        self.unattested: set[bytes] = set()
        """The erasures that this replica has carried out, and that wait for the others."""
        self._named = SharedMap(database, _NAMED, shared)
        """Tells the other replicas, even after this one is gone, that it has published names."""

    def load_unattested(self) -> None:
        """Blocking."""
        self.unattested.update(erasure for erasure, _ in self._stored_unattested.items())

    def add_forget_hook(self, forget: Forget) -> None:
        self._forget.append(forget)

    async def consume(self, block: FollowedBlock) -> None:
        """Deletes the data that `block` erased or moved, and attests each erasure."""
        for followed in block.actions:
            if isinstance(followed.action, ErasureRequest):
                await self._chain.in_thread(partial(self._names.prepare, followed.action.erasure))
        for erasure in approved_erasures(block):
            entry = await self._entry(erasure)
            if entry is not None and entry.status == "erased":
                await self._erase(erasure, entry)
        steps = (
            followed.action for followed in block.actions if isinstance(followed.action, RecordMove)
        )
        state = decoded(self._chain.state)
        moved = [move for move in steps if move.access and is_record_erased(state, move.record)]
        if moved:
            # Wait for the index, or a feed could register a moved Patient's number again.
            with suppress(Busy):
                await self._indexed()
        for move in moved:
            await self._chain.in_thread(
                partial(self.forget, owner_of(move.record), None, move.record)
            )
        if moved:
            await self._chain.in_thread(self._database.purge)

    async def _entry(self, erasure: bytes) -> ErasureEntry | None:
        return await self._chain.in_thread(
            lambda: patient_queries.erasure(self._chain.state, erasure)
        )

    async def _erase(self, erasure: bytes, entry: ErasureEntry) -> None:
        await self._shared.catch_up()  # Otherwise, values that it must delete could come later.
        await self._chain.in_thread(partial(self._names.remember, erasure))
        for record in entry.records or (None,):
            await self._chain.in_thread(partial(self._forget_for, erasure, entry.category, record))
        await self._chain.in_thread(self._database.purge)
        await self._shared.flush()
        # The attachments were marked as erased before their tombstones entered the state.
        await self._chain.finish_erasures()
        try:
            await self._names.publish()
        except Rejected as error:  # A suspended member must still attest.
            _LOG.warning("erased names reach the chain only with the next erasure: %s", error.code)
        await self._attest(erasure)

    def _forget_for(self, erasure: bytes, category: bytes | None, record: bytes | None) -> None:
        is_replay = self._chain.siblings.has_stored_values() and not self._is_required(erasure)
        with self._shared.replaying_erasure() if is_replay else nullcontext():
            self.forget(owner_of(erasure), category, record)

    def forget(self, owner: bytes, category: bytes | None, record: bytes | None) -> None:
        """Deletes the gateway's data about `record`. If that is None, deletes the data about
        `category` or, if that is None too, all data about `owner`. Blocking."""
        for forget in self._forget:
            forget(owner, category, record)

    def _is_required(self, erasure: bytes) -> bool:
        """Returns whether this member has yet to confirm the erasure on the chain. Members that
        joined later need not."""
        listed = patient_queries.attestations(self._chain.state, erasure)
        return (self._chain.member, None) in listed

    async def _attest(self, erasure: bytes) -> None:
        if not await self._chain.in_thread(partial(self._is_required, erasure)):
            return
        if await self._chain.in_thread(self._has_former_database):
            raise CopiesRemainError
        await self._chain.finish_erasures(erasure)
        if self._chain.siblings.others():
            await self._chain.in_thread(partial(self._note_done, erasure))
            self.unattested.add(erasure)
        else:
            await self._commit_attestation(erasure)

    def _note_done(self, erasure: bytes) -> None:
        with self._database.writing():
            self._stored_unattested.put(erasure, b"")
            self._named.put(erasure + bytes([self._chain.siblings.number]), b"")

    def _note_attested(self, erasure: bytes) -> None:
        with self._database.writing():
            self._stored_unattested.remove(erasure)
            for name in _names_of(erasure):
                if self._named.get(name) is not None:
                    self._named.remove(name)

    def is_done_somewhere(self, erasure: bytes) -> bool:
        """Returns whether the chain shows that a replica has carried out the unattested `erasure`.
        Blocking."""
        return any(self._shared.is_on_chain(_NAMED, name) for name in _names_of(erasure))

    async def attest_jointly(self) -> None:
        """Attests each erasure that all listed replicas report as carried out. Raises the errors of
        `Chain.send`."""
        for erasure in sorted(self.unattested)[:REPORTED_ERASURES_MAX]:
            if not await self._chain.in_thread(partial(self._is_required, erasure)):
                await self._chain.in_thread(partial(self._note_attested, erasure))
                self.unattested.remove(erasure)
            elif self._chain.siblings.is_first() and self._is_done_everywhere(erasure):
                await self._commit_attestation(erasure)

    def _is_done_everywhere(self, erasure: bytes) -> bool:
        siblings = self._chain.siblings
        done = {number for number, report in siblings.running().items() if erasure in report.erased}
        return done == siblings.others() and not siblings.duplicated()

    async def _commit_attestation(self, erasure: bytes) -> None:
        try:
            await self._chain.commit_actions(ErasureAttest(erasure))
        except Rejected as error:
            # Either it was attested before a restart, or the organization no longer stores data.
            _LOG.info("the ledger rejected an erasure attestation: %s", error.code)
        else:
            _LOG.info("attested an erasure")


def _names_of(erasure: bytes) -> list[bytes]:
    """Each replica has its own name for an erasure, so that their changes do not conflict."""
    return [erasure + bytes([number]) for number in range(REPLICAS_MAX + 1)]


def approved_erasures(block: FollowedBlock) -> list[bytes]:
    """Returns the IDs of the erasures that `block` approves or continues."""
    return list(
        dict.fromkeys(
            followed.action.erasure
            for followed in block.actions
            if isinstance(followed.action, ErasureApprove)
        )
    )
