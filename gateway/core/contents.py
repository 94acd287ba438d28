"""Verifies record attachments against the chain and decrypts them.

All methods block. The caller must have authorized and logged the access. It must also have fetched
the attachments from peers if this node does not store them.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from client.crypto.category import CategoryKey, CategoryName
from client.crypto.content import HEADER_BYTES, ContentOpener, content_id_of
from client.epcis_reading import open_document
from client.errors import ClientError, Tampered
from client.reading import category_name, open_record
from gateway.core.errors import Erased, TooLarge, Unavailable, Unreadable
from ledger.schema.goods import EventEntry
from ledger.schema.record import RecordContent, RecordEntry
from node.backend import Busy
from storage.attachments import AttachmentStore
from storage.errors import (
    AttachmentDamaged,
    AttachmentErased,
    AttachmentMissing,
    ObjectStoreProblem,
)

WHOLE_BYTES_MAX: Final = 64 << 20
"""The maximum number of bytes that one read decrypts in memory, for all of its records together. A
record that does not fit fails with `TooLarge`."""


@dataclass(frozen=True, slots=True)
class Sealed:
    """An encrypted record version's ledger entry, and the category key that decrypts it."""

    record: bytes
    entry: RecordEntry
    key: CategoryKey

    @property
    def content(self) -> RecordContent:
        assert self.entry.content is not None, "a retracted version has no content"
        return self.entry.content


def name_of(record: bytes, entry: RecordEntry) -> CategoryName:
    """Returns the key name of the category key that encrypts a record version."""
    assert entry.content is not None, "a retracted version has no key"
    return category_name(record, entry, entry.content)


def ciphertexts(entries: Iterable[RecordEntry]) -> list[bytes]:
    """Returns the hashes of the attachments that hold these record versions."""
    return [each.content.ciphertext for each in entries if each.content is not None]


class Contents:
    """Decrypts content from the node's attachment store."""

    def __init__(self, attachments: AttachmentStore, chain_id: str) -> None:
        self._attachments = attachments
        self._chain_id = chain_id

    def size(self, entry: RecordEntry) -> int:
        """Returns the length of a record version's ciphertext, or 0 if this node lacks it."""
        if entry.content is None:
            return 0
        try:
            return self._attachments.size(entry.content.ciphertext)
        except (AttachmentMissing, AttachmentErased):
            return 0

    def open(self, sealed: Sealed) -> tuple[bytes, bytes]:
        """Returns the decrypted content of a record version, and the first bytes of its attachment.

        Raises `Unavailable` if the attachment has not been downloaded, `Erased`, `TooLarge`, or
        `Unreadable` if the hash, content ID or key commitment does not match. Raises `Busy` if the
        object store is unavailable, so that a search fails instead of leaving the record out.
        """
        raw = self._read(sealed.content.ciphertext, WHOLE_BYTES_MAX)
        try:
            opened = open_record(raw, sealed.record, sealed.entry, sealed.key, self._chain_id)
        except ClientError as error:
            raise Unreadable(error.code) from None
        return opened.content, raw[:HEADER_BYTES]

    def open_event(self, entry: EventEntry, key: CategoryKey, bytes_max: int) -> bytes:
        """Returns the decrypted document of an EPCIS event. Raises `TooLarge` if its attachment
        exceeds `bytes_max`, and otherwise the same errors as opening a record."""
        raw = self._read(entry.content.ciphertext, bytes_max)
        try:
            return open_document(raw, entry, key, self._chain_id)
        except ClientError as error:
            raise Unreadable(error.code) from None

    def _read(self, ciphertext: bytes, bytes_max: int) -> bytes:
        try:
            if self._attachments.size(ciphertext) > bytes_max:
                raise TooLarge
            return self._attachments.read(ciphertext)
        except ObjectStoreProblem:
            raise Busy("attachment.missing", "this node's object store is unavailable") from None
        except AttachmentErased:
            raise Erased from None
        except (AttachmentMissing, AttachmentDamaged):
            raise _missing() from None

    def chunks(self, sealed: Sealed) -> Iterator[bytes]:
        """Yields the decrypted content in chunks, using bounded memory. Verification completes only
        after the last chunk, so discard the output if an exception is raised."""
        content_id = content_id_of(sealed.key, self._chain_id, sealed.record, sealed.entry.version)
        opener = ContentOpener(content_id, sealed.key, sealed.content.key_commitment)
        try:
            for chunk in self._attachments.stream(sealed.content.ciphertext):
                if plaintext := opener.update(chunk):
                    yield plaintext
            yield opener.finish()
        except AttachmentErased:
            raise Erased from None
        except (AttachmentMissing, AttachmentDamaged):
            raise _missing() from None
        except Tampered as error:
            raise Unreadable(error.code) from None


def _missing() -> Unavailable:
    return Unavailable(
        "attachment.missing",
        "this node has not downloaded the record's content yet, or its object store is unavailable",
    )
