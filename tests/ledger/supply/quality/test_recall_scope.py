"""Recalls of serial numbers and packaging levels, and what recorded transformations add."""

from itertools import permutations
from typing import Any

import pytest
from msgspec.structs import replace

from chain.types import DAY_MS
from ledger.schema.goods import EXPORT, HOLDING, SupplyCapture
from ledger.schema.quality import RECALL_OVERFLOW
from ledger.schema.supply_fields import LotFacts
from ledger.state import decoded
from ledger.supply.naming import packaging_levels
from ledger.supply.outcomes import outcomes_of
from ledger.supply.queries import recalled
from ledger.supply.queries.alerts import alerts
from ledger.supply.queries.evidence import evidence_in
from ledger.supply.queries.recalled import dispensings, progress_of
from ledger.supply.queries.summaries import item_summary
from tests.ledger.supply.harness import RIVALS, SupplyHarness, groups, lot, pack, quantities
from tests.ledger.supply.quality_harness import (
    CASE,
    RECALL,
    acknowledgment,
    closing,
    pieces,
    recall,
    sold_to,
)

PACKS = [pack(str(number)) for number in range(4)]
BAG, MAKER = "urn:example:bag:1", "manufacturer-admin"


@pytest.fixture
def chain() -> SupplyHarness:
    made = SupplyHarness()
    assert made.commission("manufacturer", *PACKS).ok
    assert made.pack("manufacturer", CASE, *PACKS[:2]).ok
    sold_to(made, "hospital", CASE, *PACKS[2:])
    return made


def kinds(chain: SupplyHarness, member: str = "hospital") -> set[str]:
    return {each.kind for each in alerts(chain.state, member, chain.timestamp_ms, 100).alerts}


def mixing(chain: SupplyHarness, source: str, *outputs: str, **fields: Any) -> SupplyCapture:
    return chain.event("transformation", None, "other", [source], outputs=groups(outputs), **fields)


def test_a_serial_number_is_blocked_alone_until_all_recalls_are_lifted(
    chain: SupplyHarness,
) -> None:
    assert chain.submit("rival-admin", recall(PACKS[0])).code == "recall.not_permitted"
    assert chain.submit(MAKER, recall(PACKS[0], pack("later"))).ok
    assert chain.submit(MAKER, recall(PACKS[0], name="second")).ok
    assert [(it.organization, it.held) for it in progress_of(chain.state, RECALL).progress] == [
        ("hospital", pieces(1))
    ]
    assert "recall.held" in kinds(chain)
    assert chain.dispense("hospital", CASE).code == "supply.held_inside"
    assert chain.dispense("hospital", PACKS[1]).ok
    assert chain.commission("manufacturer", pack("later")).ok
    assert chain.ship("manufacturer", "hospital", pack("later")).code == "supply.recalled"
    for name in ("recall", "second"):
        assert chain.dispense("hospital", PACKS[0]).code == "supply.recalled"
        assert chain.submit(MAKER, closing(name, lift=True)).ok
    assert chain.dispense("hospital", CASE).ok


@pytest.mark.parametrize("binding", [True, False])
def test_a_serial_number_is_found_in_a_sold_case(chain: SupplyHarness, binding: bool) -> None:
    assert chain.ship("hospital", None, CASE, binding=binding).ok
    assert chain.ship("hospital", None, PACKS[2], binding=binding).ok
    assert chain.submit(MAKER, recall(PACKS[0])).ok
    (sale,) = dispensings(chain.state, RECALL, "hospital", 9, index=EXPORT).dispensings
    assert (sale.lot, sale.pieces) == (PACKS[0], 1)


def test_only_its_author_extends_an_open_recall(chain: SupplyHarness) -> None:
    assert chain.submit(MAKER, recall(lot("L0"))).ok
    assert not chain.submit("rival-admin", recall(lot("R", RIVALS))).ok
    assert chain.submit(MAKER, recall(lot("R", RIVALS))).code == "recall.not_permitted"
    assert chain.submit(MAKER, recall(lot("L0"), lot())).ok
    assert chain.dispense("hospital", PACKS[2]).code == "supply.recalled"
    assert chain.submit(MAKER, closing()).ok
    assert chain.submit(MAKER, recall(lot("L2"))).code == "recall.closed"


