"""Steps that the tests of the pages about goods share."""

import json
from typing import Any

from playwright.sync_api import Locator, Page

from testnet.goods import events
from tests.web.harness import Consortium, wait

YES, NO = "Yes, you may dispense it.", "No, do not dispense it."
MANUFACTURER = "manufacturer-administrator"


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
