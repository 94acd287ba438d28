"""Each kind of supply chain alert: who gets it, and what ends it."""

import pytest

from chain.types import DAY_MS, HOUR_MS
from ledger.ids import organization_owner
from ledger.schema.goods import ClaimDecide
from ledger.schema.succession import FORMER_MEMBER, FormerMemberEntry
from ledger.schema.supply_fields import LotFacts
from ledger.supply.events.facts import facts_of
from tests.ledger.harness import person
from tests.ledger.supply.harness import COLD, GTIN, RIVALS, ROLES, TAG, lot, pack
from tests.ledger.supply.quality.excursion_helpers import warm
from tests.ledger.supply.quality_harness import (
    disposal,
    quarantine,
    quarantine_lift,
    sold_to,
    suspect_report,
    verification_request,
    verification_response,
)
from tests.ledger.supply.stock_harness import SMALL, bulk, deliver
from tests.node.api.viewed_chain import ViewedChain

MAKER, WHOLESALER, HOSPITAL, PHARMACY = "manufacturer", "wholesaler", "hospital", "pharmacy"
REGULATOR = "regulator"
A, B, BULK = pack("A"), pack("B"), lot(gtin=SMALL)
FOREIGN = "04012345123456"
IMPORTED = pack("I", FOREIGN)


@pytest.fixture
def chain():
    """The wholesaler has the packs A and B."""
    chain = ViewedChain()
    assert chain.commission(MAKER, A, B).ok
    sold_to(chain, WHOLESALER, A, B)
    chain.pass_time(HOUR_MS)
    return chain


def told(chain, *kinds):
    """Returns the alerts of these kinds, by the members that have any."""
    found = {member: chain.alerts(member, *kinds) for member in ROLES}
    return {member: alerts for member, alerts in found.items() if alerts}


def only(alert, *members):
    return {member: [alert] for member in members}


def test_a_suspect_report_lasts_until_the_pack_is_found_genuine(chain):
    report = suspect_report(A)
    assert chain.submit("pharmacy-admin", report).ok
    alert = ("suspect", report.report.hex(), A, PHARMACY)
    assert told(chain, "suspect") == only(alert, PHARMACY, WHOLESALER, MAKER)
    assert chain.submit("wholesaler-admin", verification_request(A)).ok
    request = ("verification", person("question").hex(), A, WHOLESALER)
    assert told(chain, "verification") == only(request, MAKER)
    assert chain.submit("manufacturer-admin", verification_response("genuine")).ok
    assert told(chain, "suspect", "verification") == {}


def test_a_successor_gets_a_former_members_verifications_but_not_its_stock(chain):
    assert chain.commission(MAKER, lot="L1", quantities=bulk(5)).ok
    assert chain.submit("wholesaler-admin", verification_request(A)).ok
    left = FormerMemberEntry(MAKER, chain.timestamp_ms, "rival", None, "")
    chain.change(lambda state: FORMER_MEMBER.put(state, organization_owner(MAKER), entry=left))
    assert chain.alerts("rival", "verification") == chain.alerts(MAKER, "verification") != []
    assert (chain.rows("rival"), chain.row(MAKER).usable) == ([], 5)


@pytest.mark.parametrize(
    ("placer", "subject", "members"),
    [
        (WHOLESALER, A, [WHOLESALER]),
        (MAKER, A, [WHOLESALER, MAKER]),
        (REGULATOR, lot(), [WHOLESALER, REGULATOR]),
        (MAKER, f"01/{GTIN}", [WHOLESALER, MAKER]),
        (PHARMACY, lot(), [PHARMACY]),
    ],
)
def test_a_quarantine_alerts_its_member_and_the_holders(chain, placer, subject, members):
    assert chain.submit(f"{placer}-admin", quarantine(subject)).ok
    assert told(chain, "quarantine") == only(("quarantine", subject, placer), *members)
    assert chain.submit(f"{placer}-admin", quarantine_lift(subject, placer)).ok
    assert told(chain, "quarantine") == {}


def test_a_stop_is_a_quarantine_and_plain_damage_is_not(chain):
    deliver(chain, HOSPITAL, bulk(5))
    chain.sent(HOSPITAL, "inspecting", quantities=bulk(1), disposition="damaged")
    assert told(chain, "quarantine") == {}
    chain.sent(HOSPITAL, "inspecting", quantities=bulk(6), disposition="damaged")
    assert told(chain, "quarantine") == only(("quarantine", BULK, HOSPITAL), HOSPITAL)


