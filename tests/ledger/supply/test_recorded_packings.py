"""Following rejected packings misses no patient, and other members cannot make it expensive."""

import cProfile
from collections.abc import Callable
from itertools import permutations

import pytest
from msgspec.structs import replace

from chain.types import HOUR_MS, MINUTE_MS
from ledger.schema.goods import SupplyCapture
from ledger.schema.supply_fields import RECALLED_MAX
from ledger.supply.queries.alerts import alerts
from ledger.supply.queries.recalled import dispensings
from testnet.goods.names import gtin
from tests.ledger.supply.harness import (
    COLD,
    RIVALS,
    TAG,
    SupplyHarness,
    groups,
    lot,
    pack,
    quantities,
)
from tests.ledger.supply.quality_harness import acknowledgment, recall, sold_to

MAKER, MEMBER = "manufacturer", "hospital"
CART = "urn:example:cart"
STRAY, RECALL = pack("stray", RIVALS), recall(lot("L9", RIVALS))


def listed(chain: SupplyHarness) -> tuple[int, int]:
    """Returns how many dispensings the recall lists, and the function calls that this takes."""
    with cProfile.Profile() as profile:
        page = dispensings(chain.state, RECALL.recall, MEMBER, 100)
    return len(page.dispensings), sum(each.callcount for each in profile.getstats())


@pytest.fixture
def chain() -> SupplyHarness:
    chain = SupplyHarness()
    assert chain.submit("rival-admin", RECALL).ok
    return chain


def load(chain: SupplyHarness, cart: str, numbers: range) -> None:
    """Puts totes on a cart, each with one accepted and one recorded packing."""
    assert chain.commission(MAKER, *(pack(str(it)) for it in numbers)).ok
    for number in numbers:
        tote = f"urn:example:tote:{number}"
        assert chain.pack(MAKER, tote, pack(str(number))).ok
        assert chain.pack(MAKER, tote, STRAY, binding=False).ok
        assert chain.pack(MAKER, cart, tote).ok


def test_totes_that_stay_elsewhere_cost_one_pass(chain: SupplyHarness) -> None:
    load(chain, CART, range(20))
    _, calls = listed(chain)
    load(chain, CART, range(20, 80))
    count, more_calls = listed(chain)
    assert count == 0
    assert more_calls <= 4 * calls


def test_a_member_that_only_records_costs_nothing(chain: SupplyHarness) -> None:
    _, calls = listed(chain)
    for number in range(50):
        assert chain.pack(MAKER, f"{CART}:{number}", STRAY, binding=False).ok
    assert listed(chain)[1] < 1.2 * calls


def test_a_crowded_cart_hides_no_other_patient(chain: SupplyHarness) -> None:
    costs = []
    for count, numbers in enumerate((range(1), range(1, 300), range(300, 900)), start=1):
        load(chain, cart := f"{CART}:{count}", numbers)
        sold_to(chain, MEMBER, cart)
        assert chain.dispense(MEMBER, cart).ok
        found, calls = listed(chain)
        assert found == count
        costs.append(calls)
    assert costs[2] < 2 * costs[1]


@pytest.mark.parametrize("parent", [pack("sold"), pack("unknown"), pack("invented")])
def test_a_wholesaler_cannot_turn_packs_into_kits(chain: SupplyHarness, parent: str) -> None:
    at_ms = chain.timestamp_ms
    chain.timestamp_ms += HOUR_MS  # A slightly wrong clock does not explain the backdating.
    assert chain.commission(MAKER, pack("sold")).ok
    sold_to(chain, "wholesaler", pack("sold"))
    assert chain.ship("wholesaler", MEMBER, pack("sold")).ok
    assert chain.dispense(MEMBER, pack("sold")).ok
    assert chain.dispense(MEMBER, pack("unknown"), binding=False).ok
    chain.pack("wholesaler", parent, STRAY, binding=False, was_refused=True, event_time_ms=at_ms)
    assert listed(chain)[0] == 0


