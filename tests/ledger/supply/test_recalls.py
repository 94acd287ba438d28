"""A recall lists its goods, and members answer it (invariant 14 of docs/internals/ledger.md)."""

from typing import Any

import pytest
from msgspec.structs import replace

from chain.block import OK
from chain.errors import InvalidMessage
from chain.genesis import Parameters
from ledger.schema.goods import ProductRegister, Recalled, RegisterAssign
from ledger.schema.quality import RECALL as RECALLS
from ledger.schema.quality import RECALL_COVERED, Ahead, CoveredEntry, RecallEntry, RecallMatch
from ledger.schema.supply_fields import RECALLS_MAX
from ledger.supply import lookups
from ledger.supply.naming import gtin_of, packaging_levels
from ledger.supply.recalls import NAMED_MAX, RECALLS_PER_MEMBER_MAX
from tests.ledger.supply.harness import COLD, GTIN, SupplyHarness, lot, pack
from tests.ledger.supply.quality_harness import (
    CASE,
    PRODUCT,
    RECALL,
    acknowledgment,
    closing,
    recall,
)

OUTSIDE = "04012345000016"
CASES = gtin_of(packaging_levels(PRODUCT)[1])
"""The GTIN of the cases of `PRODUCT`."""


def entry_of(chain: SupplyHarness) -> RecallEntry:
    entry = lookups.recall(chain.state, RECALL)
    assert entry is not None
    return entry


def listed(chain: SupplyHarness) -> list[str]:
    return [row.item_class for row in lookups.covered(chain.state, RECALL)]


def overwrite(chain: SupplyHarness, **fields: Any) -> None:
    entry = replace(entry_of(chain), **fields)
    chain.change(lambda state: RECALLS.put(state, RECALL, entry=entry))


@pytest.mark.parametrize(
    ("who", "name", "code"),
    [
        ("manufacturer", lot(), "ok"),
        ("manufacturer", pack("1"), "ok"),
        ("regulator", PRODUCT, "ok"),
        ("pharmacy", lot("L1", OUTSIDE), "ok"),
        ("rival", lot(), "recall.not_permitted"),
        ("hospital", PRODUCT, "recall.not_permitted"),
        ("regulator", f"{PRODUCT}/22/variant", "supply.unknown_product"),
        ("regulator", CASE, "supply.unknown_product"),
        ("regulator", "01/04099999000011", "supply.unknown_product"),
    ],
)
def test_who_may_recall_what(chain: SupplyHarness, who: str, name: str, code: str) -> None:
    assert chain.commission("hospital", pack("1", OUTSIDE), vouched=True) == OK
    assert chain.submit(f"{who}-admin", recall(name)).code == code
    assert (listed(chain) == [name]) == (code == "ok")


def test_only_its_author_adds_goods_and_each_once(chain: SupplyHarness) -> None:
    assert chain.submit("manufacturer-admin", recall(lot("A"))) == OK
    assert chain.submit("manufacturer-admin", recall(lot("A"), lot("B"), recall_class="III")) == OK

    again = recall(lot("A"), lot("B"))
    assert chain.submit("manufacturer-admin", again).code == "recall.unchanged"
    assert chain.submit("regulator-admin", recall(lot("C"))).code == "recall.exists"
    entry = entry_of(chain)
    assert listed(chain) == [lot("A"), lot("B")]
    assert (entry.scope, entry.recall_class) == ((lot("A"),), "I")
    assert (entry.named, entry.covered) == (2, 2)


def test_recall_has_a_bounded_number_of_names(chain: SupplyHarness) -> None:
    assert chain.submit("manufacturer-admin", recall(lot("A"))) == OK
    overwrite(chain, named=NAMED_MAX - 1)
    assert chain.submit("manufacturer-admin", recall(lot("B"))) == OK
    assert chain.submit("manufacturer-admin", recall(lot("C"))).code == "recall.too_many"


