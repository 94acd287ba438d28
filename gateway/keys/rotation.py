"""Rotations: the next epoch of our category keys, sealed to those who still have a right to them.

Whoever had a key and has lost the right to it can still open what was written under it. What is
written from now on is under the next key, which is never sealed to them.

How it works. The chain says when a rotation is due: a revocation, a denial, the end of an
emergency, patients who were merged or separated (`consume`), or the end of a consent by its time
(`gateway.keys.expiry`). Besides, `ready` is asked before a record is written, so that no record
depends on how soon `consume` comes. All lead to
`rotate`, which rotates what the state at that moment calls overdue, so to ask twice does no harm.

A recipient whose encryption key is unusable gets no seal, and everyone else does. Where this is the
patient, `consume` fails, which `status` shows, and is retried until it can seal a next epoch to
them.

The order of a rotation, under one lock:
1. the state at the tip tells which epochs are overdue, and who remains;
2. a fresh key is drawn for each and sealed to them, its author included;
3. one transaction commits them, or the ledger refuses all of them, because the state has moved;
4. the vault keeps the keys.

What a crash leaves:
- before 3: nothing; the follower's cursor is behind, so the block comes again;
- between 3 and 4: the key is on the chain, sealed to this organization, and `Keyring` finds it;
- after 4: nothing to do; when the block comes again, no epoch is overdue.
"""

import asyncio
import logging
from collections.abc import Iterable, Sequence
from functools import partial
from typing import Final, NamedTuple

from chain.errors import Rejected
from client.crypto.category import CategoryKey, CategoryName, Recipient
from client.crypto.sealing import seal
from client.errors import Tampered
from gateway.follower import FollowedAction, FollowedBlock
from gateway.keys.expiry import ConsentExpiry
from gateway.keys.keyring import Keyring
from gateway.keys.rights import (
    current_name,
    current_names,
    has_lapsed,
    is_closed,
    is_past,
    may_be_sealed_to_old_key,
    standing_readers,
)
from gateway.keys.vault import Vault
from gateway.submitter import Submitter
from ledger import queries
from ledger.actions import Action
from ledger.ids import organization_owner, owner_of
from ledger.schema.care import EmergencyClose, EmergencyReview
from ledger.schema.consent import ConsentGrant, ConsentRevoke
from ledger.schema.person import PatientMerge, PatientSeparate
from ledger.schema.record import KeyRelease
from ledger.state import DecodedState, decoded

_LOG: Final = logging.getLogger("medlock.gateway")
TRANSACTION_ROTATIONS_MAX: Final = 32
ATTEMPTS_MAX: Final = 3


class OverdueRotation(NamedTuple):
    """An epoch that must not be written under any more, and the recipients of the next one."""

    name: CategoryName
    recipients: tuple[Recipient, ...]


