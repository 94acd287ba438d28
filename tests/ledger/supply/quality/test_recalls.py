"""Recalls: who may issue them, and how they reach goods in any location or made later."""

import pytest
from msgspec.structs import replace

from chain.block import OK
from chain.errors import InvalidMessage
from ledger.schema.supply_fields import UNITS_MAX, Amount, Totals
from ledger.supply.quality.classes import RECALLS_PER_MEMBER_MAX
from ledger.supply.queries import quality as queries
from ledger.supply.queries.recalled import quantity_of
from tests.ledger.harness import digest
from tests.ledger.supply.harness import RIVALS, TAG, SupplyHarness, lot, pack, quantities
from tests.ledger.supply.quality_harness import (
    CASE,
    PRODUCT,
    RECALL,
    acknowledgment,
    closing,
    pieces,
    recall,
    sold_to,
)

ONE, TWO, THREE = pack("1"), pack("2"), pack("3")


def test_recalled_goods_can_only_be_returned_or_finalized(chain: SupplyHarness) -> None:
    chain.commission("manufacturer", ONE, TWO, THREE)
    sold_to(chain, "pharmacy", ONE, TWO, THREE)
    assert chain.submit("manufacturer-admin", recall(lot(), note=digest("glass in it"))) == OK
    assert chain.dispense("pharmacy", ONE).code == "supply.recalled"
    assert chain.observe("pharmacy", "administering", ONE, tag=TAG).code == "supply.recalled"
    assert chain.ship("pharmacy", "hospital", ONE).code == "supply.recalled"
    assert chain.ship("pharmacy", "manufacturer", ONE, disposition="returned") == OK
    assert chain.observe("pharmacy", "destroying", TWO) == OK


def test_recall_covers_packed_goods_and_goods_in_transit(chain: SupplyHarness) -> None:
    chain.commission("manufacturer", ONE, TWO)
    chain.pack("manufacturer", CASE, TWO)
    chain.ship("manufacturer", "pharmacy", ONE)
    chain.ship("manufacturer", "hospital", CASE)
    assert chain.submit("manufacturer-auditor", recall(lot())) == OK
    assert chain.receive("pharmacy", ONE) == OK
    assert chain.receive("hospital", CASE) == OK
    assert chain.dispense("pharmacy", ONE).code == "supply.recalled"
    assert chain.ship("hospital", "pharmacy", CASE).code == "supply.recalled"
    assert chain.unpack("hospital", CASE, TWO) == OK
    assert chain.dispense("hospital", TWO).code == "supply.recalled"


@pytest.mark.parametrize("scope", [lot(), PRODUCT])
def test_recall_covers_goods_commissioned_later(chain: SupplyHarness, scope: str) -> None:
    assert chain.submit("manufacturer-admin", recall(scope)) == OK
    assert chain.commission("manufacturer", ONE) == OK
    assert chain.ship("manufacturer", "pharmacy", ONE).code == "supply.recalled"


def test_lot_recalled_before_commissioning_gets_its_expiry(
    chain: SupplyHarness,
) -> None:
    chain.submit("manufacturer-admin", recall(lot()))
    expires_ms = chain.timestamp_ms + 1_000_000
    assert chain.commission("manufacturer", ONE, expires_ms=expires_ms) == OK
    chain.submit("manufacturer-admin", closing(lift=True))
    chain.pass_time(1_000_000)
    assert chain.ship("manufacturer", "pharmacy", ONE).code == "supply.expired"


def test_other_lots_are_unaffected(chain: SupplyHarness) -> None:
    chain.commission("manufacturer", ONE)
    chain.commission("manufacturer", TWO, lot="L2")
    chain.submit("manufacturer-admin", recall(lot()))
    assert chain.ship("manufacturer", "pharmacy", TWO) == OK


