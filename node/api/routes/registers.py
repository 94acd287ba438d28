"""Routes for what consensus keeps about goods: products, locations and verification requests."""

from typing import Any, Final

from client import endpoints
from client.models.paging import Page
from client.models.supply import LocationOwner, ProductDetails, SerialKeyShare
from ledger import queries
from ledger.ids import organization_owner
from ledger.schema.quality import VERIFICATION, VerificationEntry
from ledger.state import StateReader
from ledger.supply import lookups
from node.api.auth.access import COMMON_DATA
from node.api.server.calls import Call
from node.api.server.paging import or_404, read_page, read_state
from node.api.server.parameters import matching, named, paginated
from node.api.server.routing import Router

ROUTES: Final = Router()
_GTIN: Final = named("gtin", matching("[0-9]{14}"), "a GTIN of 14 digits", "path")
_GLN: Final = named("gln", matching("[0-9]{13}"), "a GLN of 13 digits", "path")


@ROUTES.get(endpoints.PRODUCT, COMMON_DATA, _GTIN)
async def get_product(call: Call) -> ProductDetails:
    """Returns a product's manufacturer, temperature limits and recalls. If its serial numbers are
    hashed on the chain, also lists the members that were given the key."""
    gtin = call.arguments["gtin"]

    def read(state: StateReader) -> ProductDetails:
        entry = or_404(lookups.product(state, gtin), "product", "path.gtin")
        members = queries.organizations(state)
        names = {organization_owner(member.id): member.id for member in members}
        shares = tuple(
            SerialKeyShare(names[owner], share.sealed, share.shared_ms)
            for owner, share in lookups.product_shares(state, gtin)
            if owner in names
        )
        return ProductDetails(gtin, entry, shares)

    return await read_state(call, read)


@ROUTES.get(endpoints.PARTY, COMMON_DATA, _GLN)
async def get_party(call: Call) -> LocationOwner:
    """Returns the organization that owns a Global Location Number."""
    gln = call.arguments["gln"]
    found = await read_state(call, lambda state: lookups.organization_at(state, gln))
    return LocationOwner(gln, or_404(found, "party", "path.gln"))


@ROUTES.get(endpoints.VERIFICATIONS, COMMON_DATA, *paginated(16))
async def list_verifications(call: Call) -> Page[Any]:
    """Lists the requests to manufacturers to confirm that a pack is genuine, with the responses."""

    def query(
        state: StateReader, limit: int, after: bytes
    ) -> tuple[tuple[bytes, VerificationEntry], ...]:
        return VERIFICATION.page(state, b"", limit, after)

    return await read_page(call, query, endpoints.VERIFICATIONS.item)
