"""Events that make supply chain entries as large as the rules allow."""

from collections.abc import Iterator, Sequence
from urllib.parse import quote

from ledger.schema.goods import SupplyCapture
from ledger.schema.supply_fields import LOT_AMOUNT_MAX, QUANTITIES_MAX
from tests.ledger.supply.harness import GTIN, SupplyHarness, lot, quantities

LARGEST_AMOUNT = (LOT_AMOUNT_MAX * 10**6 - 1, -6)
"""The mantissa and exponent of the amount with the longest encoding."""


def long_number(number: int, characters: int = 0) -> str:
    """Returns a GS1 lot or serial number of the greatest length, padded to `characters`."""
    symbols = f"{number:020}".translate(str.maketrans("0123456789", "!\"%&'()*+,"))
    return quote(symbols, safe="").ljust(characters, "L")


def long_lots(first: int, gtin: str = GTIN, characters: int = 0) -> list[str]:
    """Returns as many lots as one event can list, numbered from `first`."""
    numbers = range(first, first + QUANTITIES_MAX)
    return [lot(long_number(number, characters), gtin) for number in numbers]


def loading(
    chain: SupplyHarness, pallet: str, lots: Sequence[str], unit: str = "KGM"
) -> Iterator[SupplyCapture]:
    """Yields the events that commission the largest amount of each lot and pack it on `pallet`."""
    amounts = quantities(*[(each, *LARGEST_AMOUNT, unit) for each in lots])
    yield chain.event("object", "ADD", "commissioning", quantities=amounts)
    yield chain.event("aggregation", "ADD", "packing", parent=pallet, quantities=amounts)


def largest_shipment(
    chain: SupplyHarness, characters: int
) -> tuple[list[str], list[SupplyCapture]]:
    """Returns pallets with as many lots as one event can pack, and the events that ship them."""
    pallets = [f"urn:pallet:{number:010}" for number in range(4)]
    events: list[SupplyCapture] = []
    for number, pallet in enumerate(pallets):
        lots = long_lots(number * QUANTITIES_MAX, characters=characters)
        events += loading(chain, pallet, lots)
    events.append(chain.event("object", "OBSERVE", "shipping", pallets, receiver="wholesaler"))
    return pallets, events
