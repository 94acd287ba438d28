"""Sealed records and the category keys that open them."""

from typing import Annotated, Final, TypeAlias

from msgspec import Meta

from chain.codec import Record
from chain.types import CategoryId, Hash, MemberId, Milliseconds, PrincipalId, RecordId, Unsigned
from ledger.schema.fields import (
    AccessId,
    ConsentId,
    Epoch,
    KeyCommitment,
    Version,
)
from ledger.schema.table import (
    Table,
    binary,
    uint32,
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


CATEGORY: Final = Table(
    "category/", CategoryEntry, binary("owner") + binary("category") + binary("author")
)
"""The current epoch of each category key."""
RECORD: Final = Table("record/", RecordEntry, binary("record"))
"""The current version of each record."""
RECORD_VERSION: Final = Table("record-version/", RecordEntry, binary("record") + uint32("version"))
"""Earlier versions of records."""
SCOPE: Final = Table("scope/", ScopeEntry, binary("patient"))
"""Each patient's ended epochs and erased categories."""
EPOCH: Final = Table(
    "epoch/", EpochEntry, binary("owner") + binary("category") + binary("author") + uint32("epoch")
)
"""Every epoch of a category key, written from the first rotation or revocation onward."""
RELEASE: Final = Table(
    "release/",
    ReleaseEntry,
    binary("patient") + binary("category") + binary("author") + uint32("epoch") + binary("reader"),
)
"""Key grants: category keys sealed to a reader (an organization, a patient or a proxy)."""
NOTE: Final = Table("note/", NoteEntry, binary("patient") + binary("hash"))
"""Sealed notes about each patient, listed so that an erasure can find them."""