def test_a_tote_is_followed_from_before_its_first_event(chain: SupplyHarness) -> None:
    assert chain.commission(MAKER, pack("a")).ok
    sold_to(chain, MEMBER, pack("a"))
    assert chain.pack("wholesaler", CART, STRAY, binding=False, was_refused=True).ok
    assert chain.pack(MEMBER, CART, pack("a")).ok
    assert chain.dispense(MEMBER, CART).ok
    assert listed(chain)[0] == 1


def test_a_declaration_ends_only_its_own_recording(chain: SupplyHarness) -> None:
    assert chain.commission(MAKER, pack("kit")).ok
    assert chain.commission("rival", STRAY).ok
    sold_to(chain, MAKER, STRAY, manufacturer="rival")
    fields = {"parent": pack("kit"), "event_time_ms": chain.timestamp_ms}
    first, accepted, last = (
        chain.event("aggregation", "ADD", "packing", [STRAY], binding=it, **fields)
        for it in (False, True, False)
    )
    assert chain.capture(MAKER, first).ok
    assert chain.capture(MAKER, accepted).ok
    assert chain.declare(MAKER, accepted).ok
    assert chain.capture(MAKER, last).ok
    sold_to(chain, MEMBER, pack("kit"))
    assert chain.dispense(MEMBER, pack("kit")).ok
    for recording, count in ((first, 1), (last, 0)):
        assert chain.declare(MAKER, recording).ok
        assert listed(chain)[0] == count


@pytest.mark.parametrize("kit_lot", ["K", None])
def test_a_late_kit_lists_only_its_own_patient(chain: SupplyHarness, kit_lot: str | None) -> None:
    kit, other, part = pack("kit"), pack("other"), pack("part", RIVALS)
    assert chain.commission("rival", part).ok
    assert chain.ship("rival", MAKER, part).ok
    dispensing = chain.event("object", "OBSERVE", "dispensing", [kit], tag=TAG)
    assert chain.capture(MEMBER, replace(dispensing, binding=False)).ok
    assert chain.submit(f"{MEMBER}-admin", acknowledgment()).ok
    assert chain.commission(MAKER, kit, other, lot=kit_lot).ok
    assert chain.pack(MAKER, kit, part).ok
    found = alerts(chain.state, MEMBER, chain.timestamp_ms, 99).alerts
    assert "recall.dispensed" in [each.kind for each in found]
    sold_to(chain, MEMBER, kit, other)
    assert chain.dispense(MEMBER, other).ok
    assert listed(chain)[0] == 1
    # Once the dispensing is accepted, the ledger knows that the part's lot is not recalled.
    assert chain.capture(MEMBER, dispensing).ok
    assert listed(chain)[0] == 0


@pytest.mark.parametrize("packer", ["wholesaler", "pharmacy"])
@pytest.mark.parametrize("binding", [True, False])
@pytest.mark.parametrize("outer", [pack("kit"), CART])
def test_only_a_holder_can_fill_another_makers_kit(
    chain: SupplyHarness, outer: str, binding: bool, packer: str
) -> None:
    kit, slow_ms = pack("kit"), chain.timestamp_ms - MINUTE_MS
    assert chain.commission(MAKER, kit).ok
    assert outer == kit or chain.pack(MAKER, outer, kit).ok
    assert chain.ship(MAKER, "wholesaler", outer).ok
    chain.observe("pharmacy", "inspecting", kit)
    assert chain.pack(packer, kit, STRAY, binding=False, event_time_ms=slow_ms).ok
    assert chain.ship("wholesaler", MEMBER, kit).ok
    assert chain.dispense(MEMBER, kit, binding=binding).ok
    assert listed(chain)[0] == (packer == "wholesaler")


@pytest.mark.parametrize("packer", [MAKER, "wholesaler"])
def test_an_unknown_kit_lists_only_its_own_patient(chain: SupplyHarness, packer: str) -> None:
    assert chain.pack(packer, pack("kit"), STRAY, binding=False).ok
    for each in ("kit", "other"):
        assert chain.dispense(MEMBER, pack(each), binding=False).ok
    assert listed(chain)[0] == 1


