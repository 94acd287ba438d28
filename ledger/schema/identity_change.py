"""Identity changes: first keys, key recoveries, merges, separations and joins (ADR 0040).

`patient.activate`, `recovery.open`, `patient.merge`, `patient.separate` and `patient.join` only
propose a change. In each of them, `change` is a new id that begins with the id of the patient, and
`actor` is the clinician or administrator who proposes: the sender, or the colleague for whom the
gateway signs.
"""

from typing import Annotated, Final, Literal, TypeAlias

from msgspec import Meta

from chain.codec import Record
from chain.keys import EncryptionKey
from chain.types import MemberId, Milliseconds, PrincipalId, PublicKey
from ledger.schema.care import CaseEntry
from ledger.schema.fields import CaseId
from ledger.schema.person import LINKS_MAX, MovedRecords, PatientMerge, PatientSeparate
from ledger.schema.recovery import PatientActivate, RecoveryOpen
from ledger.schema.table import Table, binary, text, uint64

CORRECTIONS_MAX: Final = 16


class Signer(Record, frozen=True):
    """The staff member who signed a step of an identity change, or corrected a patient's name or
    birth date, and when."""

    principal: PrincipalId
    signed_ms: Milliseconds


Corrections = Annotated[tuple[Signer, ...], Meta(max_length=CORRECTIONS_MAX)]
"""The latest edits of a patient's name or birth date (who made each and when), oldest first."""


class PatientJoin(Record, frozen=True, tag="patient.join"):
    """Proposes a join, which links the hospital's id for a patient to `into`, the id on that
    person's card. The proposer, `actor`, must be allowed to read the records of `into` for
    treatment. The card must agree, and so must the hospital's id if it has keys.

    Sender: the gateway of the patient's hospital, after it has compared both ids' details.
    """

    change: CaseId
    actor: PrincipalId
    into: PrincipalId
    corrections: Corrections


class IdentityApprove(Record, frozen=True, tag="identity.approve"):
    """Approves a proposed identity change, or confirms a merge by an admission feed.

    `officer` is a privacy officer with a wallet, of the patient's hospital or of a regulator. The
    change takes effect at once if it needs no waiting period.

    Sender: the officer, or any staff except devices, with the officer as a co-signer.
    """

    change: CaseId
    officer: PrincipalId


class IdentityCancel(Record, frozen=True, tag="identity.cancel"):
    """Objects to an identity change, or withdraws it.

    Sender: a patient concerned or their guardian (to object), or the proposer or a privacy officer
    (to withdraw). The hospital's staff can withdraw a change that is no longer permitted.

    To withdraw a patient's provisional keys, two people must each send this action: a privacy
    officer, and another officer or a clinician or administrator of the hospital.
    """

    change: CaseId


class IdentityOverrule(Record, frozen=True, tag="identity.overrule"):
    """Overrules an objection to an identity change, such as one by a thief who has the old keys.

    Within 30 days of the objection, this also resumes the change and restarts its waiting period.

    Sender: an auditor with a wallet, of a regulator or of a treating organization other than the
    one that proposed the change.
    """

    change: CaseId


class IdentityComplete(Record, frozen=True, tag="identity.complete"):
    """Completes an identity change whose waiting period has ended.

    During the waiting period, an affected patient can send this action to agree to the change. Once
    all affected patients who have keys agree, an approved change takes effect early, unless it sets
    a patient's first keys. A join never takes effect without that agreement.

    Sender: the patient's hospital, or an affected patient.
    """

    change: CaseId


IdentityChangeAction: TypeAlias = (
    PatientJoin | IdentityApprove | IdentityCancel | IdentityOverrule | IdentityComplete
)
ChangeStep: TypeAlias = (
    PatientActivate | RecoveryOpen | PatientMerge | PatientSeparate | IdentityChangeAction
)
"""The actions that propose or advance the identity change named in their `change` field."""

ChangeKind = Literal["first_keys", "recovery", "merge", "separation", "join"]
ChangeStatus = Literal["proposed", "waiting", "objected", "unconfirmed", "withdrawn", "completed"]
"""The status of an identity change. A `proposed` change needs approval, and a `waiting` one is
approved and in its waiting period. `unconfirmed` is an admission feed's merge that is in effect,
but that no privacy officer has approved yet."""
Patients = Annotated[tuple[PrincipalId, ...], Meta(max_length=2 * (LINKS_MAX + 1))]
CHANGE_CURSOR_BYTES: Final = 8 + 32


class IdentityChangeEntry(Record, frozen=True):
    """An identity change that the hospital `organization` proposed.

    - `patients`: the id that the proposal names, then the other id of a merge, separation or join,
      then all ids merged with them
    - `agreed`: the ids of the patients who have agreed to the change
    - `signing_key`, `encryption_key`: the patient's new keys, for first keys or a key recovery
    - `records`: the records that a separation moves to the second id
    - `due_ms`: the deadline for approval (status `proposed`), the end of the waiting period
      (`waiting`), or the deadline for resuming the change (`objected`). After a merge, it is the
      time until which the patients cannot get first keys
    - `objected_by`: the patient who objected, in person or through a guardian
    - `withdrawal`: the first person who asked to withdraw provisional keys, which takes two people
    - `undoes_join`: whether a separation undoes the join of the second id to the first
    """

    kind: ChangeKind
    patients: Patients
    organization: MemberId
    proposer: Signer
    status: ChangeStatus
    due_ms: Milliseconds
    signing_key: PublicKey | None = None
    encryption_key: EncryptionKey | None = None
    records: MovedRecords = ()
    approver: Signer | None = None
    agreed: Patients = ()
    objected_by: PrincipalId | None = None
    overruled_by: MemberId | None = None
    ended_ms: Milliseconds | None = None
    withdrawal: Signer | None = None
    corrections: Corrections = ()
    undoes_join: bool = False


IDENTITY_CHANGE: Final = Table("identity-change/", IdentityChangeEntry, binary("change"))
"""Identity changes, including ended ones."""
CHANGE_HISTORY: Final = Table(
    "identity-history/",
    CaseEntry,
    binary("patient or hospital") + uint64("time") + binary("change"),
)
"""The identity changes of each patient and each hospital, in the order they were proposed."""
CHANGE_OPEN: Final = Table(
    "identity-open/", CaseEntry, binary("hospital") + uint64("deadline") + binary("change")
)
"""Each hospital's identity changes that have not ended, in the order they are due."""
UNDOING: Final = Table(
    "identity-undoing/", CaseEntry, binary("patient") + uint64("deadline") + binary("change")
)
"""The open proposals to undo the join of each id, in the order they expire."""
OBJECTION: Final = Table("identity-objection/", CaseEntry, binary("patient") + text("kind"))
"""Each patient's objection to a kind of identity change, until it is overruled."""
