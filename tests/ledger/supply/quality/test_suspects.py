"""Suspect reports, and the verifications that clear or confirm them."""

from collections.abc import Callable

import pytest

from chain.block import OK, Result
from chain.types import DAY_MS
from ledger.schema.quality import WATCHED_MAX
from ledger.schema.supply_fields import ClassQuantities, LotFacts, Verdict
from ledger.supply.queries import quality as queries
from ledger.supply.queries.alerts import alerts
from tests.ledger.harness import person
from tests.ledger.supply.harness import RIVALS, SupplyHarness, lot, pack, quantities
from tests.ledger.supply.quality_harness import (
    CASE,
    PRODUCT,
    pending_verifications,
    quarantine,
    quarantine_lift,
    sold_to,
    suspect_report,
    verification_request,
    verification_response,
)

ONE, TWO, FALSE = pack("1"), pack("2"), pack("never-made")
REPORT, QUESTION = person("report"), person("question")


def in_pharmacy(chain: SupplyHarness) -> None:
    chain.commission("manufacturer", ONE, TWO)
    sold_to(chain, "pharmacy", ONE, TWO)


@pytest.mark.parametrize(
    ("sender", "holds"),
    [
        ("pharmacy-nurse", True),
        ("manufacturer-service", True),
        ("regulator-auditor", True),
        ("hospital-nurse", False),
        ("rival-admin", False),
    ],
)
def test_anyone_reports_but_only_involved_parties_place_holds(
    chain: SupplyHarness, sender: str, holds: bool
) -> None:
    in_pharmacy(chain)
    assert chain.submit(sender, suspect_report(ONE)) == OK
    found = queries.suspect(chain.state, REPORT)
    assert found is not None
    assert (found.entry.item, found.open) == (ONE, True)
    assert chain.dispense("pharmacy", ONE).code == ("supply.suspect" if holds else "ok")


def test_unknown_item_can_be_reported(chain: SupplyHarness) -> None:
    assert chain.submit("pharmacy-nurse", suspect_report(FALSE)) == OK
    assert queries.suspect(chain.state, REPORT) is not None
    assert chain.commission("manufacturer", FALSE) == OK
    assert chain.ship("manufacturer", "pharmacy", FALSE) == OK


def test_finalized_item_can_be_reported(chain: SupplyHarness) -> None:
    in_pharmacy(chain)
    chain.dispense("pharmacy", ONE)
    assert chain.submit("pharmacy-nurse", suspect_report(ONE)) == OK
    assert chain.custody(ONE).status == "dispensed"


@pytest.mark.parametrize("sender", ["pharmacy-nurse", "manufacturer-service", "rival-admin"])
@pytest.mark.parametrize("position", range(6))
def test_a_report_holds_a_pack_whichever_events_it_overtakes(
    chain: SupplyHarness, sender: str, position: int
) -> None:
    steps: list[Callable[[], Result]] = [
        lambda: chain.commission("manufacturer", ONE, TWO),
        lambda: chain.pack("manufacturer", CASE, ONE, TWO),
        lambda: chain.ship("manufacturer", "pharmacy", CASE, disposition="returned"),
        lambda: chain.receive("pharmacy", CASE),
        lambda: chain.ship("pharmacy", None, CASE, disposition="returned"),
        lambda: chain.receive("pharmacy", CASE, disposition="returned"),
    ]
    steps.insert(position, lambda: chain.submit(sender, suspect_report(ONE)))
    assert all(step().ok for step in steps)
    code = chain.dispense("pharmacy", CASE).code
    assert code == ("ok" if sender == "rival-admin" else "supply.held_inside")


