"""Finding a recall's patients, for every way of tracking goods, excluding reversed events."""

from typing import Any

import pytest
from msgspec.structs import replace

from chain.block import OK
from ledger.schema.goods import DISPENSING
from ledger.schema.supply_fields import Amount, EventAction
from ledger.supply.late.recounting import CONTAINERS_MAX
from ledger.supply.queries import recalled
from ledger.supply.queries.recalled import (
    BEGINNING,
    Dispensing,
    DispensingCursor,
    Progress,
    dispensings,
    progress_of,
)
from tests.ledger.supply.harness import (
    COLD,
    RIVALS,
    TAG,
    SupplyHarness,
    lot,
    pack,
    quantities,
)
from tests.ledger.supply.quality_harness import (
    CASE,
    PALLET,
    PRODUCT,
    RECALL,
    acknowledgment,
    pieces,
    recall,
    sold_to,
)

PACKS = tuple(pack(each) for each in "123456")
SALINE = lot("SALINE")


def given(chain: SupplyHarness) -> None:
    """Dispenses from lot L1 (two dispensed and one administered at the pharmacy, which has one
    left; one dispensed at the hospital) and lot L2 (one dispensed at the pharmacy)."""
    chain.commission("manufacturer", *PACKS[:5])
    chain.commission("manufacturer", PACKS[5], lot="L2")
    sold_to(chain, "pharmacy", *PACKS[:4], PACKS[5])
    sold_to(chain, "hospital", PACKS[4])
    assert chain.dispense("pharmacy", *PACKS[:2], PACKS[5]).ok
    assert chain.observe("pharmacy", "administering", PACKS[2], tag=TAG).ok
    assert chain.dispense("hospital", PACKS[4]).ok


def found(chain: SupplyHarness, member: str) -> list[Dispensing]:
    page = dispensings(chain.state, RECALL, member, 100)
    assert page.next is None
    return list(page.dispensings)


def reported(chain: SupplyHarness, member: str) -> Progress:
    progress, cut, _ = progress_of(chain.state, RECALL)
    assert not cut
    (own,) = [each for each in progress if each.organization == member]
    return own


@pytest.mark.parametrize("outcomes", [True, False])
def test_a_lot_is_found_in_another_case(chain: SupplyHarness, *, outcomes: bool) -> None:
    given(chain)
    assert chain.submit("manufacturer-admin", recall(lot("l1"), outcomes=outcomes)).ok
    assert [(it.lot, it.cautions) for it in found(chain, "hospital")] == [(lot(), ("lot_unknown",))]
    assert reported(chain, "pharmacy").held == pieces(1)


def test_each_site_finds_its_own_dispensings_of_a_lot(chain: SupplyHarness) -> None:
    given(chain)
    chain.submit("manufacturer-admin", recall(lot()))
    first, second = found(chain, "pharmacy")
    assert [(each.lot, each.pieces, each.amount) for each in (first, second)] == [
        (lot(), 2, None),
        (lot(), 1, None),
    ]
    assert [each.event.step for each in (first, second)] == ["dispensing", "administering"]
    assert first.event.tag == second.event.tag == TAG
    assert [each.pieces for each in found(chain, "hospital")] == [1]
    assert found(chain, "manufacturer") == []
    assert reported(chain, "pharmacy") == Progress("pharmacy", pieces(1), pieces(3), 2, None)


def test_distribution_counts_each_recalled_pack_once(chain: SupplyHarness) -> None:
    def shares() -> dict[str, int]:
        return {
            each.place: each.amount.mantissa
            for each in progress_of(chain.state, RECALL).distribution
        }

    given(chain)
    extra = pack("7")
    chain.commission("manufacturer", extra)
    sold_to(chain, "hospital", extra)
    chain.submit("manufacturer-admin", recall(PRODUCT, lot()))
    assert shares() == {"unanswered": 2, "dispensed": 5}
    assert chain.submit("pharmacy-admin", acknowledgment()).ok
    assert shares() == {"unanswered": 1, "held": 1, "dispensed": 5}
    assert chain.ship("pharmacy", "manufacturer", PACKS[3], disposition="returned").ok
    assert shares() == {"unanswered": 1, "in_transit": 1, "dispensed": 5}
    assert chain.receive("manufacturer", PACKS[3]).ok
    assert chain.capture("hospital", chain.event("object", "DELETE", "destroying", (extra,))).ok
    assert shares() == {"returned": 1, "removed": 1, "dispensed": 5}