@pytest.mark.parametrize("decision", ["release", "destroy"])
def test_an_excursion_waits_for_the_manufacturer(chain, decision):
    vial = pack("V", COLD)
    assert chain.commission(MAKER, vial).ok
    sold_to(chain, HOSPITAL, vial)
    warm(chain, HOSPITAL, vial, 3)
    assert told(chain, "excursion") == only(("excursion", vial, HOSPITAL), HOSPITAL, MAKER)
    assert chain.submit("manufacturer-admin", disposal(vial, decision)).ok
    if decision == "destroy":
        assert told(chain, "excursion") == only(("excursion.destroy", vial, MAKER), HOSPITAL)
        chain.sent(HOSPITAL, "destroying", vial, action="DELETE")
    assert told(chain, "excursion") == {}


def test_a_delivery_is_incomplete_or_overdue_until_all_is_received(chain):
    chain.sent(WHOLESALER, "shipping", A, B, receiver=HOSPITAL)
    about = (str(chain.entry().shipment), WHOLESALER, HOSPITAL)
    assert told(chain, "shipment.") == {}
    chain.pass_time(7 * DAY_MS)
    assert told(chain, "shipment.") == only(("shipment.overdue", *about), WHOLESALER, HOSPITAL)
    chain.sent(HOSPITAL, "receiving", A)
    incomplete = ("shipment.incomplete", *about)
    assert told(chain, "shipment.incomplete") == only(incomplete, WHOLESALER, HOSPITAL)
    chain.sent(HOSPITAL, "receiving", B)
    assert told(chain, "shipment.") == {}


def test_incomplete_deliveries_from_outside_each_name_their_goods(chain):
    expected = []
    for name in ("X", "Y"):
        packs = [pack(f"{name}{serial}", FOREIGN) for serial in (1, 2)]
        assert chain.commission(HOSPITAL, *packs, lot=name, vouched=True).ok
        chain.sent(HOSPITAL, "shipping", *packs, receiver=HOSPITAL, vouched=True)
        expected.append(("shipment.incomplete", str(chain.entry().shipment), (lot(name, FOREIGN),)))
        chain.sent(HOSPITAL, "receiving", packs[0])
    alerts = chain.page(HOSPITAL).alerts
    assert [(alert.kind, alert.subject, alert.goods) for alert in alerts] == expected


def test_an_unbacked_quantity_alerts_its_overseers_after_the_grace_period(chain):
    chain.grace_ms = DAY_MS
    deliver(chain, WHOLESALER, bulk(10))
    chain.sent(WHOLESALER, "shipping", quantities=bulk(15), receiver=HOSPITAL, may_wait=True)
    alert = ("shipment.unbacked", BULK, WHOLESALER)
    assert told(chain, "shipment.unbacked") == only(alert, WHOLESALER, HOSPITAL)
    chain.pass_time(40 * DAY_MS)
    assert told(chain, "shipment.unbacked") == only(alert, WHOLESALER, HOSPITAL, MAKER, REGULATOR)
    chain.sent(HOSPITAL, "destroying", quantities=bulk(15), action="DELETE")
    assert told(chain, "shipment.unbacked") == {}


def test_a_pack_that_is_sold_twice_is_disputed_until_a_regulator_decides(chain):
    sold_to(chain, HOSPITAL, A, manufacturer=WHOLESALER)
    sold_to(chain, PHARMACY, A, manufacturer=WHOLESALER)
    alert = ("shipment.unbacked", lot(), PHARMACY, WHOLESALER, A)
    everyone = (WHOLESALER, HOSPITAL, PHARMACY, MAKER, REGULATOR)
    assert told(chain, "shipment.unbacked") == only(alert, *everyone)
    chain.pass_time(2 * DAY_MS)  # The second receipt is tried for a day.
    assert chain.submit("regulator-admin", quarantine_lift(A, REGULATOR)).ok
    assert told(chain, "shipment.unbacked") == {}


