"""Other members' goods neither hide a member's alerts nor make its reports expensive."""

import pytest

from chain.types import DAY_MS
from ledger.supply.queries.alerts import alerts
from node.api.routes.stock_alerts import stock_alerts
from node.api.routes.stock_list import stock_list
from tests.ledger.harness import CountingState
from tests.ledger.supply.harness import RIVALS, SupplyHarness, lot, pack
from tests.ledger.supply.quality_harness import PRODUCT, quarantine, recall, sold_to, suspect_report

MEMBER = "hospital"
OWN_ALERTS = ["recall.held", "recall.dispensed", "quarantine", "lot.expired", "stock.low"]
READS_PER_RECALL_MAX = 50


@pytest.fixture
def chain() -> SupplyHarness:
    chain, packs = SupplyHarness(), (pack("a"), pack("b"))
    assert chain.commission("manufacturer", *packs, expires_ms=chain.timestamp_ms + DAY_MS).ok
    sold_to(chain, MEMBER, *packs)
    assert chain.dispense(MEMBER, packs[0]).ok
    assert chain.submit("regulator-admin", recall(lot()), quarantine(PRODUCT)).ok
    return chain


def reads(chain: SupplyHarness) -> tuple[int, int]:
    """Returns the reads for the stock list and for all alerts, on a node that is already warm."""
    now_ms, recent = chain.timestamp_ms + 2 * DAY_MS, chain.recent(MEMBER)
    for_stock, for_alerts = CountingState(chain.state.entries), CountingState(chain.state.entries)
    assert stock_list(for_stock, MEMBER, now_ms, recent)
    more = stock_alerts(recent, chain.gtins_in)
    kinds: list[str] = []
    after: bytes | None = b""
    while after is not None:
        found, after = alerts(for_alerts, MEMBER, now_ms, 99, after, more)
        kinds += [each.kind for each in found]
    assert kinds == OWN_ALERTS
    return for_stock.reads, for_alerts.reads


def test_expired_lots_of_other_members_are_not_read(chain: SupplyHarness) -> None:
    before, expires_ms = reads(chain), chain.timestamp_ms + DAY_MS
    for name in map(str, range(50)):
        assert chain.commission("manufacturer", pack(name), lot=name, expires_ms=expires_ms).ok
    assert reads(chain) == before


def test_cases_in_other_lots_of_the_same_product_are_skipped(chain: SupplyHarness) -> None:
    def cost_with(names: str) -> tuple[int, int]:
        for name in names:
            item, case = pack(f"other-{name}", RIVALS), f"urn:case:{name}"
            assert chain.commission("rival", item, lot=name).ok
            assert chain.pack("rival", case, item).ok
            assert chain.submit("pharmacy-admin", suspect_report(item, name)).ok
            assert chain.submit("rival-admin", quarantine(lot(name, RIVALS)), quarantine(case)).ok
        return reads(chain)

    assert chain.commission("rival", pack("own", RIVALS)).ok
    sold_to(chain, MEMBER, pack("own", RIVALS), manufacturer="rival")
    assert cost_with("a") == cost_with("bcdefgh")


def test_an_unrelated_recall_costs_the_same_however_many_members_have_its_goods(
    chain: SupplyHarness,
) -> None:
    packs = [pack(name, RIVALS) for name in "abc"]
    assert chain.commission("rival", *packs).ok
    assert chain.submit("rival-admin", recall(lot(gtin=RIVALS), name="other")).ok
    before = reads(chain)
    for item, member in zip(packs, ("wholesaler", "pharmacy"), strict=False):
        assert chain.ship("rival", member, item, disposition="returned").ok
    assert reads(chain) == before


def test_recalls_of_other_goods_hide_no_alert(chain: SupplyHarness) -> None:
    for_stock, for_alerts = reads(chain)
    others = [recall(lot(name, RIVALS), name=name) for name in map(str, range(330))]
    for each in others:
        assert chain.submit("rival-admin", each).ok
    crowded = reads(chain)
    assert crowded[0] == for_stock
    assert crowded[1] <= for_alerts + len(others) * READS_PER_RECALL_MAX