@pytest.mark.parametrize("subject", [ONE, CASE])
@pytest.mark.parametrize("is_cleared", [False, True])
def test_further_reports_do_not_displace_an_early_one(
    chain: SupplyHarness, subject: str, is_cleared: bool
) -> None:
    chain.commission("manufacturer", ONE)
    chain.pack("manufacturer", CASE, ONE)
    chain.pack("manufacturer", "urn:pallet", CASE)
    for item in (subject, *(pack(f"copy{it}") for it in range(20))):
        assert chain.submit("pharmacy-nurse", suspect_report(item, item)) == OK
    if is_cleared:
        verdict = verification_request(subject), verification_response("genuine")
        assert chain.submit("manufacturer-admin", *verdict) == OK
    sold_to(chain, "pharmacy", "urn:pallet")
    assert chain.dispense("pharmacy", ONE).code == ("ok" if is_cleared else "supply.suspect")


@pytest.mark.parametrize("others", [WATCHED_MAX - 1, WATCHED_MAX])
def test_a_member_is_told_to_repeat_a_report_that_has_placed_no_hold(
    chain: SupplyHarness, others: int
) -> None:
    def unheld(member: str = "pharmacy") -> list[str]:
        found = alerts(chain.state, member, chain.timestamp_ms, 100).alerts
        return [it.subject for it in found if it.kind == "suspect.not_held"]

    chain.commission("manufacturer", ONE)
    chain.pack("manufacturer", CASE, ONE)
    for item in (ONE, *(pack(f"copy{it}") for it in range(others))):
        assert chain.submit("pharmacy-nurse", suspect_report(item, item)) == OK
    assert unheld() == unheld("manufacturer") == []
    assert chain.ship("manufacturer", "pharmacy", CASE) == OK
    assert unheld() == [ONE] * (others == WATCHED_MAX)
    for item in unheld():
        assert chain.submit("pharmacy-nurse", suspect_report(item)) == OK
    assert (unheld(), chain.dispense("pharmacy", CASE).code) == ([], "supply.held_inside")


@pytest.mark.parametrize("others", ["late", "delivered", "genuine"])
def test_an_early_report_outlasts_time_and_settled_reports(
    chain: SupplyHarness, others: str
) -> None:
    packs = [pack(f"other{it}") for it in range(WATCHED_MAX) if others != "late"]
    chain.commission("manufacturer", ONE, *packs)
    chain.pack("manufacturer", CASE, ONE)
    assert chain.submit("pharmacy-nurse", suspect_report(ONE)) == OK
    for item in packs:
        assert chain.submit("pharmacy-nurse", suspect_report(item, item)) == OK
        if others == "delivered":
            sold_to(chain, "pharmacy", item)
        else:
            verdict = verification_request(item, item), verification_response("genuine", item)
            assert chain.submit("manufacturer-admin", *verdict) == OK
    chain.timestamp_ms += 0 if packs else 4 * DAY_MS
    sold_to(chain, "pharmacy", CASE)
    assert chain.dispense("pharmacy", CASE).code == "supply.held_inside"


@pytest.mark.parametrize("position", range(1, 5))
def test_a_report_of_a_lot_covers_cases_and_late_deliveries(
    chain: SupplyHarness, position: int
) -> None:
    five = quantities((lot(), 5, 0, ""))
    steps: list[Callable[[], Result]] = [
        lambda: chain.commission("manufacturer", quantities=five),
        lambda: chain.pack("manufacturer", CASE, quantities=five),
        lambda: chain.ship("manufacturer", "pharmacy", CASE),
        lambda: chain.receive("pharmacy", CASE),
    ]
    steps.insert(position, lambda: chain.submit("pharmacy-nurse", suspect_report(lot())))
    assert all(step().ok for step in steps)
    assert chain.dispense("pharmacy", quantities=five).code == "supply.quarantined"
    assert chain.ship("pharmacy", "hospital", quantities=five, disposition="returned") == OK
    assert chain.receive("hospital", quantities=five) == OK
    assert chain.dispense("hospital", quantities=five).code == "supply.quarantined"


