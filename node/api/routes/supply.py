"""Routes for the supply chain: items, lots, products, shipments, recalls and alerts.

Every member's node stores this data, so the staff of all members may read it. The EPCIS documents
of the events stay encrypted.
"""

import datetime as dt
from collections.abc import Iterable
from functools import lru_cache, partial
from itertools import islice
from typing import Any, Final, Literal

from chain.errors import InvalidMessage
from chain.transaction import BODY, SIGNED
from client import endpoints
from client.epcis.keys import from_elements
from client.models.paging import EventGaps, Page, RecallPage
from client.models.supply import (
    DerivedLot,
    DerivedLots,
    Dispensing,
    Export,
    Holder,
    HoldReason,
    ItemContainers,
    ItemDetails,
    ItemTrace,
    LocationOwner,
    LotHolders,
    NextStep,
    NumberedEvent,
    ProductDetails,
    RecallDetails,
    RecallProgress,
    SerialKeyShare,
    Shipment,
    Verdict,
)
from client.supply.scanned import Scanned, scan
from ledger import queries
from ledger.actions import decode_action
from ledger.ids import organization_owner
from ledger.schema.goods import DISPENSING, EXPORT, ITEM, SupplyCapture
from ledger.state import StateReader, decoded
from ledger.supply.custody import holds_of_class, item_of
from ledger.supply.naming import (
    gtin_of,
    is_class,
    is_lot,
    is_pack,
    is_product,
    names_in,
    wider_class,
)
from ledger.supply.quality.recalls import all_outcomes, known_level, other_levels
from ledger.supply.quality.roles import classes_in, manufacturer_of_class
from ledger.supply.queries import items, quality, recalled, summaries
from ledger.supply.queries.given import Index
from ledger.supply.queries.inventory import lots_of
from ledger.supply.queries.stocks import Stock, has_held_goods, stocks
from ledger.supply.queries.trace import ActionAt, is_unmeasured, trace
from node.api.auth.access import COMMON_DATA, Scope
from node.api.routes.verdict import STEPS, Examiner, not_compared, year_of
from node.api.server.calls import Call
from node.api.server.paging import or_404, read_page, read_state, to_page
from node.api.server.parameters import (
    LIMIT,
    NEXT,
    choice,
    identifier,
    matching,
    named,
    number,
    paginated,
)
from node.api.server.problems import Problem, not_found
from node.api.server.routing import Router
from storage.protocols import StateSnapshot, Store

ROUTES: Final = Router()
OUTCOMES_LISTED_MAX: Final = 1_000
_BLOCKS_CACHED: Final = 64
_FOREVER_MS: Final = (1 << 63) - 1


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


def _code(text: str) -> str:
    """Validates a scanned barcode. Raises `InvalidMessage`, naming any likely scanner fault."""
    scan(text, dt.datetime.now(dt.UTC).year, "query.code")
    return text


_FORMS: Final = "a path (01/…/21/…), EPC URN, Digital Link or barcode, percent-encoded"
_ITEM: Final = named("epc", partial(_name, of_class=False), f"a single item: {_FORMS}", "path")
_ITEMS: Final = named(
    "items",
    lambda text: " ".join(map(_ITEM.parse, text.split(" "))),
    f"single items, separated by spaces, each {_FORMS}",
)
_CLASS: Final = named("class", partial(_name, of_class=True), f"a lot or product: {_FORMS}", "path")
_GOODS: Final = named("class", _name, f"any goods: {_FORMS}", "path")
_GTIN: Final = named("gtin", matching("[0-9]{14}"), "a GTIN of 14 digits", "path")
_GLN: Final = named("gln", matching("[0-9]{13}"), "a GLN of 13 digits", "path")
_MEMBER: Final = matching("[a-z0-9][a-z0-9-]{0,63}")
ORGANIZATION: Final = named("organization", _MEMBER, "an organization; defaults to the caller's")
_SENDER: Final = named("from", _MEMBER, "list only the shipments from this organization")
_RECEIVER: Final = named("to", _MEMBER, "list only the shipments to this organization")
_AFTER_STOCK: Final = named("after", matching("[0-9a-f]{16} [!-~]{1,160} [a-z+]* [A-Z0-9]*"), NEXT)
_SHIPMENT_STATE: Final = choice(
    "state", ("open", "overdue"), "open", "list all open shipments, or only overdue ones"
)
_RECIPIENTS: Final = choice(
    "to", ("patients", "outside"), "patients", "list dispensings, or sales outside the consortium"
)
AFTER_DISPENSING: Final = named("after", matching("[0-9a-f]{8} [!-~]{1,160} [0-9a-f]{16}"), NEXT)
RECALL_ID: Final = identifier("id", 16, "the recall's ID")


