"""Verifies record attachments against the chain and decrypts them.

Reads block. The caller must have authorized and logged the access.
"""

from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Final

from client.crypto.category import CategoryKey, CategoryName
from client.crypto.content import HEADER_BYTES, ContentOpener, content_id_of, open_content
from client.epcis_reading import open_document
from client.errors import ClientError, Tampered
from client.reading import category_name, open_record
from gateway.core.errors import Erased, TooLarge, Unavailable, Unreadable
from ledger.schema.goods import EventEntry
from ledger.schema.record import RecordContent, RecordEntry, SourceEntry
from node.backend import Backend, Busy
from storage.errors import (
    AttachmentDamaged,
    AttachmentErased,
    AttachmentMissing,
    ObjectStoreProblem,
)

WHOLE_BYTES_MAX: Final = 64 << 20
"""The maximum number of bytes that one read decrypts in memory, for all of its records together. A
record that does not fit fails with `TooLarge`."""
_NOT_OBTAINED: Final = "an attachment must be obtained before it is read"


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
    return [entry.content.ciphertext for entry in entries if entry.content is not None]


class Contents:
    """Reads the attachments with the given `hashes`, and no others. Get one from `Chain.obtain`,
    because a node may not store an attachment until it is asked to."""

    def __init__(self, backend: Backend, hashes: Iterable[bytes]) -> None:
        self._backend = backend
        self._attachments = backend.attachments
        self._chain_id = backend.genesis.chain_id
        self._hashes = frozenset(hashes)

    def reading(self) -> AbstractContextManager[None]:
        """Returns a context manager that selects the worker threads for these attachments."""
        return self._backend.reading(self._hashes)

    def raw(self, digest: bytes) -> bytes:
        """Returns an attachment without decrypting it. Raises the attachment store's errors."""
        assert digest in self._hashes, _NOT_OBTAINED
        return self._attachments.read(digest)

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

    def open_source(self, source: bytes, entry: SourceEntry, key: CategoryKey) -> bytes:
        """Returns a decrypted source message. Raises the same errors as opening a record."""
        if entry.ciphertext is None or entry.key_commitment is None:
            raise Erased
        raw = self._read(entry.ciphertext, WHOLE_BYTES_MAX)
        content_id = content_id_of(key, self._chain_id, source, 1)
        try:
            return open_content(raw, content_id, key, entry.key_commitment)
        except ClientError as error:
            raise Unreadable(error.code) from None

    def _read(self, ciphertext: bytes, bytes_max: int) -> bytes:
        assert ciphertext in self._hashes, _NOT_OBTAINED
        try:
            if self._attachments.size(ciphertext) > bytes_max:
                raise TooLarge
            return self._attachments.read(ciphertext)
        except ObjectStoreProblem:
            raise Busy("attachment.missing", "this node's object store is unavailable") from None
        except AttachmentErased:
            raise Erased from None
        except AttachmentMissing, AttachmentDamaged:
            raise _missing() from None

    def chunks(self, sealed: Sealed) -> Iterator[bytes]:
        """Yields the decrypted content in chunks, using bounded memory. Verification completes only
        after the last chunk, so discard the output if an exception is raised."""
        assert sealed.content.ciphertext in self._hashes, _NOT_OBTAINED
        content_id = content_id_of(sealed.key, self._chain_id, sealed.record, sealed.entry.version)
        opener = ContentOpener(content_id, sealed.key, sealed.content.key_commitment)
        try:
            for chunk in self._attachments.stream(sealed.content.ciphertext):
                if plaintext := opener.update(chunk):
                    yield plaintext
            yield opener.finish()
        except AttachmentErased:
            raise Erased from None
        except AttachmentMissing, AttachmentDamaged:
            raise _missing() from None
        except Tampered as error:
            raise Unreadable(error.code) from None


def _missing() -> Unavailable:
    return Unavailable(
        "attachment.missing",
        "this node has not downloaded the record's content yet, or its object store is unavailable",
    )