def test_patients_who_turn_up_after_an_acknowledgment_raise_an_alert(chain: SupplyHarness) -> None:
    assert chain.dispense("hospital", PACKS[2]).ok
    assert chain.submit(MAKER, recall(lot("L0"))).ok
    for news in (
        lambda: chain.submit(MAKER, recall(lot())),
        lambda: chain.dispense("hospital", PACKS[3], binding=False),
    ):
        assert chain.submit("hospital-admin", acknowledgment()).ok
        assert "recall.dispensed" not in kinds(chain)
        assert news().ok
        assert "recall.dispensed" in kinds(chain)


@pytest.mark.parametrize("suffix", ["", "/10/L1"])
@pytest.mark.parametrize("is_late", [False, True])
@pytest.mark.parametrize("opener", ["regulator-admin", "wholesaler-admin"])
def test_sealed_cases_are_recalled_with_their_packs(
    chain: SupplyHarness, suffix: str, is_late: bool, opener: str
) -> None:
    each, cases, *_ = packaging_levels("01/00614141123452")
    assert chain.commission("wholesaler", f"{each}/21/1", vouched=True).ok
    assert chain.commission("wholesaler", f"{each}/21/2", lot=None, vouched=True).ok
    assert not is_late or chain.submit(opener, recall(each + suffix, outcomes=False)).ok
    assert chain.commission("wholesaler", f"{cases}/21/1", vouched=True).ok
    assert chain.commission("wholesaler", f"{cases}/21/2", lot="L2", vouched=True).ok
    assert chain.commission("pharmacy", f"{cases}/21/3", vouched=True).ok
    assert is_late or chain.submit(opener, recall(each + suffix, outcomes=False)).ok
    assert chain.ship("wholesaler", "hospital", f"{cases}/21/1").code == "supply.recalled"
    assert chain.ship("wholesaler", "hospital", f"{cases}/21/2").ok == bool(suffix)
    assert "recall.held" in kinds(chain, "pharmacy")
    assert chain.dispense("pharmacy", f"{cases}/21/3").ok == (opener == "wholesaler-admin")


@pytest.mark.parametrize("is_open", [False, True])
@pytest.mark.parametrize("member", ["hospital", "rival"])
def test_a_recording_reaches_only_the_members_own_outputs(
    chain: SupplyHarness, member: str, is_open: bool
) -> None:
    bad, opening = pack("bad", RIVALS), recall(lot("L1", RIVALS))
    assert chain.commission("rival", bad).ok
    assert chain.capture("hospital", mixing(chain, PACKS[2], BAG)).ok
    assert not is_open or chain.submit("rival-admin", opening).ok
    amounts, next_bag = quantities((lot(), 1, 0, "")), "urn:example:bag:2"
    event = mixing(chain, bad, BAG, next_bag, PACKS[3], binding=False, output_quantities=amounts)
    assert chain.capture(member, event).ok
    assert is_open or chain.submit("rival-admin", opening).ok
    assert chain.dispense("hospital", PACKS[3]).ok
    assert chain.capture("hospital", mixing(chain, PACKS[2], next_bag)).ok
    assert chain.dispense("hospital", next_bag, despite_hold=member == "hospital").ok
    assert chain.dispense("hospital", BAG).ok == (member == "rival")
    # The hospital's own word blocks both bags, and lists the patients of the next bag and the pack.
    listed = dispensings(chain.state, RECALL, "hospital", 9).dispensings
    cautions = [("refused",), ("lot_unknown",), ("refused", "lot_unknown")]
    assert [it.cautions for it in listed] == (cautions if member == "hospital" else [])


def test_recordings_cannot_use_up_a_manufacturers_recalls(chain: SupplyHarness) -> None:
    assert chain.capture("rival", mixing(chain, PACKS[0], BAG, binding=False)).ok
    for number in range(10):
        source = pack(f"x{number}")
        assert chain.capture("rival", mixing(chain, source, BAG, binding=False)).ok
        assert chain.submit(MAKER, recall(source, name=str(number))).ok


