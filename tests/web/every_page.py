"""Visits every page in `sections.js`, using the demo links that `testnet up` prints."""

import re
from collections.abc import Iterator

from playwright.sync_api import Page, expect

from tests.web.checks import loaded
from tests.web.harness import Devices

SECTIONS = {"patient", "network", "goods", "privacy", "clinician"}
ALL = """async () => Object.entries((await import("/app/sections.js")).SECTIONS)
    .flatMap(([section, {pages}]) => Object.keys(pages).map((page) => `${section}/${page}`))"""
THEIRS = """async () => {
    const network = await (await import("/app/lib/node.js")).fetchNetwork();
    const session = await (await import("/app/lib/demo.js")).demoSession(network);
    return (await import("/app/sections.js")).pagesFor(session).map((page) => page.path);
}"""


def every_page(devices: Devices, printed: str, locale: str) -> Iterator[Page]:
    """Yields each page in turn. Fails if a page is not available to any demo user."""
    links = dict(re.findall(r"^(\w+) +(http\S+/app/#\S+)$", printed, re.MULTILINE))
    assert links.keys() == SECTIONS
    origin = links["patient"].partition("/app/")[0]
    devices.origins.append(origin)
    visited: set[str] = set()
    for link in (f"{origin}/app", *links.values()):
        page = devices.new(locale=locale)
        page.goto(link)
        loaded(page)
        theirs = page.evaluate(THEIRS)
        assert page.url.partition("#/")[2] in {"", *theirs}
        for path in sorted(set(theirs) - visited):
            title = page.locator("h1").element_handle()
            page.evaluate("(path) => { location.hash = `#/${path}?`; }", path)
            title.wait_for_element_state("hidden")
            loaded(page)
            expect(page.get_by_role("alert"), path).to_have_count(0)
            visited.add(path)
            yield page
        existing = set(page.evaluate(ALL))
        page.close()
    assert visited == existing
