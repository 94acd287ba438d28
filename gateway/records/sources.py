"""Encrypts, reads and erases the messages from which the gateway derived records.

A message has details that no mapping has labeled, so its key never leaves the gateway. See
docs/hl7v2-sources.md.
"""

import hmac
from collections.abc import Callable, Collection
from typing import Final, NamedTuple

from chain.codec import Record
from chain.types import RecordId
from client.builder import TransactionBuilder
from client.crypto.category import CategoryKey, CategoryName
from gateway.core.chain import Chain
from gateway.keys.vault import Vault
from ledger.ids import OWNER_BYTES, owner_of
from ledger.records.scopes import is_record_erased
from ledger.schema.care import TOMBSTONE
from ledger.schema.record import RECORD, SOURCE, SourceEntry, SourceErase, SourcePut
from ledger.state import DecodedState, decoded

_ERASED_AT_ONCE: Final = 32


class SourceMessage(NamedTuple):
    """The name of a sender, and the bytes that it sent."""

    sender: str
    data: bytes


class RejectedSource(Record, frozen=True):
    """A stored message that cannot be mapped now, and the error code that a sender would get."""

    id: RecordId
    code: str


class Remapped(Record, frozen=True):
    """The outcome of mapping a patient's messages again. `messages` were mapped, and `missing` ones
    are erased or were not kept. `changed` lists the records that were updated or created, and
    `skipped` those that the remaining messages do not fully explain. `left_out` counts the new
    resources that were not created because they could be outdated or duplicates."""

    messages: int
    missing: int
    changed: tuple[RecordId, ...]
    skipped: tuple[RecordId, ...]
    left_out: int
    rejected: tuple[RejectedSource, ...]


class Sources:
    """Encrypts and decrypts this organization's source messages."""

    def __init__(self, chain: Chain, vault: Vault) -> None:
        self._chain = chain
        self._secret = vault.derive_for_ids(b"sources")

    def _key(self, source: bytes) -> CategoryKey:
        name = CategoryName(owner_of(source), bytes(OWNER_BYTES), self._chain.owner, 0)
        return CategoryKey(name, hmac.digest(self._secret, b"key" + source, "sha256"))

    def id_of(self, patient: bytes, digest: bytes) -> bytes:
        """Returns the source ID for the message about `patient` that has the hash `digest`."""
        return patient + hmac.digest(self._secret, b"id" + patient + digest, "sha256")[:16]

    def add(
        self,
        builder: TransactionBuilder,
        source: bytes,
        records: Collection[bytes],
        message: SourceMessage | None,
    ) -> None:
        """Adds the action that stores `message`, which states `records`. For None, or if `source`
        exists, the action only lists the records. Blocking."""
        state = decoded(self._chain.state)
        known = SOURCE.get(state, owner_of(source), self._chain.owner, source)
        listed = tuple(sorted({*records, *(known.records if known else ())}))
        if known is None and message is not None:
            content = message.sender.encode() + b"\n" + message.data
            builder.put_source(source, listed, content, self._key(source))
        else:
            builder.add(SourcePut(source, listed, None, None))

    async def open(self, source: bytes, entry: SourceEntry) -> SourceMessage:
        """Decrypts a kept source, without authorizing or logging the read. Raises `ReadError`."""
        assert entry.ciphertext is not None, "a kept source must have content"
        contents = await self._chain.obtain([entry.ciphertext])
        with contents.reading():
            content = await self._chain.in_thread(
                lambda: contents.open_source(source, entry, self._key(source))
            )
        sender, _, data = content.partition(b"\n")
        return SourceMessage(sender.decode(), data)


def sources_of(state: DecodedState, author: bytes, *patients: bytes) -> dict[bytes, SourceEntry]:
    """Returns the sources of `author` that state a record of `patients`, by ID, oldest first."""
    found = {
        source: SOURCE.get(state, owner_of(source), author, source) or entry
        for patient in patients
        for source, entry in SOURCE.scan(state, patient + author)
    }
    return dict(sorted(found.items(), key=lambda each: (each[1].stored_ms, each[0])))


def is_kept(state: DecodedState, entry: SourceEntry) -> bool:
    """Returns whether a source has content that is neither erased nor due to be erased."""
    is_outdated = entry.withdrawn or any(_is_gone(state, each) for each in entry.records)
    return _has_content(state, entry) and not is_outdated


def _has_content(state: DecodedState, entry: SourceEntry) -> bool:
    return entry.ciphertext is not None and TOMBSTONE.get(state, entry.ciphertext) is None


def _is_gone(state: DecodedState, record: bytes) -> bool:
    entry = RECORD.get(state, record)
    return entry is None or entry.retracted or is_record_erased(state, record)


async def erase_sources(
    chain: Chain, patient: bytes, also: Callable[[SourceEntry], bool] = lambda _: False
) -> None:
    """Erases this organization's sources about `patient` that state an erased, moved or deleted
    record, and those that `also` selects. Raises the errors of `Chain.commit`."""

    def due() -> list[SourceErase]:
        actions = []
        with chain.snapshot() as state:
            for source, entry in sources_of(state, chain.owner, patient).items():
                if _has_content(state, entry) and (also(entry) or not is_kept(state, entry)):
                    erased = (each for each in entry.records if is_record_erased(state, each))
                    actions.append(SourceErase(source, next(erased, None)))
        return actions

    actions = await chain.in_thread(due)
    for start in range(0, len(actions), _ERASED_AT_ONCE):
        await chain.commit_actions(*actions[start : start + _ERASED_AT_ONCE])