@pytest.mark.parametrize("code", ["supply.suspect", "supply.quarantined"])
@pytest.mark.parametrize("subject", [CASE, "urn:pallet"])
def test_only_an_earlier_shipping_passes_an_inherited_hold(
    chain: SupplyHarness, code: str, subject: str
) -> None:
    chain.commission("manufacturer", ONE, TWO)
    chain.pack("manufacturer", CASE, ONE, TWO)
    chain.pack("manufacturer", "urn:pallet", CASE)
    at_ms = chain.timestamp_ms + 1
    hold = suspect_report(subject) if code == "supply.suspect" else quarantine(subject)
    assert chain.submit("manufacturer-admin", hold) == OK
    assert chain.ship("manufacturer", None, ONE).code == code
    assert chain.ship("manufacturer", "pharmacy", ONE, event_time_ms=at_ms) == OK
    assert chain.dispense("pharmacy", ONE).code == code
    assert chain.ship("manufacturer", "pharmacy", TWO).code == code


def test_devices_cannot_report_and_ids_are_unique(chain: SupplyHarness) -> None:
    assert chain.submit("pharmacy-logger", suspect_report(ONE)).code == "sender.wrong_kind"
    chain.submit("pharmacy-nurse", suspect_report(ONE))
    assert chain.submit("hospital-nurse", suspect_report(TWO)).code == "suspect.exists"


def test_quality_unit_closes_all_reports_on_an_item(chain: SupplyHarness) -> None:
    in_pharmacy(chain)
    for number, sender in enumerate(("pharmacy-nurse", "hospital-nurse", "regulator-admin")):
        chain.submit(sender, suspect_report(ONE, str(number)))
    chain.submit("pharmacy-nurse", suspect_report(TWO, "two"))
    assert chain.submit("pharmacy-service", verification_request(ONE)) == OK
    assert chain.submit("manufacturer-admin", verification_response("genuine")) == OK
    assert [each.open for each in queries.suspects(chain.state, 10)].count(True) == 1
    assert chain.dispense("pharmacy", ONE) == OK
    assert chain.dispense("pharmacy", TWO).code == "supply.suspect"


def test_new_report_in_the_same_block_restores_the_hold(chain: SupplyHarness) -> None:
    in_pharmacy(chain)
    chain.submit("pharmacy-nurse", suspect_report(ONE), verification_request(ONE))
    chain.commit(
        chain.prepared("manufacturer-admin", verification_response("genuine")),
        chain.prepared("pharmacy-nurse", suspect_report(ONE, "again")),
    )
    again = queries.suspect(chain.state, person("again"))
    first = queries.suspect(chain.state, REPORT)
    assert first is not None
    assert again is not None
    assert (first.open, again.open) == (False, True)
    assert chain.dispense("pharmacy", ONE).code == "supply.suspect"


def test_service_can_respond_but_not_clear(chain: SupplyHarness) -> None:
    in_pharmacy(chain)
    chain.submit("hospital-nurse", verification_request(ONE, "first"))
    assert chain.submit("manufacturer-service", verification_response("genuine", "first")) == OK
    chain.submit("hospital-nurse", suspect_report(ONE, "elsewhere"))
    chain.submit("hospital-nurse", verification_request(ONE, "second"))
    assert chain.submit("manufacturer-service", verification_response("genuine", "second")) == OK
    report = queries.suspect(chain.state, person("elsewhere"))
    assert report is not None
    assert report.open
    chain.submit("pharmacy-nurse", suspect_report(ONE), verification_request(ONE))
    refused = chain.submit("manufacturer-service", verification_response("genuine"))
    assert (refused.code, refused.field) == (
        "verification.not_quality_unit",
        "actions[0].verdict",
    )
    assert chain.dispense("pharmacy", ONE).code == "supply.suspect"


@pytest.mark.parametrize(
    ("verdict", "code"),
    [
        ("genuine", "ok"),
        ("unknown", "ok"),
        ("suspect", "supply.suspect"),
        ("counterfeit", "supply.suspect"),
    ],
)
def test_a_verdict_takes_effect(chain: SupplyHarness, verdict: Verdict, code: str) -> None:
    in_pharmacy(chain)
    chain.submit("hospital-nurse", verification_request(ONE, lot=LotFacts("L1", None)))
    assert chain.submit("manufacturer-admin", verification_response(verdict)) == OK
    found = queries.verification(chain.state, QUESTION)
    assert found is not None
    assert (found.verdict, found.responded_ms) == (verdict, chain.timestamp_ms)
    assert len(queries.suspects(chain.state, 10)) == (0 if code == "ok" else 1)
    assert chain.dispense("pharmacy", ONE).code == code


