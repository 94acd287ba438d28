"""Recognizes rejected events that suggest counterfeit or misused goods.

Under rules version 1, nodes let such events into blocks, where they stay as rejected transactions.
Whether one was published is decided from its block alone.
"""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from chain.block import Result
from ledger.actions import Action
from ledger.schema.goods import SupplyCapture
from ledger.supply.events.steps import RETURNED, Effect, is_count, rule_of
from ledger.supply.naming import subjects_at

UNANNOUNCED: Final = "shipment.unannounced"
"""A receipt of goods that no one has shipped. That is an alert, and not a sign of fraud."""


class _Evidence(NamedTuple):
    """A code's `kind` of attempt, for events with these `effects`. An event that was still waiting
    in its gateway was not published if it `may_be_early`."""

    kind: str
    effects: tuple[Effect, ...]
    may_be_early: bool = False


_CREATING: Final[tuple[Effect, ...]] = ("commission", "transform")
_LEAVING: Final[tuple[Effect, ...]] = ("ship", "finish", "use", "transform")
_HELD: Final = _Evidence("rejected.held", _LEAVING)
EVIDENCE: Final[Mapping[str, _Evidence]] = {
    "supply.already_commissioned": _Evidence("rejected.counterfeit", _CREATING),
    "supply.not_manufacturer": _Evidence("rejected.counterfeit", _CREATING),
    "supply.unknown_item": _Evidence("rejected.counterfeit", (*_LEAVING, "receive"), True),
    "supply.not_custodian": _Evidence("rejected.wrong_party", _LEAVING, True),
    "supply.not_receiver": _Evidence("rejected.wrong_party", ("receive",), True),
    "supply.recalled": _HELD,
    "supply.expired": _HELD,
    "supply.suspect": _HELD,
    "supply.excursion": _HELD,
    "supply.quarantined": _HELD,
    "supply.held_inside": _HELD,
    "supply.in_transit": _Evidence("rejected.not_free", ("finish", "use"), True),
    "supply.final": _Evidence("rejected.not_free", _LEAVING, True),
    "supply.not_in_transit": _Evidence(UNANNOUNCED, ("receive",), True),
    "supply.not_enough": _Evidence("rejected.quantity", (*_LEAVING, "receive", "pack"), True),
}
_FILE_MISTAKES: Final = ("supply.not_enough", "supply.unknown_item")
"""A supplier's file gets these if it moves goods that it has not commissioned."""
_PATH: Final = re.compile(r"actions\[(?P<action>[0-9]{1,6})\]\.(?P<field>.+)")


class Rejection(NamedTuple):
    """`kind` is such as `rejected.counterfeit`, and `subjects` are the items or lots at fault."""

    kind: str
    subjects: tuple[str, ...]
    action: SupplyCapture


def rejection_in(actions: Mapping[int, Action], result: Result) -> Rejection | None:
    """Returns what to publish about a transaction, if anything. `actions` are given by index."""
    path = _PATH.match(result.field)
    evidence = EVIDENCE.get(result.code)
    if path is None or evidence is None:
        return None
    action = actions.get(int(path["action"]))
    if not isinstance(action, SupplyCapture) or rule_of(action).effect not in evidence.effects:
        return None
    subjects = subjects_at(action, path["field"])
    # A label that is no GS1 key, such as that of an infusion bag, imitates no one's product.
    is_about_label = result.code == "supply.unknown_item" or path["field"].startswith("outputs")
    is_innocent = (
        is_count(action)
        or (action.may_wait and evidence.may_be_early)
        or (action.vouched and action.awaits_sale and result.code in _FILE_MISTAKES)
        or (evidence.kind == UNANNOUNCED and action.disposition == RETURNED)
        or (is_about_label and any(name[0].isalpha() for name in subjects))
    )
    if is_innocent:
        return None
    return Rejection(evidence.kind, subjects, action)
