"""The replay of holds after long or flawed histories, and with hostile members."""

import pytest
from msgspec.structs import replace

from ledger.schema.stock import (
    CARD_LINES_MAX,
    DELIVERY_LINES_MAX,
    DELIVERY_LOG,
    HOLD_LINES_MAX,
    HOLD_LOG,
    DeliveryLine,
    DeliveryLogEntry,
    HoldLogEntry,
)
from tests.ledger.harness import DictState
from tests.ledger.supply.bags import MEMBERS, Story, begin, usable
from tests.ledger.supply.harness import SupplyHarness, lot

PASTS = {
    "deliveries": "H shipping 1 P, P receiving 1, P shipping 1 H, H receiving 1, "
    * (CARD_LINES_MAX // 2 + 1),
    "holds": "H inspecting 1 damaged, H inspecting 1 conformant, " * HOLD_LINES_MAX,
    "duplicate": "H inspecting 10 damaged, " * 2 + "H inspecting 10 conformant, ",
    "loss": "H holding 10, H stock_taking 9, H stock_taking 10, H inspecting 10 conformant, ",
    "surplus": "H stock_taking 11, H retail_selling 1, ",
}


def deliver(chain: SupplyHarness, story: Story, order: str) -> None:
    """Captures events in `order`, with a gateway's retries."""
    waiting = list[int]()
    for arrival in order:
        waiting = sorted([*waiting, int(arrival)])
        while accepted := next(([it] for it in waiting if chain.capture(*story[it]).ok), []):
            waiting.remove(*accepted)
    assert not waiting


@pytest.mark.parametrize("past", PASTS)
def test_holds_are_replayed_after_any_past(chain: SupplyHarness, past: str) -> None:
    there = "H shipping 9 returned P, P receiving 9 returned from H"
    back = "P shipping 9 returned H, H receiving 9 returned from P"
    story = begin(chain, f"{PASTS[past]}H inspecting 6 damaged, {there}, {back}, {there}")
    assert all(chain.capture(who, replace(it, may_wait=False)).ok for who, it in story[:-7])
    deliver(chain, story[-7:], "0235146")
    assert [usable(chain, MEMBERS[it]) for it in "HP"] == [1, 3]


def test_a_false_date_frees_no_goods_of_a_receiver_whose_events_lag(chain: SupplyHarness) -> None:
    story = begin(
        chain,
        "H shipping 4 P, P receiving 4, P inspecting 2 damaged, H shipping 2 damaged P, "
        "P inspecting 2 conformant, P dispensing 2, P receiving 2 returned ward, P dispensing 2, "
        "P receiving 2 from H, P inspecting 2 conformant",
    )
    story[3] = "hospital", replace(story[3][1], event_time_ms=story[1][1].event_time_ms)
    deliver(chain, story, "0123489756")
    assert usable(chain, "pharmacy") == 2


@pytest.mark.parametrize("count", [60, 600])
def test_a_replay_is_metered_but_gets_no_event_rejected(chain: SupplyHarness, count: int) -> None:
    """`count` members have full delivery logs, and the repeated report causes a replay."""
    report, repeat, (who, release) = begin(
        chain, "H holding 10, H holding 10, H inspecting 4 conformant"
    )
    assert all(chain.capture(*each).ok for each in (report, repeat))
    lines = tuple(DeliveryLine(it, "shipped", who, 1) for it in range(DELIVERY_LINES_MAX))
    entries, full = dict(chain.state.scan(b"")), DELIVERY_LOG.encode(DeliveryLogEntry(lines, 0))
    for member in (f"member-{it}" for it in range(count)):
        entries[DELIVERY_LOG.key(member, lot())] = full
        entries[HOLD_LOG.key(lot(), f"{who}>{member}")] = HOLD_LOG.encode(HoldLogEntry(()))
    chain.state = DictState(entries)
    assert chain.capture(who, release).code == "supply.heavy_event"
    assert chain.capture(who, replace(release, heavy=True)).ok
    assert usable(chain, who) == 4