def test_a_recording_and_a_second_use_can_be_reversed(chain: SupplyHarness) -> None:
    first, second = mixing(chain, PACKS[2], BAG), mixing(chain, PACKS[2], "urn:example:bag:2")
    recording = mixing(chain, PACKS[3], BAG, binding=False)
    assert all(chain.capture("hospital", each).ok for each in (first, second, recording))
    assert not chain.capture("pharmacy", mixing(chain, PACKS[2], "urn:example:bag:3")).ok
    assert all(chain.declare("hospital", each).ok for each in (second, recording))
    assert chain.custody(PACKS[2]).status == "consumed"
    assert chain.submit(MAKER, recall(PACKS[3])).ok
    assert chain.dispense("hospital", BAG).ok
    assert chain.submit(MAKER, recall(PACKS[2])).ok
    third = mixing(chain, PACKS[2], "urn:example:bag:3")
    assert chain.capture("hospital", third).code == "supply.recalled"


def test_a_recording_reaches_outputs_that_are_commissioned_later(chain: SupplyHarness) -> None:
    output = pack("1", RIVALS)
    event = mixing(chain, PACKS[2], output, binding=False, lot=LotFacts("L1", None))
    assert chain.capture("rival", event).ok
    assert chain.commission("rival", output).ok
    assert chain.submit(MAKER, recall(lot())).ok
    assert chain.ship("rival", "hospital", output).code == "supply.recalled"


def test_an_additive_named_by_lot_leaves_the_stock(chain: SupplyHarness) -> None:
    assert chain.commission("rival", pack("1", RIVALS), pack("2", RIVALS)).ok
    sold_to(chain, "hospital", pack("1", RIVALS), pack("2", RIVALS), manufacturer="rival")
    additive = lot("L1", RIVALS)
    first, second = (
        mixing(chain, PACKS[2], BAG, quantities=quantities((additive, 1, 0, ""))) for _ in range(2)
    )
    assert chain.capture("hospital", first).ok
    assert chain.declare("hospital", first).ok
    assert chain.capture("hospital", second).ok
    holding = HOLDING.get(decoded(chain.state), additive, "hospital")
    assert holding is not None
    assert holding.unnamed == 1
    assert chain.submit("rival-admin", recall(additive)).ok
    assert chain.dispense("hospital", BAG).code == "supply.recalled"


@pytest.mark.parametrize("serials", [["x" * 139], [f"b{number}" for number in range(300)]])
def test_packs_without_their_own_links_are_followed(
    chain: SupplyHarness, serials: list[str]
) -> None:
    packs = [pack(each) for each in serials]
    assert chain.commission("manufacturer", *packs).ok
    fields = {"outputs": groups([BAG]), "transformation": bytes(32)}
    assert chain.capture(
        "manufacturer", chain.event("transformation", None, "x", packs, **fields)
    ).ok
    assert not list(outcomes_of(decoded(chain.state), packs[0]))
    assert chain.submit(MAKER, recall(packs[0])).ok
    assert chain.ship("manufacturer", "hospital", BAG).code == "supply.recalled"


def test_a_vial_is_shared_for_four_weeks_after_its_first_use(chain: SupplyHarness) -> None:
    for days, code in ((0, "ok"), (27, "ok"), (2, "supply.final")):
        chain.timestamp_ms += days * DAY_MS
        assert chain.capture("hospital", mixing(chain, PACKS[2], f"{BAG}{days}")).code == code


