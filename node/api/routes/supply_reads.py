"""Reading where goods are, where they came from, and what is wrong with them.

Every member's node has all of this, so staff of all members may read it (`node.api.auth.access`); the
documents of events stay encrypted.
"""

from collections.abc import Iterable
from functools import lru_cache
from itertools import islice
from typing import Final

from aiohttp import web

from chain.errors import InvalidMessage
from chain.transaction import BODY, SIGNED
from client.scanned import Scanned, scan
from ledger.actions import decode_action
from ledger.ids import organization_owner
from ledger.queries import organization, organizations
from ledger.schema.goods import ITEM, SupplyCapture
from ledger.state import StateReader, decoded
from ledger.supply.custody import gtin_of, holds_of_class
from ledger.supply.naming import is_lot, is_product, names_in
from ledger.supply.outcomes import all_outcomes
from ledger.supply.quality.roles import classes_in, maker_of_class
from ledger.supply.queries import items, quality, reading, recalled
from ledger.supply.queries.alerts import alerts as open_alerts
from ledger.supply.queries.recalled import covered, progress_of
from ledger.supply.queries.stocks import Stock, stocks
from ledger.supply.queries.trace import ActionAt, trace
from node.api.auth.access import Scope
from node.api.routes.supply_alerts import attempts_in
from node.api.routes.supply_documents import (
    AlertsDocument,
    DispensingDocument,
    DispensingsPage,
    EventDocument,
    HolderDocument,
    HoldersDocument,
    ItemDocument,
    OutcomeDocument,
    OutcomesDocument,
    PartyDocument,
    ProductDocument,
    ProductShareDocument,
    ReasonDocument,
    RecallDocument,
    RecallPage,
    RecallProgress,
    RecallProgressDocument,
    ShipmentDocument,
    ShipmentPage,
    StepDocument,
    SupplyAlertDocument,
    TraceDocument,
    VerdictDocument,
    VerificationDocument,
    VerificationPage,
)
from node.api.routes.verdict import STEPS, Examiner, not_compared, year_of
from node.api.server.calls import Call
from node.api.server.paging import or_404, page, read_state
from node.api.server.problems import Problem
from storage.protocols import StateSnapshot, Store

ALERTS_LISTED_MAX: Final = 200
OUTCOMES_LISTED_MAX: Final = 1_000
"""Lots in the list of what was made from others."""
ALERT_PAGES_MAX: Final = 16
"""Pages of entries that are examined for one response (`ledger.supply.queries.alerts`)."""
BLOCKS_MAX: Final = 1_000
"""Blocks that are searched for attempts for one response."""
ATTEMPTS_MAX: Final = 200
"""Attempts in one response; the last block is included completely, so there may be more."""
_BLOCKS_REMEMBERED: Final = 64
_FOREVER_MS: Final = (1 << 63) - 1


async def item(call: Call) -> web.Response:
    """Where an item is, who has it, and why it may not move on."""
    name: str = call.arguments["epc"]

    def read(state: StateSnapshot) -> ItemDocument | None:
        now_ms = call.api.next_block_ms(state.header)
        found = reading.where_is(state, name, now_ms)
        return None if found is None else _item(name, found, state)

    return call.reply(or_404(await read_state(call, read), "item", "path.epc"))


async def verdict(call: Call) -> web.Response:
    """Whether the caller's organization may dispense a pack, why not, and what to do next."""
    given = call.arguments
    code = scan(given["code"], year_of(int(call.api.clock() * 1_000)), "query.code")
    label = Scanned(
        code.identifier, code.lot or given["lot"] or None, code.expires_ms or given["expires_ms"]
    )
    is_current = call.backend.can_commit()

    def serial_key(gtin: str) -> bytes | None:
        # Only the gateway's own staff have this scope; they can query the serial numbers anyway.
        return call.api.serial_key(gtin) if call.may(Scope.EPCIS_QUERY) else None

    def read(state: StateSnapshot) -> VerdictDocument:
        now_ms = call.api.next_block_ms(state.header)
        examiner = Examiner(state, call.authenticated.member, now_ms, serial_key)
        found = examiner.examine(label)
        step = examiner.next_step(label, found)
        return VerdictDocument(
            label.name,
            not found.findings,
            found.findings,
            tuple(ReasonDocument(*each) for each in found.reasons),
            StepDocument(step, STEPS[step]),
            not_compared(label),
            found.name,
            found.lot,
            found.expires_ms,
            state.header.height,
            is_current,
        )

    return call.reply(await read_state(call, read))