class KeyRotator:
    """The block consumer that rotates keys, and the one place where keys of ours are rotated."""

    name = "rotation"
    kinds: frozenset[type[Action]] = frozenset(
        {
            ConsentRevoke,
            ConsentGrant,
            EmergencyClose,
            EmergencyReview,
            KeyRelease,
            PatientMerge,
            PatientSeparate,
        }
    )

    def __init__(self, submitter: Submitter, vault: Vault, keyring: Keyring) -> None:
        self._submitter = submitter
        self._keyring = keyring
        self._rotating = asyncio.Lock()
        self.expiry = ConsentExpiry(submitter, vault.database, self.rotate)
        """Follows the chain too."""

    # Rotations that a block requires.

    def wants(self, block: FollowedBlock) -> bool:
        """True if a right ended, or if a key was released that will have to be replaced."""
        return bool(_patients(block.actions))

    async def consume(self, block: FollowedBlock) -> None:
        """Rotates the keys that `block` has made outdated; notes what will expire."""
        names = [name for each in _patients(block.actions) for name in await self._ours(each)]
        await self.rotate(names)
        await self.expiry.watch(names)
        # Not for each release: there are as many as accesses, and they end no epoch.
        ending = [each for each in block.actions if not isinstance(each.action, KeyRelease)]
        for patient in _patients(ending):
            await self._seal_to_patient(await self._ours(patient))

    async def _seal_to_patient(self, names: Sequence[CategoryName]) -> None:
        """Opens the next epoch of those of `names`, all of one patient, that are not sealed to the
        patient. Raises `InvalidMessage` as long as their encryption key is unusable."""
        unsealed = await self._submitter.backend.in_thread(lambda: self._unsealed(names))
        if unsealed:
            await self.rotate(unsealed, anyway=True)

    def _unsealed(self, names: Sequence[CategoryName]) -> list[CategoryName]:
        state = decoded(self._submitter.backend.store.state)
        found = []
        for name in names:
            sealed_to = self._keyring.recipients(name)
            if sealed_to is None or name.owner in sealed_to:
                continue
            patient = queries.principal(state, name.owner)
            key = None if patient is None else patient.encryption_key
            if key is not None and not is_closed(state, name.owner, name.category):
                seal(b"", key, b"")  # Raises if the key is still unusable.
                found.append(name)
        return found

    async def _ours(self, owner: bytes) -> list[CategoryName]:
        def look() -> list[CategoryName]:
            state = decoded(self._submitter.backend.store.state)
            return current_names(state, owner, self._submitter.owner)

        return await self._submitter.backend.in_thread(look)

    # Rotations before a write, and due ones.

    async def ready(self, names: Sequence[CategoryName]) -> list[CategoryKey]:
        """The keys under which may be written now in the categories of `names`, which are open and
        ours, in any epoch; rotates them first if necessary.

        Raises `Rejected`, `NoQuorum`, `Busy`.
        """
        backend = self._submitter.backend
        overdue, current = await backend.in_thread(lambda: self._look(names))
        if overdue:
            await self.rotate(names)
            # Looked up again: the names found before are of the epochs that have just ended.
            _, current = await backend.in_thread(lambda: self._look(names))
        keys = []
        for name in current:
            key = await self._find(name)
            if key is None and await backend.in_thread(partial(self._is_closed, name)):
                raise Rejected("scope.erased", "category")
            if key is None:
                # The next epoch can be opened without the current key.
                _LOG.error(
                    "a category key of ours is missing, opening the next epoch of its category"
                )
                await self.rotate([name], anyway=True)
                _, (fresh,) = await backend.in_thread(partial(self._look, [name]))
                key = await self._find(fresh)
            if key is None:
                raise Rejected("category.not_open", "category")
            keys.append(key)
        return keys

    def _is_closed(self, name: CategoryName) -> bool:
        return is_closed(decoded(self._submitter.backend.store.state), name.owner, name.category)

    async def rotate(self, names: Sequence[CategoryName], *, anyway: bool = False) -> None:
        """Rotates those of `names`, in their current epochs, that are overdue, or all of them if
        `anyway`. Raises `NoQuorum` and `Busy`."""
        for start in range(0, len(names), TRANSACTION_ROTATIONS_MAX):
            await self._rotate(names[start : start + TRANSACTION_ROTATIONS_MAX], anyway=anyway)

    async def _rotate(self, names: Sequence[CategoryName], *, anyway: bool) -> None:
        async with self._rotating:
            for _ in range(ATTEMPTS_MAX):
                overdue = await self._overdue(names, anyway=anyway)
                if not overdue or await self._commit(overdue):
                    return
            for one in await self._overdue(names, anyway=anyway):
                await self._commit([one])

    async def _overdue(
        self, names: Sequence[CategoryName], *, anyway: bool
    ) -> list[OverdueRotation]:
        look = self._submitter.backend.in_thread
        overdue, _ = await look(lambda: self._look(names, anyway=anyway))
        return overdue

    def _look(
        self, names: Sequence[CategoryName], *, anyway: bool = False
    ) -> tuple[list[OverdueRotation], list[CategoryName]]:
        """The overdue ones among `names`, and all of them in their current epochs."""
        with self._submitter.backend.store.snapshot() as snapshot:
            state = decoded(snapshot)
            at_ms = self._submitter.next_block_ms()
            current = _current(state, names)
            overdue = [
                OverdueRotation(name, _recipients(state, name, at_ms))
                for name in current
                if name.owner != self._submitter.owner
                and not is_closed(state, name.owner, name.category)
                and (
                    anyway
                    or is_past(state, name, at_ms)
                    or has_lapsed(state, name, at_ms)
                    or may_be_sealed_to_old_key(state, name)
                )
            ]
            return overdue, current

    async def _commit(self, overdue: Sequence[OverdueRotation]) -> bool:
        """False if the ledger refused it because the state has changed."""
        builder = self._submitter.builder()

        def seal() -> list[CategoryKey]:
            # The next key is random; only the name of the current one is used.
            return [
                builder.rotate_category(CategoryKey(each.name, bytes(32)), each.recipients)
                for each in overdue
            ]

        fresh = await self._submitter.backend.in_thread(seal)
        try:
            committed = await self._submitter.commit(builder)
        except Rejected as refusal:
            _LOG.info("the ledger refused a rotation of keys: %s", refusal.code)
            return False
        # Never before the commit: where another rotation came first, the vault would hold a key
        # that nobody else has, under the name of the one on the chain.
        await self._submitter.backend.in_thread(lambda: self._keyring.keep(*fresh))
        _LOG.info("rotated %d keys at height %d", len(fresh), committed.height)
        return True

    async def _find(self, name: CategoryName) -> CategoryKey | None:
        try:
            return await self._keyring.find(name)
        except Tampered as refusal:
            _LOG.error("a category key of ours does not open: %s", refusal.code)
            return None


def _patients(actions: Sequence[FollowedAction]) -> list[bytes]:
    """The patients for whom a right ended or a key was released."""
    found: dict[bytes, None] = {}
    for each in actions:
        action = each.action
        match action:
            case ConsentRevoke() | ConsentGrant():
                found[owner_of(action.consent)] = None
            case EmergencyClose() | EmergencyReview():
                found[owner_of(action.emergency)] = None
            case KeyRelease():
                found[owner_of(action.access)] = None
            case PatientMerge(patient=patient, into=other):
                found |= {patient: None, other: None}
            case PatientSeparate(patient=patient, other=other):
                found |= {patient: None, other: None}
            case _:
                pass
    return list(found)


def _current(state: DecodedState, names: Iterable[CategoryName]) -> list[CategoryName]:
    """The same keys in their current epochs, each once."""
    current = [current_name(state, each.owner, each.category, each.author) for each in names]
    return list(dict.fromkeys(each for each in current if each is not None))


def _recipients(state: DecodedState, name: CategoryName, at_ms: int) -> tuple[Recipient, ...]:
    """Who may still read: the patient, the author, and readers with a standing right."""
    patient = queries.principal(state, name.owner)
    assert patient is not None, "only patients' categories are rotated"
    found = {name.owner: Recipient(name.owner, patient.encryption_key)}
    # The author too, which is this organization: after a crash the chain is where it finds the key.
    for owner in (name.author, *standing_readers(state, name, at_ms)):
        member = queries.organization_of_owner(state, owner)
        organization = None if member is None else queries.organization(state, member)
        assert organization is not None, "authors and grantees are members"
        found[owner] = Recipient(organization_owner(organization.id), organization.encryption_key)
    return tuple(found.values())
