"""Identifies rejected events that are evidence of counterfeit, stolen or blocked goods.

Nodes let these events into blocks, where they are recorded as rejected. A serial number that is
commissioned twice, a shipment received by the wrong party, or an attempt to dispense a recalled
pack is as informative as a suspect report.
"""

import re
from collections.abc import Iterator, Mapping
from types import MappingProxyType
from typing import Final, NamedTuple

from chain.block import Result
from ledger.actions import Action
from ledger.schema.goods import SupplyCapture
from ledger.schema.supply_fields import ClassQuantities, ItemGroups
from ledger.supply.events.steps import RETURNED, Effect, rule_of

_CREATING: Final[tuple[Effect, ...]] = ("commission", "transform")
_LEAVING: Final[tuple[Effect, ...]] = ("ship", "finish", "use", "transform")
_HELD: Final = ("rejected.held", _LEAVING)
_GONE: Final = ("rejected.not_free", ("finish", "use"))
_WRONG_PARTY: Final = "rejected.wrong_party"
UNANNOUNCED: Final = "shipment.unannounced"
"""The kind of alert raised when a member tries to receive goods that no shipping event lists. It
goes to that member and the custodian, and is not treated as a sign of fraud."""
_COUNTERFEIT: Final = "rejected.counterfeit"

EVIDENCE: Final[Mapping[str, tuple[str, tuple[Effect, ...]]]] = MappingProxyType(
    {
        "supply.already_commissioned": (_COUNTERFEIT, _CREATING),
        "supply.not_manufacturer": (_COUNTERFEIT, _CREATING),
        "supply.unknown_item": (_COUNTERFEIT, (*_LEAVING, "receive")),
        "supply.not_custodian": (_WRONG_PARTY, _LEAVING),
        "supply.not_receiver": (_WRONG_PARTY, ("receive",)),
        "supply.recalled": _HELD,
        "supply.expired": _HELD,
        "supply.suspect": _HELD,
        "supply.excursion": _HELD,
        "supply.quarantined": _HELD,
        "supply.held_inside": _HELD,
        "supply.in_transit": _GONE,
        "supply.final": _GONE,
        "supply.not_in_transit": (UNANNOUNCED, ("receive",)),
        "supply.not_enough": ("rejected.quantity", (*_LEAVING, "receive", "pack")),
    }
)
"""Maps each rejection code that suggests counterfeit or misused goods to the kind of alert that it
raises and the events that it applies to."""

_PATH: Final = re.compile(
    r"actions\[(?P<action>[0-9]{1,6})\]\."
    r"(?P<list>[a-z_]+)(?:\[(?P<index>[0-9]{1,6})\])?(?:\.names\[(?P<name>[0-9]{1,6})\])?"
)


class Attempt(NamedTuple):
    """A rejected event that suggests counterfeit or misused goods. `kind` is the alert to raise,
    such as `rejected.counterfeit`, and `subjects` are the items or lots that it failed on."""

    kind: str
    subjects: tuple[str, ...]


def evidence_in(actions: Mapping[int, Action], result: Result) -> Iterator[Attempt]:
    """Yields an `Attempt` if a transaction's `result` is a rejection that suggests counterfeit or
    misused goods. `actions` has the transaction's actions by index."""
    path = _PATH.match(result.field)
    if path is None or result.code not in EVIDENCE:
        return
    action = actions.get(int(path["action"]))
    if not isinstance(action, SupplyCapture):
        return
    kind, effects = EVIDENCE[result.code]
    # Returns and counts are not deliveries, so nobody announces them.
    is_return = kind == UNANNOUNCED and action.disposition == RETURNED
    if rule_of(action).effect in effects and not is_return:
        yield Attempt(kind, _subjects(action, path))


def _subjects(action: SupplyCapture, path: re.Match[str]) -> tuple[str, ...]:
    """Returns the item or lot that a rejection's field `path` points to in `action`, as a tuple of
    one name. The tuple is empty if the path does not identify a single item or lot."""
    match path["list"]:
        case "items":
            return _named(action.items, path)
        case "outputs":
            return _named(action.outputs, path)
        case "parent":
            return () if action.parent is None else (action.parent,)
        case "quantities":
            return _class_at(action.quantities, path)
        case "output_quantities":
            return _class_at(action.output_quantities, path)
        case _:
            return ()


def _named(groups: ItemGroups, path: re.Match[str]) -> tuple[str, ...]:
    if path["index"] is None or path["name"] is None:
        return ()
    group = groups[int(path["index"])]
    name = group.names[int(path["name"])]
    return (f"{group.stem}/{name}" if group.stem else name,)


def _class_at(quantities: ClassQuantities, path: re.Match[str]) -> tuple[str, ...]:
    return () if path["index"] is None else (quantities[int(path["index"])].item_class,)
