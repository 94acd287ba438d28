"""No report against goods is lost, whatever its term, its type of event, or how it names them
(invariant 11 of docs/ledger.md).

The table is generated from the vocabulary in `ledger.supply.quality.conditions` and from the
schema's event types, so it covers terms and types that are added later.
"""

from collections.abc import Iterator
from itertools import cycle, product
from typing import Any, NamedTuple, get_args

import pytest

from chain.block import OK
from ledger.schema.supply_fields import ENDS, ClassQuantities, EventAction, EventKind, Reading
from ledger.supply.events.steps import rule_of
from ledger.supply.quality.conditions import ALERTS, DISPOSITIONS, STEPS
from ledger.supply.queries.alerts import alerts
from ledger.supply.queries.stocks import stocks
from ledger.supply.queries.summaries import item_summary
from tests.ledger.harness import START_MS, DictState
from tests.ledger.supply.harness import COLD, TAG, SupplyHarness, groups, lot, pack, quantities
from tests.ledger.supply.quality_harness import (
    CASE,
    PALLET,
    quarantine,
    quarantine_lift,
    sold_to,
    suspect_report,
)

ONE, TWO, ELSEWHERE = (pack(serial, COLD) for serial in "123")
PACKS, BAGS, PRODUCT = lot("L1", COLD), lot("L2", COLD), f"01/{COLD}"
TOTE = "urn:tote"
Fields = dict[str, Any]


def some(item_class: str, count: int, unit: str = "") -> ClassQuantities:
    return quantities((item_class, count, 0, unit))


REPORTS: list[Fields] = [
    *({"step": term} for term, verdict in STEPS.items() if verdict == "hold"),
    *({"disposition": term} for term, verdict in DISPOSITIONS.items() if verdict == "hold"),
    *(
        {"conditions": (term if verdict == "hold" else ENDS + term,)}
        for term, verdict in {**DISPOSITIONS, **ALERTS}.items()
        if verdict is not None
    ),
    *({"readings": (Reading(None, START_MS, START_MS, mc, mc),)} for mc in (1_999, 25_000)),
]


class Naming(NamedTuple):
    """How an event names the goods, which are `bags` without serial numbers or else packs, and
    which were delivered in a case if they are `packed`."""

    fields: Fields
    bags: bool
    packed: bool


NAMINGS = {
    f"{name}, {'packed' if packed else 'loose'}": Naming(fields, bags, packed)
    for name, fields, bags in (
        ("serial number", {"items": [ONE]}, False),
        ("lot of packs", {"quantities": some(PACKS, 1)}, False),
        ("product of packs", {"quantities": some(PRODUCT, 2)}, False),
        ("lot of bags", {"quantities": some(BAGS, 10)}, True),
        ("product of bags", {"quantities": some(PRODUCT, 10)}, True),
        ("bags in another unit", {"quantities": some(BAGS, 5, "LTR")}, True),
    )
    for packed in (False, True)
} | {
    "case of packs": Naming({"items": [CASE]}, bags=False, packed=True),
    "case of bags": Naming({"items": [CASE]}, bags=True, packed=True),
}
TYPES = [
    (kind, action)
    for kind, action in product(get_args(EventKind), get_args(EventAction))
    # These two create goods, and have a test of their own.
    if kind != "transformation" and (kind, action) != ("object", "ADD")
]


def delivery(naming: Naming) -> Fields:
    if naming.packed:
        return {"items": [CASE]}
    return {"quantities": some(BAGS, 10)} if naming.bags else {"items": [ONE, TWO]}


def capture(chain: SupplyHarness, who: str, step: str, fields: Fields, **more: Any) -> str:
    return chain.capture(who, chain.event("object", "OBSERVE", step, **fields, **more)).code


def shipped(chain: SupplyHarness, naming: Naming) -> None:
    """Ships two packs or ten bags to the hospital. The pharmacy gets goods of the same lots."""
    assert chain.commission("manufacturer", ONE, TWO, ELSEWHERE) == OK
    assert chain.commission("manufacturer", lot="L2", quantities=some(BAGS, 11)) == OK
    assert chain.ship("manufacturer", "pharmacy", ELSEWHERE, quantities=some(BAGS, 1)) == OK
    assert chain.receive("pharmacy", ELSEWHERE, quantities=some(BAGS, 1)) == OK
    if naming.packed:
        contents = delivery(naming._replace(packed=False))
        packing = chain.event("aggregation", "ADD", "packing", parent=CASE, **contents)
        assert chain.capture("manufacturer", packing) == OK
    assert capture(chain, "manufacturer", "shipping", delivery(naming), receiver="hospital") == "ok"


