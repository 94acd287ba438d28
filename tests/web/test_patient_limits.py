"""The patient's pages are small, and quick on a slow device."""

import pytest
from playwright.sync_api import Page

from tests.web.checks import loaded
from tests.web.harness import Consortium, Devices
from tests.web.patients import REQUEST, Patient, shows

WATCH = """window.view = {};
new MutationObserver(() => {
    if (!document.querySelector("nav") || !document.querySelector(".answer")?.textContent) return;
    view.sentence_ms ??= performance.now();
    if (document.querySelector("[aria-busy]")) return;
    view.all_ms ??= performance.now();
    view.bytes ??= performance.getEntries().reduce((sum, it) => sum + (it.encodedBodySize ?? 0), 0);
}).observe(document, {subtree: true, childList: true, characterData: true});"""
UNLOCKED_MS = (
    """performance.getEntries().findLast((it) => it.name.endsWith("/network")).startTime"""
)
"""A key that has been unlocked first asks for the node's clock, to sign in."""


@pytest.fixture
def patient(consortium: Consortium, devices: Devices) -> Patient:
    """With a sealed request, so that the home page needs the cryptography too."""
    made = Patient(consortium, devices)
    made.ask()
    return made


def watched(devices: Devices, locale: str) -> Page:
    """A device with nothing cached, which notes in `view` when its first page appears."""
    page = devices.new(locale=locale)
    page.add_init_script(WATCH)
    return page


@pytest.mark.parametrize("name", ["home", "record", "accesses", "card"])
def test_a_first_view_is_at_most_150_kib(patient: Patient, devices: Devices, name: str) -> None:
    """The bodies of all files and answers as they are sent, in the longer language."""
    page = watched(devices, "de-DE")
    page.goto(devices.url(patient.name, f"patient/{name}"))
    loaded(page)
    assert page.get_by_role("alert").count() == 0
    assert 50 * 1024 < page.evaluate("view.bytes") <= 150 * 1024


@pytest.mark.timed
def test_once_the_key_is_unlocked_home_is_quick_on_a_slow_device(
    patient: Patient, consortium: Consortium, devices: Devices
) -> None:
    page = watched(devices, "en-GB")
    page.goto(devices.url(None))
    file = consortium.path / "wallets" / f"{patient.name}.wallet"
    page.get_by_label("Key file").set_input_files(file)
    page.get_by_label("Passphrase of the file").fill(consortium.passphrase)
    page.context.new_cdp_session(page).send("Emulation.setCPUThrottlingRate", {"rate": 4})
    page.keyboard.press("Enter")
    # Looking at the page meanwhile would run Playwright's own scripts on the slow processor.
    page.wait_for_timeout(5_000)
    shows(page, REQUEST)
    view, unlocked_ms = page.evaluate("view"), page.evaluate(UNLOCKED_MS)
    assert 0 < view["sentence_ms"] - unlocked_ms <= 1_500
    assert view["all_ms"] - unlocked_ms <= 5_000
