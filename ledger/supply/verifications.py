"""Rules for verification requests, which ask a manufacturer whether goods are genuine.

The goods are named as on their label, and need not be known. Their GTIN determines the
manufacturer. A regulator can also answer its own request, which is how it ends a dispute.
"""

from collections.abc import Mapping
from hashlib import sha256
from typing import Final

from msgspec.structs import replace

from chain.errors import Rejected
from ledger.authority import is_regulator
from ledger.ids import organization_owner
from ledger.request import Request
from ledger.schema.goods import NumberEntry
from ledger.schema.quality import (
    VERIFICATION,
    VERIFICATION_OPEN,
    SuspectReport,
    VerificationEntry,
    VerificationRequest,
    VerificationRespond,
)
from ledger.schema.supply_fields import SuspectReason, Verdict
from ledger.succession import acting_for, check_not_former, former_member
from ledger.supply.roles import QUALITY_KINDS, manufacturer_of
from ledger.supply.suspects import clear, save_report

_REPORTED: Final[Mapping[Verdict, SuspectReason]] = frozendict(
    {"suspect": "other", "counterfeit": "counterfeit"}
)
"""The verdicts that are also suspect reports, and the reasons of those reports."""
_REPORT_ID_BYTES: Final = 16


def request_verification(request: Request, action: VerificationRequest) -> None:
    """Records a request, and lists it for the member that must answer it."""
    state, now_ms = request.state, request.block.timestamp_ms
    if VERIFICATION.get(state, action.verification) is not None:
        raise Rejected("verification.exists", "verification")
    verifier = _verifier(request, action.item)
    entry = VerificationEntry(
        organization=request.member,
        manufacturer=verifier,
        item=action.item,
        lot=action.lot,
        requested_ms=now_ms,
        verdict=None,
        responded_ms=None,
        note=None,
    )
    VERIFICATION.put(state, action.verification, entry=entry)
    owner = organization_owner(verifier)
    VERIFICATION_OPEN.put(state, owner, now_ms, action.verification, entry=NumberEntry(0))


def _verifier(request: Request, item: str) -> str:
    """Returns the manufacturer of `item`. If no current member makes it, a regulator asks itself,
    because nobody else could declare it genuine."""
    manufacturer = manufacturer_of(request.state, item)
    is_absent = manufacturer is None or former_member(request.state, manufacturer) is not None
    if is_absent and is_regulator(request):
        return request.member
    if manufacturer is None:
        raise Rejected("verification.no_manufacturer", "item")
    check_not_former(request.state, manufacturer, "item")
    return manufacturer


def respond(request: Request, action: VerificationRespond) -> None:
    """Records the response to a request, and opens or closes suspect reports accordingly."""
    state = request.state
    entry = VERIFICATION.get(state, action.verification)
    if entry is None:
        raise Rejected("verification.unknown", "verification")
    is_asked = request.member == acting_for(state, entry.manufacturer)
    is_regulators_own = request.member == entry.organization and is_regulator(request)
    if not (is_asked or is_regulators_own):
        raise Rejected("verification.not_permitted", "verification")
    if entry.verdict is not None:
        raise Rejected("verification.answered", "verification")
    answer = replace(
        entry,
        manufacturer=request.member,
        verdict=action.verdict,
        responded_ms=request.block.timestamp_ms,
        note=action.note,
    )
    VERIFICATION.put(state, action.verification, entry=answer)
    owner = organization_owner(entry.manufacturer)
    VERIFICATION_OPEN.put(state, owner, entry.requested_ms, action.verification, entry=None)
    if action.verdict in _REPORTED:
        report = report_id(action.verification)
        save_report(request, SuspectReport(report, entry.item, _REPORTED[action.verdict], None))
    elif action.verdict == "genuine" and _may_clear(request, entry.item):
        clear(request, entry.item)


def report_id(verification: bytes) -> bytes:
    """Returns the ID of the suspect report that a negative response to a request makes."""
    return sha256(b"verdict on a suspect item" + verification).digest()[:_REPORT_ID_BYTES]


def _may_clear(request: Request, item: str) -> bool:
    """Returns True if the sender's verdict `genuine` closes the reports about `item`."""
    if request.principal.kind not in QUALITY_KINDS:
        return False  # A service only looks up the serial number, which a copy has too.
    # The product may have gone to another manufacturer since the request.
    return is_regulator(request) or manufacturer_of(request.state, item) in {None, request.member}