def test_product_recall_covers_all_lots_of_each_product(
    chain: SupplyHarness,
) -> None:
    given(chain)
    cold, foreign = pack("c", COLD), pack("r", RIVALS)
    chain.commission("manufacturer", cold)
    sold_to(chain, "pharmacy", cold)
    chain.commission("rival", foreign)
    sold_to(chain, "pharmacy", foreign, manufacturer="rival")
    assert chain.dispense("pharmacy", cold, foreign).ok
    chain.submit("manufacturer-admin", recall(PRODUCT, lot(), lot(gtin=COLD)))
    lots = [each.lot for each in found(chain, "pharmacy")]
    assert lots == [lot(), lot(), lot("L2"), lot(gtin=COLD)], "each lot appears once"


def test_finds_patients_of_unserialized_goods(chain: SupplyHarness) -> None:
    """Dispenses bags by count, and half a liter of another lot of the product."""
    bags, syrup = quantities((SALINE, 100, 0, "")), quantities((lot("SYRUP"), 25, -1, "LTR"))
    for amount in (bags, syrup):
        assert chain.commission("manufacturer", quantities=amount).ok
        assert chain.ship("manufacturer", "hospital", quantities=amount).ok
        assert chain.receive("hospital", quantities=amount).ok
    assert chain.dispense("hospital", quantities=quantities((SALINE, 2, 0, ""))).ok
    assert chain.dispense("hospital", quantities=quantities((lot("SYRUP"), 5, -1, "LTR"))).ok
    chain.submit("manufacturer-admin", recall(PRODUCT))
    assert [(each.lot, each.pieces, each.amount) for each in found(chain, "hospital")] == [
        (SALINE, 0, Amount(2, 0, "")),
        (lot("SYRUP"), 0, Amount(5, -1, "LTR")),
    ]
    expected = Progress(
        "hospital",
        (Amount(98, 0, ""), Amount(2, 0, "LTR")),
        (Amount(2, 0, ""), Amount(5, -1, "LTR")),
        2,
        None,
    )
    assert reported(chain, "hospital") == expected


@pytest.mark.parametrize("action", ["ADD", "OBSERVE"])
def test_finds_patients_of_prescription_events(chain: SupplyHarness, action: EventAction) -> None:
    """Pharmacies that link packs to prescriptions send transaction events."""
    chain.commission("manufacturer", PACKS[0])
    sold_to(chain, "pharmacy", PACKS[0])
    event = chain.event("transaction", action, "dispensing", PACKS[:1], tag=TAG)
    assert chain.capture("pharmacy", event) == OK
    assert chain.custody(PACKS[0]).status == "dispensed"
    chain.submit("manufacturer-admin", recall(lot()))
    assert [each.event.tag for each in found(chain, "pharmacy")] == [TAG]


def test_finds_the_patient_of_a_whole_container(chain: SupplyHarness) -> None:
    tablets = quantities((lot("L2"), 7, 0, ""))
    chain.commission("manufacturer", *PACKS[:2], quantities=tablets)
    sold_to(chain, "hospital", *PACKS[:2])
    assert chain.ship("manufacturer", "hospital", quantities=tablets).ok
    assert chain.receive("hospital", quantities=tablets).ok
    assert chain.pack("hospital", "urn:case", *PACKS[:2], quantities=tablets).ok
    assert chain.dispense("hospital", "urn:case").ok
    chain.submit("manufacturer-admin", recall(PRODUCT))
    assert [(each.lot, each.pieces, each.amount) for each in found(chain, "hospital")] == [
        (lot(), 2, None),
        (lot("L2"), 0, Amount(7, 0, "")),
    ]


