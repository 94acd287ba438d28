"""Alerts that follow from a member's stock: low stock, other members' notices, and exported goods
that another member has brought back."""

from functools import cache

from chain.types import DAY_MS
from client.models.stock import Notice, StockRow
from ledger.schema.goods import EVENT
from ledger.schema.stock import NOTICE
from ledger.state import decoded
from ledger.supply.naming import gtin_of, product_name
from ledger.supply.queries.alerts import (
    Found,
    Source,
    SupplyAlert,
    SupplyAlertKind,
    View,
)
from ledger.supply.queries.daily_use import UNUSED, Recent
from node.api.routes.stock_list import GroupLookup, group_of, notices, stock_list


def stock_alerts(recent: Recent, gtins_in: GroupLookup) -> tuple[Source, ...]:
    """Returns the functions that add these alerts to one request's supply chain alerts."""

    @cache
    def rows(view: View) -> list[StockRow]:
        return stock_list(view.state, view.member, view.at_ms, recent)

    return (
        lambda view, after: _taken_in(view, after, recent),
        lambda view, after: _low_stock(after, recent, rows(view)),
        lambda view, after: _notices(view, after, rows(view), gtins_in),
    )


def _taken_in(view: View, after: bytes, recent: Recent) -> Found:
    found = (it for use in recent.products.values() for it in use.movements)
    for each in sorted(it for it in found if it.kind == "taken_in"):
        key = EVENT.key(each.number) + each.lot.encode()
        if key > after and (event := EVENT.get(decoded(view.state), each.number)):
            yield (
                key,
                (SupplyAlert("export.taken_in", each.lot, each.at_ms, (event.organization,)),),
            )


def _low_stock(after: bytes, recent: Recent, rows: list[StockRow]) -> Found:
    low = {row.id for row in rows if row.is_total and row.is_low}
    for product, medicine in sorted((it.id, it.group or it.id) for it in rows if it.id != it.group):
        if medicine in low and product.encode() > after:
            # When the stock became low is not stored, so give the day of its last movement.
            spans = recent.products.get(gtin_of(product), UNUSED).spans
            age = min((last for _, last in spans.values()), default=0)
            alert = SupplyAlert("stock.low", product, (recent.day - age) * DAY_MS, ())
            yield product.encode(), (alert,)
        low.discard(medicine)  # Only the first of a group's products raises the alert.


def _medicine(notice: Notice) -> str:
    """Returns the ID of the row that has the total stock of a notice's product."""
    return notice.group or product_name(gtin_of(notice.subject))


def _notices(view: View, after: bytes, rows: list[StockRow], gtins_in: GroupLookup) -> Found:
    totals = [row for row in rows if row.is_total]
    used = {row.id for row in totals if row.use_per_day}
    spare = {row.id for row in totals if row.will_expire}
    wanted = {row.id for row in totals if row.is_low}
    state, prefix = view.state, NOTICE.prefix_for(view.member, "need")
    for gtin in {gtin_of(key[len(prefix) :].decode()) for key, _ in state.scan(prefix)}:
        for _, it in notices(state, view.at_ms, gtin):
            if it and (it.organization, it.kind) == (view.member, "need"):
                wanted.add(_medicine(it))

    def alert_kind(notice: Notice) -> SupplyAlertKind | None:
        if notice.kind == "shortage":
            return "notice.shortage" if _medicine(notice) in used else None
        if notice.kind == "need":
            return "notice.need" if _medicine(notice) in spare else None
        return "notice.offer" if notice.quantity and _medicine(notice) in wanted else None

    gtins = sorted(gtin for it in used | spare | wanted for gtin in group_of(state, it, gtins_in))
    for key, it in (each for gtin in gtins for each in notices(state, view.at_ms, gtin, after)):
        if it and it.organization != view.member and (kind := alert_kind(it)):
            yield key, (SupplyAlert(kind, it.subject, it.posted_ms, (it.organization,)),)
        else:
            yield key, ()
