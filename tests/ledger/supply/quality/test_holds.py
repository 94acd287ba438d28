"""Containers keep a correct count of the held items inside them."""

from chain.block import OK
from ledger.schema.goods import HELD_EXCURSION, HELD_SUSPECT
from ledger.state import DecodedState
from ledger.supply.custody import container_of
from tests.ledger.supply.harness import SupplyHarness, pack

PACKS = tuple(pack(str(number)) for number in range(4))
CASE, PALLET = "00/095211411", "00/095211412"


def counted(chain: SupplyHarness) -> tuple[int, int]:
    state = DecodedState(chain.state)
    return container_of(state, CASE).held, container_of(state, PALLET).held


def test_held_item_counts_in_every_enclosing_container(chain: SupplyHarness) -> None:
    chain.commission("manufacturer", *PACKS)
    chain.hold(PACKS[0])
    assert chain.pack("manufacturer", CASE, *PACKS[:3]) == OK
    assert chain.pack("manufacturer", PALLET, CASE) == OK
    assert counted(chain) == (1, 1)
    chain.hold(PACKS[1], HELD_SUSPECT)
    chain.hold(PACKS[1], HELD_EXCURSION)
    assert counted(chain) == (2, 2)
    chain.lift(PACKS[1], HELD_SUSPECT)
    assert counted(chain) == (2, 2)
    chain.lift(PACKS[1], HELD_EXCURSION)
    assert counted(chain) == (1, 1)
    chain.hold(CASE)
    assert counted(chain) == (1, 2)
    assert chain.unpack("manufacturer", PALLET, CASE) == OK
    assert counted(chain) == (1, 0)
    assert chain.unpack("manufacturer", CASE, PACKS[0]) == OK
    assert counted(chain) == (0, 0)
    assert chain.custody(PACKS[0]).entry.holds != 0


def test_unpacked_item_keeps_the_containers_hold_as_its_own(chain: SupplyHarness) -> None:
    chain.commission("manufacturer", *PACKS)
    chain.pack("manufacturer", CASE, *PACKS)
    chain.hold(CASE)
    chain.unpack("manufacturer", CASE)
    chain.lift(CASE)
    assert chain.pack("manufacturer", PALLET, PACKS[0]) == OK
    assert counted(chain) == (0, 1)
    chain.lift(PACKS[0])
    assert counted(chain) == (0, 0)
