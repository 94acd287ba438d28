"""Describes who uses a repository, whichever protocol they use."""

from dataclasses import dataclass

from gateway.fhir.outcome import problem
from gateway.records.permissions import Requester
from node.api.auth.access import AnyScope, Scope
from node.api.auth.fhir_scopes import FhirNeed


@dataclass(frozen=True, slots=True)
class Caller:
    """Who reads or writes, what they may do, and what they have declared about their request."""

    requester: Requester
    is_service: bool
    scopes: frozenset[AnyScope] = frozenset()
    base: str = ""
    """The FHIR base URL at which the caller reaches this gateway, if any."""
    idempotency_key: str | None = None
    """A write that is repeated with the same key stores nothing new."""
    batch: bytes | None = None
    """During a batch with an idempotency key, the digest of all its writes."""
    expected_patient: str | None = None
    """If set, the pseudonym of the only patient whose records may be written."""
    is_correcting: bool = False
    """Whether updates of a Patient are deliberate corrections of the person's details."""
    is_lenient: bool = False
    """Whether searches ignore unknown parameters."""
    wants_demo_wallets: bool = False
    """Whether new patients get keys on a test network."""
    wants_persons: bool = False
    """Whether the entries of a Bundle say whom each Patient describes."""

    @property
    def is_privacy_officer(self) -> bool:
        return Scope.LEDGER_AUDIT in self.scopes

    def may(self, permissions: str, resource_type: str) -> bool:
        """Returns whether the scopes grant `permissions`, such as `rs`, on `resource_type`."""
        return FhirNeed(permissions, resource_type).met(self.scopes, None)

    def require(self, permissions: str, resource_type: str, expression: str) -> None:
        """Raises `FhirProblem` (403) at the error location `expression` unless the caller's scopes
        grant `permissions`, such as `rs`, on `resource_type`."""
        if not self.may(permissions, resource_type):
            level = "patient" if self.requester.is_app else "system"
            raise problem(
                403,
                "auth.scope",
                "the token's scopes do not allow this request",
                expression,
                fix=f"request the scope {level}/{resource_type}.{permissions}",
            )
