"""The shapes of this API's answers; the same shapes make /openapi.json."""

from typing import Annotated

from msgspec import Meta

from chain.block import Header, Result
from chain.certificate import Certificate
from chain.codec import Record
from chain.lineage import Lineage
from chain.readiness import SignedReadiness
from chain.state_proof import StateProof
from chain.transaction import SignedTransaction
from chain.types import (
    HEX,
    CategoryId,
    Hash,
    Height,
    MemberId,
    Milliseconds,
    PrincipalId,
    PrincipalKind,
    PublicKey,
    RecordId,
    Role,
    Signature,
    TransactionId,
    Unsigned,
)
from chain.validators import VALIDATORS_MAX
from ledger.access.decision import Considered, Exemption, Why
from ledger.schema.care import (
    AttestationEntry,
    CarePlanEntry,
    EmergencyEntry,
    ErasureEntry,
    GoalReportEntry,
    HoldEntry,
)
from ledger.schema.consent import (
    AccessEntry,
    AppointmentEntry,
    ConsentEntry,
    DisputeEntry,
    RequestEntry,
)
from ledger.schema.consortium import ProposalEntry, VoteEntry
from ledger.schema.fields import (
    AccessId,
    BasisKind,
    CaseId,
    Cited,
    ConsentId,
    Epoch,
    ItemId,
    ProposalId,
)
from ledger.schema.identity import OrganizationEntry, PrincipalEntry
from ledger.schema.record import CategoryEntry, RecordEntry, ReleaseEntry
from ledger.schema.succession import FormerMemberEntry

HexBytes = Annotated[bytes, Meta(extra=HEX)]


class Accepted(Record, frozen=True):
    """A transaction that this node holds; `status` is "accepted"."""

    id: TransactionId
    status: str


class ExemptionDocument(Record, frozen=True):
    """Something that a denial does not stop: a stable code, and a sentence."""

    code: Exemption
    explanation: str


class CommittedTransaction(Record, frozen=True):
    """A transaction on the chain, with its canonical receipt. If it denies something, `exemptions`
    are what that does not stop."""

    id: TransactionId
    height: Height
    index: Unsigned
    result: Result
    receipt: bytes
    exemptions: tuple[ExemptionDocument, ...]


class TransactionState(Record, frozen=True):
    """`status` is committed, pending or unknown; the others are null unless committed."""

    id: TransactionId
    status: str
    height: Height | None
    index: Unsigned | None
    result: Result | None


class TimeDocument(Record, frozen=True):
    """The time of the chain: that of its newest block here. What counts from a moment, such as how
    long a transaction is valid, counts from this one where it is ahead of the client's clock."""

    height: Height
    timestamp_ms: Milliseconds


class ReadinessDocument(Record, frozen=True):
    """A node's word that it is ready to vote, one for each consensus key that it holds. Votes on
    who the validators are carry it."""

    readiness: tuple[SignedReadiness, ...]


class ContradictingVote(Record, frozen=True):
    """One of two votes; the signature is over `signed`, under the member's key."""

    block_hash: Hash
    signed: HexBytes
    signature: Signature


class EvidenceDocument(Record, frozen=True):
    """Two `votes` of `member` for different blocks: an honest validator signs one. `kind` is
    pre-prepare, prepare or commit. `key` is the one that its seat had at `height`."""

    member: MemberId
    kind: str
    height: Height
    view: Unsigned
    key: PublicKey
    votes: tuple[ContradictingVote, ...]


class EvidencePage(Record, frozen=True):
    """All evidence of equivocation that this node has."""

    evidence: tuple[EvidenceDocument, ...]


class ReceiptDocument(Record, frozen=True):
    """`receipt` is canonical; `application/msgpack` gives these bytes alone."""

    id: TransactionId
    receipt: bytes


class BlockTransaction(Record, frozen=True):
    """A transaction of a block, and what became of it."""

    id: TransactionId
    result: Result
    transaction: SignedTransaction


