"""Helpers for routes that read the state: snapshots, "not found" errors, pagination and the names
of products.

These helpers do not check permissions; `node.api.auth.visibility` does.
"""

import re
from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec

from client.models.paging import GoodsPage, Page
from ledger.state import StateReader
from ledger.supply.lookups import product
from node.api.server.calls import Call
from node.api.server.limits import RECORDS_SCAN_MAX
from node.api.server.problems import not_found
from storage.protocols import StateSnapshot

_GTIN: Final = re.compile(rb"01/([0-9]{14})")
PageQuery = Callable[[StateSnapshot, int, bytes], Sequence[tuple[Any, ...]]]
"""A function of (state, limit, after) that reads one page of a list. It returns up to `limit` rows
of (cursor, value, ...), sorted by cursor and starting after the cursor `after`."""


async def read_state[T](call: Call, query: Callable[[StateSnapshot], T]) -> T:
    """Runs `query` in a worker thread, against a snapshot of one height."""

    def run() -> T:
        with call.backend.store.snapshot() as state:
            return query(state)

    return await call.backend.in_thread(run)


def product_names(state: StateReader, response: object) -> dict[str, str]:
    """Returns the name of each product that has an item or lot in `response`, by GTIN."""
    gtins = {gtin.decode() for gtin in _GTIN.findall(msgspec.json.encode(response))}
    found = {gtin: product(state, gtin) for gtin in sorted(gtins)}
    return {gtin: entry.name for gtin, entry in found.items() if entry and entry.name}


async def with_product_names(call: Call, response: Any) -> Any:
    """Returns the API `response` with the names of the products that it mentions, in the field
    `product_names`. A plain page of a list is first converted to a type that has this field."""
    names = await read_state(call, lambda state: product_names(state, response))
    if type(response) is Page:
        return GoodsPage(response.items, response.next, names)
    return msgspec.structs.replace(response, product_names=names)


def or_404[T](found: T | None, kind: str, field: str) -> T:
    """Returns `found`, or raises a 404 `Problem` for this `kind` of resource if it is None. `field`
    is the part of the request that identifies the resource, such as `path.id`."""
    if found is None:
        raise not_found(kind, field)
    return found


def to_page[T](items: Sequence[T], limit: int, cursor: Callable[[T], str | int]) -> Page[T]:
    """Builds a page from up to `limit + 1` items. The extra item shows that another page exists.
    `cursor` returns the value with which a client continues after a given item."""
    return Page(tuple(items[:limit]), cursor(items[limit - 1]) if len(items) > limit else None)


def scan_page[Row: tuple[Any, ...]](
    query: Callable[[int], Sequence[Row]], limit: int, keep: Callable[[Row], bool] | None
) -> Page[Row]:
    """Returns a page of up to `limit` rows that pass the filter `keep`. `query` returns the given
    number of rows, each starting with its cursor.

    A filtered scan stops after `RECORDS_SCAN_MAX` rows. The page may then be short or empty, and
    its cursor continues the scan without naming a row that the caller may not be allowed to see.
    """
    scan_max = limit + 1 if keep is None else RECORDS_SCAN_MAX
    rows = query(scan_max)
    page = to_page(list(filter(keep, rows)), limit, lambda row: row[0].hex())
    if page.next or len(rows) < scan_max:
        return page
    cursor = page.items[-1][0] if page.items else _between(rows[0][0], rows[-1][0])
    return Page(page.items, cursor.hex())


def _between(first: bytes, last: bytes) -> bytes:
    """Returns `last` with zeros in place of the bytes that are not needed to sort after `first`."""
    shared = max(size for size in range(len(last)) if first[:size] == last[:size])
    return last[: shared + 1].ljust(len(last), b"\0")


async def read_page[T](
    call: Call,
    query: PageQuery,
    item: Callable[..., T],
    keep: Callable[[tuple[Any, ...]], bool] | None = None,
) -> Page[T]:
    """Runs `query` with the request's cursor (`after`) and page size (`limit`), and returns a page
    of the rows that pass the filter `keep`, each converted by `item`."""
    limit, after = call.arguments["limit"], call.arguments["after"]
    page = await read_state(
        call, lambda state: scan_page(lambda count: query(state, count, after), limit, keep)
    )
    return Page(tuple(item(*row) for row in page.items), page.next)
