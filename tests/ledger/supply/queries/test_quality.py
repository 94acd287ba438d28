"""Queries about lots, quarantines and reports."""

from ledger.supply.queries import quality as queries
from ledger.supply.queries.inventory import inventory_of, lots_of
from tests.ledger.supply.harness import GTIN, RIVALS, SupplyHarness, lot, pack, quantities
from tests.ledger.supply.quality_harness import PRODUCT, quarantine, suspect_report
from tests.ledger.supply.queries.distribution import PACKS, spread


def test_inventory_includes_unserialized_amounts(chain: SupplyHarness) -> None:
    event = chain.event(
        "object", "ADD", "commissioning", quantities=quantities((lot("L9"), 25, -1, "KGM"))
    )
    assert chain.capture("manufacturer", event).ok
    (found,) = inventory_of(chain.state, lot("L9"))
    assert (found.pieces, found.member) == (0, "manufacturer")
    assert found.amount is not None
    assert (found.amount.mantissa, found.amount.exponent) == (25, -1)


def test_scope_yields_each_lot_once_from_any_cursor(chain: SupplyHarness) -> None:
    spread(chain)
    chain.commission("rival", pack("r", RIVALS), lot="R1")
    scope = (PRODUCT, lot("L1"), lot("R1", RIVALS))
    everything = [PRODUCT, lot("L1"), lot("L2"), lot("R1", RIVALS)]
    assert list(lots_of(chain.state, scope)) == everything
    for index, each in enumerate(everything):
        assert list(lots_of(chain.state, scope, each)) == everything[index + 1 :]
    assert list(lots_of(chain.state, (f"01/{RIVALS}",), PRODUCT)) == [
        f"01/{RIVALS}",
        lot("R1", RIVALS),
    ]
    assert GTIN < RIVALS


def test_lists_are_paged(chain: SupplyHarness) -> None:
    spread(chain)
    for number, subject in enumerate((PACKS[0], PACKS[1], lot("L1"))):
        who = "manufacturer" if subject == lot("L1") else "pharmacy"
        assert chain.submit(f"{who}-admin", quarantine(subject)).ok
        assert chain.submit("pharmacy-nurse", suspect_report(PACKS[number], str(number))).ok
    held = queries.quarantines(chain.state, 10)
    assert [each.subject for each in held] == [lot("L1"), PACKS[0], PACKS[1]]
    after = (held[0].subject, held[0].entry.organization)
    assert queries.quarantines(chain.state, 1, after) == held[1:2]
    reports = queries.suspects(chain.state, 10)
    assert len(reports) == 3
    assert queries.suspects(chain.state, 1, reports[1].report) == reports[2:]
