"""Routes for stock lists and notices, which the staff of all members may read."""

from itertools import islice
from typing import Final

from chain.types import DAY_MS
from client import endpoints
from client.models.paging import Page
from client.models.stock import GroupStock, Notice, StockList
from ledger import queries
from ledger.state import decoded
from node.api.auth.access import COMMON_DATA
from node.api.routes.stock_list import expiring, group_of, notices, stock_list
from node.api.routes.supply import ORGANIZATION, recent_use, requested_organization
from node.api.server.calls import Call
from node.api.server.paging import or_404, read_state, to_page
from node.api.server.parameters import LIMIT, NEXT, matching, named, number
from node.api.server.routing import Router
from storage.protocols import StateSnapshot

ROUTES: Final = Router()


@ROUTES.get(
    endpoints.STOCK,
    COMMON_DATA,
    ORGANIZATION,
    number("expiring", 0, 36_500, "list only the lots that expire within this many days"),
)
async def list_stock(call: Call) -> StockList:
    """Lists an organization's stock by product and by group of interchangeable products, the fewest
    days of supply first."""
    member, days = await requested_organization(call), call.arguments["expiring"]

    def read(state: StateSnapshot) -> StockList:
        now_ms = call.next_block_ms(state)
        rows = stock_list(
            state, member, now_ms, recent_use(call, state, member, now_ms), details=days is not None
        )
        found = rows if days is None else expiring(rows, now_ms + days * DAY_MS)
        return StockList(member, tuple(found), now_ms, state.header.height)

    return await read_state(call, read)


@ROUTES.get(
    endpoints.GROUP_STOCK,
    COMMON_DATA,
    named(
        "group",
        matching("01/[0-9]{14}(/10/[!-~]{1,60})?|[0-9A-Za-z.:_-]{1,32}"),
        "a group's code, or a product (01/GTIN) or lot in the group, percent-encoded",
        "path",
    ),
)
async def get_group_stock(call: Call) -> GroupStock:
    """Returns all members' stock and notices for a group of interchangeable products."""
    name = call.arguments["group"]

    def read(state: StateSnapshot) -> GroupStock:
        view, now_ms = decoded(state), call.next_block_ms(state)
        found = group_of(view, name, call.api.product_groups.gtins)
        gtins = or_404(found or None, "product", "path.group")
        rows = [
            row
            for member in queries.organizations(view)
            for row in stock_list(
                view,
                member.id,
                now_ms,
                recent_use(call, view, member.id, now_ms),
                gtins,
                details=True,
            )
        ]
        posted = [each for gtin in gtins for _, each in notices(view, now_ms, gtin) if each]
        return GroupStock(gtins, tuple(rows), tuple(posted), now_ms, state.header.height)

    return await read_state(call, read)


@ROUTES.get(
    endpoints.NOTICES, COMMON_DATA, named("after", matching("([0-9a-f]{2}){1,192}"), NEXT), LIMIT
)
async def list_notices(call: Call) -> Page[Notice]:
    """Lists all members' needs, offers and shortages, sorted by product.

    A page can be empty without being the last.
    """
    limit, after = call.arguments["limit"], bytes.fromhex(call.arguments["after"])

    def read(state: StateSnapshot) -> Page[Notice]:
        found = islice(notices(decoded(state), call.next_block_ms(state), after=after), limit + 1)
        page = to_page(list(found), limit, lambda row: row[0].hex())
        return Page(tuple(each for _, each in page.items if each), page.next)

    return await read_state(call, read)
