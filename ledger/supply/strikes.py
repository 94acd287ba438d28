"""A regulator's decisions that an event counts as never sent. The supply view applies them."""

from chain.errors import Rejected
from ledger.authority import is_regulator
from ledger.request import Request
from ledger.schema.goods import EVENT, ClaimDecide, EventStrike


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
