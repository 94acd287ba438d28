"""Sealed records and the category keys that open them."""

from typing import Annotated, Final, TypeAlias

from msgspec import Meta

from chain.codec import Record
from chain.types import CategoryId, Hash, MemberId, Milliseconds, PrincipalId, RecordId, Unsigned
from ledger.schema.encoding import entry_codec, number_bytes
from ledger.schema.fields import (
    AccessId,
    ConsentId,
    Epoch,
    KeyCommitment,
    Version,
)


class CategoryOpen(Record, frozen=True, tag="category.open"):
    """Opens epoch 0 of the category key K(owner, category, author); the sender is the author.

    `owner` is a patient, or the sender's organization (`ledger.ids.organization_owner`). The key
    is sealed in the attachment `seals`.
    """

    owner: PrincipalId
    category: CategoryId
    seals: Hash


class RecordPut(Record, frozen=True, tag="record.put"):
    """Version 1 of a record, under the current epoch of the author's category key."""

    record: RecordId
    category: CategoryId
    epoch: Unsigned
    ciphertext: Hash
    key_commitment: KeyCommitment


class RecordAmend(Record, frozen=True, tag="record.amend"):
    """The next version of a record; `version` is its number, the current one plus one."""

    record: RecordId
    version: Version
    category: CategoryId
    epoch: Unsigned
    ciphertext: Hash
    key_commitment: KeyCommitment


class RecordRetract(Record, frozen=True, tag="record.retract"):
    """Marks a record as entered in error. The retraction is its last version."""

    record: RecordId
    version: Version


class CategoryRotate(Record, frozen=True, tag="category.rotate"):
    """The next epoch of the sender's category key, sealed in `seals` to those who keep access."""

    owner: PrincipalId
    category: CategoryId
    epoch: Epoch
    seals: Hash


class KeyRelease(Record, frozen=True, tag="key.release"):
    """Gives one epoch of the sender's category key to the reader that committed `access`; the key
    is sealed in the attachment `sealed`."""

    access: AccessId
    category: CategoryId
    epoch: Epoch
    sealed: Hash


RecordAction: TypeAlias = (
    CategoryOpen | RecordPut | RecordAmend | RecordRetract | CategoryRotate | KeyRelease
)
"""Every kind of action of this module."""


class CategoryEntry(Record, frozen=True):
    """The current epoch of a category key, and the attachment in which the key is sealed."""

    epoch: Unsigned
    seals: Hash


class RecordContent(Record, frozen=True):
    """Names the sealed content of one version of a record."""

    category: CategoryId
    epoch: Unsigned
    ciphertext: Hash
    key_commitment: KeyCommitment


class RecordEntry(Record, frozen=True):
    """One version of a record.

    `organization` is the author; None for a patient's self-report. `signer` signed this version, in
    `transaction`, at block time `timestamp_ms`. Without `content` the record is retracted, and this
    is its last version.
    """

    version: Version
    organization: MemberId | None
    signer: PrincipalId
    transaction: Hash
    timestamp_ms: Milliseconds
    content: RecordContent | None

    @property
    def retracted(self) -> bool:
        """True where this version says that the record was entered in error."""
        return self.content is None


SCOPED_CATEGORIES_MAX: Final = 256
"""Categories of one patient that a `ScopeEntry` lists individually."""


class CategoryScope(Record, frozen=True):
    """See `ScopeEntry`, for one category."""

    category: CategoryId
    fresh_after_ms: Milliseconds
    erased: bool


class ScopeEntry(Record, frozen=True):
    """What revocations and erasures did to a patient's categories.

    An epoch is current only if it was opened after `fresh_after_ms` of the patient and that of its
    category, so one write ends the epochs of any number of authors. What is `erased` stays closed.
    """

    fresh_after_ms: Milliseconds
    erased: bool
    categories: Annotated[tuple[CategoryScope, ...], Meta(max_length=SCOPED_CATEGORIES_MAX)]


class EpochEntry(Record, frozen=True):
    """One epoch of a category key, and the attachment in which the key is sealed."""

    opened_ms: Milliseconds
    seals: Hash


class ReleaseEntry(Record, frozen=True):
    """A category key sealed to a reader, in answer to `access` or with `consent` (a standing
    key); with neither, resealed to the patient's new key."""

    sealed: Hash
    access: AccessId | None
    consent: ConsentId | None
    released_ms: Milliseconds


class NoteEntry(Record, frozen=True):
    """A sealed note about a patient; its hash is in the key."""

    named_ms: Milliseconds


CATEGORY: Final = entry_codec(CategoryEntry, "category")
RECORD: Final = entry_codec(RecordEntry, "record")
SCOPE: Final = entry_codec(ScopeEntry, "scope")
EPOCH: Final = entry_codec(EpochEntry, "epoch")
RELEASE: Final = entry_codec(ReleaseEntry, "release")
NOTE: Final = entry_codec(NoteEntry, "note")
CATEGORY_PREFIX: Final = b"category/"
RECORD_PREFIX: Final = b"record/"
RECORD_VERSION_PREFIX: Final = b"record-version/"
SCOPE_PREFIX: Final = b"scope/"
EPOCH_PREFIX: Final = b"epoch/"
RELEASE_PREFIX: Final = b"release/"
NOTE_PREFIX: Final = b"note/"


def category_key(owner: bytes, category: bytes, author: bytes) -> bytes:
    """The key for the current epoch of K(owner, category, author)."""
    return b"".join((CATEGORY_PREFIX, owner, category, author))


def categories_prefix(owner: bytes) -> bytes:
    """The prefix of the keys of all categories of `owner`."""
    return CATEGORY_PREFIX + owner


def record_key(record: bytes) -> bytes:
    """The key of a record's current version."""
    return RECORD_PREFIX + record


def records_prefix(owner: bytes) -> bytes:
    """The prefix of the keys of all records of `owner`."""
    return RECORD_PREFIX + owner


def record_version_key(record: bytes, version: int) -> bytes:
    """The key of an earlier version of a record."""
    return record_versions_prefix(record) + number_bytes(version)


def record_versions_prefix(record: bytes) -> bytes:
    """The prefix of the keys of all earlier versions of `record`."""
    return RECORD_VERSION_PREFIX + record


def scope_key(patient: bytes) -> bytes:
    """The key of a patient's `ScopeEntry`."""
    return SCOPE_PREFIX + patient


def epoch_key(owner: bytes, category: bytes, author: bytes, epoch: int) -> bytes:
    """The key of one epoch of a category key."""
    number = number_bytes(epoch)
    return b"".join((EPOCH_PREFIX, owner, category, author, number))


def release_key(
    owner: bytes, category: bytes, author: bytes, epoch: int, organization: bytes
) -> bytes:
    """The key for the release of a category key; `organization` is the reader's owner id, or the id
    of a patient or proxy."""
    number = number_bytes(epoch)
    return b"".join((RELEASE_PREFIX, owner, category, author, number, organization))


def note_key(patient: bytes, digest: bytes) -> bytes:
    """The key of a sealed note about a patient."""
    return b"".join((NOTE_PREFIX, patient, digest))
