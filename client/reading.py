"""Decrypts records, starting from their ledger entry and the sealed category key.

The node is trusted only to return the current entry. The ciphertext is checked against the entry's
hash, the record's ID and version, and the author's key commitment. A read of another person's
record is logged first, even if the wallet has its key.
"""

import asyncio
import os
import time
from dataclasses import dataclass, replace
from typing import Final

from chain.errors import Kind
from chain.ownership import is_hash_of
from client import endpoints
from client.api import Client
from client.builder import TransactionBuilder
from client.crypto.category import CategoryKey, CategoryName, open_category_key
from client.crypto.content import content_id_of, open_content
from client.crypto.shares import combine, open_share
from client.errors import ApiError, ClientError, NotARecipient, Tampered, UsageError
from client.logged_reading import KEY_GRANT_S, is_logged, log_access, shown, without_other_persons
from client.models.patients import ListedRecord
from client.transport import DOWNLOAD_BYTES_MAX
from client.wallets.wallet import Wallet
from ledger.ids import organization_owner, owner_of
from ledger.schema.fields import Purpose
from ledger.schema.record import SHARES, GrantedShare, KeyGrantEntry, RecordContent, RecordEntry

POLL_S: Final = 0.05
POLL_S_MAX: Final = 0.5


class Retracted(ClientError):  # noqa: N818 - says what is the matter
    """The record was marked as entered in error, so this version has no content."""


@dataclass(frozen=True, slots=True, repr=False)
class OpenedRecord:
    """A decrypted record. `content` is what its author sealed, except for hidden displays."""

    id: bytes
    entry: RecordEntry
    content: bytes
    key: CategoryKey