async def item_trace(call: Call) -> web.Response:
    """The history of an item or a lot through handovers, packing and transformation."""
    name: str = call.arguments["epc"]
    after: int = call.arguments["after"]

    def read(state: StateSnapshot) -> TraceDocument | None:
        found = trace(state, name, actions_of(call.backend.store), after)
        if found is None and is_product(name) and items.product(state, gtin_of(name)):
            raise Problem(
                400,
                "item.names_a_product",
                "the goods of this product are traced by lot or by item",
                field="path.epc",
                fix="name one of its lots: /v1/lots/{class}/holders says who has any",
            )
        return None if found is None else TraceDocument(name, found, state.header.height)

    return call.reply(or_404(await read_state(call, read), "item", "path.epc"))


async def holders(call: Call) -> web.Response:
    """Who holds how much of a lot, or of all lots of a product."""
    name: str = call.arguments["class"]
    limit: int = call.arguments["limit"]
    after: str = call.arguments["after"]

    def read(state: StateSnapshot) -> HoldersDocument | None:
        lot, now_ms = items.lot(state, name), call.api.next_block_ms(state.header)
        if lot is None and (is_lot(name) or items.product(state, gtin_of(name)) is None):
            return None
        found = [each for each in stocks(state, name, now_ms) if each.cursor > after]
        base = decoded(state)
        reasons = () if lot is None else reading.class_reasons(base, name, lot, now_ms)
        return HoldersDocument(
            name,
            lot,
            holds_of_class(base, name, now_ms),
            tuple(ReasonDocument(*each) for each in reasons),
            tuple(map(_holder, found[:limit])),
            found[limit - 1].cursor if len(found) > limit else None,
            state.header.height,
        )

    return call.reply(or_404(await read_state(call, read), "lot", "path.class"))


async def outcomes(call: Call) -> web.Response:
    """What was made from a lot or a product."""
    name: str = call.arguments["class"]

    def read(state: StateSnapshot) -> OutcomesDocument | None:
        if maker_of_class(decoded(state), name) is None:
            return None
        found, cut = all_outcomes(decoded(state), name, OUTCOMES_LISTED_MAX)
        return OutcomesDocument(name, _outcomes(state, [(each, name) for each in found]), cut)

    return call.reply(or_404(await read_state(call, read), "lot", "path.class"))


def _outcomes(state: StateReader, made: Iterable[tuple[str, str]]) -> tuple[OutcomeDocument, ...]:
    """Lots and their sources, without those of which there is nothing."""
    base = decoded(state)
    found = []
    for item_class, source in made:
        entry = items.lot(base, item_class)
        if entry is not None and (entry.pieces or entry.amount is not None):
            found.append(OutcomeDocument(item_class, source, maker_of_class(base, item_class)))
    return tuple(found)


def _holder(stock: Stock) -> HolderDocument:
    place = stock.place
    return HolderDocument(
        place.member,
        place.receiver,
        place.state,
        stock.expires_ms,
        stock.holds,
        stock.pieces,
        stock.amount,
        stock.held,
    )


