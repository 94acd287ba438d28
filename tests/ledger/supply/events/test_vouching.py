"""Trade with companies outside the consortium: intake, export, and what neither can be used for."""

from typing import Any

import pytest
from msgspec.structs import replace

from chain.block import Result
from ledger.schema.goods import (
    EXPORT,
    LOT,
    PRODUCT,
    ClaimDecide,
    LotAmend,
    ProductLabel,
    ProductRegister,
    SupplyCapture,
    Vouch,
)
from ledger.schema.supply_fields import LOT_AMOUNT_MAX, LotFacts
from ledger.state import DecodedState
from ledger.supply.events.facts import facts_of
from ledger.supply.naming import packaging_levels
from ledger.supply.queries import items
from ledger.supply.queries.alerts import alerts
from ledger.supply.queries.evidence import EARLY, EVIDENCE
from ledger.supply.queries.inventory import inventory_of
from ledger.supply.queries.recalled import progress_of
from ledger.supply.queries.stocks import stocks
from node.api.routes.stock_alerts import stock_alerts
from tests.ledger.harness import START_MS, digest
from tests.ledger.supply.harness import GTIN, SupplyHarness, lot, pack, quantities
from tests.ledger.supply.quality_harness import (
    CASE,
    PALLET,
    closing,
    quarantine,
    recall,
    sold_to,
    suspect_report,
    verification_request,
    verification_response,
)

FOREIGN = "00300010123455"
UNREGISTERED = "09521141012376"
"""A GTIN under the manufacturer's prefix that it has not registered yet."""
OUTER = "00/403000112345678901"
A, B = pack("a", FOREIGN), pack("b", FOREIGN)
LOT_1 = lot("L1", FOREIGN)
LATER_MS = START_MS + 10**8


@pytest.fixture
def chain() -> SupplyHarness:
    return SupplyHarness()


def vouch(chain: SupplyHarness, who: str, *goods: str, **fields: Any) -> Result:
    return chain.commission(who, *goods, vouched=True, **fields)


def some(count: int, name: str = LOT_1) -> dict[str, Any]:
    return {"quantities": quantities((name, count, 0, ""))}


def register(chain: SupplyHarness, gtin: str, **fields: Any) -> Result:
    action = ProductRegister(gtin, None, 0, None, False, None, None)
    return chain.submit("manufacturer-service", replace(action, **fields))


def places(chain: SupplyHarness, name: str) -> dict[str, int]:
    return {
        each.place: each.pieces + (each.amount.mantissa if each.amount else 0)
        for each in inventory_of(chain.state, name)
    }


def alerted(chain: SupplyHarness, member: str) -> list[str]:
    more = stock_alerts(chain.recent(member), chain.gtins_in)[:1]
    page = alerts(chain.state, member, chain.timestamp_ms, 99, more=more)
    return [each.kind for each in page.alerts]


def test_an_intake_announces_goods_of_a_product_without_manufacturer(chain: SupplyHarness) -> None:
    assert chain.commission("wholesaler", A).code == "supply.unknown_product"
    label = ProductLabel(FOREIGN, "Epcistra 100mg PILL", "0001-0123-45")
    assert vouch(chain, "wholesaler", A, B, labels=(label,)).ok
    assert chain.pack("wholesaler", OUTER, A, B, vouched=True).ok
    assert chain.ship("wholesaler", "wholesaler", OUTER, vouched=True).ok
    assert places(chain, LOT_1) == {"wholesaler>wholesaler": 2}
    assert chain.receive("wholesaler", OUTER).ok
    assert vouch(chain, "pharmacy", pack("c", FOREIGN), labels=(replace(label, name="X"),)).ok
    product = PRODUCT.get(DecodedState(chain.state), FOREIGN)
    assert product is not None
    assert (product.manufacturer, product.name, product.code) == (None, label.name, label.code)
    assert chain.custody(A).entry.vouch == Vouch("wholesaler", None)
    assert chain.commission("rival", pack("d", FOREIGN)).code == "supply.not_manufacturer"


