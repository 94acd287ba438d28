"""Routes for the supply chain: items, lots, products, shipments, recalls and alerts.

Every member's node stores this data, so the staff of all members may read it. The EPCIS documents
of the events stay encrypted.
"""

import datetime as dt
from collections.abc import Iterable
from functools import lru_cache, partial
from typing import Any, Final, Literal

from chain.errors import InvalidMessage
from chain.transaction import BODY, SIGNED
from client import endpoints
from client.models.paging import EventGaps, Page, RecallPage
from client.models.supply import (
    DerivedLot,
    DerivedLots,
    Dispensing,
    RecallDetails,
    RecallProgress,
)
from client.supply.scanned import scan
from ledger import queries
from ledger.actions import decode_action
from ledger.schema.goods import DISPENSING, EXPORT, ITEM, SupplyCapture
from ledger.state import StateReader, decoded
from ledger.supply.naming import (
    gtin_of,
    is_class,
    is_pack,
    names_in,
    wider_class,
)
from ledger.supply.quality.recalls import all_outcomes, known_level, other_levels
from ledger.supply.quality.roles import classes_in, manufacturer_of_class
from ledger.supply.queries import items, quality, recalled
from ledger.supply.queries.given import Index
from ledger.supply.queries.inventory import lots_of
from ledger.supply.queries.trace import ActionAt
from node.api.auth.access import COMMON_DATA
from node.api.server.calls import Call
from node.api.server.paging import or_404, read_page, read_state
from node.api.server.parameters import (
    LIMIT,
    NEXT,
    choice,
    identifier,
    matching,
    named,
    paginated,
)
from node.api.server.routing import Router
from storage.protocols import StateSnapshot, Store

ROUTES: Final = Router()
OUTCOMES_LISTED_MAX: Final = 1_000
_BLOCKS_CACHED: Final = 64


def _name(text: str, *, of_class: bool | None = None) -> str:
    """Converts a typed or scanned identifier to the form used on the ledger.

    `of_class` requires a lot or product (True) or a single item (False). The wrong kind is a 400
    error, because a 404 would wrongly suggest that the goods do not exist.
    """
    try:
        name = scan(text, dt.datetime.now(dt.UTC).year).name
    except InvalidMessage:
        raise ValueError from None
    if of_class not in {None, is_class(name)}:
        raise ValueError
    return name


_FORMS: Final = "a path (01/…/21/…), EPC URN, Digital Link or barcode, percent-encoded"
_GOODS: Final = named("class", _name, f"any goods: {_FORMS}", "path")
_MEMBER: Final = matching("[a-z0-9][a-z0-9-]{0,63}")
ORGANIZATION: Final = named("organization", _MEMBER, "an organization; defaults to the caller's")
_RECIPIENTS: Final = choice(
    "to", ("patients", "outside"), "patients", "list dispensings, or sales outside the consortium"
)
AFTER_DISPENSING: Final = named("after", matching("[0-9a-f]{8} [!-~]{1,160} [0-9a-f]{16}"), NEXT)
RECALL_ID: Final = identifier("id", 16, "the recall's ID")


@ROUTES.get(endpoints.OUTCOMES, COMMON_DATA, _GOODS)
async def list_outcomes(call: Call) -> DerivedLots:
    """Lists the lots made from a pack, lot or product, directly or in several steps."""
    name = call.arguments["class"]

    def read(state: StateSnapshot) -> DerivedLots:
        known = known_level(view := decoded(state), name)
        or_404(items.product(state, gtin_of(known)), "lot", "path.class")
        scope = sorted((known, *other_levels(view, known)))
        found, cut = all_outcomes(view, scope, OUTCOMES_LISTED_MAX)
        quantity = recalled.quantity_of(state, lots_of(state, scope))
        return DerivedLots(name, quantity, _derived(state, [(it, name) for it in found]), cut)

    return await read_state(call, read)


def _derived(state: StateReader, lots: Iterable[tuple[str, str]]) -> tuple[DerivedLot, ...]:
    """Returns each lot in `lots` with its manufacturer and quantity, omitting those with no
    recorded quantity. `lots` has pairs of a lot and the source lot that it was made from."""
    view = decoded(state)
    return tuple(
        DerivedLot(lot, source, manufacturer_of_class(view, lot), recalled.quantity_of(view, [lot]))
        for lot, source in lots
        if (entry := items.lot(view, lot)) and (entry.pieces or entry.amount is not None)
    )


@ROUTES.get(endpoints.RECALLS, COMMON_DATA, *paginated(16))
async def list_recalls(call: Call) -> Page[Any]:
    """Lists all recalls by ID, including closed ones."""
    gaps = event_gaps(call, "")  # No capture job can open a recall.
    page = await read_page(call, quality.recalls, endpoints.RECALLS.item)
    return RecallPage(page.items, page.next, gaps=gaps)


@ROUTES.get(endpoints.RECALL, COMMON_DATA, RECALL_ID)
async def get_recall(call: Call) -> RecallDetails:
    """Returns a recall, with each organization's affected stock and acknowledgment."""
    recall, gaps = call.arguments["id"], event_gaps(call, call.authenticated.member)

    def read(state: StateSnapshot) -> RecallDetails:
        entry = or_404(quality.recall(state, recall), "recall", "path.id")
        rows, cut, distribution = recalled.progress_of(state, recall, call.authenticated.member)
        covered = [each for _, each in recalled.covered(state, recall)]
        scope = tuple(each.item_class for each in covered if each.source is None)
        made = list({it.item_class: it.source for it in covered if it.source is not None}.items())
        derived = _derived(state, made[:OUTCOMES_LISTED_MAX])
        cut = cut or len(made) > OUTCOMES_LISTED_MAX
        progress = tuple(RecallProgress(*it) for it in rows)
        missing = gaps + inherited_gaps(state, recall, call.authenticated.member)
        return RecallDetails(recall, entry, scope, derived, progress, distribution, cut, missing)

    return await read_state(call, read)