@pytest.mark.parametrize(
    ("sender", "scope", "code", "field"),
    [
        ("rival-admin", (lot(),), "recall.not_permitted", "actions[0].scope[0]"),
        (
            "manufacturer-admin",
            (lot(), lot(gtin=RIVALS)),
            "recall.not_permitted",
            "actions[0].scope[1]",
        ),
        ("pharmacy-admin", (PRODUCT,), "recall.not_permitted", "actions[0].scope[0]"),
        ("manufacturer-service", (lot(),), "sender.wrong_kind", "actions[0].type"),
        ("manufacturer-nurse", (lot(),), "sender.wrong_kind", "actions[0].type"),
        ("manufacturer-logger", (lot(),), "sender.wrong_kind", "actions[0].type"),
        (
            "manufacturer-admin",
            ("01/00000000000000",),
            "supply.unknown_product",
            "actions[0].scope[0]",
        ),
        ("manufacturer-admin", (CASE,), "supply.unknown_product", "actions[0].scope[0]"),
        ("manufacturer-admin", (f"{lot()}/21/1",), "supply.unknown_product", "actions[0].scope[0]"),
        ("regulator-admin", (f"{PRODUCT}5",), "supply.unknown_product", "actions[0].scope[0]"),
    ],
)
def test_sender_must_manufacture_the_whole_scope(
    chain: SupplyHarness, sender: str, scope: tuple[str, ...], code: str, field: str
) -> None:
    chain.commission("manufacturer", ONE)
    result = chain.submit(sender, recall(*scope))
    assert (result.code, result.field) == (code, field)
    assert queries.recall(chain.state, RECALL) is None
    assert chain.ship("manufacturer", "pharmacy", ONE) == OK


def test_regulator_can_recall_any_goods(chain: SupplyHarness) -> None:
    scope = (lot(), lot(gtin=RIVALS))
    assert chain.submit("regulator-auditor", recall(*scope)) == OK
    assert chain.submit("manufacturer-admin", closing()).code == "recall.not_permitted"
    assert chain.submit("regulator-admin", closing()) == OK


def test_recall_ids_are_unique(chain: SupplyHarness) -> None:
    chain.submit("manufacturer-admin", recall(lot()))
    assert chain.submit("rival-admin", recall(lot(gtin=RIVALS))).code == "recall.exists"


def test_closed_recall_holds_goods_until_lifted(chain: SupplyHarness) -> None:
    chain.commission("manufacturer", ONE)
    chain.submit("manufacturer-admin", recall(lot()))
    assert chain.submit("rival-admin", closing()).code == "recall.not_permitted"
    assert chain.submit("manufacturer-service", closing()).code == "sender.wrong_kind"
    assert chain.submit("manufacturer-admin", closing()) == OK
    closed = queries.recall(chain.state, RECALL)
    assert chain.ship("manufacturer", "pharmacy", ONE).code == "supply.recalled"
    assert chain.submit("manufacturer-admin", closing()).code == "recall.closed"
    assert chain.submit("manufacturer-admin", closing(lift=True)) == OK
    lifted = queries.recall(chain.state, RECALL)
    assert closed is not None
    assert lifted is not None
    assert (closed.lifted, lifted.lifted) == (False, True)
    assert lifted.closed_ms == closed.closed_ms
    assert chain.ship("manufacturer", "pharmacy", ONE) == OK
    assert chain.submit("manufacturer-admin", closing(lift=True)).code == "recall.closed"


def test_lifting_one_of_two_recalls_leaves_the_other(chain: SupplyHarness) -> None:
    chain.commission("manufacturer", ONE)
    chain.submit("manufacturer-admin", recall(lot()))
    chain.submit("regulator-admin", recall(PRODUCT, lot(), name="other"))
    assert chain.submit("regulator-admin", closing(lift=True)) == OK
    assert chain.ship("manufacturer", "pharmacy", ONE).code == "supply.recalled"
    assert chain.submit("regulator-admin", closing("other", lift=True)) == OK
    assert chain.ship("manufacturer", "pharmacy", ONE) == OK