class RejectionCount(Record, frozen=True):
    """How many transactions of a block the rule `code` rejected."""

    code: str
    count: Unsigned


class BlockSummary(Record, frozen=True):
    """A header under its hash, and the number of `transactions`, the `rejected` ones included.

    `view` and `signers` are those of this node's certificate; genesis has none. A certificate needs
    only a quorum, so a validator that is not among the signers may well have voted.
    """

    hash: Hash
    header: Header
    view: Unsigned | None
    signers: tuple[MemberId, ...]
    transactions: Unsigned
    rejected: tuple[RejectionCount, ...]


class BlockDocument(Record, frozen=True):
    """A block; genesis has no certificate. If other validators vote after it, `next_validators` is
    their canonical encoding."""

    hash: Hash
    header: Header
    certificate: Certificate | None
    transactions: tuple[BlockTransaction, ...]
    next_validators: bytes | None


class BlockPage(Record, frozen=True):
    """`next` is the height at which the following page begins, null on the last one."""

    blocks: tuple[BlockSummary, ...]
    next: Height | None


class TransactionPlace(Record, frozen=True):
    """Where a committed transaction stands."""

    id: TransactionId
    height: Height
    index: Unsigned


class PatientAlertDocument(Record, frozen=True):
    """What somebody did with a patient's data; `subject` is the id of a consent, an access, a
    case."""

    kind: str
    patient: PrincipalId
    subject: HexBytes
    transaction: TransactionPlace


class GoodsAlertDocument(Record, frozen=True):
    """What happened, or was tried in vain (`kind` "rejected.…", `code` says why), with goods.

    `subject` is the id of a recall, report or verification; `things` are items, lots, products.
    """

    kind: str
    code: str
    subject: HexBytes | None
    things: tuple[str, ...]
    organization: MemberId
    sender: PrincipalId
    transaction: TransactionPlace


class StateEntry(Record, frozen=True):
    """`value` is null where the key is absent, which `proof` then proves.

    The proof leads to `header.state_root`; `certificate` is the quorum's word on that header, null
    at genesis; `lineage` shows how its validators follow from those of genesis. All three are null
    unless asked for.
    """

    key: HexBytes
    value: bytes | None
    header: Header
    proof: StateProof | None
    certificate: Certificate | None
    lineage: Lineage | None


class OrganizationDocument(Record, frozen=True):
    """A member or a `former` one. `owner` is the id under which it writes, receives keys and is
    granted consents. `acting` is the member that has its duties now: itself, a successor, or
    nobody."""

    id: MemberId
    owner: PrincipalId
    name: str
    role: Role
    former: bool
    acting: MemberId | None


class OrganizationPage(Record, frozen=True):
    """All members and former members, without their keys, which take kilobytes for each."""

    organizations: tuple[OrganizationDocument, ...]


class MemberPage(Record, frozen=True):
    """The organizations of the consortium; which of them are suspended, and which are validators,
    whose votes have the keys of their nodes. The other nodes follow. Former members are in
    `former` only."""

    members: tuple[OrganizationEntry, ...]
    suspended: tuple[MemberId, ...]
    validators: tuple[MemberId, ...]
    former: tuple[FormerMemberEntry, ...]


class ProposalDocument(Record, frozen=True):
    """A proposal under its id."""

    id: ProposalId
    proposal: ProposalEntry


class ProposalPage(Record, frozen=True):
    """`next` is the id to pass as `after`, null on the last page."""

    proposals: tuple[ProposalDocument, ...]
    next: str | None


class CountedProposal(Record, frozen=True):
    """A proposal with its votes. Were they counted now: of `voters` members who may vote, `needed`
    have to be for it. A vote of a member that has been suspended since is listed all the same.
    `fingerprint` is that of the card, if an organization is to be admitted."""

    id: ProposalId
    proposal: ProposalEntry
    votes: tuple[VoteEntry, ...]
    voters: Unsigned
    needed: Unsigned
    fingerprint: str | None


