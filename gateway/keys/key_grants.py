"""Grants category keys to other organizations after their accesses are logged on the chain.

Grants are automatic and always follow the committed access. This includes emergencies, where the
patient's hospital grants the key to the emergency summary that it wrote. A successor grants the
keys of its predecessors in the same way, even to its own readers.

An epoch's key opens everything that its author wrote in that category and epoch, so a reader gets
only the epochs that the access needs. For named records, those are the epochs of all their
versions. For a whole category, they are the current epoch and the earlier ones that contain
records. Within an epoch, a reader can still decrypt more than they logged.
"""

import asyncio
import logging
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from contextlib import closing
from functools import partial
from typing import Final, NamedTuple

from chain.errors import Rejected
from client.builder import TransactionBuilder
from client.crypto.category import CategoryKey, CategoryName, Recipient
from client.errors import Tampered
from gateway.core.chain import Chain
from gateway.core.errors import Unavailable
from gateway.core.failures import Failures
from gateway.core.follower import CHECKPOINT_BLOCKS, BlockConsumer, FollowedBlock, Follower
from gateway.database import Database, cursors
from gateway.database.sqlite import in_memory
from gateway.keys.inheritance import Inheritance
from gateway.keys.keyring import Keyring
from gateway.keys.rights import needed_epochs, reader_of
from ledger import queries
from ledger.access import patient_queries
from ledger.access.discovery import hit_accesses
from ledger.actions import Action
from ledger.ids import access_id, owner_of
from ledger.schema.consent import ACCESS, AccessedContent, AccessEntry, AccessLog
from ledger.schema.discovery import DiscoveryAnswer
from ledger.state import DecodedState, StateReader, decoded

_LOG: Final = logging.getLogger("medlock.gateway")
TRANSACTION_GRANTS_MAX: Final = 64
ATTEMPTS_MAX: Final = 3
"""How many times a rejected batch of key grants is recomputed from the current state."""
INSPECTED_ACCESSES_MAX: Final = 4
"""The number of accesses in a block up to which reading their entries needs no worker thread."""
RETRY_S: Final = 0.25
"""How soon an in-memory follower first retries a failed action. A reader may be waiting."""
STANDBY_POLL_S: Final = 0.5
STANDBY_LAG_BLOCKS: Final = 4 * CHECKPOINT_BLOCKS
"""If key granting lags this many blocks behind the tip, a temporary follower, which needs no
database, starts granting keys for the newest blocks."""


class PendingGrant(NamedTuple):
    """A category key to grant to `reader` for a logged `access`. If the key was inherited from a
    former member, `predecessor` is that member."""

    access: bytes
    name: CategoryName
    reader: Recipient
    predecessor: str | None


