"""Helpers for tests of stock lists and notices."""

from chain.types import DAY_MS
from ledger.schema.goods import ProductRegister
from ledger.schema.stock import NoticeKind, NoticePost
from ledger.schema.supply_fields import Amount, ClassQuantities
from tests.ledger.supply.harness import SupplyHarness, lot, quantities

SMALL, LARGE, GROUP = "09521141012376", "09521141012383", "308191"
"""Packs of 10 and of 50 doses of the same medicine."""


def register_group(chain: SupplyHarness) -> None:
    for gtin, doses in ((SMALL, 10), (LARGE, 50)):
        names = (f"Amoxicillin 500 mg, {doses} capsules", "", GROUP, doses)
        action = ProductRegister(gtin, None, 0, None, False, None, None, *names)
        assert chain.submit("manufacturer-service", action).ok


def bulk(count: int, name: str = "L1", gtin: str = SMALL, unit: str = "") -> ClassQuantities:
    return quantities((lot(name, gtin), count, 0, unit))


def deliver(
    chain: SupplyHarness, who: str, goods: ClassQuantities, expires_ms: int | None = None
) -> None:
    """Makes an amount of one lot, and brings it to `who`."""
    name = goods[0].item_class.rpartition("/")[2]
    assert chain.commission("manufacturer", lot=name, expires_ms=expires_ms, quantities=goods).ok
    assert chain.ship("manufacturer", who, quantities=goods).ok
    assert chain.receive(who, quantities=goods).ok


def notice(
    chain: SupplyHarness, kind: NoticeKind, subject: str, count: int | None = 5, days: int = 7
) -> NoticePost:
    quantity = None if count is None else Amount(count, 0, "")
    return NoticePost(kind, subject, quantity, chain.timestamp_ms + days * DAY_MS, "Ext. 4711")
