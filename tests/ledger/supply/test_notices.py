"""Needs, offers and shortages."""

import pytest
from msgspec.structs import replace

from chain.errors import InvalidMessage
from chain.types import DAY_MS
from ledger.schema.supply_fields import Amount
from node.api.routes.stock_list import notices
from tests.ledger.supply.harness import SupplyHarness, lot, pack
from tests.ledger.supply.stock_harness import LARGE, SMALL, bulk, deliver, notice, register_group

PRODUCT, LOT = f"01/{SMALL}", lot("L1", SMALL)


def posted(chain: SupplyHarness) -> list[tuple[str, str, float | None]]:
    found = [each for _, each in notices(chain.state, chain.timestamp_ms) if each]
    return [(each.kind, each.subject, each.quantity) for each in found]


def test_a_notice_is_replaced_ended_or_runs_out(chain: SupplyHarness) -> None:
    register_group(chain)
    for count in (5, 8):
        assert chain.submit("hospital-nurse", notice(chain, "need", PRODUCT, count)).ok
    assert chain.submit("manufacturer-admin", notice(chain, "shortage", PRODUCT, None, 90)).ok
    assert posted(chain) == [("need", PRODUCT, 8), ("shortage", PRODUCT, None)]
    ending = replace(notice(chain, "need", PRODUCT), until_ms=None)
    assert chain.submit("pharmacy-nurse", ending).code == "notice.unknown"
    assert chain.submit("hospital-nurse", ending).ok
    assert posted(chain) == [("shortage", PRODUCT, None)]
    chain.pass_time(90 * DAY_MS)
    assert posted(chain) == []


def test_an_offer_never_shows_more_than_is_usable(chain: SupplyHarness) -> None:
    register_group(chain)
    deliver(chain, "hospital", bulk(10))
    deliver(chain, "hospital", bulk(10, "L10"))
    offers = (notice(chain, "offer", PRODUCT, 15), notice(chain, "offer", LOT, 15))
    assert chain.submit("hospital-nurse", *offers).ok
    assert posted(chain) == [("offer", PRODUCT, 15), ("offer", LOT, 10)]
    assert chain.ship("hospital", "pharmacy", quantities=bulk(8)).ok
    assert posted(chain) == [("offer", PRODUCT, 12), ("offer", LOT, 2)]
    chain.recall(LOT)
    assert posted(chain) == [("offer", PRODUCT, 10), ("offer", LOT, 0)]


def test_bad_notices_are_rejected_and_change_nothing(chain: SupplyHarness) -> None:
    register_group(chain)
    for who, name in (("hospital", "L1"), ("hospital", "L20"), ("pharmacy", "L2")):
        deliver(chain, who, bulk(10, name))
    deliver(chain, "hospital", bulk(10, gtin=LARGE))
    chain.recall(LOT)
    chain.recall(lot("L1", LARGE))
    by_weight = replace(notice(chain, "offer", PRODUCT), quantity=Amount(1, 0, "KGM"))
    for who, action, code in (
        ("hospital", notice(chain, "offer", LOT), "notice.nothing_usable"),
        ("hospital", notice(chain, "offer", f"01/{LARGE}"), "notice.nothing_usable"),
        ("hospital", notice(chain, "offer", lot("L2", SMALL)), "notice.nothing_usable"),
        ("hospital", by_weight, "notice.nothing_usable"),
        ("hospital", notice(chain, "shortage", PRODUCT), "notice.not_permitted"),
        ("rival", notice(chain, "shortage", PRODUCT), "notice.not_permitted"),
        ("hospital", notice(chain, "need", PRODUCT, days=3_650), "notice.wrong_end"),
        ("hospital", notice(chain, "need", PRODUCT, days=0), "notice.wrong_end"),
        ("hospital", notice(chain, "need", PRODUCT, None), "notice.no_quantity"),
        ("hospital", notice(chain, "need", "01/09521141019993"), "notice.unknown_goods"),
        ("hospital", notice(chain, "need", lot("L9", SMALL)), "notice.unknown_goods"),
        ("hospital", notice(chain, "need", pack("1", SMALL)), "notice.unknown_goods"),
    ):
        assert chain.submit(f"{who}-admin", action).code == code, action
    for text in ("\x1b[2J", "a\u202eb", "two\nlines"):
        with pytest.raises(InvalidMessage, match=r"text\.unclear"):
            chain.submit("hospital-admin", replace(notice(chain, "need", PRODUCT), text=text))
    assert posted(chain) == []
