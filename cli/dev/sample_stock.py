"""The sample shortage: hospital A runs out of a medicine of which hospital B has too much.

The hospitals received their stock four days ago, so their use is averaged over five days. The
average drops with each day that passes, but hospital A has so little that it stays short for weeks.
"""

import datetime as dt
from typing import Final

from msgspec.structs import replace

from chain.types import DAY_MS, HOUR_MS
from cli.dev.sample_users import HOSPITAL, MANUFACTURER, OTHER
from ledger.actions import Action
from ledger.schema.goods import ProductRegister
from ledger.schema.stock import NoticePost
from ledger.schema.supply_fields import Amount
from testnet.goods import events, names

SCARCE: Final = names.gtin(10_202)
_EQUIVALENT: Final = names.gtin(10_203)
_VIALS: Final = ProductRegister(
    SCARCE, None, HOUR_MS, None, True, None, None, "Ceftriaxone 1 g injection", group="1665021"
)
STOCK_PRODUCTS: Final = (
    _VIALS,
    replace(_VIALS, gtin=_EQUIVALENT, name="Ceftriaxone 1 g injection, box of 10", units=10),
)
CASES: Final = (names.sscc(999_999_002), names.sscc(999_999_003))
"""The SSCCs of the sample cases of medicine that are in transit to hospital A."""
_SURPLUS: Final = names.lot(_EQUIVALENT, "T88")
_LOTS: Final = (
    # The hospital, its lot, the days until expiry, and the packs received and used.
    (HOSPITAL, names.lot(SCARCE, "R12"), 400, 720, 600),
    (OTHER, _SURPLUS, 20, 64, 5),
    (OTHER, names.lot(SCARCE, "R14"), 500, 200, 0),
)


def stock_events(member: str, now_ms: int) -> list[events.Event]:
    """Returns the EPCIS events that `member`, the manufacturer or a hospital, captures to set up
    the sample shortage."""
    made, sent, received = (now_ms - days * DAY_MS for days in (9, 7, 4))
    found = []
    for hospital, lot, days, packs, used in _LOTS:
        if member == MANUFACTURER:
            found += [
                events.making(member, lot, str(packs), "", _date(now_ms + days * DAY_MS), made),
                events.shipping_of_amount(member, lot, str(packs), "", hospital, sent),
            ]
        elif member == hospital:
            found.append(events.receiving(member, [], received) | _quantity(lot, packs))
            if used:
                found.append(events.dispensing(member, [], now_ms) | _quantity(lot, used))
    if member == MANUFACTURER:
        boxes = [names.pack(_EQUIVALENT, str(serial)) for serial in range(3001, 3005)]
        found += [
            events.commissioning(member, boxes, "T91", _date(now_ms + 600 * DAY_MS), made),
            events.packing(member, CASES[0], boxes[:2], made + HOUR_MS),
            events.packing(member, CASES[1], boxes[2:], made + HOUR_MS),
            events.shipping(member, CASES, HOSPITAL, now_ms),
        ]
    return found


def shortage(now_ms: int) -> Action:
    cause = "A filling line is being repaired. Deliveries are limited until then."
    return NoticePost("shortage", f"01/{SCARCE}", None, now_ms + 60 * DAY_MS, cause)


def offer(now_ms: int) -> Action:
    contact = "Central pharmacy, extension 2140"
    return NoticePost("offer", _SURPLUS, Amount(30, 0, ""), now_ms + 14 * DAY_MS, contact)


def _quantity(lot: str, packs: int) -> events.Event:
    return {"quantityList": [{"epcClass": names.link(lot), "quantity": packs}]}


def _date(at_ms: int) -> str:
    return dt.datetime.fromtimestamp(at_ms / 1_000, dt.UTC).date().isoformat()
