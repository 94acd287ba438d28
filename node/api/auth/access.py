"""Permissions: the scopes, and which of them a kind of principal can get at this node.

This is the complete rule. Whatever it does not name is denied.
"""

from collections.abc import Collection
from dataclasses import dataclass, field
from enum import Enum
from typing import Final, TypeAlias, get_args

from chain.types import PrincipalKind
from ledger.access.decision import READER_KINDS
from ledger.authority import PRIVACY_OFFICER_KINDS
from ledger.schema.identity import StaffKind
from node.api.auth.fhir_scopes import FHIR_ALL, FHIR_AUDIT, FhirNeed, FhirScope, granted_part
from node.api.auth.registered_keys import RegisteredKey


class Scope(Enum):
    """What a token allows (RFC 6749 §3.3)."""

    LEDGER_READ = "ledger.read"
    """Everything that every member's node holds, also who is treated by whom; content stays sealed.
    For services and administrators."""
    LEDGER_COMMON = "ledger.common"
    """What is about no patient: goods, proposals, where the node stands."""
    LEDGER_SUBMIT = "ledger.submit"
    """Submit signed transactions and their attachments, and read the status of one's own."""
    LEDGER_AUDIT = "ledger.audit"
    """What an organization's privacy officers have to judge, and what its staff has read."""
    RECORDS_READ = "records.read"
    """What the ledger has about the caller, and about patients of whom the caller may know
    (`node.api.auth.visibility`)."""
    EPCIS_CAPTURE = "system/epcis.capture"
    """Capture EPCIS events with the gateway, for its organization."""
    EPCIS_QUERY = "system/epcis.query"
    """Query the gateway for EPCIS events that its organization may read."""
    NODE_OPERATE = "node.operate"
    """Inspect this node and its connections; for its own organization's staff only."""


AnyScope: TypeAlias = Scope | FhirScope


@dataclass(frozen=True, slots=True)
class Access:
    """Who may use a route: anyone, a token with any one of `scopes`, or one whose FHIR scopes meet
    `fhir`."""

    scopes: frozenset[Scope] = field(default_factory=frozenset)
    public: bool = False
    fhir: FhirNeed | None = None

    def admits(self, held: Collection[AnyScope], resource_type: str | None) -> bool:
        """True where `held` is enough; `resource_type` is the one that the path names."""
        if self.fhir is not None and self.fhir.met(held, resource_type):
            return True
        return any(scope in self.scopes for scope in held)

    def spellings(self, resource_type: str | None = None) -> list[str]:
        """Scopes to ask for, any one of which is enough."""
        named = sorted(scope.value for scope in self.scopes)
        return named if self.fhir is None else [*named, *self.fhir.spellings(resource_type)]


PUBLIC: Final = Access(public=True)


def scoped(*scopes: Scope) -> Access:
    """Open to a token that has at least one of `scopes`."""
    assert scopes, "a route names who may call it"
    return Access(frozenset(scopes))


def fhir(permissions: str, resource_type: str | None = None) -> Access:
    """Open to a token whose FHIR scopes have all of `permissions` (letters of "cruds") for the
    type that the path names, or for `resource_type`; with none, to any FHIR scope."""
    return Access(fhir=FhirNeed(permissions, resource_type))


ANY_TOKEN: Final = scoped(*Scope)
COMMON_DATA: Final = scoped(Scope.LEDGER_COMMON)
SUBMITTERS: Final = scoped(Scope.LEDGER_SUBMIT)
PATIENT_DATA: Final = scoped(Scope.LEDGER_READ, Scope.RECORDS_READ)
"""Not sufficient alone: the handler must also check the patient with `node.api.auth.visibility`."""

