"""Decrypts records, starting from their ledger entry and the sealed category key.

The node is trusted only to return the current entry. The ciphertext is checked against the entry's
hash, the record's ID and version, and the author's key commitment.
"""

from dataclasses import dataclass

from chain.ownership import is_hash_of
from client import endpoints
from client.api import Client
from client.crypto.category import CategoryKey, CategoryName, open_category_key
from client.crypto.content import content_id_of, open_content
from client.crypto.shares import combine, open_share
from client.errors import ClientError, NotARecipient, Tampered
from client.models.patients import ListedRecord
from client.transport import DOWNLOAD_BYTES_MAX
from client.wallets.wallet import Wallet
from ledger.ids import organization_owner, owner_of
from ledger.schema.record import SHARES, GrantedShare, KeyGrantEntry, RecordContent, RecordEntry


class Retracted(ClientError):  # noqa: N818 - says what is the matter
    """The record was marked as entered in error, so this version has no content."""


@dataclass(frozen=True, slots=True, repr=False)
class OpenedRecord:
    """A decrypted record. `content` has the exact bytes that its author sealed."""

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

    async def open(self, record: bytes, version: int | None = None) -> OpenedRecord:
        """Downloads and decrypts a version of `record`, by default the current one.

        Raises `Retracted` if the record was entered in error, `NotARecipient` if the wallet has no
        key, `Tampered` if the content does not match the chain, or `ApiError` for an unknown (404)
        or erased (410) record.
        """
        return await self.open_listed(await self.listed(record, version))

    async def listed(self, record: bytes, version: int | None = None) -> ListedRecord:
        """Returns the ledger entry of a version of `record`, by default the current one."""
        if version is None:
            return await self._api.get(endpoints.RECORD, record)
        for listed in [
            ListedRecord(record, it)
            async for it in self._api.items(endpoints.RECORD_VERSIONS, record)
        ]:
            if listed.entry.version == version:
                return listed
        raise NotARecipient(
            "record.unknown_version", "the record has no such version", "check the record's history"
        )

    async def open_listed(
        self, listed: ListedRecord, bytes_max: int = DOWNLOAD_BYTES_MAX
    ) -> OpenedRecord:
        """Downloads and decrypts the record version whose ledger entry is `listed`. A record above
        `bytes_max` raises `InvalidMessage`."""
        content = listed.entry.content
        if content is None:
            raise Retracted(
                "record.retracted", "the record was entered in error", "open an earlier version"
            )
        key = await self.category_key(category_name(listed.id, listed.entry, content))
        attachment = await self._api.attachment(content.ciphertext, bytes_max, of=listed)
        return open_record(attachment, listed.id, listed.entry, key, self._chain_id)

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
        except (NotARecipient, Tampered):
            # A seal to a key that the reader has lost is indistinguishable from a tampered one.
            grant = await self._find_grant(name)
            if grant is None:
                raise
            if grant.sealed is None:
                if len(grant.shares) < SHARES:
                    raise
                # The wallet does not keep this key, so that the author's grant can correct it.
                return combine(*[await self._share(each, name) for each in grant.shares])
            key = await self._unsealed(grant.sealed, name)
        self.wallet = self.wallet.with_category_key(key)
        return key

    async def _find_grant(self, name: CategoryName) -> KeyGrantEntry | None:
        """Returns this reader's grant of a category key or of its shares, if there is one."""
        ours = {self.wallet.principal, self.wallet.author}
        async for each in self._api.items(endpoints.KEY_GRANTS, name.owner):
            if (each.category, each.author, each.epoch) == (
                name.category,
                name.author,
                name.epoch,
            ) and each.reader in ours:
                return each.entry
        return None

    async def _share(self, share: GrantedShare, name: CategoryName) -> CategoryKey:
        seals, keyring = await self._api.attachment(share.sealed, of=name), self.wallet.keyring()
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
