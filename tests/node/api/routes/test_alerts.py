"""Alerts about goods, for successful actions and for rejected attempts that count as evidence."""

from typing import Any

import pytest
from msgspec.structs import replace

from chain.block import Result
from chain.types import DAY_MS
from ledger.actions import Action
from ledger.schema.goods import SupplyCapture
from ledger.state import decoded
from ledger.supply.events.numbers import count_events
from node.api.goods.judged_alerts import alerts_for
from node.api.routes.alerts import GoodsAlert, alerts_of
from tests.ledger.harness import person
from tests.ledger.supply.harness import (
    COLD,
    lot,
    pack,
    quantities,
    reading,
)
from tests.ledger.supply.quality.excursion_helpers import attach, warm
from tests.ledger.supply.quality_harness import (
    CASE,
    closing,
    disposal,
    quarantine,
    quarantine_lift,
    recall,
    sold_to,
    suspect_report,
    verification_request,
    verification_response,
)
from tests.node.api.conftest import Node
from tests.node.api.helpers import listening
from tests.node.api.viewed_chain import ViewedChain

ONE, TWO = pack("1"), pack("2")


@pytest.fixture
def chain() -> ViewedChain:
    return ViewedChain()


def result_and_alerts(chain: ViewedChain, who: str, *actions: Action) -> tuple[Result, list[Any]]:
    """Executes a transaction and returns its result and alerts."""
    prepared = chain.prepared(who, *actions)
    earlier = count_events(decoded(chain.state))
    result = chain.submit(who, *actions)
    alerts = list(alerts_of(prepared.raw, result, chain.timestamp_ms, chain.state))
    with chain.view.snapshot() as snapshot:
        if event := snapshot.chain_event(earlier + 1):
            alerts.extend(alerts_for(snapshot, event, person(who), chain.timestamp_ms, DAY_MS))
    return result, alerts


def goods(
    kind: str, who: str, *things: str, code: str = "ok", subject: str | None = None
) -> GoodsAlert:
    named = None if subject is None else person(subject)
    return GoodsAlert(kind, code, named, things, person(who), who.partition("-")[0])


def dispensing(chain: ViewedChain, *items: str) -> SupplyCapture:
    return chain.event("object", "OBSERVE", "dispensing", items, tag=b"t" * 16)


def shipping(chain: ViewedChain, *items: str, receiver: str = "pharmacy") -> Action:
    return chain.event("object", "OBSERVE", "shipping", items, receiver=receiver)


def test_alerts_name_the_affected_goods(chain: ViewedChain) -> None:
    chain.commission("manufacturer", ONE)
    scope = (lot("L1"), lot("L2"))
    expected = {
        ("manufacturer-admin", recall(*scope)): ("recall.open", scope, "recall"),
        ("manufacturer-admin", closing()): ("recall.close", scope, "recall"),
        ("manufacturer-nurse", quarantine(ONE)): ("quarantine.place", (ONE,), None),
        ("manufacturer-nurse", quarantine_lift(ONE, "manufacturer")): (
            "quarantine.lift",
            (ONE,),
            None,
        ),
        ("pharmacy-nurse", suspect_report(TWO)): ("suspect.report", (TWO,), "report"),
        ("pharmacy-nurse", verification_request(TWO)): ("verification.request", (TWO,), "question"),
        ("manufacturer-admin", verification_response("counterfeit")): (
            "verification.respond",
            (TWO,),
            "question",
        ),
    }
    for (who, action), (kind, things, subject) in expected.items():
        result, alerts = result_and_alerts(chain, who, action)
        assert result.ok
        assert alerts == [goods(kind, who, *things, subject=subject)]


def test_each_action_causes_an_alert_and_a_rejected_transaction_none(
    chain: ViewedChain,
) -> None:
    _, alerts = result_and_alerts(
        chain, "manufacturer-admin", suspect_report(ONE), verification_request(ONE)
    )
    assert [each.kind for each in alerts] == ["suspect.report", "verification.request"]
    result, alerts = result_and_alerts(
        chain, "manufacturer-admin", suspect_report(TWO, "other"), suspect_report(ONE)
    )
    assert (result.code, alerts) == ("suspect.exists", [])
    assert result_and_alerts(chain, "manufacturer-admin", disposal(ONE))[1] == []


def test_an_excursion_alert_names_its_event(chain: ViewedChain) -> None:
    cold = pack("1", COLD)
    chain.commission("manufacturer", cold)
    chain.pack("manufacturer", CASE, cold)
    attach(chain, "manufacturer", CASE)
    warm(chain, "manufacturer", CASE, 2)
    from_ms = chain.timestamp_ms
    chain.pass_time(1_500_000)
    measured = reading("manufacturer-logger", from_ms, from_ms + 1_500_000, 12_000, 12_000)
    event = chain.event("object", "OBSERVE", "sensor_reporting", [cold], readings=(measured,))
    result, alerts = result_and_alerts(chain, "manufacturer-logger", event)
    assert result.ok
    assert alerts == [goods("excursion", "manufacturer-logger", CASE)]
    assert person("manufacturer-logger") == alerts[0].sender
    for copy in (replace(event, binding=False), replace(event, declaration=bytes(32))):
        result, alerts = result_and_alerts(chain, "manufacturer-service", copy)
        assert (result.code, alerts) == ("ok", [])


