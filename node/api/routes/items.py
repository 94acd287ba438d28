"""Routes for items, lots and shipments, which read the supply view.

Every member's node stores this data, so the staff of all members may read it. The EPCIS documents
of the events stay encrypted.
"""

from collections.abc import Iterable
from functools import partial
from typing import Final

from msgspec.structs import replace

from client import endpoints
from client.models.paging import Page
from client.models.supply import (
    Export,
    GoodsHolds,
    ItemContainers,
    ItemDetails,
    LotHolders,
    OtherHold,
    Shipment,
)
from client.models.traces import ItemTrace
from ledger import queries
from ledger.state import decoded
from ledger.supply import lookups
from ledger.supply.naming import gtin_of, is_lot, is_product
from node.api.auth.access import COMMON_DATA
from node.api.goods import lots
from node.api.goods.details import item_details, trace_of
from node.api.goods.responses import event_entry, hold_reasons, shipment_of
from node.api.routes.supply_parameters import (
    CLASS,
    FORMS,
    MEMBER,
    ORGANIZATION,
    actions_of,
    parse_name,
    requested_organization,
)
from node.api.server.calls import Call
from node.api.server.paging import or_404, to_page
from node.api.server.parameters import LIMIT, NEXT, choice, matching, named, number, paginated
from node.api.server.problems import Problem, not_found
from node.api.server.routing import Router
from node.backend import ViewUnavailable
from storage.protocols import StateSnapshot
from supply.view.answers.causes import holds_in
from supply.view.answers.deliveries import OpenDelivery, open_deliveries
from supply.view.answers.doubts import TooLongError, Walk, unapplied_facts
from supply.view.answers.goods import container_of, exports_of
from supply.view.answers.holds import holds_before
from supply.view.answers.item_states import temperature_range
from supply.view.answers.labels import importers_of
from supply.view.answers.own_holds import proposed_lift
from supply.view.answers.traces import trace
from supply.view.conversion import members_acted_for
from supply.view.snapshot import Snapshot

ROUTES: Final = Router()

_ITEM: Final = named("epc", partial(parse_name, of_class=False), f"a single item: {FORMS}", "path")
_ITEMS: Final = named(
    "items",
    lambda text: " ".join(map(_ITEM.parse, text.split(" "))),
    f"single items, separated by spaces, each {FORMS}",
)
_ITEM_OR_LOT: Final = named("epc", parse_name, f"an item or a lot: {FORMS}", "path")
_SUBJECT: Final = named("subject", parse_name, f"an item, a lot or a product: {FORMS}")
_SENDER: Final = named("from", MEMBER, "list only the shipments from this organization")
_RECEIVER: Final = named("to", MEMBER, "list only the shipments to this organization")
_AFTER_STOCK: Final = named("after", matching("[0-9a-f]{16} [!-~]{1,160} [a-z+]* [A-Z0-9]*"), NEXT)
_SHIPMENT_STATE: Final = choice(
    "state", ("open", "overdue"), "open", "list all open shipments, or only overdue ones"
)
_BEHIND: Final = "this node's supply view has yet to work through recent events"


def _is_current(snapshot: Snapshot, member: str, names: Iterable[str]) -> bool:
    """Returns False if the view lacks a block, or has parked a fact that may concern the goods."""
    if snapshot.is_behind:
        return False
    if not snapshot.parked():
        return True
    walk = Walk(snapshot)
    try:
        return all("behind" not in unapplied_facts(walk, member, name) for name in names)
    except TooLongError:
        return False


def _check_current(snapshot: Snapshot, member: str, names: Iterable[str]) -> None:
    """Raises `ViewUnavailable` in place of an answer that cannot say that it may be outdated."""
    if not _is_current(snapshot, member, names):
        raise ViewUnavailable(_BEHIND)


@ROUTES.get(endpoints.ITEM, COMMON_DATA, _ITEM, problems=(503,))
async def get_item(call: Call) -> ItemDetails:
    """Returns an item's status, custodian and quality holds."""
    name, member = call.arguments["epc"], call.authenticated.member

    def read(snapshot: Snapshot, state: StateSnapshot) -> ItemDetails:
        action_at = actions_of(call.backend.store)
        found = item_details(snapshot, state, name, call.next_block_ms(state), action_at)
        if found is None:
            _check_current(snapshot, member, [name])
            raise not_found("item", "path.epc")
        return replace(found, current=_is_current(snapshot, member, [name]))

    return await call.backend.read_goods(read)


@ROUTES.get(endpoints.CONTAINERS, COMMON_DATA, _ITEMS, problems=(503,))
async def get_containers(call: Call) -> ItemContainers:
    """Returns the container that each of several items is directly in."""
    names = call.arguments["items"].split()

    def read(snapshot: Snapshot, _: StateSnapshot) -> ItemContainers:
        _check_current(snapshot, call.authenticated.member, names)
        return ItemContainers(tuple(container_of(snapshot, name) for name in names))

    return await call.backend.read_goods(read)


