"""The details of an item, where they need more than the supply view."""

from client.models.supply import ItemDetails
from ledger.schema.goods import SupplyCapture
from ledger.schema.supply_fields import LotFacts
from node.api.goods.details import item_details
from tests.ledger.harness import person
from tests.ledger.supply.harness import pack
from tests.ledger.supply.quality_harness import CASE
from tests.node.api.viewed_chain import ViewedChain

MAKER, PACK = "manufacturer", pack("1")


class Committed:
    """The chain's state with the header that a snapshot has."""

    def __init__(self, chain: ViewedChain) -> None:
        self.header = chain
        self.get, self.scan = chain.state.get, chain.state.scan


def details(chain: ViewedChain, name: str, action: SupplyCapture | None = None) -> ItemDetails:
    with chain.view.snapshot() as snapshot:
        found = item_details(
            snapshot, Committed(chain), name, chain.timestamp_ms, lambda *_: action
        )
    assert found is not None
    return found


def test_a_container_lists_its_devices_while_they_are_attached() -> None:
    chain, logger = ViewedChain(), person("manufacturer-logger")
    assert chain.commission(MAKER, PACK).ok
    assert chain.pack(MAKER, CASE, PACK).ok
    attaching = chain.event("association", "ADD", "x", parent=CASE, devices=(logger,))
    assert chain.capture(MAKER, attaching).ok
    assert details(chain, CASE, attaching).devices == (logger,)
    assert chain.detach(MAKER, CASE, "manufacturer-logger").ok
    assert details(chain, CASE).devices == ()


def test_a_pack_whose_commissioning_was_withdrawn_is_undone() -> None:
    chain = ViewedChain()
    made = chain.sent(MAKER, "commissioning", PACK, action="ADD", lot=LotFacts("L1", None))
    assert chain.declare(MAKER, made).ok
    found = details(chain, PACK)
    assert (found.status, found.custodian) == ("undone", MAKER)
    assert [entry.event.declares_error for entry in found.events] == [True, False]
