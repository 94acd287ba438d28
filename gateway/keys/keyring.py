"""Finds category keys: in the vault, or sealed to the organization on the chain.

Keeps what it finds. Must not know who may read: a key that is sealed to the organization is its
own, and reads are decided and logged elsewhere.
"""

from collections import OrderedDict
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from chain.errors import InvalidMessage
from client.crypto.category import SEALS, CategoryKey, CategoryName, open_category_key
from client.errors import NotARecipient, Tampered
from gateway.database import DatabaseProblem
from gateway.keys.vault import Vault
from gateway.submitter import Submitter
from ledger.access import patient_queries
from ledger.records.scopes import is_erased, scope_of
from ledger.schema.record import RELEASE
from ledger.state import StateReader, decoded
from storage.errors import AttachmentDamaged, AttachmentErased, AttachmentMissing

CLOSED_MAX: Final = 65_536
"""Attachments that are remembered as not sealed to us."""


class Keyring:
    """The keys that the organization has, or can open."""

    def __init__(self, submitter: Submitter, vault: Vault) -> None:
        self._submitter = submitter
        self._vault = vault
        self._closed: OrderedDict[bytes, None] = OrderedDict()

    def kept(self, name: CategoryName) -> CategoryKey | None:
        """The key if it is in the vault; does not search for it. Blocks."""
        return self._vault.category_key(name)

    async def find(self, name: CategoryName) -> CategoryKey | None:
        """The key of that name; None if it is sealed to others only, or its attachment is not on
        this node.

        Looks in the vault, then in the epoch's seals, then for a release to this organization.
        Raises `Tampered` if it is sealed to us but does not open. Works without the database.
        """
        return await self._submitter.backend.in_thread(lambda: self.search(name))

    def is_fetched(self, name: CategoryName) -> bool:
        """False while this node lacks the seals of the epoch. Ask before `find`, whose None is
        then not final. Blocks."""
        backend = self._submitter.backend
        place = (name.owner, name.category, name.author, name.epoch)
        epoch, attachments = patient_queries.epoch(backend.store.state, *place), backend.attachments
        return epoch is None or attachments.has(epoch.seals) or attachments.erased(epoch.seals)

    def recipients(self, name: CategoryName) -> frozenset[bytes] | None:
        """Those to whom the epoch was sealed when it was opened; None if that is not known here.
        Blocks."""
        epoch = patient_queries.epoch(
            self._submitter.backend.store.state, name.owner, name.category, name.author, name.epoch
        )
        if epoch is None:
            return None
        try:
            seals = SEALS.decode(self._submitter.backend.attachments.read(epoch.seals))
        except (AttachmentMissing, AttachmentErased, AttachmentDamaged, InvalidMessage):
            return None
        return frozenset(each.recipient for each in seals.seals)

    def search(self, name: CategoryName) -> CategoryKey | None:
        """`find`, for a caller in a thread."""
        # Another attempt to connect may take longer than a reader waits for a release.
        has_vault = not self._vault.database.is_unreachable()
        with suppress(DatabaseProblem):
            if has_vault and (kept := self.kept(name)) is not None:
                return kept
        tampered: Tampered | None = None
        for digest in self._sealed(self._submitter.backend.store.state, name):
            if digest in self._closed:
                continue
            try:
                key = self._open(digest, name)
            except Tampered as refusal:
                tampered = refusal
                continue
            if key is not None:
                if has_vault:
                    self.keep(key)
                return key
        if tampered is not None:
            raise tampered
        return None

    def keep(self, *keys: CategoryKey, general: bool = False) -> None:
        """Stores keys that are on the chain, unless their scope is erased by now. `general`: they
        are of their owners' general categories. Blocks.

        A problem of the database, which reports it, fails nothing: the keys are found again.
        """
        store = self._vault.store_write_keys if general else self._vault.store_recovered_keys
        # Checked within the transaction: an erasure either is seen here, or deletes afterwards.
        with suppress(DatabaseProblem), self._vault.database.writing():
            state = decoded(self._submitter.backend.store.state)
            for key in keys:
                if not is_erased(scope_of(state, key.name.owner), key.name.category):
                    store(key)

    def _sealed(self, state: StateReader, name: CategoryName) -> Iterator[bytes]:
        """The attachments in which the key may be sealed to us."""
        place = (name.owner, name.category, name.author, name.epoch)
        epoch = patient_queries.epoch(state, *place)
        if epoch is not None:
            yield epoch.seals
        release = RELEASE.get(decoded(state), *place, self._submitter.owner)
        if release is not None:
            yield release.sealed

    def _open(self, digest: bytes, name: CategoryName) -> CategoryKey | None:
        try:
            seals = self._submitter.backend.attachments.read(digest)
        except (AttachmentMissing, AttachmentErased, AttachmentDamaged):
            return None
        try:
            return open_category_key(
                seals, name, self._submitter.network.chain_id, self._submitter.wallet.keyring()
            )
        except NotARecipient:
            self._remember_closed(digest)
            return None
        except InvalidMessage as refusal:
            raise Tampered(refusal.code, "the attachment is not a sealed key") from None

    def _remember_closed(self, digest: bytes) -> None:
        self._closed[digest] = None
        while len(self._closed) > CLOSED_MAX:
            self._closed.popitem(last=False)
