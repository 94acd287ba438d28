"""Proxies, consents, access requests, the access log and disputes."""

from hashlib import sha256
from typing import Annotated, Final, Literal, TypeAlias, get_args

from msgspec import Meta

from chain.codec import Record
from chain.keys import EncryptionKey
from chain.types import (
    DAY_MS,
    CategoryId,
    Hash,
    MemberId,
    Milliseconds,
    PrincipalId,
    PublicKey,
    RecordId,
    Unsigned,
)
from ledger.schema.care import CaseEntry
from ledger.schema.fields import (
    ACCESSED_RECORDS_MAX,
    ALWAYS,
    RESEARCH,
    STANDING_KEYS_MAX,
    AccessId,
    BasisKind,
    CaseId,
    Categories,
    Cited,
    ConsentId,
    Deferred,
    Effect,
    LoggedBasis,
    Mandate,
    Outcome,
    Period,
    Permission,
    Purpose,
    Purposes,
    StandingKey,
)
from ledger.schema.table import Table, binary, uint64

_ALL_PURPOSES: Final[tuple[Purpose, ...]] = get_args(Purpose)
_GENERAL_PURPOSES: Final = tuple(purpose for purpose in _ALL_PURPOSES if purpose != RESEARCH)
STAFF_PURPOSES: Final[tuple[Purpose, ...]] = ("TREAT",)
"""The purposes of every consent that staff record."""
SIGNED_WAIT_MS: Final = 30 * DAY_MS
"""How long a signed request waits for a privacy officer."""


class ProxyKeys(Record, frozen=True):
    """The public keys of a proxy who is not on the ledger yet."""

    signing_key: PublicKey
    encryption_key: EncryptionKey


class ProxyAppoint(Record, frozen=True, tag="proxy.appoint"):
    """Authorizes `proxy` to act for a patient.

    `keys` is given if, and only if, the proxy is not yet a patient or a proxy. `categories` limits
    the `permissions` to some of the records (empty means all). By default the appointment starts
    with this block and lasts until revoked. A `guardian` may object to an identity change.
    With `except_restricted`, the proxy can neither read restricted records nor permit reading them.

    Sender: the patient. The proxy co-signs.
    """

    proxy: PrincipalId
    keys: ProxyKeys | None
    permissions: Annotated[tuple[Permission, ...], Meta(min_length=1, max_length=4)]
    categories: Categories
    valid_from_ms: Milliseconds | None
    valid_until_ms: Milliseconds | None
    guardian: bool
    except_restricted: bool = False


class ProxyName(Record, frozen=True, tag="proxy.name"):
    """Stores what a patient calls a present or former proxy. `note` is sealed to the patient.

    Sender: the patient.
    """

    proxy: PrincipalId
    note: Hash


class ProxyRevoke(Record, frozen=True, tag="proxy.revoke"):
    """Ends a proxy appointment, and revokes the permissions that the proxy gave under it.

    Sender: the patient or the proxy.
    """

    patient: PrincipalId
    proxy: PrincipalId


class ConsentGrant(Record, frozen=True, tag="consent.grant"):
    """Permits or denies access for the organization, clinician or app named in the consent id.

    Empty `purposes` or `categories` mean all, but a permission covers research (HRESCH) and the
    restricted category only if it names them. By default the consent starts with this block.
    `data_period` limits it to records whose first version was committed in that period. A denial
    also covers those whose current version was.
    `standing` has category keys for the grantee, who can then read while the author's node is down.
    A denial also revokes each earlier permission for this grantee that it completely contradicts.
    A proxy's permission ends with their appointment, and never overrides the patient's own denial.

    Staff can only permit TREAT to an organization, from now on and without other terms. With
    `request`, this approves that signed request, whose end it must repeat. With a sealed `reason`,
    it is a transfer, which lasts `transfer_days` unless it names an earlier end.

    Sender: the patient or a proxy. With `request`, an auditor with a wallet, of the patient's
    hospital or of a regulator. With `reason`, a clinician of the patient's hospital.
    """

    consent: ConsentId
    effect: Effect
    purposes: Purposes
    categories: Categories
    data_period: Period | None
    valid_from_ms: Milliseconds | None
    valid_until_ms: Milliseconds | None
    standing: Annotated[tuple[StandingKey, ...], Meta(max_length=STANDING_KEYS_MAX)]
    request: CaseId | None = None
    reason: Hash | None = None


class ConsentRevoke(Record, frozen=True, tag="consent.revoke"):
    """Ends a consent. If it permitted access, later records in its categories get new keys.

    Sender: the patient or a proxy. If staff recorded the consent, also a clinician, administrator
    or auditor of the patient's hospital or of the grantee.
    """

    consent: ConsentId


