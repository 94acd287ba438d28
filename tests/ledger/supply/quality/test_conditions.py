"""Any adverse term in any event of the custodian puts the goods on quality hold."""

from typing import Any

import pytest

from chain.block import OK, Result
from client.epcis.vocabulary import BIZ_STEPS, DISPOSITIONS, SENSOR_ALERTS
from ledger.schema.quality import QuarantineLift
from ledger.schema.supply_fields import ENDS, Amount, ClassQuantities
from ledger.supply.events import event_context
from ledger.supply.quality import conditions
from ledger.supply.queries.stocks import stocks
from ledger.supply.queries.summaries import item_summary
from tests.ledger.supply.harness import TAG, SupplyHarness, groups, lot, pack, quantities
from tests.ledger.supply.quality_harness import quarantine
from tests.ledger.supply.stock_reference import check_blocked

ONE, TWO = pack("1"), pack("2")
CASE = "00/095211410000000010"
AGAINST = sorted(word for word, verdict in conditions.DISPOSITIONS.items() if verdict == "hold")
FOR = sorted(word for word, verdict in conditions.DISPOSITIONS.items() if verdict == "release")


@pytest.fixture
def made(chain: SupplyHarness) -> SupplyHarness:
    assert chain.commission("manufacturer", ONE, TWO) == OK
    return chain


def is_held(chain: SupplyHarness, item: str = ONE) -> bool:
    """Returns True if the custodian cannot ship the item."""
    found = item_summary(chain.state, item, chain.timestamp_ms)
    assert found is not None
    return "quarantined" in found.holds


def test_every_standard_term_is_classified() -> None:
    assert set(conditions.STEPS) == BIZ_STEPS.words
    assert set(conditions.DISPOSITIONS) == DISPOSITIONS.words
    assert set(conditions.ALERTS) == SENSOR_ALERTS.words


@pytest.mark.parametrize(
    "statement",
    [
        *({"disposition": word} for word in AGAINST),
        *({"conditions": (word,)} for word in AGAINST),
        *({"conditions": (ENDS + word,)} for word in FOR),
        {"conditions": ("ALARM_CONDITION",)},
        {"conditions": ("ALARM_CONDITION",), "disposition": "sellable_accessible"},
        {"step": "holding"},
    ],
    ids=str,
)
def test_adverse_term_holds_goods_until_a_favorable_one(
    made: SupplyHarness, statement: dict[str, Any]
) -> None:
    step = statement.get("step", "inspecting")
    rest = {name: value for name, value in statement.items() if name != "step"}
    assert made.observe("manufacturer", step, ONE, **rest) == OK
    assert is_held(made)
    assert not is_held(made, TWO)
    assert made.ship("manufacturer", "pharmacy", ONE).code == "supply.quarantined"
    if "disposition" in statement and "conditions" not in statement:
        # It can be shipped for inspection, and stays on hold there.
        assert made.ship("manufacturer", "wholesaler", ONE, **rest) == OK
        assert made.receive("wholesaler", ONE) == OK
        assert made.ship("wholesaler", "manufacturer", ONE).code == "supply.quarantined"
        assert made.ship("wholesaler", "manufacturer", ONE, disposition="returned") == OK
        assert made.receive("manufacturer", ONE) == OK
    assert made.observe("manufacturer", "storing", ONE, disposition="in_progress") == OK
    assert is_held(made)
    assert (
        made.observe("manufacturer", "inspecting", ONE, disposition="sellable_not_accessible") == OK
    )
    assert made.ship("manufacturer", "pharmacy", ONE) == OK


@pytest.mark.parametrize("word", AGAINST)
def test_unsetting_a_persistent_disposition_inverts_it(made: SupplyHarness, word: str) -> None:
    assert made.observe("manufacturer", "inspecting", ONE, conditions=(word,)) == OK
    assert made.observe("manufacturer", "inspecting", ONE, conditions=(ENDS + word,)) == OK
    assert not is_held(made)


EVENTS: dict[str, tuple[Any, ...]] = {
    "object": ("object", "OBSERVE", "stocking", [ONE]),
    "new": ("object", "ADD", "commissioning", ["urn:tote"]),
    "packing": ("aggregation", "ADD", "packing", [ONE], CASE),
    "packed": ("aggregation", "OBSERVE", "storing", [TWO], CASE),
    "the container": ("aggregation", "OBSERVE", "storing", [], CASE),
    "unpacking": ("aggregation", "DELETE", "unpacking", [TWO], CASE),
    "emptying": ("aggregation", "DELETE", "unpacking", [], CASE),
    "transaction": ("transaction", "OBSERVE", "storing", [ONE]),
    "association": ("association", "ADD", "assembling", [ONE], CASE),
    "shipping": ("object", "OBSERVE", "shipping", [ONE]),
    "transformation": ("transformation", None, "commissioning", [ONE]),
}


