"""Rules for verification requests, which ask a pack's manufacturer whether it is genuine.

The item is named as on its label, by lot if it has no serial number, and need not be on the ledger.
The manufacturer is determined by the GTIN or, for a container, by its contents.
"""

import msgspec

from chain.errors import Rejected
from ledger.governance.succession import acting_for, check_not_former
from ledger.ids import organization_owner
from ledger.request import Request
from ledger.schema.goods import NumberEntry
from ledger.schema.quality import (
    VERIFICATION,
    VERIFICATION_OPEN,
    VerificationEntry,
    VerificationRequest,
    VerificationRespond,
)
from ledger.supply.custody import item_of
from ledger.supply.quality.roles import (
    QUALITY_KINDS,
    SITE_KINDS,
    check_serial,
    maker_of_item,
    signs_for,
)
from ledger.supply.quality.suspects import clear, doubt, is_held_as_suspect


def ask(request: Request, action: VerificationRequest) -> None:
    """Records a verification request for the item's manufacturer."""
    organization = signs_for(request, SITE_KINDS)
    if organization is None:
        raise Rejected("verification.not_permitted", "verification")
    if VERIFICATION.get(request.state, action.verification) is not None:
        raise Rejected("verification.exists", "verification")
    check_serial(request.state, action.item, "item")
    entry = item_of(request.state, action.item)
    maker = maker_of_item(request.state, action.item, entry)
    if maker is None:
        raise Rejected("verification.no_manufacturer", "item")
    check_not_former(request.state, maker, "item")
    now_ms = request.block.timestamp_ms
    asked = VerificationEntry(
        organization,
        maker,
        action.item,
        action.lot,
        now_ms,
        verdict=None,
        responded_ms=None,
        note=None,
    )
    VERIFICATION.put(request.state, action.verification, entry=asked)
    waiting = VERIFICATION_OPEN.key(organization_owner(maker), now_ms, action.verification)
    request.state.write(waiting, VERIFICATION_OPEN, NumberEntry(0))


def respond(request: Request, action: VerificationRespond) -> None:
    """Records the manufacturer's response. Software may respond, but cannot clear a suspect
    item."""
    asked = VERIFICATION.get(request.state, action.verification)
    if asked is None:
        raise Rejected("verification.unknown", "verification")
    maker = signs_for(request, SITE_KINDS)
    if maker is None or maker != acting_for(request.state, asked.manufacturer):
        raise Rejected("verification.not_permitted", "verification")
    if asked.verdict is not None:
        raise Rejected("verification.answered", "verification")
    now_ms = request.block.timestamp_ms
    answer = msgspec.structs.replace(
        asked, manufacturer=maker, verdict=action.verdict, responded_ms=now_ms, note=action.note
    )
    VERIFICATION.put(request.state, action.verification, entry=answer)
    owner = organization_owner(asked.manufacturer)
    VERIFICATION_OPEN.put(request.state, owner, asked.requested_ms, action.verification, entry=None)
    _take_effect(request, action, answer)


def _take_effect(request: Request, action: VerificationRespond, asked: VerificationEntry) -> None:
    match action.verdict:
        case "genuine":
            _find_genuine(request, asked)
        case "suspect":
            doubt(request, action.verification, asked.manufacturer, asked.item, "other")
        case "counterfeit":
            doubt(request, action.verification, asked.manufacturer, asked.item, "counterfeit")
        case "unknown":
            pass


def _find_genuine(request: Request, asked: VerificationEntry) -> None:
    """Closes an item's suspect reports if the quality unit responded and still makes all of its
    contents. An automated response is rejected for a held item: it only confirms that the serial
    number exists, which is also true of a copy."""
    entry = item_of(request.state, asked.item)
    if request.principal.kind in QUALITY_KINDS:
        if maker_of_item(request.state, asked.item, entry) == asked.manufacturer:
            clear(request, asked.item)
    elif is_held_as_suspect(request.state, asked.item):
        raise Rejected("verification.not_quality_unit", "verdict")