async def product(call: Call) -> web.Response:
    """A product: its manufacturer, limits and recalls, and who has the key for its hidden serial
    numbers."""
    gtin: str = call.arguments["gtin"]

    def read(state: StateReader) -> ProductDocument | None:
        entry = items.product(state, gtin)
        if entry is None:
            return None
        names = {organization_owner(each.id): each.id for each in organizations(state)}
        shares = tuple(
            ProductShareDocument(names[owner], share.sealed, share.shared_ms)
            for owner, share in items.product_shares(state, gtin)
            if owner in names
        )
        return ProductDocument(gtin, entry, shares)

    return call.reply(or_404(await read_state(call, read), "product", "path.gtin"))


async def party(call: Call) -> web.Response:
    """The organization that a Global Location Number belongs to."""
    gln: str = call.arguments["gln"]
    found = await read_state(call, lambda state: items.organization_at(state, gln))
    return call.reply(PartyDocument(gln, or_404(found, "party", "path.gln")))


async def shipments(call: Call) -> web.Response:
    """Shipments that are not received yet, or are overdue."""
    limit: int = call.arguments["limit"]
    after: bytes = call.arguments["after"]
    overdue = call.arguments["state"] == "overdue"

    last = (int.from_bytes(after[:8], "big"), int.from_bytes(after[8:], "big")) if after else None

    def read(state: StateSnapshot) -> ShipmentPage:
        before_ms = call.api.next_block_ms(state.header) if overdue else _FOREVER_MS
        found = items.overdue(state, before_ms, limit + 1, last)
        shown = tuple(ShipmentDocument(*each) for each in found[:limit])
        if len(found) <= limit:
            return ShipmentPage(shown, None)
        due_ms, number = shown[-1].shipment.due_ms, shown[-1].number
        return ShipmentPage(shown, f"{due_ms:016x}{number:016x}")

    return call.reply(await read_state(call, read))


async def recalls(call: Call) -> web.Response:
    """All recalls, by id."""
    return call.reply(RecallPage(*await page(call, quality.recalls, RecallDocument)))


async def recall(call: Call) -> web.Response:
    """A recall and its progress."""
    wanted: bytes = call.arguments["id"]

    def read(state: StateSnapshot) -> RecallProgressDocument | None:
        entry = quality.recall(state, wanted)
        if entry is None:
            return None
        progress, cut = progress_of(state, wanted)
        told = tuple(RecallProgress(*each) for each in progress)
        found = islice(covered(state, wanted, len(entry.scope)), OUTCOMES_LISTED_MAX)
        made = [(each.item_class, each.source or "") for _, each in found]
        return RecallProgressDocument(wanted, entry, _outcomes(state, made), told, cut)

    return call.reply(or_404(await read_state(call, read), "recall", "path.id"))


async def dispensings(call: Call) -> web.Response:
    """The events by which an organization gave goods of a recall to patients."""
    return call.reply(await dispensings_of(call, await _organization(call)))


async def dispensings_of(call: Call, member: str) -> DispensingsPage:
    """The page of the dispensings by `member` that the arguments `id`, `after` and `limit` name."""
    wanted: bytes = call.arguments["id"]
    limit: int = call.arguments["limit"]
    after = _place(call.arguments["after"])

    def read(state: StateSnapshot) -> DispensingsPage | None:
        if quality.recall(state, wanted) is None:
            return None
        found = recalled.dispensings(state, wanted, member, limit, after)
        action_at = actions_of(call.backend.store)
        told = tuple(
            DispensingDocument(
                each.lot,
                _items_of(state, action_at, each),
                each.pieces,
                each.amount,
                each.number,
                each.event,
            )
            for each in found.dispensings
        )
        following = found.next
        return DispensingsPage(member, told, None if following is None else _cursor(following))

    return or_404(await read_state(call, read), "recall", "path.id")


def _items_of(
    state: StateReader, action_at: ActionAt, dispensing: recalled.Dispensing
) -> tuple[str, ...]:
    """The items that an event names and that are of a lot, or contain some of it; the container
    around them if it names none."""
    if not dispensing.pieces:
        return ()
    action = action_at(dispensing.event.transaction, dispensing.event.action_index)
    assert action is not None, "events are captured by actions"
    base = decoded(state)
    found = []
    for name in names_in(action.items):
        entry = ITEM.get(base, name)
        if entry is not None and dispensing.lot in classes_in(base, name, entry):
            found.append(name)
    if not found and action.parent is not None:
        return (action.parent,)
    return tuple(found)


