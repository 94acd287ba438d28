"""Token scopes, and the scopes that each kind of principal can get at this node.

These rules are complete: anything that they do not grant is denied.
"""

from collections.abc import Collection
from dataclasses import dataclass, field
from enum import Enum
from typing import Final, TypeAlias, get_args

from chain.types import PrincipalKind
from ledger.access.decision import READER_KINDS
from ledger.authority import PRIVACY_OFFICER_KINDS
from ledger.schema.fields import RESEARCH
from ledger.schema.identity import PrincipalEntry, StaffKind
from node.api.auth.fhir_scopes import (
    FHIR_ALL,
    FHIR_AUDIT,
    FHIR_WRITE,
    FhirNeed,
    FhirScope,
    granted_part,
)
from node.api.auth.registered_keys import RegisteredKey


class Scope(Enum):
    """A permission granted to a token (RFC 6749 §3.3)."""

    LEDGER_READ = "ledger.read"
    """The scope for the services and administrators of the node's member or a regulator: read all
    that nodes store, including who is treated by whom. Content stays encrypted."""
    ORGANIZATION_READ = "organization.read"
    """The token scope for listing the staff and open tasks of the caller's organization, and for
    copying the chain if that organization has a node."""
    LEDGER_COMMON = "ledger.common"
    """The token scope for reading data that concerns no patient: goods, proposals and node
    status."""
    LEDGER_SUBMIT = "ledger.submit"
    """The token scope for submitting transactions and attachments, and checking the status of one's
    own transactions."""
    LEDGER_AUDIT = "ledger.audit"
    """The token scope for reading an organization's break-glass, disputed and other accesses."""
    RECORDS_READ = "records.read"
    """The token scope for reading the ledger's entries about the caller, and about patients whom
    the caller may see (`node.api.auth.visibility`)."""
    EPCIS_CAPTURE = "system/epcis.capture"
    """The token scope for recording EPCIS events through the gateway, as its organization."""
    EPCIS_QUERY = "system/epcis.query"
    """The token scope for querying the EPCIS events that the gateway's organization may read."""
    NODE_OPERATE = "node.operate"
    """The token scope with which a member's administrators and services manage its node."""


AnyScope: TypeAlias = Scope | FhirScope


@dataclass(frozen=True, slots=True)
class Access:
    """Who may call a route: anyone if it is `public`, or else a caller whose token has one of
    `scopes`, or has the FHIR permissions that `fhir` requires. Patients' apps are admitted only if
    `apps` is set, and services whose only purpose is research only if `research` is set."""

    scopes: frozenset[Scope] = field(default_factory=frozenset)
    public: bool = False
    fhir: FhirNeed | None = None
    apps: bool = False
    research: bool = False

    def admits(self, held: Collection[AnyScope], resource_type: str | None) -> bool:
        """Returns whether a token with the scopes `held` may call the route. `resource_type` is the
        FHIR resource type in the request's URL, if any."""
        if self.fhir is not None and self.fhir.met(held, resource_type):
            return True
        return any(scope in self.scopes for scope in held)

    def scope_names(self, resource_type: str | None = None) -> list[str]:
        """Returns the names of the scopes that would each grant access to this route."""
        named = sorted(scope.value for scope in self.scopes)
        return named if self.fhir is None else [*named, *self.fhir.scope_names(resource_type)]


PUBLIC: Final = Access(public=True)


def scoped(*scopes: Scope) -> Access:
    """Returns an access rule that admits tokens with at least one of `scopes`."""
    assert scopes, "an access rule needs at least one scope"
    return Access(frozenset(scopes))


def fhir(permissions: str, resource_type: str | None = None, *, apps: bool = False) -> Access:
    """Returns an access rule that requires FHIR `permissions`, such as `rs` for read and search,
    for the resource type in the URL or else `resource_type`. If `permissions` is empty, any FHIR
    scope is sufficient. With `apps`, the rule also admits patients' apps."""
    return Access(fhir=FhirNeed(permissions, resource_type), apps=apps)


ANY_TOKEN: Final = scoped(*Scope)
COMMON_DATA: Final = scoped(Scope.LEDGER_COMMON)
SUBMITTERS: Final = scoped(Scope.LEDGER_SUBMIT)
PATIENT_DATA: Final = scoped(Scope.LEDGER_READ, Scope.RECORDS_READ)
"""The access rule for patient routes. Handlers must check that the caller may see the patient."""

_STAFF: Final = frozenset({Scope.LEDGER_COMMON, Scope.RECORDS_READ, Scope.LEDGER_SUBMIT})
SCOPES_OF_KIND: Final[dict[PrincipalKind, frozenset[Scope]]] = {
    "administrator": _STAFF | {Scope.ORGANIZATION_READ},
    "service": _STAFF | {Scope.ORGANIZATION_READ},
    "clinician": _STAFF,
    "auditor": _STAFF | {Scope.LEDGER_AUDIT},
    "device": frozenset({Scope.LEDGER_SUBMIT}),
    "patient": frozenset({Scope.LEDGER_SUBMIT, Scope.RECORDS_READ}),
    "proxy": frozenset({Scope.LEDGER_SUBMIT, Scope.RECORDS_READ}),
    "app": frozenset(),
}
"""The scopes that each kind of principal can get at any node."""