@ROUTES.get(
    endpoints.VERDICT,
    COMMON_DATA,
    named("code", _code, f"required; a pack or a lot: {_FORMS}"),
    named("lot", matching("(?s).{1,20}"), "the lot on the label, if `code` lacks it"),
    number(
        "expires_ms", 0, 2**53 - 1, "the end of the label's expiry day (UTC), if `code` lacks it"
    ),
    problems=(503,),
)
async def get_verdict(call: Call) -> Verdict:
    """Checks whether the caller's organization may dispense a pack, and advises what to do next."""
    given = call.arguments
    code = scan(given["code"], year_of(int(call.api.clock() * 1_000)), "query.code")
    if is_product(code.name) and given["lot"]:
        elements = ("01", code.identifier.gtin), ("10", given["lot"])
        code = Scanned(from_elements(elements, "query.lot", any_lot=True), None, code.expires_ms)
    label = Scanned(
        code.identifier, code.lot or given["lot"] or None, code.expires_ms or given["expires_ms"]
    )
    member, waiting = call.authenticated.member, call.api.waiting_goods
    # Read before the state, so that a dispensing which stops waiting is in one of the two.
    pending = await waiting(member) if waiting else []

    def serial_key(gtin: str) -> bytes | None:
        # Only the gateway's own staff have this scope, and they can query serial numbers anyway.
        return call.api.serial_key(gtin) if call.may(Scope.EPCIS_QUERY) else None

    def read(state: StateSnapshot) -> Verdict:
        now_ms, action_at = call.next_block_ms(state), actions_of(call.backend.store)
        examiner = Examiner(state, member, now_ms, serial_key, action_at, pending)
        found = examiner.examine(label)
        step = examiner.next_step(label, found)
        unmeasured = (
            found.name is not None
            and quality.temperature_range(state, found.name) is not None
            and is_unmeasured(state, found.name, action_at)
        )
        is_approved_lot = label.identifier.is_class and not found.findings
        return Verdict(
            label.name,
            not found.findings,
            found.findings,
            tuple(HoldReason(*each) for each in found.reasons),
            NextStep(step, STEPS[step]),
            not_compared(label),
            found.name,
            found.lot,
            found.expires_ms,
            state.header.height,
            unmeasured=unmeasured,
            partly_held=is_approved_lot and has_held_goods(state, member, label.name),
            amendment=found.amendment,
            vouched_by=found.vouched_by,
        )

    return await read_state(call, read)


@ROUTES.get(endpoints.ITEM, COMMON_DATA, _ITEM)
async def get_item(call: Call) -> ItemDetails:
    """Returns an item's status, custodian and quality holds."""
    name = call.arguments["epc"]

    def read(state: StateSnapshot) -> ItemDetails:
        found = or_404(
            summaries.item_summary(state, name, call.next_block_ms(state)), "item", "path.epc"
        )
        custody, container = found.custody, found.container
        return ItemDetails(
            name,
            found.product,
            custody.entry.lot or None,
            None if found.lot is None else found.lot.expires_ms,
            custody.status,
            custody.entry.uses,
            found.holds,
            tuple(HoldReason(*each) for each in found.reasons),
            None if found.shipment is not None else custody.custodian,
            None if found.shipment is None else Shipment(*found.shipment),
            custody.containers,
            () if container is None else container.contents,
            () if container is None else container.devices,
            custody.exposure_ms,
            tuple(NumberedEvent(*each) for each in found.events),
            state.header.height,
            state.header.timestamp_ms,
            None if custody.entry.vouch is None else custody.entry.vouch.member,
        )

    return await read_state(call, read)


@ROUTES.get(endpoints.CONTAINERS, COMMON_DATA, _ITEMS)
async def get_containers(call: Call) -> ItemContainers:
    """Returns the container that each of several items is directly in."""

    def read(state: StateSnapshot) -> ItemContainers:
        found = map(partial(item_of, decoded(state)), call.arguments["items"].split())
        return ItemContainers(
            tuple(it.packed.container if it and it.packed else None for it in found)
        )

    return await read_state(call, read)


@ROUTES.get(
    endpoints.TRACE,
    COMMON_DATA,
    named("epc", _name, f"an item or a lot: {_FORMS}", "path"),
    number("after", 0, 2**53 - 1, "continue after the event with this number", 0),
)
async def trace_item(call: Call) -> ItemTrace:
    """Traces an item or lot through changes of custody, packing, processing and sensor readings."""
    name = call.arguments["epc"]

    def read(state: StateSnapshot) -> ItemTrace:
        found = trace(state, name, actions_of(call.backend.store), call.arguments["after"])
        if found is None and is_product(name) and items.product(state, gtin_of(name)):
            raise Problem(
                400,
                "item.names_a_product",
                "this product cannot be traced as a whole, only by lot or by item",
                field="path.epc",
                fix="specify a lot of the product; /v1/lots/{class}/holders lists the members "
                "that have stock",
            )
        found = or_404(found, "item", "path.epc")
        return ItemTrace(name, found, quality.temperature_range(state, name), state.header.height)

    return await read_state(call, read)


