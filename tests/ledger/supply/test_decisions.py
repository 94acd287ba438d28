"""What consensus checks and keeps of quarantines, suspect reports and other decisions.

The view applies them to the goods (invariant 11 of docs/internals/ledger.md).
"""

import pytest

from chain.block import OK
from ledger.actions import Action
from ledger.ids import organization_owner
from ledger.schema.goods import (
    HELD_BY_CUSTODIAN,
    HELD_BY_MANUFACTURER,
    HELD_SUSPECT,
    ClaimDecide,
    EventStrike,
    LotAmend,
    ProductRegister,
    RegisterAssign,
)
from ledger.schema.quality import QUARANTINE, QuarantineEntry
from ledger.schema.supply_fields import Verdict
from ledger.supply import lookups
from tests.ledger.harness import digest, person
from tests.ledger.supply.harness import GTIN, SupplyHarness, lot, pack
from tests.ledger.supply.quality_harness import (
    CASE,
    PRODUCT,
    disposal,
    quarantine,
    quarantine_lift,
    suspect_report,
    verification_request,
    verification_response,
)

PACK = pack("1")
OUTSIDE_PACK = pack("1", "04012345000016")
CLAIM = digest("claim")


def product_holds(chain: SupplyHarness) -> int:
    product = lookups.product(chain.state, GTIN)
    assert product is not None
    return product.holds


def reporters(chain: SupplyHarness, item: str) -> list[str]:
    """Returns the members whose reports about `item` are open."""
    return sorted(found.entry.organization for found in lookups.open_reports(chain.state, item))


@pytest.mark.parametrize(
    ("who", "action", "code"),
    [
        ("carrier", quarantine(PACK), "ok"),
        ("carrier", disposal(PACK), "ok"),
        ("carrier", LotAmend(lot(), 1, "Typo"), "ok"),
        ("hospital", quarantine(lot("L1", "04012345000016")), "supply.unknown_product"),
        ("hospital", quarantine_lift(PACK, "hospital"), "ok"),
        ("regulator", quarantine_lift(lot(), "hospital"), "ok"),
        ("manufacturer", quarantine_lift(lot(), "hospital"), "quarantine.not_permitted"),
        ("regulator", ClaimDecide("hospital", CLAIM, True), "ok"),
        ("regulator", ClaimDecide("regulator", CLAIM, False), "claim.not_permitted"),
        ("manufacturer", ClaimDecide("hospital", CLAIM, True), "claim.not_permitted"),
        ("regulator", EventStrike(1), "ok"),
        ("regulator", EventStrike(2), "strike.not_permitted"),
        ("manufacturer", EventStrike(1), "strike.not_permitted"),
        ("regulator", EventStrike(0), "strike.unknown_event"),
        ("regulator", EventStrike(3), "strike.unknown_event"),
    ],
)
def test_decision_is_checked_without_its_goods_and_writes_nothing(
    chain: SupplyHarness, who: str, action: Action, code: str
) -> None:
    for member in ("hospital", "regulator"):
        assert chain.observe(member, "storing", PACK) == OK

    execution = chain.commit(chain.prepared(f"{who}-auditor", action))

    assert (execution.results[0].code, execution.writes) == (code, {})


@pytest.mark.parametrize("subject", [lot(), PRODUCT])
@pytest.mark.parametrize(
    ("who", "right"),
    [("regulator", "regulator"), ("manufacturer", "manufacturer"), ("rival", "custodian")],
)
def test_quarantine_is_listed_once_until_it_is_lifted(
    chain: SupplyHarness, subject: str, who: str, right: str
) -> None:
    assert chain.submit(f"{who}-service", quarantine(subject)) == OK
    assert chain.submit(f"{who}-admin", quarantine(subject)).code == "quarantine.exists"
    (found,) = lookups.quarantines(chain.state, subject)
    assert (found.subject, found.entry.organization, found.entry.right) == (subject, who, right)

    assert chain.submit(f"{who}-admin", quarantine_lift(subject, who)) == OK

    assert not list(lookups.quarantines(chain.state))


def test_product_shows_the_roles_that_hold_it(chain: SupplyHarness) -> None:
    for sender, action, holds in (
        ("manufacturer", quarantine(lot()), 0),
        ("manufacturer", suspect_report(lot(), "about a lot"), 0),
        ("hospital", suspect_report(PRODUCT, "without authority"), 0),
        ("hospital", quarantine(PRODUCT), HELD_BY_CUSTODIAN),
        ("pharmacy", quarantine(PRODUCT), HELD_BY_CUSTODIAN),
        ("hospital", quarantine_lift(PRODUCT, "hospital"), HELD_BY_CUSTODIAN),
        ("manufacturer", quarantine(PRODUCT), HELD_BY_CUSTODIAN | HELD_BY_MANUFACTURER),
        ("pharmacy", quarantine_lift(PRODUCT, "pharmacy"), HELD_BY_MANUFACTURER),
        ("regulator", suspect_report(PRODUCT), HELD_BY_MANUFACTURER | HELD_SUSPECT),
        ("regulator", quarantine_lift(PRODUCT, "manufacturer"), HELD_SUSPECT),
        ("hospital", verification_request(PRODUCT), HELD_SUSPECT),
        ("manufacturer", verification_response("genuine"), 0),
    ):
        assert chain.submit(f"{sender}-admin", action) == OK
        assert product_holds(chain) == holds, (sender, action)


