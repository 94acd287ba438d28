"""Responses about patients: records, keys, consents, accesses, erasures and identity."""

from typing import Literal

from chain.codec import Record
from chain.types import (
    CategoryId,
    Hash,
    MemberId,
    Milliseconds,
    PrincipalId,
    PrincipalKind,
    RecordId,
)
from client.models.paging import Page
from ledger.access.decision import Considered, Exemption, Why
from ledger.access.patient_queries import Status
from ledger.access.task_queries import AccessCount
from ledger.schema.care import AttestationEntry, ErasureEntry, Obstacle
from ledger.schema.consent import (
    AccessedContent,
    AccessEntry,
    AppointmentEntry,
    ConsentEntry,
    DisputeEntry,
)
from ledger.schema.fields import AccessId, BasisKind, CaseId, Cited, ConsentId, Epoch
from ledger.schema.identity_change import IdentityChangeEntry
from ledger.schema.record import CategoryEntry, KeyGrantEntry, RecordEntry


class Reader(Record, frozen=True):
    """The person or service that read or wrote a record.

    `organization` is the display name of the reader's organization, or null for patients and
    proxies. `name` is the hash of a note with the reader's name, if the organization has sealed
    one to the patient.
    """

    kind: PrincipalKind
    organization: str | None
    name: Hash | None


class ListedRecord(Record, frozen=True, rename={"entry": "record"}):
    id: RecordId
    entry: RecordEntry


class RecordPreview(ListedRecord, frozen=True):
    """The current version of a record in a list. An `erased` record has no content left.

    Depending on the request's `content` parameter, either `attachment` has the whole ciphertext, or
    `header` has only the encrypted data key and record label. Both are null if the node has no copy
    of the content. `writer` is the person or service that wrote the version.
    """

    erased: bool
    header: bytes | None
    attachment: bytes | None
    writer: Reader


class ListedCategory(Record, frozen=True):
    """One epoch of the key that `author` uses for one of `owner`'s categories."""

    owner: PrincipalId
    category: CategoryId
    author: PrincipalId
    entry: CategoryEntry


class ListedKeyGrant(Record, frozen=True, rename={"entry": "grant"}):
    """An epoch of a category key that was sealed to `reader`, which is an organization's owner ID
    or the ID of a patient or proxy."""

    category: CategoryId
    author: PrincipalId
    epoch: Epoch
    reader: PrincipalId
    entry: KeyGrantEntry


class ExplainedExemption(Record, frozen=True):
    """A kind of access that remains possible despite a consent that denies access. If `code` is
    `permission`, `consent` is the ID of another consent that permits the access and takes
    precedence."""

    code: Exemption
    explanation: str
    consent: ConsentId | None = None


class Grantee(Record, frozen=True):
    """The recipient of a consent: a whole `organization`, or one of its clinicians or apps.

    If `is_app` is true, `clinician` is the app's ID. `name` is the hash of a note with the
    clinician's or app's name, if the organization has sealed one to the patient.
    """

    organization: MemberId
    organization_name: str
    clinician: PrincipalId | None
    name: Hash | None
    is_app: bool


class ListedConsent(Record, frozen=True, rename={"entry": "consent"}):
    """A consent. Its ID joins the patient's pseudonym, the grantee's ID and 16 random bytes.

    The `status` is `erased` if it would still apply, but the whole record is erased. Permissions
    with the same `decision` should be revoked together: they were given together or to one app, or
    are one hospital's transfers or signed forms under a person's merged IDs. For the last kind,
    `together` has the others that are active and that the caller may revoke.

    `person` is the one ID under which the caller's organization sees the patient.
    """

    id: ConsentId
    grantee: Grantee
    entry: ConsentEntry
    exemptions: tuple[ExplainedExemption, ...]
    status: Literal[Status, "erased"]
    decision: Hash
    person: PrincipalId | None = None
    together: tuple[ConsentId, ...] = ()


