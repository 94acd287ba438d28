"""Alerts reach the members concerned, and last as long as their cause."""

from random import Random

import pytest

from chain.types import DAY_MS
from ledger.schema.quality import INQUIRY_MEMBERS_MAX
from ledger.schema.supply_fields import LotFacts, RecallClass
from ledger.state import decoded
from ledger.supply.custody import custody_of
from ledger.supply.queries import alerts as source
from ledger.supply.queries.alerts import SupplyAlert, alerts
from ledger.supply.queries.recalled import LOTS_READ_MAX
from testnet.goods.names import gtin
from tests.ledger.harness import FrozenState, person
from tests.ledger.supply.events.totes import ITEMS, MEMBERS, World, event_of
from tests.ledger.supply.events.totes import PACKS as PACK_NAMES
from tests.ledger.supply.harness import GTIN, SupplyHarness, lot, pack, quantities
from tests.ledger.supply.quality.excursion_helpers import held_case
from tests.ledger.supply.quality_harness import (
    CASE,
    acknowledgment,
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
from tests.ledger.supply.queries.distribution import PACKS, spread
from tests.ledger.supply.stock_harness import SMALL, register_group


def alerts_for(chain: SupplyHarness, member: str, later_ms: int = 0) -> list[SupplyAlert]:
    """Returns all of a member's alerts, fetched one per page."""
    at_ms = chain.timestamp_ms + later_ms
    found, after = list[SupplyAlert](), b""
    while True:
        page = alerts(chain.state, member, at_ms, 1, after)
        found.extend(page.alerts)
        if page.next is None:
            break
        after = page.next
    assert tuple(found) == alerts(chain.state, member, at_ms, 1_000).alerts
    return found


def kinds(chain: SupplyHarness, member: str, later_ms: int = 0) -> list[str]:
    return [each.kind for each in alerts_for(chain, member, later_ms)]


def test_recall_alerts_all_members_concerned(chain: SupplyHarness) -> None:
    spread(chain)
    assert kinds(chain, "pharmacy") == []
    chain.submit("manufacturer-admin", recall(lot("L1")))
    opened_ms = chain.timestamp_ms
    name = person("recall").hex()
    assert set(alerts_for(chain, "pharmacy")) == {
        SupplyAlert("recall.held", name, opened_ms, (lot("L1"),)),
        SupplyAlert("recall.dispensed", name, opened_ms, (lot("L1"),)),
    }
    assert kinds(chain, "hospital") == ["recall.dispensed"]
    assert kinds(chain, "wholesaler") == ["recall.incoming"]
    assert set(kinds(chain, "manufacturer")) == {"recall.held", "recall.outgoing"}
    assert kinds(chain, "rival") == []
    chain.submit("pharmacy-nurse", acknowledgment(2, 3, 3, 3))
    assert kinds(chain, "pharmacy") == ["recall.held"]
    chain.submit("manufacturer-admin", closing())
    assert kinds(chain, "pharmacy") == []


def test_overdue_or_incomplete_shipment_alerts_both_sides(
    chain: SupplyHarness,
) -> None:
    chain.commission("manufacturer", *PACKS)
    chain.ship("manufacturer", "wholesaler", *PACKS[:3])
    assert kinds(chain, "manufacturer") == kinds(chain, "wholesaler") == []
    chain.receive("wholesaler", PACKS[0])
    assert kinds(chain, "manufacturer") == kinds(chain, "wholesaler") == ["shipment.incomplete"]
    late = 365 * DAY_MS
    (overdue, _) = alerts_for(chain, "wholesaler", late)
    assert (overdue.kind, overdue.subject) == ("shipment.overdue", "2")
    assert overdue.details == ("manufacturer", "wholesaler")
    assert kinds(chain, "manufacturer", late) == ["shipment.overdue", "shipment.incomplete"]
    assert kinds(chain, "pharmacy", late) == []
    chain.receive("wholesaler", *PACKS[1:3])
    assert kinds(chain, "manufacturer", late) == kinds(chain, "wholesaler", late) == []


@pytest.mark.parametrize(
    ("days", "expected"),
    [
        (91, []),
        (90, ["lot.expires_within_90_days"]),
        (31, ["lot.expires_within_90_days"]),
        (30, ["lot.expires_within_30_days"]),
        (0, ["lot.expired"]),
        (-400, ["lot.expired"]),
    ],
)
def test_alerts_on_expiring_lots_in_stock(
    chain: SupplyHarness, days: int, expected: list[str]
) -> None:
    expires_ms = chain.timestamp_ms + 900_000_000
    chain.commission("manufacturer", pack("1"), expires_ms=expires_ms)
    later_ms = expires_ms - days * DAY_MS - chain.timestamp_ms
    found = alerts(chain.state, "manufacturer", chain.timestamp_ms + later_ms, 10).alerts
    assert [each.kind for each in found] == expected
    assert [(each.subject, each.since_ms) for each in found] == [(lot(), expires_ms)] * len(
        expected
    )
    assert alerts(chain.state, "pharmacy", chain.timestamp_ms + later_ms, 10).alerts == ()


@pytest.mark.parametrize("subject", [pack("1"), lot()])
def test_quarantine_alerts_its_issuer_and_the_custodian(chain: SupplyHarness, subject: str) -> None:
    chain.commission("manufacturer", pack("1"))
    sold_to(chain, "pharmacy", pack("1"))
    chain.submit("regulator-admin", quarantine(subject))
    for member in ("regulator", "pharmacy"):
        (alert,) = alerts_for(chain, member)
        assert alert == SupplyAlert("quarantine", subject, chain.timestamp_ms, ("regulator",))
    assert kinds(chain, "hospital") == []
    chain.submit("regulator-admin", quarantine_lift(subject, "regulator"))
    assert kinds(chain, "pharmacy") == []


def test_excursion_alerts_the_manufacturer_then_the_custodian(chain: SupplyHarness) -> None:
    held_case(chain)
    assert kinds(chain, "manufacturer") == kinds(chain, "wholesaler") == ["excursion"]
    assert alerts_for(chain, "manufacturer")[0].subject == CASE
    chain.submit("manufacturer-admin", disposal(CASE, "destroy"))
    assert (kinds(chain, "manufacturer"), kinds(chain, "wholesaler")) == ([], ["excursion.destroy"])
    destruction = chain.event("object", "OBSERVE", "destroying", [CASE])
    assert chain.capture("wholesaler", destruction).ok
    assert kinds(chain, "wholesaler") == []
    assert chain.declare("wholesaler", destruction).ok
    assert kinds(chain, "wholesaler") == ["excursion.destroy"]


def test_reports_and_requests_alert_the_manufacturer(chain: SupplyHarness) -> None:
    chain.submit(
        "pharmacy-nurse", suspect_report(pack("false")), verification_request(pack("false"))
    )
    assert set(kinds(chain, "manufacturer")) == {"suspect", "verification"}
    assert kinds(chain, "pharmacy") == ["suspect"]
    assert kinds(chain, "rival") == []
    (alert,) = alerts_for(chain, "pharmacy")
    assert alert.details == (pack("false"), "pharmacy")
    chain.submit("manufacturer-admin", verification_response("genuine"))
    assert kinds(chain, "manufacturer") == kinds(chain, "pharmacy") == []


def test_report_on_a_lot_alerts_every_custodian(chain: SupplyHarness) -> None:
    ten = quantities((lot(), 10, 0, ""))
    chain.commission("manufacturer", quantities=ten)
    chain.ship("manufacturer", "hospital", quantities=ten)
    chain.receive("hospital", quantities=ten)
    chain.submit("rival-admin", suspect_report(lot()))
    for member in ("manufacturer", "hospital"):
        assert kinds(chain, member) == ["suspect"]
    assert kinds(chain, "rival") == ["suspect", "quarantine"]
    assert kinds(chain, "pharmacy") == []


@pytest.mark.parametrize("seed", range(25))
def test_an_inquiry_follows_its_goods_through_any_history(chain: SupplyHarness, seed: int) -> None:
    random = Random(seed)
    lines, start_ms = World(random, 12).lines, chain.timestamp_ms - 12
    for name in PACK_NAMES:
        assert chain.commission("manufacturer", ITEMS[name], lot=name, event_time_ms=0).ok
    for at in sorted(range(len(lines)), key=lambda it: it + random.uniform(0, seed % 4)):
        chain.capture(MEMBERS[lines[at][0]], event_of(chain, lines[at], start_ms + at))
        for item in ITEMS.values():
            if (found := custody_of(decoded(chain.state), item)) and found.status == "active":
                # Only the first report is accepted. It holds nothing, so the goods keep moving.
                chain.submit("rival-admin", suspect_report(item, item))
                listed = alerts(chain.state, found.custodian, chain.timestamp_ms, 99).alerts
                assert (item, "rival") in [each.details for each in listed], (lines, at)


def test_an_inquiry_follows_a_pack_that_is_commissioned_again(chain: SupplyHarness) -> None:
    mistake = chain.event("object", "ADD", "commissioning", [pack("1")], lot=LotFacts("A", None))
    assert chain.capture("manufacturer", mistake).ok
    assert chain.submit("rival-admin", suspect_report(pack("1"))).ok
    assert chain.declare("manufacturer", mistake).ok
    assert chain.commission("manufacturer", pack("1"), lot="B").ok
    sold_to(chain, "pharmacy", pack("1"))
    assert kinds(chain, "pharmacy") == ["suspect"]


def test_an_inquiry_that_names_many_members_reaches_them_all() -> None:
    clinics = [f"clinic-{it}" for it in range(INQUIRY_MEMBERS_MAX + 2)]
    chain = SupplyHarness(more=dict.fromkeys(clinics, "clinic"))
    for member in clinics:
        assert chain.submit(f"{member}-admin", suspect_report(pack("false"), member)).ok
    assert [kinds(chain, it) for it in clinics] == [["suspect"]] * len(clinics)
    assert kinds(chain, "rival") == []
    assert chain.submit("pharmacy-nurse", verification_request(pack("false"))).ok
    assert chain.submit("manufacturer-admin", verification_response("genuine")).ok
    assert not any(kinds(chain, it) for it in clinics)


def test_entries_read_per_page_are_limited(
    chain: SupplyHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(source, "ENTRIES_READ_MAX", 2)
    chain.commission("manufacturer", pack("own"))
    sold_to(chain, "pharmacy", pack("own"))
    for number in range(3):
        chain.submit("rival-nurse", suspect_report(pack(str(number)), str(number)))
    page = alerts(chain.state, "pharmacy", chain.timestamp_ms, 10)
    assert page.alerts == ()
    assert page.next is not None
    assert alerts(chain.state, "pharmacy", chain.timestamp_ms, 10, page.next).next is None


def test_too_many_recalled_lots_alert_those_who_had_the_product(chain: SupplyHarness) -> None:
    def alerted(member: str) -> list[str]:
        page = alerts(FrozenState(chain.state.entries), member, chain.timestamp_ms, 99)
        return [it.kind for it in page.alerts]

    spread(chain)
    for start in range(0, LOTS_READ_MAX, 64):
        lots = quantities(*((lot(f"A{start + it}"), 1, 0, "") for it in range(64)))
        assert chain.commission("manufacturer", quantities=lots).ok
    assert chain.submit("manufacturer-admin", recall(f"01/{GTIN}")).ok
    assert (alerted("pharmacy"), alerted("rival")) == (["recall.unclear"], [])
    # A member with many products checks every recall instead of following them.
    for number in range(20):
        assert chain.commission("rival", pack("a", gtin(20_000 + number)), vouched=True).ok
    assert alerted("rival") == []


def test_the_most_serious_alerts_come_first(chain: SupplyHarness) -> None:
    register_group(chain)
    for name, days in {"a": 80, "b": 20, "c": 1, "d": 400}.items():
        expires_ms = chain.timestamp_ms + days * DAY_MS
        assert chain.commission(
            "manufacturer", pack(name, SMALL), lot=name, expires_ms=expires_ms
        ).ok
    assert chain.ship(
        "manufacturer", "wholesaler", pack("d", SMALL), due_ms=chain.timestamp_ms + 60_000
    ).ok
    recalls = [recall(lot("a", SMALL), name=each, recall_class=each) for each in ("I", "II", "III")]
    holds = (quarantine(lot("b", SMALL)), suspect_report(pack("b", SMALL)))
    assert chain.submit("manufacturer-admin", *holds, *reversed(recalls)).ok
    found = alerts_for(chain, "manufacturer", 2 * DAY_MS)
    assert [each.subject for each in found[:3]] == [each.recall.hex() for each in recalls]
    assert [each.kind for each in found[3:]] == [
        *("suspect", "quarantine", "lot.expired", "shipment.overdue"),
        *("lot.expires_within_30_days", "lot.expires_within_90_days"),
    ]


def test_expiring_lots_hide_no_suspect_pack(chain: SupplyHarness) -> None:
    register_group(chain)
    expires_ms = chain.timestamp_ms + 20 * DAY_MS
    for name in map(str, range(210)):
        assert chain.commission(
            "manufacturer", pack(name, SMALL), lot=name, expires_ms=expires_ms
        ).ok
    assert chain.submit("manufacturer-admin", suspect_report(pack("1", SMALL))).ok
    first = alerts(chain.state, "manufacturer", chain.timestamp_ms, 200)
    assert first.next is not None
    rest = alerts(chain.state, "manufacturer", chain.timestamp_ms, 200, first.next)
    found = [each.kind for each in first.alerts + rest.alerts]
    assert found == ["suspect", *["lot.expires_within_30_days"] * 210]


@pytest.mark.parametrize("others", ["I", "II"])
def test_other_recalls_hide_no_class_one_recall(chain: SupplyHarness, others: RecallClass) -> None:
    *names, last = sorted(map(str, range(321)), key=person)  # Recalls are stored by ID.
    assert chain.commission("manufacturer", pack("a")).ok
    sold_to(chain, "hospital", pack("a"))
    for name in names:
        assert chain.submit(
            "manufacturer-admin", recall(lot(name), name=name, recall_class=others)
        ).ok
    assert chain.submit("manufacturer-admin", recall(lot(), name=last, recall_class="I")).ok
    page = alerts(chain.state, "hospital", chain.timestamp_ms, 200)
    if others == "I":
        assert page.next is not None
        page = alerts(chain.state, "hospital", chain.timestamp_ms, 200, page.next)
    assert [each[:2] for each in page.alerts] == [("recall.held", person(last).hex())]


def test_possibly_affected_lots_count_toward_a_page(
    chain: SupplyHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(source, "ENTRIES_READ_MAX", 100)
    assert chain.commission("manufacturer", pack("a"), lot="other").ok
    sold_to(chain, "hospital", pack("a"))
    assert chain.submit("manufacturer-admin", recall(lot())).ok
    assert alerts(chain.state, "hospital", chain.timestamp_ms, 10).next is None
    used = quantities((f"01/{GTIN}", 1, 0, ""))
    made = quantities(*((lot(str(it)), 1, 0, "") for it in range(50)))
    mixing = chain.event(
        "transformation", None, "x", quantities=used, output_quantities=made, binding=False
    )
    assert chain.capture("manufacturer", mixing).ok
    assert alerts(chain.state, "hospital", chain.timestamp_ms, 10).next is not None