def events(naming: Naming, *, in_transit: bool) -> Iterator[Fields]:
    """Yields each type of event that can physically happen to the goods."""
    for kind, action in TYPES:
        event = {"kind": kind, "action": action, **naming.fields}
        is_inside = naming.packed and naming.fields.get("items") != [CASE]
        if kind not in {"aggregation", "association"} or action == "OBSERVE":
            yield event
        elif not in_transit and is_inside == (action == "DELETE"):
            yield event | {"parent": CASE if is_inside else TOTE}


def check(chain: SupplyHarness, naming: Naming, place: str, reports_for: Any) -> None:
    shipped(chain, naming)
    in_transit = place != "hospital"
    if not in_transit:
        assert capture(chain, "hospital", "receiving", delivery(naming)) == "ok"
    before, who = dict(chain.state.entries), place.split(maxsplit=1)[0]
    goods = {"quantities": some(BAGS, 1)} if naming.bags else {"items": [ONE]}
    for event in events(naming, in_transit=in_transit):
        for report in reports_for():
            chain.state = DictState(dict(before))
            case = event | {"step": "inspecting"} | report
            adverse = chain.event(**case)
            assert chain.capture(who, adverse) == OK, case
            if in_transit:
                capture(chain, "hospital", "receiving", delivery(naming))
            containers = [TOTE] * (event.get("parent") == TOTE) + [CASE] * naming.packed
            codes = [chain.unpack("hospital", each).code for each in containers]
            codes.append(capture(chain, "hospital", "dispensing", goods, tag=TAG))
            assert codes[-1] != "ok", case
            is_ended = rule_of(adverse).effect == "finish"
            assert is_ended or "supply.quarantined" in codes, case
    assert chain.dispense("pharmacy", ELSEWHERE, quantities=some(BAGS, 1)) == OK


@pytest.mark.parametrize("place", ["hospital", "hospital in transit", "manufacturer in transit"])
@pytest.mark.parametrize("name", NAMINGS)
def test_every_naming_and_event_type_holds_the_goods(
    chain: SupplyHarness, name: str, place: str
) -> None:
    reports = cycle([{"disposition": "damaged"}, REPORTS[-1], {"step": "holding"}])
    check(chain, NAMINGS[name], place, lambda: [next(reports)])


@pytest.mark.long
@pytest.mark.parametrize("name", NAMINGS)
def test_every_term_naming_and_event_type_holds_the_goods(chain: SupplyHarness, name: str) -> None:
    check(chain, NAMINGS[name], "hospital", lambda: REPORTS)


@pytest.mark.parametrize("kind", ["object", "transformation"])
def test_every_term_holds_the_goods_that_an_event_creates(chain: SupplyHarness, kind: Any) -> None:
    for number, report in enumerate(REPORTS):
        new, bags = pack(str(number), COLD), some(lot(str(number), COLD), 1)
        if kind == "object":
            fields = {"action": "ADD", "items": [new], "quantities": bags}
        else:
            fields = {"action": None, "outputs": groups([new]), "output_quantities": bags}
        event = chain.event(kind, **{"step": "commissioning", **fields, **report})
        assert chain.capture("manufacturer", event) == OK, report
        for goods in ({"items": [new]}, {"quantities": bags}):
            code = capture(chain, "manufacturer", "shipping", goods, receiver="hospital")
            assert code == "supply.quarantined", report


@pytest.fixture
def delivered(chain: SupplyHarness) -> SupplyHarness:
    shipped(chain, NAMINGS["serial number, loose"])
    assert chain.receive("hospital", ONE, TWO) == OK
    return chain


@pytest.mark.parametrize("subject", [PACKS, PRODUCT])
def test_custodian_quarantines_only_its_own_stock(delivered: SupplyHarness, subject: str) -> None:
    chain = delivered
    assert chain.submit("rival-admin", quarantine(subject)).code == "quarantine.not_permitted"
    refused = chain.observe("rival", "holding", quantities=some(subject, 1))
    assert refused.code == ("supply.not_enough" if subject == PACKS else "supply.unknown_item")
    assert chain.submit("hospital-nurse", quarantine(subject)) == OK
    assert chain.dispense("hospital", ONE).code == "supply.quarantined"
    holds = {each.place.member: each.holds for each in stocks(chain.state, PACKS, START_MS)}
    assert holds == {"hospital": ("quarantined",), "pharmacy": ()}
    for item, member, count in ((ONE, "hospital", 1), (ELSEWHERE, "pharmacy", 0)):
        found = item_summary(chain.state, item, START_MS)
        assert found is not None
        assert len(found.holds) == len(found.reasons) == count
        assert len(alerts(chain.state, member, START_MS, 10).alerts) == count
    assert chain.submit("pharmacy-nurse", quarantine(subject)) == OK
    assert chain.submit("hospital-nurse", quarantine_lift(subject, "hospital")) == OK
    assert chain.dispense("hospital", ONE) == OK
    assert chain.dispense("pharmacy", ELSEWHERE).code == "supply.quarantined"