def test_an_intake_cannot_claim_goods_of_another_member(chain: SupplyHarness) -> None:
    held, moving, given, destroyed = packs = [pack(each) for each in "abcd"]
    assert register(chain, GTIN, intake=True, seals=digest("seals")).ok
    assert chain.commission("manufacturer", *packs, **some(5, lot())).ok
    sold_to(chain, "hospital", given, destroyed)
    assert chain.ship("manufacturer", "pharmacy", moving).ok
    assert chain.dispense("hospital", given).ok
    assert chain.observe("hospital", "destroying", destroyed).ok
    before = places(chain, lot())
    for each in packs:
        for name in ("L1", "other"):
            assert vouch(chain, "wholesaler", each, lot=name).code == "supply.already_commissioned"
    assert vouch(chain, "hospital", given).code == "supply.already_commissioned"
    assert vouch(chain, "pharmacy", moving).code == "supply.in_transit"
    assert vouch(chain, "wholesaler", pack("guessed")).code == "supply.not_manufacturer"
    assert vouch(chain, "wholesaler", **some(1, lot())).code == "supply.not_manufacturer"
    assert vouch(chain, "wholesaler", CASE).code == "supply.foreign_prefix"
    assert chain.pack("wholesaler", OUTER, held, vouched=True).code == "supply.not_custodian"
    assert chain.ship("wholesaler", "wholesaler", held, vouched=True).code == "supply.not_custodian"
    assert places(chain, lot()) == before


def test_a_suppliers_file_can_only_bring_goods_in(chain: SupplyHarness) -> None:
    assert vouch(chain, "hospital", A).ok
    for refused in (
        chain.ship("hospital", "pharmacy", A, vouched=True),
        chain.ship("hospital", None, A, vouched=True),
        chain.observe("hospital", "destroying", A, vouched=True),
        chain.dispense("hospital", A, vouched=True),
        chain.receive("hospital", A, vouched=True),
    ):
        assert refused.code == "supply.not_intake"
    assert chain.observe("hospital", "inspecting", A, disposition="damaged", vouched=True).ok
    assert chain.observe("hospital", "inspecting", A, disposition="conformant", vouched=True).ok
    assert chain.dispense("hospital", A).code == "supply.quarantined"


def test_a_registered_product_is_taken_in_only_if_its_manufacturer_allows_it(
    chain: SupplyHarness,
) -> None:
    assert vouch(chain, "wholesaler", pack("a")).code == "supply.intake_not_allowed"
    assert "supply.intake_not_allowed" not in EVIDENCE
    assert register(chain, UNREGISTERED, intake=True).ok
    assert vouch(chain, "wholesaler", pack("a", UNREGISTERED)).ok


def test_an_intake_cannot_change_the_expiry_of_other_goods(chain: SupplyHarness) -> None:
    assert vouch(chain, "wholesaler", A).ok
    assert vouch(chain, "rival", B, expires_ms=1).ok
    assert alerted(chain, "wholesaler") == []
    assert chain.ship("wholesaler", "hospital", A).ok
    assert chain.ship("rival", "hospital", B).code == "supply.expired"
    assert vouch(chain, "wholesaler", pack("d", FOREIGN), lot="L2", expires_ms=LATER_MS).ok
    again = vouch(chain, "wholesaler", pack("c", FOREIGN), lot="L2", expires_ms=LATER_MS + 1)
    assert again.code == "supply.lot_expiry_differs"


def test_an_exported_pack_returns_with_any_member_and_a_second_claim_makes_it_suspect(
    chain: SupplyHarness,
) -> None:
    first, second = pack("a"), pack("b")
    assert chain.commission("manufacturer", first, second).ok
    assert chain.pack("manufacturer", CASE, first, second).ok
    assert chain.pack("manufacturer", PALLET, CASE).ok
    export = chain.event("object", "OBSERVE", "shipping", [PALLET])
    assert chain.capture("manufacturer", export).ok
    assert vouch(chain, "hospital", first, lot="L2").code == "supply.lot_differs"
    assert vouch(chain, "hospital", first, expires_ms=LATER_MS).code == "supply.lot_expiry_differs"
    claim = chain.event("object", "ADD", "x", [first], lot=LotFacts("L1", None), vouched=True)
    assert chain.capture("hospital", claim).ok
    assert chain.pack("hospital", CASE, first, vouched=True).ok
    assert chain.custody(first).entry.vouch == Vouch("hospital", "manufacturer")
    assert chain.custody(second).status == "exported"
    assert places(chain, lot()) == {"hospital": 1, "manufacturer!exported": 1}
    assert alerted(chain, "manufacturer") == ["export.taken_in"]
    assert chain.declare("manufacturer", export).code == "supply.not_undoable"
    assert vouch(chain, "pharmacy", first).ok
    assert chain.custody(first).custodian == "hospital"
    assert chain.unpack("hospital", CASE).ok
    assert chain.dispense("hospital", first).code == "supply.suspect"