class KeyGranter:
    """A block consumer that grants keys when others access records that this organization wrote."""

    name = "grants"
    kinds: frozenset[type[Action]] = frozenset({AccessLog})

    def __init__(self, chain: Chain, keyring: Keyring) -> None:
        self._chain = chain
        self._keyring = keyring
        self._inheritance = Inheritance(chain)

    def wants(self, block: FollowedBlock) -> bool:
        if _emergencies(block):
            return True  # Every member warns of a surge, even if it has no key to grant.
        state = self._chain.state
        inherited = self._inheritance.authors(state)
        return may_have_access(state, block, lambda entry: bool(self._grantable(entry, inherited)))

    async def consume(self, block: FollowedBlock) -> None:
        """Grants the keys that the accesses in `block` need, in as few transactions as possible.

        If an organization uses emergency access unusually often, logs a warning of possible abuse.
        The keys are still granted, because a major accident also causes many emergencies.
        """
        accesses = list(logged_accesses(block))
        cited = _emergencies(block)
        if cited:
            await self._chain.in_thread(lambda: self._warn_of_surges(cited))
        await self._serve(accesses)

    async def _serve(self, accesses: Sequence[bytes]) -> None:
        """Grants every key that is at hand, and then raises `Unavailable` if another one is not
        downloaded yet. The follower retries that access, and unlike after `Busy`, serves later
        ones meanwhile."""
        late: list[Unavailable] = []
        for _ in range(ATTEMPTS_MAX):
            pending = await self._pending(accesses)
            if await self._grant_all(pending, late):
                break
        else:
            # One rejected grant fails its whole batch, so the rest are sent one by one.
            for due in await self._pending(accesses):
                await self._grant([due], late)
        if late:
            raise late[0]

    def _warn_of_surges(self, emergencies: Sequence[bytes]) -> None:
        """Logs a warning about any other organization that has used emergency access to patient
        records unusually often."""
        recent: dict[str, int] = {}
        with self._chain.snapshot() as state:
            for emergency in emergencies:
                opened = patient_queries.emergency(state, emergency)
                # A flagged access can cite an emergency that does not exist.
                if opened is not None and patient_queries.in_surge(opened):
                    recent[opened.organization] = max(
                        opened.recent, recent.get(opened.organization, 0)
                    )
        for member, count in recent.items():
            if member != self._chain.member:
                _LOG.warning(
                    "%s has opened %d emergencies in a short time and is reading records "
                    "under one of them; run medlock emergency list --as AUDITOR to see those "
                    "awaiting review",
                    member,
                    count,
                )

    async def _pending(self, accesses: Sequence[bytes]) -> list[PendingGrant]:
        return await self._chain.in_thread(lambda: self._find_pending(accesses))

    def _find_pending(self, accesses: Sequence[bytes]) -> list[PendingGrant]:
        with self._chain.snapshot() as state:
            at_ms = self._chain.next_block_ms()
            # Keys are granted per organization, so its individual readers share one grant.
            found: dict[tuple[CategoryName, bytes], PendingGrant] = {}
            inherited = self._inheritance.authors(state)
            for access in accesses:
                for due in self._grants_for(state, access, inherited, at_ms):
                    found.setdefault((due.name, due.reader.id), due)
            return list(found.values())

    def _grants_for(
        self, state: DecodedState, access: bytes, inherited: Mapping[bytes, str], at_ms: int
    ) -> Iterator[PendingGrant]:
        entry = ACCESS.get(state, access)
        assert entry is not None, "a committed access is missing from the state"
        patient = owner_of(access)
        if entry.actor == patient:
            return  # Every epoch is already sealed to the patient when it is opened.
        for content in self._grantable(entry, inherited):
            epochs = needed_epochs(state, access, entry, content, at_ms)
            if epochs:
                reader = _recipient(state, reader_of(entry), entry.organization)
                for epoch in epochs:
                    name = CategoryName(patient, content.category, content.author, epoch)
                    yield PendingGrant(access, name, reader, inherited.get(content.author))

    def _grantable(
        self, entry: AccessEntry, inherited: Container[bytes], /
    ) -> list[AccessedContent]:
        """Returns the contents of the access `entry` whose keys this gateway must grant."""
        is_foreign = entry.organization != self._chain.member
        owner = self._chain.owner
        return [
            content
            for content in entry.contents
            if content.author in inherited or (is_foreign and content.author == owner)
        ]

    async def _grant_all(self, due: Sequence[PendingGrant], late: list[Unavailable]) -> bool:
        """Commits the key grants in batches. Returns False if the ledger rejected any batch."""
        done = True
        for start in range(0, len(due), TRANSACTION_GRANTS_MAX):
            done &= await self._grant(due[start : start + TRANSACTION_GRANTS_MAX], late)
        return done

    async def _grant(self, due: Sequence[PendingGrant], late: list[Unavailable]) -> bool:
        """Commits one batch, and adds an error to `late` for each key that is not downloaded."""
        keys = await asyncio.gather(*(self._key(grant.name, grant.predecessor) for grant in due))
        late.extend(key for key in keys if isinstance(key, Unavailable))
        available = [
            (grant, key)
            for grant, key in zip(due, keys, strict=True)
            if isinstance(key, CategoryKey)
        ]
        if not available:
            return True
        builder = self._chain.builder()

        def seal() -> None:
            for grant, key in available:
                self._add(builder, grant, key)

        await self._chain.in_thread(seal)
        try:
            committed = await self._chain.commit(builder)
        except Rejected as error:
            # Either the consent was just revoked, or the key was granted before a restart.
            _LOG.info("the ledger rejected a key grant: %s", error.code)
            return False
        _LOG.info("granted %d keys at height %d", len(available), committed.height)
        return True

    def _add(self, builder: TransactionBuilder, due: PendingGrant, key: CategoryKey) -> None:
        builder.grant_key(due.access, key, due.reader, due.predecessor)

    async def _key(
        self, name: CategoryName, predecessor: str | None, /
    ) -> CategoryKey | Unavailable | None:
        try:
            if predecessor is None:
                key = await self._chain.in_thread(lambda: self._own_key(name))
            else:
                key = await self._inheritance.find(name, predecessor)
        except Tampered as error:
            _LOG.error(
                "cannot grant a category key because its sealed copy cannot be decrypted: %s",
                error.code,
            )
            return None
        if key is None:
            _LOG.error("cannot grant a category key because this gateway does not have it")
        return key

    def _own_key(self, name: CategoryName) -> CategoryKey | Unavailable | None:
        if key := self._keyring.search(name):
            return key
        # The attachment may have arrived since the search.
        return self._keyring.search(name) if self._keyring.is_fetched(name) else not_downloaded()