def test_recalls_per_lot_are_limited(chain: SupplyHarness) -> None:
    """The limit is per organization, so that none can block recalls by others."""
    for number in range(RECALLS_PER_MEMBER_MAX):
        assert chain.submit("manufacturer-admin", recall(lot(), name=str(number))) == OK
    assert chain.submit("manufacturer-admin", recall(lot(), name="more")).code == "recall.too_many"
    assert chain.submit("regulator-admin", recall(lot(), name="theirs")) == OK
    assert chain.submit("manufacturer-admin", closing("0", lift=True)) == OK
    assert chain.submit("manufacturer-admin", recall(lot(), name="more")) == OK


def test_any_organization_acknowledges_and_can_update(chain: SupplyHarness) -> None:
    chain.submit("manufacturer-admin", recall(lot()))
    assert chain.submit("pharmacy-nurse", acknowledgment(5, 3, 1, 0)) == OK
    assert chain.submit("pharmacy-service", acknowledgment(5, 3, 3, 2)) == OK
    statement = dict(queries.acknowledgments(chain.state, RECALL))
    found = statement.pop("pharmacy")
    assert found is not None
    assert (found.held, found.dispensed) == (pieces(5), pieces(3))
    assert (found.resolved, found.notified) == (3, 2)
    assert found.acknowledged_ms == chain.timestamp_ms
    assert set(statement.values()) == {None}


def test_rejects_acknowledging_a_closed_or_unknown_recall(chain: SupplyHarness) -> None:
    assert chain.submit("pharmacy-nurse", acknowledgment()).code == "recall.unknown"
    assert chain.submit("manufacturer-admin", closing()).code == "recall.unknown"
    chain.submit("manufacturer-admin", recall(lot()))
    assert chain.submit("pharmacy-logger", acknowledgment()).code == "sender.wrong_kind"
    chain.submit("manufacturer-admin", closing())
    assert chain.submit("pharmacy-nurse", acknowledgment()).code == "recall.closed"


def test_scope_must_be_sorted_and_distinct(chain: SupplyHarness) -> None:
    chain.commission("manufacturer", ONE)
    for scope in ((lot("L2"), lot("L1")), (lot(), lot())):
        crooked = replace(recall(lot()), scope=scope)
        with pytest.raises(InvalidMessage) as caught:
            chain.submit("manufacturer-admin", crooked)
        assert (caught.value.code, caught.value.field) == (
            "action.not_in_order",
            "actions[0].scope",
        )


@pytest.mark.parametrize(
    ("totals", "code", "field"),
    [
        ((Amount(1, 0, "LTR"), Amount(1, 0, "")), "action.not_in_order", "held"),
        ((Amount(1, 0, ""), Amount(2, 0, "")), "action.not_in_order", "held"),
        ((Amount(10, -1, ""),), "capture.not_canonical", "held[0]"),
    ],
)
def test_acknowledged_totals_must_be_canonical(
    chain: SupplyHarness, totals: Totals, code: str, field: str
) -> None:
    with pytest.raises(InvalidMessage) as caught:
        chain.submit("pharmacy-nurse", replace(acknowledgment(), held=totals))
    assert (caught.value.code, caught.value.field) == (code, f"actions[0].{field}")


def test_rejects_more_notified_than_identified_patients(chain: SupplyHarness) -> None:
    with pytest.raises(InvalidMessage) as caught:
        chain.submit("pharmacy-nurse", acknowledgment(5, 5, 1, 2))
    assert caught.value.code == "recall.unclear_counts"
    assert caught.value.field == "actions[0].notified"


def test_a_products_total_has_every_unit(chain: SupplyHarness) -> None:
    units = [f"U{number:02}" for number in range(UNITS_MAX + 1)]
    for unit in units:
        made = quantities((lot(unit), 1, 0, unit))
        assert chain.commission("manufacturer", lot=unit, quantities=made).ok
    assert [each.unit for each in quantity_of(chain.state, map(lot, units))] == units
