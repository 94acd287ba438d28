"""Reads record contents from the attachments: checked against the chain, then decrypted.

Blocks. Must not know who reads: the caller has logged the access before.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from client.crypto.category import CategoryKey, CategoryName
from client.crypto.content import ContentOpener, content_id_of
from client.epcis_reading import open_document
from client.errors import ClientError, Tampered
from client.reading import category_name, open_record
from gateway.errors import Erased, TooLarge, Unavailable, Unreadable
from ledger.schema.goods import EventEntry
from ledger.schema.record import RecordContent, RecordEntry
from storage.attachments import AttachmentStore
from storage.errors import AttachmentDamaged, AttachmentErased, AttachmentMissing

WHOLE_BYTES_MAX: Final = 64 << 20
"""Sealed bytes that one read opens at once, summed over its records."""


@dataclass(frozen=True, slots=True)
class Sealed:
    """A version of a record, and the key that opens it."""

    record: bytes
    entry: RecordEntry
    key: CategoryKey

    @property
    def content(self) -> RecordContent:
        """What the chain says about its content."""
        assert self.entry.content is not None, "a retraction has nothing to open"
        return self.entry.content


def name_of(record: bytes, entry: RecordEntry) -> CategoryName:
    """The name of the key under which a version with a content is sealed."""
    assert entry.content is not None, "a retraction is sealed under nothing"
    return category_name(record, entry, entry.content)


class Contents:
    """Opens contents in the node's attachment store."""

    def __init__(self, attachments: AttachmentStore, chain_id: str) -> None:
        self._attachments = attachments
        self._chain_id = chain_id

    def size(self, entry: RecordEntry) -> int:
        """Sealed bytes of a version; 0 if they are not on this node."""
        if entry.content is None:
            return 0
        try:
            return self._attachments.size(entry.content.ciphertext)
        except (AttachmentMissing, AttachmentErased):
            return 0

    def open(self, sealed: Sealed) -> bytes:
        """The whole content, byte for byte as its author sealed it.

        Raises `Unavailable` if the attachment is not on this node (yet), `Erased`, `TooLarge`, and
        `Unreadable` if the hash, the content id or the key commitment does not match.
        """
        raw = self._read(sealed.content.ciphertext, WHOLE_BYTES_MAX)
        try:
            return open_record(raw, sealed.record, sealed.entry, sealed.key, self._chain_id).content
        except ClientError as refusal:
            raise Unreadable(refusal.code) from None

    def open_event(self, entry: EventEntry, key: CategoryKey, bytes_max: int) -> bytes:
        """The document of an EPCIS event. Raises as `open`."""
        raw = self._read(entry.content.ciphertext, bytes_max)
        try:
            return open_document(raw, entry, key, self._chain_id)
        except ClientError as refusal:
            raise Unreadable(refusal.code) from None

    def _read(self, ciphertext: bytes, bytes_max: int) -> bytes:
        try:
            if self._attachments.size(ciphertext) > bytes_max:
                raise TooLarge
            return self._attachments.read(ciphertext)
        except AttachmentErased:
            raise Erased from None
        except (AttachmentMissing, AttachmentDamaged):
            raise _missing() from None

    def pieces(self, sealed: Sealed) -> Iterator[bytes]:
        """The content in pieces, in bounded memory. It is only known to be complete after the last
        piece: if an exception is raised before that, discard what was yielded."""
        content_id = content_id_of(sealed.key, self._chain_id, sealed.record, sealed.entry.version)
        opener = ContentOpener(content_id, sealed.key, sealed.content.key_commitment)
        try:
            for chunk in self._attachments.stream(sealed.content.ciphertext):
                if piece := opener.update(chunk):
                    yield piece
            yield opener.finish()
        except AttachmentErased:
            raise Erased from None
        except (AttachmentMissing, AttachmentDamaged):
            raise _missing() from None
        except Tampered as refusal:
            raise Unreadable(refusal.code) from None


def _missing() -> Unavailable:
    return Unavailable("attachment.missing", "this node has not fetched its sealed content yet")