@pytest.mark.parametrize("claimant_is_earlier", [False, True])
@pytest.mark.parametrize("ending", ["upheld", "dismissed", "withdrawn"])
def test_a_contested_intake_lasts_until_its_claim_is_decided(chain, ending, claimant_is_earlier):
    assert chain.commission(WHOLESALER, IMPORTED, vouched=True).ok
    at_ms = chain.timestamp_ms - claimant_is_earlier * HOUR_MS
    fields = {"action": "ADD", "vouched": True, "event_time_ms": at_ms}
    intake = chain.sent(HOSPITAL, "commissioning", IMPORTED, **fields)
    claim = facts_of(intake)
    alert = ("intake.contested", claim.hex(), HOSPITAL, WHOLESALER, IMPORTED)
    assert told(chain, "intake.") == only(alert, WHOLESALER, HOSPITAL, REGULATOR)
    if ending == "withdrawn":
        assert chain.declare(HOSPITAL, intake).ok
    else:
        assert chain.submit("regulator-admin", ClaimDecide(HOSPITAL, claim, ending == "upheld")).ok
    assert told(chain, "intake.") == {}


@pytest.mark.parametrize(
    ("change", "subject"),
    [
        ("withdraws the shipping", lot()),
        ("withdraws a packing", lot()),
        ("adds a packing", lot()),
        ("adds a report on a packed pack", lot()),
        ("adds a report on the quantity", BULK),
        ("adds a report on another pack", None),
        ("adds a later report", None),
    ],
)
def test_a_senders_correction_alerts_the_receiver_for_30_days(chain, change, subject):
    deliver(chain, WHOLESALER, bulk(5))
    early = {"event_time_ms": chain.timestamp_ms}
    chain.pass_time(HOUR_MS)
    packing = chain.event("aggregation", "ADD", "packing", [A], parent="urn:case:1")
    assert chain.capture(WHOLESALER, packing).ok
    assert chain.pack(WHOLESALER, "urn:pallet:1", "urn:case:1").ok
    shipping = chain.sent(WHOLESALER, "shipping", "urn:pallet:1", receiver=HOSPITAL)
    chain.sent(WHOLESALER, "shipping", quantities=bulk(5), receiver=HOSPITAL)
    chain.sent(HOSPITAL, "receiving", "urn:pallet:1", quantities=bulk(5))
    assert told(chain, "shipment.corrected") == {}

    def report(*items, **fields):
        return chain.observe(WHOLESALER, "inspecting", *items, disposition="damaged", **fields)

    changes = {
        "withdraws the shipping": lambda: chain.declare(WHOLESALER, shipping),
        "withdraws a packing": lambda: chain.declare(WHOLESALER, packing),
        "adds a packing": lambda: chain.pack(WHOLESALER, "urn:case:1", B, **early),
        "adds a report on a packed pack": lambda: report(A, **early),
        "adds a report on the quantity": lambda: report(quantities=bulk(1), **early),
        "adds a report on another pack": lambda: report(B, **early),
        "adds a later report": lambda: report(A),
    }
    assert changes[change]().ok
    expected = only(("shipment.corrected", subject, WHOLESALER), HOSPITAL) if subject else {}
    assert told(chain, "shipment.corrected") == expected
    chain.pass_time(31 * DAY_MS)
    assert told(chain, "shipment.corrected") == {}


@pytest.mark.parametrize("change", ["withdrawal", "late event"])
def test_a_correction_that_leaves_a_shipping_without_goods_alerts_its_receiver(chain, change):
    new = pack("N")
    made = chain.sent(MAKER, "commissioning", new, action="ADD", lot=LotFacts("L1", None))
    chain.pass_time(HOUR_MS)
    chain.sent(MAKER, "shipping", new, receiver=HOSPITAL)
    if change == "withdrawal":
        assert chain.declare(MAKER, made).ok
    else:
        chain.sent(MAKER, "destroying", new, action="DELETE", event_time_ms=made.event_time_ms + 1)
    subject = new if change == "withdrawal" else lot()
    assert told(chain, "shipment.c") == only(("shipment.corrected", subject, MAKER), HOSPITAL)


def test_an_exporter_hears_of_reports_and_of_goods_that_come_back(chain):
    chain.sent(WHOLESALER, "shipping", A, B)
    assert told(chain, "export.") == {}
    chain.sent(MAKER, "inspecting", A, disposition="damaged")
    assert told(chain, "export.") == only(("export.reported", lot(), MAKER), WHOLESALER)
    assert chain.commission(PHARMACY, B, vouched=True).ok
    taken_in = ("export.taken_in", lot(), PHARMACY)
    assert told(chain, "export.taken_in") == only(taken_in, WHOLESALER)
    chain.pass_time(31 * DAY_MS)
    assert told(chain, "export.") == {}


