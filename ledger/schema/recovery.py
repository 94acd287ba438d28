"""A patient's first keys, and the recovery of lost keys (ADR 0040)."""

from typing import Annotated, Final, TypeAlias

from msgspec import Meta

from chain.codec import Record
from chain.keys import EncryptionKey
from chain.types import CategoryId, Hash, Milliseconds, PrincipalId, PublicKey
from ledger.schema.fields import CaseId, Epoch
from ledger.schema.table import Table, binary


class PatientActivate(Record, frozen=True, tag="patient.activate"):
    """Proposes a patient's first keys, after an identity check.

    Once approved, the keys cover the hospital's own records, and after a waiting period all
    records. Keys approved in the transaction that registers the patient need no waiting period.

    Sender: an administrator, clinician or gateway of the patient's hospital. The new key co-signs.
    """

    change: CaseId
    actor: PrincipalId
    signing_key: PublicKey
    encryption_key: EncryptionKey


class RecoveryOpen(Record, frozen=True, tag="recovery.open"):
    """Proposes a key recovery, in which new keys replace a patient's lost ones.

    Sender: an administrator, clinician or gateway of the patient's hospital. The new key co-signs.
    """

    change: CaseId
    actor: PrincipalId
    signing_key: PublicKey
    encryption_key: EncryptionKey


class KeyReseal(Record, frozen=True, tag="key.reseal"):
    """Seals an existing category key to the new encryption key that a patient got at `changed_ms`.

    Sender: the gateway of the author, or the patient for self-reports.
    """

    patient: PrincipalId
    changed_ms: Milliseconds
    category: CategoryId
    epoch: Epoch
    sealed: Hash


RecoveryAction: TypeAlias = PatientActivate | RecoveryOpen | KeyReseal

HELD_PATIENTS_MAX: Final = 32
"""The maximum number of patients whose current category keys one proxy can have."""


class KeyChangeEntry(Record, frozen=True):
    """The time at which a patient or proxy last changed their encryption key, or at which a member
    was last restored. Key grants from before that time are sealed to an old key."""

    changed_ms: Milliseconds


class HeldKeysEntry(Record, frozen=True):
    """The patients whose category keys a proxy got since its last key change, oldest first."""

    patients: Annotated[tuple[PrincipalId, ...], Meta(max_length=HELD_PATIENTS_MAX)]


KEY_CHANGE: Final = Table("key-change/", KeyChangeEntry, binary("reader"))
"""When each reader's encryption key was last replaced: by a person's key change, or by the vote to
restore a member. Key grants from before that time are sealed to an old key."""
HELD_KEYS: Final = Table("held-keys/", HeldKeysEntry, binary("proxy"))
"""The patients whose category keys each proxy has. A proxy's key change retires those keys."""
