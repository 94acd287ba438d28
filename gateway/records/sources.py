"""Encrypts, reads and erases the messages from which the gateway derived records.

A message has details that no mapping has labeled, so its key is sealed to no one. The key derives
from the organization's private key, which a successor inherits. See
docs/reference/hl7v2-sources.md.
"""

import hmac
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Final, NamedTuple

from client.builder import TransactionBuilder
from client.crypto.category import CategoryKey, CategoryName
from client.crypto.sealing import PrivateKey
from gateway.core.chain import Chain
from gateway.core.errors import Unreadable
from gateway.keys.inheritance import Inheritance
from gateway.keys.vault import Vault
from gateway.records.emergency_details import original_of
from ledger import queries
from ledger.ids import OWNER_BYTES, organization_owner, owner_of
from ledger.records.scopes import is_record_erased
from ledger.schema.care import TOMBSTONE
from ledger.schema.record import RECORD, SOURCE, SourceEntry, SourceErase, SourcePut
from ledger.state import DecodedState, decoded

_ERASED_AT_ONCE: Final = 32
_MAPPING: Final = b"id2"
"""Part of each source's ID, so that a replay can tell which sources today's rules have mapped."""


class SourceMessage(NamedTuple):
    """The name of a sender, and the bytes that it sent."""

    sender: str
    data: bytes


class Sources:
    """Encrypts and decrypts this organization's source messages."""

    def __init__(self, chain: Chain, vault: Vault) -> None:
        self._chain = chain
        self._secret = vault.derive_for_ids(b"sources")

    def id_of(self, patient: bytes, digest: bytes) -> bytes:
        """Returns the source ID for the message about `patient` that has the hash `digest`."""
        named = _MAPPING + patient + digest
        return patient + hmac.digest(self._secret, named, "sha256")[:16]

    def add(
        self,
        builder: TransactionBuilder,
        source: bytes,
        records: Collection[bytes],
        message: SourceMessage | None,
    ) -> tuple[bytes, ...]:
        """Adds the action that stores `message`, which states `records`, and returns the records
        that it lists. For None, or if `source` exists, the action only lists them. Blocking. Raises
        `Busy` if the gateway lacks the organization's current key."""
        state = decoded(self._chain.state)
        known = SOURCE.get(state, owner_of(source), self._chain.owner, source)
        listed = tuple(sorted({*records, *(known.records if known else ())}))
        if known is None and message is not None:
            content = message.sender.encode() + b"\n" + message.data
            current = self._chain.recipient.key
            key = next(
                held for held in self._chain.wallet.organization_keys if held.public == current
            )
            builder.put_source(source, listed, content, _key(source, self._chain.member, key))
        else:
            builder.add(SourcePut(source, listed, None, None))
        return listed

    async def open(self, source: bytes, entry: SourceEntry) -> SourceMessage:
        """Decrypts a kept source, without authorizing or logging the read. Raises `ReadError`."""
        assert entry.ciphertext is not None, "a kept source must have content"
        contents = await self._chain.obtain([entry.ciphertext])

        def decrypt() -> bytes:
            chain = self._chain
            for _, key in (*chain.wallet.keyring(), *Inheritance(chain).keyring()):
                with suppress(Unreadable):
                    return contents.open_source(source, entry, _key(source, entry.author, key))
            raise Unreadable("record.no_key")

        with contents.reading():
            content = await self._chain.in_thread(decrypt)
        sender, _, data = content.partition(b"\n")
        return SourceMessage(sender.decode(errors="replace"), data)


def _key(source: bytes, author: str, organization_key: PrivateKey) -> CategoryKey:
    name = CategoryName(owner_of(source), bytes(OWNER_BYTES), organization_owner(author), 0)
    secret = hmac.digest(organization_key.secret, b"medlock source message" + source, "sha256")
    return CategoryKey(name, secret)


def with_predecessors(chain: Chain) -> list[bytes]:
    """Returns the owner IDs of the members whose sources this one has inherited, and its own."""
    return [*map(organization_owner, queries.predecessors(chain.state, chain.member)), chain.owner]


def sources_of(
    state: DecodedState, authors: Collection[bytes], *patients: bytes
) -> dict[bytes, SourceEntry]:
    """Returns the sources of `authors` that state a record of `patients`, by ID, oldest first."""
    found = {
        source: SOURCE.get(state, owner_of(source), author, source) or entry
        for author in authors
        for patient in patients
        for source, entry in SOURCE.scan(state, patient + author)
    }
    return dict(sorted(found.items(), key=lambda pair: (pair[1].stored_ms, pair[0])))


def files_of(state: DecodedState, records: Collection[bytes]) -> set[bytes]:
    """Returns the files that the stored `records` attach, if they have the same author."""
    entries = (RECORD.get(state, record) for record in records)
    return {
        file
        for entry in entries
        if entry and entry.content
        for file in entry.content.files
        if (stored := RECORD.get(state, file))
        and stored.organization == entry.organization
        and original_of(state, file, stored) is None
    }


def is_kept(state: DecodedState, entry: SourceEntry) -> bool:
    """Returns whether a source has content that is neither erased nor due to be erased."""
    is_outdated = entry.withdrawn or any(is_gone(state, record) for record in entry.records)
    return _has_content(state, entry) and not is_outdated


def _has_content(state: DecodedState, entry: SourceEntry) -> bool:
    return entry.ciphertext is not None and TOMBSTONE.get(state, entry.ciphertext) is None


def is_gone(state: DecodedState, record: bytes) -> bool:
    """Returns whether `record` is deleted, moved or erased."""
    entry = RECORD.get(state, record)
    return entry is None or entry.retracted or is_record_erased(state, record)


async def erase_sources(chain: Chain, patient: bytes, also: Callable[[SourceEntry], bool]) -> None:
    """Erases the own and inherited sources about `patient` that are no longer kept, and those that
    `also` selects. Raises the errors of `Chain.commit`."""

    def due() -> list[SourceErase]:
        with chain.snapshot() as state:
            return [
                SourceErase(source, entry.author)
                for source, entry in sources_of(state, with_predecessors(chain), patient).items()
                if _has_content(state, entry) and (also(entry) or not is_kept(state, entry))
            ]

    actions = await chain.in_thread(due)
    for start in range(0, len(actions), _ERASED_AT_ONCE):
        await chain.commit_actions(*actions[start : start + _ERASED_AT_ONCE])
