"""The verdict on scanned goods."""

from client.scanned import scan
from node.api.routes.verdict import Examiner
from tests.ledger.supply.harness import SupplyHarness, lot
from tests.ledger.supply.stock_harness import SMALL, bulk, deliver, register_group


def test_a_lot_is_not_usable_if_all_of_it_is_in_a_case_on_hold() -> None:
    chain = SupplyHarness()
    register_group(chain)
    deliver(chain, "pharmacy", bulk(10))
    assert chain.pack("pharmacy", "crate", quantities=bulk(9)).ok
    assert chain.observe("pharmacy", "inspecting", "crate", disposition="damaged").ok

    def findings() -> list[str]:
        examiner = Examiner(chain.state, "pharmacy", chain.timestamp_ms, lambda _: None)
        return [each.code for each in examiner.examine(scan(lot(gtin=SMALL), 2026)).findings]

    assert findings() == []
    assert chain.dispense("pharmacy", quantities=bulk(1)).ok
    assert chain.dispense("pharmacy", quantities=bulk(1)).code == "supply.quarantined"
    assert findings() == ["quarantined"]
