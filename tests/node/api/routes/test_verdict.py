"""The verdict on scanned goods agrees with what the ledger does with their dispensing."""

from collections.abc import Callable

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from chain.block import Result
from chain.types import DAY_MS
from client.supply.scanned import scan
from ledger.supply.naming import is_class
from node.api.routes.verdict import Examined, Examiner
from tests.ledger.harness import DictState, person
from tests.ledger.supply.harness import TAG, SupplyHarness, lot, pack, quantities
from tests.ledger.supply.quality_harness import quarantine, recall, suspect_report
from tests.ledger.supply.stock_harness import LARGE, SMALL, register_group

MAKER, WARD = "manufacturer", "hospital"
KIT, IN_KIT, IN_CASE, BAGS = pack("kit", LARGE), pack("a", SMALL), pack("b", SMALL), lot("BAGS")
LOT, CASE = lot(gtin=SMALL), "00/395211410001100103"
ONE_BAG = quantities((BAGS, 1, 0, ""))
GOODS = (KIT, IN_KIT, IN_CASE, CASE, BAGS)


def dispense(chain: SupplyHarness, who: str, name: str) -> Result:
    return chain.dispense(who, quantities=ONE_BAG) if is_class(name) else chain.dispense(who, name)


def expire(chain: SupplyHarness) -> None:
    chain.timestamp_ms += DAY_MS


STEPS: dict[str, Callable[[SupplyHarness], object]] = {
    "receive": lambda it: it.receive(WARD, CASE),
    "void": lambda it: it.observe(MAKER, "void_shipping", CASE),
    "open the case": lambda it: it.unpack(WARD, CASE),
    "open the kit": lambda it: it.unpack(WARD, KIT),
    "forward the case": lambda it: it.ship(WARD, "pharmacy", CASE),
    "forward the kit": lambda it: it.ship(WARD, "pharmacy", KIT),
    "recall": lambda it: it.submit("regulator-admin", recall(LOT)),
    "recall a pack": lambda it: it.submit("regulator-admin", recall(IN_KIT, name="pack")),
    "quarantine the lot": lambda it: it.submit("hospital-admin", quarantine(LOT)),
    "quarantine the bags": lambda it: it.submit("hospital-admin", quarantine(BAGS)),
    "suspect": lambda it: it.submit("hospital-admin", suspect_report(IN_KIT)),
    "damage": lambda it: it.observe(WARD, "inspecting", CASE, disposition="damaged"),
    "destroy": lambda it: it.observe(WARD, "destroying", IN_CASE),
    "expire": expire,
    "give a bag": lambda it: dispense(it, WARD, BAGS),
    "give the kit": lambda it: dispense(it, WARD, KIT),
    "give a dose": lambda it: it.dispense(WARD, IN_CASE, disposition="partially_dispensed"),
    "administer": lambda it: it.observe(WARD, "administering", IN_KIT, tag=TAG),
}


def after(steps: list[str]) -> SupplyHarness:
    """Ships a case with a kit, a pack and a bag to the hospital, and then attempts `steps`."""
    chain = SupplyHarness()
    register_group(chain)
    assert chain.commission(MAKER, IN_KIT, IN_CASE, expires_ms=chain.timestamp_ms + DAY_MS).ok
    assert chain.commission(MAKER, KIT, lot="KITS").ok
    assert chain.commission(MAKER, lot="BAGS", quantities=ONE_BAG).ok
    assert chain.pack(MAKER, KIT, IN_KIT).ok
    assert chain.pack(MAKER, CASE, KIT, IN_CASE, quantities=ONE_BAG).ok
    assert chain.ship(MAKER, WARD, CASE).ok
    for step in steps:
        STEPS[step](chain)
    return chain


def examine(chain: SupplyHarness, who: str, name: str) -> Examined:
    examiner = Examiner(chain.state, who, chain.timestamp_ms, lambda _: None, lambda *_: None)
    return examiner.examine(scan(name, 2026))


@settings(max_examples=40)
@given(st.lists(st.sampled_from(list(STEPS)), max_size=6))
@example(["receive", "open the case", "recall"])
def test_goods_are_approved_exactly_if_their_dispensing_is_accepted(steps: list[str]) -> None:
    chain = after(steps)
    entries = dict(chain.state.entries)
    for who in (WARD, "pharmacy", MAKER):
        for name in GOODS:
            chain.state = DictState(dict(entries))
            findings = examine(chain, who, name).findings
            assert chain.state.entries == entries
            assert (not findings) == dispense(chain, who, name).ok, (who, name, findings)
            assert "rejected" not in [each.code for each in findings], "no specific explanation"


@pytest.mark.parametrize(
    ("steps", "who", "name", "codes"),
    [
        ([], WARD, IN_CASE, []),
        ([], "pharmacy", IN_CASE, ["in_transit"]),
        (["receive"], WARD, IN_CASE, []),
        (["recall"], WARD, KIT, ["recalled"]),
        (["open the case", "recall", "expire"], WARD, KIT, ["recalled", "expired"]),
        (["open the case", "suspect"], WARD, KIT, ["held_inside"]),
        (["receive", "damage"], WARD, BAGS, ["quarantined"]),
        (["recall a pack"], WARD, IN_KIT, ["recalled"]),
        (["recall a pack"], WARD, KIT, ["held_inside"]),
        (["give a bag"], WARD, BAGS, ["not_custodian"]),
        (["receive"], WARD, LOT, ["no_serial"]),
        (["void"], MAKER, KIT, ["not_dispenser"]),
        (["receive"], MAKER, BAGS, ["not_custodian", "not_dispenser"]),
    ],
)
def test_findings_explain_the_verdict(
    steps: list[str], who: str, name: str, codes: list[str]
) -> None:
    assert [each.code for each in examine(after(steps), who, name).findings] == codes


def test_the_verdict_on_a_kit_names_the_recall_of_its_contents() -> None:
    examined = examine(after(["recall"]), WARD, KIT)
    assert [(each.subject, each.recall) for each in examined.reasons] == [(LOT, person("recall"))]
    assert LOT in examined.findings[0].message


@pytest.mark.parametrize("is_received", [False, True])
def test_a_copy_is_refused_although_its_late_shipping_was_accepted(is_received: bool) -> None:
    chain, name = SupplyHarness(), pack("a", SMALL)
    register_group(chain)
    assert chain.commission(MAKER, name, event_time_ms=0).ok
    at_ms = chain.timestamp_ms - 100
    assert chain.ship(MAKER, WARD, name).ok
    assert not is_received or chain.receive(WARD, name).ok
    assert chain.ship(MAKER, "pharmacy", name, event_time_ms=at_ms, may_wait=True).ok
    refusal = ["not_custodian" if is_received else "in_transit"]
    assert [each.code for each in examine(chain, "pharmacy", name).findings] == refusal
    assert chain.receive("pharmacy", name, event_time_ms=at_ms + 1, may_wait=True).ok
    assert [each.code for each in examine(chain, "pharmacy", name).findings] == refusal
    assert not examine(chain, WARD, name).findings
