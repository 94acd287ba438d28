"""The reasons for an item's quality holds, most serious first."""

from ledger.supply.queries.summaries import item_summary
from tests.ledger.supply.harness import SupplyHarness, lot, pack
from tests.ledger.supply.quality.excursion_helpers import ONE as COLD_ONE
from tests.ledger.supply.quality.excursion_helpers import held_case
from tests.ledger.supply.quality_harness import (
    CASE,
    PALLET,
    PRODUCT,
    quarantine,
    recall,
    sold_to,
    suspect_report,
)

ONE = pack("1")


def why(chain: SupplyHarness, item: str) -> list[tuple[str, str, str | None]]:
    found = item_summary(chain.state, item, chain.timestamp_ms)
    reasons = () if found is None else found.reasons
    return [(each.hold, each.subject, each.organization) for each in reasons]


def test_lists_every_reason_with_its_subject_by_severity(chain: SupplyHarness) -> None:
    expires_ms = chain.timestamp_ms + 900_000_000
    chain.commission("manufacturer", ONE, expires_ms=expires_ms)
    chain.pack("manufacturer", CASE, ONE)
    chain.pack("manufacturer", PALLET, CASE)
    sold_to(chain, "wholesaler", PALLET)
    assert why(chain, ONE) == []
    chain.submit("wholesaler-nurse", quarantine(PALLET))
    chain.submit("regulator-admin", quarantine(PALLET))
    chain.submit("manufacturer-nurse", suspect_report(ONE))
    chain.submit("manufacturer-admin", quarantine(lot()))
    chain.submit("manufacturer-admin", recall(PRODUCT))
    chain.pass_time(900_000_000)
    assert why(chain, ONE) == [
        ("recalled", PRODUCT, "manufacturer"),
        ("expired", lot(), None),
        ("suspect", ONE, "manufacturer"),
        ("quarantined", PALLET, "regulator"),
        ("quarantined", PALLET, "wholesaler"),
        ("quarantined", lot(), "manufacturer"),
    ]
    assert {hold for hold, _, _ in why(chain, CASE)} == {"quarantined"}


def test_item_from_a_held_case_has_its_own_hold(chain: SupplyHarness) -> None:
    held_case(chain)
    assert why(chain, COLD_ONE) == [("excursion", CASE, "wholesaler")]
    chain.submit("wholesaler-nurse", quarantine(CASE))
    chain.unpack("wholesaler", CASE)
    assert why(chain, COLD_ONE) == [
        ("excursion", COLD_ONE, None),
        ("quarantined", COLD_ONE, None),
    ]


def test_unknown_item_has_no_summary(chain: SupplyHarness) -> None:
    assert why(chain, pack("unheard-of")) == []
