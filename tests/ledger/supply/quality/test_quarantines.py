"""Placing and lifting quarantines, which are independent for each organization."""

import pytest

from chain.block import OK
from ledger.schema.supply_fields import LotFacts
from tests.ledger.supply.harness import RIVALS, TAG, SupplyHarness, lot, pack, quantities
from tests.ledger.supply.quality_harness import (
    CASE,
    PALLET,
    PRODUCT,
    quarantine,
    quarantine_lift,
    quarantines_of,
    sold_to,
)

ONE, TWO = pack("1"), pack("2")


def in_pharmacy(chain: SupplyHarness) -> None:
    chain.commission("manufacturer", ONE, TWO)
    sold_to(chain, "pharmacy", ONE, TWO)


@pytest.mark.parametrize(
    "sender", ["pharmacy-nurse", "pharmacy-service", "manufacturer-admin", "hospital-nurse"]
)
@pytest.mark.parametrize("subject", [ONE, lot(), PRODUCT])
def test_custodian_and_manufacturer_quarantine_items_lots_and_products(
    chain: SupplyHarness, sender: str, subject: str
) -> None:
    in_pharmacy(chain)
    allowed = sender != "hospital-nurse"
    result = chain.submit(sender, quarantine(subject))
    assert result.code == ("ok" if allowed else "quarantine.not_permitted")
    after = "supply.quarantined" if allowed else "ok"
    assert chain.ship("pharmacy", "hospital", ONE).code == after


def test_quarantined_goods_can_be_returned_but_not_dispensed(
    chain: SupplyHarness,
) -> None:
    in_pharmacy(chain)
    chain.submit("pharmacy-nurse", quarantine(ONE))
    assert chain.dispense("pharmacy", ONE).code == "supply.quarantined"
    assert chain.observe("pharmacy", "administering", ONE, tag=TAG).code == "supply.quarantined"
    assert chain.dispense("pharmacy", TWO) == OK
    assert chain.ship("pharmacy", "manufacturer", ONE, disposition="returned") == OK


@pytest.mark.parametrize(
    ("sender", "subject", "code"),
    [
        ("hospital-admin", ONE, "quarantine.not_permitted"),
        ("rival-admin", ONE, "quarantine.not_permitted"),
        ("rival-admin", PRODUCT, "quarantine.not_permitted"),
        ("pharmacy-admin", pack("unheard-of"), "supply.unknown_item"),
        ("manufacturer-admin", "01/00000000000000/10/L", "supply.unknown_product"),
    ],
)
def test_others_cannot_quarantine(
    chain: SupplyHarness, sender: str, subject: str, code: str
) -> None:
    in_pharmacy(chain)
    assert chain.bars(quarantine(subject), "pharmacy-logger")
    result = chain.submit(sender, quarantine(subject))
    assert (result.code, result.field) == (code, "actions[0].subject")


def test_finalized_item_cannot_be_quarantined(chain: SupplyHarness) -> None:
    in_pharmacy(chain)
    chain.dispense("pharmacy", ONE)
    assert chain.submit("pharmacy-nurse", quarantine(ONE)).code == "supply.final"


def test_each_organization_has_its_own_quarantine(chain: SupplyHarness) -> None:
    in_pharmacy(chain)
    for sender in ("pharmacy-nurse", "manufacturer-admin", "regulator-admin"):
        assert chain.submit(sender, quarantine(ONE)) == OK
        assert chain.submit(sender, quarantine(ONE)).code == "quarantine.exists"
    rights = {each.organization: each.right for each in quarantines_of(chain.state, ONE)}
    assert rights == {
        "manufacturer": "manufacturer",
        "pharmacy": "custodian",
        "regulator": "regulator",
    }
    for organization in ("pharmacy", "manufacturer", "regulator"):
        assert chain.dispense("pharmacy", ONE).code == "supply.quarantined"
        assert chain.submit(f"{organization}-admin", quarantine_lift(ONE, organization)) == OK
    assert quarantines_of(chain.state, ONE) == ()
    assert chain.dispense("pharmacy", ONE) == OK


