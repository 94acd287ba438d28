"""Following rejected packings misses no patient, and other members cannot make it expensive."""

import cProfile

import pytest

from ledger.supply.queries.recalled import dispensings
from tests.ledger.supply.harness import RIVALS, SupplyHarness, lot, pack
from tests.ledger.supply.quality_harness import recall, sold_to

MAKER, MEMBER = "manufacturer", "hospital"
CART = "urn:example:cart"
STRAY, RECALL = pack("stray", RIVALS), recall(lot("L9", RIVALS))


def listed(chain: SupplyHarness) -> tuple[int, int]:
    """Returns how many dispensings the recall lists, and the function calls that this takes."""
    with cProfile.Profile() as profile:
        page = dispensings(chain.state, RECALL.recall, MEMBER, 100)
    return len(page.dispensings), sum(each.callcount for each in profile.getstats())


@pytest.fixture
def chain() -> SupplyHarness:
    chain = SupplyHarness()
    assert chain.submit("rival-admin", RECALL).ok
    return chain


def load(chain: SupplyHarness, cart: str, numbers: range) -> None:
    """Puts totes on a cart, each with one accepted and one recorded packing."""
    assert chain.commission(MAKER, *(pack(str(it)) for it in numbers)).ok
    for number in numbers:
        tote = f"urn:example:tote:{number}"
        assert chain.pack(MAKER, tote, pack(str(number))).ok
        assert chain.pack(MAKER, tote, STRAY, binding=False).ok
        assert chain.pack(MAKER, cart, tote).ok


def test_totes_that_stay_elsewhere_cost_one_pass(chain: SupplyHarness) -> None:
    load(chain, CART, range(20))
    _, calls = listed(chain)
    load(chain, CART, range(20, 80))
    count, more_calls = listed(chain)
    assert count == 0
    assert more_calls <= 4 * calls


def test_a_member_that_only_records_costs_nothing(chain: SupplyHarness) -> None:
    _, calls = listed(chain)
    for number in range(50):
        assert chain.pack(MAKER, f"{CART}:{number}", STRAY, binding=False).ok
    assert listed(chain)[1] < 1.2 * calls


def test_a_crowded_cart_hides_no_other_patient(chain: SupplyHarness) -> None:
    costs = []
    for count, numbers in enumerate((range(1), range(1, 300), range(300, 900)), start=1):
        load(chain, cart := f"{CART}:{count}", numbers)
        sold_to(chain, MEMBER, cart)
        assert chain.dispense(MEMBER, cart).ok
        found, calls = listed(chain)
        assert found == count
        costs.append(calls)
    assert costs[2] < 2 * costs[1]
