"""Two lots distributed across the supply chain, for query tests."""

from tests.ledger.supply.harness import TAG, SupplyHarness, pack
from tests.ledger.supply.quality_harness import CASE, sold_to

PACKS = tuple(pack(str(number)) for number in range(9))


def spread(chain: SupplyHarness) -> None:
    """Distributes lot L1 (two packs at the pharmacy, three dispensed, one administered, one in
    transit, two in a case at the manufacturer) and lot L2 (one at the wholesaler)."""
    chain.commission("manufacturer", *PACKS)
    sold_to(chain, "pharmacy", *PACKS[:5])
    sold_to(chain, "hospital", PACKS[5])
    assert chain.dispense("pharmacy", *PACKS[2:5]).ok
    assert chain.observe("hospital", "administering", PACKS[5], tag=TAG).ok
    assert chain.ship("manufacturer", "wholesaler", PACKS[6]).ok
    chain.pack("manufacturer", CASE, *PACKS[7:])
    chain.commission("manufacturer", pack("b"), lot="L2")
    sold_to(chain, "wholesaler", pack("b"))