def not_downloaded() -> Unavailable:
    return Unavailable("attachment.missing", "this node has not downloaded a sealed key yet")


def may_have_access(
    state: StateReader, block: FollowedBlock, matters: Callable[[AccessEntry], bool]
) -> bool:
    """Returns False if no access that `block` logs `matters`. This runs in the event loop, so it
    returns True without looking if there are many accesses."""
    entries = (ACCESS.get(decoded(state), access) for access in logged_accesses(block))
    return len(block.actions) > INSPECTED_ACCESSES_MAX or any(map(matters, filter(None, entries)))


def logged_accesses(block: FollowedBlock) -> Iterator[bytes]:
    """Yields the IDs of the accesses that `block` logs."""
    for followed in block.actions:
        if isinstance(followed.action, AccessLog):
            yield access_id(followed.action.access, block.timestamp_ms)
        elif isinstance(followed.action, DiscoveryAnswer):
            yield from hit_accesses(followed.action, block.timestamp_ms)


def _emergencies(block: FollowedBlock) -> list[bytes]:
    """Returns the IDs of the emergencies cited by the accesses in `block`."""
    return [
        followed.action.cited
        for followed in block.actions
        if isinstance(followed.action, AccessLog)
        and followed.action.basis == "emergency"
        and followed.action.cited is not None
    ]


def _recipient(state: DecodedState, reader: bytes, member: str | None) -> Recipient:
    """Returns `reader` with the public key to which its key grants are sealed: the organization key
    of `member`, or the reader's personal key if `member` is None."""
    if member is None:
        principal = queries.principal(state, reader)
        assert principal is not None, "the reader of a logged access is unknown"
        return Recipient(reader, principal.encryption_key)
    organization = queries.organization(state, member)
    assert organization is not None, "the reader's organization is missing from the state"
    return Recipient(reader, organization.encryption_key)


async def run_standby(
    chain: Chain, database: Database, granter: KeyGranter, regular: Callable[[], int]
) -> None:
    """Keeps granting keys while the database is unavailable or being rebuilt.

    Other hospitals depend on these keys, even in emergencies. A temporary in-memory follower runs
    `granter` on the newest blocks until the normal follower has caught up. `regular()` returns the
    normal follower's height. If both grant the same key, the ledger rejects the second grant.
    """

    async def until(*, needed: bool) -> None:
        while True:
            await asyncio.sleep(STANDBY_POLL_S)
            is_behind = chain.tip().height - regular() > STANDBY_LAG_BLOCKS
            if needed == (database.problem is not None or is_behind):
                return

    while True:
        await until(needed=True)
        start = max(regular(), chain.tip().height - CHECKPOINT_BLOCKS)
        async with asyncio.TaskGroup() as tasks:
            following = tasks.create_task(follow_in_memory(chain, [granter], start))
            await until(needed=False)
            following.cancel()


async def follow_in_memory(chain: Chain, consumers: Sequence[BlockConsumer], start: int) -> None:
    """Runs `consumers` on the blocks after height `start`, without the database, until canceled."""
    with closing(in_memory()) as scratch:
        heights = cursors.Cursors(scratch)
        for consumer in consumers:
            await chain.in_thread(partial(heights.advance, consumer.name, start))
        failures, duties = Failures(scratch, chain, RETRY_S), [duty.name for duty in consumers]
        await Follower(chain, heights, consumers, failures, duties=duties).run()
