"""Puts a member's alerts in order, and divides them into pages.

Alerts are worked out for each request, so each lasts exactly as long as its cause.
"""

from collections.abc import Callable, Iterable
from functools import partial
from hashlib import sha256
from typing import Final, NamedTuple, get_args

from client.models.supply_alerts import SupplyAlert, SupplyAlertKind
from ledger.schema.supply_fields import RecallClass
from node.api.alerts import claims, holds, requests, shelves, shipments
from node.api.alerts.viewer import Viewer

_SOURCES: Final[tuple[Callable[[Viewer], Iterable[SupplyAlert]], ...]] = (
    *(partial(requests.recalls, recall_class) for recall_class in get_args(RecallClass)),
    holds.suspect_reports,
    holds.held_items,
    holds.held_lots,
    claims.contested_intakes,
    shipments.unbacked_quantities,
    shipments.corrected_shipments,
    shipments.exports,
    shelves.uncertain_lots,
    shelves.expired_lots,
    requests.verifications,
    shipments.late_deliveries,
    shelves.low_stock,
    shelves.notices,
    shelves.expiring_lots,
)
"""The functions that find alerts, from the most to the least serious."""
_KINDS: Final = get_args(SupplyAlertKind)


class AlertPage(NamedTuple):
    """`next` is the cursor of the next page, or None on the last one."""

    alerts: tuple[SupplyAlert, ...]
    next: bytes | None


def alert_page(viewer: Viewer, limit: int, after: bytes = b"") -> AlertPage:
    """Returns up to `limit` alerts. `after` is the previous page's `next`."""
    page: list[SupplyAlert] = []
    last = after
    for rank, source in enumerate(_SOURCES):
        if bytes([rank]) < after[:1]:
            continue
        found = {_cursor(rank, alert): alert for alert in source(viewer)}
        for cursor in sorted(found):
            if cursor <= after:
                continue
            if len(page) == limit:
                return AlertPage(tuple(page), last)
            page.append(found[cursor])
            last = cursor
    return AlertPage(tuple(page), None)


def _cursor(rank: int, alert: SupplyAlert) -> bytes:
    """Sorts a source's alerts by time, and gives equal alerts the same place."""
    details = sha256(" ".join(alert.details).encode()).digest()[:8]
    kind = bytes([0, _KINDS.index(alert.kind)])
    return bytes([rank]) + alert.since_ms.to_bytes(8) + alert.subject.encode() + kind + details