def _cursor(place: recalled.Place) -> str:
    # Clients compare cursors as text, and stop where they do not grow.
    return f"{place.position:08x} {place.lot} {place.number:016x}"


def _place(cursor: str) -> recalled.Place:
    if not cursor:
        return recalled.BEGINNING
    position, lot, number = cursor.split(" ")
    return recalled.Place(int(position, 16), lot, int(number, 16))


async def verifications(call: Call) -> web.Response:
    """Verification requests to manufacturers, and their answers."""
    return call.reply(
        VerificationPage(*await page(call, reading.verifications, VerificationDocument))
    )


async def alerts(call: Call) -> web.Response:
    """What an organization should attend to: the caller's own, or the requested one."""
    first: int = call.arguments["from"]
    member = await _organization(call)
    store = call.backend.store

    def read(state: StateSnapshot) -> AlertsDocument:
        told, cut = _open_alerts(state, member, call.api.next_block_ms(state.header))
        end = min(first + BLOCKS_MAX, state.header.height + 1)
        attempts, following = attempts_in(store, state, first, end, ATTEMPTS_MAX)
        return AlertsDocument(member, attempts, told, first, following, cut)

    return call.reply(await read_state(call, read))


async def _organization(call: Call) -> str:
    """The organization that is asked about: by default the caller's. 404 if there is none."""
    member: str = call.arguments["organization"] or call.authenticated.member
    entry = await read_state(call, lambda state: organization(state, member))
    return or_404(entry, "organization", "query.organization").id


def _open_alerts(
    state: StateSnapshot, member: str, now_ms: int
) -> tuple[tuple[SupplyAlertDocument, ...], bool]:
    """The current alerts for `member`; True if there are more."""
    found: list[SupplyAlertDocument] = []
    after = b""
    for _ in range(ALERT_PAGES_MAX):
        some = open_alerts(state, member, now_ms, ALERTS_LISTED_MAX, after)
        found += [SupplyAlertDocument(*each) for each in some.alerts]
        if some.next is None:
            return tuple(found), False
        if len(found) >= ALERTS_LISTED_MAX:
            break
        after = some.next
    return tuple(found), True


def actions_of(store: Store) -> ActionAt:
    """Capture actions by their position on the chain; caches the last blocks read, because one
    response often needs many actions of one block."""

    @lru_cache(maxsize=_BLOCKS_REMEMBERED)
    def transactions_at(height: int) -> tuple[bytes, ...]:
        block = store.block(height)
        return () if block is None else tuple(block.transactions)

    def action_at(transaction: bytes, index: int) -> SupplyCapture | None:
        place = store.find_transaction(transaction)
        if place is None:
            return None
        raw = transactions_at(place[0])[place[1]]
        actions = BODY.decode(SIGNED.decode(raw).body).actions
        try:
            action = decode_action(actions[index], f"actions[{index}]")
        except InvalidMessage:
            return None
        return action if isinstance(action, SupplyCapture) else None

    return action_at


def _item(name: str, found: reading.Where, state: StateSnapshot) -> ItemDocument:
    stands, container = found.stands, found.container
    return ItemDocument(
        name,
        found.product,
        stands.entry.lot or None,
        None if found.lot is None else found.lot.expires_ms,
        stands.status,
        stands.entry.uses,
        found.holds,
        tuple(ReasonDocument(*each) for each in found.reasons),
        None if found.shipment is not None else stands.custodian,
        None if found.shipment is None else ShipmentDocument(*found.shipment),
        stands.containers,
        () if container is None else container.contents,
        () if container is None else container.devices,
        stands.exposure_ms,
        tuple(EventDocument(*each) for each in found.events),
        state.header.height,
        state.header.timestamp_ms,
    )
