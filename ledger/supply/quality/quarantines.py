"""Rules for quarantining items, lots and products.

Each organization places its own quarantine, so a custodian cannot lift one ordered by the
manufacturer or a regulator. Flags on the item (`HELD_BY_CUSTODIAN`, …) record which roles placed
one, and anything unpacked from it inherits them. Quarantine entries record who, why and when.

A custodian's quarantine of a lot or product applies only to its own stock, including what it
receives later (`ledger.supply.custody.class_holds`).
"""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

from chain.errors import Rejected
from ledger.authority import is_regulator
from ledger.ids import organization_owner
from ledger.request import Request
from ledger.schema.goods import (
    HELD_BY_CUSTODIAN,
    HELD_BY_EVENT,
    HELD_BY_MANUFACTURER,
    HELD_BY_REGULATOR,
)
from ledger.schema.quality import (
    LIFTS,
    LIFTS_MAX,
    QUARANTINE,
    Lift,
    LiftsEntry,
    QuarantineEntry,
    QuarantineLift,
    QuarantinePlace,
)
from ledger.schema.stock import UNMATCHED
from ledger.schema.supply_fields import Right
from ledger.supply.custody import custody_of, item_of, product_of
from ledger.supply.debts import pledge
from ledger.supply.histories import next_event
from ledger.supply.hold_log import HoldLog
from ledger.supply.holdings import has_goods, hold_amount
from ledger.supply.inquiries import close_inquiries, open_inquiry
from ledger.supply.naming import is_class
from ledger.supply.quality.classes import change_holds
from ledger.supply.quality.holds import lift_hold, place_hold
from ledger.supply.quality.roles import (
    decides_for,
    manufacturer_of_class,
    manufacturer_of_item,
    may_hold,
    require_active,
)

BITS: Final[Mapping[Right, int]] = MappingProxyType(
    {
        "custodian": HELD_BY_CUSTODIAN,
        "manufacturer": HELD_BY_MANUFACTURER,
        "regulator": HELD_BY_REGULATOR,
    }
)


def place(request: Request, action: QuarantinePlace) -> None:
    """Quarantines an item, lot or product as its custodian, its manufacturer or a regulator."""
    organization = request.member
    rights = _rights(request, action.subject, organization)
    if not rights:
        raise Rejected("quarantine.not_permitted", "subject")
    known = QUARANTINE.get(request.state, action.subject, request.author)
    if is_class(action.subject) and UNMATCHED.get(request.state, action.subject, organization):
        known = None  # A late event could end that quarantine, but must not end this one.
        HoldLog(request.state, action.subject, organization).drop_reports()
    # A manufacturer's or regulator's event may have quarantined only its own stock.
    if known is not None and not (is_class(action.subject) and known.right != rights[0]):
        raise Rejected("quarantine.exists", "subject")
    impose(request, action.subject, rights[0], action.reason, action.note)


def impose(request: Request, subject: str, right: Right, reason: str, note: bytes | None) -> None:
    """Quarantines the item, lot or product `subject` for the sender's organization. `right` is the
    role in which it does so: custodian, manufacturer or regulator."""
    entry = QuarantineEntry(request.member, right, reason, request.block.timestamp_ms, note)
    _save(request, subject, entry)


def extend(request: Request, item: str, entry: QuarantineEntry) -> None:
    """Extends the quarantine `entry` of an ingredient to an item that was made of it."""
    if QUARANTINE.get(request.state, item, organization_owner(entry.organization)) is None:
        _save(request, item, entry)


def _save(request: Request, subject: str, entry: QuarantineEntry) -> None:
    QUARANTINE.put(request.state, subject, organization_owner(entry.organization), entry=entry)
    open_inquiry(request.state, "quarantine", subject, entry.organization)
    if is_class(subject):
        change_holds(request, subject, bit=BITS[entry.right], held=True)
    else:
        place_hold(request.state, subject, BITS[entry.right])


def quarantine_stock(request: Request, lot: str, reason: str) -> None:
    """Quarantines all that the member has or receives of a lot, until a person lifts it."""
    hold_amount(request, lot, request.member, held=True)
    HoldLog(request.state, lot, request.member).drop_reports()
    if QUARANTINE.get(request.state, lot, request.author) is None:
        impose(request, lot, "custodian", reason, None)


def withdraw(request: Request, lot: str, member: str) -> None:
    """Ends the quarantine that a member's events placed on its own stock of a lot."""
    UNMATCHED.put(request.state, lot, member, entry=None)
    _remove(request, lot, member)
    if "custodian" not in _placed(request, lot):
        _lift(request, lot, HELD_BY_CUSTODIAN)