@pytest.mark.parametrize(
    ("earlier", "reason"),
    [((), "temperature"), (("damaged", "conformant"), "temperature"), (("stolen",), "stolen")],
)
def test_hold_after_a_manual_reading_names_its_cause(
    delivered: SupplyHarness, earlier: tuple[str, ...], reason: str
) -> None:
    chain = delivered
    for disposition in earlier:
        assert chain.observe("hospital", "inspecting", ONE, disposition=disposition) == OK
    warm: Fields = {"readings": (Reading(None, START_MS, START_MS, 25_000, 25_000),)}
    given: Fields = {"disposition": "dispensed", "tag": TAG, "despite_hold": True}
    for step, fields in (("inspecting", warm), ("dispensing", given)):
        assert chain.observe("hospital", step, ONE, **fields) == OK
        found = item_summary(chain.state, ONE, START_MS)
        assert found is not None
        assert [(it.organization, it.reason) for it in found.reasons] == [("hospital", reason)]


def test_hold_on_a_lot_outlasts_corrections_and_returns(delivered: SupplyHarness) -> None:
    chain, named = delivered, some(PACKS, 2)
    report, destroying = (
        chain.event("object", "OBSERVE", step, quantities=named, disposition="stolen")
        for step in ("inspecting", "destroying")
    )
    assert chain.capture("hospital", report) == chain.capture("hospital", destroying) == OK
    assert chain.declare("hospital", destroying).code == "supply.not_undoable"
    assert chain.declare("hospital", report) == OK
    assert chain.observe("hospital", "inspecting", ONE, disposition="conformant") == OK
    found = item_summary(chain.state, ONE, START_MS)
    assert found is not None
    assert [(each.organization, each.reason) for each in found.reasons] == [("hospital", "stolen")]
    assert chain.ship("hospital", "pharmacy", ONE, disposition="returned") == OK
    assert chain.submit("hospital-nurse", quarantine_lift(PACKS, "hospital")) == OK
    assert chain.receive("pharmacy", ONE) == OK
    assert chain.dispense("pharmacy", ONE).code == "supply.quarantined"
    assert chain.dispense("hospital", TWO) == chain.dispense("pharmacy", ELSEWHERE) == OK


def test_manufacturer_can_widen_the_hold_on_its_own_stock(delivered: SupplyHarness) -> None:
    assert delivered.observe("manufacturer", "holding", quantities=some(BAGS, 999)) == OK
    assert delivered.submit("manufacturer-admin", quarantine(BAGS)) == OK
    assert delivered.dispense("pharmacy", quantities=some(BAGS, 1)).code == "supply.quarantined"
    assert delivered.submit("manufacturer-admin", quarantine_lift(BAGS, "manufacturer")) == OK
    assert delivered.ship("manufacturer", "hospital", quantities=some(BAGS, 1)) == OK


@pytest.mark.parametrize("action", [quarantine(ONE), suspect_report(ONE)])
def test_only_the_named_receiver_holds_goods_in_transit(chain: SupplyHarness, action: Any) -> None:
    assert chain.commission("manufacturer", ONE) == OK
    sold_to(chain, "wholesaler", ONE)
    assert chain.pack("wholesaler", PALLET.replace("9521141", "9521143"), ONE) == OK
    assert chain.ship("wholesaler", "hospital", chain.custody(ONE).outermost) == OK
    assert chain.observe("pharmacy", "holding", ONE).code == "supply.in_transit"
    assert chain.observe("carrier", "transporting", ONE, disposition="damaged") == OK
    assert not chain.custody(ONE).holds
    assert chain.submit("hospital-nurse", action) == OK
    assert chain.custody(ONE).holds


def test_sender_cannot_lift_the_receivers_hold(chain: SupplyHarness) -> None:
    shipped(chain, NAMINGS["serial number, loose"])
    assert chain.observe("hospital", "arriving", ONE, disposition="damaged") == OK
    assert chain.observe("manufacturer", "transporting", ONE, disposition="conformant") == OK
    assert chain.receive("hospital", ONE) == OK
    assert chain.dispense("hospital", ONE).code == "supply.quarantined"


