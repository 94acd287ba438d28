"""Rules for the decisions that change no state. The supply view reads them from the blocks."""

from chain.errors import Rejected
from ledger.authority import is_regulator
from ledger.request import Request
from ledger.schema.goods import EVENT, ClaimDecide, EventStrike, LotAmend
from ledger.schema.quality import ExcursionDispose


def strike(request: Request, action: EventStrike) -> None:
    """Checks that a regulator strikes an event of another member."""
    if not is_regulator(request):
        raise Rejected("strike.not_permitted", "event")
    entry = EVENT.get(request.state, action.event)
    if entry is None:
        raise Rejected("strike.unknown_event", "event")
    if entry.organization == request.member:
        raise Rejected("strike.not_permitted", "event")


def decide_claim(request: Request, action: ClaimDecide) -> None:
    """Checks that a regulator decides a claim. Its own member cannot, because the claim may be the
    only evidence of a cloned serial number."""
    if not is_regulator(request) or request.member == action.organization:
        raise Rejected("claim.not_permitted", "organization")


def leave_to_view(_request: Request, _action: ExcursionDispose | LotAmend) -> None:
    """Accepts a decision whose standing depends on the goods, such as on who took them in or what
    is inside them. The view ignores it if the sender's organization has none."""