@pytest.mark.parametrize("name", EVENTS)
def test_adverse_term_holds_goods_in_every_event_type(made: SupplyHarness, name: str) -> None:
    kind, action, step, items, *parent = EVENTS[name]
    assert made.pack("manufacturer", CASE, TWO) == OK
    more: dict[str, Any] = {"parent": parent[0] if parent else None}
    concerned = {ONE} if ONE in items else {"urn:tote"} if "urn:tote" in items else {TWO}
    if step == "shipping":
        more["receiver"] = "pharmacy"
    if kind == "transformation":
        more["outputs"], concerned = groups([pack("new")]), {pack("new")}
    event = made.event(kind, action, step, items, disposition="non_sellable_other", **more)
    assert made.capture("manufacturer", event) == OK
    assert all(is_held(made, each) for each in concerned)


@pytest.mark.parametrize("step", ["inspecting", "transporting"])
def test_goods_lost_in_transit_are_held(made: SupplyHarness, step: str) -> None:
    assert made.ship("manufacturer", "pharmacy", ONE) == OK
    assert made.observe("manufacturer", "inspecting", ONE).code == "supply.in_transit"
    assert made.observe("manufacturer", step, ONE, disposition="stolen") == OK
    assert is_held(made)
    assert made.receive("pharmacy", ONE) == OK
    assert made.dispense("pharmacy", ONE).code == "supply.quarantined"
    assert made.observe("pharmacy", "inspecting", ONE, disposition="conformant") == OK
    assert made.dispense("pharmacy", ONE) == OK


@pytest.mark.parametrize(
    ("action", "step"),
    [("OBSERVE", "destroying"), ("OBSERVE", "decommissioning"), ("DELETE", "inspecting")],
)
@pytest.mark.parametrize("way", ["in transit", "packed and in transit"])
def test_goods_that_cannot_be_finalized_yet_are_held(
    made: SupplyHarness, action: str, step: str, way: str
) -> None:
    assert made.commission("manufacturer", pack("loose")) == OK
    if "packed" in way:
        assert made.pack("manufacturer", CASE, ONE, TWO) == OK
    assert made.ship("manufacturer", "pharmacy", CASE if "packed" in way else ONE) == OK
    ended = made.event("object", action, step, [ONE, pack("loose")])
    assert made.capture("rival", ended).code == "supply.in_transit"
    assert made.capture("manufacturer", ended) == OK
    assert is_held(made)
    assert not is_held(made, TWO)
    assert made.custody(ONE).status == "active"
    assert made.custody(pack("loose")).status in {"destroyed", "decommissioned"}
    assert made.declare("manufacturer", ended).code == "supply.not_undoable"
    who = "pharmacy"
    assert made.receive(who, CASE if "packed" in way else ONE) == OK
    if "packed" in way:
        assert made.unpack(who, CASE) == OK
    assert made.ship(who, "hospital", ONE) == Result(
        "supply.quarantined", "actions[0].items[0].names[0]"
    )
    assert made.observe(who, "destroying", ONE) == OK


@pytest.mark.parametrize("others", [(), (ONE,), (pack("loose"),), ("urn:pallet",)])
def test_decommissioning_a_full_case_can_be_reversed(
    made: SupplyHarness, others: tuple[str, ...]
) -> None:
    assert made.commission("manufacturer", pack("loose")) == OK
    assert made.pack("manufacturer", CASE, ONE, TWO) == OK
    assert made.pack("manufacturer", "urn:pallet", CASE) == OK
    lost = made.event("object", "DELETE", "decommissioning", [CASE, *others], disposition="stolen")
    assert made.capture("manufacturer", lost) == OK
    assert made.declare("manufacturer", lost) == OK
    assert {made.custody(it).status for it in (CASE, *others)} == {"active"}
    assert made.custody(ONE).containers == (CASE, "urn:pallet")
    assert is_held(made, TWO)
    check_blocked(made)
    for item in {CASE, *others}:
        assert made.observe("manufacturer", "inspecting", item, disposition="conformant") == OK
    assert made.ship("manufacturer", "pharmacy", TWO) == OK


@pytest.mark.parametrize("items", [(ONE, CASE), (CASE, ONE)])
def test_container_is_destroyed_with_its_listed_contents(
    made: SupplyHarness, items: tuple[str, ...]
) -> None:
    assert made.pack("manufacturer", CASE, ONE) == OK
    assert made.observe("manufacturer", "destroying", *items) == OK
    assert made.custody(ONE).status == "destroyed"


def test_only_the_custodians_events_place_holds(made: SupplyHarness) -> None:
    assert made.ship("manufacturer", "pharmacy", ONE) == OK
    assert made.observe("carrier", "arriving", ONE, disposition="damaged") == OK
    assert not is_held(made)
    assert made.receive("pharmacy", ONE, disposition="damaged") == OK
    assert is_held(made)
    stated = made.event("object", "OBSERVE", "inspecting", [TWO], disposition="stolen")
    assert made.capture("rival", stated).code == "supply.not_custodian"