@ROUTES.get(
    endpoints.EXPORTS,
    COMMON_DATA,
    named("epc", _name, f"an item or a lot: {_FORMS}", "path"),
    ORGANIZATION,
    *paginated(8),
)
async def list_exports(call: Call) -> Page[Export]:
    """Lists the events in which an organization sold an item or lot outside the consortium, and
    those in which customers returned unserialized amounts of the lot."""
    name, limit, after = (call.arguments[each] for each in ("epc", "limit", "after"))
    member = await requested_organization(call)

    def read(state: StateSnapshot) -> Page[Export]:
        found = islice(items.exports(state, member, name, int.from_bytes(after)), limit + 1)
        rows = [Export(at, it, amount) for at, amount in found if (it := items.event(state, at))]
        return to_page(rows, limit, lambda each: f"{each.number:016x}")

    return await read_state(call, read)


@ROUTES.get(endpoints.HOLDERS, COMMON_DATA, _CLASS, _AFTER_STOCK, LIMIT)
async def list_holders(call: Call) -> LotHolders:
    """Lists how much of a lot or product each organization has, is shipping or has used up."""
    name, limit, after = (call.arguments[each] for each in ("class", "limit", "after"))

    def read(state: StateSnapshot) -> LotHolders:
        view, lot, now_ms = decoded(state), items.lot(state, name), call.next_block_ms(state)
        if lot is None and (is_lot(name) or items.product(state, gtin_of(name)) is None):
            raise not_found("lot", "path.class")
        found = [each for each in stocks(state, name, now_ms) if each.cursor > after]
        reasons = () if lot is None else summaries.class_reasons(view, name, lot, now_ms)
        return LotHolders(
            name,
            lot,
            holds_of_class(view, name, now_ms),
            tuple(HoldReason(*each) for each in reasons),
            tuple(map(_holder, found[:limit])),
            found[limit - 1].cursor if len(found) > limit else None,
            state.header.height,
            items.vouchers(state, name),
        )

    return await read_state(call, read)


def _holder(stock: Stock) -> Holder:
    location = (stock.place.member, stock.place.receiver, stock.place.state)
    amounts = (stock.amount, stock.held, stock.packed, stock.unverified)
    return Holder(*location, stock.expires_ms, stock.holds, stock.pieces, *amounts)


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


@ROUTES.get(endpoints.PRODUCT, COMMON_DATA, _GTIN)
async def get_product(call: Call) -> ProductDetails:
    """Returns a product's manufacturer, temperature limits and recalls. If its serial numbers are
    hashed on the chain, also lists the members that were given the key."""
    gtin = call.arguments["gtin"]

    def read(state: StateReader) -> ProductDetails:
        entry = or_404(items.product(state, gtin), "product", "path.gtin")
        names = {organization_owner(each.id): each.id for each in queries.organizations(state)}
        shares = tuple(
            SerialKeyShare(names[owner], share.sealed, share.shared_ms)
            for owner, share in items.product_shares(state, gtin)
            if owner in names
        )
        return ProductDetails(gtin, entry, shares)

    return await read_state(call, read)


@ROUTES.get(endpoints.PARTY, COMMON_DATA, _GLN)
async def get_party(call: Call) -> LocationOwner:
    """Returns the organization that owns a Global Location Number."""
    gln = call.arguments["gln"]
    found = await read_state(call, lambda state: items.organization_at(state, gln))
    return LocationOwner(gln, or_404(found, "party", "path.gln"))


@ROUTES.get(endpoints.SHIPMENTS, COMMON_DATA, _SHIPMENT_STATE, _SENDER, _RECEIVER, *paginated(16))
async def list_shipments(call: Call) -> Page[Shipment]:
    """Lists the shipments that have not been fully received, earliest due date first."""
    limit, after = call.arguments["limit"], call.arguments["after"]
    last = (int.from_bytes(after[:8]), int.from_bytes(after[8:])) if after else None
    sender, receiver = call.arguments["from"], call.arguments["to"]

    def read(state: StateSnapshot) -> Page[Shipment]:
        due_ms = call.next_block_ms(state) if call.arguments["state"] == "overdue" else _FOREVER_MS
        page = items.shipments_between(state, sender, receiver, due_ms, limit + 1, last)
        found = [Shipment(*each) for each in page]
        return to_page(found, limit, lambda it: f"{it.shipment.due_ms:016x}{it.number:016x}")

    return await read_state(call, read)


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


@ROUTES.get(endpoints.VERIFICATIONS, COMMON_DATA, *paginated(16))
async def list_verifications(call: Call) -> Page[Any]:
    """Lists the requests to manufacturers to confirm that a pack is genuine, with the responses."""
    return await read_page(call, summaries.verifications, endpoints.VERIFICATIONS.item)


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
