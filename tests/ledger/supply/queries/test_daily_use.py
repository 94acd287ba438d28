"""The days on which a member had a lot, by which its use is divided, go by event time."""

import pytest
from msgspec.structs import replace

from chain.types import DAY_MS
from ledger.supply.queries.daily_use import USAGE_DAYS
from tests.ledger.supply.events.test_late import begin
from tests.ledger.supply.harness import SupplyHarness, lot


@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
def test_use_before_a_delivery_shows_older_stock(order: tuple[int, ...]) -> None:
    chain = SupplyHarness()
    story = begin(chain, "M shipping c H, H receiving c, H dispensing c, M shipping case H")
    assert all(chain.capture(*each).ok for each in story[:2])
    chain.timestamp_ms += 40 * DAY_MS
    for index in order:
        member, event = story[2 + index]
        at_ms = event.event_time_ms + 40 * DAY_MS
        assert chain.capture(member, replace(event, event_time_ms=at_ms)).ok
    (product,) = chain.recent("hospital").products.values()
    assert product.spans == {lot(): (USAGE_DAYS, 0)}
