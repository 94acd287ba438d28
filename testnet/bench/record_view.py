"""Times the web app in Chromium, until it shows a record's first allergy and until it shows all.

`--browser` opens records of 100 and 10,000 entries in Chromium, as the patient and as a clinician.
It reports the time until the page shows the first allergy, and until it has decrypted the whole
record, as medians of three visits. Each visit starts with an empty cache, so the times include
loading the web app and signing in. The script installs Playwright, and needs `chromium` or
`chromium-headless-shell` on the `PATH`.
"""

import datetime as dt
import shutil
from importlib.util import find_spec
from itertools import islice
from statistics import median
from typing import Final

# Only developers have Playwright, so it is loaded when the benchmark first uses it.
lazy from playwright.async_api import Browser, async_playwright

from node.operator.errors import InvalidArgument
from testnet.bench.figure import Figure, Progress
from testnet.links import link
from testnet.local import LocalNetwork
from testnet.patients import bundle, drug_reaction, history_at
from testnet.users import Patient

HOSPITAL: Final = "hospital-a"
SHORT, LONG = 100, 10_000
_VISITS: Final = 3
_TIMEOUT_MS: Final = 600_000
_WATCH: Final = """window.times = {};
new MutationObserver(() => {
    if (document.querySelector(".essentials > :first-child .resource"))
        times.allergy ??= performance.now();
    // The search appears once every entry is decrypted.
    if (document.querySelector(".record [role=search]")) times.whole ??= performance.now();
}).observe(document, {subtree: true, childList: true});"""


async def record_view_figures(scale: float, progress: Progress) -> list[Figure]:
    """Measures the patient's and the clinician's page. `scale` applies to the long record."""
    chromium = shutil.which("chromium-headless-shell") or shutil.which("chromium")
    if chromium is None or find_spec("playwright") is None:
        raise InvalidArgument(
            "this benchmark needs Chromium and Playwright",
            fix="put chromium on the PATH, and run `scripts/bench --browser` in a clone",
        )
    figures = []
    async with LocalNetwork() as network, async_playwright() as playwright:
        browser = await playwright.chromium.launch(executable_path=chromium)
        api, clinician = network.node(HOSPITAL).api_url, network.wallet(f"{HOSPITAL}-clinician")
        for entries in sorted({SHORT, max(SHORT, round(LONG * scale))}):
            progress(f"writing and opening a record of {entries:,} entries")
            patient = _patient_with(network, entries)
            pages = {
                "patient": link(api, patient.wallet, "patient/record"),
                "clinician": link(api, clinician, f"clinician/read?patient={patient.id.hex()}"),
            }
            for reader, url in pages.items():
                visits = [await _times_ms(browser, url) for _ in range(_VISITS)]
                name = f"{reader}'s page, {entries:,} entries"
                for moment, label in (("allergy", "first allergy"), ("whole", "whole record")):
                    typical_ms = median(times[moment] for times in visits)
                    figures.append(Figure(f"{name}, {label}", typical_ms, "ms"))
    return figures


def _patient_with(network: LocalNetwork, entries: int) -> Patient:
    """Registers a patient with the demo patient's visits, repeated, and then one allergy."""
    patient, now = network.new_patient(HOSPITAL), dt.datetime.now(dt.UTC)
    subject, client = {"reference": patient.reference}, network.client(HOSPITAL)
    missing = entries - 2  # The Patient and the allergy are entries too.
    while missing:
        # A result follows its visit, so a history that is cut short has no broken references.
        history = list(islice(history_at(HOSPITAL, subject, now), missing))
        client.write_record(bundle(history))
        missing -= len(history)
    client.write_record(drug_reaction(patient.resource, now) | {"patient": subject})
    network.wait_for_agreement()
    return patient


async def _times_ms(browser: Browser, url: str) -> dict[str, float]:
    async with await browser.new_context() as profile:
        page = await profile.new_page()
        await page.add_init_script(_WATCH)
        await page.goto(url)
        await page.wait_for_function("() => times.allergy && times.whole", timeout=_TIMEOUT_MS)
        times: dict[str, float] = await page.evaluate("times")
        return times
