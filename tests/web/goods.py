"""Steps that the tests of the pages about goods share."""

import json
import time
from itertools import count
from typing import Any

from playwright.sync_api import Locator, Page, expect

from chain.types import HOUR_MS
from testnet.goods import events, names
from tests.web.checks import loaded
from tests.web.harness import Consortium, wait

YES, NO = "Yes, you may dispense it.", "No, do not dispense it."
MANUFACTURER = "manufacturer-administrator"
MAKER, HOSPITAL = "manufacturer", "hospital-a"
EXPIRY = "2039-12-31"
NUMBERS = count(11_000)


def enter(page: Page, code: str) -> None:
    page.locator("[name=code]").fill(code)
    page.keyboard.press("Enter")


def click(page: Page, button: str) -> None:
    page.get_by_role("button", name=button).click()


def figure(page: Page, title: str) -> Locator:
    return page.locator(".tile", has=page.get_by_text(title, exact=True)).locator("dd")


def capture(consortium: Consortium, who: str, *happened: dict[str, Any]) -> None:
    """Captures a member's events, and waits until every node has them."""
    file = consortium.path.parent / "events.json"
    file.write_text(json.dumps(events.document(happened, 0)), "utf-8")
    consortium.do(who, "supply", "capture", file)
    wait(consortium.wait_for_agreement())


def scan_in(page: Page, *codes: str) -> None:
    for code in codes:
        enter(page, code)
        expect(page.locator("[name=code]")).to_be_empty()
        loaded(page)


class Medicine:
    """A new product with one lot, whose events are an hour apart and start two days ago."""

    def __init__(self, consortium: Consortium) -> None:
        number = next(NUMBERS)
        self.consortium = consortium
        self.gtin = names.gtin(number)
        self.name = f"<i>Drug</i> {number}"
        self.lot_number = f"Q{number}X"
        self.lot = names.lot(self.gtin, self.lot_number)
        self.lot_code = f"(01){self.gtin}(10){self.lot_number}"
        self.stock_page = f"goods/stock?id=01/{self.gtin}"
        self.times = count(time.time_ns() // 1_000_000 - 48 * HOUR_MS, HOUR_MS)
        consortium.do(MANUFACTURER, "supply", "product", "register", self.gtin, "--name", self.name)

    def quantity(self, pieces: int) -> list[dict[str, Any]]:
        return [{"epcClass": names.link(self.lot), "quantity": pieces}]

    def pack_code(self, serial: int) -> str:
        return f"(01){self.gtin}(17)391231(10){self.lot_number}(21){serial}"

    def making(self, pieces: int) -> events.Event:
        return events.making(MAKER, self.lot, str(pieces), "", EXPIRY, next(self.times))

    def shipping(self, pieces: int) -> events.Event:
        at_ms = next(self.times)
        return events.shipping_of_amount(MAKER, self.lot, str(pieces), "", HOSPITAL, at_ms)

    def receiving(self, pieces: int) -> events.Event:
        receipt = events.receiving(HOSPITAL, [], next(self.times))
        return receipt | {"quantityList": self.quantity(pieces)}

    def deliver(self, pieces: int) -> None:
        capture(self.consortium, MAKER, self.making(pieces), self.shipping(pieces))
        capture(self.consortium, HOSPITAL, self.receiving(pieces))

    def ship_cases(self, cases: int, size: int, *, has_serials: bool) -> list[str]:
        """Returns the names of the cases. The serial numbers of the packs start at 0."""
        packs = [names.pack(self.gtin, str(serial)) for serial in range(cases * size)]
        made = self.making(len(packs))
        if has_serials:
            made = events.commissioning(MAKER, packs, self.lot_number, EXPIRY, next(self.times))
        shipped, packings = [], []
        for start in range(0, len(packs), size):
            case = names.sscc(next(NUMBERS))
            packing = events.packing(MAKER, case, packs[start : start + size], next(self.times))
            if not has_serials:
                packing |= {"childEPCs": [], "childQuantityList": self.quantity(size)}
            shipped.append(case)
            packings.append(packing)
        shipping = events.shipping(MAKER, shipped, HOSPITAL, next(self.times))
        capture(self.consortium, MAKER, made, *packings, shipping)
        return shipped

    def receive(self, cases: list[str]) -> None:
        capture(self.consortium, HOSPITAL, events.receiving(HOSPITAL, cases, next(self.times)))
