"""Who is responsible for a product, and who may decide on a member's quality holds.

A service may put goods on hold, but only a person can end a decision's hold.

An automatic lookup of a serial number does not prove that a pack is genuine, because counterfeiters
copy valid numbers. The right to hold goods is limited too, because competitors could otherwise
block each other.
"""

from typing import Final

from chain.types import PrincipalKind, Role
from ledger.authority import is_regulator
from ledger.request import Request
from ledger.schema.goods import PRODUCT, ProductEntry
from ledger.state import EntryReader
from ledger.succession import acting_for
from ledger.supply.naming import gtin_of

QUALITY_KINDS: Final[tuple[PrincipalKind, ...]] = ("administrator", "auditor")
"""The kinds of principal in a quality unit (21 CFR 211.22), who issue recalls and release goods."""
DISPENSER_ROLES: Final[tuple[Role, ...]] = ("hospital", "clinic", "pharmacy")
"""The members that may give goods to patients."""


def product_of(state: EntryReader, name: str) -> ProductEntry | None:
    """Returns the registration of the GTIN in the name of a pack, lot or product, if it has one."""
    gtin = gtin_of(name)
    if not gtin:
        return None
    return PRODUCT.get(state, gtin)


def manufacturer_of(state: EntryReader, name: str) -> str | None:
    """Returns the member that makes a pack, lot or product, or that member's successor. Returns
    None if the product is not registered, or if its manufacturer is not a member."""
    product = product_of(state, name)
    if product is None or product.manufacturer is None:
        return None
    return acting_for(state, product.manufacturer) or product.manufacturer


def decides_for(request: Request, member: str) -> bool:
    """Returns True if the sender may make quality decisions for `member`, because they belong to
    that member, its successor or a regulator."""
    return request.member == acting_for(request.state, member) or is_regulator(request)