@pytest.mark.parametrize("member", ["wholesaler", "pharmacy"])
@pytest.mark.parametrize("is_by_lot", [False, True])
def test_an_outside_suppliers_mixture_is_followed(
    chain: SupplyHarness, is_by_lot: bool, member: str
) -> None:
    bag, batch = "01/00614141123452/21/1", "01/00614141123452/10/L1"
    assert chain.commission("wholesaler", bag, vouched=True).ok
    used = quantities((lot("L8", RIVALS), 1, 0, "KGM"), (lot("L9", RIVALS), 1, 0, ""))
    mixing = chain.event("transformation", None, "other", quantities=used, outputs=groups([bag]))
    if is_by_lot:
        mixing = replace(mixing, outputs=(), output_quantities=quantities((batch, 1, 0, "")))
    assert chain.capture(member, replace(mixing, binding=False)).ok
    assert chain.ship("wholesaler", MEMBER, bag).ok
    assert chain.dispense(MEMBER, bag).ok
    assert listed(chain)[0] == (member == "wholesaler")


def test_a_consumed_kit_still_reaches_its_rejected_mixture(chain: SupplyHarness) -> None:
    kit, part = pack("kit"), pack("part", RIVALS)
    first, second = (
        chain.event("transformation", None, "other", [kit], outputs=groups([it]))
        for it in ("urn:bag:1", "urn:bag:2")
    )
    assert chain.capture(MEMBER, replace(first, binding=False)).ok
    assert chain.dispense(MEMBER, "urn:bag:1", binding=False).ok
    assert chain.commission("rival", part).ok
    assert chain.ship("rival", MAKER, part).ok
    assert chain.commission(MAKER, kit).ok
    assert chain.pack(MAKER, kit, part).ok
    sold_to(chain, MEMBER, kit)
    assert chain.capture(MEMBER, replace(second, event_time_ms=chain.timestamp_ms)).ok
    assert listed(chain)[0] == 1


def test_a_mixture_with_too_many_lots_to_link_is_followed(chain: SupplyHarness) -> None:
    used = quantities(*((lot(f"R{it}", RIVALS), 1, 0, "") for it in range(20)))
    made = quantities(*((lot(f"L{it}"), 1, 0, "") for it in range(20)))
    mixing = chain.event("transformation", None, "x", quantities=used, output_quantities=made)
    assert chain.capture(MAKER, replace(mixing, binding=False)).ok
    assert chain.commission(MAKER, pack("a")).ok
    sold_to(chain, MEMBER, pack("a"))
    assert chain.dispense(MEMBER, pack("a")).ok
    assert listed(chain)[0] == 1


@pytest.mark.parametrize("source", [STRAY, pack("kit")])
def test_the_last_link_to_a_patient_renews_the_alert(source: str) -> None:
    for order in permutations(range(4)):
        chain = SupplyHarness()
        assert chain.submit("rival-admin", RECALL).ok
        first, second = (quantities((lot(it), 1, 0, "")) for it in "AB")
        links = [
            chain.event("aggregation", "ADD", "packing", [STRAY], parent=pack("kit")),
            chain.event("transformation", None, "x", [source], output_quantities=first),
            chain.event("transformation", None, "x", quantities=first, output_quantities=second),
            chain.event("object", "OBSERVE", "dispensing", quantities=second, tag=TAG),
        ]
        assert chain.commission(MAKER, pack("kit")).ok
        assert chain.commission(MAKER, quantities=(*first, *second), lot=None).ok
        for link in (links[it] for it in order):
            assert chain.submit(f"{MEMBER}-admin", acknowledgment()).ok
            assert not alerts(chain.state, MEMBER, chain.timestamp_ms, 9).alerts
            before, _ = listed(chain)
            assert chain.capture(MEMBER if link.tag else MAKER, replace(link, binding=False)).ok
            found = alerts(chain.state, MEMBER, chain.timestamp_ms, 9).alerts
            if listed(chain)[0] > before:
                assert [it.kind for it in found] == ["recall.dispensed"], order
        assert listed(chain)[0]


