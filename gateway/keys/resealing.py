"""Completes identity changes, and restores a patient's access to records after a key change.

The category keys of the records that this organization or a predecessor wrote are sealed to the
patient's new key. This needs none of the patient's private keys and reveals nothing new (ADR 0040).

An epoch that was pending during the key change is sealed to the old key. First epochs that open
shortly after the change are therefore ended and resealed too. Records that other clients wrote in
such an epoch remain readable with the old key.
"""

import asyncio
import logging
from collections.abc import Sequence
from functools import partial
from typing import Final, NamedTuple

from chain.errors import InvalidMessage, Rejected
from client.crypto.category import CategoryKey, CategoryName, Recipient
from client.errors import Tampered
from gateway.core.chain import Chain, NoQuorum
from gateway.core.follower import BlockConsumer, FollowedBlock
from gateway.keys.inheritance import Inheritance
from gateway.keys.keyring import Keyring
from gateway.keys.rights import (
    IDENTITY_ACTIONS,
    all_grants,
    changes_in,
    current_names,
    epochs_in_use,
    may_be_sealed_to_old_key,
)
from gateway.keys.rotation import KeyRotator
from ledger import queries
from ledger.access.task_queries import identity_changes_open
from ledger.actions import Action
from ledger.identity import key_changes
from ledger.identity.patients import FIRST_EPOCH
from ledger.records.scopes import is_key_erased
from ledger.schema.consent import AccessedContent
from ledger.schema.identity import KeyRotate
from ledger.schema.identity_change import IdentityCancel, IdentityComplete
from ledger.schema.record import KEY_GRANT, CategoryOpen
from ledger.state import DecodedState, decoded
from node.backend import Busy

_LOG: Final = logging.getLogger("medlock.gateway")
TRANSACTION_RESEALS_MAX: Final = 64
KEY_CHANGES: Final[frozenset[type[Action]]] = IDENTITY_ACTIONS | {KeyRotate}
CHANGES_POLL_S: Final = 2.0
CHANGES_MAX: Final = 16


def principals_with_new_keys(state: DecodedState, block: FollowedBlock) -> list[bytes]:
    """Returns the principals whose keys changed in `block`: they got their current encryption key,
    or their provisional keys became valid for all authors' records."""
    named = [change.patients[0] for change in changes_in(state, block).values()]
    named += [
        followed.action.principal
        for followed in block.actions
        if isinstance(followed.action, KeyRotate)
    ]
    return [
        patient
        for patient in dict.fromkeys(named)
        if key_changes.changed_ms(state, patient) == block.timestamp_ms
    ]


class _PendingReseal(NamedTuple):
    """The category keys to seal to the encryption key that a patient got at `changed_ms`."""

    patient: Recipient
    changed_ms: int
    names: list[CategoryName]
    inherited: dict[bytes, str]
    """Maps the owner ID of each of this organization's predecessors to its member ID."""