@pytest.mark.parametrize("is_held", [False, True], ids=["large lot", "held tote"])
def test_finds_the_next_patient_of_a_tote_whose_return_is_late(
    chain: SupplyHarness, is_held: bool
) -> None:
    def bags(count: int, name: str = lot()) -> dict[str, Any]:
        return {"quantities": quantities((name, count, 0, ""))}

    boxes, tote = 0 if is_held else CONTAINERS_MAX, "urn:tote"
    for name, count in ((lot(), 8), (SALINE, 1)):
        assert chain.commission("manufacturer", lot=None, **bags(count + boxes, name)).ok
        assert chain.ship("manufacturer", "hospital", **bags(count, name)).ok
        assert chain.receive("hospital", **bags(count, name)).ok
    for number in range(boxes):
        assert chain.pack("manufacturer", f"urn:box:{number}", **bags(1)).ok
    for container in ("urn:case", tote):
        assert chain.pack("hospital", container, **bags(4)).ok
        assert chain.dispense("hospital", container).ok
    assert chain.receive("hospital", disposition="returned", **bags(3)).ok
    back = chain.event("object", "OBSERVE", "receiving", [tote], disposition="returned")
    chain.pass_time(3_600_000)
    assert chain.pack("hospital", tote, **bags(1, SALINE)).ok
    if is_held:
        assert chain.observe("hospital", "inspecting", tote, disposition="damaged").ok
    assert chain.dispense("hospital", tote, despite_hold=is_held).ok
    assert chain.capture("hospital", replace(back, heavy=True)) == OK
    assert chain.submit("manufacturer-admin", recall(lot())) == OK
    assert [each.amount for each in found(chain, "hospital")] == [Amount(4, 0, "")] * 3


def test_finds_every_patient_of_a_partially_dispensed_pack(
    chain: SupplyHarness,
) -> None:
    chain.commission("manufacturer", *PACKS[:2])
    sold_to(chain, "hospital", *PACKS[:2])
    tags = [bytes([number]) * 16 for number in range(3)]
    for tag in tags:
        part = {"disposition": "partially_dispensed", "tag": tag}
        assert chain.dispense("hospital", PACKS[0], **part) == OK
    chain.submit("manufacturer-admin", recall(lot()))
    assert [each.event.tag for each in found(chain, "hospital")] == tags
    assert reported(chain, "hospital") == Progress("hospital", pieces(2), (), 3, None)
    assert chain.ship("hospital", "manufacturer", *PACKS[:2], disposition="returned").ok
    assert chain.receive("manufacturer", *PACKS[:2]).ok
    assert len(found(chain, "hospital")) == 3
    assert reported(chain, "hospital") == Progress("hospital", (), (), 3, None)


@pytest.mark.parametrize("lots_read", [1, 2, 100])
@pytest.mark.parametrize("limit", [1, 2, 100])
def test_pages_add_up_to_the_whole_for_any_read_limit(
    chain: SupplyHarness, monkeypatch: pytest.MonkeyPatch, lots_read: int, limit: int
) -> None:
    given(chain)
    cold = pack("c", COLD)
    chain.commission("manufacturer", cold)
    sold_to(chain, "pharmacy", cold)
    assert chain.dispense("pharmacy", cold).ok
    chain.submit("manufacturer-admin", recall(PRODUCT, f"01/{COLD}"))
    whole = found(chain, "pharmacy")
    assert len(whole) == 4
    monkeypatch.setattr(recalled, "LOTS_READ_MAX", lots_read)
    joined: list[Dispensing] = []
    after: DispensingCursor | None = BEGINNING
    while after is not None:
        page = dispensings(chain.state, RECALL, "pharmacy", limit, after)
        assert page.next is None or page.next > after, "every page makes progress"
        assert len(page.dispensings) <= limit
        joined += page.dispensings
        after = page.next
    assert joined == whole


def test_excludes_reversed_dispensings(chain: SupplyHarness) -> None:
    amount = quantities((SALINE, 5, 0, ""))
    chain.commission("manufacturer", *PACKS[:2], quantities=amount)
    sold_to(chain, "pharmacy", *PACKS[:2])
    assert chain.ship("manufacturer", "pharmacy", quantities=amount).ok
    assert chain.receive("pharmacy", quantities=amount).ok
    for disposition in ("partially_dispensed", None):
        event = chain.event(
            *("object", "OBSERVE", "dispensing", PACKS[:2]),
            tag=TAG,
            quantities=amount,
            disposition=disposition,
        )
        assert chain.capture("pharmacy", event) == OK
        assert chain.declare("pharmacy", event) == OK
    chain.submit("manufacturer-admin", recall(PRODUCT))
    assert found(chain, "pharmacy") == []
    assert reported(chain, "pharmacy") == Progress("pharmacy", pieces(7), (), 0, None)
    left = [key for key in chain.state.entries if key.startswith(DISPENSING.prefix)]
    assert left == []