@pytest.mark.parametrize("subject", [ONE, lot(), PRODUCT])
def test_service_can_quarantine_but_only_a_person_lifts(chain: SupplyHarness, subject: str) -> None:
    in_pharmacy(chain)
    chain.submit("manufacturer-service", quarantine(subject))
    assert chain.bars(
        quarantine_lift(subject, "manufacturer"), "manufacturer-service", "manufacturer-logger"
    )
    for sender in ("pharmacy-admin", "rival-admin"):
        refused = chain.submit(sender, quarantine_lift(subject, "manufacturer"))
        assert refused.code == "quarantine.not_permitted"
    assert chain.submit("manufacturer-nurse", quarantine_lift(subject, "manufacturer")) == OK
    assert chain.dispense("pharmacy", ONE) == OK


def test_regulator_lifts_any_quarantine(chain: SupplyHarness) -> None:
    in_pharmacy(chain)
    chain.submit("pharmacy-nurse", quarantine(ONE))
    assert chain.submit("regulator-auditor", quarantine_lift(ONE, "pharmacy")) == OK
    assert chain.dispense("pharmacy", ONE) == OK


@pytest.mark.parametrize("subject", [ONE, lot(), pack("unheard-of")])
def test_rejects_lifting_a_nonexistent_quarantine(chain: SupplyHarness, subject: str) -> None:
    in_pharmacy(chain)
    result = chain.submit("pharmacy-admin", quarantine_lift(subject, "pharmacy"))
    assert result.code == "quarantine.unknown"


@pytest.mark.parametrize("sender", ["hospital-admin", "regulator-auditor"])
@pytest.mark.parametrize("subject", [lot(), PRODUCT])
def test_lifts_an_events_hold_on_an_amount(chain: SupplyHarness, sender: str, subject: str) -> None:
    ten, one = (quantities((subject, count, 0, "")) for count in (10, 1))
    chain.commission("manufacturer", quantities=ten)
    chain.ship("manufacturer", "hospital", quantities=ten)
    assert chain.receive("hospital", quantities=ten, disposition="damaged") == OK
    assert chain.dispense("hospital", quantities=one).code == "supply.quarantined"
    assert chain.bars(quarantine_lift(subject, "hospital"), "hospital-service")
    for other in ("rival-admin", "manufacturer-admin"):
        refused = chain.submit(other, quarantine_lift(subject, "hospital"))
        assert refused.code == "quarantine.not_permitted"
    assert (
        chain.submit("manufacturer-admin", quarantine_lift(subject, "manufacturer")).code
        == "quarantine.unknown"
    )
    assert chain.submit(sender, quarantine_lift(subject, "hospital")) == OK
    assert chain.dispense("hospital", quantities=ten) == OK


def test_lifting_an_amounts_hold_keeps_other_quarantines(chain: SupplyHarness) -> None:
    ten = quantities((lot(), 10, 0, ""))
    chain.commission("manufacturer", quantities=ten)
    chain.ship("manufacturer", "hospital", quantities=ten)
    assert chain.receive("hospital", quantities=ten, disposition="damaged") == OK
    assert chain.submit("manufacturer-admin", quarantine(lot())) == OK
    assert chain.submit("hospital-admin", quarantine_lift(lot(), "hospital")) == OK
    assert chain.dispense("hospital", quantities=ten).code == "supply.quarantined"
    assert chain.submit("manufacturer-admin", quarantine_lift(lot(), "manufacturer")) == OK
    assert chain.dispense("hospital", quantities=ten) == OK


def test_lot_can_be_quarantined_before_commissioning(chain: SupplyHarness) -> None:
    assert chain.submit("manufacturer-admin", quarantine(lot())) == OK
    assert chain.commission("manufacturer", ONE) == OK
    assert chain.ship("manufacturer", "pharmacy", ONE).code == "supply.quarantined"


def test_quarantined_contents_block_their_container(chain: SupplyHarness) -> None:
    chain.commission("manufacturer", ONE, TWO)
    chain.pack("manufacturer", CASE, ONE, TWO)
    chain.pack("manufacturer", PALLET, CASE)
    assert chain.submit("manufacturer-nurse", quarantine(ONE)) == OK
    assert chain.ship("manufacturer", "pharmacy", PALLET).code == "supply.held_inside"
    chain.unpack("manufacturer", PALLET, CASE)
    chain.unpack("manufacturer", CASE, ONE)
    assert chain.ship("manufacturer", "pharmacy", CASE) == OK
    assert chain.ship("manufacturer", "pharmacy", ONE).code == "supply.quarantined"


