"""Rules for registering products and sharing the keys for their hidden serial numbers."""

from chain.errors import Rejected
from ledger.authority import organization_of
from ledger.governance.succession import check_not_former
from ledger.ids import organization_owner
from ledger.request import Request
from ledger.schema.goods import (
    PRODUCT,
    PRODUCT_SHARE,
    ProductEntry,
    ProductRegister,
    ProductShare,
    ShareEntry,
)
from ledger.schema.identity import ORGANIZATION
from ledger.supply.parties import registrar


def register_product(request: Request, action: ProductRegister) -> None:
    """Registers a GTIN, which cannot move to another manufacturer."""
    organization = registrar(request, "gtin")
    if organization_of(request.state, organization).role != "manufacturer":
        raise Rejected("product.not_manufacturer", "gtin")
    if PRODUCT.get(request.state, action.gtin) is not None:
        raise Rejected("product.exists", "gtin")
    entry = ProductEntry(
        organization,
        action.range_mc,
        action.excursion_ms_max,
        action.gap_ms_max,
        action.packs_expire,
        action.shelf_life_ms,
        action.seals,
        0,
        (),
    )
    PRODUCT.put(request.state, action.gtin, entry=entry)


def share_product(request: Request, action: ProductShare) -> None:
    """Shares the key for hidden serial numbers with an organization, replacing an earlier share."""
    organization = registrar(request, "gtin")
    product = PRODUCT.get(request.state, action.gtin)
    if product is None:
        raise Rejected("supply.unknown_product", "gtin")
    if product.manufacturer != organization:
        raise Rejected("supply.not_manufacturer", "gtin")
    if product.seals is None:
        raise Rejected("product.no_key", "gtin")
    if ORGANIZATION.get(request.state, action.organization) is None:
        raise Rejected("product.unknown_organization", "organization")
    check_not_former(request.state, action.organization, "organization")
    place = PRODUCT_SHARE.key(action.gtin, organization_owner(action.organization))
    request.state.write(place, PRODUCT_SHARE, ShareEntry(action.sealed, request.block.timestamp_ms))