def test_an_error_declaration_cannot_erase_a_pack_that_the_intake_did_not_create(
    chain: SupplyHarness,
) -> None:
    kept, sold = pack("a"), pack("b")
    assert chain.commission("manufacturer", kept, sold).ok
    sold_to(chain, "wholesaler", kept)
    assert chain.ship("manufacturer", None, sold).ok
    for each, code in ((kept, "supply.not_undoable"), (sold, "supply.not_undoable"), (A, "ok")):
        claim = chain.event("object", "ADD", "x", [each], lot=LotFacts("L1", None), vouched=True)
        assert chain.capture("wholesaler", claim).ok
        assert chain.declare("wholesaler", claim).code == code
    assert chain.custody(kept).entry.vouch is None
    assert chain.submit("wholesaler-admin", recall(LOT_1)).code == "recall.not_permitted"


def test_no_more_of_a_lot_comes_back_than_was_exported(chain: SupplyHarness) -> None:
    assert chain.commission("manufacturer", **some(20, lot())).ok
    assert chain.ship("manufacturer", None, **some(10, lot())).ok
    assert vouch(chain, "hospital", **some(6, lot())).ok
    assert vouch(chain, "pharmacy", **some(11, lot())).code == "supply.not_manufacturer"
    assert vouch(chain, "hospital", **some(5, lot())).code == "supply.not_manufacturer"
    assert vouch(chain, "pharmacy", **some(5, lot())).ok  # This is only a claim.
    assert vouch(chain, "pharmacy", **some(4, lot())).ok
    assert places(chain, lot()) == {"manufacturer": 10, "hospital": 6, "pharmacy": 4}
    assert items.vouchers(chain.state, lot()) == ("hospital", "pharmacy")
    entry = LOT.get(DecodedState(chain.state), lot())
    assert entry is not None
    assert entry.amount == some(20)["quantities"][0].amount


def test_a_manufacturer_takes_over_a_product_and_confirms_each_pack(chain: SupplyHarness) -> None:
    guessed, recalled = pack("a", UNREGISTERED), lot("L2", UNREGISTERED)
    assert vouch(chain, "hospital", guessed).ok
    assert chain.submit("regulator-admin", recall(recalled)).ok
    assert register(chain, UNREGISTERED, seals=digest("seals")).code == "product.key_fixed"
    assert register(chain, UNREGISTERED).ok
    assert chain.commission("manufacturer", guessed, pack("b", UNREGISTERED)).ok
    assert places(chain, lot("L1", UNREGISTERED)) == {"hospital": 1, "manufacturer": 1}
    assert chain.dispense("hospital", guessed).code == "supply.suspect"
    assert "suspect" in alerted(chain, "manufacturer")
    assert chain.submit("hospital-admin", verification_request(guessed)).ok
    assert chain.submit("manufacturer-admin", verification_response("genuine")).ok
    assert chain.dispense("hospital", guessed).ok
    assert chain.custody(guessed).entry.vouch == Vouch("hospital", None)


def test_a_regulator_decides_for_a_product_without_manufacturer(chain: SupplyHarness) -> None:
    assert vouch(chain, "hospital", A, B).ok
    assert chain.submit("hospital-admin", suspect_report(A)).ok
    assert (alerted(chain, "regulator"), alerted(chain, "rival")) == (["suspect"], [])
    assert chain.submit("hospital-admin", verification_request(A)).code == (
        "verification.no_manufacturer"
    )
    assert chain.submit("regulator-admin", verification_request(A)).ok
    assert chain.submit("regulator-admin", verification_response("genuine")).ok
    assert chain.dispense("hospital", A).ok
    assert chain.submit("regulator-admin", quarantine(LOT_1)).ok
    assert chain.submit("rival-admin", recall(LOT_1)).code == "recall.not_permitted"
    assert chain.submit("regulator-admin", recall(f"01/{FOREIGN}")).ok
    assert chain.dispense("hospital", B).code == "supply.recalled"


