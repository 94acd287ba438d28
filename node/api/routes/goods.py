"""What organizations are alerted to about goods: recalls, holds, doubts, and attempts that the
ledger rejected (`ledger.supply.queries.evidence`)."""

from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Final, NamedTuple, TypeAlias

from chain.codec import Record
from ledger.actions import Action
from ledger.schema.goods import SupplyCapture
from ledger.schema.quality import (
    QuarantinePlace,
    QuarantineRelease,
    RecallClose,
    RecallOpen,
    SuspectReport,
    VerificationRequest,
    VerificationRespond,
)
from ledger.state import StateReader
from ledger.supply.naming import is_class
from ledger.supply.queries.quality import excursions_of_event, verification
from ledger.supply.queries.recalled import covered

GOODS: Final[tuple[type[Record], ...]] = (
    QuarantinePlace,
    QuarantineRelease,
    RecallClose,
    RecallOpen,
    SupplyCapture,
    SuspectReport,
    VerificationRequest,
    VerificationRespond,
)
"""The kinds of actions that can cause an alert."""

COVERED_TOLD_MAX: Final = 256
"""Lots and products that the alert about a recall names: those in its scope first."""

_Subject: TypeAlias = tuple[bytes | None, tuple[str, ...]]


class Told(NamedTuple):
    """What an alert contains besides its transaction: see `node.api.routes.alerts.GoodsAlert`."""

    kind: str
    subject: bytes | None
    things: tuple[str, ...]


def happened_in(
    actions: Mapping[int, Action], organization: str, state: StateReader
) -> Iterator[Told]:
    """The alerts caused by actions of `organization` that took effect."""
    for action in actions.values():
        told = _happened(action, state)
        if told is not None:
            yield Told(str(action.__struct_config__.tag), *told)
        elif isinstance(action, SupplyCapture):
            things = excursions_of_event(state, action.event, organization)
            if things:
                yield Told("excursion", None, things)


def _happened(action: Action, state: StateReader) -> _Subject | None:
    match action:
        case RecallOpen() | RecallClose():
            found = islice(covered(state, action.recall), COVERED_TOLD_MAX)
            named = (each.item_class for _, each in found)
            return action.recall, tuple(each for each in named if is_class(each))
        case QuarantinePlace() | QuarantineRelease():
            return None, (action.subject,)
        case SuspectReport():
            return action.report, (action.item,)
        case VerificationRequest():
            return action.verification, (action.item,)
        case VerificationRespond():
            asked = verification(state, action.verification)
            return action.verification, () if asked is None else (asked.item,)
        case _:
            return None