@pytest.mark.parametrize("is_filled", [False, True])
@pytest.mark.parametrize("days", [(1, 2, 90), (90, 89, 1)])
def test_a_manufacturer_draws_from_one_drum_for_months(
    chain: SupplyHarness, days: tuple[int, ...], is_filled: bool
) -> None:
    drum, start_ms = "urn:example:drum:1" if is_filled else pack("drum"), chain.timestamp_ms
    powder = quantities((lot(), 9, 0, "KGM"))
    assert chain.commission("manufacturer", pack("drum"), quantities=powder).ok
    if is_filled:
        assert chain.pack("manufacturer", drum, quantities=powder).ok
    sold_to(chain, "rival", drum)
    chain.timestamp_ms += 90 * DAY_MS
    for day in days:
        batch = mixing(chain, drum, f"{BAG}{day}", event_time_ms=start_ms + day * DAY_MS)
        assert chain.capture("rival", batch).ok
    assert chain.capture("manufacturer", mixing(chain, drum, BAG)).code == "supply.final"
    assert chain.submit(MAKER, recall(lot() if is_filled else drum)).ok
    assert not chain.capture("rival", mixing(chain, drum, BAG)).ok
    for day in days:
        assert chain.ship("rival", "hospital", f"{BAG}{day}").code == "supply.recalled"


@pytest.mark.parametrize("days", [-1, 0, 1])
def test_another_member_cannot_draw_from_an_opened_vial(chain: SupplyHarness, days: int) -> None:
    chain.timestamp_ms += 2 * DAY_MS
    assert chain.capture("hospital", mixing(chain, PACKS[2], BAG)).ok
    at_ms = chain.timestamp_ms + days * DAY_MS
    chain.timestamp_ms += DAY_MS
    clone = replace(mixing(chain, PACKS[2], f"{BAG}0"), event_time_ms=at_ms)
    result = chain.capture("pharmacy", clone)
    assert list(evidence_in({0: clone}, result)) == [("rejected.not_free", (PACKS[2],))]


def test_an_invented_pack_does_not_block_what_others_made_of_its_lot(chain: SupplyHarness) -> None:
    product, box = "01/00614141123452", "urn:example:box:1"
    genuine, invented = f"{product}/21/1", f"{product}/21/2"
    assert chain.commission("hospital", genuine, vouched=True).ok
    additive = quantities((f"{product}/10/L1", 1, 0, ""))
    assert chain.capture("hospital", mixing(chain, PACKS[2], BAG, quantities=additive)).ok
    assert chain.commission("wholesaler", invented, vouched=True).ok
    assert chain.pack("wholesaler", box, invented).ok
    assert chain.capture("wholesaler", mixing(chain, box, "urn:example:bag:2")).ok
    assert chain.submit("wholesaler-admin", recall(invented)).ok
    assert "recall.held" in kinds(chain)
    assert chain.dispense("hospital", BAG).ok


@pytest.mark.parametrize("last", list(permutations((8, 9, 10))))
def test_derived_goods_are_blocked_until_the_last_of_many_recalls_is_lifted(
    chain: SupplyHarness, last: tuple[int, ...]
) -> None:
    later = "urn:example:bag:2"
    assert chain.capture("hospital", mixing(chain, PACKS[2], BAG)).ok
    assert chain.capture("hospital", mixing(chain, PACKS[3], later)).ok
    for number in range(11):
        source = pack(f"x{number}")
        assert chain.capture("hospital", mixing(chain, source, BAG, binding=False)).ok
        assert chain.submit(MAKER, recall(source, name=str(number))).ok
    assert chain.capture("hospital", mixing(chain, BAG, later, binding=False)).ok
    for number in (*range(8), *last):
        for bag in (BAG, later):
            assert chain.dispense("hospital", bag).code == "supply.recalled"
            summary = item_summary(chain.state, bag, chain.timestamp_ms)
            assert summary is not None
            assert {each.hold for each in summary.reasons} == {"recalled"}
        assert chain.submit(MAKER, closing(str(number), lift=True)).ok
    assert chain.dispense("hospital", BAG, later).ok


