"""Builders for the consents that staff record: at the desk, and for a transfer."""

from msgspec.structs import replace

from chain.block import OK
from chain.genesis import Parameters
from ledger.ids import emergency_summary, restricted_category
from ledger.schema.consent import ACCESS_REQUEST, AccessRequest, ConsentGrant
from ledger.state import decoded
from tests.ledger.consent_harness import case_of, consent_of, grant, request
from tests.ledger.harness import Harness, digest, opening, person, put, record_of, registration

CHART = record_of("otto", "chart")


def with_otto(transfer_days: int = 14) -> Harness:
    """Returns a ledger on which Otto has no keys, and Anna has. Both are patients of hospital A."""
    harness = Harness(Parameters(transfer_days=transfer_days))
    otto = person("otto")
    categories = (opening(otto, emergency_summary(otto)), opening(otto, restricted_category(otto)))
    assert harness.submit("gateway-a", registration("otto"), *categories, put(CHART)) == OK
    assert harness.register("anna") == OK
    return harness


def signed(name: str = "form", patient: str = "otto", until_ms: int | None = None) -> AccessRequest:
    return replace(request(name, patient, until_ms=until_ms), signed=True)


def approval(
    harness: Harness, name: str = "form", patient: str = "otto", to: str = "hospital-b"
) -> ConsentGrant:
    """Builds the consent that permits the request `name` on its own terms."""
    entry = ACCESS_REQUEST.get(decoded(harness.state), case_of(patient, name))
    consent = consent_of(patient, to, name)
    action = grant(consent, purposes=("TREAT",), until_ms=entry.valid_until_ms)
    return replace(action, request=case_of(patient, name))


def transfer(
    name: str = "transfer",
    patient: str = "otto",
    to: str = "hospital-b",
    until_ms: int | None = None,
) -> ConsentGrant:
    action = grant(consent_of(patient, to, name), purposes=("TREAT",), until_ms=until_ms)
    return replace(action, reason=digest(f"why {name}"))
