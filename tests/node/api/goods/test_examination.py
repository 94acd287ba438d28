"""What the scanner says about goods, and that it agrees with the findings of a dispensing."""

from collections.abc import Callable

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from chain.block import Result
from chain.types import DAY_MS
from client.supply.scanned import Scanned, scan
from ledger.ids import organization_owner
from ledger.schema.goods import LotAmend
from ledger.state import decoded
from ledger.supply.events.numbers import count_events
from ledger.supply.naming import is_class
from node.api.goods import examination
from node.api.goods.examination import Examined
from node.api.goods.labels import Scanning
from node.api.goods.refusals import code_finding
from node.api.routes.verdict import next_step
from supply.view.answers.findings import outcome_of
from supply.view.captures import Capture, capture_facts
from supply.view.facts import BlockFacts
from tests.ledger.harness import person
from tests.ledger.supply.harness import TAG, lot, pack, quantities
from tests.ledger.supply.quality_harness import quarantine, quarantine_lift, recall, suspect_report
from tests.ledger.supply.stock_harness import LARGE, SMALL
from tests.node.api.viewed_chain import ViewedChain

MAKER, WARD = "manufacturer", "hospital"
KIT, IN_KIT, IN_CASE, BAGS = pack("kit", LARGE), pack("a", SMALL), pack("b", SMALL), lot("BAGS")
LOT, CASE = lot(gtin=SMALL), "00/395211410001100103"
ONE_BAG = quantities((BAGS, 1, 0, ""))
GOODS = (KIT, IN_KIT, IN_CASE, CASE, BAGS)


def dispense(chain: ViewedChain, who: str, name: str) -> Result:
    return chain.dispense(who, quantities=ONE_BAG) if is_class(name) else chain.dispense(who, name)


def expire(chain: ViewedChain) -> None:
    chain.timestamp_ms += DAY_MS


STEPS: dict[str, Callable[[ViewedChain], object]] = {
    "receive": lambda chain: chain.receive(WARD, CASE),
    "receive only the kit": lambda chain: chain.receive(WARD, KIT),
    "void": lambda chain: chain.observe(MAKER, "void_shipping", CASE),
    "open the case": lambda chain: chain.unpack(WARD, CASE),
    "open the kit": lambda chain: chain.unpack(WARD, KIT),
    "forward the case": lambda chain: chain.ship(WARD, "pharmacy", CASE),
    "forward the kit": lambda chain: chain.ship(WARD, "pharmacy", KIT),
    "recall": lambda chain: chain.submit("regulator-admin", recall(LOT)),
    "recall a pack": lambda chain: chain.submit("regulator-admin", recall(IN_KIT, name="pack")),
    "quarantine the lot": lambda chain: chain.submit("hospital-admin", quarantine(LOT)),
    "quarantine the bags": lambda chain: chain.submit("hospital-admin", quarantine(BAGS)),
    "suspect": lambda chain: chain.submit("hospital-admin", suspect_report(IN_KIT)),
    "damage": lambda chain: chain.observe(WARD, "inspecting", CASE, disposition="damaged"),
    "destroy": lambda chain: chain.observe(WARD, "destroying", IN_CASE),
    "expire": expire,
    "give a bag": lambda chain: dispense(chain, WARD, BAGS),
    "give the kit": lambda chain: dispense(chain, WARD, KIT),
    "give a dose": lambda chain: chain.dispense(WARD, IN_CASE, disposition="partially_dispensed"),
    "record a dose": lambda chain: chain.dispense(WARD, IN_CASE, binding=False),
    "administer": lambda chain: chain.observe(WARD, "administering", IN_KIT, tag=TAG),
}


def after(steps: list[str]) -> ViewedChain:
    """Ships a case with a kit, a pack and a bag to the hospital, and then attempts `steps`."""
    chain = ViewedChain()
    assert chain.commission(MAKER, IN_KIT, IN_CASE, expires_ms=chain.timestamp_ms + DAY_MS).ok
    assert chain.commission(MAKER, KIT, lot="KITS").ok
    assert chain.commission(MAKER, lot="BAGS", quantities=ONE_BAG).ok
    assert chain.pack(MAKER, KIT, IN_KIT).ok
    assert chain.pack(MAKER, CASE, KIT, IN_CASE, quantities=ONE_BAG).ok
    assert chain.ship(MAKER, WARD, CASE).ok
    for step in steps:
        STEPS[step](chain)
    return chain


def examine(chain: ViewedChain, who: str, code: str | Scanned) -> Examined:
    label = scan(code, 2026) if isinstance(code, str) else code
    scanning = Scanning(chain.state, who, chain.timestamp_ms, lambda _: None)
    with chain.view.snapshot() as snapshot:
        return examination.examine(snapshot, scanning, label)


