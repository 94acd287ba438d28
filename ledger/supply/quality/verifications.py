"""Rules for verification requests, which ask a manufacturer whether a pack is genuine.

The item is named as on its label, by lot if it has no serial number, and need not be on the ledger.
The manufacturer is determined by the GTIN or, for a container, by its contents.
"""

import msgspec

from chain.errors import Rejected
from ledger.authority import is_organization_suspended, is_regulator
from ledger.ids import organization_owner
from ledger.request import Request
from ledger.schema.goods import ItemEntry, NumberEntry
from ledger.schema.identity import ORGANIZATION
from ledger.schema.quality import (
    VERIFICATION,
    VERIFICATION_OPEN,
    VerificationEntry,
    VerificationRequest,
    VerificationRespond,
)
from ledger.succession import acting_for, check_not_former
from ledger.supply.custody import item_of, product_of
from ledger.supply.quality.roles import (
    QUALITY_KINDS,
    check_serial,
    manufacturer_of_item,
)
from ledger.supply.quality.suspects import clear, is_held_as_suspect, is_own_dispute, mark_suspect


def request_verification(request: Request, action: VerificationRequest) -> None:
    """Records a request that asks an item's manufacturer whether the item is genuine."""
    organization = request.member
    if VERIFICATION.get(request.state, action.verification) is not None:
        raise Rejected("verification.exists", "verification")
    check_serial(request.state, action.item, "item")
    item = item_of(request.state, action.item)
    manufacturer = _verifier(request, action.item, item)
    if manufacturer is None:
        raise Rejected("verification.no_manufacturer", "item")
    check_not_former(request.state, manufacturer, "item")
    now_ms = request.block.timestamp_ms
    entry = VerificationEntry(
        organization,
        manufacturer,
        action.item,
        action.lot,
        now_ms,
        verdict=None,
        responded_ms=None,
        note=None,
    )
    VERIFICATION.put(request.state, action.verification, entry=entry)
    waiting = VERIFICATION_OPEN.key(organization_owner(manufacturer), now_ms, action.verification)
    request.state.write(waiting, VERIFICATION_OPEN, NumberEntry(0))


def _verifier(request: Request, item: str, entry: ItemEntry | None) -> str | None:
    """Returns the member that must verify `item`, or None. `entry` is None for an unknown item.
    This is normally the manufacturer. If known goods have none among the members, or several, a
    regulator verifies its own request, because nobody else could declare them genuine. It also
    does so if the manufacturer is a party to a dispute about them."""
    manufacturer = manufacturer_of_item(request.state, item, entry)
    is_known = entry is not None or product_of(request.state, item) is not None
    needs_regulator = manufacturer is None or is_own_dispute(request.state, item)
    if needs_regulator and is_known and is_regulator(request):
        return request.member
    return manufacturer


def respond(request: Request, action: VerificationRespond) -> None:
    """Records the manufacturer's response to a verification request. A service may respond, but
    cannot clear a suspect item."""
    entry = VERIFICATION.get(request.state, action.verification)
    if entry is None:
        raise Rejected("verification.unknown", "verification")
    manufacturer = request.member
    if manufacturer != acting_for(request.state, entry.manufacturer):
        raise Rejected("verification.not_permitted", "verification")
    if entry.verdict is not None:
        raise Rejected("verification.answered", "verification")
    now_ms = request.block.timestamp_ms
    answer = msgspec.structs.replace(
        entry,
        manufacturer=manufacturer,
        verdict=action.verdict,
        responded_ms=now_ms,
        note=action.note,
    )
    VERIFICATION.put(request.state, action.verification, entry=answer)
    owner = organization_owner(entry.manufacturer)
    VERIFICATION_OPEN.put(request.state, owner, entry.requested_ms, action.verification, entry=None)
    _take_effect(request, action, answer)


def _take_effect(request: Request, action: VerificationRespond, entry: VerificationEntry) -> None:
    match action.verdict:
        case "genuine":
            _find_genuine(request, entry)
        case "suspect":
            mark_suspect(request, action.verification, entry.manufacturer, entry.item, "other")
        case "counterfeit":
            mark_suspect(
                request, action.verification, entry.manufacturer, entry.item, "counterfeit"
            )
        case "unknown":
            pass


def _must_defer(request: Request) -> bool:
    """Returns True if the sender is not a regulator, and the consortium has one that can act."""
    return not is_regulator(request) and any(
        each.role == "regulator" and not is_organization_suspended(request.state, each.id)
        for _, each in request.state.scan(ORGANIZATION.prefix, ORGANIZATION)
    )


def _find_genuine(request: Request, entry: VerificationEntry) -> None:
    """Handles the response `genuine` to the verification request `entry`. From an administrator or
    auditor, it closes the item's suspect reports. From other staff, it is rejected for a suspect
    item, because a valid serial number does not rule out a copy."""
    item = item_of(request.state, entry.item)
    if request.principal.kind in QUALITY_KINDS:
        if is_own_dispute(request.state, entry.item) and _must_defer(request):
            raise Rejected("verification.own_dispute", "verdict")
        if _verifier(request, entry.item, item) == entry.manufacturer:
            clear(request, entry.item)
    elif is_held_as_suspect(request.state, entry.item):
        raise Rejected("verification.not_quality_unit", "verdict")
