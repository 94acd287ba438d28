"""A lot of cases with their own GTIN is packaging: it is no stock, and its recall reaches the
goods that were packed in it."""

import pytest

from chain.block import OK
from ledger.schema.supply_fields import Amount, LotFacts
from ledger.supply.queries import items, recalled
from ledger.supply.queries.stocks import stocks
from node.api.routes.stock_list import stock_list
from tests.ledger.supply.harness import COLD, RIVALS, SupplyHarness, lot, pack
from tests.ledger.supply.quality_harness import RECALL, recall, sold_to

ONE, TWO, CASE, CASES = pack("1"), pack("2"), pack("case", COLD), lot("L1", COLD)


@pytest.fixture
def made(chain: SupplyHarness) -> SupplyHarness:
    assert chain.commission("manufacturer", ONE, TWO, CASE) == OK
    return chain


def is_packaging(chain: SupplyHarness, name: str = CASES) -> bool:
    entry = items.lot(chain.state, name)
    assert entry is not None
    return entry.is_packaging


@pytest.mark.parametrize("scope", [CASES, f"01/{COLD}"])
def test_recall_of_cases_reaches_the_packs_that_were_in_them(
    made: SupplyHarness, scope: str
) -> None:
    assert made.pack("manufacturer", CASE, ONE, TWO) == OK
    sold_to(made, "hospital", CASE)
    assert made.unpack("hospital", CASE) == OK
    assert made.submit("manufacturer-admin", recall(scope)) == OK
    assert made.dispense("hospital", ONE).code == "supply.recalled"
    assert is_packaging(made)
    assert not is_packaging(made, lot())
    assert stocks(made.state, CASES, made.timestamp_ms) == ()
    (progress,) = recalled.progress_of(made.state, RECALL)[0]
    assert (progress.organization, progress.held) == ("hospital", (Amount(2, 0, ""),))


def test_manufacturer_cannot_recall_goods_of_another_by_packing_them(made: SupplyHarness) -> None:
    box = pack("box", RIVALS)
    sold_to(made, "rival", ONE)
    sold_to(made, "hospital", TWO)
    assert made.commission("rival", box) == OK
    assert made.pack("rival", box, ONE) == OK
    assert made.submit("rival-admin", recall(lot("L1", RIVALS))) == OK
    assert made.dispense("hospital", TWO) == OK


def test_only_the_manufacturer_makes_a_lot_packaging(made: SupplyHarness) -> None:
    sold_to(made, "wholesaler", ONE, CASE)
    assert made.pack("wholesaler", CASE, ONE) == OK
    assert not is_packaging(made)


def test_error_declaration_reverses_the_link_and_the_mark(made: SupplyHarness) -> None:
    packing = made.event("aggregation", "ADD", "packing", [ONE], parent=CASE)
    unpacking = made.event("aggregation", "DELETE", "unpacking", [ONE], parent=CASE)
    assert made.capture("manufacturer", packing) == OK
    assert is_packaging(made)
    assert made.declare("manufacturer", packing) == OK
    assert not is_packaging(made)
    assert made.submit("manufacturer-admin", recall(CASES)) == OK
    assert made.ship("manufacturer", "hospital", TWO) == OK
    assert made.pack("manufacturer", CASE, ONE) == OK
    assert made.capture("manufacturer", unpacking) == OK
    assert made.declare("manufacturer", unpacking) == OK
    assert is_packaging(made)


OUTSIDE, OUTSIDE_CASE = "00300010123455", "10300010123452"
"""The GTINs of a non-member's packs and of their case."""


def take_in(chain: SupplyHarness, who: str, serial: str, case_gtin: str | None = None) -> str:
    """Vouches for a pack, and for its case if there is a `case_gtin`. Returns the pack."""
    item = pack(serial, OUTSIDE)
    assert chain.commission(who, item, vouched=True) == OK
    if case_gtin is not None:
        assert chain.commission(who, pack(serial, case_gtin), vouched=True) == OK
        assert chain.pack(who, pack(serial, case_gtin), item, vouched=True) == OK
    return item


