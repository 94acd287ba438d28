"""Checks a member's right to send a binding event, from its role and its GS1 keys alone."""

from collections.abc import Iterator

from chain.errors import Rejected
from ledger.authority import organization_of
from ledger.request import Request
from ledger.schema.goods import EVENT_NUMBER, SupplyCapture
from ledger.schema.identity import PRINCIPAL
from ledger.schema.supply_fields import ClassQuantities, ItemGroups
from ledger.supply.devices import device_to_attach
from ledger.supply.events.numbers import indexed_event
from ledger.supply.events.steps import is_given, is_packing, rule_of
from ledger.supply.naming import gtin_of, is_under, names_in
from ledger.supply.products import check_prefix
from ledger.supply.quality.conditions import verdict_of
from ledger.supply.roles import DISPENSER_ROLES, product_of


def check_rights(request: Request, action: SupplyCapture, facts: bytes) -> None:
    """Rejects an event that is not the member's to send. `facts` is the hash of its content."""
    if _is_forwarded(request, action, facts):
        raise Rejected("supply.captured_by_another", "event")
    if action.vouched:
        return  # An intake has others' keys. The view judges whether their owners allow that.
    role = organization_of(request.state, request.member).role
    if is_given(action) and role not in DISPENSER_ROLES:
        raise Rejected("supply.not_dispenser", "step")
    effect = rule_of(action).effect
    if effect == "commission":
        # Other members register GTINs only for their outputs, and cannot make them from nothing.
        may_make = role == "manufacturer"
        _check_items(request, action.items, "items", may_make=may_make)
        _check_quantities(request, action.quantities, "quantities", may_make=may_make)
    elif effect == "transform":
        _check_items(request, action.outputs, "outputs", may_make=True)
        _check_quantities(request, action.output_quantities, "output_quantities", may_make=True)


def _is_forwarded(request: Request, action: SupplyCapture, facts: bytes) -> bool:
    """Returns True if another member has captured the same event, and has not withdrawn it.
    Partners forward the files that they receive, and the view would blame them for those events."""
    if not action.may_wait:
        return False  # The author can insist, or anyone could block an event by copying it first.
    if action.vouched:
        return False  # Two members can get the same outside file, which the view must see.
    if verdict_of(action) == "hold":
        return False  # A report of a problem must hold the goods at the first try.
    if may_repeat_history(action):
        return False
    state = request.state
    for _, found in state.scan(EVENT_NUMBER.prefix_for(action.event), EVENT_NUMBER):
        entry = indexed_event(state, found.number)
        if entry.binding and entry.error is None and entry.facts == facts:
            return True
    return False


def may_repeat_history(action: SupplyCapture) -> bool:
    """Returns True for a commissioning or packing of items. A seller's DSCSA file repeats those of
    its goods, and only the view can tell that from a forgery."""
    return rule_of(action).effect in {"commission", "pack"} and not action.quantities


def _check_items(request: Request, groups: ItemGroups, field: str, *, may_make: bool) -> None:
    for item, path in _distinct_keys(groups, field):
        if gtin_of(item):
            _check_product(request, item, path, may_make=may_make)
        else:
            check_prefix(request.state, request.member, item, path)


def _distinct_keys(groups: ItemGroups, field: str) -> Iterator[tuple[str, str]]:
    """Yields each item with its field path, but only the first of a group of packs."""
    for group_index, group in enumerate(groups):
        for index, item in enumerate(names_in([group])):
            yield item, f"{field}[{group_index}].names[{index}]"
            if gtin_of(group.stem):
                break


def _check_quantities(
    request: Request, quantities: ClassQuantities, field: str, *, may_make: bool
) -> None:
    for index, quantity in enumerate(quantities):
        path = f"{field}[{index}].item_class"
        _check_product(request, quantity.item_class, path, may_make=may_make)


def _check_product(request: Request, name: str, field: str, *, may_make: bool) -> None:
    product = product_of(request.state, name)
    if product is None:
        raise Rejected("supply.unknown_product", field)
    if product.manufacturer != request.member or not may_make:
        raise Rejected("supply.not_manufacturer", field)


def has_foreign_parent(request: Request, action: SupplyCapture) -> bool:
    """Returns True if the member fills a container whose GS1 key is not its own. That is right only
    if the container is already known, which the view decides."""
    if action.parent is None or action.vouched or not is_packing(action):
        return False
    prefixes = organization_of(request.state, request.member).gs1_prefixes
    return not gtin_of(action.parent) and not is_under(action.parent, prefixes)


def has_unsigned_readings(request: Request, action: SupplyCapture) -> bool:
    """Returns True if a reading names a device for which the sender cannot speak."""
    names = dict.fromkeys(reading.device for reading in action.readings)
    return any(name is not None and not _speaks_for(request, name) for name in names)


def _speaks_for(request: Request, name: bytes) -> bool:
    """Returns True if the sender is the named device, or a service of its organization."""
    device = device_to_attach(request.state, request.member, name)
    if request.sender == device:
        return True
    principal = PRINCIPAL.get(request.state, device)
    if principal is None or principal.organization != request.member:
        return False
    return request.principal.kind == "service"