@pytest.mark.parametrize("cause", ["found goods", "unclear"])
def test_stock_is_uncertain_until_a_count_agrees(chain, cause):
    deliver(chain, HOSPITAL, bulk(9))
    if cause == "unclear":
        assert chain.commission(MAKER, pack("S", SMALL)).ok
        sold_to(chain, HOSPITAL, pack("S", SMALL))
    chain.count(HOSPITAL, bulk(12))
    assert told(chain, "stock.uncertain") == only(("stock.uncertain", BULK), HOSPITAL)
    chain.count(HOSPITAL, bulk(10 if cause == "unclear" else 12))
    assert told(chain, "stock.uncertain") == {}


def test_stock_is_uncertain_with_fewer_than_no_packs(chain):
    box = pack("S", SMALL)
    assert chain.commission(MAKER, box).ok
    sold_to(chain, HOSPITAL, box)
    by_lot = chain.sent(HOSPITAL, "dispensing", quantities=bulk(1), tag=TAG)
    chain.sent(HOSPITAL, "shipping", box, receiver=PHARMACY)
    assert told(chain, "stock.uncertain") == only(("stock.uncertain", BULK), HOSPITAL)
    assert chain.declare(HOSPITAL, by_lot).ok
    assert told(chain, "stock.uncertain") == {}


def test_a_lot_in_stock_alerts_as_its_expiry_nears(chain):
    deliver(chain, HOSPITAL, bulk(1), chain.timestamp_ms + 100 * DAY_MS)
    assert told(chain, "lot.") == {}
    for days, kind in ((10, "expires_within_90_days"), (60, "expires_within_30_days")):
        chain.pass_time(days * DAY_MS)
        assert told(chain, "lot.") == only((f"lot.{kind}", BULK), HOSPITAL)
    chain.pass_time(30 * DAY_MS)
    assert told(chain, "lot.") == only(("lot.expired", BULK), HOSPITAL)
    chain.sent(HOSPITAL, "destroying", quantities=bulk(1), action="DELETE")
    assert told(chain, "lot.") == {}


@pytest.mark.parametrize("limit", [1, 2, 5])
def test_pages_have_every_alert_once(chain, limit):
    for name in "XYZ":
        deliver(chain, WHOLESALER, bulk(1, name), chain.timestamp_ms + DAY_MS)
    assert chain.submit("wholesaler-admin", quarantine(A), suspect_report(B)).ok
    page = chain.page(WHOLESALER, limit)
    paged = list(page.alerts)
    while page.next is not None:
        page = chain.page(WHOLESALER, limit, page.next)
        assert 0 < len(page.alerts) <= limit
        paged += page.alerts
    assert tuple(paged) == chain.page(WHOLESALER).alerts
    assert [alert.kind for alert in paged[:3]] == [
        "suspect",
        "quarantine",
        "lot.expires_within_30_days",
    ]


def test_another_members_findings_and_lots_add_no_queries(chain):
    def cost():
        queries = []
        with chain.view.snapshot() as snapshot:
            database = snapshot.database
        database.exec_trace = lambda _, query, __: queries.append(query) or True
        alerts = chain.page(WHOLESALER).alerts
        database.exec_trace = None
        return alerts, len(queries)

    def flood(name):
        packs = [pack(f"{name}{serial}", RIVALS) for serial in range(50)]
        assert chain.commission("rival", *packs, lot=name, expires_ms=chain.timestamp_ms + 1).ok
        assert chain.commission("rival", *packs, lot=f"{name}2").ok
        chain.sent("rival", "shipping", *packs, receiver=PHARMACY)
        chain.sent(PHARMACY, "dispensing", *(f"{unknown}x" for unknown in packs), tag=TAG)

    assert chain.submit("wholesaler-admin", quarantine(A)).ok
    flood("a")
    own_alerts, before = cost()
    for name in "bcdefg":
        flood(name)
    alerts, queries = cost()
    assert alerts == own_alerts
    assert queries <= before + 3, "only the binary search for a time may grow"