@ROUTES.get(endpoints.GOODS_HOLDS, COMMON_DATA, _SUBJECT, ORGANIZATION, problems=(503,))
async def get_holds(call: Call) -> GoodsHolds:
    """Returns the holds on some goods, in the order in which lifts for an organization end them."""
    subject, member = call.arguments["subject"], call.authenticated.member
    organization = await requested_organization(call)

    def read(snapshot: Snapshot, state: StateSnapshot) -> GoodsHolds:
        now_ms = call.next_block_ms(state)
        caller = queries.organization(state, member)
        lift = replace(
            proposed_lift(snapshot, member, subject, now_ms),
            organization=organization,
            acts_for=members_acted_for(decoded(state), member, now_ms),
            is_from_regulator=caller is not None and caller.role == "regulator",
        )
        holds = holds_before(snapshot, lift)
        return GoodsHolds(
            liftable=tuple(holds.liftable),
            others=tuple(OtherHold(hold.kind, hold.member or None) for hold in holds.others),
            current=_is_current(snapshot, member, [subject]),
        )

    return await call.backend.read_goods(read)


@ROUTES.get(
    endpoints.TRACE,
    COMMON_DATA,
    _ITEM_OR_LOT,
    number("after", 0, 2**53 - 1, "continue after the event with this number", 0),
    problems=(503,),
)
async def trace_item(call: Call) -> ItemTrace:
    """Traces an item or lot through changes of custody, packing, processing and sensor readings."""
    name, member = call.arguments["epc"], call.authenticated.member

    def read(snapshot: Snapshot, state: StateSnapshot) -> ItemTrace:
        found = trace(snapshot, name, call.arguments["after"])
        if found is None:
            _check_current(snapshot, member, [name])
        if found is None and is_product(name) and lookups.product(state, gtin_of(name)):
            raise Problem(
                400,
                "item.names_a_product",
                "this product cannot be traced as a whole, only by lot or by item",
                field="path.epc",
                fix="specify a lot of the product; /v1/lots/{class}/holders lists the members "
                "that have stock",
            )
        found = or_404(found, "item", "path.epc")
        return ItemTrace(
            name,
            trace_of(found, snapshot, state, actions_of(call.backend.store)),
            temperature_range(snapshot.tree(), name),
            state.header.height,
            current=_is_current(snapshot, member, [name]),
        )

    return await call.backend.read_goods(read)


@ROUTES.get(
    endpoints.EXPORTS, COMMON_DATA, _ITEM_OR_LOT, ORGANIZATION, *paginated(8), problems=(503,)
)
async def list_exports(call: Call) -> Page[Export]:
    """Lists the events in which an organization sold an item or lot outside the consortium, and
    those in which customers returned unserialized amounts of the lot."""
    name, limit = call.arguments["epc"], call.arguments["limit"]
    after = int.from_bytes(call.arguments["after"])
    member = await requested_organization(call)

    def read(snapshot: Snapshot, state: StateSnapshot) -> Page[Export]:
        _check_current(snapshot, member, [name])
        rows: list[Export] = []
        for event, amount in exports_of(snapshot, member, name):
            if event > after and len(rows) <= limit:
                rows.append(Export(event, event_entry(state, event), amount))
        return to_page(rows, limit, lambda row: f"{row.number:016x}")

    return await call.backend.read_goods(read)


@ROUTES.get(endpoints.HOLDERS, COMMON_DATA, CLASS, _AFTER_STOCK, LIMIT, problems=(503,))
async def list_holders(call: Call) -> LotHolders:
    """Lists how much of a lot or product each organization has, is shipping or has used up."""
    name, limit, after = call.arguments["class"], call.arguments["limit"], call.arguments["after"]

    def read(snapshot: Snapshot, state: StateSnapshot) -> LotHolders:
        now_ms = call.next_block_ms(state)
        causes = lots.general_causes(snapshot, name, now_ms)
        lot = lots.lot_entry(snapshot, name, causes)
        rows = lots.holder_rows(snapshot, name, now_ms)
        is_registered = not is_lot(name) and lookups.product(state, gtin_of(name)) is not None
        if lot is None and not rows and not is_registered:
            _check_current(snapshot, call.authenticated.member, [name])
            raise not_found("lot", "path.class")
        rows = [row for row in rows if row[0] > after]
        return LotHolders(
            id=name,
            lot=lot,
            holds=holds_in(causes),
            reasons=hold_reasons(state, causes),
            holders=tuple(holder for _, holder in rows[:limit]),
            next=rows[limit - 1][0] if len(rows) > limit else None,
            height=state.header.height,
            vouched_by=tuple(importers_of(snapshot, name)),
            # Any member's parked event can move a container with some of the lot.
            current=not snapshot.is_behind and not snapshot.parked(),
        )

    return await call.backend.read_goods(read)


@ROUTES.get(
    endpoints.SHIPMENTS,
    COMMON_DATA,
    _SHIPMENT_STATE,
    _SENDER,
    _RECEIVER,
    *paginated(16),
    problems=(503,),
)
async def list_shipments(call: Call) -> Page[Shipment]:
    """Lists the shipments that have not been fully received, earliest due date first."""
    limit, after = call.arguments["limit"], call.arguments["after"].hex()

    def cursor(entry: OpenDelivery) -> str:
        return f"{entry.due_ms:016x}{entry.event:016x}"

    def read(snapshot: Snapshot, state: StateSnapshot) -> Page[Shipment]:
        if snapshot.is_behind or call.authenticated.member in snapshot.parked().values():
            raise ViewUnavailable(_BEHIND)
        found = open_deliveries(snapshot, call.arguments["from"], call.arguments["to"])
        if call.arguments["state"] == "overdue":
            now_ms = call.next_block_ms(state)
            found = [entry for entry in found if entry.due_ms < now_ms]
        page = to_page([entry for entry in found if cursor(entry) > after], limit, cursor)
        return Page(tuple(shipment_of(snapshot, entry) for entry in page.items), page.next)

    return await call.backend.read_goods(read)