def lift(request: Request, action: QuarantineLift) -> None:
    """Lifts a quarantine. Only a person at a regulator or at the member that placed it may do so.

    A quarantine that an item inherited from its container belongs to a role (custodian,
    manufacturer or regulator), and any organization that now has that role can lift it. If the
    sender acts for the item's custodian or a regulator, any quality hold that an event placed on
    the item is lifted too.
    """
    organization = request.member
    if not decides_for(request, action.organization):
        raise Rejected("quarantine.not_permitted", "subject")
    entry = QUARANTINE.get(request.state, action.subject, organization_owner(action.organization))
    by_event = _is_held_by_event(request, action.subject, organization)
    amount_lifted = is_class(action.subject) and hold_amount(
        request, action.subject, action.organization, held=False
    )
    lifted: tuple[Right, ...] = ()
    if entry is not None:
        HoldLog(request.state, action.subject, action.organization).drop_reports()
        _remove(request, action.subject, action.organization)
        lifted = (entry.right,)
    elif not amount_lifted:
        lifted = _inherited(request, action.subject, organization)
        if not (lifted or by_event):
            raise Rejected("quarantine.unknown", "subject")
    placed = _placed(request, action.subject)
    for right in lifted:
        if right not in placed:
            _lift(request, action.subject, BITS[right])
    if by_event:
        _lift_event_hold(request, action.subject)


def _lift_event_hold(request: Request, item: str) -> None:
    state = request.state
    lift_hold(state, item, HELD_BY_EVENT)
    earlier = known.lifts if (known := LIFTS.get(state, item)) else ()
    lifts = (*earlier, Lift(request.block.timestamp_ms, next_event(state)))
    LIFTS.put(state, item, entry=LiftsEntry(lifts[-LIFTS_MAX:]))


def _remove(request: Request, subject: str, organization: str) -> None:
    QUARANTINE.put(request.state, subject, organization_owner(organization), entry=None)
    pledge(request, subject, organization, is_owed=False)
    if not _placed(request, subject):
        close_inquiries(request.state, "quarantine", subject)


def _inherited(request: Request, subject: str, organization: str) -> tuple[Right, ...]:
    """Returns the roles (custodian, manufacturer or regulator) whose quarantines the item `subject`
    inherited from a container, and which the sender's `organization` may lift."""
    entry = None if is_class(subject) else item_of(request.state, subject)
    if entry is None:
        raise Rejected("quarantine.unknown", "subject")
    rights = tuple(BITS) if is_regulator(request) else _rights(request, subject, organization)
    placed = _placed(request, subject)
    return tuple(each for each in rights if entry.holds & BITS[each] and each not in placed)


def _is_held_by_event(request: Request, subject: str, organization: str) -> bool:
    """Returns True if an event put the item on quality hold and the organization may lift it."""
    found = None if is_class(subject) else custody_of(request.state, subject)
    return (
        found is not None
        and bool(found.entry.holds & HELD_BY_EVENT)
        and (found.custodian == organization or is_regulator(request))
    )


def _placed(request: Request, subject: str) -> list[Right]:
    prefix = QUARANTINE.prefix_for(subject)
    return [entry.right for _, entry in request.state.scan(prefix, QUARANTINE)]


def _lift(request: Request, subject: str, bit: int) -> None:
    if is_class(subject):
        change_holds(request, subject, bit=bit, held=False)
    else:
        lift_hold(request.state, subject, bit)


def _rights(request: Request, subject: str, organization: str) -> tuple[Right, ...]:
    """Returns the roles in which an organization may quarantine `subject`, strongest first."""
    manufacturer, is_custodian = _parties(request, subject, organization)
    rights: list[Right] = []
    if is_regulator(request):
        rights.append("regulator")
    if organization == manufacturer:
        rights.append("manufacturer")
    if is_custodian:
        rights.append("custodian")
    return tuple(rights)


def _parties(request: Request, subject: str, member: str) -> tuple[str | None, bool]:
    """Returns the manufacturer of the item, lot or product `subject`, and whether `member` has it
    or is to receive it."""
    if is_class(subject):
        if product_of(request.state, subject) is None:
            raise Rejected("supply.unknown_product", "subject")
        manufacturer = manufacturer_of_class(request.state, subject)
        return manufacturer, has_goods(request.state, subject, member)
    found = require_active(request.state, subject, "subject")
    manufacturer = manufacturer_of_item(request.state, subject, found.entry)
    return manufacturer, may_hold(request.state, found.outer, member)
