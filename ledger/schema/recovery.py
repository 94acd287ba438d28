"""How a patient gets their first keys, and new ones when they have lost the old (ADR 0040)."""

from typing import Annotated, Final, Literal, TypeAlias

from msgspec import Meta

from chain.codec import Record
from chain.keys import EncryptionKey
from chain.types import CategoryId, Hash, MemberId, Milliseconds, PrincipalId, PublicKey
from ledger.schema.fields import Epoch
from ledger.schema.table import (
    Table,
    binary,
    uint64,
)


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


RECOVERY: Final = Table("recovery/", RecoveryEntry, binary("patient"))
"""Each patient's latest recovery."""
RECOVERY_WAITING: Final = Table(
    "recovery-waiting/", WaitingEntry, binary("hospital") + uint64("deadline") + binary("patient")
)
"""Each hospital's pending recoveries, earliest deadline first."""
GIVEN_KEYS: Final = Table(
    "given-keys/",
    GivenKeysEntry,
    binary("hospital")
    + uint64("time")
    + binary("patient")
    + binary("signer")
    + binary("is recovery"),
)
"""The activations and recoveries signed by a hospital's staff. The key includes every field of the
entry, so that no entry can overwrite another."""
KEY_CHANGE: Final = Table("key-change/", KeyChangeEntry, binary("patient or proxy"))
"""The time of each person's latest encryption key change. Earlier key grants use an old key."""
HELD_KEYS: Final = Table("held-keys/", HeldKeysEntry, binary("proxy"))
"""The patients whose epochs must end when a proxy's key changes."""
GIVEN_KEYS_CURSOR_BYTES: Final = 8 + 16 + 16 + 1


def given_keys_key(hospital: bytes, entry: GivenKeysEntry) -> bytes:
    """The key of `entry`, by time. It has every field, so that no entry hides another."""
    kind = bytes([entry.is_recovery])
    return GIVEN_KEYS.key(hospital, entry.given_ms, entry.patient, entry.actor, kind)