def test_unknown_pack_can_be_declared_counterfeit(chain: SupplyHarness) -> None:
    assert chain.submit("pharmacy-nurse", verification_request(FALSE)) == OK
    assert chain.submit("manufacturer-service", verification_response("counterfeit")) == OK
    (report,) = queries.suspects(chain.state, 10)
    assert (report.entry.organization, report.entry.item) == ("manufacturer", FALSE)
    assert report.entry.reason == "counterfeit"


def test_requests_stay_pending_until_answered(
    chain: SupplyHarness,
) -> None:
    in_pharmacy(chain)
    chain.submit("pharmacy-service", verification_request(ONE, "a"))
    chain.submit("pharmacy-service", verification_request(TWO, "b"))
    chain.submit("pharmacy-service", verification_request(pack("9", RIVALS), "c"))
    assert pending_verifications(chain, "manufacturer") == [person("a"), person("b")]
    chain.submit("manufacturer-service", verification_response("unknown", "a"))
    assert pending_verifications(chain, "manufacturer") == [person("b")]
    assert pending_verifications(chain, "rival") == [person("c")]


@pytest.mark.parametrize(
    ("sender", "code"),
    [
        ("rival-admin", "verification.not_permitted"),
        ("regulator-admin", "verification.not_permitted"),
        ("manufacturer-logger", "sender.wrong_kind"),
        ("manufacturer-service", "ok"),
    ],
)
def test_only_the_manufacturer_answers_and_once(
    chain: SupplyHarness, sender: str, code: str
) -> None:
    assert (
        chain.submit("manufacturer-admin", verification_response("genuine")).code
        == "verification.unknown"
    )
    chain.submit("pharmacy-nurse", verification_request(ONE))
    assert chain.submit(sender, verification_response("unknown")).code == code
    if code == "ok":
        assert (
            chain.submit("manufacturer-admin", verification_response("genuine")).code
            == "verification.answered"
        )


def test_request_needs_one_item_of_one_known_manufacturer(chain: SupplyHarness) -> None:
    chain.submit("pharmacy-nurse", verification_request(ONE))
    refused = {
        "verification.exists": verification_request(ONE),
        "verification.no_manufacturer": verification_request("01/00000000000000/21/1", "other"),
        "sender.wrong_kind": verification_request(ONE, "third"),
    }
    for code, action in refused.items():
        sender = "pharmacy-logger" if code == "sender.wrong_kind" else "pharmacy-nurse"
        assert chain.submit(sender, action).code == code
    assert chain.submit("pharmacy-nurse", verification_request("nobody's", "x")).code == (
        "verification.no_manufacturer"
    )


def test_serialized_packs_must_be_named_individually(chain: SupplyHarness) -> None:
    in_pharmacy(chain)
    for many in (lot(), PRODUCT):
        for action in (verification_request(many), suspect_report(many)):
            result = chain.submit("pharmacy-nurse", action)
            assert result == Result("supply.no_serial", "actions[0].item")
    assert chain.submit("pharmacy-nurse", suspect_report(lot("never-made"))) == OK