def test_a_recall_that_was_not_passed_on_finds_its_goods_and_patients(chain: SupplyHarness) -> None:
    given, kept = f"{BAG}0", f"{BAG}1"
    assert chain.capture("hospital", mixing(chain, PACKS[2], BAG)).ok
    assert chain.capture("hospital", mixing(chain, PACKS[3], given, kept)).ok
    assert chain.dispense("hospital", given).ok
    for name in (*map(str, range(16)), "recall"):
        source = pack(f"x{name}")
        assert chain.capture("hospital", mixing(chain, source, BAG, binding=False)).ok
        assert chain.submit(MAKER, recall(source, name=name)).ok
    assert chain.capture("hospital", mixing(chain, BAG, given, binding=False)).ok
    assert len(dispensings(chain.state, RECALL, "hospital", 9).dispensings) == 1
    assert [it.held for it in progress_of(chain.state, RECALL).progress] == [pieces(2)]


def test_a_vouchers_ninth_recall_blocks_only_its_own_goods(chain: SupplyHarness) -> None:
    product = "01/00614141123452"
    ours, theirs, source = f"{product}/21/1", f"{product}/21/2", "01/00614141999996/10/L1"
    assert chain.commission("hospital", ours, vouched=True).ok
    for number, member in enumerate(("hospital", "pharmacy")):
        assert chain.commission(member, f"01/00614141999996/21/{number}", vouched=True).ok
    assert chain.capture("pharmacy", mixing(chain, "01/00614141999996/21/1", BAG)).ok
    assert chain.commission("pharmacy", theirs, vouched=True).ok
    assert chain.capture("pharmacy", mixing(chain, theirs, BAG, binding=False)).ok
    for number in range(8):
        assert chain.submit("hospital-admin", recall(source, name=str(number))).ok
    assert chain.submit("hospital-admin", recall(f"{product}/10/L1")).ok
    assert any(chain.state.scan(RECALL_OVERFLOW.prefix))
    assert chain.dispense("pharmacy", BAG).ok
    assert chain.submit("hospital-admin", closing(lift=True)).ok
    assert not any(chain.state.scan(RECALL_OVERFLOW.prefix))


@pytest.mark.parametrize("member", ["rival", "hospital"])
def test_the_second_use_of_a_bin_waits_for_its_refill(chain: SupplyHarness, member: str) -> None:
    bin_name, story = "urn:example:bin:1", []
    for name in "AB":
        assert chain.commission("manufacturer", pack(name), lot=name).ok
        sold_to(chain, member, pack(name))
        story.append(chain.event("aggregation", "ADD", "packing", [pack(name)], parent=bin_name))
        chain.timestamp_ms += 1
        story.append(mixing(chain, bin_name, BAG + name, may_wait=True))
    codes = [chain.capture(member, story[index]).code for index in (0, 1, 3, 2, 3)]
    assert codes == ["ok", "ok", "supply.final", "ok", "ok"]
    assert chain.submit(MAKER, recall(lot("B"))).ok
    assert chain.ship(member, "pharmacy", f"{BAG}B").code == "supply.recalled"


@pytest.mark.parametrize("source", [PACKS[0], pack("unknown")])
def test_a_flood_of_recorded_lots_hides_no_stock_or_patient(
    chain: SupplyHarness, monkeypatch: pytest.MonkeyPatch, source: str
) -> None:
    monkeypatch.setattr(recalled, "LOTS_READ_MAX", 100)
    assert chain.capture("hospital", mixing(chain, PACKS[2], BAG, f"{BAG}0")).ok
    assert chain.ship("hospital", "pharmacy", BAG, f"{BAG}0").ok
    assert chain.receive("pharmacy", BAG, f"{BAG}0").ok
    assert chain.dispense("pharmacy", BAG).ok
    for number in range(5):
        lots = quantities(*((lot(f"{number}-{it}", RIVALS), 1, 0, "") for it in range(60)))
        flood = mixing(chain, source, binding=False, output_quantities=lots)
        assert chain.capture("rival", flood).ok
    for _ in range(2):  # The first action cannot follow all links.
        chain.submit(MAKER, recall(lot()))
        assert kinds(chain, "pharmacy") == {"recall.held", "recall.dispensed"}
        overview = progress_of(chain.state, RECALL)
        assert not overview.cut
        assert overview.progress[-1][:4] == ("pharmacy", pieces(1), pieces(1), 1)
