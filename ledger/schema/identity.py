"""Organizations and principals, their keys and suspensions."""

from typing import Annotated, Final, Literal, TypeAlias

from msgspec import Meta

from chain.codec import Record
from chain.genesis import MEMBERS_MAX, NodeEntry, Parameters
from chain.keys import EncryptionKey
from chain.types import (
    CategoryId,
    Hash,
    MemberId,
    Milliseconds,
    PrincipalId,
    PrincipalKind,
    PublicKey,
    Role,
)
from chain.validators import Validators
from ledger.schema.table import (
    SINGLETON,
    Table,
    binary,
    text,
)

StaffKind = Literal["administrator", "clinician", "device", "service", "auditor"]
"""Kinds that an administrator enrols. Patients are registered, and appoint proxies."""

LeasedKind = Literal["administrator", "auditor", "clinician"]
"""Kinds of staff who are people, and can sign in with their organization's identity provider."""
LeasedKinds = Annotated[tuple[LeasedKind, ...], Meta(max_length=3)]
"""Distinct and sorted."""


class PrincipalEnrol(Record, frozen=True, tag="principal.enrol"):
    """An administrator enrols a person, a device or a service of its own organization."""

    principal: PrincipalId
    kind: StaffKind
    signing_key: PublicKey
    encryption_key: EncryptionKey


class KeyRotate(Record, frozen=True, tag="key.rotate"):
    """Replaces a principal's signing key, encryption key or both.

    Signed by the principal with a current key, or by an administrator of its organization. Who
    replaces their own signing key co-signs with the new one, so that they cannot lock themselves
    out. The old signing keys stay valid until block time + `overlap_ms`.
    """

    principal: PrincipalId
    signing_key: PublicKey | None
    encryption_key: EncryptionKey | None
    overlap_ms: Milliseconds


class OrganizationRekey(Record, frozen=True, tag="organization.rekey"):
    """An administrator replaces the encryption key of their organization. All epochs of category
    keys end, now and again at block time + `overlap_ms`."""

    encryption_key: EncryptionKey
    overlap_ms: Milliseconds


class LeaseDelegate(Record, frozen=True, tag="lease.delegate"):
    """An administrator lets a service lease keys to staff of these `kinds`, and of no others."""

    service: PrincipalId
    kinds: LeasedKinds


class KeyLease(Record, frozen=True, tag="key.lease"):
    """A service has a signing key of one of the staff count until `valid_until_ms`, but for at
    most `ledger.identity.leases.LEASE_MS_MAX`. The first lease enrols the principal; one that ends in the
    past withdraws the key."""

    principal: PrincipalId
    kind: LeasedKind
    signing_key: PublicKey
    valid_until_ms: Milliseconds


class PatientRegister(Record, frozen=True, tag="patient.register"):
    """A hospital or clinic registers a patient under a random id: with both keys, and then the
    patient co-signs, or with none until `patient.activate`.

    `category` becomes the patient's general category, epoch 0, with the registering organization
    as an author; `seals` is the attachment in which its key is sealed.
    """

    patient: PrincipalId
    signing_key: PublicKey | None
    encryption_key: EncryptionKey | None
    category: CategoryId
    seals: Hash


IdentityAction: TypeAlias = (
    PrincipalEnrol | KeyRotate | OrganizationRekey | LeaseDelegate | KeyLease | PatientRegister
)
"""Every kind of action of this module."""


SIGNING_KEYS_MAX: Final = 4
"""Signing keys of one principal that are valid at the same time: the newest, and old ones in their
overlap."""


class OrganizationEntry(Record, frozen=True):
    """A member of the consortium. Keys for the whole organization are sealed to
    `encryption_key`."""

    id: MemberId
    name: Annotated[str, Meta(min_length=1, max_length=128)]
    role: Role
    encryption_key: EncryptionKey
    node: NodeEntry | None


class OwnerEntry(Record, frozen=True):
    """The organization whose `organization_owner` the key names."""

    organization: MemberId


class ValidKey(Record, frozen=True):
    """A signing key: valid while block time < `valid_until_ms`; without an end where that is
    None."""

    public_key: PublicKey
    valid_until_ms: Milliseconds | None


class PrincipalEntry(Record, frozen=True):
    """A person, device or service. A patient's `organization` is the one that registered them.
    A patient has no keys until their own device has made some.

    `signing_keys` are oldest first; the last one has no end, unless all are leased.
    """

    organization: MemberId
    kind: PrincipalKind
    signing_keys: Annotated[tuple[ValidKey, ...], Meta(max_length=SIGNING_KEYS_MAX)]
    encryption_key: EncryptionKey | None

    @property
    def leased(self) -> bool:
        """True for staff who sign in with their organization's identity provider."""
        return any(key.valid_until_ms is not None for key in self.signing_keys[-1:])


class StaffEntry(Record, frozen=True):
    """The principal in the key is one of the staff of the organization in the key."""

    kind: PrincipalKind


class DelegationEntry(Record, frozen=True):
    """The kinds of staff to whom a service may lease keys."""

    kinds: LeasedKinds


class Rekeying(Record, frozen=True):
    """When a member replaced its encryption key or left, and when the overlap ends."""

    organization: MemberId
    replaced_ms: Milliseconds
    overlap_until_ms: Milliseconds


class RekeyingsEntry(Record, frozen=True):
    """The last `Rekeying` of each member that has made one, oldest first."""

    members: Annotated[tuple[Rekeying, ...], Meta(max_length=MEMBERS_MAX)]

    def of(self, member: str) -> Rekeying | None:
        """That of `member`."""
        return next((each for each in self.members if each.organization == member), None)

    def fresh_after_ms(self, at_ms: int) -> int:
        """At block time `at_ms`, only epochs that were opened after this time are current; 0 if no
        member has replaced its key."""
        latest_ms = 0
        for each in self.members:
            over = each.overlap_until_ms <= at_ms
            latest_ms = max(latest_ms, each.overlap_until_ms if over else each.replaced_ms)
        return latest_ms


class SuspensionEntry(Record, frozen=True):
    """An organization or a principal is suspended."""

    since_ms: Milliseconds


PARAMETERS: Final = Table("parameters", Parameters, SINGLETON)
"""The limits, timeouts and rules version for the next height."""
VALIDATOR_SET: Final = Table("validators", Validators, SINGLETON)
"""The validators for the next height."""
ORGANIZATION: Final = Table("organization/", OrganizationEntry, text("member"))
"""Current and former members."""
OWNER: Final = Table("organization-owner/", OwnerEntry, binary("organization"))
"""The member id for each owner id."""
REKEYINGS: Final = Table("rekeyings", RekeyingsEntry, SINGLETON)
"""The times at which members replaced their encryption keys or left."""
PRINCIPAL: Final = Table("principal/", PrincipalEntry, binary("principal"))
"""People, devices and services, with their public keys."""
STAFF: Final = Table("staff/", StaffEntry, binary("organization") + binary("principal"))
"""Each organization's staff, devices and services."""
DELEGATION: Final = Table("delegation/", DelegationEntry, binary("service"))
"""The kinds of staff that each service may lease keys to."""
SUSPENSION: Final = Table("suspension/", SuspensionEntry, binary("organization or principal"))
"""Suspended organizations and principals."""