class PrincipalDocument(Record, frozen=True):
    """A principal under its id. `card_code` is the code on the card of a patient or proxy whose
    keys are current; null for staff."""

    id: PrincipalId
    principal: PrincipalEntry
    card_code: str | None


class RecordDocument(Record, frozen=True):
    """A record's version under the record's id."""

    id: RecordId
    record: RecordEntry


class ListedRecordDocument(Record, frozen=True):
    """A record's current version in a list. Of one that is `erased` only this entry is left.

    Depending on `content`, `attachment` is the whole ciphertext, or `header` its beginning, with
    the sealed kind, date and title. Both are null if this node has no copy.
    """

    id: RecordId
    record: RecordEntry
    erased: bool
    header: bytes | None
    attachment: bytes | None


class RecordPage(Record, frozen=True):
    """`next` is the id to pass as `after`, null on the last page."""

    records: tuple[ListedRecordDocument, ...]
    next: str | None


class VersionPage(Record, frozen=True):
    """`next` is the version to pass as `after`, null on the last page."""

    id: RecordId
    versions: tuple[RecordEntry, ...]
    next: Unsigned | None


class CategoryDocument(Record, frozen=True):
    """An epoch of K(owner, category, author): the current one, or the one that was asked for."""

    owner: PrincipalId
    category: CategoryId
    author: PrincipalId
    entry: CategoryEntry


class CategoryPage(Record, frozen=True):
    """`next` is what to pass as `after` (category and author), null on the last page."""

    categories: tuple[CategoryDocument, ...]
    next: str | None


class GranteeDocument(Record, frozen=True):
    """Whom a consent is for: all of `organization`, or one `clinician` of it.

    `organization_name` is the one for people. `name` is a note with the clinician's name, if the
    organization has sealed it to the patient.
    """

    organization: MemberId
    organization_name: str
    clinician: PrincipalId | None
    name: Hash | None


class ConsentDocument(Record, frozen=True):
    """A consent under its id: the patient, the grantee, and 16 random bytes.

    `exemptions` are what a denial does not stop.
    """

    id: ConsentId
    grantee: GranteeDocument
    consent: ConsentEntry
    exemptions: tuple[ExemptionDocument, ...]


class ConsentPage(Record, frozen=True):
    """`next` is the id to pass as `after`, null on the last page."""

    consents: tuple[ConsentDocument, ...]
    next: str | None


class ReaderDocument(Record, frozen=True):
    """Who has read: a person, or software (`service`).

    `organization` is the name of theirs, null for patients and proxies, who read for themselves.
    `name` is a note (`/v1/attachments/{hash}`) with the reader's own name, which the organization
    has sealed to the patient; null if it has not.
    """

    kind: PrincipalKind
    organization: str | None
    name: Hash | None


class AccessDocument(Record, frozen=True):
    """A logged access under its id: the patient, the time of its block, and 16 random bytes.

    `dispute` is the patient's dispute and its answer, null if there is none.
    """

    id: AccessId
    logged_ms: Milliseconds
    reader: ReaderDocument
    access: AccessEntry
    dispute: DisputeEntry | None


class AccessPage(Record, frozen=True):
    """`next` is the id to pass as `after`, null on the last page."""

    accesses: tuple[AccessDocument, ...]
    next: str | None


class RequestDocument(Record, frozen=True):
    """A request for access with the patient's answer, under its id."""

    id: CaseId
    request: RequestEntry


class RequestPage(Record, frozen=True):
    """`next` is the id to pass as `after`, null on the last page."""

    requests: tuple[RequestDocument, ...]
    next: str | None


class ReleaseDocument(Record, frozen=True):
    """An epoch of a category key that was sealed to `reader`: an organization's owner id, or a
    patient's or proxy's own."""

    category: CategoryId
    author: PrincipalId
    epoch: Epoch
    reader: PrincipalId
    release: ReleaseEntry


