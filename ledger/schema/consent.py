"""Proxies, consents, requests for access, logged accesses and disputes."""

from typing import Annotated, Final, TypeAlias

from msgspec import Meta

from chain.codec import Record
from chain.keys import EncryptionKey
from chain.types import (
    CategoryId,
    Hash,
    MemberId,
    Milliseconds,
    PrincipalId,
    PublicKey,
    RecordId,
    Unsigned,
)
from ledger.schema.fields import (
    ACCESSED_RECORDS_MAX,
    STANDING_KEYS_MAX,
    AccessId,
    BasisKind,
    CaseId,
    Categories,
    Cited,
    ConsentId,
    Deferred,
    Effect,
    Outcome,
    Period,
    Power,
    Purpose,
    Purposes,
    StandingKey,
)
from ledger.schema.table import (
    Table,
    binary,
    uint64,
)


class ProxyKeys(Record, frozen=True):
    """The keys of a proxy who is new to the ledger."""

    signing_key: PublicKey
    encryption_key: EncryptionKey


class ProxyAppoint(Record, frozen=True, tag="proxy.appoint"):
    """The sender, a patient, lets `proxy` act for them; the proxy co-signs.

    With `keys` the proxy is new to the ledger; otherwise it is another patient or somebody's proxy
    already. `powers` and `categories` are the scope; no categories means all. Without a start it
    begins with the block, without an end it lasts until revoked. A `guardian` may object to a
    recovery.
    """

    proxy: PrincipalId
    keys: ProxyKeys | None
    powers: Annotated[tuple[Power, ...], Meta(min_length=1, max_length=4)]
    categories: Categories
    valid_from_ms: Milliseconds | None
    valid_until_ms: Milliseconds | None
    guardian: bool


class ProxyRevoke(Record, frozen=True, tag="proxy.revoke"):
    """The patient or the proxy ends an appointment."""

    patient: PrincipalId
    proxy: PrincipalId


class ConsentGrant(Record, frozen=True, tag="consent.grant"):
    """The patient permits or denies access to the grantee that the id names.

    No purposes or no categories means all of them. Without a start it begins with the block.
    `data_period` restricts it to records whose current version was committed in that period.
    `standing` keys are released with the consent, so that the grantee can read while the author's
    node is down.
    """

    consent: ConsentId
    effect: Effect
    purposes: Purposes
    categories: Categories
    data_period: Period | None
    valid_from_ms: Milliseconds | None
    valid_until_ms: Milliseconds | None
    standing: Annotated[tuple[StandingKey, ...], Meta(max_length=STANDING_KEYS_MAX)]


class ConsentRevoke(Record, frozen=True, tag="consent.revoke"):
    """Ends a consent with this block. If it was a permission, all current epochs of its categories
    end too."""

    consent: ConsentId


class AccessRequest(Record, frozen=True, tag="access.request"):
    """Asks a patient for a consent to the sender's organization, until `valid_until_ms`."""

    request: CaseId
    purposes: Annotated[Purposes, Meta(min_length=1)]
    categories: Categories
    valid_until_ms: Milliseconds | None
    note: Hash | None


class AccessDecide(Record, frozen=True, tag="access.decide"):
    """Answers a request. A permission names a consent, granted in this transaction or before."""

    request: CaseId
    effect: Effect
    consent: ConsentId | None


class AccessLog(Record, frozen=True, tag="access.log"):
    """`actor` is about to read: the sender, or somebody of its organization.

    Names up to 128 `records` of the patient, or everything of one `category` and `author`. `cited`
    is the consent or the emergency, if that is the `basis`.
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


class ReaderIntroduce(Record, frozen=True, tag="reader.introduce"):
    """Tells the patient who made a logged access. `note` is the reader's name, sealed to the
    patient; it holds for all accesses of this reader to the patient's data."""

    access: AccessId
    note: Hash


class AccessDispute(Record, frozen=True, tag="access.dispute"):
    """The patient disputes that a logged access was justified."""

    access: AccessId
    note: Hash | None


class AccessResolve(Record, frozen=True, tag="access.resolve"):
    """A privacy officer of the patient's hospital, or of a regulator, answers a dispute."""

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
    | AccessDispute
    | AccessResolve
)
"""Every kind of action of this module."""


CONSENTS_IN_FORCE_MAX: Final = 256
"""The upper limit of the policy `consents_in_force_max`."""


class AppointmentEntry(Record, frozen=True):
    """A proxy's appointment; in force from `valid_from_ms` until it ends or is revoked."""

    powers: tuple[Power, ...]
    categories: Categories
    valid_from_ms: Milliseconds
    valid_until_ms: Milliseconds | None
    guardian: bool
    appointed_ms: Milliseconds
    revoked_ms: Milliseconds | None


