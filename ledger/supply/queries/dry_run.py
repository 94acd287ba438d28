"""Finds out whether a dispensing would be accepted, by running its rule on a throwaway overlay."""

from typing import Final

from chain.errors import Rejected
from ledger.authority import is_organization_suspended
from ledger.queries import parameters
from ledger.request import BlockContext, Request
from ledger.schema.goods import EventContent, SupplyCapture
from ledger.schema.identity import PrincipalEntry
from ledger.schema.supply_fields import EXPONENT_MIN, Amount, ClassQuantity, ItemGroup
from ledger.state import DecodedState, Overlay, StateReader, decoded
from ledger.supply.custody import lot_of
from ledger.supply.events.capture import apply_event
from ledger.supply.events.event_context import EventContext
from ledger.supply.events.metering import metered
from ledger.supply.events.steps import Rule, rule_of
from ledger.supply.histories import next_event
from ledger.supply.naming import is_class

_ID: Final = bytes(16)
_HASH: Final = bytes(32)


def dispensing_rejections(state: StateReader, member: str, name: str, now_ms: int) -> list[str]:
    """Returns the codes with which the ledger would reject a dispensing by `member` at `now_ms`.

    `name` is an item, or a lot of which the smallest possible quantity is dispensed. If the member
    may not dispense at all, the list also has the code for any problem with the goods.
    """
    base = decoded(state)
    action = _dispensing(base, name, now_ms)
    rule = rule_of(action)
    codes = _rejections(base, member, action, rule)
    if codes == ["supply.not_dispenser"]:
        codes = _rejections(base, member, action, rule._replace(who="custodian")) + codes
    if is_organization_suspended(base, member):
        codes.append("organization.suspended")
    return codes


def _rejections(state: DecodedState, member: str, action: SupplyCapture, rule: Rule) -> list[str]:
    block = BlockContext(0, action.event_time_ms)
    sender = PrincipalEntry(member, "service", (), None)
    request = Request(Overlay(state), block, parameters(state), _HASH, _ID, sender, ())
    try:
        with metered(request.state, action):
            apply_event(EventContext(request, member, action, rule, next_event(state)))
    except Rejected as rejection:
        return [rejection.code]
    return []


def _dispensing(state: DecodedState, name: str, now_ms: int) -> SupplyCapture:
    lot = lot_of(state, name)
    unit = "" if lot is None else lot.unit or ""
    least = Amount(1, EXPONENT_MIN if unit else 0, unit)
    return SupplyCapture(
        event=_HASH,
        declaration=None,
        kind="object",
        action="OBSERVE",
        step="dispensing",
        disposition=None,
        conditions=(),
        binding=True,
        event_time_ms=now_ms,
        items=() if is_class(name) else (ItemGroup("", (name,)),),
        quantities=(ClassQuantity(name, least),) if is_class(name) else (),
        parent=None,
        outputs=(),
        output_quantities=(),
        transformation=None,
        lot=None,
        receiver=None,
        devices=(),
        readings=(),
        tag=_ID,
        heavy=True,
        content=EventContent(_ID, 0, _HASH, _HASH),
    )