def test_a_members_recall_holds_only_what_it_vouched_for(chain: SupplyHarness) -> None:
    assert vouch(chain, "wholesaler", A, **some(5)).ok
    assert vouch(chain, "pharmacy", B, **some(5)).ok
    assert chain.ship("pharmacy", "hospital", **some(1)).ok
    assert chain.receive("hospital", **some(1)).ok
    sold_to(chain, "hospital", A, manufacturer="wholesaler")
    assert chain.submit("wholesaler-admin", recall(f"01/{FOREIGN}")).code == "recall.not_permitted"
    assert chain.submit("wholesaler-admin", recall(LOT_1)).ok
    assert alerted(chain, "pharmacy") == ["recall.held"]
    assert chain.dispense("hospital", A).code == "supply.recalled"
    assert chain.ship("wholesaler", "hospital", **some(1)).code == "supply.recalled"
    held = [it.place.member for it in stocks(chain.state, LOT_1, START_MS) if it.holds]
    assert held == ["hospital", "wholesaler"]
    # The ledger knows which members have supplied a lot, but not which of them sent a quantity.
    assert chain.dispense("hospital", **some(1)).code == "supply.recalled"
    assert chain.dispense("pharmacy", B, **some(1)).ok
    assert chain.submit("regulator-admin", closing(lift=True)).ok
    assert chain.dispense("hospital", A).ok


def test_the_recall_of_a_lots_only_source_holds_its_amounts_everywhere(
    chain: SupplyHarness,
) -> None:
    assert vouch(chain, "wholesaler", **some(5)).ok
    assert chain.ship("wholesaler", "hospital", **some(5)).ok
    assert chain.receive("hospital", **some(5)).ok
    assert chain.submit("wholesaler-admin", recall(LOT_1)).ok
    assert vouch(chain, "pharmacy", **some(5)).ok
    assert chain.dispense("hospital", **some(1)).code == "supply.recalled"
    assert chain.dispense("pharmacy", **some(1)).ok


def test_taking_in_its_own_export_does_not_widen_a_members_recall(chain: SupplyHarness) -> None:
    assert vouch(chain, "pharmacy", **some(5)).ok
    assert chain.ship("pharmacy", "hospital", **some(5)).ok
    assert chain.receive("hospital", **some(5)).ok
    assert vouch(chain, "wholesaler", **some(5)).ok
    assert chain.ship("wholesaler", None, **some(5)).ok
    assert vouch(chain, "wholesaler", **some(5)).ok
    assert chain.submit("wholesaler-admin", recall(LOT_1)).ok
    assert chain.dispense("hospital", **some(1)).ok


def test_an_intake_must_name_the_cases_that_its_quantity_left_in(chain: SupplyHarness) -> None:
    sold, more = (quantities((lot(), it, 0, "")) for it in (10, 11))
    assert chain.commission("manufacturer", quantities=more).ok
    assert chain.pack("manufacturer", "urn:case", quantities=sold).ok
    assert chain.ship("manufacturer", None, "urn:case").ok
    assert vouch(chain, "wholesaler", quantities=sold).code == "supply.sold_in_cases"
    assert vouch(chain, "wholesaler", quantities=more).code == "supply.not_manufacturer"
    assert vouch(chain, "wholesaler", "urn:case").ok
    assert vouch(chain, "wholesaler", quantities=sold).ok


def test_repeated_intakes_of_an_export_do_not_overflow(chain: SupplyHarness) -> None:
    most = {"quantities": quantities((lot(), LOT_AMOUNT_MAX * 10**6 - 1, -6, "KGM"))}
    assert chain.commission("manufacturer", **most).ok
    assert chain.ship("manufacturer", None, **most).ok
    for _ in range(3):
        assert vouch(chain, "wholesaler", **most).ok
        assert chain.ship("wholesaler", None, **most).ok


