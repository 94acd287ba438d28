"""Who may decide about goods: kinds of principals, and the manufacturer of an item.

Software may report and hold goods, but only a person releases them (docs/adr/0029). Devices only
measure; patients and proxies have no part in the supply chain.
"""

from collections.abc import Iterable
from typing import Final

from chain.errors import Rejected
from chain.types import PrincipalKind
from ledger.authority import is_regulator
from ledger.governance.succession import acting_for
from ledger.request import Request
from ledger.schema.goods import CONTAINER, PRODUCT, ItemEntry
from ledger.state import EntryReader
from ledger.supply.custody import Custody, custody_of, lot_of
from ledger.supply.naming import gtin_of, is_class, is_product

SITE_KINDS: Final[tuple[PrincipalKind, ...]] = (
    "administrator",
    "auditor",
    "clinician",
    "service",
)
"""Who reports, holds, requests verifications and acknowledges recalls for an organization."""
PERSON_KINDS: Final[tuple[PrincipalKind, ...]] = ("administrator", "auditor", "clinician")
"""Who releases a quarantine."""
QUALITY_KINDS: Final[tuple[PrincipalKind, ...]] = ("administrator", "auditor")
"""The quality unit (21 CFR 211.22): who recalls, and decides about excursions and suspect items."""


def signs_for(request: Request, kinds: tuple[PrincipalKind, ...]) -> str | None:
    """The sender's organization; None if the sender is of none of `kinds`."""
    return request.organization if request.principal.kind in kinds else None


def decides_for(request: Request, kinds: tuple[PrincipalKind, ...], member: str) -> bool:
    """True if the sender is of one of `kinds`, and acts for `member`, for its successor or for a
    regulator."""
    organization = signs_for(request, kinds)
    return organization is not None and (
        organization == acting_for(request.state, member) or is_regulator(request)
    )


def active(state: EntryReader, item: str, field: str) -> Custody:
    """The custody of an item. Refuses an unknown one, and one with a final status."""
    found = custody_of(state, item)
    if found is None or found.status == "undone":
        raise Rejected("supply.unknown_item", field)
    if found.status != "active":
        raise Rejected("supply.final", field)
    return found


def check_serial(state: EntryReader, item: str, field: str) -> None:
    """Refuses a lot or a product that is not tracked by amount: its packs have serial numbers, and
    each is named by its own. A lot may be unknown, as those on counterfeits are."""
    if not is_class(item):
        return
    lot = lot_of(state, item)
    has_amount = lot is not None and lot.amount is not None
    has_pieces = lot is not None and lot.pieces > 0
    if not has_amount and (has_pieces or is_product(item)):
        raise Rejected("supply.no_serial", field)


def maker_of_class(state: EntryReader, item_class: str) -> str | None:
    """The manufacturer of a lot or product, or its successor; None if it is not registered."""
    gtin = gtin_of(item_class)
    product = None if gtin is None else PRODUCT.get(state, gtin)
    if product is None:
        return None
    return acting_for(state, product.manufacturer) or product.manufacturer


def maker_of_all(state: EntryReader, classes: Iterable[str]) -> str | None:
    """The manufacturer of all of `classes`; None if there are several, or none."""
    makers = [maker_of_class(state, each) for each in classes]
    return makers[0] if makers and makers.count(makers[0]) == len(makers) else None


def classes_in(state: EntryReader, item: str, entry: ItemEntry) -> tuple[str, ...]:
    """The lots of an item and of everything in it; none for an empty container."""
    container = CONTAINER.get(state, item)
    inside = () if container is None else container.contents
    own = (entry.lot,) if entry.lot else ()
    return (*own, *(each.item_class for each in inside))


def maker_of_item(state: EntryReader, item: str, entry: ItemEntry | None) -> str | None:
    """The manufacturer of an item and of everything in it; None if there are several, or none.

    For an item that is not on the ledger (no `entry`), the GTIN in its name decides.
    """
    if entry is None:
        return maker_of_class(state, item)
    return maker_of_all(state, classes_in(state, item, entry))