@ROUTES.get(
    endpoints.DISPENSINGS,
    COMMON_DATA,
    RECALL_ID,
    ORGANIZATION,
    _RECIPIENTS,
    AFTER_DISPENSING,
    LIMIT,
)
async def list_dispensings(call: Call) -> RecallPage[Dispensing]:
    """Lists the events in which an organization gave recalled goods to patients, by lot.

    A page can be empty without being the last.
    """
    index = EXPORT if call.arguments["to"] == "outside" else DISPENSING
    return await dispensings_of(call, await requested_organization(call), index)


def inherited_gaps(state: StateReader, recall: bytes, member: str) -> EventGaps:
    """Warns about the patients of the members that `member` took over, which no route matches."""
    pages = (
        recalled.dispensings(state, recall, it, 1) for it in queries.predecessors(state, member)
    )
    return ("inherited",) if any(it.dispensings or it.next for it in pages) else ()


def event_gaps(call: Call, member: str) -> tuple[Literal["behind"], ...]:
    """Returns why a recall may miss events of `member`. Call it before reading the state, so that
    a capture job which ends in between cannot go unnoticed."""
    return ("behind",) if call.api.is_capturing(member) or not call.backend.can_commit() else ()


async def dispensings_of(
    call: Call, member: str, index: Index = DISPENSING
) -> RecallPage[Dispensing]:
    """Returns a page of the events in which `member` gave out goods that the recall in the
    request's URL affects. `index` is the ledger table to read: that of goods given to patients, or
    that of goods sold outside the consortium."""
    recall, limit, start = call.arguments["id"], call.arguments["limit"], recalled.BEGINNING
    if after := call.arguments["after"]:
        position, lot, event = after.split(" ")
        start = recalled.DispensingCursor(int(position, 16), lot, int(event, 16))
    gaps: EventGaps = event_gaps(call, member)
    if index is EXPORT and not gaps and member in call.api.sales_gaps:
        gaps = await call.api.sales_gaps[member]()

    def read(state: StateSnapshot) -> RecallPage[Dispensing]:
        or_404(quality.recall(state, recall), "recall", "path.id")
        found = recalled.dispensings(state, recall, member, limit, start, index)
        row_of = partial(_dispensing_row, state, actions_of(call.backend.store), index)
        rows = tuple(filter(None, map(row_of, found.dispensings)))
        if (end := found.next) is None:
            return RecallPage(rows, None, gaps=gaps)
        # Fixed-width numbers, because clients compare cursors as text and stop unless they grow.
        return RecallPage(rows, f"{end.position:08x} {end.lot} {end.number:016x}", gaps=gaps)

    return await read_state(call, read)


def _dispensing_row(
    state: StateReader, action_at: ActionAt, index: Index, it: recalled.Dispensing
) -> Dispensing | None:
    """Describes a dispensing, or returns None if other parts of its event count all its goods."""
    named = _dispensed_items(state, action_at, it)
    own, shown = recalled.without_repeats(state, index, it, named), named if it.pieces else ()
    row = Dispensing(it.lot, shown, own.pieces, own.amount, it.number, it.event, it.cautions)
    return row if own.pieces or own.amount or own == it else None


def _dispensed_items(
    state: StateReader, action_at: ActionAt, dispensing: recalled.Dispensing
) -> tuple[str, ...]:
    """Returns the items in the event `dispensing` that belong to or contain the recalled lot. If
    there are none, returns the container that the event names, if any. `action_at` finds the ledger
    action that captured the event."""
    if is_pack(dispensing.lot):
        return (dispensing.lot,)
    if dispensing.event.binding and not dispensing.pieces:
        return ()
    action = action_at(dispensing.event.transaction, dispensing.event.action_index)
    assert action is not None, "the action that captured an event is missing"
    view = decoded(state)
    found = tuple(
        name
        for name in names_in(action.items)
        if dispensing.lot == wider_class(name)
        or ((entry := ITEM.get(view, name)) and dispensing.lot in classes_in(view, name, entry))
    )
    return (action.parent,) if not found and action.parent is not None else found


async def requested_organization(call: Call) -> str:
    """Returns the ID of the organization in the query string, by default the caller's. Raises a 404
    `Problem` if it is unknown."""
    member: str = call.arguments["organization"] or call.authenticated.member
    entry = await read_state(call, lambda state: queries.organization(state, member))
    return or_404(entry, "organization", "query.organization").id


def actions_of(store: Store) -> ActionAt:
    """Returns a function that finds the action that captured a supply chain event, given a
    transaction ID and the action's index. The function caches blocks, because one response often
    needs many actions from the same block."""

    @lru_cache(maxsize=_BLOCKS_CACHED)
    def transactions_at(height: int) -> tuple[bytes, ...]:
        block = store.block(height)
        return () if block is None else tuple(block.transactions)

    def action_at(transaction: bytes, index: int) -> SupplyCapture | None:
        position = store.find_transaction(transaction)
        if position is None:
            return None
        raw = transactions_at(position[0])[position[1]]
        actions = BODY.decode(SIGNED.decode(raw).body).actions
        try:
            action = decode_action(actions[index], f"actions[{index}]")
        except InvalidMessage:
            return None
        return action if isinstance(action, SupplyCapture) else None

    return action_at