def test_finds_patients_of_non_binding_dispensings(
    chain: SupplyHarness,
) -> None:
    """The ledger's record of the goods does not change, and may not exist."""
    chain.commission("manufacturer", PACKS[0])
    unknown = quantities((SALINE, 2, 0, ""))
    event = chain.event(
        *("object", "OBSERVE", "dispensing", [PACKS[0], pack("unknown")]),
        quantities=unknown,
        tag=TAG,
        binding=False,
    )
    assert chain.capture("hospital", event) == OK
    chain.submit("manufacturer-admin", recall(lot(), SALINE))
    assert [(each.lot, each.pieces, each.cautions) for each in found(chain, "hospital")] == [
        (lot(), 1, ("refused",)),
        (PRODUCT, 1, ("refused", "lot_unknown")),
    ]
    assert reported(chain, "hospital") == Progress("hospital", (), (), 1, None)
    assert chain.declare("hospital", event) == OK
    assert found(chain, "hospital") == []


def test_non_binding_event_on_a_container_covers_its_contents(chain: SupplyHarness) -> None:
    chain.commission("manufacturer", *PACKS[:2])
    assert chain.pack("manufacturer", CASE, PACKS[0]) == OK
    event = chain.event(
        *("aggregation", "OBSERVE", "dispensing"), parent=CASE, tag=TAG, binding=False
    )
    assert chain.capture("hospital", event) == OK
    chain.submit("manufacturer-admin", recall(lot()))
    assert [(each.lot, each.pieces) for each in found(chain, "hospital")] == [(lot(), 1)]


def test_non_binding_amount_is_capped_at_what_can_be_stored(chain: SupplyHarness) -> None:
    """Uses a lot's maximum amount, in a case that is listed together with its pallet."""
    most = quantities((SALINE, 10**15 - 1, -6, "KGM"))
    assert chain.commission("manufacturer", quantities=most) == OK
    assert chain.pack("manufacturer", CASE, quantities=most) == OK
    assert chain.pack("manufacturer", PALLET, CASE) == OK
    event = chain.event("object", "OBSERVE", "dispensing", [CASE, PALLET], tag=TAG, binding=False)
    assert chain.capture("hospital", event) == OK
    chain.submit("manufacturer-admin", recall(SALINE))
    assert [each.lot for each in found(chain, "hospital")] == [SALINE]


def test_every_recall_finds_a_container_whose_contents_are_unknown(chain: SupplyHarness) -> None:
    event = chain.event("object", "OBSERVE", "dispensing", [CASE], tag=TAG, binding=False)
    assert chain.capture("hospital", event) == OK
    chain.submit("manufacturer-admin", recall(lot()))
    assert [each.cautions for each in found(chain, "hospital")] == [("refused", "lot_unknown")]
    assert chain.declare("hospital", event) == OK
    assert found(chain, "hospital") == []


def test_progress_lists_members_involved_or_acknowledging(
    chain: SupplyHarness,
) -> None:
    given(chain)
    assert chain.ship("pharmacy", "wholesaler", PACKS[3]).ok
    chain.submit("manufacturer-admin", recall(lot()))
    chain.submit("rival-nurse", acknowledgment())
    progress, _, _ = progress_of(chain.state, RECALL)
    assert [(each.organization, each.held) for each in progress] == [
        ("hospital", ()),
        ("pharmacy", ()),
        ("rival", ()),
        ("wholesaler", pieces(1)),
    ]
    assert [each.organization for each in progress if each.acknowledgment is not None] == ["rival"]
    assert progress_of(chain.state, bytes(16)) == ((), False, ())


def test_progress_reports_truncated_lots(
    chain: SupplyHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    given(chain)
    chain.submit("manufacturer-admin", recall(PRODUCT))
    monkeypatch.setattr(recalled, "LOTS_READ_MAX", 2)
    assert progress_of(chain.state, RECALL)[1]
