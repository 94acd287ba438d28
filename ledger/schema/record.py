"""Sealed records and the category keys that decrypt them."""

from typing import Annotated, Final, TypeAlias

from msgspec import Meta

from chain.codec import Record
from chain.types import CategoryId, Hash, MemberId, Milliseconds, PrincipalId, RecordId, Unsigned
from ledger.schema.fields import AccessId, ConsentId, Epoch, KeyCommitment, Version
from ledger.schema.table import Table, binary, uint32

FILES_MAX: Final = 256
Files: TypeAlias = Annotated[tuple[RecordId, ...], Meta(max_length=FILES_MAX)]
"""The records that hold part of a record version's content, such as a letter's PDF file. Those that
the same author wrote about the same person are erased together with the record."""


class CategoryOpen(Record, frozen=True, tag="category.open"):
    """Registers the sender's first key (epoch 0) for a category, so that it can write records.

    `owner` is a patient or the sender's organization (`ledger.ids.organization_owner`). The key is
    sealed in the attachment `seals`.

    Sender: the gateway, or a patient for their own data. Staff who capture events can also send it
    for their organization's own categories.
    """

    owner: PrincipalId
    category: CategoryId
    seals: Hash


class RecordPut(Record, frozen=True, tag="record.put"):
    """Creates version 1 of a record, under the current epoch of the author's category key.

    `actor` is the staff member for whom the gateway writes, or None if the sender is the writer.

    Sender: a service, or a patient for self-reports.
    """

    record: RecordId
    category: CategoryId
    epoch: Unsigned
    ciphertext: Hash
    key_commitment: KeyCommitment
    actor: PrincipalId | None = None
    files: Files = ()


class RecordAmend(Record, frozen=True, tag="record.amend"):
    """Adds the next version of a record. `version` must be the current version plus one.

    `actor`, the staff member for whom the gateway acts, must be allowed to read the record for
    treatment.

    Sender: a service of the author, or the patient for self-reports.
    """

    record: RecordId
    version: Version
    category: CategoryId
    epoch: Unsigned
    ciphertext: Hash
    key_commitment: KeyCommitment
    actor: PrincipalId | None = None
    files: Files = ()


class RecordRetract(Record, frozen=True, tag="record.retract"):
    """Marks a record as entered in error. The retraction is its last version.

    `actor`, the staff member for whom the gateway acts, must be allowed to read the record for
    treatment.

    Sender: a service of the author, or the patient for self-reports.
    """

    record: RecordId
    version: Version
    actor: PrincipalId | None = None


class RecordReseal(Record, frozen=True, tag="record.reseal"):
    """Moves an earlier version of a record to the restricted `category`, after the record became
    restricted. The version keeps its author and time. Its old ciphertext, `replaces`, is erased.

    Sender: the gateway of the author.
    """

    record: RecordId
    version: Version
    category: CategoryId
    epoch: Unsigned
    ciphertext: Hash
    key_commitment: KeyCommitment
    replaces: Hash


SOURCE_TRANSACTIONS_MAX: Final = 64
StatedRecords: TypeAlias = Annotated[tuple[RecordId, ...], Meta(min_length=1, max_length=1_536)]


class SourcePut(Record, frozen=True, tag="source.put"):
    """Stores the encrypted message that states `records`, which the sender's organization wrote.

    `source` starts with the id of one of their patients. Without a `ciphertext`, the action notes
    that a message was not kept or, if `source` exists, that it was mapped again.

    Sender: the gateway.
    """

    source: RecordId
    records: StatedRecords
    ciphertext: Hash | None
    key_commitment: KeyCommitment | None


class SourceErase(Record, frozen=True, tag="source.erase"):
    """Withdraws a source message of `author`, and erases it unless a legal hold keeps it.

    Sender: the gateway of the author or of its successor.
    """

    source: RecordId
    author: MemberId


class CategoryRotate(Record, frozen=True, tag="category.rotate"):
    """Starts the next epoch of the sender's category key. The attachment `seals` has the new key.

    Sender: the gateway, or a patient for their own data. Staff who capture events can also send it
    for their organization's own categories.
    """

    owner: PrincipalId
    category: CategoryId
    epoch: Epoch
    seals: Hash


class KeyGrant(Record, frozen=True, tag="key.grant"):
    """Grants a category key, in the attachment `sealed`, to the reader in the logged `access`.

    Sender: the gateway of the author, or the patient for self-reports.
    """

    access: AccessId
    category: CategoryId
    epoch: Epoch
    sealed: Hash


RecordAction: TypeAlias = (
    CategoryOpen
    | RecordPut
    | RecordAmend
    | RecordRetract
    | RecordReseal
    | SourcePut
    | SourceErase
    | CategoryRotate
    | KeyGrant
)


