"""Decisions on temperature excursions: who makes them, and their effects."""

import pytest

from chain.block import OK
from ledger.supply.queries import quality as queries
from tests.ledger.harness import person
from tests.ledger.supply.harness import COLD, RIVALS, SupplyHarness, pack
from tests.ledger.supply.quality.excursion_helpers import (
    ONE,
    STEP_MS,
    TWO,
    attach,
    held_case,
    warm,
)
from tests.ledger.supply.quality_harness import CASE, PALLET, disposal, sold_to


@pytest.mark.parametrize(
    "sender",
    [
        "wholesaler-admin",
        "regulator-admin",
        "rival-admin",
    ],
)
def test_only_the_manufacturers_quality_unit_decides(chain: SupplyHarness, sender: str) -> None:
    held_case(chain)
    assert chain.bars(
        disposal(CASE), "manufacturer-nurse", "manufacturer-service", "manufacturer-logger"
    )
    result = chain.submit(sender, disposal(CASE))
    assert (result.code, result.field) == ("excursion.not_permitted", "actions[0].item")
    assert chain.submit("manufacturer-auditor", disposal(CASE)) == OK
    found = queries.excursion(chain.state, CASE)
    assert found is not None
    assert (found.disposal, found.disposed_ms) == ("release", chain.timestamp_ms)


def test_lists_the_excursions_an_event_revealed(chain: SupplyHarness) -> None:
    key = held_case(chain)
    (event,) = (each for each in chain.captures.values() if each.event.hex() == key)
    assert queries.excursions_of_event(chain.state, event, "wholesaler") == (CASE,)
    assert queries.excursions_of_event(chain.state, event, "manufacturer") == ()
    ((item, found),) = queries.excursions(chain.state, 10)
    assert (item, found.custodian, found.disposal) == (CASE, "wholesaler", None)


def test_cleared_goods_get_their_full_budget_back(chain: SupplyHarness) -> None:
    held_case(chain)
    assert chain.submit("manufacturer-admin", disposal(CASE)) == OK
    warm(chain, "wholesaler", CASE, 2)
    assert chain.unpack("wholesaler", CASE, ONE) == OK
    assert chain.custody(ONE).exposure_ms == 2 * STEP_MS
    assert chain.ship("wholesaler", "pharmacy", ONE) == OK
    warm(chain, "wholesaler", CASE, 1)
    assert chain.ship("wholesaler", "pharmacy", CASE).code == "supply.excursion"
    assert chain.submit("manufacturer-admin", disposal(CASE)) == OK


def test_items_outside_a_cleared_container_keep_their_exposure(
    chain: SupplyHarness,
) -> None:
    held_case(chain)
    chain.submit("manufacturer-admin", disposal(CASE))
    three = pack("3", COLD)
    chain.commission("manufacturer", three)
    attach_to = chain.event(
        "association", "ADD", "installing", parent=three, devices=(person("manufacturer-logger"),)
    )
    assert chain.capture("manufacturer", attach_to) == OK
    warm(chain, "manufacturer", three, 2)
    sold_to(chain, "wholesaler", three)
    assert chain.pack("wholesaler", CASE, three) == OK
    assert chain.custody(three).exposure_ms == 2 * STEP_MS
    warm(chain, "wholesaler", CASE, 1)
    assert chain.ship("wholesaler", "pharmacy", CASE).code == "supply.excursion"


def test_items_emptied_from_a_cleared_container_are_cleared(chain: SupplyHarness) -> None:
    held_case(chain)
    chain.submit("manufacturer-admin", disposal(CASE))
    assert chain.unpack("wholesaler", CASE) == OK
    assert chain.custody(TWO).exposure_ms == 0
    assert chain.ship("wholesaler", "pharmacy", TWO) == OK


def test_condemned_goods_can_only_be_returned_or_destroyed(chain: SupplyHarness) -> None:
    held_case(chain)
    assert chain.submit("manufacturer-admin", disposal(CASE, "destroy")) == OK
    assert chain.submit("manufacturer-admin", disposal(CASE)).code == "excursion.decided_already"
    assert chain.ship("wholesaler", "pharmacy", CASE).code == "supply.excursion"
    assert chain.unpack("wholesaler", CASE, ONE, TWO) == OK
    assert chain.ship("wholesaler", "pharmacy", ONE).code == "supply.excursion"
    assert chain.ship("wholesaler", "manufacturer", ONE, disposition="returned") == OK
    assert chain.observe("wholesaler", "destroying", TWO) == OK


def test_condemned_goods_stay_condemned_after_another_excursion(chain: SupplyHarness) -> None:
    held_case(chain)
    assert chain.submit("manufacturer-admin", disposal(CASE, "destroy")) == OK
    warm(chain, "wholesaler", CASE, 3)
    assert chain.submit("manufacturer-admin", disposal(CASE)).code == "excursion.decided_already"
    assert chain.ship("wholesaler", "pharmacy", CASE).code == "supply.excursion"