class AccessRequest(Record, frozen=True, tag="access.request"):
    """Asks a patient to grant the sender's organization a consent until `valid_until_ms`.

    An organization can have one open request to a patient. A denied sender cannot ask.

    `signed` says that a patient without keys has signed a form, which the `note` names. Such a
    request is for TREAT, without categories, and for 90 days unless it names an earlier end. It
    replaces the open request, and a privacy officer decides it.

    Sender: a clinician or a service. If `signed`, a clinician of another hospital or clinic.
    """

    request: CaseId
    purposes: Annotated[Purposes, Meta(min_length=1)]
    categories: Categories
    valid_until_ms: Milliseconds | None
    note: Hash | None
    signed: bool = False


class AccessDecide(Record, frozen=True, tag="access.decide"):
    """Approves or denies an access request. An approval cites a consent that is already granted.

    Sender: the patient or a proxy. An auditor who could approve a signed request with
    `consent.grant` can deny it.
    """

    request: CaseId
    effect: Effect
    consent: ConsentId | None


class AccessLog(Record, frozen=True, tag="access.log"):
    """Logs that `actor` is about to read up to 128 `records`, or a whole `category` of one
    `author`.

    `basis` says why the read is allowed. For a consent or an emergency, `cited` is its id. The
    basis `lookup` has no records: a privacy officer finds the patient's access log by record
    number. `user` stands for the person for whom a service reads. Only a gateway can send either.

    Sender: the reader (a clinician, service, patient or proxy), or their organization's gateway.
    """

    access: CaseId
    actor: PrincipalId
    category: CategoryId | None
    author: PrincipalId | None
    records: Annotated[tuple[RecordId, ...], Meta(max_length=ACCESSED_RECORDS_MAX)]
    purpose: Purpose
    basis: BasisKind
    cited: Cited | None
    deferred: Deferred | None
    user: PrincipalId | None = None


class ReaderIntroduce(Record, frozen=True, tag="reader.introduce"):
    """Tells the patient the name of the person who read their records.

    `note` is the reader's name, sealed to the patient. The name applies to all accesses by that
    reader.

    Sender: the gateway of the reader's organization.
    """

    access: AccessId
    note: Hash


class AccessDispute(Record, frozen=True, tag="access.dispute"):
    """Reports a logged access as unjustified, so that a privacy officer must review it.

    Sender: the patient or a proxy.
    """

    access: AccessId
    note: Hash | None


class AccessResolve(Record, frozen=True, tag="access.resolve"):
    """Resolves a dispute by recording whether the access was justified.

    Sender: an auditor of the patient's hospital or of a regulator, never of the organization that
    made the access. If the patient's hospital made it, an auditor of any other organization that
    treats patients can send this action.
    """

    access: AccessId
    outcome: Outcome
    note: Hash | None


ConsentAction: TypeAlias = (
    ProxyAppoint
    | ProxyRevoke
    | ConsentGrant
    | ConsentRevoke
    | AccessRequest
    | AccessDecide
    | AccessLog
    | ReaderIntroduce
    | ProxyName
    | AccessDispute
    | AccessResolve
)


ACTIVE_CONSENTS_MAX: Final = 64
"""The limit on a patient's active consents for one grantee, and active permissions by one proxy."""


class AppointmentEntry(Record, frozen=True):
    """A proxy appointment, active from `valid_from_ms` until it expires or is revoked. `number`
    counts the patient's earlier appointments of this proxy."""

    permissions: Annotated[tuple[Permission, ...], Meta(max_length=4)]
    categories: Categories
    valid_from_ms: Milliseconds
    valid_until_ms: Milliseconds | None
    guardian: bool
    appointed_ms: Milliseconds
    revoked_ms: Milliseconds | None
    number: Unsigned = 0
    except_restricted: bool = False


class ProxyForEntry(Record, frozen=True):
    """An index entry that points from a proxy to a patient who appointed them."""

    patient: PrincipalId


class StaffGrant(Record, frozen=True):
    """The grounds of a consent that staff recorded. It covers only what `hospital` wrote.

    `clinician` saw the signed form, or made the transfer. `case` is the signed request, or the
    transfer's review among the emergencies. `note` names the form, or has the transfer's reason.
    """

    kind: Literal["desk", "transfer"]
    hospital: MemberId
    clinician: PrincipalId
    case: CaseId
    note: Hash