@pytest.mark.parametrize(("who", "elsewhere"), [("regulator", False), ("hospital", True)])
def test_recall_of_a_suppliers_cases_reaches_their_packs(
    chain: SupplyHarness, who: str, elsewhere: bool
) -> None:
    """A member's recall still holds only what it vouched for."""
    inside, loose = take_in(chain, "hospital", "1", OUTSIDE_CASE), take_in(chain, "pharmacy", "2")
    assert chain.unpack("hospital", pack("1", OUTSIDE_CASE)) == OK
    assert chain.submit(f"{who}-admin", recall(lot("L1", OUTSIDE_CASE))) == OK
    assert chain.dispense("hospital", inside).code == "supply.recalled"
    assert chain.dispense("pharmacy", loose).ok == elsewhere


def usable(chain: SupplyHarness, who: str) -> dict[str, tuple[float, float]]:
    rows = stock_list(chain.state, who, chain.timestamp_ms, chain.recent(who))
    return {row.id[3:]: (row.usable + row.on_the_way, row.use_per_day) for row in rows}


def test_a_suppliers_cases_are_no_stock(chain: SupplyHarness) -> None:
    cases = [pack(serial, OUTSIDE_CASE) for serial in "12"]
    for serial in "12":
        take_in(chain, "wholesaler", serial, OUTSIDE_CASE)
    assert chain.ship("wholesaler", "wholesaler", *cases, vouched=True) == OK
    assert usable(chain, "wholesaler") == {OUTSIDE: (2, 0)}
    assert chain.receive("wholesaler", *cases) == OK
    assert chain.ship("wholesaler", "hospital", cases[0]) == OK
    assert chain.receive("hospital", cases[0]) == chain.unpack("hospital", cases[0]) == OK
    assert usable(chain, "wholesaler") == {OUTSIDE: (1, 1)}
    assert usable(chain, "hospital") == {OUTSIDE: (1, 0)}


@pytest.mark.parametrize("is_first", [False, True])
def test_intake_cannot_hide_the_stock_of_another_member(
    chain: SupplyHarness, is_first: bool
) -> None:
    """The wholesaler passes packs off as cases, and tries to have each one counted twice."""
    if not is_first:
        take_in(chain, "hospital", "real")
    inner, facts = pack("inner", OUTSIDE_CASE), LotFacts("L1", None)
    assert chain.commission("wholesaler", inner, vouched=True) == OK
    for serial in "112":
        fake = pack(serial, OUTSIDE)
        made = chain.event("object", "ADD", "commissioning", [fake], lot=facts, vouched=True)
        packing = chain.event("aggregation", "ADD", "packing", [inner], parent=fake, vouched=True)
        assert chain.capture("wholesaler", made) == chain.capture("wholesaler", packing) == OK
        if serial == "1":
            assert chain.unpack("wholesaler", fake) == OK
        else:
            assert chain.declare("wholesaler", packing) == chain.declare("wholesaler", made) == OK
    assert chain.ship("wholesaler", "hospital", pack("1", OUTSIDE)) == OK
    assert chain.receive("hospital", pack("1", OUTSIDE)) == OK
    if is_first:
        take_in(chain, "hospital", "real")
    assert usable(chain, "hospital") == {OUTSIDE: (2, 0)}


def test_intake_cannot_link_a_lot_to_the_case_of_another_product(chain: SupplyHarness) -> None:
    own = "09521141012376"
    take_in(chain, "manufacturer", "1", own)
    loose = take_in(chain, "pharmacy", "2")
    assert chain.submit("regulator-admin", recall(lot("L1", own))) == OK
    assert chain.dispense("pharmacy", loose) == OK


def test_a_case_is_not_recalled_by_serial_number(made: SupplyHarness) -> None:
    assert made.pack("manufacturer", CASE, ONE, TWO) == OK
    assert made.submit("manufacturer-admin", recall(CASE)).code == "recall.packaging"
