"""How a patient gets their first keys, and new ones when they have lost the old (ADR 0040)."""

from typing import Annotated, Final, Literal, TypeAlias

from msgspec import Meta

from chain.codec import Record
from chain.keys import EncryptionKey
from chain.types import CategoryId, Hash, MemberId, Milliseconds, PrincipalId, PublicKey
from ledger.schema.encoding import entry_codec, time_bytes
from ledger.schema.fields import Epoch


class PatientActivate(Record, frozen=True, tag="patient.activate"):
    """The first keys of a patient who was registered without any. Their hospital signs, after an
    identity check; the patient's device co-signs."""

    patient: PrincipalId
    signing_key: PublicKey
    encryption_key: EncryptionKey


class RecoveryOpen(Record, frozen=True, tag="recovery.open"):
    """Announces keys that replace a patient's after a waiting time. Signed as `patient.activate`.
    Replaces an earlier recovery of the same patient."""

    patient: PrincipalId
    signing_key: PublicKey
    encryption_key: EncryptionKey


class RecoveryCancel(Record, frozen=True, tag="recovery.cancel"):
    """The patient or a guardian objects to a recovery that waits, or the hospital withdraws it."""

    patient: PrincipalId


class RecoveryOverrule(Record, frozen=True, tag="recovery.overrule"):
    """A privacy officer from outside the hospital sets an objection aside, because a thief made it.
    `signing_key` names the recovery."""

    patient: PrincipalId
    signing_key: PublicKey


class RecoveryComplete(Record, frozen=True, tag="recovery.complete"):
    """Puts the announced keys in force: the hospital after the waiting time, or the patient at once
    with their old key. `signing_key` names the recovery."""

    patient: PrincipalId
    signing_key: PublicKey


class KeyReseal(Record, frozen=True, tag="key.reseal"):
    """Seals one epoch of the sender's category key, in the attachment `sealed`, to the encryption
    key that the patient has had since `changed_ms`."""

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
"""Every kind of action of this module."""

RecoveryStatus = Literal["waiting", "objected", "withdrawn", "completed"]
HELD_PATIENTS_MAX: Final = 32
"""Patients of whom one proxy has current category keys."""


class RecoveryEntry(Record, frozen=True):
    """The latest recovery of a patient. `actor` of `organization` has checked who they are. It
    waits until `due_ms`, or got its other status at `ended_ms`."""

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
    """A recovery that waits."""

    patient: PrincipalId
    signing_key: PublicKey
    due_ms: Milliseconds


class GivenKeysEntry(Record, frozen=True):
    """`actor` has signed a patient's first keys, or opened a recovery, whatever became of it."""

    patient: PrincipalId
    actor: PrincipalId
    given_ms: Milliseconds
    is_recovery: bool


class KeyChangeEntry(Record, frozen=True):
    """When a patient or a proxy last got a new encryption key."""

    changed_ms: Milliseconds


class HeldKeysEntry(Record, frozen=True):
    """The patients whose category keys were released to a proxy's present key, the latest last."""

    patients: Annotated[tuple[PrincipalId, ...], Meta(max_length=HELD_PATIENTS_MAX)]


RECOVERY: Final = entry_codec(RecoveryEntry, "recovery")
WAITING: Final = entry_codec(WaitingEntry, "waiting")
GIVEN_KEYS: Final = entry_codec(GivenKeysEntry, "given_keys")
KEY_CHANGE: Final = entry_codec(KeyChangeEntry, "key_change")
HELD_KEYS: Final = entry_codec(HeldKeysEntry, "held_keys")
RECOVERY_PREFIX: Final = b"recovery/"
RECOVERY_WAITING_PREFIX: Final = b"recovery-waiting/"
GIVEN_KEYS_PREFIX: Final = b"given-keys/"
GIVEN_KEYS_CURSOR_BYTES: Final = 8 + 16 + 16 + 1
KEY_CHANGE_PREFIX: Final = b"key-change/"
HELD_KEYS_PREFIX: Final = b"held-keys/"


def recovery_key(patient: bytes) -> bytes:
    """The key of a patient's latest recovery."""
    return RECOVERY_PREFIX + patient


def waiting_prefix(hospital: bytes) -> bytes:
    """The prefix of the keys of a hospital's recoveries that wait, by its owner id."""
    return RECOVERY_WAITING_PREFIX + hospital


def waiting_key(hospital: bytes, due_ms: int, patient: bytes) -> bytes:
    """The key of a recovery that waits; those that are due first come first."""
    return waiting_prefix(hospital) + due_ms.to_bytes(8, "big") + patient


def given_keys_key(hospital: bytes, entry: GivenKeysEntry) -> bytes:
    """The key of `entry`, by time. It has every field, so that no entry hides another."""
    cursor = time_bytes(entry.given_ms) + entry.patient + entry.actor + bytes([entry.is_recovery])
    return GIVEN_KEYS_PREFIX + hospital + cursor


def key_change_key(person: bytes) -> bytes:
    """The key of a person's `KeyChangeEntry`."""
    return KEY_CHANGE_PREFIX + person


def held_keys_key(proxy: bytes) -> bytes:
    """The key of a proxy's `HeldKeysEntry`."""
    return HELD_KEYS_PREFIX + proxy