def products_made_from_each_other(chain: SupplyHarness, size: int) -> None:
    """Each product has its own recall, and one of the many outputs reaches a patient."""
    products = [gtin(20_000 + it) for it in range(size)]
    for it in products:
        assert chain.commission("wholesaler", pack("own", it), vouched=True).ok
        assert chain.submit("wholesaler-admin", recall(lot("L1", it), name=it)).ok
    made = [pack(name, it) for it in products for name in ("own", *"abcdefgh")]
    used = [STRAY, *(pack("stray", it) for it in products)]
    mixing = chain.event("transformation", None, "x", used, outputs=groups([pack("kit"), *made]))
    assert chain.capture("wholesaler", replace(mixing, binding=False)).ok


def kits_recorded_again_and_again(chain: SupplyHarness, size: int, part: str = STRAY) -> None:
    """Two members move the same kit through kits of many products, which then hold each other."""
    for number in range(size):
        outer = pack("outer", product := gtin(20_000 + number))
        assert chain.commission("wholesaler", outer, vouched=True).ok
        for member in ("wholesaler", "pharmacy"):
            assert chain.pack(member, outer, pack("kit"), binding=False).ok
            assert chain.pack(
                member, pack("kit"), part, outer, pack("x", product), binding=False
            ).ok


def packs_used_in_bulk(chain: SupplyHarness, size: int) -> None:
    """The recalled packs share their links, which are too many for the recall to mark at once."""
    packs = [pack(str(it), RIVALS) for it in range(4 * size)]
    assert chain.commission("rival", *packs).ok
    for start in range(0, len(packs), 20):
        made = quantities(*((lot(f"{start}-{it}", RIVALS), 1, 0, "") for it in range(20)))
        mixing = chain.event(
            "transformation", None, "x", packs[start : start + 20], output_quantities=made
        )
        assert chain.capture("rival", mixing).ok
    for start in range(0, len(packs), 20):
        assert chain.submit("rival-admin", recall(*sorted(packs[start : start + 20]))).ok
    assert chain.pack(MAKER, pack("kit"), STRAY, binding=False).ok


@pytest.mark.parametrize(
    "record", [products_made_from_each_other, kits_recorded_again_and_again, packs_used_in_bulk]
)
def test_work_is_linear_in_what_was_recorded(record: Callable[[SupplyHarness, int], None]) -> None:
    costs = []
    for size in (10, 40):
        chain = SupplyHarness()
        assert chain.submit("rival-admin", RECALL).ok
        record(chain, size)
        assert chain.dispense(MEMBER, pack("kit"), binding=False).ok
        count, calls = listed(chain)
        assert count == 1
        with cProfile.Profile() as profile:
            alerts(chain.state, MEMBER, chain.timestamp_ms, 99)
        costs.append((calls, sum(each.callcount for each in profile.getstats())))
    # Until the steps run out, each product's recall retraces the routes that they share.
    growth = 5.5 if record is products_made_from_each_other else 4.5
    for small, large, most in zip(*costs, (4.5, growth), strict=True):
        assert large < most * small


@pytest.mark.parametrize(("size", "patients"), [(10, 1), (100, 2)])
def test_a_query_out_of_steps_lists_more_patients(size: int, patients: int) -> None:
    """The steps grow with the square of `size`, and reach `STEPS_MAX` at about 90."""
    chain = SupplyHarness()
    kits_recorded_again_and_again(chain, size, pack("stray", COLD))
    assert chain.pack(MAKER, pack("other"), pack("part", gtin(30_000)), binding=False).ok
    assert chain.pack(MAKER, CART, STRAY, binding=False, was_refused=True).ok
    lots = [lot("L9", RIVALS), *(lot("L9", gtin(20_000 + it)) for it in range(size))]
    for start in range(0, len(lots), RECALLED_MAX):
        assert chain.submit("regulator-admin", recall(*lots[start : start + RECALLED_MAX])).ok
    for name in ("kit", "other"):
        assert chain.dispense(MEMBER, pack(name), binding=False).ok
    rows = dispensings(chain.state, RECALL.recall, MEMBER, 1_000).dispensings
    assert len({it.number for it in rows}) == patients
    assert f"01/{RIVALS}" not in {it.lot for it in rows}  # Its cart reaches no patient.


