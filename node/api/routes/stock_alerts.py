"""Alerts that follow from a member's stock list: low stock, and other members' notices."""

from functools import cache, partial
from typing import Final

from chain.types import DAY_MS
from client.models.stock import Notice, StockRow
from ledger.schema.stock import USAGE
from ledger.supply.naming import product_name
from ledger.supply.queries.alerts import Found, SupplyAlert, SupplyAlertKind, View
from node.api.routes.stock_list import group_of, notices, stock_list


def _totals(view: View, gtins: tuple[str, ...]) -> list[StockRow]:
    return [row for row in stock_list(view.state, view.member, view.at_ms, gtins) if row.is_total]


def _low_stock(view: View, after: bytes) -> Found:
    prefix = USAGE.prefix_for(view.member)
    for key, raw in view.state.scan(prefix, after):
        product = product_name(key[len(prefix) :][:14].decode())
        gtins = group_of(view.state, product)
        entries = (each for gtin in gtins for each, _ in view.state.scan(prefix + gtin.encode()))
        # Only the first of a group's entries raises the alert.
        if key == next(entries, None) and any(row.is_low for row in _totals(view, gtins)):
            # When the stock became low is not stored, so give the day of its last movement.
            yield key, (SupplyAlert("stock.low", product, USAGE.decode(raw).day * DAY_MS, ()),)
        else:
            yield key, ()


def _notices(view: View, after: bytes) -> Found:
    totals = cache(partial(_totals, view))

    @cache
    def needs(gtins: tuple[str, ...]) -> bool:
        found = (each for gtin in gtins for _, each in notices(view.state, view.at_ms, gtin))
        return any(it and (it.kind, it.organization) == ("need", view.member) for it in found)

    def alert_kind(notice: Notice) -> SupplyAlertKind | None:
        gtins = group_of(view.state, notice.subject)
        rows = totals(gtins)
        if notice.kind == "shortage":
            return "notice.shortage" if any(row.use_per_day for row in rows) else None
        if notice.kind == "need":
            return "notice.need" if any(row.will_expire for row in rows) else None
        is_wanted = needs(gtins) or any(row.is_low for row in rows)
        return "notice.offer" if notice.quantity and is_wanted else None

    for key, it in notices(view.state, view.at_ms, after=after):
        if it and it.organization != view.member and (kind := alert_kind(it)):
            yield key, (SupplyAlert(kind, it.subject, it.posted_ms, (it.organization,)),)
        else:
            yield key, ()


STOCK_ALERTS: Final = (_low_stock, _notices)
"""The functions that add low stock and other members' notices to a member's supply chain alerts."""
