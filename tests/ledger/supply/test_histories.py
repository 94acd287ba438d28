"""Histories keep sixteen recent events plus pages, and can be read from either end."""

import pytest

from chain.block import OK
from ledger.schema.goods import HISTORY_PAGE
from ledger.supply.queries import items
from tests.ledger.supply.harness import SupplyHarness, pack

ONE = pack("1")


@pytest.mark.parametrize("events", [1, 16, 17, 33, 50])
def test_finds_all_events_of_an_item(chain: SupplyHarness, events: int) -> None:
    chain.commission("manufacturer", ONE)
    for _ in range(events - 1):
        assert chain.observe("manufacturer", "storing", ONE) == OK
    numbers = tuple(range(1, events + 1))
    state = chain.state
    assert items.history(state, ONE, limit=99) == numbers[::-1]
    assert len(chain.custody(ONE).entry.history.events) <= 16
    pages = (events - 1) // 16
    assert HISTORY_PAGE.key(ONE, pages) not in state.entries
    assert all(HISTORY_PAGE.key(ONE, page) in state.entries for page in range(pages))
    for limit in (1, 7, 20):
        assert items.history(state, ONE, limit) == numbers[::-1][:limit]
        for edge in (1, 15, 16, 17, 30):
            below = tuple(number for number in numbers[::-1] if number < edge)
            assert items.history(state, ONE, limit, before=edge) == below[:limit]


def test_unknown_item_has_no_history(chain: SupplyHarness) -> None:
    assert items.history(chain.state, ONE, limit=9) == ()
    assert items.item(chain.state, ONE, chain.timestamp_ms) is None
    assert items.event(chain.state, 1) is None
    assert items.event_number(chain.state, bytes(32), "manufacturer", binding=True) is None
    assert items.shipment(chain.state, 1) is None
    assert items.lot(chain.state, "01/1") is None