def advice(chain: ViewedChain, who: str, code: str | Scanned) -> tuple[list[str], str]:
    """Returns the codes of a scan's findings, and that of its next step."""
    label = scan(code, 2026) if isinstance(code, str) else code
    examined = examine(chain, who, label)
    return [finding.code for finding in examined.findings], next_step(label, examined, who)


@pytest.mark.slow
@settings(max_examples=60)
@given(
    st.lists(st.sampled_from(list(STEPS)), max_size=6),
    st.sampled_from([WARD, "pharmacy", MAKER]),
    st.sampled_from(GOODS),
)
@example(["receive", "open the case", "recall"], WARD, KIT)
def test_approved_goods_are_dispensed_without_a_finding(
    steps: list[str], who: str, name: str
) -> None:
    chain = after(steps)
    for goods in GOODS:
        codes = [finding.code for finding in examine(chain, who, goods).findings]
        assert "rejected" not in codes, "no specific explanation"
    if examine(chain, who, name).findings:
        return
    assert dispense(chain, who, name).ok
    with chain.view.snapshot() as snapshot:
        assert outcome_of(snapshot, count_events(decoded(chain.state))) == (False, (), ())


@pytest.mark.parametrize(
    ("steps", "who", "name", "codes", "step"),
    [
        ([], WARD, IN_CASE, [], "compare_label"),
        ([], "pharmacy", IN_CASE, ["in_transit"], "ask_supplier"),
        (["receive"], WARD, IN_CASE, [], "compare_label"),
        (["receive"], "pharmacy", IN_CASE, ["not_custodian"], "ask_supplier"),
        (["receive only the kit"], WARD, IN_CASE, ["not_received"], "receive_first"),
        (["recall"], WARD, KIT, ["recalled"], "follow_recall"),
        (["recall", "expire"], WARD, KIT, ["recalled", "expired"], "follow_recall"),
        (["open the case", "suspect"], WARD, KIT, ["held_inside"], "check_contents"),
        (["open the case", "suspect"], WARD, IN_KIT, ["suspect"], "report"),
        (["receive", "damage"], WARD, BAGS, ["quarantined"], "await_lift"),
        (["receive", "damage"], WARD, IN_KIT, ["quarantined"], "await_lift"),
        (["quarantine the bags"], WARD, BAGS, ["quarantined"], "await_lift"),
        (["recall a pack"], WARD, IN_KIT, ["recalled"], "follow_recall"),
        (["recall a pack"], WARD, KIT, ["recalled"], "follow_recall"),
        (["give a bag"], WARD, BAGS, ["not_custodian"], "ask_supplier"),
        (["give the kit"], WARD, IN_KIT, ["dispensed"], "check_records"),
        (["give the kit"], "pharmacy", KIT, ["dispensed", "not_custodian"], "report"),
        (["give a dose"], WARD, IN_CASE, [], "compare_label"),
        (["record a dose"], WARD, IN_CASE, ["dispensed"], "check_records"),
        (["receive"], WARD, LOT, ["no_serial"], "scan_pack"),
        ([], WARD, f"01/{SMALL}", ["no_lot"], "scan_pack"),
        ([], WARD, pack("x", SMALL), ["unknown"], "report"),
        ([], WARD, lot("X", SMALL), ["unknown"], "report"),
        ([], WARD, pack("hidden"), ["serial_hidden"], "request_key"),
        (["void"], MAKER, KIT, ["not_dispenser"], "pass_on"),
        (["receive"], MAKER, BAGS, ["not_custodian", "not_dispenser"], "ask_supplier"),
    ],
)
def test_findings_explain_the_verdict(
    steps: list[str], who: str, name: str, codes: list[str], step: str
) -> None:
    assert advice(after(steps), who, name) == (codes, step)


@pytest.mark.parametrize("code", ["too_deep", "a code from the future"])
def test_an_unexpected_code_refuses_the_goods(code: str) -> None:
    assert code_finding(code, is_lot=False).code == "rejected"


def test_a_suspended_member_may_not_dispense() -> None:
    chain = after([])
    chain.suspend(organization_owner(WARD))
    assert advice(chain, WARD, IN_CASE) == (["rejected"], "ask_administrator")


def test_the_verdict_on_a_kit_names_the_recall_of_its_contents() -> None:
    examined = examine(after(["recall"]), WARD, KIT)
    named = [(reason.subject, reason.recall) for reason in examined.reasons]
    assert named == [(LOT, person("recall"))]
    assert f"they contain {LOT}" in examined.findings[0].message