def test_favorable_term_lifts_no_quarantine_but_a_release_lifts_both(made: SupplyHarness) -> None:
    assert made.observe("manufacturer", "inspecting", ONE, disposition="damaged") == OK
    assert made.submit("manufacturer-service", quarantine(ONE)) == OK
    assert made.observe("manufacturer", "inspecting", ONE, disposition="conformant") == OK
    assert is_held(made)
    assert made.observe("manufacturer", "inspecting", ONE, disposition="damaged") == OK
    assert made.submit("manufacturer-admin", QuarantineLift(ONE, "manufacturer")) == OK
    assert not is_held(made)
    assert made.observe("manufacturer", "inspecting", TWO, disposition="damaged") == OK
    assert made.submit("manufacturer-service", QuarantineLift(TWO, "manufacturer")).code == (
        "sender.wrong_kind"
    )
    assert made.submit("manufacturer-admin", QuarantineLift(TWO, "manufacturer")) == OK
    assert not is_held(made, TWO)


def test_hold_reason_names_the_term_and_its_sender(made: SupplyHarness) -> None:
    assert made.observe("manufacturer", "inspecting", ONE, disposition="stolen") == OK
    said_ms = made.timestamp_ms
    assert made.observe("manufacturer", "storing", ONE) == OK
    found = item_summary(made.state, ONE, made.timestamp_ms)
    assert found is not None
    (reason,) = found.reasons
    assert (reason.organization, reason.since_ms, reason.reason) == (
        "manufacturer",
        said_ms,
        "stolen",
    )


def test_non_binding_event_places_no_hold(made: SupplyHarness) -> None:
    assert (
        made.observe("manufacturer", "inspecting", ONE, disposition="stolen", binding=False) == OK
    )
    assert not is_held(made)


def test_containers_around_held_items_are_limited(
    made: SupplyHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(event_context, "EVENT_CONTAINERS_MAX", 1)
    assert made.pack("manufacturer", "00/095211411", ONE) == OK
    assert made.pack("manufacturer", "00/095211412", TWO) == OK
    result = made.observe("manufacturer", "inspecting", ONE, TWO, disposition="damaged")
    assert result == Result("supply.too_many_containers", "actions[0].items")
    assert made.observe("manufacturer", "inspecting", ONE, disposition="damaged") == OK


def test_adverse_term_holds_amounts(made: SupplyHarness) -> None:
    def some(count: int) -> ClassQuantities:
        return quantities((lot(), count, 0, ""))

    assert made.commission("manufacturer", quantities=some(10)) == OK
    assert made.ship("manufacturer", "hospital", quantities=some(10)) == OK
    assert made.receive("hospital", quantities=some(10), disposition="in_progress") == OK
    assert made.observe("hospital", "inspecting", quantities=some(4), disposition="damaged") == OK
    for step in ("dispensing", "shipping"):
        more = {"tag": TAG} if step == "dispensing" else {"receiver": "manufacturer"}
        result = made.observe("hospital", step, quantities=some(7), **more)
        assert result == Result("supply.quarantined", "actions[0].quantities[0].amount")
    (stock, _) = stocks(made.state, lot(), made.timestamp_ms)
    assert stock.place.member == "hospital"
    assert (stock.amount, stock.held) == (Amount(10, 0, ""), Amount(4, 0, ""))
    assert made.dispense("hospital", quantities=some(6)) == OK
    # Returned amounts stay on hold at the destination.
    back = {"quantities": some(3), "disposition": "returned"}
    assert made.ship("hospital", "manufacturer", **back) == OK
    assert made.receive("manufacturer", quantities=some(3)) == OK
    assert made.ship("manufacturer", "hospital", quantities=some(1)).code == "supply.quarantined"
    assert (
        made.observe("manufacturer", "inspecting", quantities=some(3), disposition="conformant")
        == OK
    )
    assert made.ship("manufacturer", "hospital", quantities=some(3)) == OK


def test_unpacked_amounts_inherit_the_containers_hold(made: SupplyHarness) -> None:
    ten = quantities((lot(), 10, 0, ""))
    assert made.commission("manufacturer", quantities=ten) == OK
    assert made.pack("manufacturer", CASE, quantities=ten) == OK
    assert made.observe("manufacturer", "storing", CASE, disposition="expired") == OK
    assert made.unpack("manufacturer", CASE) == OK
    assert made.ship("manufacturer", "pharmacy", quantities=ten).code == "supply.quarantined"
    assert made.observe("manufacturer", "destroying", quantities=ten) == OK


def test_reports_the_most_serious_hold(made: SupplyHarness) -> None:
    assert made.observe("manufacturer", "inspecting", ONE, disposition="damaged") == OK
    made.recall(lot())
    assert made.ship("manufacturer", "pharmacy", ONE).code == "supply.recalled"
