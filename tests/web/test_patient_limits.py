"""The patient pages are small, and the home page renders before cryptography has loaded."""

import re

import pytest
from playwright.sync_api import Page, expect

from tests.support.waiting import until
from tests.web.checks import loaded
from tests.web.harness import Consortium, Devices
from tests.web.patients import REQUEST, Patient, shows

CRYPTOGRAPHY = re.compile(r"/lib/(hpke|notes)\.js|/post-quantum/")
PADDING_BYTES = 16 * 1024
"""What padding adds to the sample's records and note. Encrypted padding cannot be compressed."""
WATCH = """window.view = {};
new MutationObserver(() => {
    if (!document.querySelector("nav") || !document.querySelector(".answer")?.textContent) return;
    if (document.querySelector("[aria-busy]")) return;
    view.bytes ??= performance.getEntries().reduce((sum, it) => sum + (it.encodedBodySize ?? 0), 0);
}).observe(document, {subtree: true, childList: true, characterData: true});"""


@pytest.fixture
def patient(consortium: Consortium, devices: Devices) -> Patient:
    """A patient with an encrypted request, so that the home page also needs cryptography."""
    made = Patient(consortium, devices)
    made.ask()
    return made


def watched(devices: Devices, locale: str) -> Page:
    """Returns a device with an empty cache that records the size of its first page in `view`."""
    page = devices.new(locale=locale)
    page.add_init_script(WATCH)
    return page


@pytest.mark.parametrize("name", ["home", "record", "accesses", "card"])
def test_a_first_view_is_at_most_176_kib_plus_padding(
    patient: Patient, devices: Devices, name: str
) -> None:
    """Counts the compressed bodies of all responses, in the language with the longer texts."""
    page = watched(devices, "de-DE")
    page.goto(devices.url(patient.name, f"patient/{name}"))
    loaded(page)
    assert page.get_by_role("alert").count() == 0
    assert 50 * 1024 < page.evaluate("view.bytes") <= 176 * 1024 + PADDING_BYTES


def test_home_shows_its_first_sentence_before_cryptography_has_loaded(
    patient: Patient, devices: Devices
) -> None:
    page, delayed = devices.new(), []
    page.route(CRYPTOGRAPHY, lambda _, request: delayed.append(request))
    page.goto(devices.url(patient.name, "patient/home"), wait_until="commit")
    shows(page, "One thing is waiting")
    until(lambda: page.title() and delayed)  # Calling the page lets Playwright run the route.
    expect(page.get_by_text(REQUEST)).to_have_count(0)
    page.unroute_all(behavior="ignoreErrors")
    page.reload()
    shows(page, REQUEST)
