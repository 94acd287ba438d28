"""What the state answers about lots, quarantines and reports."""

from ledger.supply.queries import quality as queries
from ledger.supply.queries.inventory import inventory_of, lots_of
from tests.ledger.supply.harness import GTIN, RIVALS, TAG, SupplyHarness, lot, pack, quantities
from tests.ledger.supply.quality_harness import CASE, PRODUCT, doubt, quarantine, sold_to

PACKS = tuple(pack(str(number)) for number in range(9))


def spread(chain: SupplyHarness) -> None:
    """Lot L1: two packs in the pharmacy, three dispensed, one administered, one on its way, two
    (in a case) with the maker. Lot L2: one with the wholesaler."""
    chain.commission("maker", *PACKS)
    sold_to(chain, "pharmacy", *PACKS[:5])
    sold_to(chain, "hospital", PACKS[5])
    assert chain.dispense("pharmacy", *PACKS[2:5]).ok
    assert chain.observe("hospital", "administering", PACKS[5], tag=TAG).ok
    assert chain.ship("maker", "wholesaler", PACKS[6]).ok
    chain.pack("maker", CASE, *PACKS[7:])
    chain.commission("maker", pack("b"), lot="L2")
    sold_to(chain, "wholesaler", pack("b"))


def test_amounts_without_serial_numbers_are_found_as_well(chain: SupplyHarness) -> None:
    event = chain.event(
        "object", "ADD", "commissioning", quantities=quantities((lot("L9"), 25, -1, "KGM"))
    )
    assert chain.capture("maker", event).ok
    (found,) = inventory_of(chain.state, lot("L9"))
    assert (found.pieces, found.member) == (0, "maker")
    assert found.amount is not None
    assert (found.amount.mantissa, found.amount.exponent) == (25, -1)


def test_a_scope_walks_each_lot_once_and_from_anywhere(chain: SupplyHarness) -> None:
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
        who = "maker" if subject == lot("L1") else "pharmacy"
        assert chain.submit(f"{who}-admin", quarantine(subject)).ok
        assert chain.submit("pharmacy-nurse", doubt(PACKS[number], str(number))).ok
    held = queries.quarantines(chain.state, 10)
    assert [each.subject for each in held] == [lot("L1"), PACKS[0], PACKS[1]]
    after = (held[0].subject, held[0].entry.organization)
    assert queries.quarantines(chain.state, 1, after) == held[1:2]
    reports = queries.suspects(chain.state, 10)
    assert len(reports) == 3
    assert queries.suspects(chain.state, 1, reports[1].report) == reports[2:]