class ConsentEntry(Record, frozen=True):
    """A patient's consent as stored in the state. `revoked_ms` is set when it is revoked.
    `mandate` is set if a proxy signed it, and `by_staff` if staff recorded it."""

    effect: Effect
    purposes: Purposes
    categories: Categories
    data_period: Period | None
    valid_from_ms: Milliseconds
    valid_until_ms: Milliseconds | None
    granted_by: PrincipalId
    granted_ms: Milliseconds
    revoked_by: PrincipalId | None
    revoked_ms: Milliseconds | None
    mandate: Mandate | None = None
    by_staff: StaffGrant | None = None

    @property
    def is_own_denial(self) -> bool:
        """Whether this is a denial that the patient signed, which no proxy can override."""
        return self.effect == "deny" and self.mandate is None

    def yields_to(self, denial: ConsentEntry) -> bool:
        """Returns True if `denial` wins over this permission, however specific either is."""
        if self.by_staff is not None and self.by_staff.kind == "transfer":
            return True
        return denial.is_own_denial and (self.mandate is not None or self.by_staff is not None)

    @property
    def covered_purposes(self) -> tuple[Purpose, ...]:
        """The purposes that the consent applies to. A consent that lists none applies to all,
        except that it does not permit research."""
        return self.purposes or (_ALL_PURPOSES if self.effect == "deny" else _GENERAL_PURPOSES)

    def remaining(self, at_ms: int) -> Period:
        """Returns the part of the consent's validity period from block time `at_ms` on. Revocation
        is ignored."""
        return Period(max(at_ms, self.valid_from_ms), self.valid_until_ms or ALWAYS.end_ms)

    def is_active(self, at_ms: int) -> bool:
        """Returns True if the consent applies at block time `at_ms`."""
        ended = self.valid_until_ms is not None and self.valid_until_ms <= at_ms
        return self.revoked_ms is None and self.valid_from_ms <= at_ms and not ended


class ConsentsEntry(Record, frozen=True):
    """The ids of a patient's consents for one grantee, or by one proxy.

    Expired consents stay in the list until the next one is granted.
    """

    consents: Annotated[tuple[ConsentId, ...], Meta(max_length=ACTIVE_CONSENTS_MAX)]


class RequestEntry(Record, frozen=True):
    """An access request and the decision on it. If a signed request has `replaced` it, it counts as
    denied by the sender of that one."""

    organization: MemberId
    requested_by: PrincipalId
    purposes: Purposes
    categories: Categories
    valid_until_ms: Milliseconds | None
    note: Hash | None
    requested_ms: Milliseconds
    effect: Effect | None
    consent: ConsentId | None
    decided_by: PrincipalId | None
    decided_ms: Milliseconds | None
    signed: bool = False
    replaced: bool = False

    @property
    def open_until_ms(self) -> int:
        """The block time at which the request ends if nobody decides it."""
        end_ms = self.valid_until_ms or ALWAYS.end_ms
        return min(end_ms, self.requested_ms + SIGNED_WAIT_MS) if self.signed else end_ms


class TransferEntry(Record, frozen=True):
    """An index entry that points to the consent of a transfer."""

    consent: ConsentId


class TransferCountEntry(Record, frozen=True):
    """How many transfers a clinician made on the UTC `day` (since 1970) of their last one."""

    day: Unsigned
    count: Unsigned


class LatestRequestEntry(Record, frozen=True):
    """An index entry that points to an access request."""

    request: CaseId


class DisputeEntry(Record, frozen=True):
    """A disputed access and its resolution.

    `resolver` is the member that must resolve it: the patient's hospital, or None if that hospital
    made the access and another organization must resolve it.
    """

    disputed_by: PrincipalId
    disputed_ms: Milliseconds
    note: Hash | None
    resolver: MemberId | None
    outcome: Outcome | None
    resolved_by: PrincipalId | None
    resolved_ms: Milliseconds | None
    resolution: Hash | None


class AccessedContent(Record, frozen=True):
    """The category and author of records that were read, which determine the key that decrypts
    them."""

    category: CategoryId
    author: PrincipalId


class AccessEntry(Record, frozen=True):
    """An entry in the access log. `organization` is None if the reader is a patient or a proxy.

    `contents` lists the (category, author) pairs that were read. `records` lists the individual
    records, or is empty if a whole category was read. `actor` is the reader, and `signer` is the
    reader or their gateway. The time of the access is part of its id.

    With the basis `discovery`, the reader only found the patient, and both lists are empty.

    `flagged` marks a read from a local log whose grounds the ledger could not confirm. Such an
    entry permits nothing, and its patient, `records` and `cited` id need not exist.

    `user` stands for the person for whom a service said that it read. It is not a principal.
    """

    actor: PrincipalId
    organization: MemberId | None
    signer: PrincipalId
    contents: Annotated[tuple[AccessedContent, ...], Meta(max_length=ACCESSED_RECORDS_MAX)]
    records: Annotated[tuple[RecordId, ...], Meta(max_length=ACCESSED_RECORDS_MAX)]
    purpose: Purpose
    basis: LoggedBasis
    cited: Cited | None
    deferred: Deferred | None
    flagged: bool = False
    user: PrincipalId | None = None

    @property
    def named(self) -> bytes:
        """The id under which the reader's name is sealed to the patient. A user's depends on the
        service, so that no member can choose one that replaces another reader's name."""
        if self.user is None:
            return self.actor
        return sha256(b"user" + self.actor + self.user).digest()[: len(self.actor)]

    @property
    def reads(self) -> int:
        """The number of reads that this entry represents. Repeated reads can share one entry."""
        return 1 if self.deferred is None else self.deferred.lines

    @property
    def had_no_quorum(self) -> bool:
        """Whether the read was made while the network had no quorum."""
        return self.deferred is not None and self.deferred.repeats is None


