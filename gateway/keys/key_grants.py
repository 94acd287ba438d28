"""Releases category keys to other organizations whose accesses are on the chain.

The access is committed before the key is released, and no person is involved. The same holds for
emergencies: the node of the patient's hospital releases the key of the summary that it wrote. A
successor does the same for what its predecessors wrote, also for its own readers.
"""

import asyncio
import logging
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from chain.errors import Rejected
from client.crypto.category import CategoryKey, CategoryName, Recipient
from client.errors import Tampered
from gateway.follower import FollowedBlock
from gateway.keys.inheritance import Inheritance
from gateway.keys.keyring import Keyring
from gateway.keys.rights import needed_epochs, reader_of
from gateway.submitter import Submitter
from ledger import queries
from ledger.access import patient_queries
from ledger.actions import Action
from ledger.ids import access_id, owner_of
from ledger.schema.consent import ACCESS, AccessLog
from ledger.state import DecodedState, decoded

_LOG: Final = logging.getLogger("medlock.gateway")
TRANSACTION_GRANTS_MAX: Final = 64
ATTEMPTS_MAX: Final = 3
"""How often refused releases are computed again from the current state."""


class PendingGrant(NamedTuple):
    """A key to release because of the committed `access`; its author is we, or `predecessor`."""

    access: bytes
    name: CategoryName
    reader: Recipient
    predecessor: str | None


class KeyGranter:
    """A `gateway.follower.BlockConsumer`. Handles other organizations' accesses to what our
    organization wrote."""

    name = "release"
    kinds: frozenset[type[Action]] = frozenset({AccessLog})

    def __init__(self, submitter: Submitter, keyring: Keyring) -> None:
        self._submitter = submitter
        self._keyring = keyring
        self._inheritance = Inheritance(submitter)

    def wants(self, block: FollowedBlock) -> bool:
        """True if an access was logged."""
        return any(True for _ in _logged(block))

    async def consume(self, block: FollowedBlock) -> None:
        """Releases the keys that the accesses in `block` need, in as few transactions as possible.

        If somebody opens unusually many emergencies, the log says so before they get another key.
        The keys are released all the same: after an accident, there are as many patients.
        """
        accesses = list(_logged(block))
        if cited := _emergencies(block):
            await self._submitter.backend.in_thread(lambda: self._warn(cited))
        for _ in range(ATTEMPTS_MAX):
            due = await self._due(accesses)
            if not due:
                return
            if await self._release_all(due):
                return
        for one in await self._due(accesses):
            await self._release([one])

    def _warn(self, emergencies: Sequence[bytes]) -> None:
        """Logs which other organizations had opened unusually many emergencies."""
        recent: dict[str, int] = {}
        with self._submitter.backend.store.snapshot() as state:
            for each in emergencies:
                opened = patient_queries.emergency(state, each)
                assert opened is not None, "an access cites an emergency that exists"
                if patient_queries.in_surge(state, opened):
                    recent[opened.organization] = max(
                        opened.recent, recent.get(opened.organization, 0)
                    )
        for member, count in recent.items():
            if member != self._submitter.member:
                _LOG.warning(
                    "%s has opened %d emergencies in a short time, and reads in one of them; "
                    "medlock emergency list --as AUDITOR names those that we have to review",
                    member,
                    count,
                )

    async def _due(self, accesses: Sequence[bytes]) -> list[PendingGrant]:
        return await self._submitter.backend.in_thread(lambda: self._look(accesses))

    def _look(self, accesses: Sequence[bytes]) -> list[PendingGrant]:
        with self._submitter.backend.store.snapshot() as snapshot:
            state = decoded(snapshot)
            at_ms = self._submitter.next_block_ms()
            # A release is for an organization, not for one of its readers.
            found: dict[tuple[CategoryName, bytes], PendingGrant] = {}
            inherited = self._inheritance.authors(state)
            for each in accesses:
                for due in self._needed(state, each, inherited, at_ms):
                    found.setdefault((due.name, due.reader.id), due)
            return list(found.values())

    def _needed(
        self, state: DecodedState, access: bytes, inherited: Mapping[bytes, str], at_ms: int
    ) -> Iterator[PendingGrant]:
        entry = ACCESS.get(state, access)
        assert entry is not None, "a committed access stands in the state"
        patient = owner_of(access)
        if entry.actor == patient:
            return  # Every epoch is sealed to the patient when it opens.
        is_foreign = entry.organization != self._submitter.member
        for content in entry.contents:
            predecessor = inherited.get(content.author)
            if predecessor is None and not (is_foreign and content.author == self._submitter.owner):
                continue
            epochs = needed_epochs(state, access, entry, content, at_ms)
            if epochs:
                reader = _recipient(state, reader_of(entry), entry.organization)
                for epoch in epochs:
                    name = CategoryName(patient, content.category, content.author, epoch)
                    yield PendingGrant(access, name, reader, predecessor)

    async def _release_all(self, due: Sequence[PendingGrant]) -> bool:
        """False if the ledger refused some of it."""
        done = True
        for start in range(0, len(due), TRANSACTION_GRANTS_MAX):
            done &= await self._release(due[start : start + TRANSACTION_GRANTS_MAX])
        return done

    async def _release(self, due: Sequence[PendingGrant]) -> bool:
        keys = await asyncio.gather(*(self._key(each.name, each.predecessor) for each in due))
        held = [(each, key) for each, key in zip(due, keys, strict=True) if key is not None]
        if not held:
            return True
        builder = self._submitter.builder()

        def seal() -> None:
            for each, key in held:
                builder.release_key(each.access, key, each.reader, each.predecessor)

        await self._submitter.backend.in_thread(seal)
        try:
            committed = await self._submitter.commit(builder)
        except Rejected as refusal:
            # The consent was revoked meanwhile, or we released the key before a restart.
            _LOG.info("the ledger refused a release of keys: %s", refusal.code)
            return False
        _LOG.info("released %d keys at height %d", len(held), committed.height)
        return True

    async def _key(self, name: CategoryName, predecessor: str | None) -> CategoryKey | None:
        try:
            if predecessor is None:
                key = await self._keyring.find(name)
            else:
                key = await self._inheritance.find(name, predecessor)
        except Tampered as refusal:
            _LOG.error("cannot release a key of ours, its seal does not open: %s", refusal.code)
            return None
        if key is None:
            _LOG.error("cannot release a key of ours, this gateway does not have it")
        return key


def _logged(block: FollowedBlock) -> Iterator[bytes]:
    """The ids of the accesses that the block logged."""
    for each in block.actions:
        if isinstance(each.action, AccessLog):
            yield access_id(each.action.access, block.timestamp_ms)


def _emergencies(block: FollowedBlock) -> list[bytes]:
    """The emergencies that the accesses in the block cite."""
    return [
        each.action.cited
        for each in block.actions
        if isinstance(each.action, AccessLog)
        and each.action.basis == "emergency"
        and each.action.cited is not None
    ]


def _recipient(state: DecodedState, reader: bytes, member: str | None) -> Recipient:
    """The reader, with the public key in the state."""
    if member is None:
        principal = queries.principal(state, reader)
        assert principal is not None, "whoever logged an access is enrolled"
        return Recipient(reader, principal.encryption_key)
    organization = queries.organization(state, member)
    assert organization is not None, "whoever logged an access is a member"
    return Recipient(reader, organization.encryption_key)
