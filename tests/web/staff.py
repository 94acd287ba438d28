"""Shared steps for tests of the clinician and privacy officer pages."""

from playwright.sync_api import Locator, Page, expect

from tests.web.harness import Consortium
from tests.web.patients import go, press, shows


def named_clinician(consortium: Consortium, member: str, name: str) -> str:
    """Enrolls a clinician, adds the name to `staff.toml`, and returns the wallet's name."""
    wallet = consortium.new_staff("clinician", member)
    with (consortium.path / member / "staff.toml").open("a", encoding="utf-8") as file:
        file.write(f"\n{consortium.wallet(wallet).principal.hex()} = '{name}'\n")
    return wallet


def scan(page: Page, code: str) -> None:
    """Types a card's code as a USB scanner does."""
    go(page, "Patients")
    page.get_by_label("Card code").fill(code)
    page.keyboard.press("Enter")


def open_emergency(page: Page, reason: str) -> None:
    go(page, "Emergency access")
    page.get_by_label("Reason").fill(reason)
    press(page, "Open emergency access")
    shows(page, "logged as emergency treatment")


def propose_plan(page: Page, title: str, description: str) -> None:
    go(page, "Care plans")
    page.get_by_label("Title").fill(title)
    page.get_by_label("Instructions for the patient").fill(description)
    press(page, "Propose the plan")
    shows(page, "The plan was proposed")


def case(page: Page, title: str, patient: str) -> Locator:
    """Locates a case on the To do page."""
    return page.get_by_role("article", name=f"{title} · Patient {patient[:6]}")


def decide(found: Locator, decision: str, explanation: str) -> None:
    found.get_by_label(decision).check()
    found.get_by_label("Your explanation").fill(explanation)
    press(found, "Record my final decision")
    expect(found).to_have_count(0)
    expect(found.page.get_by_text("Your decision is recorded")).to_be_focused()


def approve_change(page: Page, title: str, patient: str) -> None:
    """Approves an identity change on the To do page, which shows it without a reload."""
    button = case(page, title, patient).get_by_role("button", name="Approve")
    button.click()
    expect(button).to_have_count(0)


def approve_erasure(page: Page, patient: str, outcome: str = "The data is erased.") -> None:
    found = case(page, "Request for erasure", patient)
    found.get_by_label("No law requires us to keep it").check()
    press(found, "Erase at all members")
    shows(page, outcome)
