"""Builds the file for a large delivery, as a manufacturer's system would."""

from collections.abc import Sequence
from typing import Any, Final
from xml.sax.saxutils import escape

from supply.epcis.keys import check_digit
from testnet.goods import events, names
from testnet.goods.events import Event

PALLET_CASES: Final = 50
_MAKER: Final = "manufacturer"


def container(product: str, number: int) -> str:
    """Returns the name of a case or pallet of the company that makes `product`."""
    body = f"3{product[1:8]}{number:09}"
    return f"00/{body}{check_digit(body)}"


def truckload(product: str, cases: int, case_packs: int, receiver: str, at_ms: int) -> list[Event]:
    """Returns events that commission and pack each case, load pallets, and finally ship them."""
    made = []
    for case in range(cases):
        packs = [names.pack(product, f"{case:08}{number:06}") for number in range(case_packs)]
        made.append(events.commissioning(_MAKER, packs, "TRUCK", "2031-12-31", at_ms))
        made.append(events.packing(_MAKER, container(product, case), packs, at_ms))
    pallets = []
    for first in range(0, cases, PALLET_CASES):
        pallets.append(container(product, cases + first))
        loaded = [container(product, case) for case in range(cases)[first : first + PALLET_CASES]]
        made.append(events.packing(_MAKER, pallets[-1], loaded, at_ms))
    return [*made, events.shipping(_MAKER, pallets, receiver, at_ms)]


def as_xml(listed: Sequence[Event]) -> bytes:
    """Returns an EPCIS XML document with the events of a `truckload`."""
    body = "".join(_element(event["type"], event) for event in listed)
    return (
        '<epcis:EPCISDocument xmlns:epcis="urn:epcglobal:epcis:xsd:2" '
        f'xmlns:cbvmda="urn:epcglobal:cbv:mda"><EPCISBody><EventList>{body}</EventList>'
        "</EPCISBody></epcis:EPCISDocument>"
    ).encode()


def _element(name: str, value: Any) -> str:
    if name in {"source", "destination"}:
        return f'<{name} type="{value["type"]}">{escape(value[name])}</{name}>\n'
    if isinstance(value, dict):
        inside = "".join(_element(key, field) for key, field in value.items() if key != "type")
    elif isinstance(value, list):
        entry = "epc" if name == "childEPCs" else name.removesuffix("List")
        inside = "".join(_element(entry, child) for child in value)
    else:
        inside = escape(value)
    return f"<{name}>{inside}</{name}>\n"
