"""Checks that a binding event is complete, and that the members and devices in it exist.

`ledger.supply.events.wellformed` has the checks that also apply to recordings and declarations.
"""

from typing import Final

from chain.errors import Rejected
from chain.types import DAY_MS
from ledger.request import Request
from ledger.schema.goods import SupplyCapture
from ledger.schema.identity import ORGANIZATION, PRINCIPAL
from ledger.schema.supply_fields import ClassQuantities
from ledger.succession import check_not_former
from ledger.supply.amounts import LOT_MILLIONTHS_MAX, millionths
from ledger.supply.devices import device_to_attach
from ledger.supply.events.steps import RETURNED, fits_intake, is_given, rule_of
from ledger.supply.naming import names_in

DUE_MS_MAX: Final = 366 * DAY_MS
"""How far ahead a sender can set the due time, so that lost goods raise an alert in the end."""


def check_form(request: Request, action: SupplyCapture) -> None:
    """Rejects an event that could not be right, whatever has happened to its goods."""
    effect = rule_of(action).effect
    if action.vouched:
        _check_intake(request, action)
    if is_given(action) and action.tag is None:
        raise Rejected("supply.no_tag", "tag")
    if effect == "ship":
        _check_shipping(request, action)
    elif effect == "void":
        _check_voiding(request, action)
    elif effect == "pack":
        _check_packing(request, action)
    _check_amounts(action.quantities, "quantities")
    _check_amounts(action.output_quantities, "output_quantities")


def _check_intake(request: Request, action: SupplyCapture) -> None:
    """Rejects an event from an outside supplier's file unless it brings goods to the member. Such a
    file must not be able to use up the member's goods or ship them elsewhere."""
    effect = rule_of(action).effect
    is_return = effect == "receive" and action.disposition == RETURNED
    if not (fits_intake(action) or is_return):
        raise Rejected("supply.not_intake", "step")
    if effect == "ship" and action.receiver != request.member:
        raise Rejected("supply.not_intake", "receiver")


def _check_shipping(request: Request, action: SupplyCapture) -> None:
    if action.receiver is None:
        return  # An export has neither a known receiver nor a receipt that could be overdue.
    if ORGANIZATION.get(request.state, action.receiver) is None:
        raise Rejected("supply.unknown_receiver", "receiver")
    check_not_former(request.state, action.receiver, "receiver")
    if action.due_ms is not None and action.due_ms > request.block.timestamp_ms + DUE_MS_MAX:
        raise Rejected("supply.due_too_late", "due_ms")


def _check_voiding(request: Request, action: SupplyCapture) -> None:
    """Rejects the voiding of a quantity that was sent neither by nor to the member."""
    is_sender = action.shipper in {None, request.member}
    is_receiver = action.receiver == request.member
    if action.quantities and not (is_sender or is_receiver):
        raise Rejected("supply.not_sender", "shipper")


def _check_packing(request: Request, action: SupplyCapture) -> None:
    if any(item == action.parent for item in names_in(action.items)):
        raise Rejected("supply.packed_in_itself", "parent")
    for index, name in enumerate(action.devices):
        device = device_to_attach(request.state, request.member, name)
        principal = PRINCIPAL.get(request.state, device)
        if principal is None or principal.kind != "device":
            raise Rejected("supply.unknown_device", f"devices[{index}]")


def _check_amounts(quantities: ClassQuantities, field: str) -> None:
    for index, quantity in enumerate(quantities):
        if millionths(quantity.amount) > LOT_MILLIONTHS_MAX:
            raise Rejected("supply.amount_too_large", f"{field}[{index}].amount")
