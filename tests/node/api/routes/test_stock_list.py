"""The stock list: use, days of supply, what will expire, and the alerts that follow from them."""

from collections.abc import Iterator
from typing import Any

import pytest

from chain.types import DAY_MS
from ledger.schema.goods import HELD_EXCURSION, SupplyCapture
from ledger.supply.queries.alerts import alerts
from node.api.routes.stock_alerts import stock_alerts
from node.api.routes.stock_list import group_of, stock_list
from tests.ledger.harness import DictState
from tests.ledger.supply.harness import GTIN, TAG, SupplyHarness, lot, pack, quantities
from tests.ledger.supply.quality_harness import (
    CASE,
    PALLET,
    quarantine,
    quarantine_lift,
    sold_to,
)
from tests.ledger.supply.stock_harness import (
    GROUP,
    LARGE,
    SMALL,
    bulk,
    deliver,
    notice,
    register_group,
    row_of,
)


@pytest.fixture
def chain() -> SupplyHarness:
    """A chain whose clock is just after midnight, with a group of two products."""
    chain = SupplyHarness()
    chain.pass_time(DAY_MS - chain.timestamp_ms % DAY_MS)
    register_group(chain)
    return chain


def test_use_is_averaged_over_the_days_with_stock(chain: SupplyHarness) -> None:
    deliver(chain, "hospital", bulk(280))
    for day in range(1, 28):
        if day <= 14:
            assert chain.dispense("hospital", quantities=bulk(20)).ok
        chain.pass_time(DAY_MS)
    row = row_of(chain, "hospital")
    assert (row.usable, row.use_per_day, row.days_of_supply) == (0, 20, 0)
    chain.pass_time(13 * DAY_MS)
    assert row_of(chain, "hospital").use_per_day == 20
    chain.pass_time(DAY_MS)
    assert stock_list(chain.state, "hospital", chain.timestamp_ms, chain.recent("hospital")) == []


@pytest.mark.parametrize("cause", ["recall", "expiry", "damaged amount", "damaged pack"])
def test_days_with_only_unusable_stock_do_not_lower_use(chain: SupplyHarness, cause: str) -> None:
    expires_ms = chain.timestamp_ms + (4 if cause == "expiry" else 99) * DAY_MS - 60_000
    deliver(chain, "hospital", bulk(40 if cause == "damaged pack" else 50), expires_ms)
    if cause == "damaged pack":
        assert chain.commission("manufacturer", pack("1", SMALL), lot="L3").ok
        sold_to(chain, "hospital", pack("1", SMALL))
    assert chain.dispense("hospital", quantities=bulk(40)).ok
    chain.pass_time(3 * DAY_MS)
    if cause == "recall":
        chain.recall(lot(gtin=SMALL))
    elif cause == "damaged amount":
        assert chain.observe("hospital", "holding", quantities=bulk(10)).ok
    elif cause == "damaged pack":
        assert chain.observe("hospital", "holding", pack("1", SMALL)).ok
    chain.pass_time(6 * DAY_MS)
    row = row_of(chain, "hospital")
    assert (row.usable, row.use_per_day) == (0, 10)
    deliver(chain, "hospital", bulk(16, "L2"))
    row = row_of(chain, "hospital")
    assert (row.use_per_day, row.days_of_supply) == (8, 2)


