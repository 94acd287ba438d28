"""A patient's first keys, and the recovery of lost keys (ADR 0040)."""

from typing import Annotated, Final, Literal, TypeAlias

from msgspec import Meta

from chain.codec import Record
from chain.keys import EncryptionKey
from chain.types import CategoryId, Hash, MemberId, Milliseconds, PrincipalId, PublicKey
from ledger.schema.fields import Epoch
from ledger.schema.table import Table, binary, uint64


class PatientActivate(Record, frozen=True, tag="patient.activate"):
    """Sets the first keys of a patient who was registered without any, after an identity check.

    Sender: an administrator, clinician or service of the patient's hospital. The new key co-signs.
    """

    patient: PrincipalId
    signing_key: PublicKey
    encryption_key: EncryptionKey


class RecoveryOpen(Record, frozen=True, tag="recovery.open"):
    """Starts a key recovery, in which new keys replace a patient's lost ones after a waiting
    period. It supersedes any earlier recovery.

    Sender: an administrator, clinician or service of the patient's hospital. The new key co-signs.
    """

    patient: PrincipalId
    signing_key: PublicKey
    encryption_key: EncryptionKey


class RecoveryCancel(Record, frozen=True, tag="recovery.cancel"):
    """Objects to a pending recovery, or withdraws it.

    Sender: the patient or a guardian (to object), or the patient's hospital (to withdraw).
    """

    patient: PrincipalId


class RecoveryOverrule(Record, frozen=True, tag="recovery.overrule"):
    """Overrules an objection to a key recovery, such as one by a thief who has the old keys.

    This is possible for 30 days and restarts the wait. `signing_key` identifies the recovery.

    Sender: an auditor of a regulator or of another organization that treats patients.
    """

    patient: PrincipalId
    signing_key: PublicKey


class RecoveryComplete(Record, frozen=True, tag="recovery.complete"):
    """Completes a key recovery: activates the new keys and retires the patient's category keys.

    `signing_key` identifies the recovery.

    Sender: the patient's hospital after the waiting period, or the patient (old key) at any time.
    """

    patient: PrincipalId
    signing_key: PublicKey


class KeyReseal(Record, frozen=True, tag="key.reseal"):
    """Seals an existing category key to a patient's new encryption key, set at `changed_ms`.

    Sender: an administrator, clinician or service of the author, or the patient for self-reports.
    """

    patient: PrincipalId
    changed_ms: Milliseconds
    category: CategoryId
    epoch: Epoch
    sealed: Hash


RecoveryAction: TypeAlias = (
    PatientActivate
    | RecoveryOpen
    | RecoveryCancel
    | RecoveryOverrule
    | RecoveryComplete
    | KeyReseal
)

RecoveryStatus = Literal["waiting", "objected", "withdrawn", "completed"]
HELD_PATIENTS_MAX: Final = 32
"""The maximum number of patients whose current category keys one proxy can have."""


class RecoveryEntry(Record, frozen=True):
    """A patient's latest key recovery. The staff member `actor` verified the patient's identity.
    The waiting period ends at `due_ms`. `ended_ms` is when it was completed or canceled."""

    organization: MemberId
    actor: PrincipalId
    signing_key: PublicKey
    encryption_key: EncryptionKey
    opened_ms: Milliseconds
    due_ms: Milliseconds
    status: RecoveryStatus
    ended_ms: Milliseconds | None
    overruled_by: MemberId | None


class WaitingEntry(Record, frozen=True):
    """A patient's key recovery that the hospital can complete at `due_ms`."""

    patient: PrincipalId
    signing_key: PublicKey
    due_ms: Milliseconds


class GivenKeysEntry(Record, frozen=True):
    """An audit entry: staff member `actor` set a patient's first keys or began a key recovery."""

    patient: PrincipalId
    actor: PrincipalId
    given_ms: Milliseconds
    is_recovery: bool


class KeyChangeEntry(Record, frozen=True):
    """The time of a patient's or proxy's latest encryption key change, or a member's restore."""

    changed_ms: Milliseconds


class HeldKeysEntry(Record, frozen=True):
    """The patients whose category keys were granted to a proxy's current key, oldest first."""

    patients: Annotated[tuple[PrincipalId, ...], Meta(max_length=HELD_PATIENTS_MAX)]


RECOVERY: Final = Table("recovery/", RecoveryEntry, binary("patient"))
"""Each patient's latest key recovery."""
RECOVERY_WAITING: Final = Table(
    "recovery-waiting/", WaitingEntry, binary("hospital") + uint64("deadline") + binary("patient")
)
"""Each hospital's pending key recoveries, in the order in which their waiting periods end."""
GIVEN_KEYS: Final = Table(
    "given-keys/",
    GivenKeysEntry,
    binary("hospital")
    + uint64("time")
    + binary("patient")
    + binary("signer")
    + binary("is recovery"),
)
"""An audit log of hospital staff setting a patient's first keys or starting a key recovery. The
state key includes every field of the entry, so that no entry can overwrite another."""
KEY_CHANGE: Final = Table("key-change/", KeyChangeEntry, binary("reader"))
"""When each person last changed their encryption key, or a member was last restored. Earlier key
grants use an old key."""
HELD_KEYS: Final = Table("held-keys/", HeldKeysEntry, binary("proxy"))
"""The patients whose category keys each proxy has, to replace if the proxy's own key changes."""
GIVEN_KEYS_CURSOR_BYTES: Final = 8 + 16 + 16 + 1


def given_keys_key(hospital: bytes, entry: GivenKeysEntry) -> bytes:
    """Returns the state key for an entry in a hospital's audit log of patient key changes."""
    kind = bytes([entry.is_recovery])
    return GIVEN_KEYS.key(hospital, entry.given_ms, entry.patient, entry.actor, kind)
