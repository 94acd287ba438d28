"""Rotates category keys by starting a new epoch, whose key only the remaining readers receive.

A reader who loses access can still decrypt existing records, but not those written afterward.

A rotation is triggered by a revocation, a denial, the end of an emergency, a merge, a join or a
separation (`KeyRotator.consume`), or a consent expiry (`gateway.keys.expiry`). Every write also
checks its key first (`KeyRotator.ready`), so confidentiality does not depend on how quickly
`consume` runs. All of these call `rotate`, which is idempotent because it derives from the current
state which epochs are overdue for rotation. An epoch that another principal started is always
overdue, because that principal knows its key.

A recipient with an unusable encryption key is skipped. If that is the patient, `medlock status`
shows a failure, and the rotation is retried until a new epoch can be sealed to the patient.

A rotation takes these steps under one lock:
1. Read the overdue epochs and their remaining readers from the state at the tip.
2. Generate a key for each epoch and seal it to those readers, including the author.
3. Commit all keys in one transaction, which the ledger rejects if the state has changed.
4. Store the keys in the vault.

Each step is crash-safe:
- Before step 3, nothing has changed, and the follower delivers the block again.
- Between steps 3 and 4, `Keyring` recovers the key from its on-chain seal to this organization.
- After step 4, the block is delivered again but no epoch is overdue.
"""

import logging
from collections.abc import Iterable, Sequence
from functools import partial
from typing import Final, NamedTuple

from chain.errors import Rejected
from client.crypto.category import CategoryKey, CategoryName, Recipient
from client.crypto.sealing import seal
from client.errors import Tampered
from gateway.core.chain import Chain
from gateway.core.follower import BlockConsumer, FollowedBlock
from gateway.core.locks import TimedSemaphore
from gateway.keys.expiry import ConsentExpiry
from gateway.keys.keyring import Keyring
from gateway.keys.rights import (
    IDENTITY_ACTIONS,
    changes_in,
    current_name,
    current_names,
    has_epoch_ended,
    has_lapsed,
    is_opened_by,
    may_be_sealed_to_old_key,
    standing_readers,
)
from gateway.keys.splitting import usable_custodians
from gateway.keys.vault import Vault
from ledger import queries
from ledger.actions import Action
from ledger.identity.links import person_of
from ledger.ids import owner_of
from ledger.records.scopes import is_key_erased, scope_of
from ledger.schema.care import EmergencyClose, EmergencyReview
from ledger.schema.consent import ConsentGrant, ConsentRevoke, ProxyAppoint, ProxyRevoke
from ledger.schema.custodians import ShareGrant
from ledger.schema.record import KeyGrant
from ledger.state import DecodedState, decoded
from node.backend import FollowedAction

_LOG: Final = logging.getLogger("medlock.gateway")
TRANSACTION_ROTATIONS_MAX: Final = 32
ATTEMPTS_MAX: Final = 3


class OverdueRotation(NamedTuple):
    """A category key that must be replaced before the next write, and who gets its replacement."""

    name: CategoryName
    recipients: tuple[Recipient, ...]