class KeyResealer(BlockConsumer):
    """A block consumer that reseals category keys to a patient's new encryption key."""

    name = "reseal"
    kinds: frozenset[type[Action]] = KEY_CHANGES | {CategoryOpen}

    def __init__(self, chain: Chain, keyring: Keyring, rotator: KeyRotator) -> None:
        self._chain = chain
        self._keyring = keyring
        self._rotator = rotator
        self._inheritance = Inheritance(chain)

    async def consume(self, block: FollowedBlock) -> None:
        """Rotates the category keys of each patient whose encryption key changed, and seals the old
        ones to the new key. If this gateway lacks one, it seals the rest and then raises."""
        in_thread = self._chain.in_thread
        for patient in await in_thread(
            lambda: principals_with_new_keys(decoded(self._chain.state), block)
        ):
            current = await in_thread(partial(self._current, patient))
            ours = [name for name in current if name.author == self._chain.owner]
            if not current:
                continue
            if await in_thread(partial(self._needs_rotation, patient, ours)):
                # Rotate even epochs that the ledger considers current: one that was in flight
                # during the key change is sealed to the old key.
                await self._rotator.rotate(ours, force=True)
            await self._reseal_all(patient, current)
        for name in await in_thread(partial(self._raced_epochs, block)):
            await self._rotator.rotate([name])
            await self._reseal_all(name.owner, [name])

    def _first_epochs(self, block: FollowedBlock) -> list[CategoryName]:
        """Returns this organization's first key name for each category that `block` creates."""
        return [
            CategoryName(action.owner, action.category, self._chain.owner, FIRST_EPOCH)
            for action in (followed.action for followed in block.actions)
            if isinstance(action, CategoryOpen)
        ]

    def _raced_epochs(self, block: FollowedBlock) -> list[CategoryName]:
        """Returns the names of the category keys that were created in `block` so soon after a
        patient got a new encryption key that they may be sealed to the old one."""
        state = decoded(self._chain.state)
        return [
            name
            for name in self._first_epochs(block)
            if may_be_sealed_to_old_key(state, name) and not is_key_erased(state, *name.parts)
        ]

    async def _reseal_all(self, patient: bytes, current: Sequence[CategoryName]) -> None:
        due = await self._chain.in_thread(partial(self._pending, patient, current))
        keys = [
            key
            for name in due.names
            if (key := await self._find(name, due.inherited.get(name.author))) is not None
        ]
        for start in range(0, len(keys), TRANSACTION_RESEALS_MAX):
            await self._reseal(due, keys[start : start + TRANSACTION_RESEALS_MAX])
        if len(keys) < len(due.names):
            raise LookupError("cannot reseal a category key because this gateway does not have it")

    def _current(self, patient: bytes) -> list[CategoryName]:
        state = decoded(self._chain.state)
        authors = (self._chain.owner, *self._inheritance.authors(state))
        names = [name for author in authors for name in current_names(state, patient, author)]
        return [name for name in names if not is_key_erased(state, *name.parts)]

    def _pending(self, patient: bytes, current: Sequence[CategoryName]) -> _PendingReseal:
        with self._chain.snapshot() as state:
            entry = queries.principal(state, patient)
            assert entry is not None, "a patient whose keys changed is missing from the state"
            key = entry.key_for(self._chain.member)
            names = [
                CategoryName(patient, category, author, epoch)
                for category, author in ((name.category, name.author) for name in current)
                for epoch in sorted(
                    epochs_in_use(state, patient, AccessedContent(category, author))
                )
                if key is not None
                and not key_changes.is_granted(
                    state, KEY_GRANT.key(patient, category, author, epoch, patient), patient
                )
            ]
            changed_ms = key_changes.changed_ms(state, patient)
            return _PendingReseal(
                Recipient(patient, key),
                changed_ms,
                names,
                self._inheritance.authors(state),
            )

    def _needs_rotation(self, patient: bytes, current: Sequence[CategoryName]) -> bool:
        """Returns whether the category keys named in `current` must still be rotated after
        `patient` got a new encryption key. That is so until one of them is granted to the patient
        after that change."""
        state = decoded(self._chain.state)
        changed_ms = key_changes.changed_ms(state, patient)
        return not any(
            grant.reader == patient and grant.entry.granted_ms > changed_ms
            for name in current
            for grant in all_grants(state, name)
        )

    async def _find(self, name: CategoryName, predecessor: str | None) -> CategoryKey | None:
        try:
            if predecessor is None:
                return await self._keyring.find(name)
            return await self._inheritance.find(name, predecessor)
        except Tampered:
            return None

    async def _reseal(self, due: _PendingReseal, keys: Sequence[CategoryKey]) -> None:
        builder = self._chain.builder()

        def seal() -> None:
            for key in keys:
                builder.reseal_key(
                    key, due.patient, due.changed_ms, due.inherited.get(key.name.author)
                )

        await self._chain.in_thread(seal)
        try:
            committed = await self._chain.commit(builder)
        except Rejected as error:
            # Another key change or an erasure came first. `Busy` retries against the new state.
            raise Busy(error.code, "the ledger rejected the resealed keys") from None
        _LOG.info("resealed %d keys at height %d", len(keys), committed.height)


async def complete_changes(chain: Chain) -> None:
    """Periodically completes the identity changes whose waiting period has ended. A block consumer
    could not do this, because an idle network produces no blocks."""
    while True:
        await asyncio.sleep(CHANGES_POLL_S)
        await chain.siblings.until_first()
        await complete_due_changes(chain)


async def complete_due_changes(chain: Chain) -> None:
    """Completes or withdraws this member's identity changes whose deadlines have come. A change
    that cannot be committed now is left for the next call."""

    def find_due() -> list[bytes]:
        with chain.snapshot() as state:
            found = identity_changes_open(state, chain.member, CHANGES_MAX)
        return [change for _, change, entry in found if entry.due_ms <= chain.next_block_ms()]

    for change in await chain.in_thread(find_due):
        try:
            await _finish_change(chain, change)
        except (Rejected, InvalidMessage, NoQuorum, Busy) as unavailable:
            _LOG.debug("cannot complete an identity change yet: %s", unavailable.code)


async def _finish_change(chain: Chain, change: bytes) -> None:
    try:
        committed = await chain.commit_actions(IdentityComplete(change))
    except Rejected as rejection:
        # The change would otherwise stay due forever, and hold up the ones behind it. The ledger
        # lets a service withdraw only a change that has expired or lost its grounds.
        await chain.commit_actions(IdentityCancel(change))
        _LOG.warning("withdrew an identity change that cannot be completed: %s", rejection.code)
    else:
        _LOG.info("completed an identity change at height %d", committed.height)