def test_a_recall_reaches_exports_even_if_they_were_only_recorded(chain: SupplyHarness) -> None:
    packs = [pack(each) for each in "abc"]
    assert chain.commission("manufacturer", *packs).ok
    sold_to(chain, "wholesaler", *packs)
    mistake = chain.event("object", "OBSERVE", "shipping", packs)
    assert chain.capture("wholesaler", mistake).ok
    assert chain.declare("wholesaler", mistake).ok
    assert chain.ship("wholesaler", None, packs[0]).ok
    chain.recall(lot())
    assert chain.ship("wholesaler", None, packs[1]).code == "supply.recalled"
    assert chain.ship("wholesaler", None, packs[1], binding=False).ok
    assert chain.ship("wholesaler", None, packs[2], disposition="returned").ok
    assert "recall.exported" in alerted(chain, "wholesaler")
    assert len(list(chain.state.scan(EXPORT.prefix_for(lot(), "wholesaler")))) == 3


@pytest.mark.parametrize("fate", ["kept", "shipped", "sold", "dispensed", "exported"])
@pytest.mark.parametrize("copied_lot", ["L1", "false"])
@pytest.mark.parametrize("packs", [(A, B), ()])
def test_a_copied_intake_is_a_claim_that_a_regulator_can_uphold(
    chain: SupplyHarness, fate: str, copied_lot: str, packs: tuple[str, ...]
) -> None:
    assert vouch(chain, "pharmacy", A, lot=copied_lot, **some(5)).ok
    assert chain.pack("pharmacy", OUTER, A, vouched=True, **some(5)).ok
    if fate == "dispensed":
        assert chain.dispense("pharmacy", OUTER).ok
    elif fate != "kept":
        assert chain.ship("pharmacy", None if fate == "exported" else "wholesaler", OUTER).ok
    if fate == "sold":
        assert chain.receive("wholesaler", OUTER).ok
    before, fields = chain.custody(A), some(5) | {"vouched": True}
    file = [
        chain.event("object", "ADD", "x", packs, lot=LotFacts("L1", None), **fields),
        chain.event("aggregation", "ADD", "packing", packs, parent=OUTER, **fields),
        chain.event("object", "OBSERVE", "shipping", [OUTER], receiver="hospital", vouched=True),
    ]
    assert [chain.capture("hospital", each).code for each in file] == ["ok"] * 3
    if fate != "exported" or (packs and copied_lot == "false"):
        assert chain.custody(A) == before
        for member in ("hospital", "pharmacy", "regulator", "rival"):
            assert ("intake.contested" in alerted(chain, member)) == (member != "rival")
        assert chain.receive("hospital", OUTER).code == "supply.contested"
        claims = file if packs else file[1:]
        assert {chain.capture("hospital", it).code for it in claims} == {"supply.contested"}
        for event in claims:
            decision = ClaimDecide("hospital", facts_of(event), True)
            assert chain.submit("hospital-admin", decision).code == "claim.not_permitted"
            assert chain.submit("regulator-admin", decision).ok
            assert chain.capture("hospital", event).ok
            assert chain.submit("regulator-admin", decision).code == "claim.unknown"
    assert chain.receive("hospital", OUTER).ok
    assert chain.dispense("hospital", *packs, **some(5)).ok


def test_a_recall_finds_claimed_goods_and_their_patients(chain: SupplyHarness) -> None:
    assert vouch(chain, "pharmacy", A, lot="false").ok
    claim = chain.event("object", "ADD", "x", [A, B], lot=LotFacts("L1", None), vouched=True)
    assert chain.capture("hospital", claim).ok
    assert chain.dispense("hospital", A).code == "supply.contested"
    assert "supply.contested" not in EVIDENCE
    assert chain.dispense("hospital", A, binding=False).ok
    assert chain.submit("regulator-admin", recall(LOT_1)).ok
    assert alerted(chain, "hospital") == ["recall.held", "recall.dispensed", "intake.contested"]
    (found,) = progress_of(chain.state, recall(LOT_1).recall).progress
    assert (found.organization, found.held[0].mantissa, found.dispensings) == ("hospital", 2, 1)
    dismissal = ClaimDecide("hospital", facts_of(claim), False)
    assert chain.submit("pharmacy-admin", dismissal).code == "claim.not_permitted"
    assert chain.submit("hospital-admin", dismissal).code == "claim.not_permitted"
    assert chain.submit("regulator-admin", dismissal).ok
    assert chain.dispense("hospital", A).code == "supply.not_custodian"


