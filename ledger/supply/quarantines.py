"""Rules for placing and lifting quarantines.

Each organization places its own quarantine, so a custodian cannot lift one that the manufacturer or
a regulator ordered. The state lists those on lots and products. Only the supply view knows who has
an item, so it judges the quarantines of items.
"""

from collections.abc import Mapping
from typing import Final, get_args

from chain.errors import Rejected
from ledger.authority import is_regulator
from ledger.ids import organization_owner
from ledger.request import Request
from ledger.schema.goods import HELD_BY_CUSTODIAN, HELD_BY_MANUFACTURER, HELD_BY_REGULATOR
from ledger.schema.quality import QUARANTINE, QuarantineEntry, QuarantineLift, QuarantinePlace
from ledger.schema.supply_fields import QuarantineReason, Right
from ledger.state import Overlay
from ledger.supply.naming import is_class, is_product
from ledger.supply.products import flag_product
from ledger.supply.roles import decides_for, manufacturer_of, product_of

_FLAGS: Final[Mapping[Right, int]] = frozendict(
    {
        "custodian": HELD_BY_CUSTODIAN,
        "manufacturer": HELD_BY_MANUFACTURER,
        "regulator": HELD_BY_REGULATOR,
    }
)


def place(request: Request, action: QuarantinePlace) -> None:
    """Records a quarantine of a lot or product. A custodian's applies only to its own stock."""
    state, subject = request.state, action.subject
    if not is_class(subject):
        return
    if product_of(state, subject) is None:
        raise Rejected("supply.unknown_product", "subject")
    right = _right_of(request, subject)
    known = QUARANTINE.get(state, subject, request.author)
    # Under version 1, events wrote entries too. Their reasons are EPCIS terms.
    if known is not None and known.right == right and known.reason in get_args(QuarantineReason):
        raise Rejected("quarantine.exists", "subject")
    now_ms = request.block.timestamp_ms
    entry = QuarantineEntry(request.member, right, action.reason, now_ms, action.note)
    QUARANTINE.put(state, subject, request.author, entry=entry)
    _update_flags(state, subject)


def lift(request: Request, action: QuarantineLift) -> None:
    """Ends an organization's quarantine. It needs no entry, because events hold goods too."""
    if not decides_for(request, action.organization):
        raise Rejected("quarantine.not_permitted", "subject")
    owner = organization_owner(action.organization)
    if QUARANTINE.get(request.state, action.subject, owner) is not None:
        QUARANTINE.put(request.state, action.subject, owner, entry=None)
        _update_flags(request.state, action.subject)


def _right_of(request: Request, subject: str) -> Right:
    """Returns the strongest role in which the sender can quarantine a lot or product."""
    if is_regulator(request):
        return "regulator"
    if request.member == manufacturer_of(request.state, subject):
        return "manufacturer"
    return "custodian"


def _update_flags(state: Overlay, subject: str) -> None:
    """If `subject` is a product, shows in its entry which roles have quarantined it."""
    if not is_product(subject):
        return
    entries = state.scan(QUARANTINE.prefix_for(subject), QUARANTINE)
    rights = [entry.right for _, entry in entries]
    for right, flag in _FLAGS.items():
        flag_product(state, subject, flag, is_set=right in rights)