def test_one_member_cannot_fill_a_products_list_of_recalls(chain: SupplyHarness) -> None:
    for number in range(RECALLS_PER_MEMBER_MAX):
        assert chain.submit("manufacturer-admin", recall(PRODUCT, name=f"r{number}")) == OK
    assert chain.submit("manufacturer-admin", recall(PRODUCT)).code == "recall.too_many"
    assert chain.submit("regulator-admin", recall(PRODUCT, name="ordered")) == OK

    assert chain.submit("manufacturer-admin", closing("r0", lift=True), recall(PRODUCT)) == OK

    product = lookups.product(chain.state, GTIN)
    assert product is not None
    assert len(product.recalls) == RECALLS_PER_MEMBER_MAX + 1
    assert product.recalls[-1] == Recalled(RECALL, None)


def test_products_list_of_recalls_is_bounded() -> None:
    importers = [f"importer-{number}" for number in range(RECALLS_MAX // RECALLS_PER_MEMBER_MAX)]
    chain = SupplyHarness(more=dict.fromkeys(importers, "wholesaler"))
    product = f"01/{OUTSIDE}"
    assert chain.commission("hospital", pack("1", OUTSIDE), vouched=True) == OK
    for number, importer in enumerate(importers * RECALLS_PER_MEMBER_MAX):
        assert chain.submit(f"{importer}-admin", recall(product, name=f"r{number}")) == OK

    assert chain.submit("regulator-admin", recall(product)).code == "recall.too_many"
    assert chain.submit("regulator-admin", closing("r0", lift=True), recall(product)) == OK


def test_packs_are_recalled_although_only_their_cases_were_taken_in(chain: SupplyHarness) -> None:
    cases = gtin_of(packaging_levels(f"01/{OUTSIDE}")[1])
    assert chain.commission("hospital", pack("1", cases), vouched=True) == OK
    assert chain.submit("regulator-admin", recall(lot("L1", OUTSIDE))) == OK
    assert lookups.product(chain.state, OUTSIDE) == lookups.product(chain.state, cases)


def test_latest_acknowledgment_says_what_it_answered(chain: SupplyHarness) -> None:
    assert chain.submit("hospital-nurse", acknowledgment()).code == "recall.unknown"
    assert chain.submit("manufacturer-admin", recall(lot())) == OK
    assert chain.submit("hospital-nurse", acknowledgment(resolved=2)) == OK
    assert chain.dispense("hospital", pack("1")) == OK
    assert chain.submit("hospital-nurse", acknowledgment(resolved=3, notified=1)) == OK

    answers = dict(lookups.acknowledgments(chain.state, RECALL))
    answer = answers["hospital"]
    assert answer is not None
    assert (answer.resolved, answer.notified, answer.events, answer.covered) == (3, 1, 1, 1)
    assert answers["pharmacy"] is None


def test_an_answer_can_be_incomplete_from_version_3(chain: SupplyHarness) -> None:
    incomplete = replace(acknowledgment(), incomplete=True)
    assert chain.submit("manufacturer-admin", recall(lot())) == OK
    assert chain.submit("hospital-nurse", incomplete) == OK
    assert dict(lookups.acknowledgments(chain.state, RECALL))["hospital"].incomplete

    earlier = SupplyHarness(Parameters(rules_version=2))
    assert earlier.submit("manufacturer-admin", recall(lot())) == OK
    assert earlier.submit("hospital-nurse", acknowledgment()) == OK
    # The web app explains this code.
    with pytest.raises(InvalidMessage, match=r"codec\.wrong_type"):
        earlier.submit("hospital-nurse", incomplete)


def test_a_match_is_accepted_once_between_answers(chain: SupplyHarness) -> None:
    match = RecallMatch(RECALL)
    for sender, actions, code in (
        ("hospital-service", [match], "recall.unknown"),
        ("manufacturer-admin", [recall(lot())], "ok"),
        ("hospital-nurse", [match], "sender.wrong_kind"),
        ("hospital-admin", [match], "sender.wrong_kind"),
        ("hospital-service", [match], "ok"),
        ("hospital-service", [match], "recall.awaited"),
        ("pharmacy-service", [match], "ok"),
        ("hospital-nurse", [acknowledgment()], "ok"),
        ("pharmacy-service", [match], "recall.awaited"),
        # An answer in the block of a match does not answer it.
        ("hospital-service", [match, acknowledgment()], "ok"),
        ("hospital-service", [match], "recall.awaited"),
        ("hospital-nurse", [acknowledgment()], "ok"),
        ("manufacturer-admin", [closing()], "ok"),
        ("hospital-service", [match], "recall.closed"),
    ):
        assert chain.submit(sender, *actions).code == code, (sender, actions)


def test_closed_recall_can_only_be_lifted(chain: SupplyHarness) -> None:
    assert chain.submit("manufacturer-admin", recall(lot())) == OK
    for sender, action, code in (
        ("rival-admin", closing(), "recall.not_permitted"),
        ("manufacturer-admin", closing("other"), "recall.unknown"),
        ("manufacturer-admin", closing(), "ok"),
        ("manufacturer-admin", closing(), "recall.closed"),
        ("manufacturer-admin", recall(lot("L2")), "recall.closed"),
        ("hospital-admin", acknowledgment(), "recall.closed"),
        ("regulator-admin", closing(lift=True), "ok"),
        ("regulator-admin", closing(lift=True), "recall.closed"),
        ("regulator-admin", closing(), "recall.closed"),
        ("manufacturer-admin", recall(lot()), "recall.exists"),
    ):
        assert chain.submit(sender, action).code == code, (sender, action)
    assert entry_of(chain).lifted


def test_recall_from_version_1_keeps_its_derived_lots_and_can_end(chain: SupplyHarness) -> None:
    derived = CoveredEntry(lot("mixed", COLD), lot())
    assert chain.submit("manufacturer-admin", recall(lot())) == OK
    chain.change(lambda state: RECALL_COVERED.put(state, RECALL, 1, entry=derived))
    overwrite(chain, covered=2, ahead=Ahead(1, ""), unreleased=100)

    assert chain.submit("manufacturer-admin", recall(lot())) == OK
    assert entry_of(chain).ahead is None
    assert chain.submit("manufacturer-admin", recall(lot("L2"))) == OK
    assert listed(chain) == [lot(), derived.item_class, lot("L2")]
    assert lookups.recalls_naming(chain.state, [derived.item_class])

    assert chain.submit("manufacturer-admin", closing(lift=True)) == OK
    assert entry_of(chain).unreleased == 0
    assert not lookups.recalls_naming(chain.state, [derived.item_class])


@pytest.mark.parametrize(
    ("recalled", "scanned", "is_found"),
    [
        (pack("1"), [pack("1"), lot()], True),
        (lot(), [pack("1"), lot()], True),
        (PRODUCT, [pack("1")], True),
        (PRODUCT, [lot("L1", CASES)], True),
        (lot(), [lot("L1", CASES)], True),
        (pack("2"), [pack("1"), lot()], False),
        (lot("L10"), [pack("1"), lot()], False),
        (PRODUCT, [lot("L1", COLD), CASE], False),
    ],
)
def test_closed_recall_is_found_by_the_names_on_a_label(
    chain: SupplyHarness, recalled: str, scanned: list[str], is_found: bool
) -> None:
    assert chain.submit("manufacturer-admin", recall(recalled), closing()) == OK
    assert (lookups.recalls_naming(chain.state, scanned) == [(RECALL, entry_of(chain))]) == is_found


def test_recall_skips_a_level_that_another_member_has_registered(chain: SupplyHarness) -> None:
    cases = ProductRegister(CASES, None, 0, None, False, None, None)
    assert chain.submit("manufacturer-admin", cases, RegisterAssign(CASES, "rival")) == OK
    assert chain.submit("manufacturer-admin", recall(lot())) == OK
    assert lookups.recalls_naming(chain.state, [lot("L1", CASES)])

    assert chain.submit("rival-admin", cases) == OK

    assert not lookups.recalls_naming(chain.state, [lot("L1", CASES)])