def test_an_own_report_stands_against_a_backdated_unpacking_until_it_is_lifted() -> None:
    chain = after([])
    earlier_ms = chain.timestamp_ms - 1
    assert chain.receive(WARD, CASE, disposition="damaged").ok
    assert chain.unpack(MAKER, CASE, IN_CASE, event_time_ms=earlier_ms).ok
    assert chain.ship(MAKER, WARD, IN_CASE, event_time_ms=earlier_ms).ok
    (finding,) = examine(chain, WARD, IN_CASE).findings
    assert (finding.code, finding.message.endswith("damaged, according to hospital")) == (
        "quarantined",
        True,
    )
    assert chain.submit("hospital-admin", quarantine_lift(IN_CASE, WARD)).ok
    assert not examine(chain, WARD, IN_CASE).findings


def test_a_lot_with_some_held_goods_is_approved_with_a_caution() -> None:
    chain = after(["receive", "open the case"])
    assert not examine(chain, WARD, BAGS).partly_held
    assert chain.commission(MAKER, lot="BAGS", quantities=ONE_BAG).ok
    assert chain.ship(MAKER, WARD, quantities=ONE_BAG).ok
    assert chain.receive(WARD, quantities=ONE_BAG, disposition="damaged").ok
    examined = examine(chain, WARD, BAGS)
    assert (examined.findings, examined.partly_held) == ((), True)


def test_a_label_can_have_any_date_that_was_given_for_its_goods() -> None:
    chain = after([])
    first_ms = examine(chain, WARD, IN_CASE).expires_ms
    assert first_ms is not None
    for days in (1, 2):
        amendment = LotAmend(LOT, first_ms + days * DAY_MS, "stability data")
        assert chain.submit("manufacturer-admin", amendment).ok
    identifier = scan(IN_CASE, 2026).identifier
    for days in (0, 1, 2):
        assert advice(chain, WARD, Scanned(identifier, "L1", first_ms + days * DAY_MS)) == (
            [],
            "dispense",
        )
    wrong = Scanned(identifier, "L1", first_ms + 3 * DAY_MS)
    assert advice(chain, WARD, wrong) == (["expiry_differs"], "report")
    examined = examine(chain, WARD, IN_CASE)
    assert examined.amendment is not None
    assert examined.amendment.earlier_ms == (first_ms, first_ms + DAY_MS)
    assert examined.expires_ms == first_ms + 2 * DAY_MS


EXPIRES_MS = 1_845_936_000_000 + DAY_MS
"""The end of 30 June 2028."""


@pytest.mark.parametrize(
    ("fields", "codes", "step"),
    [
        ("21S1<GS>10B7<GS>17280630", [], "dispense"),
        ("21S110B7", ["unknown"], "check_scanner"),
        ("21S11728063010B7", ["unknown"], "check_scanner"),
        ("21S110B717280630", ["unknown"], "check_scanner"),
        ("21S111260101", ["unknown"], "check_scanner"),
        ("21S171012345678", ["unknown"], "check_scanner"),
        ("10B721S1", ["unknown"], "check_scanner"),
        ("10B721S117280630", ["unknown"], "check_scanner"),
        ("10B717280630", ["unknown"], "check_scanner"),
        ("10B73012", ["unknown"], "check_scanner"),
        ("21S1<GS>10B717280630", ["lot_differs"], "check_scanner"),
        ("21S1<GS>10b7", ["lot_differs"], "check_scanner"),
        ("21S1<GS>10B8", ["lot_differs"], "report"),
        ("21S110B8", ["unknown"], "report"),
        ("21S117290630", ["unknown"], "report"),
        ("10B721S2", ["unknown"], "report"),
    ],
)
def test_the_scanner_is_blamed_only_if_the_label_then_fits(
    fields: str, codes: list[str], step: str
) -> None:
    chain, name = ViewedChain(), pack("S1", SMALL)
    assert chain.commission(MAKER, name, lot="B7", expires_ms=EXPIRES_MS).ok
    assert chain.ship(MAKER, WARD, name).ok
    assert advice(chain, WARD, f"01{SMALL}{fields}") == (codes, step)


def test_a_parked_event_of_a_holder_refuses_only_its_goods_and_blames_no_one() -> None:
    chain, late = after(["receive", "open the case"]), pack("late", SMALL)
    shipping = chain.event("object", "OBSERVE", "shipping", [KIT], receiver="pharmacy")
    receipt = chain.event("object", "OBSERVE", "receiving", [late])
    capture = Capture(WARD, chain.timestamp_ms)
    facts = (*capture_facts(shipping, capture), *capture_facts(receipt, capture))
    chain.view.load([BlockFacts(chain.height + 1, b"", facts)])
    assert advice(chain, WARD, KIT) == (["behind"], "scan_again")
    assert advice(chain, WARD, late) == (["behind"], "scan_again")
    assert advice(chain, WARD, IN_CASE) == ([], "compare_label")