@pytest.mark.parametrize("bulk", [False, True])
@pytest.mark.parametrize(
    ("held_by", "right"),
    [("wholesaler", "custodian"), ("manufacturer", "manufacturer"), ("regulator", "regulator")],
)
def test_inherited_hold_is_lifted_by_the_same_role(
    chain: SupplyHarness, held_by: str, right: str, bulk: bool
) -> None:
    chain.commission("manufacturer", ONE, TWO)
    chain.pack("manufacturer", CASE, ONE, TWO)
    sold_to(chain, "wholesaler", CASE)
    assert chain.submit(f"{held_by}-nurse", quarantine(CASE)) == OK
    assert chain.unpack("wholesaler", CASE, *(() if bulk else (ONE, TWO))) == OK
    assert chain.ship("wholesaler", "pharmacy", ONE).code == "supply.quarantined"
    for other in {"wholesaler", "manufacturer", "pharmacy"} - {held_by}:
        refused = chain.submit(f"{other}-admin", quarantine_lift(ONE, other))
        assert not refused.ok
    assert chain.submit(f"{held_by}-nurse", quarantine_lift(ONE, held_by)) == OK
    assert chain.ship("wholesaler", "pharmacy", ONE) == OK
    assert chain.ship("wholesaler", "pharmacy", TWO).code == "supply.quarantined"
    assert chain.submit("regulator-admin", quarantine_lift(TWO, "regulator")) == OK
    assert chain.ship("wholesaler", "pharmacy", TWO) == OK


def test_no_manufacturer_can_quarantine_a_mixed_container(chain: SupplyHarness) -> None:
    chain.commission("manufacturer", ONE)
    chain.commission("rival", pack("1", RIVALS))
    sold_to(chain, "wholesaler", ONE)
    sold_to(chain, "wholesaler", pack("1", RIVALS), manufacturer="rival")
    chain.pack("wholesaler", "urn:case", ONE, pack("1", RIVALS))
    assert (
        chain.submit("manufacturer-admin", quarantine("urn:case")).code
        == "quarantine.not_permitted"
    )
    assert chain.submit("manufacturer-admin", quarantine(ONE)) == OK
    assert chain.ship("wholesaler", "pharmacy", "urn:case").code == "supply.held_inside"


def test_relabeling_keeps_a_quarantine(chain: SupplyHarness) -> None:
    chain.commission("wholesaler", "urn:case", lot=None)
    chain.commission("manufacturer", ONE)
    assert chain.submit("wholesaler-nurse", quarantine("urn:case")) == OK
    assert chain.observe("wholesaler", "decommissioning", "urn:case") == OK
    assert chain.commission("manufacturer", "urn:case", lot=None) == OK
    assert chain.ship("manufacturer", "pharmacy", "urn:case").code == "supply.quarantined"
    assert chain.observe("manufacturer", "decommissioning", "urn:case") == OK
    assert chain.pack("manufacturer", "urn:case", ONE) == OK
    assert chain.ship("manufacturer", "pharmacy", "urn:case").code == "supply.quarantined"
    assert chain.submit("wholesaler-nurse", quarantine_lift("urn:case", "wholesaler")) == OK
    assert chain.ship("manufacturer", "pharmacy", "urn:case") == OK


def test_recommissioned_pack_stays_in_quarantine(chain: SupplyHarness) -> None:
    event = chain.event("object", "ADD", "commissioning", [ONE], lot=LotFacts("L1", None))
    assert chain.capture("manufacturer", event) == OK
    assert chain.submit("regulator-admin", quarantine(ONE)) == OK
    assert chain.declare("manufacturer", event) == OK
    assert chain.commission("manufacturer", ONE, lot="L2") == OK
    assert chain.ship("manufacturer", "pharmacy", ONE).code == "supply.quarantined"
    assert chain.submit("regulator-admin", quarantine_lift(ONE, "regulator")) == OK
    assert chain.ship("manufacturer", "pharmacy", ONE) == OK