def test_quarantines_from_version_1_can_be_replaced_and_lifted(chain: SupplyHarness) -> None:
    owner = organization_owner("hospital")
    by_event = QuarantineEntry("hospital", "custodian", "damaged", 1, None)
    chain.change(
        lambda state: QUARANTINE.put(state, lot(), owner, entry=by_event),
        lambda state: QUARANTINE.put(state, PACK, owner, entry=by_event),
    )

    assert chain.submit("hospital-admin", quarantine(lot(), "quality")) == OK
    assert chain.submit("hospital-admin", quarantine_lift(PACK, "hospital")) == OK

    (found,) = lookups.quarantines(chain.state)
    assert (found.subject, found.entry.reason) == (lot(), "quality")


def test_report_of_any_goods_is_stored_once(chain: SupplyHarness) -> None:
    assert chain.submit("carrier-service", suspect_report(OUTSIDE_PACK)) == OK
    assert chain.submit("carrier-service", suspect_report(PACK)).code == "suspect.exists"
    assert (reporters(chain, OUTSIDE_PACK), reporters(chain, PACK)) == (["carrier"], [])


@pytest.mark.parametrize(
    ("asker", "item", "code", "asked"),
    [
        ("hospital", PACK, "ok", "manufacturer"),
        ("regulator", lot(), "ok", "manufacturer"),
        ("regulator", CASE, "ok", "regulator"),
        ("regulator", OUTSIDE_PACK, "ok", "regulator"),
        ("hospital", CASE, "verification.no_manufacturer", None),
        ("hospital", OUTSIDE_PACK, "verification.no_manufacturer", None),
    ],
)
def test_request_goes_to_the_manufacturer_or_stays_with_a_regulator(
    chain: SupplyHarness, asker: str, item: str, code: str, asked: str | None
) -> None:
    assert chain.submit(f"{asker}-admin", verification_request(item)).code == code
    for member in ("manufacturer", "regulator"):
        waiting = dict(lookups.open_verifications(chain.state, member))
        assert (person("question") in waiting) == (member == asked)


@pytest.mark.parametrize(
    ("asker", "responder", "verdict", "still_reporting"),
    [
        ("hospital", "manufacturer-auditor", "genuine", []),
        ("regulator", "regulator-admin", "genuine", []),
        ("hospital", "manufacturer-service", "genuine", ["hospital"]),
        ("hospital", "manufacturer-admin", "unknown", ["hospital"]),
        ("hospital", "manufacturer-service", "suspect", ["hospital", "manufacturer"]),
        ("regulator", "regulator-admin", "counterfeit", ["hospital", "regulator"]),
    ],
)
def test_response_closes_or_opens_reports(
    chain: SupplyHarness, asker: str, responder: str, verdict: Verdict, still_reporting: list[str]
) -> None:
    assert chain.submit("hospital-nurse", suspect_report(PACK)) == OK
    assert chain.submit(f"{asker}-admin", verification_request(PACK)) == OK

    assert chain.submit(responder, verification_response(verdict)) == OK

    assert reporters(chain, PACK) == still_reporting
    assert sum(found.open for found in lookups.suspects(chain.state, 9)) == len(still_reporting)
    assert not list(lookups.open_verifications(chain.state, "manufacturer"))


def test_earlier_manufacturer_clears_nothing(chain: SupplyHarness) -> None:
    registration = ProductRegister("09521141099999", None, 0, None, False, None, None)
    item = pack("1", registration.gtin)
    offer = RegisterAssign(registration.gtin, "rival")
    assert chain.submit("manufacturer-admin", registration, offer) == OK
    assert chain.submit("hospital-nurse", suspect_report(item), verification_request(item)) == OK
    assert chain.submit("rival-admin", registration) == OK

    assert chain.submit("manufacturer-admin", verification_response("genuine")) == OK

    assert reporters(chain, item) == ["hospital"]


def test_request_is_made_once_and_answered_once_by_its_addressee(chain: SupplyHarness) -> None:
    genuine = verification_response("genuine")
    for who, action, code in (
        ("manufacturer", genuine, "verification.unknown"),
        ("hospital", verification_request(PACK), "ok"),
        ("hospital", verification_request(PACK), "verification.exists"),
        ("hospital", genuine, "verification.not_permitted"),
        ("rival", genuine, "verification.not_permitted"),
        ("regulator", genuine, "verification.not_permitted"),
        ("manufacturer", genuine, "ok"),
        ("manufacturer", genuine, "verification.answered"),
    ):
        assert chain.submit(f"{who}-admin", action).code == code, (who, action)
    assert chain.submit("hospital-nurse", suspect_report(PACK)) == OK
    assert reporters(chain, PACK) == ["hospital"]
