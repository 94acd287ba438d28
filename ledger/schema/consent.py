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
from ledger.schema.encoding import entry_codec, time_bytes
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


APPOINTMENT: Final = entry_codec(AppointmentEntry, "appointment")
PROXY_FOR: Final = entry_codec(ProxyForEntry, "proxy_for")
CONSENT: Final = entry_codec(ConsentEntry, "consent")
CONSENTS: Final = entry_codec(ConsentsEntry, "consents")
REQUEST: Final = entry_codec(RequestEntry, "request")
DISPUTE: Final = entry_codec(DisputeEntry, "dispute")
ACCESS: Final = entry_codec(AccessEntry, "access")
LOCAL_LOG: Final = entry_codec(LocalLogEntry, "local_log")
READER: Final = entry_codec(ReaderEntry, "reader")
DISPUTED: Final = entry_codec(DisputedEntry, "disputed")
STAFF_ACCESS: Final = entry_codec(StaffAccessEntry, "staff_access")
STAFF_ACCESSES: Final = entry_codec(StaffAccessesEntry, "staff_accesses")
PROXY_PREFIX: Final = b"proxy/"
PROXY_FOR_PREFIX: Final = b"proxy-for/"
CONSENT_PREFIX: Final = b"consent/"
CONSENTS_IN_FORCE_PREFIX: Final = b"consents-in-force/"
ACCESS_REQUEST_PREFIX: Final = b"access-request/"
ACCESS_PREFIX: Final = b"access/"
ACCESS_DISPUTE_PREFIX: Final = b"access-dispute/"
LOCAL_LOG_PREFIX: Final = b"local-log/"
READER_PREFIX: Final = b"reader/"
DISPUTE_OPEN_PREFIX: Final = b"dispute-open/"
STAFF_ACCESS_PREFIX: Final = b"staff-access/"
STAFF_ACCESSES_PREFIX: Final = b"staff-accesses/"


def proxy_key(patient: bytes, proxy: bytes) -> bytes:
    """The key of an appointment."""
    return b"".join((PROXY_PREFIX, patient, proxy))


def proxy_for_key(proxy: bytes, patient: bytes) -> bytes:
    """The key that lists an appointment under its proxy."""
    return b"".join((PROXY_FOR_PREFIX, proxy, patient))


def consent_key(consent: bytes) -> bytes:
    """The key of a consent."""
    return CONSENT_PREFIX + consent


def consents_in_force_key(patient: bytes, grantee: bytes) -> bytes:
    """The key of the list of a patient's consents in force for a grantee."""
    return b"".join((CONSENTS_IN_FORCE_PREFIX, patient, grantee))


def access_request_key(request: bytes) -> bytes:
    """The key of a request for access."""
    return ACCESS_REQUEST_PREFIX + request


def access_key(access: bytes) -> bytes:
    """The key of a logged access."""
    return ACCESS_PREFIX + access


def access_dispute_key(access: bytes) -> bytes:
    """The key of the dispute about an access."""
    return ACCESS_DISPUTE_PREFIX + access


def reader_key(patient: bytes, reader: bytes) -> bytes:
    """The key of the name of somebody who has read a patient's data."""
    return b"".join((READER_PREFIX, patient, reader))


def dispute_open_key(resolver: bytes, disputed_ms: int, access: bytes) -> bytes:
    """The key of a dispute that an organization has to answer, or (`authority.OUTSIDERS`) somebody
    else."""
    return b"".join((DISPUTE_OPEN_PREFIX, resolver, time_bytes(disputed_ms), access))


def staff_access_key(organization: bytes, number: int) -> bytes:
    """The key of an access by an organization's staff."""
    return b"".join((STAFF_ACCESS_PREFIX, organization, time_bytes(number)))


def staff_accesses_key(organization: bytes) -> bytes:
    """The key of the number of accesses by an organization's staff."""
    return STAFF_ACCESSES_PREFIX + organization


def local_log_key(organization: bytes) -> bytes:
    """The key of the head of an organization's local log."""
    return LOCAL_LOG_PREFIX + organization