def test_packs_that_are_dispensed_by_lot_are_use_once(chain: SupplyHarness) -> None:
    packs = [pack(each, SMALL) for each in "12345"]
    assert chain.commission("manufacturer", *packs).ok
    sold_to(chain, "hospital", *packs)

    def given(*items: str, **fields: Any) -> SupplyCapture:
        event = chain.event("object", "OBSERVE", "dispensing", items, tag=TAG, **fields)
        assert chain.capture("hospital", event).ok
        return event

    by_lot = given(quantities=bulk(2))
    assert row_of(chain, "hospital").use_per_day == 2
    given(packs[0], quantities=bulk(1))
    given(quantities=bulk(1), disposition="partially_dispensed")
    given(quantities=bulk(5, unit="MLT"))
    given(quantities=bulk(1), binding=False)
    assert chain.observe("hospital", "decommissioning", packs[1]).ok
    assert row_of(chain, "hospital").use_per_day == 4
    assert chain.declare("hospital", by_lot).ok
    rows = stock_list(chain.state, "hospital", chain.timestamp_ms, chain.recent("hospital"))
    assert {each.id: each.use_per_day for each in rows} == {f"01/{SMALL}": 2, GROUP: 20}
    assert chain.observe("hospital", "administering", quantities=bulk(2), tag=TAG).ok
    assert row_of(chain, "hospital").use_per_day == 2, "both packs were dispensed before"
    given(*packs[2:])
    assert row_of(chain, "hospital").use_per_day == 5


def test_what_expires_before_it_is_used_does_not_count(chain: SupplyHarness) -> None:
    expires_ms = chain.timestamp_ms + 3 * DAY_MS + 60_000
    deliver(chain, "hospital", bulk(110), expires_ms)
    unused = row_of(chain, "hospital")
    assert (unused.days_of_supply, unused.will_expire) == (None, 110)
    assert chain.dispense("hospital", quantities=bulk(10)).ok
    (_, row) = stock_list(
        chain.state, "hospital", expires_ms - 3 * DAY_MS, chain.recent("hospital"), details=True
    )[::-1]
    assert (row.id, row.usable, row.use_per_day) == (f"01/{SMALL}", 100, 10)
    assert (row.days_of_supply, row.will_expire) == (3, 70)
    assert row.projection == ((0, 100), (3, 70), (3, 0))
    chain.pass_time(4 * DAY_MS)
    row = row_of(chain, "hospital")
    assert (row.usable, row.held, row.lots[0].holds) == (0, 100, ("expired",))


def test_a_group_counts_doses_and_uses_all_its_lots_in_order_of_expiry(
    chain: SupplyHarness,
) -> None:
    deliver(chain, "hospital", bulk(15))
    deliver(chain, "hospital", bulk(4, gtin=LARGE), chain.timestamp_ms + 2 * DAY_MS)
    assert chain.dispense("hospital", quantities=bulk(5)).ok
    row = row_of(chain, "hospital", GROUP)
    assert (row.usable, row.use_per_day, row.doses) == (300, 50, 1)
    assert (row.days_of_supply, row.will_expire) == pytest.approx((4, 100), abs=0.01)
    expected = {GROUP: (SMALL, LARGE), lot(gtin=LARGE): (SMALL, LARGE), lot(): (GTIN,), "3081": ()}
    assert {it: group_of(chain.state, it, chain.gtins_in) for it in expected} == expected


def test_an_announced_product_cannot_rename_a_group(chain: SupplyHarness) -> None:
    deliver(chain, "hospital", bulk(4, gtin=LARGE))
    assert chain.commission("manufacturer", lot="L1", quantities=bulk(1)).ok
    assert chain.ship("manufacturer", "hospital", quantities=bulk(1)).ok
    for used in (1, 3):
        assert row_of(chain, "hospital", GROUP).name.endswith("50 capsules")
        assert chain.dispense("hospital", quantities=bulk(used, gtin=LARGE)).ok
    assert row_of(chain, "hospital", GROUP).name.endswith("50 capsules")


def test_loans_write_offs_and_mistakes_are_not_use(chain: SupplyHarness) -> None:
    deliver(chain, "hospital", bulk(100))
    assert chain.dispense("hospital", quantities=bulk(4)).ok
    mistake = chain.event("object", "OBSERVE", "dispensing", quantities=bulk(50), tag=TAG)
    assert chain.capture("hospital", mistake).ok
    assert chain.declare("hospital", mistake).ok
    assert chain.observe("hospital", "destroying", quantities=bulk(6)).ok
    assert chain.ship("hospital", "pharmacy", quantities=bulk(10)).ok
    assert (row_of(chain, "hospital").usable, row_of(chain, "hospital").use_per_day) == (80, 4)
    assert row_of(chain, "pharmacy").on_the_way == 10
    assert chain.receive("pharmacy", quantities=bulk(10)).ok
    assert (row_of(chain, "pharmacy").usable, row_of(chain, "pharmacy").on_the_way) == (10, 0)
    assert row_of(chain, "manufacturer").use_per_day == 100


