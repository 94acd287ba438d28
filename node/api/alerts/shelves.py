"""Alerts about a member's own stock: expiry, low and uncertain stock, and others' notices."""

from collections.abc import Iterator

from chain.types import DAY_MS
from client.models.stock import Notice
from client.models.supply_alerts import SupplyAlert, SupplyAlertKind
from ledger.schema.stock import NOTICE
from ledger.supply.naming import gtin_of, product_name
from node.api.alerts.viewer import Viewer
from node.api.routes.notices import NoticeBoard, group_of
from supply.view.names import product_of
from supply.view.order import time_at
from supply.view.rules.goods import PACKS, Stock
from supply.view.rules.rows import Counted


def expired_lots(viewer: Viewer) -> Iterator[SupplyAlert]:
    for lot, expires_ms in _expiry_dates(viewer):
        if expires_ms <= viewer.now_ms:
            yield SupplyAlert("lot.expired", lot, expires_ms, ())


def expiring_lots(viewer: Viewer) -> Iterator[SupplyAlert]:
    for lot, expires_ms in _expiry_dates(viewer):
        left_ms = expires_ms - viewer.now_ms
        if 0 < left_ms <= 30 * DAY_MS:
            yield SupplyAlert("lot.expires_within_30_days", lot, expires_ms, ())
        elif 0 < left_ms <= 90 * DAY_MS:
            yield SupplyAlert("lot.expires_within_90_days", lot, expires_ms, ())


def _expiry_dates(viewer: Viewer) -> Iterator[tuple[str, int]]:
    for stock in viewer.shelves.lots():
        if stock.terms.expires_ms:
            yield stock.lot, stock.terms.expires_ms


def uncertain_lots(viewer: Viewer) -> Iterator[SupplyAlert]:
    """Only the latest count of a lot matters, so one that agrees ends the alert."""
    snapshot = viewer.snapshot
    counted = {key.lot for key in snapshot.row_keys(Counted, viewer.member)}
    for lot, grades in viewer.shelves.grades("active").items():
        if sum(grades.get(grade, 0) for grade in PACKS) < 0:
            changes = snapshot.additions(Stock(viewer.member, "active", product_of(lot), lot))
            changed = max(position for position, _ in changes)
            yield SupplyAlert("stock.uncertain", lot, time_at(changed), ())
        elif lot in counted:
            position, unexplained = max(snapshot.values(Counted(viewer.member, lot)))
            if unexplained:
                yield SupplyAlert("stock.uncertain", lot, time_at(position), ())


def low_stock(viewer: Viewer) -> Iterator[SupplyAlert]:
    """Only the first product of a group raises the alert."""
    low = {(row.id, row.unit) for row in viewer.totals if row.is_low}
    raised = set()
    for stock in viewer.stocks:
        medicine = stock.entry.group or stock.name
        if (medicine, stock.unit) in low and medicine not in raised:
            raised.add(medicine)
            # When the stock became low is not stored, so this is the day of its last change.
            moved_ms = stock.usage.moved_ms or viewer.now_ms
            yield SupplyAlert("stock.low", stock.name, moved_ms - moved_ms % DAY_MS, ())


def notices(viewer: Viewer) -> Iterator[SupplyAlert]:
    """Yields the other members' notices on which this one can act."""
    board = NoticeBoard(viewer.snapshot, viewer.state, viewer.member, viewer.now_ms)
    low = {row.id for row in viewer.totals if row.is_low}
    concerns: dict[str, tuple[SupplyAlertKind, set[str]]] = {
        "shortage": ("notice.shortage", {row.id for row in viewer.totals if row.use_per_day}),
        "need": ("notice.need", {row.id for row in viewer.totals if row.will_expire}),
        "offer": ("notice.offer", low | _needed(viewer, board)),
    }
    gtins: set[str] = set()
    for medicine in set[str]().union(*(medicines for _, medicines in concerns.values())):
        gtins.update(group_of(viewer.state, medicine, viewer.gtins_in))
    for gtin in gtins:
        for notice in board.of_product(gtin):
            kind, medicines = concerns[notice.kind]
            if notice.organization != viewer.member and _medicine(notice) in medicines:
                yield SupplyAlert(kind, notice.subject, notice.posted_ms, (notice.organization,))


def _needed(viewer: Viewer, board: NoticeBoard) -> set[str]:
    """Returns the medicines for which the member has posted a need."""
    prefix = NOTICE.prefix_for(viewer.member, "need")
    subjects = [key.removeprefix(prefix).decode() for key, _ in viewer.state.scan(prefix)]
    needed = set()
    for gtin in set(map(gtin_of, subjects)):
        for notice in board.of_product(gtin):
            if (notice.organization, notice.kind) == (viewer.member, "need"):
                needed.add(_medicine(notice))
    return needed


def _medicine(notice: Notice) -> str:
    """Returns the ID of the row that has the total stock of a notice's product."""
    return notice.group or product_name(gtin_of(notice.subject))