@pytest.mark.parametrize("first", ["pharmacy", "hospital"])
def test_a_recall_by_serial_number_finds_a_claimed_pack(chain: SupplyHarness, first: str) -> None:
    assert vouch(chain, first, A).ok
    assert vouch(chain, "pharmacy", B).ok
    assert vouch(chain, "hospital", A, B).ok
    assert chain.submit("regulator-admin", recall(A)).ok
    assert "recall.held" in alerted(chain, "hospital")
    held = {it.organization: it.held for it in progress_of(chain.state, recall(A).recall).progress}
    assert [it.mantissa for it in held["hospital"]] == [1]


def test_an_upheld_claim_tells_the_member_that_has_the_copies(chain: SupplyHarness) -> None:
    assert vouch(chain, "wholesaler", A).ok
    assert chain.ship("wholesaler", "pharmacy", A).ok
    assert chain.receive("pharmacy", A).ok
    claim = chain.event("object", "ADD", "x", [A], lot=LotFacts("L1", None), vouched=True)
    assert chain.capture("hospital", claim).ok
    assert chain.submit("regulator-admin", ClaimDecide("hospital", facts_of(claim), True)).ok
    assert chain.capture("hospital", claim).ok
    assert "shipment.corrected" in alerted(chain, "pharmacy")


@pytest.mark.parametrize("scope", [LOT_1, f"01/{FOREIGN}"])
def test_a_recall_of_packs_holds_cases_that_came_without_them(
    chain: SupplyHarness, scope: str
) -> None:
    cases = some(5, packaging_levels(LOT_1)[1])
    assert vouch(chain, "hospital", **cases).ok
    assert chain.submit("rival-admin", recall(scope)).code == "recall.not_permitted"
    assert chain.submit("regulator-admin", recall(scope)).ok
    assert chain.dispense("hospital", **cases).code == "supply.recalled"
    assert vouch(chain, "hospital", A).ok
    assert chain.dispense("hospital", A).code == "supply.recalled"


@pytest.mark.parametrize("is_shared_first", [False, True])
def test_an_importers_corrected_date_reaches_its_customers(
    chain: SupplyHarness, is_shared_first: bool
) -> None:
    def share() -> None:
        assert vouch(chain, "pharmacy", expires_ms=LATER_MS + 1, **some(5)).ok

    assert vouch(chain, "wholesaler", expires_ms=LATER_MS, **some(5)).ok
    if is_shared_first:
        share()
    assert chain.ship("wholesaler", "hospital", **some(5)).ok
    assert chain.receive("hospital", **some(5)).ok
    if not is_shared_first:
        share()
    assert chain.submit("wholesaler-admin", LotAmend(LOT_1, 1, "The year was mistyped")).ok
    assert chain.dispense("hospital", **some(1)).code == "supply.expired"
    assert chain.dispense("pharmacy", **some(1)).ok


def test_a_member_keeps_the_date_of_the_goods_that_it_got(chain: SupplyHarness) -> None:
    for member, expires_ms in (("rival", LATER_MS + 1), ("wholesaler", LATER_MS)):
        assert vouch(chain, member, expires_ms=expires_ms, **some(5)).ok
    for sender, receiver in (("wholesaler", "hospital"), ("rival", "wholesaler")):
        assert chain.ship(sender, receiver, **some(2)).ok
        assert chain.receive(receiver, **some(2)).ok
    assert chain.submit("rival-admin", LotAmend(LOT_1, 1, "To expire other members' goods")).ok
    assert chain.dispense("hospital", **some(1)).ok
    for count in (1, 2):
        assert vouch(chain, "hospital", expires_ms=LATER_MS, **some(count)).ok
    assert chain.dispense("hospital", **some(1)).ok


@pytest.mark.parametrize("scope", [lot("L1", UNREGISTERED), f"01/{UNREGISTERED}"])
def test_a_recall_of_unknown_packs_outlasts_their_registration(
    chain: SupplyHarness, scope: str
) -> None:
    packs = lot("L1", UNREGISTERED)
    assert vouch(chain, "hospital", **some(5, packaging_levels(packs)[1])).ok
    assert chain.submit("regulator-admin", recall(scope)).ok
    assert register(chain, UNREGISTERED).ok
    assert chain.commission("manufacturer", **some(5, packs)).ok
    assert chain.ship("manufacturer", "pharmacy", **some(5, packs)).code == "supply.recalled"