class ReleasePage(Record, frozen=True):
    """`next` is what to pass as `after`, null on the last page."""

    releases: tuple[ReleaseDocument, ...]
    next: str | None


class ProxyDocument(Record, frozen=True):
    """An appointment under the id of the proxy."""

    id: PrincipalId
    appointment: AppointmentEntry


class ProxyPage(Record, frozen=True):
    """`next` is the id to pass as `after`, null on the last page."""

    proxies: tuple[ProxyDocument, ...]
    next: str | None


class AppointmentDocument(Record, frozen=True):
    """An appointment under the id of the patient."""

    patient: PrincipalId
    appointment: AppointmentEntry


class AppointmentPage(Record, frozen=True):
    """`next` is the id to pass as `after`, null on the last page."""

    appointments: tuple[AppointmentDocument, ...]
    next: str | None


class EmergencyDocument(Record, frozen=True):
    """An emergency under its id."""

    id: CaseId
    emergency: EmergencyEntry


class EmergencyPage(Record, frozen=True):
    """`next` is the id to pass as `after`, null on the last page."""

    emergencies: tuple[EmergencyDocument, ...]
    next: str | None


class CarePlanDocument(Record, frozen=True):
    """A version of a care plan under the plan's id."""

    id: CaseId
    plan: CarePlanEntry


class CarePlanPage(Record, frozen=True):
    """`next` is the id to pass as `after`, null on the last page."""

    plans: tuple[CarePlanDocument, ...]
    next: str | None


class PlanVersionPage(Record, frozen=True):
    """`next` is the version to pass as `after`, null on the last page."""

    id: CaseId
    versions: tuple[CarePlanEntry, ...]
    next: Unsigned | None


class GoalReportDocument(Record, frozen=True):
    """A report on a goal under its id."""

    id: ItemId
    report: GoalReportEntry


class GoalReportPage(Record, frozen=True):
    """`next` is the id to pass as `after`, null on the last page."""

    id: CaseId
    reports: tuple[GoalReportDocument, ...]
    next: str | None


class OwedAttestation(Record, frozen=True):
    """What a member that stores data says of an erasure; null where it has not attested."""

    organization: MemberId
    attestation: AttestationEntry | None


class ErasureDocument(Record, frozen=True):
    """An erasure under its id, with one line for every member that stores data."""

    id: CaseId
    erasure: ErasureEntry
    attestations: tuple[OwedAttestation, ...]


class ErasurePage(Record, frozen=True):
    """`next` is the id to pass as `after`, null on the last page."""

    erasures: tuple[ErasureDocument, ...]
    next: str | None


class HoldDocument(Record, frozen=True):
    """A legal hold under its id."""

    id: CaseId
    hold: HoldEntry


class HoldPage(Record, frozen=True):
    """`next` is the id to pass as `after`, null on the last page."""

    holds: tuple[HoldDocument, ...]
    next: str | None


class DecisionDocument(Record, frozen=True):
    """What the ledger would say to an access at block time `at_ms`.

    `why` is a stable code, `explanation` says it in a sentence; `considered` are the consents that
    fit, the most specific first; `cited` is what an `access.log` would name.
    """

    at_ms: Milliseconds
    permit: bool
    basis: BasisKind | None
    cited: Cited | None
    why: Why
    explanation: str
    considered: tuple[Considered, ...]


class StoredAttachment(Record, frozen=True):
    """An attachment that this node holds; dropped after a while unless a transaction names it."""

    hash: Hash
    size: Unsigned


class TokenResponse(Record, frozen=True):
    """RFC 6749 §5.1."""

    access_token: str
    token_type: str
    expires_in: Unsigned
    scope: str


class CutLinks(Record, frozen=True):
    """Members with which this node is to have no link."""

    cut: Annotated[tuple[MemberId, ...], Meta(max_length=VALIDATORS_MAX)]