class RecordReader:
    """A reader that decrypts records with one wallet and caches the category keys that it
    unseals."""

    def __init__(self, api: Client, wallet: Wallet, chain_id: str) -> None:
        self._api = api
        self.wallet = wallet
        """This reader's wallet, plus the keys decrypted so far. Save it to avoid decrypting again.
        """
        self._chain_id = chain_id

    async def open(
        self, record: bytes, version: int | None = None, *, purpose: Purpose = "TREAT"
    ) -> OpenedRecord:
        """Logs the read of a version of `record`, by default the current one, and decrypts it.

        Raises `AccessDenied`, `Retracted` if the record was entered in error, `NotARecipient` if
        the wallet has no key, `Tampered` if the content does not match the chain, or `ApiError` for
        an unknown (404) or erased (410) record.
        """
        listed = await self.listed(record, version)
        return await self.open_listed(listed, purpose=purpose)

    async def listed(self, record: bytes, version: int | None = None) -> ListedRecord:
        """Returns the ledger entry of a version of `record`, by default the current one."""
        if version is None:
            return await self._api.get(endpoints.RECORD, record)
        history = [entry async for entry in self._api.items(endpoints.RECORD_VERSIONS, record)]
        for entry in history:
            if entry.version == version:
                return ListedRecord(record, entry)
        raise NotARecipient(
            "record.unknown_version", "the record has no such version", "check the record's history"
        )

    async def open_listed(
        self,
        listed: ListedRecord,
        bytes_max: int = DOWNLOAD_BYTES_MAX,
        *,
        purpose: Purpose = "TREAT",
        actor: bytes | None = None,
        wait_s: float = KEY_GRANT_S,
    ) -> OpenedRecord:
        """Like `open`, for the record version whose ledger entry is `listed`.
        `WalletClient.read_record` describes the other arguments."""
        content = listed.entry.content
        if content is None:
            raise Retracted(
                "record.retracted", "the record was entered in error", "open an earlier version"
            )
        name = category_name(listed.id, listed.entry, content)
        actor = actor or self.wallet.principal
        must_log = await is_logged(self._api, self.wallet.principal, listed)
        if must_log:
            if self.wallet.kind == "clinician":
                await self.category_key(name)  # No grant will follow, so fail before logging.
            await self._log(listed.id, actor, purpose)
            await self._await_key(name, listed, wait_s)
        key = await self.category_key(name)
        attachment = await self._api.attachment(content.ciphertext, bytes_max, of=listed)
        opened = open_record(attachment, listed.id, listed.entry, key, self._chain_id)
        visible = opened.content
        if self.wallet.kind in {"patient", "proxy"}:
            visible = await without_other_persons(self._api, visible, owner_of(listed.id))
        if must_log:
            visible = await shown(self._api, visible, actor, purpose)
        return replace(opened, content=visible)

    async def _log(self, record: bytes, actor: bytes, purpose: Purpose) -> None:
        if self._api.network is None:
            raise UsageError(
                "access.cannot_log",
                "this client has no genesis file, so it cannot sign the log entry for the read",
                "pass a client from medlock.connect",
            )
        builder = TransactionBuilder(self._api.network, self.wallet, os.urandom)
        description = await log_access(self._api, builder, record, actor, purpose)
        self._api.report(description)

    async def _await_key(self, name: CategoryName, listed: ListedRecord, wait_s: float) -> None:
        """Waits until this reader has been granted the category key for a record (`listed`)."""
        deadline_s = time.monotonic() + wait_s
        pause_s = POLL_S
        while True:
            try:
                await self.category_key(name)
            except NotARecipient:
                is_by_patient = listed.entry.organization is None
                if is_by_patient and self.wallet.kind == "patient":
                    raise NotARecipient(
                        "key.not_sealed_to_us",
                        "what a patient wrote personally opens only with the card that wrote it",
                        "use the wallet of that card",
                    ) from None
                if time.monotonic() + pause_s > deadline_s:
                    raise ApiError(
                        "key.not_granted",
                        f"the record's author, {listed.entry.organization or 'the patient'}, did "
                        f"not grant the key within {wait_s:g} s",
                        "check that the author's node is running, then read again",
                        status=Kind.OUTCOME_UNKNOWN.status,
                    ) from None
                await asyncio.sleep(pause_s)
                pause_s = min(2 * pause_s, POLL_S_MAX)
            else:
                return

    async def category_key(self, name: CategoryName) -> CategoryKey:
        """Returns a category key from the wallet, or downloads and decrypts a sealed copy.

        Raises `NotARecipient` if the key was sealed only to others.
        """
        cached = self.wallet.category_key(name)
        if cached is not None:
            return cached
        epoch = await self._api.get(
            endpoints.CATEGORY, name.owner, name.category, name.author, epoch=name.epoch
        )
        try:
            key = await self._unsealed(epoch.entry.seals, name)
        except NotARecipient, Tampered:
            # A seal to a key that the reader has lost is indistinguishable from a tampered one.
            grant = await self._find_grant(name)
            if grant is None:
                raise
            if grant.sealed is None:
                if len(grant.shares) < SHARES:
                    raise
                # The wallet does not keep this key, so that the author's grant can correct it.
                shares = [await self._share(share, name) for share in grant.shares]
                return combine(*shares)
            key = await self._unsealed(grant.sealed, name)
        self.wallet = self.wallet.with_category_key(key)
        return key

    async def _find_grant(self, name: CategoryName) -> KeyGrantEntry | None:
        """Returns this reader's grant of a category key or of its shares, if there is one."""
        ours = {self.wallet.principal, self.wallet.author}
        wanted = (name.category, name.author, name.epoch)
        grants = self._api.items(endpoints.KEY_GRANTS, name.owner, category=name.category)
        async for grant in grants:
            is_this_key = (grant.category, grant.author, grant.epoch) == wanted
            if is_this_key and grant.reader in ours:
                return grant.entry
        return None

    async def _share(self, share: GrantedShare, name: CategoryName) -> CategoryKey:
        seals = await self._api.attachment(share.sealed, of=name)
        keyring = self.wallet.keyring()
        return open_share(seals, name, self._chain_id, keyring, share.commitment, share.custodian)

    async def _unsealed(self, attachment: bytes, name: CategoryName) -> CategoryKey:
        seals = await self._api.attachment(attachment, of=name)
        return open_category_key(seals, name, self._chain_id, self.wallet.keyring())


def category_name(record: bytes, entry: RecordEntry, content: RecordContent) -> CategoryName:
    """Returns the key name of the category key that encrypts a version of `record`. `entry` is that
    version's ledger entry, and `content` is the entry's reference to the ciphertext."""
    owner = owner_of(record)
    organization = entry.organization
    author = owner if organization is None else organization_owner(organization)
    return CategoryName(owner, content.category, author, content.epoch)


def open_record(
    attachment: bytes, record: bytes, entry: RecordEntry, key: CategoryKey, chain_id: str
) -> OpenedRecord:
    """Checks `attachment` against its ledger `entry`, and decrypts it with the category `key`."""
    content = entry.content
    if content is None:
        raise Retracted(
            "record.retracted", "the record was entered in error", "open an earlier version"
        )
    if not is_hash_of(content.ciphertext, attachment):
        raise Tampered(
            "attachment.other_bytes",
            "the attachment does not match the hash on the chain",
            "fetch the attachment from another node",
        )
    content_id = content_id_of(key, chain_id, record, entry.version)
    plain = open_content(attachment, content_id, key, content.key_commitment)
    return OpenedRecord(record, entry, plain, key)