class CategoryEntry(Record, frozen=True):
    """The current epoch of a category key, the attachment that contains the sealed key, and
    the principal who chose the key."""

    epoch: Unsigned
    seals: Hash
    opened_by: PrincipalId


class RecordContent(Record, frozen=True):
    """A reference to the sealed content of one record version."""

    category: CategoryId
    epoch: Unsigned
    ciphertext: Hash
    key_commitment: KeyCommitment
    files: Files = ()


class RecordEntry(Record, frozen=True):
    """One version of a record.

    `organization` is the author, or None for a patient's self-report. `actor` wrote this version.
    `signer`, who is the actor or the gateway acting for them, sent it in `transaction` at block
    time `timestamp_ms`. A version without `content` is a retraction.
    """

    version: Version
    organization: MemberId | None
    actor: PrincipalId
    signer: PrincipalId
    transaction: Hash
    timestamp_ms: Milliseconds
    content: RecordContent | None

    @property
    def retracted(self) -> bool:
        """True if this version marks the record as entered in error."""
        return self.content is None

    @property
    def files(self) -> Files:
        """The records that this version attaches."""
        return () if self.content is None else self.content.files


SCOPED_CATEGORIES_MAX: Final = 256
"""The maximum number of categories in a patient's `ScopeEntry`. Beyond that, a key revocation
retires the keys of all categories, and the erasure of a further category is rejected."""


class CategoryScope(Record, frozen=True):
    """Which keys of one category of a patient's data are retired or erased, by block time.

    Only a key created after `fresh_after_ms` can encrypt new records. Keys created until
    `erased_ms`, when the latest erasure was approved, are erased with all that they encrypt.
    `finished_ms` is the `erased_ms` of the latest finished erasure. Both are 0 if there is none.
    """

    category: CategoryId
    fresh_after_ms: Milliseconds
    erased_ms: Milliseconds
    finished_ms: Milliseconds


class ScopeEntry(Record, frozen=True):
    """Which of a patient's category keys are retired, and which of their data is erased.

    Only a category key created after `fresh_after_ms` can encrypt new records. `categories` may set
    a later time per category. `erased` blocks all reads and writes of the patient's data.
    """

    fresh_after_ms: Milliseconds
    erased: bool
    categories: Annotated[tuple[CategoryScope, ...], Meta(max_length=SCOPED_CATEGORIES_MAX)]


class EpochEntry(Record, frozen=True):
    """One epoch of a category key, and the attachment that contains the sealed key."""

    opened_ms: Milliseconds
    seals: Hash
    opened_by: PrincipalId


SHARES: Final = 2
"""The number of shares in a split key. A reader needs all of them."""


class GrantedShare(Record, frozen=True):
    """A custodian's share of a category key, sealed to a reader, with the author's commitment."""

    custodian: MemberId
    sealed: Hash
    commitment: Hash


class KeyGrantEntry(Record, frozen=True):
    """A category key granted to a reader, for a logged `access` or as part of a `consent`. If
    neither is set, the key was sealed again because the patient's own key changed. `sealed` is None
    while the reader has only `shares` from the author's custodians."""

    sealed: Hash | None
    access: AccessId | None
    consent: ConsentId | None
    granted_ms: Milliseconds
    shares: Annotated[tuple[GrantedShare, ...], Meta(max_length=SHARES)] = ()


class SourceEntry(Record, frozen=True):
    """A source message, the `records` that it states, and the `transactions` that mapped it. Only
    the entry under the patient in the source's id says whether it is `withdrawn`."""

    author: MemberId
    records: StatedRecords
    ciphertext: Hash | None
    key_commitment: KeyCommitment | None
    stored_ms: Milliseconds
    transactions: Annotated[tuple[Hash, ...], Meta(max_length=SOURCE_TRANSACTIONS_MAX)]
    withdrawn: bool = False


class NoteEntry(Record, frozen=True):
    """Lists a note about a patient, so that an erasure finds it. `named_ms` is when an action
    referenced the note, whose hash is in the entry's key."""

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
"""For each patient, which of their category keys are retired and what data has been erased."""
EPOCH: Final = Table(
    "epoch/", EpochEntry, binary("owner") + binary("category") + binary("author") + uint32("epoch")
)
"""The epochs of each category key. Epoch 0 may be absent until the key is first rotated."""
KEY_GRANT: Final = Table(
    "key-grant/",
    KeyGrantEntry,
    binary("patient") + binary("category") + binary("author") + uint32("epoch") + binary("reader"),
)
"""Key grants: category keys sealed to a reader (an organization, a patient or a proxy)."""
NOTE: Final = Table("note/", NoteEntry, binary("patient") + binary("hash"))
"""Sealed notes about each patient, listed so that an erasure can find them."""
SOURCE: Final = Table(
    "source/", SourceEntry, binary("patient") + binary("author") + binary("source")
)
"""Source messages, under each patient id whose records they state."""