KIT_PACKINGS = {
    "accepted": "kit part",
    "rejected": "kit part?",
    "late": "kit part<",
    "in a pouch": "pouch part, kit pouch",
    "late in a pouch": "kit pouch, pouch part<",
    "rejected in a pouch": "pouch part?, kit pouch",
    "in a rejected pouch": "pouch part, kit pouch?",
    "rejected in a rejected pouch": "pouch part?, kit pouch?",
    "in a tray": "tray part, kit tray",
    "late in a tray": "kit tray, tray part<",
    "rejected in a tray": "tray part?, kit tray",
    "in a rejected tray": "tray part, kit tray?",
}
"""Containers with their contents. `?` marks a recording, and `<` what happened before the rest."""


@pytest.mark.parametrize("is_by_lot", [False, True])
@pytest.mark.parametrize("packer", [MAKER, "wholesaler", MEMBER])
@pytest.mark.parametrize("name", KIT_PACKINGS)
def test_a_kit_lists_its_patient_however_it_was_packed(
    name: str, packer: str, is_by_lot: bool
) -> None:
    chain, part, spare = SupplyHarness(), pack("part", RIVALS), pack("spare", COLD)
    names = {"kit": pack("kit"), "pouch": CART, "tray": pack("tray", COLD), "part": part}
    kits = [names["kit"], pack("other"), pack("unrelated")]
    assert chain.commission("rival", part).ok
    sold_to(chain, MAKER, part, manufacturer="rival")
    assert chain.commission(MAKER, *kits[:2], names["tray"], spare, lot="K").ok
    assert chain.commission(MAKER, kits[2], lot="U").ok
    if packer != MAKER:
        sold_to(chain, packer, *kits, names["tray"], part, spare)
    assert chain.pack(packer, CART, spare).ok
    early_ms, packings = chain.timestamp_ms, list[SupplyCapture]()
    for at_ms, text in enumerate(KIT_PACKINGS[name].split(", "), early_ms + 1):
        parent, child = (names[it] for it in text.rstrip("?<").split())
        fields = {"binding": "?" not in text, "event_time_ms": early_ms if "<" in text else at_ms}
        packings += [chain.event("aggregation", "ADD", "packing", [child], parent=parent, **fields)]
    chain.timestamp_ms += MINUTE_MS
    is_late = "<" in KIT_PACKINGS[name]
    assert all(chain.capture(packer, it).ok for it in packings[: len(packings) - is_late])
    if packer != MEMBER:
        sold_to(chain, MEMBER, *kits, manufacturer=packer)
    given = {"quantities": quantities((lot("K"), 1, 0, ""))} if is_by_lot else {}
    assert chain.dispense(MEMBER, *kits[: not is_by_lot], **given).ok
    assert chain.dispense(MEMBER, kits[1]).ok
    assert chain.dispense(MEMBER, quantities=quantities((lot("U"), 1, 0, ""))).ok
    assert chain.submit("rival-admin", recall(lot("L1", RIVALS))).ok
    if is_late:
        assert chain.submit(f"{MEMBER}-admin", acknowledgment()).ok
        assert chain.capture(packer, packings[-1]).ok
    assert len({it.number for it in dispensings(chain.state, RECALL.recall, MEMBER, 9)[0]}) == 1
    found = alerts(chain.state, MEMBER, chain.timestamp_ms, 99).alerts
    assert "recall.dispensed" in [it.kind for it in found]


@pytest.mark.parametrize("packer", [MAKER, "wholesaler"])
def test_an_unknown_kit_may_be_of_any_lot(chain: SupplyHarness, packer: str) -> None:
    assert chain.commission(MAKER, pack("other")).ok
    assert chain.pack(packer, pack("kit"), STRAY, binding=False).ok
    for name in ("L1", "unknown"):
        given = quantities((lot(name), 1, 0, ""))
        assert chain.dispense(MEMBER, quantities=given, binding=False).ok
    assert listed(chain)[0] == 2 * (packer == MAKER)