def test_a_claim_hides_no_evidence_about_other_goods(chain: SupplyHarness) -> None:
    cloned, guessed = pack("a"), pack("guessed")
    assert chain.commission("manufacturer", cloned, **some(5, lot())).ok
    assert vouch(chain, "pharmacy", A).ok
    for goods, fields in ((cloned,), {}), ((guessed,), {}), ((CASE,), {}), ((), some(1, lot())):
        alone = vouch(chain, "hospital", *goods, **fields)
        assert vouch(chain, "hospital", A, *goods, **fields).code == alone.code != "ok"
    assert chain.ship("hospital", "hospital", A, guessed, vouched=True).ok
    assert chain.dispense("hospital", guessed).code == "supply.unknown_item"
    decoy = pack("a", UNREGISTERED)  # It sorts after the clone.
    assert all(vouch(chain, member, decoy).ok for member in ("pharmacy", "hospital"))
    assert chain.dispense("hospital", cloned, decoy).code == "supply.not_custodian"


@pytest.mark.parametrize("spoiled", ["unit", "export"])
def test_an_intake_of_a_lot_that_a_copy_spoiled_is_a_claim(
    chain: SupplyHarness, spoiled: str
) -> None:
    name = lot() if spoiled == "export" else LOT_1
    assert chain.commission("manufacturer", expires_ms=LATER_MS, **some(5, lot())).ok
    assert chain.ship("manufacturer", None, **some(5, lot())).ok

    def intake(expires_ms: int, unit: str) -> SupplyCapture:
        facts, amounts = LotFacts("L1", expires_ms), quantities((name, 5, 0, unit))
        return chain.event("object", "ADD", "x", [], lot=facts, quantities=amounts, vouched=True)

    real = intake(LATER_MS, "")
    copy = intake(LATER_MS, "KGM" if spoiled == "unit" else "")
    assert chain.capture("pharmacy", copy).ok
    assert chain.capture("hospital", real).ok
    assert chain.ship("hospital", "hospital", vouched=True, **some(5, name)).ok
    assert "intake.contested" in alerted(chain, "pharmacy")
    assert "hospital" not in places(chain, name)
    assert chain.receive("hospital", **some(5, name)).code == "supply.contested"
    assert chain.dispense("hospital", **some(5, name)).code == "supply.contested"
    if spoiled == "export":
        assert chain.ship("pharmacy", None, **some(5, name)).ok
    else:
        assert chain.declare("pharmacy", copy).ok
    assert chain.capture("hospital", real).ok
    assert places(chain, name) == {"hospital": 5}


@pytest.mark.parametrize("exporter", [None, "wholesaler"])
def test_an_annulled_intake_counts_nowhere(chain: SupplyHarness, exporter: str | None) -> None:
    if exporter:
        assert vouch(chain, exporter, A).ok
        assert chain.ship(exporter, None, A).ok
    assert vouch(chain, "pharmacy", A).ok
    claim = chain.event("object", "ADD", "x", [A], lot=LotFacts("L1", None), vouched=True)
    assert chain.capture("hospital", claim).ok
    for member, code in (("regulator", "claim.not_permitted"), ("hospital", "ok")):
        decision = ClaimDecide(member, facts_of(claim), True)
        assert chain.submit("regulator-admin", decision).code == code
    assert chain.capture("hospital", claim).ok
    assert chain.custody(A).entry.vouch == Vouch("hospital", exporter)
    assert "pharmacy" not in items.vouchers(chain.state, LOT_1)
    entry = LOT.get(DecodedState(chain.state), LOT_1)
    assert entry is not None
    assert (entry.pieces, places(chain, LOT_1)) == (1, {"hospital": 1})


def test_a_resale_with_the_original_file_accuses_no_one(chain: SupplyHarness) -> None:
    made_ms = chain.timestamp_ms - 99
    for who, at_ms in (("wholesaler", made_ms + 10), ("hospital", made_ms + 20)):
        assert vouch(chain, who, A, B, event_time_ms=made_ms).ok
        assert chain.pack(who, OUTER, A, B, vouched=True, event_time_ms=made_ms + 1).ok
        assert chain.ship(who, who, OUTER, vouched=True, event_time_ms=at_ms).ok
        assert chain.receive(who, OUTER, event_time_ms=at_ms + 1).ok
        assert chain.ship(who, None, OUTER, event_time_ms=at_ms + 2).ok
    assert alerted(chain, "wholesaler") == ["export.taken_in"]
    assert alerted(chain, "hospital") == alerted(chain, "regulator") == []