def test_second_commissioning_alerts_to_a_counterfeit(chain: ViewedChain) -> None:
    packs = [pack(str(number)) for number in range(5)]
    chain.commission("manufacturer", packs[3])
    chain.ship("manufacturer", "pharmacy", packs[3])
    event = chain.event("object", "ADD", "commissioning", packs)
    _, alerts = result_and_alerts(chain, "manufacturer-service", event)
    code = "supply.already_commissioned"
    assert alerts == [goods("rejected.counterfeit", "manufacturer-service", packs[3], code=code)]


def test_acting_on_goods_of_others_causes_an_alert(chain: ViewedChain) -> None:
    chain.commission("manufacturer", ONE)
    event = chain.event("object", "ADD", "commissioning", [TWO])
    _, alerts = result_and_alerts(chain, "rival-service", event)
    assert alerts == [
        goods("rejected.counterfeit", "rival-service", TWO, code="supply.not_manufacturer")
    ]
    _, alerts = result_and_alerts(chain, "wholesaler-service", shipping(chain, ONE))
    assert alerts == [
        goods("rejected.wrong_party", "wholesaler-service", ONE, code="supply.not_custodian")
    ]
    chain.pass_time(2 * DAY_MS)
    chain.ship("manufacturer", "wholesaler", ONE)
    receiving = chain.event("object", "OBSERVE", "receiving", [ONE])
    _, alerts = result_and_alerts(chain, "pharmacy-service", receiving)
    assert alerts == [
        goods("rejected.wrong_party", "pharmacy-service", ONE, code="supply.not_receiver")
    ]


def test_dispensing_held_shipped_ended_or_unknown_items_causes_an_alert(
    chain: ViewedChain,
) -> None:
    chain.commission("manufacturer", ONE, TWO)
    sold_to(chain, "pharmacy", ONE, TWO)
    chain.submit("manufacturer-admin", recall(lot()))
    failure_of = {"supply.recalled": ("rejected.held", ONE)}
    for code, (kind, thing) in failure_of.items():
        _, alerts = result_and_alerts(chain, "pharmacy-service", dispensing(chain, thing))
        assert alerts == [goods(kind, "pharmacy-service", thing, code=code)]
    chain.submit("manufacturer-admin", closing(lift=True))
    assert chain.ship("pharmacy", "hospital", TWO).ok
    for thing, kind, code in (
        (ONE, "rejected.not_free", "supply.final"),
        (TWO, "rejected.wrong_party", "supply.not_custodian"),
        (pack("false"), "rejected.counterfeit", "supply.unknown_item"),
    ):
        _, alerts = result_and_alerts(chain, "pharmacy-service", dispensing(chain, thing))
        assert alerts == [goods(kind, "pharmacy-service", thing, code=code)]


def test_quantities_without_a_source_cause_an_alert(chain: ViewedChain) -> None:
    made = chain.event(
        "object", "ADD", "commissioning", quantities=quantities((lot("L9"), 5, 0, "KGM"))
    )
    assert chain.capture("manufacturer", made).ok
    more = chain.event(
        "object",
        "OBSERVE",
        "shipping",
        quantities=quantities((lot("L9"), 6, 0, "KGM")),
        receiver="pharmacy",
    )
    _, alerts = result_and_alerts(chain, "manufacturer-service", more)
    assert alerts == [
        goods("rejected.quantity", "manufacturer-service", lot("L9"), code="supply.not_enough")
    ]


def test_a_finding_that_still_waits_causes_no_alert(chain: ViewedChain) -> None:
    early = replace(dispensing(chain, ONE), may_wait=True)
    assert result_and_alerts(chain, "pharmacy-service", early)[1] == []


@pytest.mark.parametrize(
    "field",
    ["", "actions", "actions[7].items[0].names[0]", "approvals[0]", "actions[0].devices[0]"],
)
def test_rejection_without_an_item_pointer_names_no_goods(chain: ViewedChain, field: str) -> None:
    prepared = chain.prepared("pharmacy-service", dispensing(chain, ONE))
    failure_of = Result("supply.recalled", field)
    alerts = list(alerts_of(prepared.raw, failure_of, chain.timestamp_ms, chain.state))
    assert all(each.things == () for each in alerts if isinstance(each, GoodsAlert))


async def test_openapi_describes_both_alert_types(node: Node) -> None:
    described = (await node.get("/openapi.json")).document["components"]["schemas"]
    assert set(described["PatientAlertEvent"]["properties"]) == {
        "kind",
        "patient",
        "subject",
        "transaction",
    }
    assert {"code", "things", "organization"} <= set(described["GoodsAlertEvent"]["properties"])


async def test_goods_alerts_go_to_organizations_but_not_patients(node: Node) -> None:
    cast = node.cast
    registered, _ = node.transactions.register(cast.patient, b"content")
    assert (await node.solo.committed_now(registered)).ok
    builder = node.transactions.builder(cast.clinician)
    reported = builder.new_id()
    builder.add(replace(suspect_report("01/09521141012345/21/false"), report=reported))
    built = node.transactions.finish(builder)
    assert (await node.solo.committed_now(built)).ok
    async with listening(node, "?after=1") as stream:
        alert, transaction, _ = await stream.take(3)
    assert (alert.kind, alert.id, transaction.kind) == ("alert", "", "transaction")
    assert alert.document == {
        "kind": "suspect.report",
        "code": "ok",
        "subject": reported.hex(),
        "things": ["01/09521141012345/21/false"],
        "product_names": {},
        "organization": "hospital-a",
        "sender": cast.clinician.principal.hex(),
        "transaction": {"id": built.id.hex(), "height": 2, "index": 0},
    }
    async with listening(node, "?after=1", wallet=cast.patient) as stream:
        (only,) = await stream.take(1)
    assert (only.kind, only.document) == ("block", {"height": 2})