class KeyRotator(BlockConsumer):
    """The block consumer that rotates this organization's category keys for patients' records."""

    name = "rotation"
    kinds: frozenset[type[Action]] = frozenset(
        {
            ConsentRevoke,
            ConsentGrant,
            EmergencyClose,
            EmergencyReview,
            KeyGrant,
            ProxyAppoint,
            ProxyRevoke,
            ShareGrant,
            *IDENTITY_ACTIONS,
        }
    )

    def __init__(self, chain: Chain, vault: Vault, keyring: Keyring) -> None:
        self._chain = chain
        self._keyring = keyring
        self._rotating = TimedSemaphore()
        self.expiry = ConsentExpiry(chain, vault.database, self.rotate)
        """A second block consumer, which triggers rotations when consents expire."""

    # Rotations triggered by blocks.

    async def consume(self, block: FollowedBlock) -> None:
        """Rotates the category keys of the patients whose readers lost access in `block`, and
        schedules further rotations for when their remaining consents expire."""
        patients, ended = await self._chain.in_thread(lambda: self._affected(block))
        names = [name for patient in patients for name in await self._own_keys(patient)]
        await self.rotate(names)
        await self.expiry.watch(names)
        for patient in ended:
            await self._seal_to_patient(await self._own_keys(patient))

    def _affected(self, block: FollowedBlock) -> tuple[list[bytes], list[bytes]]:
        """Returns the patient IDs whose readers or links `block` changes, and those among them
        whose epochs it may end."""
        # Skip key grants: there is one for every access, and they never end an epoch.
        ending = [
            followed
            for followed in block.actions
            if not isinstance(followed.action, KeyGrant | ShareGrant)
        ]
        with self._chain.snapshot() as state:
            changes = changes_in(state, block).values()
            relinked = [
                patient
                for change in changes
                if change.signing_key is None
                for patient in change.patients
            ]
            ended = dict.fromkeys(
                covered
                for patient in (*_patients(ending), *relinked)
                for covered in person_of(state, patient).covered(patient)
            )
        return list(dict.fromkeys((*_patients(block.actions), *ended))), list(ended)

    async def _seal_to_patient(self, names: Sequence[CategoryName]) -> None:
        """Rotates those of the category keys `names` that are not sealed to the patient who owns
        them. Raises `InvalidMessage` while that patient's encryption key is unusable."""
        unsealed = await self._chain.in_thread(lambda: self._not_sealed_to_patient(names))
        if unsealed:
            await self.rotate(unsealed, force=True)

    def _not_sealed_to_patient(self, names: Sequence[CategoryName]) -> list[CategoryName]:
        state = decoded(self._chain.state)
        found = []
        for name in names:
            sealed_to = self._keyring.recipients(name)
            if sealed_to is None or name.owner in sealed_to:
                continue
            patient = queries.principal(state, name.owner)
            key = None if patient is None else patient.key_for(self._chain.member)
            if key is not None and not is_key_erased(state, *name.parts):
                seal(b"", key, b"")  # Raises if the key is still unusable.
                found.append(name)
        return found

    async def _own_keys(self, owner: bytes) -> list[CategoryName]:
        def look() -> list[CategoryName]:
            state = decoded(self._chain.state)
            return current_names(state, owner, self._chain.owner)

        return await self._chain.in_thread(look)

    # Rotations before a write.

    def at_hand(self, names: Sequence[CategoryName]) -> dict[CategoryName, CategoryKey]:
        """Returns those of the keys `names` that can encrypt new records right away. Blocking."""
        overdue, current = self._inspect(names)
        return {} if overdue else self._keyring.kept(current)

    async def ready(self, names: Sequence[CategoryName]) -> list[CategoryKey]:
        """Returns the keys that encrypt new records in the categories of `names`, after any
        rotation.

        A category in which this organization has no key yet is left out. Raises `Rejected`,
        `NoQuorum` or `Busy`.
        """
        chain = self._chain
        overdue, current = await chain.in_thread(lambda: self._inspect(names))
        if overdue:
            await self.rotate(names)
            # The earlier result names the epochs that just ended, so look them up again.
            _, current = await chain.in_thread(lambda: self._inspect(names))
        keys = []
        for name in current:
            key = await self._find(name)
            if key is None and await chain.in_thread(partial(self._is_erased, name)):
                raise Rejected("scope.erased", "category")
            if key is None:
                # Opening the next epoch does not require the current key.
                _LOG.error(
                    "a category key is missing, so the gateway starts a new epoch with a new key"
                )
                await self.rotate([name], force=True)
                _, (fresh,) = await chain.in_thread(partial(self._inspect, [name]))
                key = await self._find(fresh)
            if key is None:
                raise Rejected("category.not_open", "category")
            keys.append(key)
        return keys

    def _is_erased(self, name: CategoryName) -> bool:
        return scope_of(decoded(self._chain.state), name.owner).erased

    async def rotate(self, names: Sequence[CategoryName], *, force: bool = False) -> None:
        """Rotates those of the given category keys that are no longer safe for writing, or all of
        them if `force` is true. A rotation that the ledger keeps rejecting is only logged. Raises
        `NoQuorum` or `Busy`."""
        for start in range(0, len(names), TRANSACTION_ROTATIONS_MAX):
            await self._rotate(names[start : start + TRANSACTION_ROTATIONS_MAX], force=force)

    async def _rotate(self, names: Sequence[CategoryName], *, force: bool) -> None:
        async with self._rotating:
            for _ in range(ATTEMPTS_MAX):
                overdue = await self._overdue(names, force=force)
                if not overdue or await self._commit(overdue):
                    return
            for rotation in await self._overdue(names, force=force):
                await self._commit([rotation])

    async def _overdue(
        self, names: Sequence[CategoryName], *, force: bool
    ) -> list[OverdueRotation]:
        look = self._chain.in_thread
        overdue, _ = await look(lambda: self._inspect(names, force=force))
        return overdue

    def _inspect(
        self, names: Sequence[CategoryName], *, force: bool = False
    ) -> tuple[list[OverdueRotation], list[CategoryName]]:
        """Returns (overdue rotations, key names of the latest epochs) for the category keys
        `names`. With `force`, every key of an unerased patient counts as overdue."""
        with self._chain.snapshot() as state:
            at_ms = self._chain.next_block_ms()
            current = _current(state, names)
            overdue = [
                OverdueRotation(name, _recipients(state, name, self._chain, at_ms))
                for name in current
                if name.owner != self._chain.owner
                and not scope_of(state, name.owner).erased
                and (
                    force
                    or has_epoch_ended(state, name, at_ms)
                    or not is_opened_by(state, name, self._chain.wallet.principal)
                    or has_lapsed(state, name, at_ms)
                    or may_be_sealed_to_old_key(state, name)
                )
            ]
            return overdue, current

    async def _commit(self, overdue: Sequence[OverdueRotation]) -> bool:
        """Commits and stores a new category key per rotation. Returns False on rejection."""
        builder = self._chain.builder()

        def seal() -> list[CategoryKey]:
            builder.custodians = usable_custodians(self._chain)
            # The new key is random, so a zero placeholder can stand in for the current secret.
            return [
                builder.rotate_category(CategoryKey(rotation.name, bytes(32)), rotation.recipients)
                for rotation in overdue
            ]

        fresh = await self._chain.in_thread(seal)
        try:
            committed = await self._chain.commit(builder)
        except Rejected as error:
            _LOG.info("the ledger rejected a key rotation: %s", error.code)
            return False
        # Store only after the commit. If another rotation had won the race, the vault would have a
        # key that no one else has, under the name of the committed key.
        await self._chain.in_thread(lambda: self._keyring.keep(*fresh))
        _LOG.info("rotated %d keys at height %d", len(fresh), committed.height)
        return True

    async def _find(self, name: CategoryName) -> CategoryKey | None:
        try:
            return await self._keyring.find(name)
        except Tampered as error:
            _LOG.error("cannot decrypt a category key: %s", error.code)
            return None