def test_units_are_not_added_to_each_other(chain: SupplyHarness) -> None:
    deliver(chain, "hospital", bulk(3))
    deliver(chain, "hospital", quantities((lot("L2", SMALL), 25, -1, "KGM")))
    assert row_of(chain, "hospital", GROUP).usable == 30
    assert row_of(chain, "hospital", GROUP, "KGM").usable == 2.5


def test_goods_on_any_hold_are_not_usable(chain: SupplyHarness) -> None:
    def usable() -> float:
        row = row_of(chain, "hospital")
        assert row.usable + row.held == 14
        return row.usable

    one, two, three, four = packs = [pack(each, SMALL) for each in "1234"]
    assert chain.commission("manufacturer", *packs, quantities=bulk(10)).ok
    assert chain.pack("manufacturer", CASE, one, two, quantities=bulk(4)).ok
    assert chain.pack("manufacturer", PALLET, CASE, three).ok
    sold_to(chain, "hospital", PALLET, four)
    assert chain.ship("manufacturer", "hospital", quantities=bulk(6)).ok
    assert chain.receive("hospital", quantities=bulk(6)).ok
    assert chain.observe("hospital", "inspecting", quantities=bulk(2), disposition="damaged").ok
    assert usable() == 12
    assert chain.submit("hospital-admin", quarantine(one)).ok
    assert usable() == 11
    chain.hold(CASE, HELD_EXCURSION)
    assert usable() == 6
    assert chain.submit("hospital-admin", quarantine_lift(one, "hospital")).ok
    assert chain.unpack("hospital", PALLET).ok
    assert usable() == 6
    chain.lift(CASE, HELD_EXCURSION)
    assert usable() == 12
    chain.recall(lot(gtin=SMALL))
    assert usable() == 0