class DisputedEntry(Record, frozen=True):
    """An index entry that points to a disputed access."""

    access: AccessId


class StaffAccessEntry(Record, frozen=True):
    """An index entry that points to an access and names the staff member who made it."""

    access: AccessId
    actor: PrincipalId


class StaffAccessesEntry(Record, frozen=True):
    """The number of accesses by an organization's staff. Accesses are numbered from 0."""

    count: Unsigned


class ReaderEntry(Record, frozen=True):
    """A reader's name, sealed to the patient by the reader's organization. The patient seals a
    proxy's name, and `organization` is then the patient's hospital."""

    organization: MemberId
    note: Hash
    introduced_ms: Milliseconds


class LocalLogEntry(Record, frozen=True):
    """The last hash and the count of the committed lines of an organization's local log."""

    head: Hash
    entries: Unsigned


APPOINTMENT: Final = Table("proxy/", AppointmentEntry, binary("patient") + binary("proxy"))
"""Proxy appointments, including ended ones."""
PROXY_FOR: Final = Table("proxy-for/", ProxyForEntry, binary("proxy") + binary("patient"))
"""The patients who have appointed each proxy."""
PROXY_PERMISSIONS: Final = Table(
    "proxy-permissions/", ConsentsEntry, binary("patient") + binary("proxy")
)
"""The permissions that each proxy has given under their current appointment."""
CONSENT: Final = Table("consent/", ConsentEntry, binary("consent"))
"""Consents, including ended ones."""
ACTIVE_CONSENTS: Final = Table(
    "active-consents/", ConsentsEntry, binary("patient") + binary("grantee")
)
"""The ids of a patient's active consents for each organization or clinician."""
ACCESS_REQUEST: Final = Table("access-request/", RequestEntry, binary("request"))
"""Access requests and the patients' decisions."""
REQUEST_LATEST: Final = Table(
    "request-latest/", LatestRequestEntry, binary("patient") + binary("organization")
)
"""Each organization's latest access request to a patient, the only one that can be open."""
SIGNED_REQUEST: Final = Table(
    "signed-request/", CaseEntry, binary("hospital") + uint64("deadline") + binary("request")
)
"""Undecided signed requests, by the patient's hospital and the time at which they end."""
TRANSFER_FROM: Final = Table(
    "transfer-from/", TransferEntry, binary("hospital") + uint64("time") + binary("consent")
)
"""Transfers, by the sending hospital and the time at which they were made."""
TRANSFER_TO: Final = Table(
    "transfer-to/", TransferEntry, binary("receiver") + uint64("end") + binary("consent")
)
"""Transfers, by the receiver and the time at which they expire."""
TRANSFER_COUNT: Final = Table("transfer-count/", TransferCountEntry, binary("clinician"))
"""The number of each clinician's transfers in a day."""
ACCESS: Final = Table("access/", AccessEntry, binary("access"))
"""The access log. Each patient's accesses are in chronological order."""
DISPUTE: Final = Table("access-dispute/", DisputeEntry, binary("access"))
"""Disputed accesses and their resolutions."""
DISPUTE_OPEN: Final = Table(
    "dispute-open/", DisputedEntry, binary("resolver") + uint64("time") + binary("access")
)
"""Unresolved disputes, by the hospital that must resolve them. Those that the patient's hospital
may not resolve are listed under an all-zero id, for other members' auditors to resolve."""
LOCAL_LOG: Final = Table("local-log/", LocalLogEntry, binary("organization"))
"""The last hash and the count of the committed lines of each organization's local log. A replica's
number follows the organization's ID."""
READER: Final = Table("reader/", ReaderEntry, binary("patient") + binary("reader"))
"""The names of the people who read a patient's records, encrypted for the patient."""
STAFF_ACCESS: Final = Table(
    "staff-access/", StaffAccessEntry, binary("organization") + uint64("number")
)
"""The latest accesses by an organization's staff (one million by default), oldest first."""
STAFF_ACCESSES: Final = Table("staff-accesses/", StaffAccessesEntry, binary("organization"))
"""The total number of accesses by each organization's staff."""