_SOFTWARE: Final = frozenset({Scope.LEDGER_READ, Scope.LEDGER_COMMON, Scope.LEDGER_SUBMIT})
_STAFF: Final = frozenset({Scope.LEDGER_COMMON, Scope.RECORDS_READ, Scope.LEDGER_SUBMIT})
SCOPES_OF_KIND: Final[dict[PrincipalKind, frozenset[Scope]]] = {
    "administrator": _SOFTWARE,
    "service": _SOFTWARE,
    "clinician": _STAFF,
    "auditor": _STAFF | {Scope.LEDGER_AUDIT},
    "device": frozenset({Scope.LEDGER_SUBMIT}),
    "patient": frozenset({Scope.LEDGER_SUBMIT, Scope.RECORDS_READ}),
    "proxy": frozenset({Scope.LEDGER_SUBMIT, Scope.RECORDS_READ}),
}
"""For whom a proxy may act depends on appointments: see `node.api.auth.visibility`."""

OPERATORS: Final = frozenset({"administrator", "service"})
EPCIS_SCOPES_OF_KIND: Final[dict[PrincipalKind, frozenset[Scope]]] = {
    "administrator": frozenset({Scope.EPCIS_CAPTURE, Scope.EPCIS_QUERY}),
    "service": frozenset({Scope.EPCIS_CAPTURE, Scope.EPCIS_QUERY}),
    "clinician": frozenset({Scope.EPCIS_CAPTURE, Scope.EPCIS_QUERY}),
    "device": frozenset({Scope.EPCIS_CAPTURE}),
    "auditor": frozenset({Scope.EPCIS_QUERY}),
}
"""At the gateway of the principal's own organization."""
REGISTRABLE_KINDS: Final = frozenset(get_args(StaffKind))
"""For whom an operator can register keys: its own organization's staff. Only patients' own keys are
accepted for them."""
FHIR_KINDS: Final = frozenset(READER_KINDS)
"""Who can read and write through the gateway of their own organization: the kinds for which the
ledger can permit a read."""


def scopes_of(kind: PrincipalKind, member: str, node_member: str) -> frozenset[AnyScope]:
    """All scopes that a principal of `member` can get at the node of `node_member`."""
    scopes: frozenset[AnyScope] = SCOPES_OF_KIND.get(kind, frozenset())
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


def narrowed(allowed: frozenset[AnyScope], asked: Collection[str]) -> frozenset[AnyScope]:
    """The scopes in `asked`, spelled as in a token request, that are `allowed`; drops the
    others."""
    fixed = {scope for scope in allowed if scope.value in asked and isinstance(scope, Scope)}
    most = [scope for scope in allowed if isinstance(scope, FhirScope)]
    return frozenset(fixed | {part for text in asked for part in granted_part(text, most)})


@dataclass(frozen=True, slots=True)
class KnownPrincipal:
    """A principal in the state at the tip; `keys` are its signing keys valid now, and `registered`
    those that this node's operator has registered."""

    principal: bytes
    kind: PrincipalKind
    member: str
    keys: tuple[bytes, ...]
    registered: tuple[RegisteredKey, ...] = ()

    def accepts(self, credential: bytes) -> bool:
        """True while `credential` is valid: a signing key, or the fingerprint of a registered
        one."""
        return credential in self.keys or any(
            key.fingerprint == credential for key in self.registered
        )


Party: TypeAlias = bytes | str
"""Who has one share of what the callers of a node use together: a principal of the node's own
member, or another member with all of its principals, however many it enrols."""


def party_of(known: KnownPrincipal, node_member: str) -> Party:
    """Whose share `known` uses at the node of `node_member`."""
    return known.principal if known.member == node_member else known.member


@dataclass(frozen=True, slots=True)
class Caller:
    """The authenticated caller of one request."""

    principal: bytes
    party: Party
    kind: PrincipalKind
    member: str
    scopes: frozenset[AnyScope]
    token_digest: bytes

    def may(self, scope: Scope) -> bool:
        """True if the caller has `scope`."""
        return scope in self.scopes

    def has_fhir_scope(self, permissions: str, resource_type: str) -> bool:
        """True if the caller's FHIR scopes have all of `permissions` for `resource_type`."""
        return FhirNeed(permissions, resource_type).met(self.scopes, None)