class Counted(DictState):
    reads = 0

    def get(self, key: bytes) -> bytes | None:
        self.reads += 1
        return super().get(key)

    def scan(self, prefix: bytes, after: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
        for each in super().scan(prefix, after):
            self.reads += 1
            yield each


def test_the_list_reads_at_most_four_entries_for_each_own_lot_and_product(
    chain: SupplyHarness,
) -> None:
    def reads() -> int:
        recent = chain.recent("hospital")
        state = Counted(chain.state.entries)
        assert len(stock_list(state, "hospital", chain.timestamp_ms, recent)) == 2
        return state.reads

    for name in "ABC":
        deliver(chain, "hospital", bulk(10, name))
    chain.recall(lot("A", SMALL))
    before = reads()
    assert before <= 4 * (3 + 1)
    for number in range(12):
        deliver(chain, "pharmacy", bulk(1, f"X{number}", (SMALL, LARGE, GTIN)[number % 3]))
        deliver(chain, "hospital", bulk(1, "B"))
    assert reads() == before


def test_alerts_reach_only_the_members_that_can_act_on_them(chain: SupplyHarness) -> None:
    def raised(who: str) -> dict[str, tuple[str, ...]]:
        more = stock_alerts(chain.recent(who), chain.gtins_in)
        found = alerts(chain.state, who, chain.timestamp_ms, 99, more=more).alerts
        ours = [each for each in found if each.kind.startswith(("stock.", "notice."))]
        assert len({each.kind for each in ours}) == len(ours)
        return {each.kind: (each.subject, *each.details) for each in ours}

    small, large = f"01/{SMALL}", f"01/{LARGE}"
    deliver(chain, "hospital", bulk(8))
    deliver(chain, "pharmacy", bulk(9, gtin=LARGE), chain.timestamp_ms + 200 * DAY_MS)
    assert chain.dispense("hospital", quantities=bulk(1)).ok
    assert chain.submit("pharmacy-nurse", notice(chain, "offer", large)).ok
    assert raised("hospital") == raised("pharmacy") == raised("wholesaler") == {}
    assert raised("manufacturer") == {
        "stock.low": (small,),
        "notice.offer": (large, "pharmacy"),
    }
    assert chain.submit("wholesaler-service", notice(chain, "need", small)).ok
    assert raised("wholesaler") == {"notice.offer": (large, "pharmacy")}
    assert raised("pharmacy") == {"notice.need": (small, "wholesaler")}
    assert chain.submit("regulator-admin", notice(chain, "shortage", large, None)).ok
    assert raised("hospital") == {"notice.shortage": (large, "regulator")}
    assert chain.dispense("hospital", quantities=bulk(1)).ok
    assert raised("hospital").keys() == {"stock.low", "notice.shortage", "notice.offer"}
    chain.recall(large)
    assert raised("wholesaler") == raised("pharmacy") == {}
    chain.pass_time(7 * DAY_MS)
    assert raised("hospital") == {}


@pytest.mark.parametrize("order", [1, -1])
def test_use_counts_on_the_day_of_the_event(chain: SupplyHarness, order: int) -> None:
    deliver(chain, "hospital", bulk(1_000))

    def give(count: int, days_ago: int) -> SupplyCapture:
        fields: dict[str, Any] = {"event_time_ms": chain.timestamp_ms - days_ago * DAY_MS}
        event = chain.event(
            "object", "OBSERVE", "dispensing", quantities=bulk(count), tag=TAG, **fields
        )
        assert chain.capture("hospital", event).ok
        return event

    for days_ago in range(20)[::order]:
        give(10, days_ago)
    assert chain.declare("hospital", give(99, 25)).ok
    assert row_of(chain, "hospital").use_per_day == 10
    give(300, 28)  # This is too old to count, but shows that there was stock on all days.
    assert row_of(chain, "hospital").use_per_day == pytest.approx(200 / 28)


@pytest.mark.parametrize(
    ("steps", "used"),
    [
        ("dispensing 6, administering 4", 6),
        ("dispensing 6, administering 9", 9),
        ("retail_selling 6, administering 4", 10),
        ("dispensing 6, returned 2", 4),
        ("dispensing 6, returned 2, undo it", 6),
        ("dispensing 6, decommissioning a, returned a", 6),
        ("dispensing a, administering a", 1),
        ("retail_selling a, administering a", 1),
        ("dispensing a, administering b", 2),
        ("dispensing a, administering ab", 2),
        ("dispensing case, administering a", 6),
        ("dispensing a, dispensing case, returned case", 1),
        ("dispensing case, returned b", 5),
        ("recorded a, dispensing a", 1),
    ],
)
def test_each_unit_is_used_once(chain: SupplyHarness, steps: str, used: int) -> None:
    packs = [pack(each, SMALL) for each in "ab"]
    assert chain.commission("manufacturer", *packs, quantities=bulk(4)).ok
    assert chain.pack("manufacturer", CASE, *packs, quantities=bulk(4)).ok
    sold_to(chain, "hospital", CASE)
    deliver(chain, "hospital", bulk(20))
    special: dict[str, tuple[str, dict[str, Any]]] = {
        "returned": ("receiving", {"disposition": "returned"}),
        "recorded": ("dispensing", {"tag": TAG, "binding": False}),
        "decommissioning": ("decommissioning", {}),
    }
    for name, goods in map(str.split, steps.split(", ")):
        step, fields = special.get(name, (name, {"tag": TAG}))
        if name == "undo":
            assert chain.declare("hospital", [*chain.captures.values()][-1]).ok
        elif goods.isdigit():
            assert chain.observe("hospital", step, quantities=bulk(int(goods)), **fields).ok
        else:
            items = [CASE] if goods == "case" else [pack(each, SMALL) for each in goods]
            assert chain.observe("hospital", step, *items, **fields).ok
        chain.recent("hospital")
    assert row_of(chain, "hospital").use_per_day == used