class ProxyForEntry(Record, frozen=True):
    """Points from a proxy to a patient who has appointed them."""

    patient: PrincipalId


class ConsentEntry(Record, frozen=True):
    """A consent as it was granted; `revoked_ms` ends it."""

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

    def in_force(self, at_ms: int) -> bool:
        """True if the consent applies at block time `at_ms`."""
        ended = self.valid_until_ms is not None and self.valid_until_ms <= at_ms
        return self.revoked_ms is None and self.valid_from_ms <= at_ms and not ended


class ConsentsEntry(Record, frozen=True):
    """The consents of one patient for one grantee that are neither revoked nor known to have ended.

    Decisions read this list. Where the entry is absent there is none, which can be proven.
    """

    consents: Annotated[tuple[ConsentId, ...], Meta(max_length=CONSENTS_IN_FORCE_MAX)]


class RequestEntry(Record, frozen=True):
    """A request for access, and the patient's answer."""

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


class DisputeEntry(Record, frozen=True):
    """A disputed access, and the answer.

    `resolver` owes the answer: the patient's hospital, or None if that made the access itself.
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
    """The category key under which accessed content is sealed."""

    category: CategoryId
    author: PrincipalId


class AccessEntry(Record, frozen=True):
    """A logged access. `organization` is None for a patient or a proxy.

    Without `records` it is everything of the one category and author in `contents`; otherwise
    `contents` lists the category keys of the records, each once. `signer` signed for `actor`, at
    the time in the id.
    """

    actor: PrincipalId
    organization: MemberId | None
    signer: PrincipalId
    contents: Annotated[tuple[AccessedContent, ...], Meta(max_length=ACCESSED_RECORDS_MAX)]
    records: Annotated[tuple[RecordId, ...], Meta(max_length=ACCESSED_RECORDS_MAX)]
    purpose: Purpose
    basis: BasisKind
    cited: Cited | None
    deferred: Deferred | None


class DisputedEntry(Record, frozen=True):
    """Points from an index to a disputed access."""

    access: AccessId


class StaffAccessEntry(Record, frozen=True):
    """Points to an access by the staff of an organization, and says whose it was."""

    access: AccessId
    actor: PrincipalId


class StaffAccessesEntry(Record, frozen=True):
    """How many accesses the staff of an organization has made. The last ones are listed under their
    numbers, which count from 0."""

    count: Unsigned


class ReaderEntry(Record, frozen=True):
    """The name of somebody who has read a patient's data, sealed to the patient by the reader's
    organization."""

    organization: MemberId
    note: Hash
    introduced_ms: Milliseconds


class LocalLogEntry(Record, frozen=True):
    """How much of an organization's local log of deferred accesses is committed."""

    head: Hash
    entries: Unsigned


APPOINTMENT: Final = Table("proxy/", AppointmentEntry, binary("patient") + binary("proxy"))
"""Proxy appointments, including ended ones."""
PROXY_FOR: Final = Table("proxy-for/", ProxyForEntry, binary("proxy") + binary("patient"))
"""The patients who have appointed each proxy."""
CONSENT: Final = Table("consent/", ConsentEntry, binary("consent"))
"""Consents, including ended ones."""
ACTIVE_CONSENTS: Final = Table(
    "consents-in-force/", ConsentsEntry, binary("patient") + binary("grantee")
)
"""A patient's active consents for one grantee. Access decisions read this index."""
ACCESS_REQUEST: Final = Table("access-request/", RequestEntry, binary("request"))
"""Access requests and the patients' decisions."""
ACCESS: Final = Table("access/", AccessEntry, binary("access"))
"""The access log. Each patient's accesses are in chronological order."""
DISPUTE: Final = Table("access-dispute/", DisputeEntry, binary("access"))
"""Disputed accesses and their resolutions."""
DISPUTE_OPEN: Final = Table(
    "dispute-open/", DisputedEntry, binary("resolver") + uint64("time") + binary("access")
)
"""Unresolved disputes. The resolver is all zeros (`authority.OUTSIDERS`) if the patient's hospital
cannot resolve the dispute."""
LOCAL_LOG: Final = Table("local-log/", LocalLogEntry, binary("organization"))
"""The committed head of each organization's local log of deferred accesses."""
READER: Final = Table("reader/", ReaderEntry, binary("patient") + binary("reader"))
"""Readers' names, sealed to the patient."""
STAFF_ACCESS: Final = Table(
    "staff-access/", StaffAccessEntry, binary("organization") + uint64("number")
)
"""The latest accesses by an organization's staff (one million by default), oldest first."""
STAFF_ACCESSES: Final = Table("staff-accesses/", StaffAccessesEntry, binary("organization"))
"""The total number of accesses by each organization's staff."""
