"""Checks of events and products that need no state, beyond the types of their fields.

Each item has only one valid identifier (`01/GTIN/21/serial` or `01/GTIN/235/serial` for packs,
`01/GTIN/10/lot` for lots) and each group of items one encoding, so no item can be listed twice.
"""

import re
from typing import Final

from chain.errors import InvalidMessage
from chain.text import check_text
from ledger.schema.goods import ProductRegister, SupplyCapture
from ledger.schema.supply_fields import (
    LOT_NUMBER_CHARACTERS_MAX,
    NAMES_MAX,
    Amount,
    ClassQuantities,
    ItemGroup,
    ItemGroups,
    Totals,
)
from ledger.supply.amounts import is_canonical
from ledger.supply.events.steps import NESTING
from ledger.supply.naming import is_pack

ITEM_BYTES_MAX: Final = 160
"""The maximum length of an item's full identifier, such as `01/GTIN/21/SERIAL`."""
_TRADE_ITEM: Final = "01/"
_PACKS: Final = re.compile(r"01/[0-9]{14}/(21|235)\Z")
_CLASS: Final = re.compile(rf"01/[0-9]{{14}}(/10/[^/]{{1,{LOT_NUMBER_CHARACTERS_MAX}}})?\Z")


def check_product(action: ProductRegister, field: str) -> None:
    """Raises `InvalidMessage` if a product's name has misleading text, such as invisible
    characters, or if its minimum temperature is above its maximum."""
    check_text(action.name, f"{field}.name")
    if action.range_mc is not None and action.range_mc[0] > action.range_mc[1]:
        raise InvalidMessage(
            "action.empty_period",
            f"{field}.range_mc",
            "the minimum temperature is above the maximum",
        )


def check_capture(action: SupplyCapture, field: str) -> None:
    """Raises `InvalidMessage` if an event is malformed. `field` is the action's path in errors."""
    _check_kind(action, field)
    for index, label in enumerate(action.labels):
        check_text(label.name, f"{field}.labels[{index}].name")
    names = _check_groups(action.items, f"{field}.items")
    names += _check_groups(action.outputs, f"{field}.outputs")
    if names > NAMES_MAX:
        raise InvalidMessage(
            "capture.too_many_items", f"{field}.items", f"the event has over {NAMES_MAX} items"
        )
    if action.parent is not None:
        _check_item(action.parent, f"{field}.parent")
    _check_quantities(action.quantities, f"{field}.quantities")
    _check_quantities(action.output_quantities, f"{field}.output_quantities")
    if list(action.devices) != sorted(set(action.devices)):
        raise InvalidMessage(
            "action.not_in_order", f"{field}.devices", "the list is not sorted and unique"
        )
    if list(action.conditions) != sorted(set(action.conditions)):
        raise InvalidMessage(
            "action.not_in_order", f"{field}.conditions", "the list is not sorted and unique"
        )
    for index, reading in enumerate(action.readings):
        if reading.to_ms < reading.from_ms or reading.max_mc < reading.min_mc:
            raise InvalidMessage(
                "action.empty_period",
                f"{field}.readings[{index}]",
                "the time or temperature range is reversed",
            )


def check_totals(totals: Totals, field: str) -> None:
    """Raises `InvalidMessage` if a list of amounts has unsorted or repeated units, or if an amount
    has trailing zeros after the decimal point."""
    units = [total.unit for total in totals]
    if units != sorted(set(units)):
        raise InvalidMessage("action.not_in_order", field, "units are unsorted or repeated")
    for index, total in enumerate(totals):
        _check_amount(total, f"{field}[{index}]")


def _check_amount(amount: Amount, field: str) -> None:
    if not is_canonical(amount):
        raise InvalidMessage("capture.not_canonical", field, "the mantissa has a trailing zero")