def _patients(actions: Sequence[FollowedAction]) -> list[bytes]:
    """Returns the patients whose access rights or key grants are changed by `actions`."""
    found: dict[bytes, None] = {}
    for followed in actions:
        action = followed.action
        match action:
            case ConsentRevoke() | ConsentGrant():
                found[owner_of(action.consent)] = None
            case ProxyRevoke():
                found[action.patient] = None
            case ProxyAppoint():
                found[followed.sender] = None
            case EmergencyClose() | EmergencyReview():
                found[owner_of(action.emergency)] = None
            case KeyGrant(access=access) | ShareGrant(grant=KeyGrant(access=access)):
                found[owner_of(access)] = None
            case _:
                pass
    return list(found)


def _current(state: DecodedState, names: Iterable[CategoryName]) -> list[CategoryName]:
    current = [current_name(state, name.owner, name.category, name.author) for name in names]
    return list(dict.fromkeys(name for name in current if name is not None))


def _recipients(
    state: DecodedState, name: CategoryName, author: Chain, at_ms: int
) -> tuple[Recipient, ...]:
    """Returns the recipients of a rotated category key: the patient, the author, and the readers
    whose consent gives them a standing key."""
    patient = queries.principal(state, name.owner)
    assert patient is not None, "only a patient's category keys can be rotated"
    key = patient.key_for(queries.organization_of_owner(state, name.author))
    found = {name.owner: Recipient(name.owner, key)}
    # Sealing to the author lets this gateway recover the key from the chain after a crash.
    found[name.author] = author.recipient
    for owner in standing_readers(state, name, at_ms):
        member = queries.organization_of_owner(state, owner)
        organization = None if member is None else queries.organization(state, member)
        assert organization is not None, "a grantee is not a known organization"
        found.setdefault(owner, Recipient(owner, organization.encryption_key))
    return tuple(found.values())