OPERATORS: Final = frozenset({"administrator", "service"})
EPCIS_SCOPES_OF_KIND: Final[dict[PrincipalKind, frozenset[Scope]]] = {
    "administrator": frozenset({Scope.EPCIS_CAPTURE, Scope.EPCIS_QUERY}),
    "service": frozenset({Scope.EPCIS_CAPTURE, Scope.EPCIS_QUERY}),
    "clinician": frozenset({Scope.EPCIS_CAPTURE, Scope.EPCIS_QUERY}),
    "device": frozenset({Scope.EPCIS_CAPTURE}),
    "auditor": frozenset({Scope.EPCIS_QUERY}),
}
"""The EPCIS scopes that each kind of principal can get, only at their own organization's node."""
REGISTRABLE_KINDS: Final = frozenset(get_args(StaffKind))
"""The kinds of staff for whom an operator can register keys. Patients must use their own keys."""
FHIR_KINDS: Final = frozenset(READER_KINDS)
"""The kinds of principals that can read records, and so can use their organization's FHIR API."""


def scopes_of(
    kind: PrincipalKind, member: str, node_member: str, *, regulator: bool = False
) -> frozenset[AnyScope]:
    """Returns all scopes that a principal of `member` can get at the node of `node_member`.
    `regulator` says whether `member` is one."""
    scopes: frozenset[AnyScope] = SCOPES_OF_KIND.get(kind, frozenset())
    if kind in OPERATORS and (regulator or member == node_member):
        scopes |= {Scope.LEDGER_READ}
    if member != node_member:
        return scopes
    scopes |= EPCIS_SCOPES_OF_KIND.get(kind, frozenset())
    if kind in OPERATORS:
        scopes |= {Scope.NODE_OPERATE}
    if kind in FHIR_KINDS:
        scopes |= FHIR_ALL
    if kind in PRIVACY_OFFICER_KINDS:
        scopes |= FHIR_AUDIT
    return scopes


def is_for_research(entry: PrincipalEntry) -> bool:
    """Returns whether `entry` is a service whose only purpose is research. It can only export,
    because other routes would show it the IDs that a research export replaces."""
    return entry.purposes == (RESEARCH,)


def withheld_from(entry: PrincipalEntry) -> frozenset[AnyScope]:
    """Returns the scopes of its kind that a service does not get because it lacks TREAT. A service
    with other purposes only reads. One with none, such as a warehouse system, has no records."""
    if entry.has_purpose("TREAT"):
        return frozenset()
    changing: frozenset[AnyScope] = frozenset({FHIR_WRITE, Scope.EPCIS_CAPTURE, Scope.NODE_OPERATE})
    if is_for_research(entry):
        return changing | frozenset(Scope)
    return changing if entry.purposes else FHIR_ALL


def narrowed(allowed: frozenset[AnyScope], requested: Collection[str]) -> frozenset[AnyScope]:
    """Returns those of the `requested` token scopes that the `allowed` scopes cover."""
    fixed = {scope for scope in allowed if scope.value in requested and isinstance(scope, Scope)}
    allowed_scopes = [scope for scope in allowed if isinstance(scope, FhirScope)]
    return frozenset(
        fixed | {part for text in requested for part in granted_part(text, allowed_scopes)}
    )


@dataclass(frozen=True, slots=True)
class KnownPrincipal:
    """A principal as the API sees it when authenticating a request. `keys` are its valid signing
    keys on the ledger, and `registered` the keys that this node's operator has added for it.
    `scopes` are all that it can get at this node."""

    principal: bytes
    kind: PrincipalKind
    member: str
    scopes: frozenset[AnyScope]
    keys: tuple[bytes, ...]
    registered: tuple[RegisteredKey, ...] = ()
    withheld: frozenset[AnyScope] = frozenset()
    is_for_research: bool = False

    def accepts(self, credential: bytes) -> bool:
        """Returns whether `credential` is one of this principal's valid ledger keys, or the
        fingerprint of one of its registered keys."""
        return credential in self.keys or any(
            key.fingerprint == credential for key in self.registered
        )


Party: TypeAlias = bytes | str
"""The account that the node's resource limits are charged to: either a principal of the node's own
organization, or another member with all of its principals."""


def party_of(known: KnownPrincipal, node_member: str) -> Party:
    """Returns the ID under which the principal `known` counts toward this node's per-client limits:
    its own ID if it belongs to `node_member`, the member that runs this node, and otherwise its
    member's ID, so that another member's principals share one allowance."""
    return known.principal if known.member == node_member else known.member


@dataclass(frozen=True, slots=True)
class Caller:
    """The authenticated caller of one request. `credential` identifies the key with which it signed
    in, or an app's connection. `consent` is the ID of the one consent under which an app reads."""

    principal: bytes
    party: Party
    kind: PrincipalKind
    member: str
    scopes: frozenset[AnyScope]
    token_digest: bytes
    credential: bytes
    consent: bytes | None = None
    is_for_research: bool = False

    def may(self, scope: Scope) -> bool:
        return scope in self.scopes
