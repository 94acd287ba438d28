"""Routes for stock lists and notices, which the staff of all members may read."""

from functools import partial
from itertools import islice
from typing import Final
from urllib.parse import unquote

from aiohttp import web

from chain.types import DAY_MS
from client import endpoints
from client.models.paging import Page
from client.models.stock import GroupStock, Notice, StockList, StockLot, StockRow
from client.supply.stock_table import CSV_ENCODING, TITLES, stock_lines, to_csv
from ledger import queries
from ledger.supply.naming import product_name
from node.api.auth.access import COMMON_DATA
from node.api.routes.notices import NoticeBoard, group_of
from node.api.routes.stock_list import ProductStock, product_stocks, stock_rows, with_lots
from node.api.routes.supply_parameters import ORGANIZATION, requested_organization
from node.api.server.calls import Call
from node.api.server.paging import or_404, to_page
from node.api.server.parameters import LIMIT, NEXT, matching, named, number
from node.api.server.routing import Router, responds_as
from node.backend import ViewUnavailable
from storage.protocols import StateSnapshot
from supply.view.answers.stock import Shelves, is_current
from supply.view.snapshot import Snapshot

ROUTES: Final = Router()


@ROUTES.get(
    endpoints.STOCK,
    COMMON_DATA,
    ORGANIZATION,
    number("expiring", 0, 36_500, "list only the lots that expire within this many days"),
    named(
        "lot",
        matching("[!-~]{1,80}"),
        "list only the lot with this ID, or the lots whose number contains this text in any case",
    ),
    problems=(503,),
)
async def list_stock(call: Call) -> StockList:
    """Lists an organization's stock by product and by group of interchangeable products, the fewest
    days of supply first."""
    member = await requested_organization(call)
    days, text = call.arguments["expiring"], call.arguments["lot"]

    def read(snapshot: Snapshot, state: StateSnapshot) -> StockList:
        now_ms = call.next_block_ms(state)
        shelves = Shelves(snapshot, member, now_ms)
        is_about_lots = days is not None or bool(text)
        rows = stock_rows(shelves, product_stocks(state, shelves), details=is_about_lots)
        if days is not None:
            rows = with_lots(rows, partial(_expires_by, now_ms + days * DAY_MS))
        if text:
            rows = with_lots(rows, partial(_matches, text))
        current = is_current(snapshot, member)
        return StockList(member, tuple(rows), now_ms, state.header.height, current=current)

    return await call.backend.read_goods(read)


@ROUTES.route(
    f"GET {endpoints.STOCK_CSV_PATH}",
    COMMON_DATA,
    responds_as("text/csv", {"type": "string"}, "The stock, for a spreadsheet"),
    ORGANIZATION,
    problems=(503,),
)
async def export_stock(call: Call) -> web.Response:
    """Returns an organization's stock as `medlock supply stock --csv` prints it."""
    member = await requested_organization(call)

    def read(snapshot: Snapshot, state: StateSnapshot) -> str:
        if not is_current(snapshot, member):  # A file cannot say that it may be out of date.
            raise ViewUnavailable("this node's supply view is behind its chain")
        shelves = Shelves(snapshot, member, call.next_block_ms(state))
        rows = stock_rows(shelves, product_stocks(state, shelves))
        return to_csv([TITLES, *stock_lines(rows)])

    text = await call.backend.read_goods(read)
    return web.Response(body=text.encode(CSV_ENCODING), content_type="text/csv", charset="utf-8")


def _expires_by(at_ms: int, lot: StockLot) -> bool:
    return lot.in_hand > 0 and lot.expires_ms is not None and lot.expires_ms <= at_ms


def _matches(text: str, lot: StockLot) -> bool:
    lot_number = unquote(lot.id.partition("/10/")[2])
    return text == lot.id or text.lower() in lot_number.lower()


@ROUTES.get(
    endpoints.GROUP_STOCK,
    COMMON_DATA,
    named(
        "group",
        matching("01/[0-9]{14}(/10/[!-~]{1,60})?|[0-9A-Za-z.:_-]{1,32}"),
        "a group's code, or a product (01/GTIN) or lot in the group, percent-encoded",
        "path",
    ),
    problems=(503,),
)
async def get_group_stock(call: Call) -> GroupStock:
    """Returns all members' stock and notices for a group of interchangeable products."""
    reader = call.authenticated.member

    def read(snapshot: Snapshot, state: StateSnapshot) -> GroupStock:
        now_ms = call.next_block_ms(state)
        found = group_of(state, call.arguments["group"], call.api.product_groups.gtins)
        gtins = or_404(found or None, "product", "path.group")
        rows: list[StockRow] = []
        for member in queries.organizations(state):
            shelves = Shelves(snapshot, member.id, now_ms)
            stocks: list[ProductStock] = []
            for gtin in gtins:
                stocks += product_stocks(state, shelves, product_name(gtin))
            rows += stock_rows(shelves, stocks, details=True)
        board = NoticeBoard(snapshot, state, reader, now_ms)
        notices: list[Notice] = []
        for gtin in gtins:
            notices += board.of_product(gtin)
        height, current = state.header.height, is_current(snapshot, reader)
        return GroupStock(gtins, tuple(rows), tuple(notices), now_ms, height, current=current)

    return await call.backend.read_goods(read)


@ROUTES.get(
    endpoints.NOTICES,
    COMMON_DATA,
    named("after", matching("([0-9a-f]{2}){1,192}"), NEXT),
    LIMIT,
    problems=(503,),
)
async def list_notices(call: Call) -> Page[Notice]:
    """Lists all members' needs, offers and shortages, sorted by product.

    A page can be empty without being the last.
    """
    limit, after = call.arguments["limit"], bytes.fromhex(call.arguments["after"])

    def read(snapshot: Snapshot, state: StateSnapshot) -> Page[Notice]:
        if snapshot.is_behind:  # A page cannot say that its offers may be out of date.
            raise ViewUnavailable("this node's supply view is behind its chain")
        board = NoticeBoard(snapshot, state, call.authenticated.member, call.next_block_ms(state))
        found = list(islice(board.scan(after=after), limit + 1))
        page = to_page(found, limit, lambda row: row[0].hex())
        return Page(tuple(notice for _, notice in page.items if notice), page.next)

    return await call.backend.read_goods(read)
