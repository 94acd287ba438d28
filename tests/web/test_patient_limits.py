"""The patient's pages are small, and quick on a slow device."""

from typing import Any

import pytest

from tests.web.checks import loaded
from tests.web.patients import Patient
from tests.web.world import Consortium, Devices

WATCH = """window.view = {};
new MutationObserver(() => {
    if (!document.querySelector(".answer")?.textContent) return;
    view.sentence_ms ??= performance.now();
    if (document.querySelector("[aria-busy]")) return;
    view.all_ms ??= performance.now();
    view.bytes ??= performance.getEntries().reduce((sum, it) => sum + (it.encodedBodySize ?? 0), 0);
}).observe(document, {subtree: true, childList: true, characterData: true});"""


def first_view(consortium: Consortium, devices: Devices, name: str, slowdown: int = 1) -> Any:
    """When a page showed its first sentence and everything, from the start of the navigation with
    nothing cached, and the compressed size of all files and answers until then. A sealed request is
    waiting, and the words are the longer, German ones."""
    patient = Patient(consortium, devices)
    patient.ask()
    page = devices.new(locale="de-DE")
    page.add_init_script(WATCH)
    page.context.new_cdp_session(page).send("Emulation.setCPUThrottlingRate", {"rate": slowdown})
    page.goto(devices.url(patient.name, f"patient/{name}"))
    # Looking at the page meanwhile would run Playwright's own scripts on the slow processor.
    page.wait_for_timeout(0 if slowdown == 1 else 5_000)
    loaded(page)
    assert page.get_by_role("alert").count() == 0
    return page.evaluate("view")


@pytest.mark.parametrize("name", ["home", "record", "accesses", "card"])
def test_a_first_view_is_at_most_150_kib(
    consortium: Consortium, devices: Devices, name: str
) -> None:
    assert 50 * 1024 < first_view(consortium, devices, name)["bytes"] <= 150 * 1024


@pytest.mark.timed
def test_the_home_page_is_quick_on_a_slow_device(consortium: Consortium, devices: Devices) -> None:
    view = first_view(consortium, devices, "home", slowdown=4)
    assert view["sentence_ms"] <= 1_500, view
    assert view["all_ms"] <= 5_000, view