class ListedAccess(Record, frozen=True, rename={"entry": "access"}):
    """A logged access. `dispute` is the complaint about it, if the patient has filed one. The
    access ID consists of the patient's pseudonym, the block timestamp and 16 random bytes.

    One look at a record can log several accesses. `continues` is an earlier access of the same
    look, or null if this one begins it.

    `person` is the one ID under which the organization sees the patient: the reader's, or that
    which must resolve a dispute. `parts` are the `contents` in the categories of that ID, so that
    merged IDs have the same ones.
    """

    id: AccessId
    logged_ms: Milliseconds
    reader: Reader
    entry: AccessEntry
    dispute: DisputeEntry | None
    continues: AccessId | None = None
    person: PrincipalId | None = None
    parts: tuple[AccessedContent, ...] = ()


class AccessCountPage(Page[AccessCount], frozen=True):
    """One page of the counts of reads of a patient's records. Add up all pages for the totals.
    `complete` is false if the requested period includes accesses that are too old to be counted."""

    complete: bool


class Appointment(Record, frozen=True):
    """An appointment that lets a proxy act for `patient`."""

    patient: PrincipalId
    appointment: AppointmentEntry
    status: Status


class ListedAppointment(Record, frozen=True, rename={"entry": "appointment"}):
    """An appointment of the proxy with this `id`. `name` is the hash of a note with what the
    patient calls them, if any."""

    id: PrincipalId
    entry: AppointmentEntry
    status: Status
    name: Hash | None = None


class MemberAttestation(Record, frozen=True):
    """A member and its confirmation of an erasure, which is null until it has confirmed."""

    organization: MemberId
    attestation: AttestationEntry | None


class ListedErasure(Record, frozen=True, rename={"entry": "erasure"}):
    """A part of an erasure request, with each data-storing member's confirmation of the deletion.

    `organization` approves the part, unless `obstacle` prevents that. `complete` is true once
    everything that the whole request asked for is erased, under all of the person's IDs.
    """

    id: CaseId
    entry: ErasureEntry
    attestations: tuple[MemberAttestation, ...]
    organization: MemberId
    obstacle: Obstacle | None
    complete: bool


class PendingErasure(Record, frozen=True, rename={"entry": "erasure"}):
    """An unfinished part of an erasure request, and what prevents its approval, if anything.
    `held_elsewhere` lists the members with a legal hold on the person's record at another hospital,
    which does not prevent it. The parts with the same request and `person`, the one ID under which
    the organization sees the patient, are one case."""

    id: CaseId
    entry: ErasureEntry
    obstacle: Obstacle | None
    held_elsewhere: tuple[str, ...] = ()
    person: PrincipalId | None = None


class ExplainedDecision(Record, frozen=True):
    """Whether the ledger would permit a read at block time `at_ms`, and why.

    `why` is a stable code, and `explanation` its English text. `considered` lists the matching
    consents, most specific first. `cited` is the consent or break-glass access that permits the
    read.
    """

    at_ms: Milliseconds
    permit: bool
    basis: BasisKind | None
    cited: Cited | None
    why: Why
    explanation: str
    considered: tuple[Considered, ...]


class ListedChange(Record, frozen=True, rename={"entry": "change"}):
    """An identity change: a patient's first keys, a key recovery, merge, separation or join."""

    id: CaseId
    entry: IdentityChangeEntry


LinkStatus = Literal["governed", "waiting", "lapsed", "other_card"]


class Counterpart(Record, frozen=True):
    """A built-in or general category under the patient's `own` ID and under a `linked` one."""

    own: CategoryId
    linked: CategoryId


class LinkedId(Record, frozen=True):
    """Another ID of the same person, which `organization` registered.

    - `status`: `governed` if the patient's keys, permissions and proxies apply to it. Otherwise, a
      merge or first keys are still `waiting`, a join has `lapsed` after a key recovery, or the ID
      is covered only by the person's `other_card`
    - `others_ms`: during a waiting period, when records by authors other than `organization` open
    - `may_revoke`: whether the patient may revoke the consents of this ID
    - `is_retired`: whether it was merged into another ID
    """

    id: PrincipalId
    organization: MemberId
    status: LinkStatus
    others_ms: Milliseconds | None
    may_revoke: bool
    categories: tuple[Counterpart, ...]
    is_retired: bool = False


class IdentityStatus(Record, frozen=True):
    """The state of a patient's identity. `keys_changed_ms` is when their encryption key last
    changed, if ever. `linked` lists their merged and joined IDs. This ID `is_retired` if it was
    merged into one of those."""

    keys_changed_ms: Milliseconds | None
    linked: tuple[LinkedId, ...]
    is_retired: bool = False