def test_alerts_about_a_delivery_from_outside_once(chain: SupplyHarness) -> None:
    assert vouch(chain, "hospital", A, B).ok
    assert chain.ship("hospital", "hospital", A, B, vouched=True).ok
    assert chain.receive("hospital", A).ok
    assert alerted(chain, "hospital").count("shipment.incomplete") == 1


@pytest.mark.parametrize("may_wait", [False, True])
@pytest.mark.parametrize("hours", [2, 4, 6])
@pytest.mark.parametrize("scanned", [(OUTER, B), (A, B)])
def test_a_receipt_can_be_dated_before_the_suppliers_events(
    chain: SupplyHarness, scanned: tuple[str, ...], hours: int, may_wait: bool
) -> None:
    def ago(count: int) -> dict[str, Any]:
        return {"event_time_ms": START_MS - count * 3_600_000}

    assert vouch(chain, "hospital", A, B, **ago(5)).ok
    assert chain.pack("hospital", OUTER, A, vouched=True, **ago(3)).ok
    assert chain.ship("hospital", "hospital", OUTER, B, vouched=True, **ago(1)).ok
    assert chain.receive("hospital", *scanned, may_wait=may_wait, **ago(hours)).ok
    assert places(chain, LOT_1) == {"hospital": 2}


@pytest.mark.parametrize("may_wait", [False, True])
@pytest.mark.parametrize(("received", "given"), [(7, 6), (7, 4), (7, 2), (4, 2), (7, 0)])
@pytest.mark.parametrize("scanned", [(OUTER, B), (A, B)])
@pytest.mark.parametrize("dose", [A, B])
def test_a_dose_can_be_dated_before_the_suppliers_events(
    chain: SupplyHarness,
    dose: str,
    scanned: tuple[str, ...],
    received: int,
    given: int,
    may_wait: bool,
) -> None:
    def ago(count: int) -> dict[str, Any]:
        return {"event_time_ms": START_MS - count * 3_600_000, "may_wait": may_wait}

    assert vouch(chain, "hospital", A, B, **ago(5)).ok
    assert chain.pack("hospital", OUTER, A, vouched=True, **ago(3)).ok
    assert chain.ship("hospital", "hospital", OUTER, B, vouched=True, **ago(1)).ok
    assert chain.receive("hospital", *scanned, **ago(received)).ok
    if (dose, scanned[0], given, may_wait) == (A, OUTER, 4, True):
        # The pack seems not to have been in its case yet, so its dose waits for the grace period.
        assert chain.dispense("hospital", dose, **ago(given)).code in EARLY
        may_wait = False
    assert chain.dispense("hospital", dose, **ago(given)).ok
    assert (chain.custody(dose).status, places(chain, LOT_1)["hospital"]) == ("dispensed", 1)
    assert "shipment.unbacked" not in alerted(chain, "hospital") + alerted(chain, "regulator")
    for hours in (0, 2, 4, 6, 8):  # A copy of the pack is still caught.
        is_accepted = chain.dispense("hospital", dose, **ago(hours)).ok
        assert not is_accepted or "shipment.unbacked" in alerted(chain, "regulator")


def test_a_withdrawn_kit_does_not_block_the_packs_that_came_in_it(chain: SupplyHarness) -> None:
    assert chain.commission("manufacturer", vial := pack("a")).ok
    assert chain.ship("manufacturer", "pharmacy", vial).ok
    assert vouch(chain, "pharmacy", A).ok
    assert chain.pack("pharmacy", A, vial).ok
    assert chain.capture("pharmacy", chain.event("aggregation", "DELETE", "x", [], parent=A)).ok
    assert chain.ship("pharmacy", "hospital", vial).ok
    claim = chain.event("object", "ADD", "x", [A], lot=LotFacts("L1", None), vouched=True)
    assert chain.capture("wholesaler", claim).ok
    assert chain.submit("regulator-admin", ClaimDecide("wholesaler", facts_of(claim), True)).ok
    assert chain.capture("wholesaler", claim).ok
    assert chain.declare("wholesaler", claim).ok
    assert chain.dispense("hospital", vial).ok