@pytest.mark.parametrize("subject", [lot(), PRODUCT])
@pytest.mark.parametrize(
    ("sender", "at_hospital", "at_pharmacy"),
    [
        ("hospital-nurse", "supply.quarantined", "ok"),
        ("manufacturer-service", "supply.suspect", "supply.suspect"),
        ("regulator-auditor", "supply.suspect", "supply.suspect"),
        ("rival-admin", "ok", "ok"),
    ],
)
def test_goods_without_serial_numbers_are_reported_by_lot(
    chain: SupplyHarness, subject: str, sender: str, at_hospital: str, at_pharmacy: str
) -> None:
    one = amounts_at_two_sites(chain, subject)
    assert chain.submit(sender, suspect_report(subject)) == OK
    assert chain.dispense("hospital", quantities=one).code == at_hospital
    assert chain.dispense("pharmacy", quantities=one).code == at_pharmacy
    assert chain.submit("hospital-nurse", verification_request(subject)) == OK
    if at_pharmacy == "supply.suspect":
        refused = chain.submit("manufacturer-service", verification_response("genuine"))
        assert refused.code == "verification.not_quality_unit"
    assert chain.submit("manufacturer-admin", verification_response("genuine")) == OK
    if sender == "hospital-nurse":
        assert chain.submit("hospital-nurse", quarantine_lift(subject, "hospital")) == OK
    assert chain.dispense("hospital", quantities=one) == OK
    assert chain.dispense("pharmacy", quantities=one) == OK


@pytest.mark.parametrize("subject", [lot(), PRODUCT])
def test_verdict_on_a_lot_holds_the_whole_lot(chain: SupplyHarness, subject: str) -> None:
    one = amounts_at_two_sites(chain, subject)
    assert chain.submit("hospital-nurse", verification_request(subject)) == OK
    assert chain.submit("manufacturer-service", verification_response("counterfeit")) == OK
    for site in ("hospital", "pharmacy"):
        assert chain.dispense(site, quantities=one).code == "supply.suspect"


def amounts_at_two_sites(chain: SupplyHarness, subject: str) -> ClassQuantities:
    """Puts five units of a lot at the hospital and five at the pharmacy. Returns one unit."""
    ten, five, one = (quantities((subject, count, 0, "")) for count in (10, 5, 1))
    assert chain.commission("manufacturer", quantities=ten) == OK
    for site in ("hospital", "pharmacy"):
        assert chain.ship("manufacturer", site, quantities=five) == OK
        assert chain.receive(site, quantities=five) == OK
    return one


def test_container_is_cleared_only_if_it_has_one_manufacturer(
    chain: SupplyHarness,
) -> None:
    chain.commission("manufacturer", ONE)
    chain.pack("manufacturer", CASE, ONE)
    sold_to(chain, "wholesaler", CASE)
    chain.submit("wholesaler-nurse", verification_request(CASE), suspect_report(CASE))
    chain.commission("rival", pack("1", RIVALS))
    sold_to(chain, "wholesaler", pack("1", RIVALS), manufacturer="rival")
    assert chain.pack("wholesaler", CASE, pack("1", RIVALS)) == OK
    assert chain.submit("manufacturer-admin", verification_response("genuine")) == OK
    assert chain.ship("wholesaler", "pharmacy", CASE).code == "supply.suspect"
    assert chain.submit("wholesaler-nurse", verification_request(CASE, "b")).code == (
        "verification.no_manufacturer"
    )


def test_only_a_regulator_clears_a_mixed_case_but_not_the_packs_in_it(chain: SupplyHarness) -> None:
    in_pharmacy(chain)
    other = pack("1", RIVALS)
    assert chain.commission("rival", other) == OK
    sold_to(chain, "pharmacy", other, manufacturer="rival")
    tote = "urn:example:tote:1"
    assert chain.pack("pharmacy", tote, ONE, other) == OK
    for item in (ONE, tote):
        assert chain.submit("pharmacy-nurse", suspect_report(item, name=item)) == OK
    for member, item, code in (
        ("pharmacy", tote, "verification.no_manufacturer"),
        ("manufacturer", tote, "verification.no_manufacturer"),
        ("regulator", ONE, "verification.not_permitted"),
        ("regulator", tote, "ok"),
    ):
        release = verification_request(item), verification_response("genuine")
        assert chain.submit(f"{member}-admin", *release).code == code
    assert chain.dispense("pharmacy", ONE).code == "supply.suspect"
    assert chain.dispense("pharmacy", other) == OK
