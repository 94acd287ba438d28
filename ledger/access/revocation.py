"""Ends a consent, for the rules of both consents and proxies."""

from msgspec.structs import replace

from ledger.ids import grantee_of, owner_of
from ledger.request import Request
from ledger.schema.consent import ACTIVE_CONSENTS, CONSENT, ConsentEntry, ConsentsEntry


def end_consent(request: Request, consent: bytes, entry: ConsentEntry) -> None:
    """Marks a consent as revoked by the sender. The caller retires the keys that it covered."""
    revoked = replace(entry, revoked_by=request.sender, revoked_ms=request.block.timestamp_ms)
    CONSENT.put(request.state, consent, entry=revoked)
    key = ACTIVE_CONSENTS.key(owner_of(consent), grantee_of(consent))
    listed = request.state.read(key, ACTIVE_CONSENTS)
    kept = () if listed is None else tuple(other for other in listed.consents if other != consent)
    request.state.write(key, ACTIVE_CONSENTS, ConsentsEntry(kept) if kept else None)