def test_condemned_goods_stay_condemned_in_an_unheld_case(chain: SupplyHarness) -> None:
    held_case(chain)
    assert chain.unpack("wholesaler", CASE, ONE) == OK
    assert chain.submit("manufacturer-admin", disposal(ONE, "destroy")) == OK
    assert chain.pack("wholesaler", CASE, ONE) == OK
    assert chain.unpack("wholesaler", CASE, ONE) == OK
    assert chain.submit("manufacturer-admin", disposal(ONE)).code == "excursion.decided_already"


def test_cleared_container_keeps_its_exposure_when_relabeled(chain: SupplyHarness) -> None:
    held_case(chain)
    assert chain.submit("manufacturer-admin", disposal(CASE)) == OK
    assert chain.unpack("wholesaler", CASE, ONE, TWO) == OK
    assert chain.detach("wholesaler", CASE, "wholesaler-logger") == OK
    assert chain.observe("wholesaler", "decommissioning", CASE) == OK
    assert chain.pack("wholesaler", CASE, ONE) == OK
    attach(chain, "wholesaler", CASE)
    warm(chain, "wholesaler", CASE, 1)
    assert chain.custody(ONE).exposure_ms == STEP_MS


@pytest.mark.parametrize("bulk", [False, True])
def test_item_unpacked_from_a_held_case_is_decided_separately(
    chain: SupplyHarness, bulk: bool
) -> None:
    held_case(chain)
    assert chain.unpack("wholesaler", CASE, *(() if bulk else (ONE, TWO))) == OK
    assert chain.ship("wholesaler", "pharmacy", ONE).code == "supply.excursion"
    assert chain.submit("manufacturer-admin", disposal(ONE)) == OK
    assert chain.ship("wholesaler", "pharmacy", ONE) == OK
    assert chain.ship("wholesaler", "pharmacy", TWO).code == "supply.excursion"
    assert chain.submit("manufacturer-admin", disposal(TWO, "destroy")) == OK
    assert chain.submit("manufacturer-admin", disposal(TWO)).code == "excursion.decided_already"


def test_cleared_pack_with_its_own_logger_starts_from_zero(chain: SupplyHarness) -> None:
    chain.commission("manufacturer", ONE)
    attach(chain, "manufacturer", ONE)
    warm(chain, "manufacturer", ONE, 3)
    assert chain.submit("manufacturer-admin", disposal(ONE)) == OK
    warm(chain, "manufacturer", ONE, 2)
    assert chain.ship("manufacturer", "pharmacy", ONE) == OK


def test_rejects_a_decision_without_an_excursion(chain: SupplyHarness) -> None:
    chain.commission("manufacturer", ONE)
    assert chain.submit("manufacturer-admin", disposal(ONE)).code == "excursion.unknown"
    assert chain.submit("manufacturer-admin", disposal(pack("0"))).code == "supply.unknown_item"
    chain.observe("manufacturer", "destroying", ONE)
    assert chain.submit("manufacturer-admin", disposal(ONE)).code == "supply.final"


def test_goods_of_several_manufacturers_are_decided_separately(chain: SupplyHarness) -> None:
    other = pack("1", RIVALS)
    chain.commission("rival", other)
    sold_to(chain, "wholesaler", other, manufacturer="rival")
    chain.commission("manufacturer", ONE)
    sold_to(chain, "wholesaler", ONE)
    chain.pack("wholesaler", "urn:case", ONE, other)
    attach(chain, "wholesaler", "urn:case")
    warm(chain, "wholesaler", "urn:case", 3)
    for manufacturer in ("manufacturer", "rival"):
        refused = chain.submit(f"{manufacturer}-admin", disposal("urn:case"))
        assert refused.code == "excursion.not_permitted"
    chain.unpack("wholesaler", "urn:case", ONE, other)
    assert chain.submit("manufacturer-admin", disposal(ONE)) == OK
    assert chain.submit("rival-admin", disposal(other)) == OK


def test_pallet_is_cleared_as_a_whole(chain: SupplyHarness) -> None:
    chain.commission("manufacturer", ONE, TWO)
    chain.pack("manufacturer", CASE, ONE, TWO)
    chain.pack("manufacturer", PALLET, CASE)
    attach(chain, "manufacturer", PALLET)
    warm(chain, "manufacturer", PALLET, 3)
    assert chain.ship("manufacturer", "pharmacy", PALLET).code == "supply.excursion"
    assert chain.submit("manufacturer-admin", disposal(PALLET)) == OK
    warm(chain, "manufacturer", PALLET, 2)
    assert chain.ship("manufacturer", "pharmacy", PALLET) == OK