def _check_kind(action: SupplyCapture, field: str) -> None:
    """Checks that an event has only the fields allowed for its type (EPCIS 2.0, 7.4)."""
    transforms = action.kind == "transformation"
    if transforms != (action.action is None):
        raise InvalidMessage(
            "capture.unclear_action",
            f"{field}.action",
            "every event except a transformation needs an action, and a transformation has none",
        )
    if not transforms and (action.outputs or action.output_quantities):
        raise InvalidMessage(
            "capture.unfit_field", f"{field}.outputs", "only transformations have this field"
        )
    if not transforms and action.transformation is not None:
        raise InvalidMessage(
            "capture.unfit_field", f"{field}.transformation", "only transformations have this field"
        )
    if action.parent is not None and action.kind in {"object", "transformation"}:
        raise InvalidMessage(
            "capture.unfit_field", f"{field}.parent", "this event type has no parent"
        )
    nests = action.kind in NESTING and action.action != "OBSERVE"
    if action.parent is None and nests and action.binding:
        raise InvalidMessage("capture.no_parent", f"{field}.parent", "a container is required")
    if action.devices and action.kind != "association":
        raise InvalidMessage(
            "capture.unfit_field", f"{field}.devices", "only association events have devices"
        )
    if action.declaration == action.event:
        raise InvalidMessage(
            "capture.unclear_declaration",
            f"{field}.declaration",
            "an error declaration needs its own id, not that of the event that it corrects",
        )


def _check_groups(groups: ItemGroups, field: str) -> int:
    """Checks that the item identifiers in `groups` are valid, sorted and unique. Returns how many
    there are."""
    stems = [group.stem for group in groups]
    if stems != sorted(set(stems)):
        raise InvalidMessage(
            "action.not_in_order", field, "the item name prefixes (stems) are unsorted or repeated"
        )
    for index, group in enumerate(groups):
        _check_group(group, f"{field}[{index}]")
    if stems and not stems[0]:
        _check_stemless(groups[0], set(stems), f"{field}[0]")
    return sum(len(group.names) for group in groups)


def _check_group(group: ItemGroup, field: str) -> None:
    names = group.names
    if list(names) != sorted(set(names)):
        raise InvalidMessage(
            "action.not_in_order", f"{field}.names", "the list is not sorted and unique"
        )
    if not group.stem:
        return
    if any("/" in name for name in names):
        raise InvalidMessage(
            "capture.unclear_item",
            f"{field}.names",
            "a name in a group with a common prefix must not contain a slash",
        )
    # The slash is added so that the stem "01" is checked too.
    if f"{group.stem}/".startswith(_TRADE_ITEM) and _PACKS.match(group.stem) is None:
        raise InvalidMessage("capture.unclear_item", f"{field}.stem", "expected 01/GTIN/21")
    if len(group.stem) + 1 + max(map(len, names)) > ITEM_BYTES_MAX:
        raise InvalidMessage(
            "capture.unclear_item", f"{field}.names", f"an item name exceeds {ITEM_BYTES_MAX} bytes"
        )


def _check_stemless(group: ItemGroup, stems: set[str], field: str) -> None:
    for index, name in enumerate(group.names):
        path = f"{field}.names[{index}]"
        _check_item(name, path)
        stem, slash, _ = name.rpartition("/")
        if slash and stem in stems:
            raise InvalidMessage(
                "capture.unclear_item",
                path,
                "the item is listed by its full name, but the event has a group for its prefix",
            )


def _check_item(item: str, field: str) -> None:
    if item.startswith(_TRADE_ITEM) and not is_pack(item):
        raise InvalidMessage("capture.unclear_item", field, "expected 01/GTIN/21/SERIAL")


def _check_quantities(quantities: ClassQuantities, field: str) -> None:
    classes = [quantity.item_class for quantity in quantities]
    if classes != sorted(set(classes)):
        raise InvalidMessage("action.not_in_order", field, "the lots are unsorted or repeated")
    for index, quantity in enumerate(quantities):
        path = f"{field}[{index}]"
        item_class = quantity.item_class
        if item_class.startswith(_TRADE_ITEM) and _CLASS.match(item_class) is None:
            cause = (
                f"expected 01/GTIN/10/LOT; LOT has at most {LOT_NUMBER_CHARACTERS_MAX} characters"
            )
            raise InvalidMessage("capture.unclear_item", f"{path}.item_class", cause)
        _check_amount(quantity.amount, f"{path}.amount")