@pytest.mark.parametrize("report", [{"disposition": "damaged"}, REPORTS[-1]])
def test_late_report_holds_the_packs_that_are_left(delivered: SupplyHarness, report: Any) -> None:
    """A refrigerator's report lists what was in it, although some has been dispensed since."""
    chain = delivered
    late = chain.event("object", "OBSERVE", "inspecting", [ONE, TWO], **report)
    assert chain.dispense("hospital", ONE) == OK
    assert chain.observe("hospital", "inspecting", ONE, TWO).code == "supply.final"
    assert chain.observe("pharmacy", "inspecting", ONE, **report).code == "supply.final"
    assert chain.capture("hospital", late) == OK
    assert chain.dispense("hospital", TWO).code == "supply.quarantined"
    assert chain.custody(ONE).status == "dispensed"
    assert chain.declare("hospital", late) == OK


STRAYS: dict[str, Fields] = {
    "unknown pack": {"items": [pack("unknown", COLD)]},
    "exported pack": {"items": [TWO]},
    "another member's pack": {"items": [ELSEWHERE]},
    "unknown lot": {"quantities": some(lot("L9", COLD), 1)},
    "another member's lot": {"quantities": some(BAGS, 1)},
    "unknown container": {"parent": TOTE},
    "wrong container": {"parent": CASE},
    "amount that is not in the container": {"parent": CASE, "quantities": some(BAGS, 1)},
}


@pytest.mark.parametrize("report", [{"disposition": "damaged"}, REPORTS[-1]])
@pytest.mark.parametrize("stray", STRAYS)
def test_report_holds_the_members_goods_whatever_else_it_lists(
    chain: SupplyHarness, stray: str, report: Fields
) -> None:
    other = pack("4", COLD)
    assert chain.commission("manufacturer", other) == chain.pack("manufacturer", CASE, other) == OK
    shipped(chain, NAMINGS["serial number, loose"])
    sold_to(chain, "hospital", CASE)
    assert chain.receive("hospital", ONE, TWO) == OK
    assert capture(chain, "hospital", "shipping", {"items": [TWO]}) == "ok"
    fields = STRAYS[stray] | {"items": [ONE, *STRAYS[stray].get("items", ())]}
    kind = "aggregation" if "parent" in fields else "object"
    harmless, adverse = (
        chain.event(kind, "OBSERVE", "inspecting", **fields, **more) for more in ({}, report)
    )
    elsewhere = chain.custody(ELSEWHERE)
    assert not chain.capture("hospital", harmless).ok
    assert not chain.capture("rival", adverse).ok
    assert chain.capture("hospital", adverse) == OK
    assert chain.dispense("hospital", ONE).code == "supply.quarantined"
    assert chain.custody(ONE).entry.history.events[-1] > chain.custody(TWO).entry.history.events[-1]
    assert chain.custody(ELSEWHERE) == elsewhere
    assert chain.declare("hospital", adverse) == OK
    assert chain.dispense("pharmacy", ELSEWHERE, quantities=some(BAGS, 1)) == OK


@pytest.mark.parametrize("stray", [{"items": [ELSEWHERE]}, {"parent": TOTE}])
def test_report_holds_an_amount_whatever_else_it_lists(chain: SupplyHarness, stray: Fields) -> None:
    shipped(chain, NAMINGS["lot of bags, loose"])
    assert chain.receive("hospital", quantities=some(BAGS, 10)) == OK
    kind = "aggregation" if "parent" in stray else "object"
    report = chain.event(kind, "OBSERVE", "holding", quantities=some(BAGS, 10), **stray)
    assert chain.capture("hospital", report) == OK
    assert chain.dispense("hospital", quantities=some(BAGS, 1)).code == "supply.quarantined"


def test_a_loss_does_not_lift_a_hold(chain: SupplyHarness) -> None:
    """Nobody knows which bags are missing, so the damaged ones may still be in stock."""
    shipped(chain, NAMINGS["lot of bags, loose"])
    assert chain.receive("hospital", quantities=some(BAGS, 10)) == OK
    assert chain.observe("hospital", "holding", quantities=some(BAGS, 4)) == OK
    for lost in (6, 4):
        loss = {"quantities": some(BAGS, lost), "disposition": "unknown"}
        assert capture(chain, "hospital", "decommissioning", loss) == "ok"
        assert not chain.dispense("hospital", quantities=some(BAGS, 1)).ok
