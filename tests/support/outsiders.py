"""Events of trade with companies that are not members of the consortium."""

from collections.abc import Sequence
from typing import Any

from supply.epcis.keys import check_digit
from testnet.goods import events, names

AT_MS = 1_700_000_000_000
FOREIGN = "00300010123455"
FOREIGN_LOT = names.lot(FOREIGN, "L1")
SUPPLIER, CUSTOMER, STRANGER = "0300011111116", "0399999999991", "0399993456780"
ORDER = f"urn:epcglobal:cbv:bt:{CUSTOMER}:PO189"
PALLET = "00/40300011234567890" + check_digit("40300011234567890")
_NAME = {"id": "urn:epcglobal:cbv:mda#regulatedProductName", "attribute": "Epcistra"}
_PRODUCT = {"id": names.link(f"01/{FOREIGN}"), "attributes": [_NAME]}
_VOCABULARY = {"type": "urn:epcglobal:epcis:vtype:EPCClass", "vocabularyElementList": [_PRODUCT]}


def party(role: str, gln: str) -> dict[str, Any]:
    """Returns the `source` or `destination` list that names a company."""
    return {f"{role}List": [{"type": "owning_party", role: names.link(f"417/{gln}")}]}


def made(packs: Sequence[str], expiry: str = "2031-06-30") -> dict[str, Any]:
    event = events.commissioning("manufacturer", packs, "L1", expiry, AT_MS)
    return {
        name: value for name, value in event.items() if name not in ("readPoint", "bizLocation")
    }


def supplier_file(*listed: dict[str, Any]) -> dict[str, Any]:
    header = {"epcisMasterData": {"vocabularyList": [_VOCABULARY]}}
    return {**events.document(listed, AT_MS), "epcisHeader": header}


def delivery(packs: Sequence[str], receiver: str) -> list[dict[str, Any]]:
    """Returns a supplier's events for `packs` on `PALLET`, the last one first."""
    shipping = events.shipping(receiver, [PALLET], receiver, AT_MS + 2) | party("source", SUPPLIER)
    return [shipping, events.packing(receiver, PALLET, packs, AT_MS + 1), made(packs)]


def sale(member: str, packs: Sequence[str], customer: str = CUSTOMER) -> dict[str, Any]:
    order = {"bizTransactionList": [{"type": "po", "bizTransaction": ORDER}]}
    return (
        events.shipping(member, packs, member, AT_MS + 5) | party("destination", customer) | order
    )


def came_back(member: str, packs: Sequence[str], customer: str) -> dict[str, Any]:
    event = events.receiving(member, packs, AT_MS + 6)
    return event | {"disposition": "returned"} | party("source", customer)
