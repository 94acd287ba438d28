"""The custody of one pack at every step from its manufacturer to a patient."""

from chain.block import OK
from tests.ledger.supply.harness import SupplyHarness, pack

PACKS = tuple(pack(f"{number:03}") for number in range(20))
CASE, PALLET = "00/095211410000000010", "00/095211410000000027"


def test_pack_travels_on_a_pallet_from_manufacturer_to_patient(chain: SupplyHarness) -> None:
    assert chain.commission("manufacturer", *PACKS) == OK
    assert chain.pack("manufacturer", CASE, *PACKS) == OK
    assert chain.pack("manufacturer", PALLET, CASE) == OK
    custody = chain.custody(PACKS[0])
    assert (custody.custodian, custody.containers) == ("manufacturer", (CASE, PALLET))
    assert chain.ship("manufacturer", "wholesaler", PALLET) == OK
    assert chain.custody(PACKS[0]).shipment == 4
    assert chain.receive("wholesaler", PALLET) == OK
    assert chain.custody(PACKS[0]).custodian == "wholesaler"
    assert chain.unpack("wholesaler", PALLET, CASE) == OK
    assert chain.unpack("wholesaler", CASE) == OK
    assert chain.ship("wholesaler", "pharmacy", *PACKS[:5]) == OK
    assert chain.receive("pharmacy", *PACKS[:5]) == OK
    assert chain.dispense("pharmacy", PACKS[0]) == OK
    assert chain.custody(PACKS[0]).status == "dispensed"
    assert chain.custody(PACKS[7]).custodian == "wholesaler"
    assert chain.dispense("pharmacy", PACKS[0]).code == "supply.final"
